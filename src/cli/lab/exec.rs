//! `bootfabric lab exec`: runs a command on one node, or on all that match a pattern.
//!
//! In a lab, a *node* is a machine or a *host*: a network namespace that runs this computer's programs.

use std::fs::File;
use std::io::{BufRead, BufReader, Seek, Write};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::daemon::request::{Executed, NodeStatus, Request};
use lab::topology::matches;

use super::client::Client;

/// Delay between retries of a command.
const PAUSE: Duration = Duration::from_millis(500);
/// Timeout for a command in a machine.
const LONGEST: Duration = Duration::from_secs(600);
/// Most nodes that run a command at the same time. Each takes some open files.
const AT_ONCE: usize = 128;

/// A command to run. With `within`, it is retried for that long until it succeeds.
struct Job<'a> {
    lab: &'a Client,
    command: &'a [String],
    within: Option<Duration>,
    /// `--online`: the command runs in this computer's network, with only the environment variables of the lab's host.
    is_online: bool,
}

/// Runs a command on the nodes that match `pattern`; on hosts only if no machine does. Returns the highest exit status.
pub(super) fn run(
    lab: &Client,
    pattern: &str,
    command: &[String],
    within: Option<Duration>,
    is_online: bool,
) -> anyhow::Result<i32> {
    let job = Job { lab, command, within, is_online };
    if !pattern.contains('*') {
        let node = lab.node(pattern)?;
        // The first attempt writes to the terminal. Retries are captured, and only the last one is printed.
        let mut output = None;
        let done = job.repeat(&node, &mut output);
        if let Some(output) = output {
            output.print("");
        }
        return done;
    }
    let mut nodes: Vec<NodeStatus> = lab.ask(&Request::Inspect)?;
    nodes.retain(|node| node.kind != "switch" && matches(pattern, &node.name));
    ensure!(!nodes.is_empty(), "the lab has no host or machine `{pattern}`");
    // Hosts share this computer's files, so a command for "all machines" must not run on them.
    if nodes.iter().any(|node| node.kind == "machine") {
        nodes.retain(|node| node.kind == "machine");
    }
    let mut highest = 0;
    for group in nodes.chunks(AT_ONCE) {
        highest = highest.max(job.run_on_all(group));
    }
    Ok(highest)
}

impl Job<'_> {
    /// Runs the command on all `nodes` at once, and returns the highest exit status.
    /// Prints their output in order, each line after the name of its node.
    fn run_on_all(&self, nodes: &[NodeStatus]) -> i32 {
        let run_on = |node: &NodeStatus| {
            let mut output = CapturedOutput::new().ok();
            (self.repeat(node, &mut output), output)
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                nodes.iter().map(|node| (&node.name, scope.spawn(move || run_on(node)))).collect();
            let mut highest = 0;
            for (name, thread) in threads {
                let (done, output) = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                if let Some(output) = output {
                    output.print(&format!("{name}: "));
                }
                match &done {
                    Ok(0) => {}
                    Ok(status) => eprintln!("{name}: the command exited with status {status}"),
                    Err(error) => eprintln!("{name}: {error:#}"),
                }
                highest = highest.max(done.unwrap_or(1));
            }
            highest
        })
    }

    /// Runs the command on `node`, once or until it succeeds. The first attempt writes to `output`, and each retry replaces it.
    fn repeat(&self, node: &NodeStatus, output: &mut Option<CapturedOutput>) -> anyhow::Result<i32> {
        let began = Instant::now();
        loop {
            let left = self.within.map(|time| time.saturating_sub(began.elapsed()));
            let done = if node.kind == "machine" {
                self.run_in_machine(&node.name, left, output.as_ref())
            } else {
                self.run_on_host(&node.name, left, output.as_ref())
            };
            // A machine that is still booting does not answer yet.
            if matches!(done, Ok(0)) || left.is_none_or(|left| left <= PAUSE) {
                return done;
            }
            *output = Some(CapturedOutput::new()?);
            std::thread::sleep(PAUSE);
        }
    }

    fn run_in_machine(
        &self,
        name: &str,
        longest: Option<Duration>,
        output: Option<&CapturedOutput>,
    ) -> anyhow::Result<i32> {
        ensure!(!self.is_online, "--online is for hosts, and {name} is a machine");
        let words = self.command.iter().map(String::as_str);
        let line = shlex::try_join(words).context("a command must not contain NUL")?;
        let seconds = longest.unwrap_or(LONGEST).as_secs().max(1);
        let executed: Executed = self.lab.ask(&Request::Execute(name.to_owned(), line, seconds))?;
        // The reader may have closed the pipe.
        let _ = match output {
            Some(output) => (&output.stdout).write_all(executed.output.as_bytes()),
            None => std::io::stdout().write_all(executed.output.as_bytes()),
        };
        ensure!(
            !executed.is_cut,
            "the output is cut, because the lab carries only 500 kB: filter it in the machine"
        );
        Ok(executed.status)
    }

    fn run_on_host(
        &self,
        name: &str,
        longest: Option<Duration>,
        output: Option<&CapturedOutput>,
    ) -> anyhow::Result<i32> {
        // Look the host up for each attempt: a power cycle gives it another namespace.
        let node = self.lab.node(name)?;
        let program = if longest.is_some() { "timeout" } else { "env" };
        let mut words = self.lab.enter(&node, program)?;
        if self.is_online {
            words = Command::new(program);
            words.envs(&node.environment);
        }
        words.args(longest.map(|longest| longest.as_secs().max(1).to_string())).args(self.command);
        if let Some(output) = output {
            words.stdout(output.stdout.try_clone()?).stderr(output.stderr.try_clone()?);
        }
        let status = words.status().context("cannot run `nsenter` (Debian package util-linux)")?;
        Ok(status.code().unwrap_or(u8::MAX.into()))
    }
}

/// The output of an attempt that may not be the last.
/// It is in files, because a pipe would stay open as long as a daemon that the command starts.
struct CapturedOutput {
    stdout: File,
    stderr: File,
}

impl CapturedOutput {
    fn new() -> std::io::Result<Self> {
        Ok(Self { stdout: tempfile::tempfile()?, stderr: tempfile::tempfile()? })
    }

    /// Prints it, with `prefix` before each line.
    fn print(self, prefix: &str) {
        // The reader may have closed the pipe.
        let _ = copy_lines(self.stdout, prefix, &mut std::io::stdout());
        let _ = copy_lines(self.stderr, prefix, &mut std::io::stderr());
    }
}

fn copy_lines(mut file: File, prefix: &str, to: &mut dyn Write) -> std::io::Result<()> {
    file.rewind()?;
    if prefix.is_empty() {
        return std::io::copy(&mut file, to).map(drop);
    }
    for line in BufReader::new(file).split(b'\n') {
        to.write_all(&[prefix.as_bytes(), &line?, b"\n"].concat())?;
    }
    Ok(())
}
