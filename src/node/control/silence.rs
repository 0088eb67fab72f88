//! Finds out why a node has not answered, from what a client can see of its process.

use std::fs;
use std::path::Path;

use linux::interface;

use crate::subjects::Options;

/// Why a node does not answer.
#[derive(Debug, PartialEq, Eq)]
enum Cause {
    Stopped,
    /// The node is starting, and this interface has no link.
    NoLink(String),
    Starting,
    Unknown,
}

/// Returns the cause and the remedy for the process `pid`, which listens at `socket`.
pub(super) fn explain(socket: &Path, pid: i32) -> String {
    match cause(socket, pid) {
        Cause::Stopped => format!(
            "its process {pid} is stopped, as by Ctrl-Z. Continue it with `fg` in its terminal, or with \
             `sudo kill -CONT {pid}`"
        ),
        Cause::NoLink(name) => {
            format!("its process {pid} is still starting, and waits for a link on {name}. Check the cable")
        }
        Cause::Starting => format!("its process {pid} is still starting. See its output, and try again"),
        Cause::Unknown => format!("its process {pid} is busy or hangs. See its output, and try again"),
    }
}

fn cause(socket: &Path, pid: i32) -> Cause {
    let process = Path::new("/proc").join(pid.to_string());
    let status = fs::read_to_string(process.join("status")).unwrap_or_default();
    if status.lines().any(|line| line.starts_with("State:\tT")) {
        return Cause::Stopped;
    }
    // A node binds its socket first, and saves its options when it has its store and its address.
    // So an options file that is at least as new as the socket shows that the start has come that far.
    let modified = |path: &Path| fs::metadata(path).and_then(|found| found.modified()).ok();
    if socket.parent().and_then(|state| modified(&Options::file(state))) >= modified(socket) {
        return Cause::Unknown;
    }
    let network = |process: &Path| fs::read_link(process.join("ns/net")).ok();
    let sees_interfaces = network(&process) == network(Path::new("/proc/self"));
    let command_line = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
    match interface_in(&command_line) {
        Some(name) if sees_interfaces && !interface::has_link(name) => Cause::NoLink(name.to_owned()),
        _ => Cause::Starting,
    }
}

/// Returns the interface in a command line of `up`, whose words end with NUL.
fn interface_in(command_line: &str) -> Option<&str> {
    let mut words = command_line.split('\0');
    let rest = words.find_map(|word| word.strip_prefix("--interface").or_else(|| word.strip_prefix("-i")))?;
    if rest.is_empty() { words.next() } else { Some(rest.trim_start_matches('=')) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interface_is_found_in_each_spelling() {
        for option in ["--interface eth1", "--interface=eth1", "-i eth1", "-ieth1"] {
            let line = format!("bootfabric up {option} --dhcp full ").replace(' ', "\0");
            assert_eq!(interface_in(&line), Some("eth1"), "{option}");
        }
        assert_eq!(interface_in("bootfabric\0agent\0"), None);
    }
}
