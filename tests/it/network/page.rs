//! The page, `/fleet.json`, `status`, `explain` and the alerts: all that shows the whole fabric.

mod browser;
pub(crate) mod explain;
mod in_browser;
mod limits;
mod simulated;
mod status;
mod use_cases;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, ensure};
use netlab::Host;
use serde_json::Value;

use testkit::TIMEOUT;
use testkit::link::Node;
use testkit::processes::Background;

/// An answer over HTTP.
#[derive(Debug)]
struct Answer {
    status: u16,
    head: String,
    content: String,
}

impl Answer {
    fn read(mut stream: TcpStream) -> anyhow::Result<Self> {
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        let (head, content) = text.split_once("\r\n\r\n").context("no answer")?;
        let status = head.split(' ').nth(1).context("no status")?.parse()?;
        Ok(Self { status, head: head.to_owned(), content: content.to_owned() })
    }

    fn json(&self) -> anyhow::Result<Value> {
        ensure!(self.status == 200, "{self:?}");
        Ok(serde_json::from_str(&self.content)?)
    }
}

/// Sends a request from the namespace of this thread. Without `fields`, its `Host` is the address.
fn send(to: SocketAddr, target: &str, fields: Option<&str>) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(to)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let fields = fields.map_or_else(|| format!("Host: {to}"), str::to_owned);
    stream.write_all(format!("GET {target} HTTP/1.1\r\n{fields}\r\nConnection: close\r\n\r\n").as_bytes())?;
    Ok(stream)
}

fn get_with(
    client: &Host,
    to: impl Into<SocketAddr>,
    target: &str,
    fields: Option<&str>,
) -> anyhow::Result<Answer> {
    let to = to.into();
    Answer::read(client.run_in(|| send(to, target, fields))??)
}

fn get(client: &Host, node: &Node, target: &str) -> anyhow::Result<Answer> {
    get_with(client, (node.address, 80), target, None)
}

/// Returns the address and the path of the page that a command serves.
fn served_by(command: &mut Background) -> anyhow::Result<(SocketAddr, String)> {
    let url = command.line_with("http://")?;
    let (address, path) = url.trim_start_matches("http://").split_once('/').context("no path")?;
    Ok((address.parse()?, format!("/{path}")))
}
