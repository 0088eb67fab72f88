//! Finds the switch among the senders of LLDP on one port. Does no I/O.
//!
//! Servers and the firmware of network cards send LLDP too, and simple switches forward it.

use std::time::Instant;

use super::Announcement;

/// Most senders that a port remembers. A cable leads to one switch.
const MAX_SENDERS: usize = 16;
/// System capabilities (IEEE 802.1AB table 8-4).
const REPEATER: u16 = 1 << 1;
const BRIDGE: u16 = 1 << 2;
const ROUTER: u16 = 1 << 4;

#[derive(Debug)]
struct Sender {
    announcement: Announcement,
    read: Instant,
    /// Whether another sender of the same kind (bridge or not) sent a frame between this one's last two. Both are then
    /// connected at once, whereas after a cable was moved the old sender is silent.
    has_rival: bool,
}

/// The senders that may be switches, the latest last.
#[derive(Debug, Default)]
pub(super) struct Senders(Vec<Sender>);

fn is_bridge(announcement: &Announcement) -> bool {
    announcement.capabilities & (REPEATER | BRIDGE) != 0
}

impl Senders {
    /// Records an announcement. `own` are the MAC addresses of this machine's ports, whose announcements are ignored.
    pub(super) fn add(&mut self, new: Announcement, own: &[String], now: Instant) {
        let known = self.0.iter().position(|sender| sender.announcement.sender == new.sender);
        let mut since = self.0.iter().skip(known.map_or(usize::MAX, |at| at + 1));
        let has_rival = since.any(|other| is_bridge(&other.announcement) == is_bridge(&new));
        self.0.retain(|sender| sender.announcement.sender != new.sender);
        // Capabilities are optional, and a server that forwards packets calls itself a router.
        let may_be_switch = is_bridge(&new) || new.capabilities == 0 || new.capabilities & ROUTER != 0;
        if may_be_switch && !new.sender.iter().any(|id| own.contains(id)) && !new.lifetime.is_zero() {
            self.0.push(Sender { announcement: new, read: now, has_rival });
        }
        if self.0.len() > MAX_SENDERS {
            self.0.remove(self.0.iter().position(|sender| !is_bridge(&sender.announcement)).unwrap_or(0));
        }
    }

    /// Forgets the senders whose last announcement has expired.
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|sender| now.duration_since(sender.read) < sender.announcement.lifetime);
    }

    /// Returns the latest bridge, or else the latest sender. Returns `None` if its frames alternate with those of another one.
    pub(super) fn switch(&self) -> Option<&Announcement> {
        let best = self.0.iter().max_by_key(|sender| is_bridge(&sender.announcement))?;
        (!best.has_rival).then_some(&best.announcement)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns the switch after these frames, each with a name, capabilities and a lifetime.
    fn switch(frames: &[(&str, u16, u64)]) -> String {
        let mut senders = Senders::default();
        for &(name, capabilities, seconds) in frames {
            let new = Announcement {
                sender: [name.to_owned(), "1".into()],
                switch: name.into(),
                port: "1".into(),
                capabilities,
                lifetime: Duration::from_secs(seconds),
            };
            senders.add(new, &["own".into()], Instant::now());
        }
        senders.switch().map_or_default(|announcement| announcement.switch.clone())
    }

    #[test]
    fn other_senders_neither_replace_nor_remove_the_switch() {
        let leaf = ("leaf", BRIDGE | ROUTER, 120);
        let station = ("n2", 1 << 7, 120);
        for other in [station, ("own", BRIDGE, 120), ("n3", ROUTER, 120), ("card", 0, 120), ("n4", 0, 0)] {
            assert_eq!(switch(&[leaf, other, leaf, other]), "leaf", "{other:?}");
        }
        assert_eq!(switch(&[station, ("own", 0, 120)]), "");
        assert_eq!(switch(&[leaf, ("leaf", 0, 0)]), "");
        assert_eq!(switch(&[("terse", 0, 120), station]), "terse");
    }

    #[test]
    fn a_moved_cable_has_a_new_switch_and_rivals_have_none() {
        let [a, b] = ["a", "b"].map(|name| (name, BRIDGE, 120));
        assert_eq!(switch(&[a, a, b, b]), "b");
        assert_eq!(switch(&[a, b, a, b]), "");
        assert_eq!(switch(&[a, b, a, a]), "a");
    }
}
