//! The HTTP client of a machine's iPXE.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::http_response::ResponseHead;
use netlab::Host;

/// Longest wait for a connection, also in a command without a timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits of the head of a response.
const MAX_HEAD: u64 = 16 << 10;
/// Bytes that are read at once.
const BUFFER: usize = 256 << 10;

/// Returns the file at `url`.
///
/// # Errors
/// As [`download`].
pub fn get(host: &Host, url: &str, timeout: Duration) -> anyhow::Result<Vec<u8>> {
    let mut body = Vec::new();
    download(host, url, timeout, &mut body)?;
    Ok(body)
}

/// Writes the file at `url` to `output`, and returns its length. As in iPXE, the `timeout` counts time without progress.
///
/// # Errors
/// Unless the server sends the whole file.
pub fn download(host: &Host, url: &str, timeout: Duration, output: &mut dyn Write) -> anyhow::Result<u64> {
    let (server, path) = split(url)?;
    let mut stream = host.run_in(|| TcpStream::connect_timeout(&server, timeout.min(CONNECT_TIMEOUT)))??;
    stream.set_read_timeout(Some(timeout))?;
    let request = format!(
        "GET /{path} HTTP/1.1\r\nHost: {server}\r\nUser-Agent: iPXE/1.21.1\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes())?;
    let mut answer = BufReader::with_capacity(BUFFER, stream);
    let length = body_length(&read_head(&mut answer).map_err(explain)?)?;
    let received = io::copy(&mut answer.take(length), output).map_err(explain)?;
    ensure!(received == length, "cut short after {received} bytes");
    Ok(length)
}

fn explain(error: io::Error) -> anyhow::Error {
    if error.kind() == ErrorKind::WouldBlock { anyhow::anyhow!("timeout") } else { error.into() }
}

/// Reads up to the empty line, or as far as the answer goes.
fn read_head(answer: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut limited = answer.take(MAX_HEAD);
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && limited.read_until(b'\n', &mut head)? > 0 {}
    Ok(head)
}

/// Returns the length of the file that follows a `head`.
fn body_length(head: &[u8]) -> anyhow::Result<u64> {
    let head = ResponseHead::parse(head)?.context("there is no answer")?;
    ensure!(head.status == 200, "status {}", head.status);
    Ok(head.field("content-length").context("the answer has no length")?.parse()?)
}

/// Returns the server of a URL, and the path without its first slash.
pub(super) fn split(url: &str) -> anyhow::Result<(SocketAddr, &str)> {
    let rest = url.strip_prefix("http://").context("a light machine loads files only by HTTP")?;
    let (server, path) = rest.split_once('/').context("it has no path")?;
    Ok((server.parse().or_else(|_| format!("{server}:80").parse())?, path))
}
