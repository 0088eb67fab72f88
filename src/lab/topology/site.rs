//! The section `[site]`: simulates an existing network that a fabric joins. None of its values equals a fabric's default.
//!
//! It adds three hosts to a switch: a DHCP and name server, a stateful router, and other people's computers.

use std::net::Ipv4Addr;
use std::time::Duration;

use config::configuration::OneOrMany;
use serde::Deserialize;
use toml::Spanned;

use super::check::Mistakes;
use super::{HostSection, Topology};
use crate::units::Time;

/// The name of the host with the DHCP and name server.
pub const SERVER: &str = "site-server";
/// The names of the site's other hosts.
pub(crate) const ROUTER: &str = "site-router";
pub(crate) const COMPUTERS: &str = "site-computers";
pub(crate) const HOSTS: [&str; 3] = [SERVER, ROUTER, COMPUTERS];

/// The addresses of these hosts.
pub(crate) const SERVER_ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 20, 0, 253);
const ROUTER_ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 20, 0, 254);
const COMPUTERS_ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 20, 0, 252);
/// Hosts with `node = true` and no `address` get the addresses after this one.
const NODES: Ipv4Addr = Ipv4Addr::new(172, 20, 1, 0);
/// The prefix length of the subnet. With the fabric's default length, a machine with an address from the pool could reach
/// the hosts only through the router.
const PREFIX: u8 = 20;
const POOL: &str = "172.20.8.1,172.20.14.254";
/// An address that only the router leads to, in a range for documentation (RFC 5737).
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
/// The duration of a lease: the shortest that dnsmasq gives.
pub(crate) const LEASE: Duration = Duration::from_secs(120);
/// The server's leases, in the lab's own `/run`. They outlast a power cycle of the server.
pub(crate) const LEASE_FILE: &str = "/run/site.leases";
/// How long a new port listens and learns by default (IEEE 802.1D).
const SPANNING_TREE: Duration = Duration::from_secs(30);
/// The router's setup command. Its stateful firewall drops connections of which it sees only one direction.
/// ICMP redirects are off, because they would lead such connections around the router.
const STATEFUL: &str = "\
    nft 'add table ip site; add chain ip site routed { type filter hook forward priority 0; }; \
    add rule ip site routed ct state invalid drop' && \
    sysctl -qw net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0 net.ipv4.ip_forward=1";

/// The site.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct SiteSection {
    /// The switch of its hosts.
    switch: Spanned<String>,
    /// How long spanning tree blocks the port of a host or machine that is powered on.
    spanning_tree: Option<Time>,
}

/// Returns the command of the site's server.
/// The server does not ping an address before it offers it, so only a lease protects an address that is in use.
fn server_command() -> String {
    format!(
        "exec dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --no-ping --dhcp-authoritative \
         --dhcp-leasefile={LEASE_FILE} --dhcp-range={POOL},{} --dhcp-option=option:router,{ROUTER_ADDRESS} \
         --domain=site.example --dhcp-option=option:domain-search,site.example,campus.example --local=/example/ \
         --host-record=outside.campus.example,{OUTSIDE}",
        LEASE.as_secs()
    )
}

impl Topology {
    /// Whether `name` is one of the site's own hosts.
    pub(crate) fn is_site_host(&self, name: &str) -> bool {
        self.site.is_some() && HOSTS.contains(&name)
    }

    /// Whether `switch` is the site's, or connected to it by uplinks.
    pub(crate) fn is_in_site(&self, switch: &str) -> bool {
        self.site.as_ref().is_some_and(|site| self.top_of(site.switch.get_ref()) == self.top_of(switch))
    }

    /// Returns how long `switch` blocks a new port; `None` if it forwards at once.
    /// `own` is the `blocked` field of the host or machine, which overrides the site's spanning tree.
    pub(crate) fn blocked_at(&self, switch: &str, own: Option<Time>) -> Option<Duration> {
        let site = self.site.as_ref().filter(|_| self.is_in_site(switch));
        let of_site = site.map(|site| site.spanning_tree.map_or(SPANNING_TREE, |time| time.0));
        own.map(|time| time.0).or(of_site).filter(|time| !time.is_zero())
    }

