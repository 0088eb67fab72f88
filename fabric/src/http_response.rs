//! Parses the head of an HTTP/1 response, for the client for chunks and for the output of curl. Has no I/O.
//!
//! It accepts the sloppy whitespace and the invalid lines that the web servers of BMCs send.

use httparse::{EMPTY_HEADER, Header, ParserConfig, Response, Status};

/// Most header fields. A BMC sends about twenty.
const MAX_FIELDS: usize = 64;

/// Why bytes are not the beginning of an HTTP response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid HTTP response ({0})")]
pub struct InvalidResponse(httparse::Error);

/// The status line and the header fields of a response.
#[derive(Debug)]
pub struct ResponseHead<'a> {
    /// The length of the head in bytes, including the empty line at its end.
    pub length: usize,
    /// The status code.
    pub status: u16,
    is_version_1_1: bool,
    fields: Vec<Header<'a>>,
}

impl<'a> ResponseHead<'a> {
    /// Parses the beginning of `input`; `None` while the head is incomplete.
    ///
    /// # Errors
    /// [`InvalidResponse`].
    pub fn parse(input: &'a [u8]) -> Result<Option<Self>, InvalidResponse> {
        let mut fields = [EMPTY_HEADER; MAX_FIELDS];
        let mut response = Response::new(&mut fields);
        let parsed = ParserConfig::default()
            .allow_multiple_spaces_in_response_status_delimiters(true)
            .allow_spaces_after_header_name_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .parse_response(&mut response, input);
        let Status::Complete(length) = parsed.map_err(InvalidResponse)? else { return Ok(None) };
        Ok(Some(Self {
            length,
            status: response.code.unwrap_or_default(),
            is_version_1_1: response.version == Some(1),
            fields: response.headers.to_vec(),
        }))
    }

    /// Returns the value of the first field with this `name`.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&'a str> {
        let field = self.fields.iter().find(|field| field.name.eq_ignore_ascii_case(name))?;
        str::from_utf8(field.value).ok().map(str::trim)
    }

    /// Whether the field `name` lists `word`.
    fn lists(&self, name: &str, word: &str) -> bool {
        let mut words = self.field(name).unwrap_or_default().split(',');
        words.any(|listed| listed.trim().eq_ignore_ascii_case(word))
    }

    /// Whether the server keeps the connection open after the body.
    #[must_use]
    pub fn stays_open(&self) -> bool {
        self.is_version_1_1 && !self.lists("connection", "close")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sloppy_head_is_read_like_a_clean_one() {
        for text in [
            "HTTP/1.1 200 OK\r\nConnection: TE, Close\r\nETag: 7\r\n\r\nbody",
            "HTTP/1.1  200  OK\nno field\nconnection : close\netag:7 \n\nbody",
        ] {
            let head = ResponseHead::parse(text.as_bytes()).unwrap().unwrap();
            assert_eq!((head.status, head.field("etag")), (200, Some("7")));
            assert_eq!(&text[head.length..], "body");
            assert!(!head.stays_open());
        }
    }

    #[test]
    fn an_incomplete_head_is_no_error_but_another_protocol_is() {
        assert!(ResponseHead::parse(b"HTTP/1.1 200 OK\r\nETag: 7\r\n").unwrap().is_none());
        assert!(ResponseHead::parse(b"SSH-2.0-OpenSSH\r\n").is_err());
    }
}
