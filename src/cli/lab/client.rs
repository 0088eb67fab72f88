//! Finds a running lab and talks to its main process.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use lab::daemon::request::{Answer, NodeStatus, Request, send};
use lab::sandbox::PREFIX;
use lab::topology::needs::search_path;
use nix::sys::socket::{getsockopt, sockopt};
use serde::de::DeserializeOwned;

/// The socket of the main process, in the lab's directory.
pub(super) const SOCKET: &str = "lab.sock";
/// File in that directory with the lab's name.
pub(super) const NAME: &str = "name";

/// A running lab.
pub(super) struct Client {
    /// The lab's directory.
    pub(super) directory: PathBuf,
}

impl Client {
    /// Finds this user's lab `name`, or the only running lab if no name is given.
    pub(super) fn find(name: Option<&str>) -> anyhow::Result<Self> {
        let mut labs = Vec::new();
        let mut names = Vec::new();
        let own = nix::unistd::geteuid().as_raw();
        for entry in std::fs::read_dir(std::env::temp_dir())?.flatten() {
            let directory = entry.path();
            // Other users can create anything in the temporary directory.
            let is_own = entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == own);
            let is_lab = is_own && entry.file_name().to_string_lossy().starts_with(PREFIX);
            if is_lab && UnixStream::connect(directory.join(SOCKET)).is_ok() {
                let known = std::fs::read_to_string(directory.join(NAME)).unwrap_or_default();
                if name.is_none_or(|name| name == known) {
                    labs.push(Self { directory });
                }
                names.push(known);
            }
        }
        let names = names.join(", ");
        ensure!(labs.len() < 2, "several labs are running: select one of {names} with --lab");
        labs.pop().with_context(|| match name {
            Some(name) if !names.is_empty() => format!("no lab `{name}` is running, only {names}"),
            _ => "no lab is running: start one with `bootfabric lab deploy`".to_owned(),
        })
    }

    /// Returns the lab in `directory`.
    pub(super) fn at(directory: &Path) -> Self {
        Self { directory: directory.to_owned() }
    }

    fn connect(&self) -> anyhow::Result<UnixStream> {
        UnixStream::connect(self.directory.join(SOCKET)).context("the lab has stopped")
    }

    /// Returns the lab's response, printing progress messages as they arrive.
    pub(super) fn ask<T: DeserializeOwned>(&self, request: &Request) -> anyhow::Result<T> {
        let stream = self.connect()?;
        send(&stream, request)?;
        for line in BufReader::new(stream).lines() {
            match serde_json::from_str(&line?)? {
                Answer::Message(line) => eprintln!("{line}"),
                Answer::Done(value) => return Ok(serde_json::from_value(value)?),
                Answer::Failed(why) => bail!("{why}"),
            }
        }
        bail!("the lab has stopped")
    }

    /// Returns the state of a node or switch.
    pub(super) fn node(&self, name: &str) -> anyhow::Result<NodeStatus> {
        let all: Vec<NodeStatus> = self.ask(&Request::Inspect)?;
        let names: Vec<&str> = all.iter().map(|node| node.name.as_str()).collect();
        let names = names.join(", ");
        let found = all.into_iter().find(|node| node.name == name);
        found.with_context(|| format!("there is no `{name}`, only {names}"))
    }

    /// Returns the beginning of a command that runs `program` on a host, or in the namespace of another node.
    pub(super) fn enter(&self, node: &NodeStatus, program: &str) -> anyhow::Result<Command> {
        let name = &node.name;
        ensure!(!node.namespace.is_empty(), "{name} is off: `bootfabric lab power on {name}`");
        let main_process = getsockopt(&self.connect()?, sockopt::PeerCredentials)?;
        let mut command = Command::new("nsenter");
        command.args(["--target", &main_process.pid().to_string(), "--mount", "--uts", "--pid"]);
        // Root's labs have no user namespace.
        if !nix::unistd::geteuid().is_root() {
            command.args(["--user", "--preserve-credentials"]);
        }
        command.args(["--", "ip", "netns", "exec", &node.namespace, "env"]);
        command.args(node.environment.iter().map(|(name, value)| format!("{name}={value}")));
        command.arg(program).env("PATH", search_path());
        Ok(command)
    }
}
