//! This node's part of a bug report. It is read when somebody asks for it, and has no secrets.
//!
//! Anybody on the switch of an open fabric can ask. So the kernel's log ends where the first stage does, and an
//! operator's computer shows none.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use linux::kernel_log;
use linux::mac::Mac;
use model::event::millis;
use model::kernel_cmdline::sealed;
use model::secrets::Redactor;
use model::text::Printable;
use pxe::dhcp::ClientKey;
use pxe::files::{FileError, ServedFile};
use pxe::http::target::field;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::journal::{Entry, Journal};
use crate::subjects::{Options, Reader, Services};

/// The log of the first stage's agent, in the state directory.
const AGENT_LOG: &str = "agent.log";
/// What follows the time in each message of the first stage.
const FIRST_STAGE: &str = "] bootfabric: ";
/// The first stage's last message before it starts init.
const HAND_OVER: &str = "] bootfabric: handing over to ";
/// The time of the kernel's first messages.
const LOG_START: &str = "[    0.000000]";
/// Most messages of the kernel that are read. Its usual buffer holds fewer.
const KERNEL_MESSAGES: usize = 20_000;
/// Most bytes of the kernel's log, and of each other one. Together they stay within what a node accepts from another.
const KERNEL_BYTES: usize = 96 << 10;
const LOG_BYTES: usize = 32 << 10;
/// Most DHCP packets of one machine, and most bytes of the description of one.
const MAX_PACKETS: usize = 40;
const PACKET_BYTES: usize = 1000;

/// What a computer knows about its own boot.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Diagnostics {
    /// The version of the program.
    pub program: String,
    /// The version of the kernel.
    pub kernel: String,
    /// The kernel command line; empty unless the fabric has booted this computer.
    #[serde(rename = "kernel_line")]
    pub kernel_cmdline: String,
    /// The messages of the kernel and the first stage, until the root's init started.
    pub boot_log: String,
    /// The log of the first stage's agent.
    pub agent_log: String,
    /// The last events of the node, as lines of JSON.
    pub events: String,
    /// What could not be read, each with the reason.
    pub missing: Vec<(String, String)>,
}

impl Diagnostics {
    /// Reads the diagnostics of this computer. `state` is its node's directory. Needs no running node, and leaves `events` empty.
    pub fn read(state: &Path) -> Self {
        let mut missing = Vec::new();
        let mut take = |what: &str, read: io::Result<String>| {
            read.unwrap_or_else(|error| {
                missing.push((what.to_owned(), error.to_string()));
                String::new()
            })
        };
        let kernel = take("the kernel's version", fs::read_to_string("/proc/version")).trim().to_owned();
        let mut read = Self { program: model::version::text().to_owned(), kernel, ..Self::default() };
        let line = take("the kernel command line", sealed::booted(state).map_err(io::Error::other));
        if line.contains("bootfabric.") {
            let mut redactor = Redactor::default();
            redactor.add_kernel_cmdline(&line);
            read.kernel_cmdline = redactor.apply(line.trim());
            read.boot_log = redactor.apply(&take("the log of the first stage", boot_log()));
            read.agent_log = redactor.apply(&take("the log of its agent", agent_log(state)));
        }
        Self { missing, ..read }
    }
}

fn boot_log() -> io::Result<String> {
    let lines = kernel_log::last(KERNEL_MESSAGES)?;
    let kept = of_boot(&lines);
    if kept.is_empty() {
        return Err(io::Error::other("the kernel's log no longer has it"));
    }
    Ok(last_lines(&kept.join("\n"), KERNEL_BYTES).to_owned())
}

/// Returns the kernel's messages until the first init started, and all of ours. Later ones may be about users' work.
fn of_boot(lines: &[String]) -> Vec<&str> {
    let is_whole = lines.first().is_some_and(|line| line.starts_with(LOG_START));
    let is_ours = |line: &String| line.contains(FIRST_STAGE);
    let hand_over = lines.iter().position(|line| line.contains(HAND_OVER));
    let end = hand_over.or_else(|| lines.iter().rposition(is_ours)).filter(|_| is_whole).unwrap_or(0);
    let (early, late) = lines.split_at(end);
    early.iter().chain(late.iter().filter(|line| is_ours(line))).map(String::as_str).collect()
}

