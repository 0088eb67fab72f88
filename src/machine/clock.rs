//! Sets the clock once, before the system's services start. chrony keeps it from then on.
//!
//! After a power failure no time server runs yet. But the nodes that have booted this machine are up, and know the date.

use std::net::{IpAddr, SocketAddr};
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
/// How long the boot waits for the nodes, which are asked at the same time.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest answer of a node in bytes.
const MAX_ANSWER: u64 = 1024;
/// Seconds by which the clock must be behind the nodes. Their answers have whole seconds.
const TOLERANCE: u64 = 5;
/// The start of 2026, in seconds since 1970. A clock with an earlier time was reset, and is ignored unless all clocks were.
const EARLIEST: u64 = 1_767_225_600;

/// Sets the clock from the first of the NTP `servers` that answers, else from nodes. Returns what has happened.
///
/// # Errors
/// If the kernel refuses the time.
pub fn set(servers: &[String]) -> anyhow::Result<String> {
    if !servers.is_empty() && ask_servers(servers).is_ok() {
        return Ok("the clock is set from a time server".to_owned());
    }
    let own = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let Some(later) = later_time(own, &ask_nodes()) else {
        return Ok("no time server has answered, and most clocks are not ahead: the clock stays".to_owned());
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

/// Returns the times of this node's first peers, in seconds since 1970.
fn ask_nodes() -> Vec<u64> {
    let Ok(config) = NodeConfig::read(Path::new(CONFIG)) else { return Vec::new() };
    let port = config.http_port.unwrap_or(ports::HTTP);
    let ask = |node: SocketAddr| {
        let answer = Get::new(node, "/clock", MAX_ANSWER).send_blocking(node, NODE_TIMEOUT).ok()??;
        answer.trim().parse::<u32>().ok().map(u64::from)
    };
    std::thread::scope(|scope| {
        let start = |peer: IpAddr| {
            std::thread::Builder::new().spawn_scoped(scope, move || ask(SocketAddr::new(peer, port)))
        };
        let threads: Vec<_> = config.peers().into_iter().flat_map(start).collect();
        threads.into_iter().filter_map(|thread| thread.join().ok()?).collect()
    })
}

/// Returns the median of all clocks, if `own` is more than `TOLERANCE` behind it.
///
/// Chooses the later of two medians and never sets the clock back, because a clock that has lost power is always behind.
fn later_time(own: u64, others: &[u64]) -> Option<u64> {
    let mut all = [others, &[own]].concat();
    if all.iter().any(|time| *time >= EARLIEST) {
        all.retain(|time| *time >= EARLIEST);
    }
    all.sort();
    all.get(all.len() / 2).copied().filter(|median| *median > own + TOLERANCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = EARLIEST + 1000;
    const BEHIND: u64 = NOW - 900;
    const AHEAD: u64 = NOW + 9000;

    #[test]
    fn only_a_clock_that_is_behind_most_nodes_is_set() {
        assert_eq!(later_time(BEHIND, &[AHEAD, BEHIND + 1, NOW]), Some(NOW));
        assert_eq!(later_time(BEHIND, &[NOW]), Some(NOW));
        assert_eq!(later_time(NOW, &[AHEAD, NOW + 1, NOW - 1]), None);
        assert_eq!(later_time(NOW, &[BEHIND]), None);
        assert_eq!(later_time(NOW, &[]), None);
    }

    #[test]
    fn one_of_two_nodes_cannot_set_a_clock_ahead() {
        assert_eq!(later_time(NOW, &[NOW + 1, AHEAD]), None);
        assert_eq!(later_time(BEHIND, &[NOW, AHEAD]), Some(NOW));
    }

    #[test]
    fn clocks_that_have_lost_their_power_do_not_outvote_a_right_one() {
        assert_eq!(later_time(10, &[10, 11, NOW]), Some(NOW));
        assert_eq!(later_time(10, &[500]), Some(500));
    }
}
