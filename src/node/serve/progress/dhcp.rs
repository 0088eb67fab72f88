//! What DHCP messages say about a boot: which machine it is, and when a new boot begins.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{ELSEWHERE, NEW_BOOT, PLAIN, reach};
use crate::subjects::boots::{Boot, BootProgress, BootStage, LastStep};
use crate::subjects::failure::{Failure, FailureKind};

/// Maximum number of machines to track; the least recently active one is evicted.
pub(super) const MAX_BOOTS: usize = 1024;
/// For this long after the start of a foreign image, DHCP from iPXE is no new boot: many scripts begin with `dhcp`.
const SCRIPT_DHCP: Duration = Duration::from_secs(20);

/// Records a DHCP event with this `stage`, from a client of this `class`.
pub(super) fn record_dhcp(boot: &mut Boot, class: &str, stage: &str, reason: Option<&str>) {
    stage.clone_into(&mut boot.step);
    boot.progress.address = boot.address;
    // Firmware that gives up may release its address, or start another system. Neither replaces its last step.
    if class == PLAIN {
        return;
    }
    if stage == "discover" {
        // The other server may have been corrected.
        boot.progress.other_file = None;
    }
    let Some(last) = dhcp_step(stage, boot.address.is_some()) else { return };
    let failure = match reason {
        Some(why) if stage == "unanswered" => {
            Some(Failure::new(FailureKind::Broken, BootStage::Dhcp.name(), why))
        }
        _ => None,
    };
    reach(&mut boot.progress, BootStage::Dhcp, failure);
    boot.progress.last = Some(last);
}

/// Returns what a DHCP event with this `stage` says about a boot; `None` if it is no step of one.
fn dhcp_step(stage: &str, has_address: bool) -> Option<LastStep> {
    Some(match stage {
        "discover" | "offer" | "unanswered" => LastStep::Offer,
        "proxy-offer" | "proxy-ack" if !has_address => LastStep::ProxyOffer,
        "request" | "ack" | "proxy-offer" | "proxy-ack" => LastStep::Ack,
        "nak" => LastStep::Nak,
        "decline" => LastStep::Decline,
        "pool-full" => LastStep::PoolFull,
        _ => return None,
    })
}

/// Returns the boot to which a DHCP message of the client `mac` belongs, if any. It may be a new one.
pub(super) fn boot_of<'a>(
    boots: &'a mut BTreeMap<String, Boot>,
    mac: &str,
    class: &str,
    is_discover: bool,
    now: Instant,
) -> Option<&'a mut Boot> {
    if class.is_empty() {
        return None;
    }
    if class == PLAIN {
        // With a kernel, this is the booted system, which renews its lease.
        return boots.get_mut(mac).filter(|boot| !boot.has_kernel);
    }
    let runs_script = |boot: &Boot| {
        boot.progress.stage == BootStage::Foreign && now.saturating_duration_since(boot.last) < SCRIPT_DHCP
    };
    if class.ends_with("-ipxe") && boots.get(mac).is_some_and(runs_script) {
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
        progress: BootProgress::default(),
    };
    let boot = boots.entry(mac.to_owned()).or_insert_with(fresh);
    if now.saturating_duration_since(boot.last) > NEW_BOOT || boot.has_kernel && is_discover {
        *boot = fresh();
    }
    class.clone_into(&mut boot.class);
    boot.progress.is_firmware = class != ELSEWHERE;
    if class != ELSEWHERE {
        class.clone_into(&mut boot.progress.class);
        boot.progress.arch = class.parse().ok().and_then(model::arch::of_class).or(boot.progress.arch);
    }
    Some(boot)
}
