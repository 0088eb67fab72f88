//! Finds the process that uses a port, in `/proc`.

use std::net::Ipv4Addr;
use std::path::Path;
use std::{fmt, fs, io};

use super::Transport;
use crate::netlink;

/// Columns of a socket table such as `/proc/net/tcp`. Column 0 is the one after the state.
const USER: usize = 3;
const INODE: usize = 5;

/// A process that uses a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortOwner {
    /// The process id.
    pub pid: u32,
    /// The command name (`/proc/PID/comm`).
    pub command: String,
}

impl fmt::Display for PortOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (pid {})", self.command, self.pid)
    }
}

impl PortOwner {
    /// Finds a process that listens on `port` in this network namespace.
    /// `None` if there is none, or if it belongs to another user and this process is not root.
    #[must_use]
    pub fn find(transport: Transport, port: u16) -> Option<Self> {
        let tables = match transport {
            Transport::Tcp => ["tcp", "tcp6"],
            Transport::Udp => ["udp", "udp6"],
        };
        let inodes: Vec<u64> = tables
            .iter()
            .filter_map(|table| fs::read_to_string(format!("/proc/thread-self/net/{table}")).ok())
            .flat_map(|text| listening_inodes(transport, &text, port))
            .collect();
        Self::of_sockets(&inodes)
    }

    fn of_sockets(inodes: &[u64]) -> Option<Self> {
        if inodes.is_empty() {
            return None;
        }
        fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            holds_socket(&entry.path(), inodes).then(|| Self { pid, command: command(&entry.path()) })
        })
    }
}

/// Finds another program that has bound one of the UDP `ports` of this process, for the interface `index` with its `address`.
///
/// [`udp`](super::udp) allows a second bind, because a server for another interface may set its device only after its bind.
///
/// # Errors
/// If the kernel does not list the sockets.
pub fn second_owner(ports: &[u16], index: u32, address: Ipv4Addr) -> io::Result<Option<(u16, PortOwner)>> {
    let mut sockets = netlink::udp_sockets()?;
    sockets.retain(|socket| {
        [0, index].contains(&socket.index) && [Ipv4Addr::UNSPECIFIED, address].contains(socket.local.ip())
    });
    let this = Path::new("/proc/self");
    for port in ports {
        let sharing = sockets.iter().filter(|socket| socket.local.port() == *port);
        let inodes: Vec<u64> = sharing.map(|socket| socket.inode).collect();
        if inodes.len() < 2 {
            continue;
        }
        let (own, others): (Vec<u64>, Vec<u64>) =
            inodes.iter().partition(|inode| holds_socket(this, &[**inode]));
        if let Some(owner) = PortOwner::of_sockets(&others).filter(|_| !own.is_empty()) {
            return Ok(Some((*port, owner)));
        }
    }
    Ok(None)
}

/// Returns the ids of the users whose sockets may accept a connection to a TCP `port` of 127.0.0.1.
#[must_use]
pub fn listening_users(port: u16) -> Vec<u64> {
    let read = |table| fs::read_to_string(format!("/proc/thread-self/net/{table}")).unwrap_or_default();
    let users = |table| listening(Transport::Tcp, &read(table), port, USER, has_localhost);
    [users("tcp"), users("tcp6")].concat()
}

/// Whether an `address` in a socket table is 127.0.0.1 or the wildcard. The table prints 32-bit words in host byte order.
fn has_localhost(address: &str) -> bool {
    let localhost = format!("{:08X}", u32::from_ne_bytes([127, 0, 0, 1]));
    address.ends_with(&localhost) || address.ends_with("00000000")
}

/// Returns the inodes of the sockets in a table of `/proc/net` that listen on `port` (proc(5)).
fn listening_inodes(transport: Transport, table: &str, port: u16) -> Vec<u64> {
    listening(transport, table, port, INODE, |_| true)
}

/// Returns one `column` of each socket in `table` that listens on `port`, at an address that `is_meant` accepts.
fn listening(
    transport: Transport,
    table: &str,
    port: u16,
    column: usize,
    is_meant: fn(&str) -> bool,
) -> Vec<u64> {
    // 0A is TCP_LISTEN. 07 is TCP_CLOSE, the state of UDP sockets without a peer.
    let listening = match transport {
        Transport::Tcp => "0A",
        Transport::Udp => "07",
    };
    table
        .lines()
        .skip(1)
        .filter_map(|line| {
            let mut fields = line.split_ascii_whitespace();
            let (address, local_port) = fields.nth(1)?.rsplit_once(':')?;
            let local_port = u16::from_str_radix(local_port, 16).ok()?;
            let state = fields.nth(1)?;
            let value = fields.nth(column)?.parse().ok()?;
            (local_port == port && state == listening && is_meant(address)).then_some(value)
        })
        .collect()
}

fn holds_socket(process: &Path, inodes: &[u64]) -> bool {
    fs::read_dir(process.join("fd")).is_ok_and(|fds| {
        fds.flatten().filter_map(|fd| fs::read_link(fd.path()).ok()).any(|link| {
            link.to_str()
                .and_then(|link| link.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok())
                .is_some_and(|inode: u64| inodes.contains(&inode))
        })
    })
}

fn command(process: &Path) -> String {
    fs::read_to_string(process.join("comm"))
        .map_or_else(|_| "a process".into(), |name| name.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "\
  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:0045 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1 0 100 0 0 10 0
   1: 0100007F:0045 0100007F:A000 01 00000000:00000000 00:00000000 00000000     0        0 4712 1 0 100 0 0 10 0
   2: garbage
";

    #[test]
    fn only_listeners_on_the_port_are_found() {
        assert_eq!(listening_inodes(Transport::Tcp, TABLE, 0x45), [4711]);
        assert!(listening_inodes(Transport::Tcp, TABLE, 0x46).is_empty());
        assert!(listening_inodes(Transport::Udp, TABLE, 0x45).is_empty());
        let users = |table| listening(Transport::Tcp, table, 0x45, USER, has_localhost);
        assert_eq!(users(TABLE), [0]);
        let beside = TABLE.replace("0100007F", "0200007F");
        assert!(users(&beside).is_empty());
    }
}
