//! Writes HTTP/1.1 requests, and finds the end of each response (RFC 9112). Has no I/O of its own.

use std::io::{self, BufRead, ErrorKind, Read};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fabric::http_response::ResponseHead;
use serde_json::Value;

/// Most bytes of a response. A Redfish resource has a few kilobytes.
const MAX_RESPONSE: u64 = 1 << 20;

/// An HTTP request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) method: &'static str,
    /// Begins with `/`, and has only printable ASCII.
    pub(crate) path: &'a str,
    pub(crate) body: Option<&'a Value>,
    /// Has only printable ASCII.
    pub(crate) if_match: Option<&'a str>,
}

impl Request<'_> {
    /// Returns the header fields that curl does not add by itself.
    pub(crate) fn fields(&self) -> Vec<String> {
        let mut fields = vec!["Accept: application/json".to_owned(), "OData-Version: 4.0".to_owned()];
        fields.extend(self.if_match.map(|tag| format!("If-Match: {tag}")));
        fields.extend(self.body.map(|_| "Content-Type: application/json".to_owned()));
        fields
    }

    /// Returns the whole message. `login` is `USER:PASSWORD`.
    pub(crate) fn encode(&self, authority: &str, login: &str) -> String {
        let body = self.body.map(Value::to_string);
        let mut lines = vec![
            // The fragment of a link is not for the server.
            format!("{} {} HTTP/1.1", self.method, self.path.split('#').next().unwrap_or_default()),
            format!("Host: {}", authority.trim_suffix(":443")),
            format!("Authorization: Basic {}", STANDARD.encode(login)),
            "User-Agent: bootfabric".to_owned(),
        ];
        lines.extend(self.fields());
        lines.extend(body.as_ref().map(|body| format!("Content-Length: {}", body.len())));
        format!("{}\r\n\r\n{}", lines.join("\r\n"), body.unwrap_or_default())
    }
}

/// Reads one response. Returns its header and decoded body, and whether the connection stays open.
pub(crate) fn read(stream: &mut dyn BufRead) -> io::Result<(String, bool)> {
    let mut stream = stream.take(MAX_RESPONSE);
    let response = read_response(&mut stream);
    if stream.limit() == 0 { Err(ErrorKind::FileTooLarge.into()) } else { response }
}

fn read_response(stream: &mut dyn BufRead) -> io::Result<(String, bool)> {
    loop {
        let header = read_fields(stream)? + "\n";
        let head = ResponseHead::parse(header.as_bytes()).ok().flatten().ok_or(ErrorKind::InvalidData)?;
        if head.status >= 200 {
            let (body, stays_open) = read_body(stream, &head)?;
            return Ok((format!("{header}{}", String::from_utf8_lossy(&body)), stays_open));
        }
    }
}

/// Reads and decodes the body that follows `head`. Also returns whether the connection stays open.
fn read_body(stream: &mut dyn BufRead, head: &ResponseHead<'_>) -> io::Result<(Vec<u8>, bool)> {
    let mut stays_open = head.stays_open();
    let mut body = Vec::new();
    if matches!(head.status, 204 | 304) {
        // These have no body, whatever their header says.
    } else if head.lists("transfer-encoding", "chunked") {
        loop {
            let line = read_line(stream)?;
            if read_part(stream, line.split(';').next().unwrap_or_default(), 16, &mut body)? == 0 {
                break;
            }
            read_line(stream)?;
        }
        read_fields(stream)?;
    } else if let Some(length) = head.field("content-length") {
        read_part(stream, length, 10, &mut body)?;
    } else {
        stays_open = false;
        match stream.read_to_end(&mut body) {
            // Many servers close the socket without ending TLS first.
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => return Err(error),
            _ => {}
        }
    }
    Ok((body, stays_open))
}

/// Reads a line, and returns it without its ending.
fn read_line(stream: &mut dyn BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    stream.read_until(b'\n', &mut line)?;
    let line = line.strip_suffix(b"\n").ok_or(ErrorKind::UnexpectedEof)?;
    Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
}

/// Reads the lines before an empty one.
fn read_fields(stream: &mut dyn BufRead) -> io::Result<String> {
    let mut fields = String::new();
    loop {
        match read_line(stream)?.as_str() {
            "" => return Ok(fields),
            line => fields.extend([line, "\n"]),
        }
    }
}

/// Appends as many bytes to `body` as the number `length` says, and returns that number.
fn read_part(stream: &mut dyn BufRead, length: &str, radix: u32, body: &mut Vec<u8>) -> io::Result<u64> {
    let length = u64::from_str_radix(length.trim(), radix).map_err(|_| ErrorKind::InvalidData)?;
    let count = stream.take(length).read_to_end(body)?;
    if count as u64 == length { Ok(length) } else { Err(ErrorKind::UnexpectedEof.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_ends_where_its_header_says() {
        for (text, expected_body, expected_open) in [
            ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nabnext", "ab", true),
            ("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 Done\r\n\r\nnext", "", true),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n1;x\r\na\r\nA\r\n0123456789\r\n0\r\nX: y\r\n\r\nnext",
                "a0123456789",
                true,
            ),
            ("HTTP/1.1 200 OK\r\nConnection: Close\r\nContent-Length: 2\r\n\r\nab", "ab", false),
            ("HTTP/1.0 200 OK\nContent-Length: 2\n\nab", "ab", false),
            ("HTTP/1.1 200 OK\r\n\r\nab", "ab", false),
        ] {
            let mut stream = text.as_bytes();
            let (response, stays_open) = read(&mut stream).unwrap();
            assert_eq!((response.split_once("\n\n").unwrap().1, stays_open), (expected_body, expected_open));
            assert_eq!(stream, if stays_open { &b"next"[..] } else { b"" }, "{text}");
        }
    }

    #[test]
    fn a_response_that_is_cut_wrong_or_endless_is_an_error() {
        let endless = "HTTP/1.1 100 Continue\r\n\r\n".repeat(50_000);
        for (text, expected) in [
            ("", ErrorKind::UnexpectedEof),
            ("HTTP/1.1 200 OK\r\nContent-Length: 99999999999999\r\n\r\nab", ErrorKind::UnexpectedEof),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n", ErrorKind::UnexpectedEof),
            ("HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n", ErrorKind::InvalidData),
            ("* 200 mail\r\n\r\n", ErrorKind::InvalidData),
            (&endless, ErrorKind::FileTooLarge),
        ] {
            assert_eq!(read(&mut text.as_bytes()).unwrap_err().kind(), expected, "{text:.80}");
        }
    }
}
