//! Core: notices that machines take leases from this node, and that no request for a boot script follows.
//!
//! The probes of `firewall` begin as outgoing packets, so they miss the NAT of incoming ones.

use std::time::{Duration, Instant};

use fleet::facts::{BootStage, LastStep};

use crate::subjects::boots::{BOOT, Boot, Boots};

/// How long iPXE may take from its lease to its request. It needs milliseconds.
const SILENCE: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(super) struct Silence {
    /// Earlier leases say nothing about the present rules.
    since: Option<Instant>,
    /// Whether it was found last time. The next attempt of a machine does not end it.
    is_known: bool,
}

impl Silence {
    /// Forgets all leases until `now`.
    pub(super) fn reset(&mut self, now: Instant) {
        *self = Self { since: Some(now), is_known: false };
    }

    /// Whether a machine waits for its script, and no other has requested a file by HTTP since its lease.
    pub(super) fn is_found(&mut self, Boots(boots): &Boots, now: Instant) -> bool {
        let has_requested =
            |boot: &&Boot| !matches!(boot.progress.stage, BootStage::Dhcp | BootStage::Loader);
        let since = boots.values().filter(has_requested).map(|boot| boot.last).max().max(self.since);
        let least = if self.is_known { Duration::ZERO } else { SILENCE };
        self.is_known = boots.values().any(|boot| {
            let progress = &boot.progress;
            progress.stage == BootStage::Dhcp
                && matches!(progress.last, Some(LastStep::Ack | LastStep::ProxyOffer))
                && progress.class.ends_with("-ipxe")
                && progress.other_file.is_none()
                && Some(boot.last) > since
                && (least..BOOT).contains(&now.saturating_duration_since(boot.last))
        });
        self.is_known
    }
}
