//! Sets the clock once, before the system's services start. chrony keeps it from then on.
//!
//! After a power failure no time server runs yet. The nodes that have booted this machine do, and know the date.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use model::node_options::NodeConfig;
use model::paths::CONFIG;
use model::ports;
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_settime};

use crate::http::Get;
use crate::programs;

/// How long the boot waits for a time server, in seconds.
const SERVER_TIMEOUT: &str = "4";
/// How long it waits for the nodes, which are asked at the same time.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest answer of a node in bytes, with its head.
const MAX_ANSWER: u64 = 1024;
/// Seconds by which the clock must be behind the nodes. Their answers have whole seconds.
const TOLERANCE: u64 = 5;

/// Sets the clock from the first of the NTP `servers` that answers, else from nodes. Returns what has happened.
///
/// # Errors
/// If the kernel refuses the time.
pub fn set(servers: &[String]) -> anyhow::Result<String> {
    if !servers.is_empty() && ask_servers(servers).is_ok() {
        return Ok("the clock is set from a time server".to_owned());
    }
    let own = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let Some(later) = later_time(own, ask_nodes()) else {
        return Ok("no time server has answered, and no node's clock is ahead: the clock stays".to_owned());
    };
    let time = TimeSpec::from_duration(Duration::from_secs(later));
    clock_settime(ClockId::CLOCK_REALTIME, time).context("cannot set the clock")?;
    Ok(format!(
        "no time server has answered: the clock is {} s later, like those of other nodes",
        later - own
    ))
}

/// Lets chronyd step the clock and exit (chronyd(8), `-q`).
fn ask_servers(servers: &[String]) -> anyhow::Result<()> {
    let sources: Vec<String> =
        servers.iter().map(|server| format!("server {server} iburst maxsamples 1")).collect();
    let mut arguments = vec!["-q", "-t", SERVER_TIMEOUT];
    arguments.extend(sources.iter().map(String::as_str));
    programs::run("chronyd", &arguments)
}

/// Returns the times of the nodes on the kernel line, in seconds since 1970.
fn ask_nodes() -> Vec<u64> {
    let Ok(config) = NodeConfig::read(Path::new(CONFIG)) else { return Vec::new() };
    let port = config.http_port.unwrap_or(ports::HTTP);
    let ask = |node: SocketAddr| {
        let answer = Get::new(node, "/clock", MAX_ANSWER).send_blocking(node, NODE_TIMEOUT).ok()??;
        answer.trim().parse::<u32>().ok().map(u64::from)
    };
    std::thread::scope(|scope| {
        let start = |peer| {
            std::thread::Builder::new().spawn_scoped(scope, move || ask(SocketAddr::from((peer, port))))
        };
        let threads: Vec<_> = config.first_peers.iter().copied().flat_map(start).collect();
        threads.into_iter().filter_map(|thread| thread.join().ok()?).collect()
    })
}

/// Returns the median of the `others`, if the `own` clock is behind it. A clock that has lost its power is always behind,
/// so a node with such a clock must not set this one back.
fn later_time(own: u64, mut others: Vec<u64>) -> Option<u64> {
    others.sort_unstable();
    others.get(others.len() / 2).copied().filter(|median| *median > own + TOLERANCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_that_is_behind_most_nodes_is_set() {
        assert_eq!(later_time(10, vec![9000, 11, 1000]), Some(1000));
        assert_eq!(later_time(10, vec![10, 1000]), Some(1000));
        assert_eq!(later_time(1000, vec![9000, 1001, 999]), None);
        assert_eq!(later_time(1000, vec![10]), None);
        assert_eq!(later_time(1000, Vec::new()), None);
    }
}
