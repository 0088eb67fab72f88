//! Tracks the progress of the machines that boot from this node.
//!
//! Combines the [steps](Step) that the services observe: DHCP reports a machine's MAC address, class and address; the file
//! services report the files sent to that address; the swarm reports the new node. Each step becomes an event that names
//! the machine. This module does no I/O: the task in [`steps`](super::steps) calls it.

mod addresses;
mod dhcp;
mod files;
mod reports;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use fleet::facts::{BootStage, Failure, OtherFile};
use model::event::{self, Event, REPORT};
use model::identity;
use pxe::dhcp::lease::Holder;
use pxe::dhcp::observation::Observation;
use pxe::dhcp::{BootEvent, ClientKey, Stage};

pub(super) use self::addresses::{is_report, learn_address, unknown_client};
use self::dhcp::{Class, record_dhcp};
use self::files::{reach_foreign, record_file};
use self::reports::record_report;
use super::probes::is_probe;
use super::step::{Ending, Step};
use crate::subjects::boots::{Boot, BootProgress, Boots};

/// After a pause of this length the next packet belongs to a new boot.
const NEW_BOOT: Duration = Duration::from_secs(600);

/// Records a step, and returns the event for the stage that the machine has reached.
///
/// A DHCP step returns `None`, because its own event names the stage.
pub(super) fn record(Boots(boots): &mut Boots, step: &Step, now: Instant) -> Option<Event> {
    match step {
        Step::Dhcp(dhcp) => {
            record_dhcp(boots, dhcp, Class::Seen(dhcp.class?), now);
            None
        }
        Step::Observed(Observation::OtherBootFile { client, server, file }) => {
            let boot =
                boots.get_mut(&client.to_string()).filter(|boot| boot.progress.stage == BootStage::Dhcp)?;
            boot.progress.other_file = Some(OtherFile { server: *server, name: file.clone() });
            None
        }
        Step::Observed(Observation::FileAtNode { client, server, file }) => {
            let named = OtherFile { server: *server, name: file.clone() };
            boots.get_mut(&client.to_string())?.progress.file_at_node = Some(named);
            None
        }
        Step::Observed(Observation::UBoot { client }) => {
            boots.get_mut(&client.to_string())?.progress.is_u_boot = true;
            None
        }
        Step::File(transfer) => {
            let name = transfer.name.as_str();
            if name.starts_with(identity::ROUTE) || name.ends_with(super::script::KERNEL_HEADER) {
                return None;
            }
            let address = transfer.number?;
            if let Some(report) = name.strip_prefix(REPORT) {
                return record_report(boots, address, now, report);
            }
            if transfer.has_failed() && is_probe(name) {
                return None;
            }
            update_boot(boots, address, now, |boot| {
                record_file(boot, transfer, now);
                let is_missing =
                    |named: &&OtherFile| transfer.ending == Ending::Missing && named.name.ends_with(name);
                if let Some(named) = boot.progress.file_at_node.as_ref().filter(is_missing) {
                    boot.progress.other_file = Some(named.clone());
                }
                (transfer.bytes, transfer.millis)
            })
        }
        Step::ForeignShimStarted { client, release } => update_boot(boots, *client, now, |boot| {
            reach_foreign(boot, *release, BootStage::Foreign, None);
            (0, 0)
        }),
        Step::Joined(address) => record_join(boots, *address, now),
        Step::Observed(_) | Step::SignedImageChosen { .. } => None,
    }
}

/// Records that another node has given `address` to `client`.
pub(super) fn record_lease(Boots(boots): &mut Boots, client: ClientKey, address: Ipv4Addr, now: Instant) {
    let ack = BootEvent { address: Some(address), ..BootEvent::new(Stage::Ack, Holder::Client(client)) };
    record_dhcp(boots, &ack, Class::Elsewhere, now);
}

/// Records that the node at `address` has joined the swarm.
fn record_join(boots: &mut BTreeMap<String, Boot>, address: Ipv4Addr, now: Instant) -> Option<Event> {
    let mut is_new = false;
    let joined = update_boot(boots, address, now, |boot| {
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

/// Applies `change` to the boot of the machine at `address`, and returns the event for its new step.
///
/// `change` returns the bytes and the milliseconds of the transfer, or zeros if the step was no transfer.
fn update_boot(
    boots: &mut BTreeMap<String, Boot>,
    address: Ipv4Addr,
    now: Instant,
    change: impl FnOnce(&mut Boot) -> (u64, u64),
) -> Option<Event> {
    let at = |boot: &Boot| boot.address == Some(address);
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
