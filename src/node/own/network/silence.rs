//! Notices that machines take leases from this node, and that no request for a boot script follows.
//!
//! That points to NAT rules which redirect incoming requests. The probes of `firewall` cannot find such rules, because
//! they begin as outgoing packets.

use std::time::{Duration, Instant};

use fleet::facts::{BootStage, LastStep};

use crate::subjects::boots::{BOOT, Boot, Boots};

/// How long iPXE may take from its lease to its request. It needs milliseconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Detects boots that stall between the lease and the request for the boot script.
#[derive(Default)]
pub(super) struct StallDetector {
    /// When the detector was reset. Earlier leases say nothing about the present firewall rules.
    since: Option<Instant>,
    /// Whether the last check found a stalled boot. A machine's next attempt does not clear that.
    was_found: bool,
}

impl StallDetector {
    /// Forgets all leases until `now`.
    pub(super) fn reset(&mut self, now: Instant) {
        *self = Self { since: Some(now), was_found: false };
    }

    /// Whether a machine waits for its script, and no other has requested a file by HTTP since its lease.
    pub(super) fn is_found(&mut self, Boots(boots): &Boots, now: Instant) -> bool {
        let has_requested =
            |boot: &&Boot| !matches!(boot.progress.stage, BootStage::Dhcp | BootStage::Loader);
        let since = boots.values().filter(has_requested).map(|boot| boot.last).max().max(self.since);
        let least = if self.was_found { Duration::ZERO } else { REQUEST_TIMEOUT };
        self.was_found = boots.values().any(|boot| {
            let progress = &boot.progress;
            progress.stage == BootStage::Dhcp
                && matches!(progress.last, Some(LastStep::Ack | LastStep::ProxyOffer))
                && progress.class.ends_with("-ipxe")
                && progress.other_file.is_none()
                && Some(boot.last) > since
                && (least..BOOT).contains(&now.saturating_duration_since(boot.last))
        });
        self.was_found
    }
}
