//! The HTTP client of a machine's iPXE.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use netlab::Host;

/// Longest wait for a connection, also in a command without a timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Downloads `url`. As in iPXE, the `timeout` counts time without progress.
pub(super) fn get(host: &Host, url: &str, timeout: Duration) -> anyhow::Result<Vec<u8>> {
    let (server, path) = split(url)?;
    let mut stream = host.run_in(|| TcpStream::connect_timeout(&server, timeout.min(CONNECT_TIMEOUT)))??;
    stream.set_read_timeout(Some(timeout))?;
    let request = format!(
        "GET /{path} HTTP/1.1\r\nHost: {server}\r\nUser-Agent: iPXE/1.21.1\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes())?;
    let mut answer = Vec::new();
    match stream.read_to_end(&mut answer) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => bail!("timeout after {} bytes", answer.len()),
        result => result?,
    };

    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n").context("there is no answer")?;
    let body = answer.split_off(end + 4);
    let head = String::from_utf8(answer)?.to_lowercase();
    let status = head.split(' ').nth(1).unwrap_or_default();
    ensure!(status == "200", "status {status}");
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    ensure!(length == Some(&body.len().to_string()), "cut short after {} bytes", body.len());
    Ok(body)
}

/// Returns the server of a URL, and the path without its first slash.
pub(super) fn split(url: &str) -> anyhow::Result<(SocketAddr, &str)> {
    let rest = url.strip_prefix("http://").context("it is no URL of HTTP")?;
    let (server, path) = rest.split_once('/').context("it has no path")?;
    Ok((server.parse().or_else(|_| format!("{server}:80").parse())?, path))
}