    pub(super) fn check_site(&self, mistakes: &mut Mistakes) {
        let Some(SiteSection { switch, .. }) = &self.site else { return };
        self.check_switch("site.switch", switch.span(), switch.get_ref(), mistakes);
        if self.router.is_some() {
            mistakes.add(switch.span(), "site", "a site has a router of its own: remove [router]".to_owned());
        }
        for (name, kind) in self.kinds().into_iter().filter(|(name, _)| HOSTS.contains(&name.as_str())) {
            mistakes.add(
                switch.span(),
                "site",
                format!("the site needs the name `{name}`: rename the {kind}"),
            );
        }
    }

    /// Adds the site's hosts to a checked topology, and gives its nodes an address there.
    pub(super) fn add_site(&mut self) {
        let Some(SiteSection { switch, .. }) = self.site.clone() else { return };
        let one = |text: String| Spanned::new(switch.span(), OneOrMany(vec![text]));
        let mut hosts = std::mem::take(&mut self.host);
        let needs_address = |host: &&mut HostSection| {
            let first = host.switch.get_ref().0.first();
            host.node && host.address.is_none() && first.is_some_and(|switch| self.is_in_site(switch))
        };
        for (number, host) in (1..).zip(hosts.values_mut().filter(needs_address)) {
            host.address = Some(one(format!("{}/{PREFIX}", Ipv4Addr::from_bits(NODES.to_bits() + number))));
        }
        for (name, address, run) in [
            (SERVER, SERVER_ADDRESS, Some(server_command())),
            (ROUTER, ROUTER_ADDRESS, Some(format!("{STATEFUL} && ip address add {OUTSIDE} dev lo"))),
            (COMPUTERS, COMPUTERS_ADDRESS, None),
        ] {
            let host = HostSection {
                switch: one(switch.get_ref().clone()),
                address: Some(one(format!("{address}/{PREFIX}"))),
                node: false,
                options: Vec::new(),
                run,
                link: None,
                // The site's hosts were plugged in long ago.
                blocked: Some(Time(Duration::ZERO)),
                on: true,
            };
            hosts.insert(Spanned::new(switch.span(), name.to_owned()), host);
        }
        self.host = hosts;
    }

    /// Returns the site's router, if the host `name` with this `address` on `switch` can reach it.
    pub(crate) fn site_gateway(&self, name: &str, switch: &str, address: &str) -> Option<Ipv4Addr> {
        let is_near = address.parse::<ipnet::Ipv4Net>().is_ok_and(|own| own.contains(&ROUTER_ADDRESS));
        (is_near && name != ROUTER && self.is_in_site(switch)).then_some(ROUTER_ADDRESS)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const LAB: &str = "site.switch = 'a'\nimage.x.source = 'x'\n\
        switch.a.dhcp-trust = 'h'\nswitch.b.uplink = 'a'\nswitch.apart = {}\n\
        host.h = {switch = 'b', node = true}\nhost.far = {switch = 'apart', node = true}\n\
        machine.m = {switch = 'b', serial = false}\n";

    fn parse(text: &str) -> anyhow::Result<Topology> {
        Topology::parse("lab.toml", text, Path::new("/"))
    }

    #[test]
    fn the_site_covers_the_switches_that_are_connected_to_it() {
        let topology = parse(LAB).unwrap();
        assert_eq!(topology.host["h"].address.as_ref().unwrap().get_ref().0, ["172.20.1.1/20"]);
        assert!(topology.host["far"].address.is_none());
        assert_eq!(topology.blocked_at("b", None), Some(SPANNING_TREE));
        assert_eq!(topology.blocked_at("apart", None), None);
        assert_eq!(topology.blocked_at("a", topology.host[SERVER].blocked), None);
        assert!(!topology.filter_at("a", SERVER).dhcp_replies);
    }

    #[test]
    fn mistakes_are_named() {
        for (right, wrong, why) in [
            ("site.switch = 'a'", "site.switch = 'c'", "1: site.switch: there is no [switch.c]"),
            ("host.far", "host.site-server", "the site needs the name `site-server`: rename the host"),
            ("image.x", "router.relay-to = []\nimage.x", "1: site: a site has a router of its own"),
            ("serial = false", "serial = false, arch = 'arm64'", "machine.m.serial: an arm64 machine"),
            ("serial = false", "serial = false, link-delay = '9s'", "machine.m.serial: `link-delay`"),
        ] {
            let problems = parse(&LAB.replace(right, wrong)).unwrap_err().to_string();
            assert!(problems.contains(why), "{problems}");
        }
    }
}
