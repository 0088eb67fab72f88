//! Imitates iPXE's HTTP client for a light machine.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::http_client::{Connection, block_on, get_once};
use netlab::Host;

/// Longest wait for a connection, also in a command without a timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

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
    let stream = host.run_in(|| TcpStream::connect_timeout(&server, timeout.min(CONNECT_TIMEOUT)))??;
    stream.set_nonblocking(true)?;
    let mut connection =
        block_on(timeout, async { Connection::new(tokio::net::TcpStream::from_std(stream)?).await })?;
    let request = get_once(&server.to_string(), &format!("/{path}")).header("User-Agent", "iPXE/1.21.1");
    let mut response = block_on(timeout, connection.send(request, String::new()))?;
    ensure!(response.status() == 200, "status {}", response.status());
    let mut received = 0;
    loop {
        let next = block_on(timeout, response.next_bytes());
        let Some(bytes) = next.with_context(|| format!("cut short after {received} bytes"))? else {
            return Ok(received);
        };
        output.write_all(&bytes)?;
        received += bytes.len() as u64;
    }
}

/// Returns the server of a URL, and the path without its first slash.
pub(super) fn split(url: &str) -> anyhow::Result<(SocketAddr, &str)> {
    let rest = url.strip_prefix("http://").context("a light machine loads files only by HTTP")?;
    let (server, path) = rest.split_once('/').context("it has no path")?;
    Ok((server.parse().or_else(|_| format!("{server}:80").parse())?, path))
}
