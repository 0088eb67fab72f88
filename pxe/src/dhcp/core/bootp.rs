//! Reports clients that speak only BOOTP (RFC 951). They get no address: they would never renew or release it.

use std::time::Duration;

use super::Core;
use crate::dhcp::class::{Architecture, ClientClass};
use crate::dhcp::config::{ClientIdentity, Mode};
use crate::dhcp::event::{BootEvent, Stage};
use crate::dhcp::lease::Holder;
use crate::dhcp::packet::bootp_request;

/// Shortest time between two reports. A BOOTP client retries for ever.
const REPORT_AGAIN: Duration = Duration::from_secs(30);
const REASON: &str =
    "it asks by BOOTP, which nodes do not serve: switch it to DHCP, or give it a static address";

impl Core {
    /// Reports the sender of `bytes`, if they are a BOOTP request that this node would answer in DHCP.
    pub(super) fn report_bootp(&mut self, bytes: &[u8]) {
        let Some((key, relay)) = bootp_request(bytes) else { return };
        let listed = self.settings.reservation(&ClientIdentity::of_key(key));
        let is_wanted = listed.is_some() || self.answers_unknown();
        let is_first = !relay.is_unspecified() || self.rank_in(self.settings.subnets.first(), &key) == 0;
        let is_due = self.reported_bootp.is_none_or(|at| self.now.since(at) >= REPORT_AGAIN);
        if self.acting() != Mode::Full || !is_wanted || !is_first || !is_due {
            return;
        }
        // With a class, the event counts as a step of a boot.
        let is_machine = listed.is_some_and(|listed| !listed.overrides.is_device);
        let class = is_machine.then_some(ClientClass::Other { arch: Architecture::X86_Bios });
        self.reported_bootp = Some(self.now);
        self.counters.unanswered += 1;
        let event = BootEvent::new(Stage::Unanswered, Holder::Client(key));
        self.emit(BootEvent { class, reason: Some(REASON.to_owned()), ..event });
    }
}
