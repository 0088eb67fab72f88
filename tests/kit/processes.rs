//! An operator's commands on a host of a lab, on a machine, and in the background.

use std::io::{BufRead, BufReader, Lines};
use std::os::unix::fs::symlink;
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, ensure};
use netlab::{Host, Process};
use serde_json::Value;

use crate::link::Node;
use crate::operator::Operator;
use crate::{TIMEOUT, eventually, this_program};

impl Operator {
    /// Returns somebody without keys who asks a node of [`Link::start`](crate::link::Link::start).
    pub fn beside(node: &Node) -> anyhow::Result<Self> {
        Self::new(this_program(), node.process.log_path().with_file_name(format!("{}.own", node.host.name())))
    }

    /// Returns somebody without keys who asks the node that this operator has started on the machine `host`.
    pub fn on_machine(&self, host: &Host) -> Self {
        let user = Self::new(this_program(), self.path(&format!("{}.user", host.name()))).unwrap();
        if !user.path("state").is_symlink() {
            symlink(format!("../{}.state", host.name()), user.path("state")).unwrap();
        }
        user
    }

    /// Returns the same operator with the program under test, whose commands all run in the network of `host`.
    ///
    /// Some commands connect to machines themselves: `restore --peer`, and `member` while a machine waits.
    pub fn working_at(&self, host: &Host) -> anyhow::Result<Self> {
        let program = host.events_path().with_file_name(format!("{}.bootfabric", host.name()));
        let script = format!(
            "#!/bin/sh\nexec nsenter --net={:?} {:?} \"$@\"\n",
            host.namespace().path(),
            this_program()
        );
        fabric::whole_file::replace(&program, script.as_bytes(), 0o755)?;
        Ok(self.using(program))
    }

    /// Runs `up` with these `options` on `host`, and waits until the node has started.
    pub fn up_with_options(&self, host: &Host, options: &str) -> anyhow::Result<Process> {
        let events = host.events().from_now();
        let mut up = self.command_on(host, &format!("up --name {} {options}", host.name()));
        let process = host.spawn("up", up.arg("--events").arg(host.events_path()))?;
        events.wait_for_name("node-started", TIMEOUT).with_context(|| process.describe())?;
        Ok(process)
    }

    /// Repeats a command until it succeeds and prints all `parts`. Returns what it has printed.
    pub fn wait_for_text(&self, words: &str, parts: &[&str]) -> anyhow::Result<String> {
        self.wait_for_output(words, 0, parts)
    }

    /// Repeats a command until it has the exit status `code` and prints all `parts`. Returns what it has printed.
    pub fn wait_for_output(&self, words: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        eventually(&format!("`{words}` prints {parts:?} and ends with {code}"), TIMEOUT, || {
            let output = self.run(words);
            let text = String::from_utf8_lossy_owned(output.stdout);
            let is_wanted =
                output.status.code() == Some(code) && parts.iter().all(|part| text.contains(part));
            ensure!(is_wanted, "{}:\n{text}{}", output.status, String::from_utf8_lossy(&output.stderr));
            Ok(text)
        })
    }
}

/// A command whose output a test reads while it runs. Dropping this kills it.
pub struct Background {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Background {
    pub fn start(command: &mut Command) -> anyhow::Result<Self> {
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        Ok(Self { child, lines })
    }

    /// Returns the next line that contains `text`.
    pub fn line_with(&mut self, text: &str) -> anyhow::Result<String> {
        let line = self.lines.by_ref().map_while(Result::ok).find(|line| line.contains(text));
        line.with_context(|| format!("the command ended without `{text}`"))
    }

    /// Returns the next event of this name. All lines before it must be JSON too.
    pub fn event(&mut self, name: &str) -> anyhow::Result<Value> {
        loop {
            let line = self.line_with("").with_context(|| format!("no event `{name}`"))?;
            let event: Value = serde_json::from_str(&line)?;
            if event["event"] == name {
                return Ok(event);
            }
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
