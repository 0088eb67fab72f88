//! Recognises a device that answers ARP for any address, such as a router with proxy ARP, so that its answers are ignored.
//!
//! An ordinary host may have many addresses, so many answers prove nothing. The node probes [samples](arp::samples) from all
//! over the subnet instead, and counts for how many of the samples the device answers.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::{Core, TAKEN_HOLD};
use crate::dhcp::arp;
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::Mode;
use crate::dhcp::lease::{Holder, LeaseState};
use crate::dhcp::time::Time;

/// Most devices remembered. The one that has been silent longest is forgotten first.
const MAX_DEVICES: usize = 64;
/// Most addresses remembered of a device until it is recognised. A fast round of the sweep probes 40 in a second.
const MAX_CLAIMS: usize = 64;
/// Shortest time until a suspect device makes the node probe the samples again.
const ASK_AGAIN: Duration = Duration::from_secs(60);

/// A device that has answered for an address without a lease of it.
#[derive(Debug, Default)]
struct Device {
    claims: BTreeSet<Ipv4Addr>,
    last_claim: Time,
    asked: Option<Time>,
    /// The samples for which it has answered.
    samples: HashSet<Ipv4Addr>,
}

impl Device {
    fn answers_for_all(&self) -> bool {
        self.samples.len() >= arp::CONVINCING_SAMPLES
    }
}

/// The devices that have answered for addresses of others.
#[derive(Debug, Default)]
pub(super) struct ProxyArp(BTreeMap<ClientKey, Device>);

impl ProxyArp {
    fn device(&mut self, now: Time, key: ClientKey) -> &mut Device {
        self.0.retain(|_, device| now.since(device.last_claim) < TAKEN_HOLD);
        if self.0.len() >= MAX_DEVICES && !self.0.contains_key(&key) {
            let oldest =
                self.0.iter().min_by_key(|(_, device)| (device.answers_for_all(), device.last_claim));
            if let Some(oldest) = oldest.map(|(key, _)| *key) {
                self.0.remove(&oldest);
            }
        }
        let device = self.0.entry(key).or_default();
        device.last_claim = now;
        device
    }
}

impl Core {
    /// Returns a device that has answered ARP for any address in the last ten minutes.
    #[must_use]
    pub fn proxy_arp(&self, now: Time) -> Option<ClientKey> {
        let is_current =
            |device: &Device| device.answers_for_all() && now.since(device.last_claim) < TAKEN_HOLD;
        self.proxy_arp.0.iter().find(|(_, device)| is_current(device)).map(|(key, _)| *key)
    }

    /// Notes that `by` has answered for an address of which it has no lease. Returns whether it answers for any address.
    pub(super) fn answers_for_any_address(&mut self, address: Ipv4Addr, by: ClientKey) -> bool {
        let Some(link) = self.settings.subnets.first().filter(|_| self.acting() == Mode::Full) else {
            return false;
        };
        let now = self.now;
        let is_offered =
            self.table.owner(address, now).is_some_and(|lease| lease.state == LeaseState::Offered);
        let is_awaited = is_offered || self.takeovers.has(address);
        let matters = is_awaited || link.pool.contains(address);
        if !matters && !self.proxy_arp.0.contains_key(&by) {
            return false;
        }
        let samples = arp::samples(link.subnet.network);
        let device = self.proxy_arp.device(now, by);
        if device.answers_for_all() {
            return true;
        }
        if matters && device.claims.len() < MAX_CLAIMS {
            device.claims.insert(address);
        }
        if samples.contains(&address) {
            device.samples.insert(address);
        }
        if device.answers_for_all() {
            let claims = std::mem::take(&mut device.claims);
            self.disregard(by, &claims);
            return true;
        }
        let is_suspect = is_awaited || device.claims.len() > 1;
        if is_suspect && device.asked.is_none_or(|at| now.since(at) >= ASK_AGAIN) {
            device.asked = Some(now);
            for sample in samples {
                self.send_arp_probe(sample);
            }
        }
        false
    }

    /// Reports the device, unblocks the addresses that it has claimed, and probes them again to find their real users.
    fn disregard(&mut self, device: ClientKey, claims: &BTreeSet<Ipv4Addr>) {
        self.warn(Holder::Client(device), arp::proxy_warning(device));
        for &address in claims {
            self.takeovers.ask_again(address);
            let blocked = self.table.get(&Holder::Foreign(address)).copied();
            if let Some(blocked) = blocked.filter(|lease| lease.is_live(self.now)) {
                self.end(blocked);
                self.send_arp_probe(address);
            }
        }
    }
}
