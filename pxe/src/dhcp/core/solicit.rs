//! Decides which router solicitations this node answers: those of machines that it boots.
//!
//! iPXE waits 13 s for IPv6 autoconfiguration unless a router advertisement ends the wait. Only booting clients get
//! one, and only while this node acts as a full DHCP server.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::super::client::ClientKey;
use super::super::config::Mode;
use super::super::lease::Holder;
use super::super::time::Time;
use super::{Core, Request};

/// How long after its last boot packet a client counts as booting.
const BOOT_WINDOW: Duration = Duration::from_secs(180);
/// Most booting clients remembered. The oldest are forgotten first; they wait 13 s longer.
const MAX_BOOTING: usize = 4096;

/// Booting clients: when each was last seen, and how many solicitations it sent since.
#[derive(Debug, Default)]
pub(super) struct Booting {
    clients: BTreeMap<ClientKey, (Time, usize)>,
    by_age: BTreeSet<(Time, ClientKey)>,
}

impl Booting {
    fn note(&mut self, now: Time, key: ClientKey) {
        if let Some((seen, _)) = self.clients.insert(key, (now, 0)) {
            self.by_age.remove(&(seen, key));
        }
        self.by_age.insert((now, key));
        if self.clients.len() > MAX_BOOTING
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.clients.remove(&oldest);
        }
    }

    /// Counts a solicitation. Returns how many came before it; `None` if the client is not booting.
    fn count(&mut self, now: Time, key: &ClientKey) -> Option<usize> {
        let (seen, count) = self.clients.get_mut(key)?;
        if now.since(*seen) > BOOT_WINDOW {
            return None;
        }
        let before = *count;
        *count += 1;
        Some(before)
    }
}

impl Core {
    pub(super) fn note_boot(&mut self, request: &Request) {
        if request.client.class.boots() {
            self.booting.note(self.now, request.key());
        }
    }

    /// Whether this node answers a router solicitation from this Ethernet address. The node that gave the client its
    /// lease answers the first one; each further rank waits for one more, in case that node is gone.
    pub fn answers_solicitation(&mut self, now: Time, mac: [u8; 6]) -> bool {
        self.advance(now);
        if self.acting() != Mode::Full || !self.serves(self.settings.subnets.first()) {
            return false;
        }
        let key = ClientKey::ethernet(mac);
        self.booting.count(self.now, &key).is_some_and(|earlier| earlier >= self.turns_before(&key))
    }

    fn turns_before(&self, key: &ClientKey) -> usize {
        let lease = self.table.get(&Holder::Client(*key)).filter(|lease| lease.is_live(self.now));
        let author =
            lease.map(|lease| lease.version.author).filter(|author| self.nodes_on_link().contains(author));
        let rank = self.rank_in(self.settings.subnets.first(), key);
        match author {
            Some(author) if author == self.me => 0,
            Some(_) => rank + 1,
            None => rank,
        }
    }
}
