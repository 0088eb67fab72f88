//! The progress of the machines that boot from this node.
//!
//! Combines the node's own events: DHCP has a machine's hardware address, class and address; the file services have the
//! files that went to that address; the swarm has the new node. Each step becomes an event that names the machine.
//! No I/O: [`steps`](super::steps) is the task.

mod addresses;
mod dhcp;
mod files;
mod reports;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use model::event::{self, Event, REPORT};
use model::identity;

pub(super) use self::addresses::{learn_address, unknown_client};
use self::dhcp::{boot_of, record_dhcp};
use self::files::{has_failed, record_file, record_foreign_request};
use self::reports::record_report;
use super::probes::is_probe;
use super::route::Foreign;
use crate::subjects::boots::{Boot, BootProgress, BootStage, Boots, OtherFile};
use crate::subjects::failure::Failure;

/// The class of a machine that got its address from another node.
pub(crate) const ELSEWHERE: &str = "elsewhere";
/// The class of a client that is no firmware.
pub(crate) const PLAIN: &str = "plain";
/// After a pause of this length the next packet belongs to a new boot.
const NEW_BOOT: Duration = Duration::from_secs(600);

/// Records an event, and returns the boot step that follows from it. DHCP events are steps already.
pub(super) fn record(Boots(boots): &mut Boots, event: &Event, now: Instant) -> Option<Event> {
    match event {
        Event::Dhcp { mac, class, stage, address, reason } => {
            let boot = boot_of(boots, mac, class, stage == "discover", now)?;
            boot.last = now;
            boot.address = address.or(boot.address);
            record_dhcp(boot, class, stage, reason.as_deref());
            None
        }
        Event::OtherBootFile { mac, server, file } => {
            let boot = boots.get_mut(mac).filter(|boot| boot.progress.stage == BootStage::Dhcp)?;
            boot.progress.other_file = Some(OtherFile { server: *server, name: file.clone() });
            None
        }
        Event::UBoot { mac } => {
            boots.get_mut(mac)?.progress.is_u_boot = true;
            None
        }
        Event::FileServed { client, name, bytes, status, millis, .. } => {
            if name.starts_with(identity::ROUTE) || name.ends_with(super::script::KERNEL_HEADER) {
                return None;
            }
            let address = client.parse::<SocketAddr>().ok()?.ip();
            if let Some(report) = name.strip_prefix(REPORT) {
                return record_report(boots, address, now, report);
            }
            if has_failed(status) && is_probe(name) {
                return None;
            }
            update_boot(boots, address, now, |boot| {
                record_file(boot, name, status, *bytes, now);
                (*bytes, *millis)
            })
        }
        Event::ForeignShimStarted { client, release } => {
            let release = release.parse().ok()?;
            update_boot(boots, (*client).into(), now, |boot| {
                record_foreign_request(boot, release, Foreign::Started, "done");
                (0, 0)
            })
        }
        Event::PeerUp { address, .. } => record_join(boots, address, now),
        _ => None,
    }
}

/// Records that the node at `address` has joined the swarm. The address may have a port.
fn record_join(boots: &mut BTreeMap<String, Boot>, address: &str, now: Instant) -> Option<Event> {
    let ip = match address.parse::<SocketAddr>() {
        Ok(with_port) => with_port.ip(),
        Err(_) => address.parse().ok()?,
    };
    let mut is_new = false;
    let joined = update_boot(boots, ip, now, |boot| {
        boot.has_kernel = true;
        boot.progress.is_firmware = false;
        // The service of a booted system connects again, which is no new step.
        is_new = boot.step != BootStage::Running.name();
        if is_new {
            boot.step = BootStage::Node.name().into();
            reach(&mut boot.progress, BootStage::Node, None);
            boot.progress.last = None;
        }
        (0, 0)
    });
    if is_new { joined } else { None }
}

/// Records that a machine has reached `stage`, and its `failure` if any. An earlier failure is cleared once the
/// machine passes the stage that failed.
fn reach(progress: &mut BootProgress, stage: BootStage, failure: Option<Failure>) {
    progress.stage = stage;
    if stage != BootStage::Dhcp {
        progress.other_file = None;
    }
    let had_failed = progress.failure.as_ref().is_some_and(|failure| failure.stage() == Some(stage));
    if failure.is_some() {
        progress.failure = failure;
    } else if stage == BootStage::Node || had_failed {
        progress.failure = None;
        progress.ends_failures = true;
    }
}

/// Applies `change` to the machine at `address` and returns its step.
///
/// `change` returns the bytes and the milliseconds of the transfer, or zeros if the step was none.
fn update_boot(
    boots: &mut BTreeMap<String, Boot>,
    address: std::net::IpAddr,
    now: Instant,
    change: impl FnOnce(&mut Boot) -> (u64, u64),
) -> Option<Event> {
    let at = |boot: &Boot| boot.address.is_some_and(|of| address == std::net::IpAddr::V4(of));
    // Several machines may have had the address. It belongs to the one that was active last.
    let (mac, boot) = boots.iter_mut().filter(|(_, boot)| at(boot)).max_by_key(|(_, boot)| boot.last)?;
    let (bytes, millis) = change(boot);
    boot.last = now;
    Some(Event::BootStage {
        mac: mac.clone(),
        class: boot.class.clone(),
        address: boot.address,
        stage: boot.step.clone(),
        bytes,
        millis,
        since_millis: event::millis(now.saturating_duration_since(boot.began)),
    })
}
