//! What DHCP messages say about a boot: which machine it is, and when a new boot begins.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fleet::facts::{BootStage, Failure, FailureKind, LastStep};
use pxe::dhcp::class::ClientClass;
use pxe::dhcp::event::FULL_POOL;
use pxe::dhcp::{BootEvent, Stage};

use super::{NEW_BOOT, reach};
use crate::serve::dhcp::stage_name;
use crate::subjects::boots::{Boot, BootProgress};

/// Maximum number of machines to track; the least recently active one is evicted.
pub(super) const MAX_BOOTS: usize = 1024;
/// For this long after the start of a foreign image, DHCP from iPXE is no new boot: many scripts begin with `dhcp`.
const SCRIPT_DHCP: Duration = Duration::from_secs(20);

/// What kind of client a machine is at present.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// This node has seen the machine's packet.
    Seen(ClientClass),
    /// The machine got its address from another node.
    Elsewhere,
}

/// A client that is no firmware.
const PLAIN: Class = Class::Seen(ClientClass::Plain);

/// Records a DHCP message of a client of this `class`.
pub(super) fn record_dhcp(
    boots: &mut BTreeMap<String, Boot>,
    message: &BootEvent,
    class: Class,
    now: Instant,
) {
    // The service reports a full pool only once a minute, but each request that it leaves unanswered.
    let stage = if message.reason.as_deref() == Some(FULL_POOL) { Stage::PoolFull } else { message.stage };
    let Some(boot) = boot_of(boots, &message.client.to_string(), class, stage == Stage::Discover, now) else {
        return;
    };
    boot.last = now;
    boot.address = message.address.or(boot.address);
    stage_name(stage).clone_into(&mut boot.step);
    boot.progress.address = boot.address;
    // Firmware that gives up may release its address, or start another system. Neither replaces its last step.
    if class == PLAIN {
        return;
    }
    if stage == Stage::Discover {
        // The other server may have been corrected.
        boot.progress.other_file = None;
    }
    let Some(last) = dhcp_step(stage, boot.address.is_some()) else { return };
    let failure = match &message.reason {
        Some(why) if stage == Stage::Unanswered => {
            Some(Failure::new(FailureKind::Broken, BootStage::Dhcp.name(), why))
        }
        _ => None,
    };
    reach(&mut boot.progress, BootStage::Dhcp, failure);
    boot.progress.last = Some(last);
}

/// Returns what a DHCP message with this `stage` says about a boot; `None` if it is no step of one.
fn dhcp_step(stage: Stage, has_address: bool) -> Option<LastStep> {
    Some(match stage {
        Stage::Discover | Stage::Offer | Stage::Unanswered => LastStep::Offer,
        Stage::ProxyOffer | Stage::ProxyAck if !has_address => LastStep::ProxyOffer,
        Stage::Request | Stage::Ack | Stage::ProxyOffer | Stage::ProxyAck => LastStep::Ack,
        Stage::Nak => LastStep::Nak,
        Stage::Decline => LastStep::Decline,
        Stage::PoolFull => LastStep::PoolFull,
        _ => return None,
    })
}

/// Returns the boot to which a DHCP message of the client `mac` belongs, if any. It may be a new one.
fn boot_of<'a>(
    boots: &'a mut BTreeMap<String, Boot>,
    mac: &str,
    class: Class,
    is_discover: bool,
    now: Instant,
) -> Option<&'a mut Boot> {
    if class == PLAIN {
        // With a kernel, this is the booted system, which renews its lease.
        return boots.get_mut(mac).filter(|boot| !boot.has_kernel);
    }
    let runs_script = |boot: &Boot| {
        boot.progress.stage == BootStage::Foreign && now.saturating_duration_since(boot.last) < SCRIPT_DHCP
    };
    let is_ipxe = matches!(class, Class::Seen(class) if class.is_ipxe());
    if is_ipxe && boots.get(mac).is_some_and(runs_script) {
        return None;
    }
    if boots.len() >= MAX_BOOTS && !boots.contains_key(mac) {
        let oldest = boots.iter().min_by_key(|(_, boot)| boot.last).map(|(mac, _)| mac.clone());
        if let Some(oldest) = oldest {
            boots.remove(&oldest);
        }
    }
    let fresh = || Boot {
        class: String::new(),
        address: None,
        step: String::new(),
        has_kernel: false,
        bytes: 0,
        began: now,
        last: now,
        asked: now,
        progress: BootProgress::default(),
    };
    let boot = boots.entry(mac.to_owned()).or_insert_with(fresh);
    if now.saturating_duration_since(boot.last) > NEW_BOOT || boot.has_kernel && is_discover {
        *boot = fresh();
    }
    boot.progress.is_firmware = class != Class::Elsewhere;
    match class {
        Class::Seen(class) => {
            boot.asked = now;
            boot.class = class.to_string();
            boot.progress.class.clone_from(&boot.class);
            boot.progress.arch = model::arch::of_class(class).or(boot.progress.arch);
        }
        Class::Elsewhere => "elsewhere".clone_into(&mut boot.class),
    }
    Some(boot)
}
