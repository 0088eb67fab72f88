//! Heads of HTTP/1.1 messages: writes requests and parses answers.
//!
//! Without I/O. An answer that is not exactly the requested range is an error.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use super::CHECK;
use crate::exchange::source::SourceError;
use crate::http_response::ResponseHead;
use crate::id::BlobId;

/// The longest head of an answer that is accepted. Ours have 200 bytes.
pub(super) const MAX_HEAD: usize = 8 * 1024;

/// Delay before the next request to a peer that refuses without `Retry-After`.
const DEFAULT_RETRY: Duration = Duration::from_secs(1);

/// Longest delay that a peer may demand.
const MAX_RETRY: Duration = Duration::from_secs(30);

/// The header lines that all requests to one peer have in common. Has no `Debug`, as it may contain a token.
pub(super) struct RequestHead(String);

impl RequestHead {
    /// Creates the lines for requests to `host`, with `token` if there is one.
    pub(super) fn new(host: SocketAddr, token: Option<&str>) -> Self {
        let shown = token.map_or_default(|token| format!("Authorization: Bearer {token}\r\n"));
        Self(format!("Host: {host}\r\n{shown}"))
    }

    /// Returns the head of a request for `bytes` of `blob`, which the peer verifies first if they are `checked`.
    pub(super) fn of(&self, blob: &BlobId, bytes: &Range<u64>, checked: bool) -> String {
        let Self(fields) = self;
        let last = bytes.end.saturating_sub(1);
        let query = if checked { format!("?{CHECK}") } else { String::new() };
        format!("GET /blob/{blob}{query} HTTP/1.1\r\n{fields}Range: bytes={}-{last}\r\n\r\n", bytes.start)
    }
}

/// The parsed head of an answer.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Answer {
    /// Length of the head in bytes, the blank line included.
    pub(super) head: usize,
    /// Length of the body in bytes.
    pub(super) body: u64,
    /// Whether the body is the requested range, or why not.
    pub(super) verdict: Result<(), SourceError>,
    /// Whether the connection stays open after the body.
    pub(super) keep_alive: bool,
}

/// Parses the head of the answer to a request for `wanted`; `None` while it is incomplete.
///
/// # Errors
/// [`SourceError::Protocol`] if the end of the answer is unknown, so that the connection must be closed.
pub(super) fn answer(input: &[u8], wanted: &Range<u64>) -> Result<Option<Answer>, SourceError> {
    let head = match ResponseHead::parse(input) {
        Ok(Some(head)) => head,
        Ok(None) if input.len() < MAX_HEAD => return Ok(None),
        Ok(None) => return Err(protocol("the response headers are too long")),
        Err(error) => return Err(protocol(&error.to_string())),
    };
    let field = |name: &str| head.field(name);
    if field("transfer-encoding").is_some() {
        return Err(protocol("the response has an unsupported Transfer-Encoding"));
    }
    let status = head.status;
    let Some(body) = field("content-length").and_then(|text| text.parse().ok()) else {
        return Err(protocol(&format!("status {status} without a content length")));
    };
    let verdict = if status == 206 {
        check_range(field("content-range"), body, wanted)
    } else {
        Err(classify_status(status, field("retry-after")))
    };
    Ok(Some(Answer { head: head.length, body, verdict, keep_alive: head.stays_open() }))
}

/// Converts a status other than 206 into an error (RFC 9110 §15; `retry_after` is that header's value).
///
/// Client errors mean that the peer does not hold the blob or these bytes, including status codes that a later version
/// may add. 401 and 403 come from a member that has restarted and does not know the token: it gives a
/// new one when it connects again. A server error may be transient.
fn classify_status(status: u16, retry_after: Option<&str>) -> SourceError {
    match status {
        401 | 403 | 429 | 500..=599 => {
            // With a delay of zero, a peer could make this node repeat its request in a loop.
            let seconds = retry_after.and_then(|text| text.parse().ok()).filter(|&seconds| seconds > 0);
            let asked = seconds.map(Duration::from_secs);
            SourceError::Refused { retry_after: asked.unwrap_or(DEFAULT_RETRY).min(MAX_RETRY) }
        }
        400..=499 => SourceError::NotHeld,
        _ => protocol(&format!("status {status} instead of 206")),
    }
}

