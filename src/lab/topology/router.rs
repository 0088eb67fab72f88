//! The section `[router]`: one host between all switches that have a `subnet`, with a DHCP relay.
//! Where a subnet has an IPv6 prefix, the router also routes IPv6, sends router advertisements and relays DHCPv6.
//!
//! Each such switch gets an uplink to a switch of its own, to which only the router is connected. So the rate, the faults
//! and the metrics of uplinks apply to the cable between rack and router.

use std::collections::HashMap;
use std::fmt::Write;
use std::net::Ipv4Addr;

use config::configuration::{Configuration, OneOrMany};
use ipnet::Ipv4Net;
use serde::Deserialize;
use toml::Spanned;

use super::check::Mistakes;
use super::{HostSection, SwitchSection, Topology};

/// The name of the router's host.
pub(crate) const ROUTER: &str = "router";
/// The addresses at the start of a subnet that are no part of its pool.
const FIXED: u32 = 16;

/// The router.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct RouterSection {
    /// Where its relay forwards to: addresses, or names of hosts and machines that have an `address`.
    relay_to: Spanned<OneOrMany<String>>,
}

impl RouterSection {
    pub(super) fn new(relay_to: Spanned<OneOrMany<String>>) -> Self {
        Self { relay_to }
    }

    pub(super) fn relay_also_to(&mut self, host: &str) {
        self.relay_to.get_mut().0.push(host.to_owned());
    }
}

impl Topology {
    /// Returns the switches behind the router, with their subnets.
    fn routed(&self) -> impl Iterator<Item = (&Spanned<String>, Ipv4Net)> {
        self.switch
            .iter()
            .filter_map(|(name, switch)| Some((name, switch.subnet.as_ref()?.get_ref().trunc())))
    }

    /// Returns the router's address in a subnet: the first, unless a twin's configuration names another.
    fn router_of(&self, subnet: Ipv4Net) -> Ipv4Addr {
        let has_it = |switch: &&SwitchSection| {
            switch.subnet.as_ref().is_some_and(|own| own.get_ref().trunc() == subnet)
        };
        let named = self.switch.values().find(has_it).and_then(|switch| switch.router);
        named.unwrap_or(Ipv4Addr::from_bits(subnet.network().to_bits() + 1))
    }

    /// Returns the router's address in `subnet`, if the lab has a router.
    pub(super) fn gateway_of(&self, subnet: Ipv4Net) -> Option<Ipv4Addr> {
        self.router.is_some().then(|| self.router_of(subnet))
    }

    fn subnet_at(&self, switch: &str) -> Option<Ipv4Net> {
        // The uplinks of an unchecked file may form a loop.
        let mut above = self.switches_from(switch).take(self.switch.len());
        above.find_map(|name| Some(self.switch.get(name)?.subnet.as_ref()?.get_ref().trunc()))
    }

    /// Returns the router's address for a host on `switch`.
    pub(crate) fn gateway_at(&self, switch: &str) -> Option<Ipv4Addr> {
        self.subnet_at(switch).map(|subnet| self.router_of(subnet))
    }

    fn address_of(&self, target: &str) -> Option<Ipv4Addr> {
        let of_host =
            || self.host.get(target)?.address.as_ref()?.get_ref().0.first()?.split('/').next()?.parse().ok();
        target
            .parse()
            .ok()
            .or_else(of_host)
            .or_else(|| Some(*self.machine.get(target)?.address.as_ref()?.get_ref()))
    }

    /// Finds hosts and machines whose address is that of another one, or does not fit their switch behind the router.
    fn check_addresses(&self, mistakes: &mut Mistakes) {
        let mut all = Vec::new();
        for (name, host) in &self.host {
            let Some(written) = &host.address else { continue };
            for (switch, address) in host.switch.get_ref().0.iter().zip(&written.get_ref().0) {
                let address = address.parse::<Ipv4Net>().ok().map(|address| address.addr());
                all.extend(address.map(|address| ("host", name.get_ref(), switch, address, written.span())));
            }
        }
        for (name, machine) in &self.machine {
            let Some(address) = &machine.address else { continue };
            all.push((
                "machine",
                name.get_ref(),
                machine.switch.get_ref(),
                *address.get_ref(),
                address.span(),
            ));
        }
        let mut taken = HashMap::new();
        for (kind, name, switch, address, at) in all {
            let is_first = self.address_of(name) == Some(address);
            let subnet = self.subnet_at(switch).filter(|_| is_first);
            // A host that is off at first may be meant to take an address that is in use.
            let is_on = self.host.get(name.as_str()).is_none_or(|host| host.on);
            let other = is_on.then(|| taken.insert((self.top_of(switch), address), name)).flatten();
            let why = match (subnet, other) {
                (Some(subnet), _) if !subnet.contains(&address) => {
                    format!("{switch} has the subnet {subnet}: choose an address in it")
                }
                (Some(subnet), _) if address == self.router_of(subnet) => {
                    format!("the router has {address}: choose another")
                }
                (_, Some(other)) => format!("{other} has {address} too: choose another"),
                (_, None) => continue,
            };
            mistakes.add(at, &format!("{kind}.{name}.address"), why);
        }
    }

