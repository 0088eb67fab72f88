//! Runs the commands of [`crate::daemon::shell`] in a light machine, and answers as the script in an emulated one does.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Stdio;

use anyhow::Context;
use nix::unistd::Pid;
use serde_json::json;

use super::{Events, confine};
use crate::probe::MAX_OUTPUT;

/// Bytes of output in one event.
const PART: usize = 16 << 10;
/// The exit status of a command that cannot be started, and of one that is killed.
const NOT_FOUND: i32 = 127;
const KILLED: i32 = 137;

/// A command that has not ended.
struct Running {
    id: String,
    output: File,
}

pub(super) struct Shell {
    pipe: File,
    /// The beginning of the next line.
    pending: Vec<u8>,
    running: BTreeMap<Pid, Running>,
}

impl AsFd for Shell {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pipe.as_fd()
    }
}

impl Shell {
    pub(super) fn open(pipe: &Path) -> anyhow::Result<Self> {
        // Open the pipe for writing too, so that reading never sees an end of file.
        let opened = File::options().read(true).write(true).custom_flags(nix::libc::O_NONBLOCK).open(pipe);
        let pipe = opened.with_context(|| format!("cannot open {}", pipe.display()))?;
        Ok(Self { pipe, pending: Vec::new(), running: BTreeMap::new() })
    }

    /// Starts the commands that have arrived, or refuses them if the machine `is_ending`.
    pub(super) fn start_commands(&mut self, events: &Events, is_ending: bool) -> anyhow::Result<()> {
        // This fails once the pipe is empty, and keeps what it has read.
        let _ = self.pipe.read_to_end(&mut self.pending);
        while let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.pending.drain(..=end).collect();
            if let Some((id, command)) = String::from_utf8_lossy(&line).trim_end().split_once(' ') {
                self.start(id, command, events, is_ending)?;
            }
        }
        Ok(())
    }

    fn start(&mut self, id: &str, escaped: &str, events: &Events, is_ending: bool) -> anyhow::Result<()> {
        events.write(&json!({"event": "executing", "id": id}))?;
        let mut running = Running { id: id.to_owned(), output: tempfile::tempfile_in("/run/lab")? };
        if is_ending {
            writeln!(running.output, "the machine is shutting down")?;
            return running.answer(KILLED, events);
        }
        let mut command = confine::command("sh");
        command.args(["-c", r#"exec sh -c "$(printf %b "$0")""#, escaped]);
        command.stdin(Stdio::null()).stdout(running.output.try_clone()?).stderr(running.output.try_clone()?);
        match command.spawn() {
            Ok(child) => {
                self.running.insert(Pid::from_raw(child.id().cast_signed()), running);
                Ok(())
            }
            Err(error) => {
                writeln!(running.output, "commands need a booted system with `sh`: {error}")?;
                running.answer(NOT_FOUND, events)
            }
        }
    }

    /// Answers for the process `pid`, if it was a command.
    pub(super) fn finish(&mut self, pid: Pid, status: i32, events: &Events) -> anyhow::Result<()> {
        self.running.remove(&pid).map_or(Ok(()), |running| running.answer(status, events))
    }

    /// Answers for all commands that a shutdown kills.
    pub(super) fn finish_all(&mut self, events: &Events) -> anyhow::Result<()> {
        std::mem::take(&mut self.running).into_values().try_for_each(|running| running.answer(KILLED, events))
    }
}

impl Running {
    fn answer(mut self, status: i32, events: &Events) -> anyhow::Result<()> {
        let mut output = Vec::new();
        self.output.rewind()?;
        (&self.output).take(MAX_OUTPUT + 1).read_to_end(&mut output)?;
        for part in output.chunks(PART) {
            events.write(&json!({"event": "output", "id": self.id, "hex": hex::encode(part)}))?;
        }
        events.write(&json!({"event": "executed", "id": self.id, "status": status, "bytes": output.len()}))
    }
}