fn check_range(content_range: Option<&str>, body: u64, wanted: &Range<u64>) -> Result<(), SourceError> {
    let given = content_range.and_then(parse_content_range);
    let length = wanted.end.saturating_sub(wanted.start);
    if given.as_ref() == Some(wanted) && body == length {
        return Ok(());
    }
    let named = content_range.unwrap_or("none").chars().take(60).collect::<String>();
    Err(protocol(&format!(
        "asked for bytes {}-{}, got range `{named}` with {body} bytes",
        wanted.start,
        wanted.end.saturating_sub(1)
    )))
}

/// Parses `bytes FIRST-LAST/SIZE` as a half-open range (RFC 9110 §14.4).
fn parse_content_range(text: &str) -> Option<Range<u64>> {
    let (range, _size) = text.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    Some(first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?)
}

fn protocol(what: &str) -> SourceError {
    SourceError::Protocol(what.into())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;

    fn read(head: &str) -> Result<Option<Answer>, SourceError> {
        answer(head.as_bytes(), &(10..20))
    }

    #[test]
    fn a_request_includes_the_token_if_there_is_one() {
        let blob = BlobId(crate::id::Hash::of(b"b"));
        let request = |token| RequestHead::new(([10, 0, 0, 1], 80).into(), token).of(&blob, &(5..9), false);
        let plain = format!("GET /blob/{blob} HTTP/1.1\r\nHost: 10.0.0.1:80\r\nRange: bytes=5-8\r\n\r\n");
        assert_eq!(request(None), plain);
        let shown = plain.replace("Range", "Authorization: Bearer t\r\nRange");
        assert_eq!(request(Some("t")), shown);
    }

    #[test]
    fn the_exact_range_is_accepted() {
        let head =
            "HTTP/1.1 206 Partial Content\r\nContent-Length: 10\r\ncontent-range: bytes 10-19/99\r\n\r\n";
        let answer = read(head).unwrap().unwrap();
        assert_eq!(answer, Answer { head: head.len(), body: 10, verdict: Ok(()), keep_alive: true });
        assert_eq!(read(&head[..head.len() - 1]), Ok(None));
    }

    #[test]
    fn anything_but_the_exact_range_is_rejected() {
        for lying in [
            "HTTP/1.1 206 X\r\nContent-Length: 10\r\nContent-Range: bytes 11-20/99\r\n\r\n",
            "HTTP/1.1 206 X\r\nContent-Length: 11\r\nContent-Range: bytes 10-19/99\r\n\r\n",
            "HTTP/1.1 206 X\r\nContent-Length: 10\r\n\r\n",
            "HTTP/1.1 206 X\r\nContent-Length: 10\r\nContent-Range: bytes 10-18446744073709551615/*\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n",
        ] {
            let verdict = read(lying).unwrap().unwrap().verdict;
            assert_matches!(verdict, Err(SourceError::Protocol(_)), "{lying}: {verdict:?}");
        }
        for broken in [
            "HTTP/1.1 206 X\r\nTransfer-Encoding: chunked\r\n\r\n",
            "HTTP/1.1 206 X\r\nContent-Range: bytes 10-19/99\r\n\r\n",
            "SSH-2.0-OpenSSH\r\n",
            &"x".repeat(MAX_HEAD),
        ] {
            assert_matches!(read(broken), Err(SourceError::Protocol(_)), "{broken}");
        }
    }

    #[test]
    fn statuses_map_to_source_errors() {
        assert_eq!(classify_status(409, None), SourceError::NotHeld);
        assert_eq!(classify_status(425, None), SourceError::NotHeld);
        assert_eq!(classify_status(503, None), SourceError::Refused { retry_after: DEFAULT_RETRY });
        assert_eq!(classify_status(503, Some("0")), SourceError::Refused { retry_after: DEFAULT_RETRY });
        let retry_later = SourceError::Refused { retry_after: Duration::from_secs(7) };
        assert_eq!(classify_status(503, Some("7")), retry_later);
        assert_eq!(classify_status(429, Some("99999999")), SourceError::Refused { retry_after: MAX_RETRY });
        assert_eq!(classify_status(403, None), SourceError::Refused { retry_after: DEFAULT_RETRY });
        assert_eq!(classify_status(451, None), SourceError::NotHeld, "a status from a later version");
        assert_matches!(classify_status(200, None), SourceError::Protocol(_));
    }

    proptest! {
        #[test]
        fn hostile_heads_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300), start: u64, length: u64) {
            let _ = answer(&bytes, &(start..start.saturating_add(length)));
            let mut plausible = b"HTTP/1.1 206 X\r\nContent-Length: ".to_vec();
            plausible.extend(&bytes);
            let _ = answer(&plausible, &(start..start.saturating_add(length)));
        }
    }
}