fn agent_log(state: &Path) -> io::Result<String> {
    // More than is kept, so that a line that was cut is left out.
    const READ: u64 = 2 * LOG_BYTES as u64;
    let mut file = fs::File::open(state.join(AGENT_LOG))?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(READ)))?;
    let mut bytes = Vec::new();
    file.take(READ).read_to_end(&mut bytes)?;
    let text = Printable::lines(&String::from_utf8_lossy_owned(bytes)).to_string();
    Ok(last_lines(&text, LOG_BYTES).to_owned())
}

/// Returns the whole lines at the end of `text` that fit into `bytes`.
fn last_lines(text: &str, bytes: usize) -> &str {
    if text.len() <= bytes {
        return text;
    }
    let end = &text[text.ceil_char_boundary(text.len() - bytes)..];
    end.split_once('\n').map_or("", |(_, whole)| whole)
}

/// What one node has seen of another machine, the oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Seen {
    pub(super) steps: Vec<Entry>,
    pub(super) packets: Vec<Entry>,
}

/// Answers for this node; cheap to clone.
#[derive(Clone)]
pub(crate) struct Own {
    pub(crate) options: Arc<Options>,
    pub(crate) services: Reader<Services>,
    pub(crate) journal: Journal,
    /// Locked while the logs are read, so that many requests keep only one thread busy.
    pub(crate) reading: Arc<Mutex<()>>,
}

impl Own {
    pub(super) async fn diagnostics(&self) -> anyhow::Result<Diagnostics> {
        let reading = Arc::clone(&self.reading).lock_owned().await;
        let state = self.options.state.clone();
        let journal = self.journal.clone();
        let read = move || {
            let _reading = reading;
            let mut redactor = Redactor::default();
            redactor.add_kernel_cmdline(&sealed::booted(&state).unwrap_or_default());
            let events = redactor.apply(last_lines(&journal.events(), LOG_BYTES));
            Diagnostics { events, ..Diagnostics::read(&state) }
        };
        Ok(tokio::task::spawn_blocking(read).await?)
    }

    /// Returns what this node has seen of the machine `mac`, whose last known address is `address`.
    pub(super) async fn seen(&self, mac: Mac, address: Option<Ipv4Addr>) -> Seen {
        let mut packets = match self.services.get().dhcp {
            Some(dhcp) => dhcp.handle.recent_packets(ClientKey::ethernet(mac.0)).await.unwrap_or_default(),
            None => Vec::new(),
        };
        packets.drain(..packets.len().saturating_sub(MAX_PACKETS));
        let packets = packets.into_iter().map(|(age, text)| Entry {
            age_millis: millis(age),
            text: Printable::line(&text).within(PACKET_BYTES),
        });
        let mut seen = Seen { steps: self.journal.steps(mac, address), packets: packets.collect() };
        for entry in seen.steps.iter_mut().chain(&mut seen.packets) {
            entry.text = Redactor::default().apply(&entry.text);
        }
        seen
    }

    /// Answers another node: about the machine `mac=…` in the `query`, or else about this one.
    pub(crate) async fn file(&self, query: &str) -> Result<ServedFile, FileError> {
        let json = match field(query, "mac") {
            Some(mac) => {
                let mac = mac.parse().map_err(|_| FileError::NotFound)?;
                let address = field(query, "address").and_then(|address| address.parse().ok());
                serde_json::to_string(&self.seen(mac, address).await)
            }
            None => serde_json::to_string(&self.diagnostics().await.unwrap_or_else(|error| Diagnostics {
                missing: vec![("its logs".to_owned(), format!("{error:#}"))],
                ..Diagnostics::default()
            })),
        };
        Ok(ServedFile::memory("application/json", json.unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_of_a_running_system_stay_out_after_a_late_root_or_a_soft_reboot() {
        let log = [
            "[    0.000000] Linux version",
            "[    2.000000] bootfabric: handing over to /sbin/init",
            "[    3.000000] audit: ann has logged in",
            "[    4.000000] bootfabric: the root is complete",
            "[    5.000000] bootfabric: handing over to /sbin/init",
        ];
        let lines = log.map(str::to_owned);
        assert_eq!(of_boot(&lines), [log[0], log[1], log[3], log[4]]);
        assert_eq!(of_boot(&lines[2..]), [log[3], log[4]]);
    }

    #[test]
    fn a_log_never_begins_within_a_line() {
        assert_eq!(last_lines("token=éé\nb\nc", 7), "b\nc");
        assert_eq!(last_lines("a\nb", 3), "a\nb");
        assert_eq!(last_lines("token=secret", 6), "");
    }
}
