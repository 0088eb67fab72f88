//! One small HTTP request for each connection: to another node, or to a program of this machine.

use std::fmt::Display;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use fabric::http_response::ResponseHead;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// A GET request. Sending it returns the body, or `None` for the status 404.
#[derive(Debug)]
pub struct Get {
    /// Its lines, without the empty one.
    head: String,
    limit: u64,
}

impl Get {
    /// Makes a request for `target`, which begins with a slash. A response of more than `limit` bytes is an error.
    pub fn new(host: impl Display, target: &str, limit: u64) -> Self {
        // HTTP/1.0 rules out chunked encoding, and the server closes the connection.
        Self { head: format!("GET {target} HTTP/1.0\r\nHost: {host}\r\nConnection: close\r\n"), limit }
    }

    /// Adds a bearer token.
    #[must_use]
    pub fn with_token(self, token: impl Display) -> Self {
        Self { head: format!("{}Authorization: Bearer {token}\r\n", self.head), ..self }
    }

    /// Sends it over `stream`. The caller sets the timeout.
    pub async fn send(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> anyhow::Result<Option<String>> {
        stream.write_all(format!("{}\r\n", self.head).as_bytes()).await?;
        stream.flush().await?;
        let mut response = Vec::new();
        match stream.take(self.limit + 1).read_to_end(&mut response).await {
            // A TLS server may close the connection without notice.
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(error.into()),
            _ => self.body(&response),
        }
    }

    /// Sends it to `address`, and blocks for at most `timeout`.
    pub fn send_blocking(&self, address: SocketAddr, timeout: Duration) -> anyhow::Result<Option<String>> {
        let end = Instant::now() + timeout;
        let mut stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_write_timeout(Some(timeout))?;
        stream.write_all(format!("{}\r\n", self.head).as_bytes())?;
        let mut response = Vec::new();
        let mut buffer = [0; 4096];
        while response.len() as u64 <= self.limit {
            // A timeout of zero is an error.
            stream.set_read_timeout(Some(end.saturating_duration_since(Instant::now())))?;
            match stream.read(&mut buffer)? {
                0 => break,
                count => response.extend(buffer.iter().take(count)),
            }
        }
        self.body(&response)
    }

    fn body(&self, response: &[u8]) -> anyhow::Result<Option<String>> {
        ensure!(response.len() as u64 <= self.limit, "the response is longer than {} bytes", self.limit);
        let head = ResponseHead::parse(response)?.context("the connection was closed")?;
        let body = response.get(head.length..).unwrap_or_default();
        ensure!(matches!(head.status, 200 | 404), "HTTP status {}", head.status);
        let length = head.field("content-length").map_or(Ok(0), str::parse);
        let length: usize = length.ok().context("the answer has an invalid length")?;
        ensure!(body.len() >= length, "the connection was closed after {} of {length} bytes", body.len());
        Ok((head.status == 200).then(|| String::from_utf8_lossy(body).into_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_that_is_shorter_than_announced_is_an_error() {
        let body = |body| {
            Get::new("", "/", 100)
                .body(format!("HTTP/1.0 200 OK\r\nContent-Length: 4\r\n\r\n{body}").as_bytes())
        };
        assert_eq!(body("a\nb\n").unwrap().unwrap(), "a\nb\n");
        assert_eq!(body("a\n").unwrap_err().to_string(), "the connection was closed after 2 of 4 bytes");
    }

    #[test]
    fn a_length_that_is_no_number_is_an_error() {
        let error =
            Get::new("", "/", 100).body(b"HTTP/1.0 200 OK\r\nContent-Length: four\r\n\r\n").unwrap_err();
        assert_eq!(error.to_string(), "the answer has an invalid length");
    }

    #[test]
    fn a_server_that_never_ends_is_cut_off_at_the_limit() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || std::io::copy(&mut std::io::repeat(b'a'), &mut listener.accept()?.0));
        let error = Get::new(address, "/", 100).send_blocking(address, Duration::from_secs(60)).unwrap_err();
        assert_eq!(error.to_string(), "the response is longer than 100 bytes");
    }
}