    pub(super) fn check_router(&self, mistakes: &mut Mistakes) {
        self.check_addresses(mistakes);
        for (name, switch) in &self.switch {
            let Some(subnet) = &switch.subnet else { continue };
            let own = subnet.get_ref();
            let name = name.get_ref();
            let overlaps = |other: &Ipv4Net| other.contains(own) || own.contains(other);
            let other = self.routed().find(|(other, subnet)| other.get_ref() < name && overlaps(subnet));
            let why = match other {
                _ if self.router.is_none() => {
                    "a subnet needs a router: add [router] with `relay-to`".to_owned()
                }
                _ if switch.uplink.is_some() => "its uplink goes to the router: remove `uplink`".to_owned(),
                _ if !(8..=27).contains(&own.prefix_len()) => "use a prefix of 8 to 27 bits".to_owned(),
                Some((other, _)) => {
                    format!("it overlaps with the subnet of {}: choose another", other.get_ref())
                }
                None => continue,
            };
            mistakes.add(subnet.span(), &format!("switch.{name}.subnet"), why);
        }
        let Some(RouterSection { relay_to }) = &self.router else { return };
        let mut add = |why| mistakes.add(relay_to.span(), "router.relay-to", why);
        if self.routed().next().is_none() {
            add("no switch is behind the router: give some a `subnet`, like \"10.88.1.0/24\"".to_owned());
        }
        for target in &relay_to.get_ref().0 {
            match self.address_of(target) {
                None => add(format!(
                    "`{target}` is neither an address, nor a host or a machine with an `address`"
                )),
                Some(address) if !self.routed().any(|(_, subnet)| subnet.contains(&address)) => {
                    add(format!(
                        "the router cannot reach {address}: name a target in the `subnet` of a switch"
                    ));
                }
                Some(_) => {}
            }
        }
        let kinds = self.kinds();
        let own =
            self.routed().map(|(name, _)| format!("{}-uplink", name.get_ref())).chain([ROUTER.to_owned()]);
        for name in own.filter(|name| kinds.contains_key(name)) {
            add(format!("the router needs the name `{name}`: rename the {}", kinds[&name]));
        }
    }

    /// Returns the relay's targets for DHCP requests from `subnet`. Omits targets inside it, which receive the broadcasts anyway.
    fn relay_targets(&self, subnet: Ipv4Net) -> Vec<Ipv4Addr> {
        let named = self.router.iter().flat_map(|router| &router.relay_to.get_ref().0);
        named.filter_map(|name| self.address_of(name)).filter(|target| !subnet.contains(target)).collect()
    }

    /// Returns the router's command `run` with IPv6 for the subnets that have a prefix in `configuration`.
    pub(crate) fn router_with_ipv6(&self, run: &str, configuration: &Configuration) -> String {
        let ipv6 = |number: Ipv4Addr| configuration.families_at(number).ipv6(number);
        let mut options = String::new();
        for (_, subnet) in self.routed() {
            let Some(own) = ipv6(self.router_of(subnet)) else { continue };
            // dnsmasq sets the managed flag (M) in its advertisements only for a DHCP range. A static range leases nothing.
            let _ = write!(options, " --dhcp-range={own},static");
            for target in self.relay_targets(subnet).into_iter().filter_map(ipv6) {
                let _ = write!(options, " --dhcp-relay={own},{target}");
            }
        }
        if options.is_empty() {
            return run.to_owned();
        }
        // Where dnsmasq relays nothing, it would answer that it has no address, and iPXE takes the first answer.
        format!(
            "sysctl -qw net.ipv6.conf.all.forwarding=1 && {run} --enable-ra --leasefile-ro \
             '--dhcp-ignore=tag:!known'{options}"
        )
    }

    /// Adds the router's host and switches to a checked topology.
    pub(super) fn add_router(&mut self) {
        let Some(RouterSection { relay_to }) = &self.router else { return };
        let at = relay_to.span();
        let routed: Vec<_> = self.routed().map(|(name, subnet)| (name.clone(), subnet)).collect();
        let mut run =
            "sysctl -qw net.ipv4.ip_forward=1 && exec dnsmasq --no-daemon --conf-file=/dev/null --port=0"
                .to_owned();
        let mut switches = Vec::new();
        let mut addresses = Vec::new();
        for (name, subnet) in routed {
            let above = Spanned::new(at.clone(), format!("{}-uplink", name.get_ref()));
            switches.push(above.get_ref().clone());
            addresses.push(format!("{}/{}", self.router_of(subnet), subnet.prefix_len()));
            self.switch.entry(name).or_default().uplink = Some(above.clone());
            self.switch.insert(above, SwitchSection::default());
            for target in self.relay_targets(subnet) {
                // Writing to a string cannot fail.
                let _ = write!(run, " --dhcp-relay={},{target}", self.router_of(subnet));
            }
        }
        let host = HostSection {
            switch: Spanned::new(at.clone(), OneOrMany(switches)),
            address: Some(Spanned::new(at.clone(), OneOrMany(addresses))),
            node: false,
            options: Vec::new(),
            run: Some(run),
            link: None,
            blocked: None,
            on: true,
        };
        self.host.insert(Spanned::new(at, ROUTER.to_owned()), host);
    }

