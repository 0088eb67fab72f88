//! Runs commands in machines without using the network: a shell reads them from the second serial port, and answers
//! there with events. In a light machine, process 1 does the same with a pipe.

use std::time::Duration;

use anyhow::{Context, ensure};
use netlab::Event;

use super::request::Executed;
use crate::machine::Machine;
use crate::probe::{MAX_OUTPUT, escape, fits};

/// Timeout for a machine to start a command.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Attempts to fetch output that arrives corrupted: the machine's node writes to the same port.
const ATTEMPTS: usize = 4;

/// Runs a shell command in a machine and returns its output. `id` identifies the response.
pub(super) fn execute(
    machine: &Machine,
    id: u64,
    command: &str,
    within: Duration,
) -> anyhow::Result<Executed> {
    let first = execute_once(machine, &id.to_string(), command, within)?;
    let again = format!("head -c {} /run/lab-output.{id}", first.bytes);
    let mut answer = first.output;
    for attempt in 1..ATTEMPTS {
        if u64::try_from(answer.len()).ok() == Some(first.bytes) {
            break;
        }
        answer = execute_once(machine, &format!("{id}-{attempt}"), &again, within)?.output;
    }
    ensure!(
        u64::try_from(answer.len()).ok() == Some(first.bytes),
        "other writers on the serial port corrupted the output: run the command again"
    );
    let is_cut = first.bytes > MAX_OUTPUT;
    Ok(Executed { status: first.status, output: String::from_utf8_lossy(&answer).into_owned(), is_cut })
}

/// What a machine has answered.
struct Answer {
    status: i32,
    /// The length of the output, as the machine reports it.
    bytes: u64,
    /// The bytes received.
    output: Vec<u8>,
}

fn execute_once(machine: &Machine, id: &str, command: &str, within: Duration) -> anyhow::Result<Answer> {
    let line = format!("{id} {}", escape(command));
    ensure!(fits(command), "the command is too long: put it into a file of the image");
    let events = machine.events().from_now();
    machine.send_command(&line)?;
    let is_ours = |event: &Event| event.text("id") == Some(id);
    events.wait_for("an answer", START_TIMEOUT, is_ours).context(
        "it does not answer: commands work once the system has started, if its image has `sh`, `head`, `wc`, `od` and `fold`",
    )?;
    let mut output = Vec::new();
    let is_end = |event: &Event| {
        if is_ours(event) && event.is("output") {
            output.extend(event.text("hex").and_then(|hex| hex::decode(hex).ok()).unwrap_or_default());
        }
        (is_ours(event) && event.is("executed")) || event.is("phase-started")
    };
    let end = events.wait_for("the end of the command", within, is_end)?;
    ensure!(is_ours(&end), "the machine rebooted before the command ended");
    let status = end.number("status").and_then(|status| i32::try_from(status).ok()).unwrap_or(-1);
    Ok(Answer { status, bytes: end.number("bytes").unwrap_or_default(), output })
}
