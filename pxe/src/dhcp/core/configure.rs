//! Changes settings while the server runs, and remembers how clients were identified.

use std::collections::{HashMap, VecDeque};
use std::net::Ipv4Addr;

use super::Core;
use crate::dhcp::class::{Client, ClientClass};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{ClientIdentity, ClientMatch, Config, ConfigError, Mode, Reservation, Settings};
use crate::dhcp::lease::{Holder, Lease, LeaseState};
use crate::dhcp::loader::MissingFiles;
use crate::dhcp::time::Time;

/// Clients remembered by client id or UUID; the oldest is forgotten first.
/// A forgotten client loses its reservation until its firmware sends the UUID again.
const MAX_IDENTIFIED: usize = 8192;

/// The client id or UUID that matched each client's reservation.
/// Firmware sends these identifiers, but the operating system may not.
#[derive(Debug, Default)]
pub(super) struct ClientMatches {
    by_key: HashMap<ClientKey, ClientMatch>,
    /// The oldest first.
    order: VecDeque<ClientKey>,
}

impl ClientMatches {
    fn add(&mut self, key: ClientKey, by: ClientMatch) {
        if self.by_key.insert(key, by).is_none() {
            self.order.push_back(key);
        }
        if self.order.len() > MAX_IDENTIFIED
            && let Some(oldest) = self.order.pop_front()
        {
            self.by_key.remove(&oldest);
        }
    }
}

/// A client that has a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeasedClient {
    /// The client's MAC address.
    pub key: ClientKey,
    /// The name in the client's reservation.
    pub name: Option<String>,
}

impl Core {
    /// Applies new subnets, reservations, loaders, options, times and `answer_unknown`.
    /// This node's addresses, mode and fabric stay unchanged. Leases outside of all subnets are forgotten. A client whose
    /// address is now reserved for another one is refused when it renews.
    ///
    /// # Errors
    /// [`ConfigError`] if the configuration contradicts itself; nothing is changed then.
    pub fn configure(&mut self, now: Time, config: Config) -> Result<(), ConfigError> {
        self.advance(now);
        let Config { mode, server, own, fabric, families, is_operator, .. } = self.settings.config;
        let mut settings = Settings::after(
            Some(&self.settings),
            Config { mode, server, own, fabric, families, is_operator, ..config },
        )?;
        settings.missing_files = std::mem::take(&mut self.settings.missing_files);
        let link = |settings: &Settings| settings.subnets.first().map(|served| served.pool.clone());
        if link(&self.settings) != link(&settings) {
            self.sweep.restart(self.now);
        }
        let is_lost = |lease: &&Lease| settings.subnet_of(lease.address).is_none();
        let lost: Vec<Holder> = self.table.iter().filter(is_lost).map(|lease| lease.holder).collect();
        for holder in lost {
            self.table.remove(&holder);
        }
        self.table.set_pools(settings.subnets.iter().map(|served| served.pool.clone()));
        let has_other_role = settings.is_on_its_subnet() != self.settings.is_on_its_subnet()
            || settings.link_mode() != self.settings.link_mode();
        self.settings = settings;
        self.takeovers.forget_starters();
        if has_other_role {
            self.follow_link_mode();
        }
        self.rank_members();
        Ok(())
    }

    /// Sets the boot files that this node lacks. Replies name the node that has such a file, or no file at all.
    pub fn set_missing_files(&mut self, files: MissingFiles) {
        self.settings.missing_files = files;
    }

    /// Remembers which identifier matched a client's reservation, and fills in the UUID if a later packet omits it.
    pub(super) fn identify(&mut self, client: &mut Client) {
        let identity = client.identity();
        let reservation = self.settings.reservation(&identity);
        let is_device = reservation.is_some_and(|reservation| reservation.overrides.is_device);
        match reservation.map(|reservation| &reservation.client) {
            Some(ClientMatch::Hardware(_)) => {}
            Some(by) => self.identified.add(identity.key, by.clone()),
            None => {
                if let Some(ClientMatch::Machine(id)) = self.identified.by_key.get(&identity.key) {
                    client.machine = Some(*id);
                }
            }
        }
        if is_device {
            client.class = ClientClass::Plain;
        }
    }

    /// Finds the client that has a lease of this address.
    ///
    /// Where the site's server assigns the addresses, only a live node counts: that server knows of no lease here.
    #[must_use]
    pub fn client_at(&self, now: Time, address: Ipv4Addr) -> Option<LeasedClient> {
        let holder = if self.acting_in(self.settings.subnet_of(address)) == Mode::Proxy {
            let is_live_node = |lease: &&Lease| lease.state == LeaseState::Member && lease.expires.is_none();
            self.table.at(address).find(is_live_node)?.holder
        } else {
            self.owner(now, address, None)?
        };
        let Holder::Client(key) = holder else { return None };
        let name = self.reservation_of(key).and_then(|reservation| reservation.name.clone());
        Some(LeasedClient { key, name })
    }

    /// Whether a client got its lease as firmware or as a boot loader, from whichever node.
    ///
    /// Records do not name the class of a client, so the remaining time decides: a boot lease is short, and an operating
    /// system renews its lease long before so little time is left.
    #[must_use]
    pub fn has_boot_lease(&self, now: Time, key: ClientKey) -> bool {
        let own = self.reservation_of(key).and_then(|reservation| reservation.overrides.times);
        let latest = now + own.unwrap_or(self.settings.config.times).boot;
        let recorded = self.table.get(&Holder::Client(key)).and_then(|lease| lease.expires);
        // The record may arrive after the ACK.
        self.confirmed.acked_until(&key).into_iter().chain(recorded).any(|end| end <= latest)
    }

    /// Finds the reservation of a client, also by the identifier that it has sent earlier.
    pub(super) fn reservation_of(&self, key: ClientKey) -> Option<&Reservation> {
        let client = match self.identified.by_key.get(&key) {
            Some(ClientMatch::Id(id)) => ClientIdentity { id: Some(id), ..ClientIdentity::of_key(key) },
            Some(ClientMatch::Machine(id)) => {
                ClientIdentity { machine: Some(*id), ..ClientIdentity::of_key(key) }
            }
            _ => ClientIdentity::of_key(key),
        };
        self.settings.reservation(&client)
    }
}
