//! Checks that the time service and systemd-resolved run, and that chrony uses the configured servers (chronyc(1)).

use std::net::IpAddr;
use std::time::Duration;

use linux::command::{is_installed, output};
use linux::kexec::has_systemd;
use tokio::net::UdpSocket;

use super::TIMEOUT;
use crate::system::live::{CHRONY, RESTRICTED_CHRONY, systemd};

const NTP_PORT: u16 = 123;
/// How long this machine's own time server may take to answer.
const NTP_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether systemd says that none of these units runs.
async fn is_off(units: &[&str]) -> bool {
    has_systemd() && systemd::is_any_active(units).await == Ok(false)
}

fn does_not_run(unit: &str) -> String {
    format!("{unit} does not run: set `units.{unit} = \"enabled\"`, or see its journal")
}

pub(super) async fn resolver() -> Result<(), String> {
    if is_off(&["systemd-resolved.service"]).await {
        return Err(does_not_run("systemd-resolved"));
    }
    Ok(())
}

/// Checks the time service. `serves_at` is set if this machine must itself answer NTP requests at that address.
pub(super) async fn time(
    servers: &[String],
    has_chrony: bool,
    serves_at: Option<IpAddr>,
) -> Result<(), String> {
    if !has_chrony || is_off(&[CHRONY, &[RESTRICTED_CHRONY]].concat()).await {
        if serves_at.is_some() || is_off(&["systemd-timesyncd.service"]).await {
            return Err(does_not_run(if has_chrony { "chronyd" } else { "systemd-timesyncd" }));
        }
        return Ok(());
    }
    if !is_installed("chronyc") {
        return Ok(());
    }
    if let Some(server) = unused(servers).await {
        return Err(format!("chrony does not use {server}: check which file its unit makes it read"));
    }
    match serves_at {
        Some(address) if request_time(address).await.is_err() => Err(format!(
            "chrony does not answer at {address}: remove `bindaddress` and `deny` from chrony.conf"
        )),
        _ => Ok(()),
    }
}

/// Returns a server that chrony does not list. `None` also if chrony takes no commands, as a hardened one may.
async fn unused(servers: &[String]) -> Option<String> {
    let mut left = servers.to_vec();
    // chrony lists an address only once, under the first name that led to that address.
    for spelling in ["-N", "-n"] {
        if left.is_empty() {
            break;
        }
        let listing = sources(spelling).await?;
        let listed: Vec<&str> = listing.lines().filter_map(|line| line.split(',').nth(2)).collect();
        left.retain(|server| {
            let usual =
                server.parse::<IpAddr>().map_or_else(|_| server.clone(), |address| address.to_string());
            !listed.contains(&usual.as_str())
        });
    }
    left.into_iter().next()
}

/// Lists chrony's sources, also those whose names it has not resolved.
async fn sources(spelling: &str) -> Option<String> {
    // SELinux may keep chronyd from answering a service through its Unix socket, and `cmdport 0` leaves only that.
    for host in [&["-h", "127.0.0.1"][..], &[]] {
        let words = [&["chronyc"], host, &["-c", spelling, "sources", "-a"]].concat();
        if let Ok(listing) = output(&words, TIMEOUT).await {
            return Some(listing);
        }
    }
    None
}

/// Sends a client's request, and waits for any answer (RFC 5905 section 7.3).
async fn request_time(address: IpAddr) -> std::io::Result<()> {
    /// Version 4, mode 3.
    const CLIENT: u8 = 0x23;
    let mut packet = [0; 48];
    packet[0] = CLIENT;
    let socket = UdpSocket::bind((address, 0)).await?;
    socket.connect((address, NTP_PORT)).await?;
    socket.send(&packet).await?;
    tokio::time::timeout(NTP_TIMEOUT, socket.recv(&mut packet)).await??;
    Ok(())
}
