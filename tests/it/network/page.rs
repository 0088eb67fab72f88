//! The page, `/fleet.json`, `status`, `explain` and the alerts: all that shows the whole fabric.

mod browser;
pub(crate) mod explain;
mod in_browser;
mod limits;
mod simulated;
mod status;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, ensure};
use netlab::Host;
use serde_json::Value;

use testkit::link::Node;
use testkit::{TIMEOUT, eventually, this_program};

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

/// Returns a command of the program for a node.
fn command(node: &Node, words: &[&str]) -> Command {
    let state = node.process.log_path().with_file_name(format!("{}.own", node.host.name())).join("state");
    let mut command = node.host.command(this_program());
    command.args(words).env("BOOTFABRIC_STATE", state);
    command
}

/// Returns what a command prints; its message if it fails.
fn printed(node: &Node, words: &[&str]) -> anyhow::Result<String> {
    let output = command(node, words).output()?;
    ensure!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Waits until a command prints all `parts`, and returns its output.
pub(crate) fn prints(node: &Node, words: &[&str], parts: &[&str]) -> anyhow::Result<String> {
    let has_all = |text: &String| parts.iter().all(|part| text.contains(part));
    let text = eventually("a command's output", TIMEOUT, || printed(node, words).ok().filter(has_all));
    text.with_context(|| format!("{words:?} prints no {parts:?}: {:?}", printed(node, words)))
}

/// A command that runs until this is dropped.
struct Running(Child, BufReader<ChildStdout>);

impl Running {
    fn start(mut command: Command) -> anyhow::Result<Self> {
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(child.stdout.take().context("no output")?);
        Ok(Self(child, output))
    }

    /// Returns the next line that contains `text`.
    fn line(&mut self, text: &str) -> anyhow::Result<String> {
        let line = (&mut self.1).lines().map_while(Result::ok).find(|line| line.contains(text));
        line.with_context(|| format!("the command ended without `{text}`"))
    }

    /// Returns the address and the path of the page that the command serves.
    fn page(&mut self) -> anyhow::Result<(SocketAddr, String)> {
        let url = self.line("http://")?;
        let (address, path) = url.trim_start_matches("http://").split_once('/').context("no path")?;
        Ok((address.parse()?, format!("/{path}")))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