    /// Returns the `[subnet]` sections of the lab's configuration.
    pub(super) fn subnet_sections(&self) -> String {
        let section = |(_, subnet): (_, Ipv4Net)| {
            let [first, last] = [subnet.network().to_bits() + FIXED, subnet.broadcast().to_bits() - 1]
                .map(Ipv4Addr::from_bits);
            format!(
                "[subnet.\"{subnet}\"]\npools = \"{first}-{last}\"\nrouters = \"{}\"\n",
                self.router_of(subnet)
            )
        };
        self.routed().map(section).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::topology::configuration::keep_own_entries;

    const RACKS: &str = "router.relay-to = ['h', 'm']\n\
        switch.a.subnet = '10.77.0.0/22'\nswitch.b.subnet = '10.88.1.0/24'\n\
        host.h = {switch = 'a', address = '10.77.0.2/22'}\nmachine.m = {switch = 'b', address = '10.88.1.2'}\n";

    fn parse(text: &str) -> anyhow::Result<Topology> {
        Topology::parse("lab.toml", text, Path::new("/"))
    }

    #[test]
    fn subnets_get_a_router_a_relay_and_sections_that_outlast_a_new_configuration() {
        let topology = parse(RACKS).unwrap();
        let run = topology.host[ROUTER].run.as_ref().unwrap();
        assert!(run.ends_with("--dhcp-relay=10.77.0.1,10.88.1.2 --dhcp-relay=10.88.1.1,10.77.0.2"), "{run}");
        let mut files = config::configuration::one_text("");
        keep_own_entries(&mut files, &topology.configuration().unwrap());
        let read =
            Configuration::read(&files, &fabric::trust::Settings::default_for_bare_switch("test")).unwrap();
        let address = read.addresses_of("m")[0];
        assert_eq!(read.gateway_of(address, None), topology.gateway_at("b"));
        assert_eq!(read.rack_of(Some("m"), Some(address)), "10.88.1.0-24");
    }

    #[test]
    fn the_router_advertises_and_relays_where_subnets_have_a_prefix() {
        let command = |network: &str| {
            let topology = parse(&format!("network = '{network}'\n{RACKS}")).unwrap();
            let settings = fabric::trust::Settings::default_for_bare_switch("test");
            let files = topology.configuration_for(&settings).unwrap();
            topology.router_with_ipv6("dnsmasq", &Configuration::read(&files, &settings).unwrap())
        };
        assert_eq!(command("ipv4"), "dnsmasq");
        let both = command("both");
        let of_b =
            "--dhcp-range=fd4c:a58:100::a58:101,static --dhcp-relay=fd4c:a58:100::a58:101,fd4c:a4d::a4d:2";
        assert!(both.contains("dnsmasq --enable-ra") && both.ends_with(of_b), "{both}");
    }

    #[test]
    fn mistakes_are_named() {
        for (right, wrong, why) in [
            ("router.relay-to = ['h', 'm']", "", "2: switch.a.subnet: a subnet needs a router"),
            ("'m']", "'x']", "1: router.relay-to: `x` is neither"),
            ("10.88.1.0", "10.77.1.0", "3: switch.b.subnet: it overlaps with the subnet of a"),
            ("'m']", "'10.99.0.1']", "1: router.relay-to: the router cannot reach 10.99.0.1"),
            ("{switch = 'a',", "{switch = 'b',", "4: host.h.address: b has the subnet 10.88.1.0/24"),
            ("10.88.1.2", "10.88.1.1", "5: machine.m.address: the router has 10.88.1.1"),
            ("'b', address = '10.88.1.2'", "'a', address = '10.77.0.2'", "h has 10.77.0.2 too"),
            ("host.h =", "host.router =", "the router needs the name `router`"),
            ("{switch = 'b',", "{switch = 'b', count = 2,", "machine.m.address"),
            ("switch.b.subnet", "switch.b.dhcp-trust = ['x']\nswitch.b.subnet", "switch.b.dhcp-trust"),
        ] {
            let problems = parse(&RACKS.replace(right, wrong)).unwrap_err().to_string();
            assert!(problems.contains(why), "{problems}");
        }
    }
}
