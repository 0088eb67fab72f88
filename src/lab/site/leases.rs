//! Parses the lease file of the site's DHCP server (dnsmasq), and checks that a machine keeps its lease. Does no input or output.

use std::net::Ipv4Addr;

use netlab::Mac;

use super::Guest;
use crate::topology::site::LEASE;

/// Seconds in which a node that has started must have a lease. The firmware's lease may expire during a slow boot.
const FIRST_LEASE_WITHIN: u64 = 60;

/// A lease of the site's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// The leased address.
    pub address: Ipv4Addr,
    /// When it ends, in seconds since 1970.
    pub end: u64,
}

impl Lease {
    /// Finds the latest lease of `mac` in the `text` of a lease file, whose lines are `END MAC ADDRESS NAME CLIENT-ID`.
    ///
    /// dnsmasq rewrites that file in place, so a lease may be missing for a moment.
    #[must_use]
    pub fn find(text: &str, mac: Mac) -> Option<Self> {
        let mac = mac.to_string();
        let read = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
            [end, own, address, _, _] if own == mac => {
                Some(Self { address: address.parse().ok()?, end: end.parse().ok()? })
            }
            _ => None,
        };
        text.lines().filter_map(read).max_by_key(|lease| lease.end)
    }
}

/// The lease of a machine, from the start of its node until it is powered off. Times are seconds since 1970.
#[derive(Debug, Clone)]
pub(crate) struct LeaseWatch {
    address: Ipv4Addr,
    since: u64,
    /// The end of its lease, once the server has shown one.
    end: Option<u64>,
    renewals: u64,
    has_failed: bool,
}

impl LeaseWatch {
    /// Watches a machine whose node has started with `address`.
    pub(crate) fn new(address: Ipv4Addr, now: u64) -> Self {
        Self { address, since: now, end: None, renewals: 0, has_failed: false }
    }

    /// Compares the `address` with which its node last started, and the server's `lease`. Returns only the first fault.
    pub(crate) fn observe(&mut self, address: Ipv4Addr, lease: Option<Lease>, now: u64) -> Option<String> {
        if self.has_failed {
            return None;
        }
        let lease = lease.filter(|lease| lease.end >= now);
        if let Some(lease) = lease {
            self.renewals += u64::from(self.end.is_some_and(|end| lease.end > end));
            self.end = Some(lease.end);
        }
        let own = self.address;
        let seconds = now.saturating_sub(self.since);
        let fault = match (lease, self.end) {
            _ if address != own => format!("changed its address from {own} to {address}"),
            (Some(lease), _) if lease.address != own => {
                format!("started with {own}, but the site has leased it {}", lease.address)
            }
            (None, Some(end)) if now > end => format!(
                "let its lease of {own} end, {seconds} s after its node started; renewals before: {}",
                self.renewals
            ),
            (None, None) if seconds > FIRST_LEASE_WITHIN => {
                format!("uses {own} without a lease from the site")
            }
            _ => return None,
        };
        self.has_failed = true;
        Some(fault)
    }

    /// Describes the machine `name` for a report.
    pub(crate) fn guest(&self, name: &str, now: u64) -> Guest {
        let time = std::time::Duration::from_secs(now.saturating_sub(self.since));
        Guest {
            name: name.to_owned(),
            address: self.address,
            lease_times: time.div_duration_f64(LEASE),
            renewals: self.renewals,
            kept: !self.has_failed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Ipv4Addr = Ipv4Addr::new(172, 20, 9, 7);
    const OTHER: Ipv4Addr = Ipv4Addr::new(172, 20, 9, 8);

    fn until(end: u64) -> Option<Lease> {
        Some(Lease { address: OWN, end })
    }

    #[test]
    fn a_line_that_is_cut_short_is_no_lease() {
        let mac = Mac([2, 0, 0, 0, 0, 0xab]);
        let text =
            "90 02:00:00:00:00:01 172.20.9.1 * *\n120 02:00:00:00:00:ab 172.20.9.7 a1 01:02:00:00:00:00:ab\n";
        assert_eq!(Lease::find(text, mac), until(120));
        assert_eq!(Lease::find("120 02:00:00:00:00:ab 172.20.9.7", mac), None);
    }

    #[test]
    fn a_machine_that_renews_keeps_its_lease_even_if_the_file_is_empty_for_a_moment() {
        let mut watch = LeaseWatch::new(OWN, 0);
        for (now, lease) in [(0, None), (1, until(100)), (40, None), (60, until(180)), (61, until(180))] {
            assert_eq!(watch.observe(OWN, lease, now), None, "{now}");
        }
        let expected = Guest { name: "a".into(), address: OWN, lease_times: 1.5, renewals: 1, kept: true };
        assert_eq!(watch.guest("a", 180), expected);
    }

    #[test]
    fn each_fault_is_reported_once() {
        for (first, address, lease, why) in [
            (until(100), OWN, until(100), "let its lease of 172.20.9.7 end, 101 s after"),
            (until(100), OWN, None, "let its lease"),
            (None, OWN, None, "without a lease"),
            (until(200), OTHER, until(200), "changed its address"),
            (until(200), OWN, Some(Lease { address: OTHER, end: 200 }), "has leased it 172.20.9.8"),
        ] {
            let mut watch = LeaseWatch::new(OWN, 0);
            assert_eq!(watch.observe(OWN, first, 0), None);
            assert!(watch.observe(address, lease, 101).unwrap().contains(why), "{why}");
            assert_eq!(watch.observe(address, lease, 102), None);
            assert!(!watch.guest("a", 102).kept);
        }
    }
}
