//! The field `twin`: a lab with the machines, racks and subnets of a cluster's configuration.
//!
//! This module adds the switches, machines and hosts that the topology file lacks. If the file already has a section of
//! the same name, the fields that it sets there win.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::Ipv4Addr;
use std::ops::Range;

use anyhow::Context;
use config::configuration::{Authority, Configuration, OneOrMany, Subnet};
use ipnet::Ipv4Net;
use toml::Spanned;

use super::check::Mistakes;
use super::router::{ROUTER, RouterSection};
use super::site::LEASE_FILE;
use super::{HostSection, MachineSection, SettingsSource, SwitchSection, Topology};

/// The environment variable that a twin sets on its hosts. Commands there use stand-ins for secrets.
pub const IN_TWIN: &str = "BOOTFABRIC_IN_TWIN";
/// The names of the top switch of a twin with one subnet, and of the operator's computer.
const CORE: &str = "core";
const ORIGIN: &str = "origin";
/// The host that stands in for the existing DHCP server of subnets with `dhcp = "site"`.
pub(super) const DHCP_SERVER: &str = "dhcp-server";
/// The DHCP relay forwards to the operator's computer, and to one machine in each of at most this many subnets.
const RELAY_TARGETS: usize = 2;

/// The machines of one subnet, by their racks. Machines without a rack have an empty name there.
struct Segment<'a> {
    subnet: &'a Subnet,
    racks: BTreeMap<String, Vec<&'a str>>,
}

impl Segment<'_> {
    fn network(&self) -> anyhow::Result<Ipv4Net> {
        Ok(Ipv4Net::new(self.subnet.network.address(), self.subnet.network.prefix())?)
    }
}

/// Groups `machines` by subnet and rack. The fabric's own subnet comes first, even if it has no machine.
fn segments<'a>(configuration: &'a Configuration, machines: &[&'a str]) -> Vec<Segment<'a>> {
    let own = configuration.link();
    let others = configuration.subnets().filter(|subnet| subnet.network != own.network);
    let mut all: Vec<_> =
        [own].into_iter().chain(others).map(|subnet| Segment { subnet, racks: BTreeMap::new() }).collect();
    for &name in machines {
        let address = configuration.addresses_of(name).first().copied();
        let rack = configuration.rack_of(Some(name), address);
        let has_it = |segment: &Segment<'_>| match address {
            Some(address) => segment.subnet.network.contains(address),
            None => configuration.rack_of(None, Some(segment.subnet.network.address())) == rack,
        };
        let at = all.iter().position(has_it).unwrap_or(0);
        if let Some(segment) = all.get_mut(at) {
            segment.racks.entry(rack).or_default().push(name);
        }
    }
    all.retain(|segment| segment.subnet.network == own.network || !segment.racks.is_empty());
    all
}

/// Returns `text` with only the characters that the name of a switch may have.
fn switch_name(text: &str) -> String {
    text.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-")
}

impl Topology {
    /// Whether the lab takes its machines from its configuration.
    #[must_use]
    pub fn is_twin(&self) -> bool {
        self.twin.as_ref().is_some_and(|twin| twin.get_ref().as_bool() != Some(false))
    }

    /// Adds what the configuration of a twin describes.
    ///
    /// # Errors
    /// If that configuration cannot be read.
    pub(super) fn add_twin(
        &mut self,
        settings: SettingsSource<'_>,
        mistakes: &mut Mistakes,
    ) -> anyhow::Result<()> {
        let Some(at) = self.twin.as_ref().filter(|_| self.is_twin()).map(Spanned::span) else {
            return Ok(());
        };
        let Some(path) = &self.config else {
            mistakes.add(
                at,
                "twin",
                "a twin needs a configuration: set `config` to its directory".to_owned(),
            );
            return Ok(());
        };
        if !path.get_ref().exists() {
            mistakes.add(path.span(), "config", format!("there is no {}", path.get_ref().display()));
            return Ok(());
        }
        let configuration = Configuration::read(&self.cluster_files()?, &settings(self)?)?;
        let chosen = match self.twin.as_ref().map(Spanned::get_ref) {
            Some(toml::Value::Boolean(_)) => configuration.select("all"),
            Some(toml::Value::String(list)) => configuration.select(list),
            _ => Err("write `true`, or the machines to take, like \"n[01-04],@storage\"".to_owned()),
        };
        let Ok(chosen) = chosen.map_err(|why| mistakes.add(at.clone(), "twin", why)) else { return Ok(()) };
        let chosen: HashSet<&str> = chosen.iter().map(String::as_str).collect();
        let (taken, left_out): (Vec<&str>, Vec<&str>) = configuration
            .names_in_order()
            .into_iter()
            .partition(|name| chosen.contains(name) || self.machine.contains_key(*name));
        self.left_out = left_out.into_iter().map(str::to_owned).collect();
        let segments = segments(&configuration, &taken);
        let mut twin = Twin { topology: self, configuration: &configuration, at };
        let mut tops = Vec::new();
        for segment in &segments {
            tops.push(twin.add_segment(segment, &segments)?);
        }
        let (own, top) = segments.first().zip(tops.first()).context("the configuration has no subnet")?;
        twin.add_origin(own, top, segments.len() > 1)?;
        if segments.len() > 1 {
            twin.add_router(&segments);
        } else {
            twin.add_gateway(own, top)?;
        }
        twin.add_site_server(own, top, &segments)
    }
}

struct Twin<'a> {
    topology: &'a mut Topology,
    configuration: &'a Configuration,
    /// The span of the field `twin` in the file. Errors about generated sections point there.
    at: Range<usize>,
}

impl Twin<'_> {
    fn spanned<T>(&self, value: T) -> Spanned<T> {
        Spanned::new(self.at.clone(), value)
    }

    fn switch(&mut self, name: &str) -> &mut SwitchSection {
        let name = self.spanned(name.to_owned());
        self.topology.switch.entry(name).or_default()
    }

    /// Adds the switches and machines of a subnet, and returns its top switch.
    fn add_segment(&mut self, segment: &Segment<'_>, all: &[Segment<'_>]) -> anyhow::Result<String> {
        let network = segment.network()?;
        let name_of = |rack: &str| {
            let is_spread = all.iter().filter(|other| other.racks.contains_key(rack)).count() > 1;
            switch_name(&if is_spread { format!("{rack}-{}", network.addr()) } else { rack.to_owned() })
        };
        let top = match segment.racks.first_key_value() {
            _ if all.len() == 1 => CORE.to_owned(),
            Some((rack, _)) if segment.racks.len() == 1 && !rack.is_empty() => name_of(rack),
            _ => switch_name(&format!("net-{}", network.addr())),
        };
        let subnet = self.spanned(network);
        let switch = self.switch(&top);
        if all.len() > 1 {
            switch.subnet.get_or_insert(subnet);
            switch.router = segment.subnet.routers.first().copied();
        }
        for (rack, machines) in &segment.racks {
            let name = if rack.is_empty() { top.clone() } else { name_of(rack) };
            if name != top {
                let uplink = self.spanned(top.clone());
                self.switch(&name).uplink.get_or_insert(uplink);
            }
            for machine in machines {
                self.add_machine(machine, &name)?;
            }
        }
        Ok(top)
    }

    fn add_machine(&mut self, name: &str, switch: &str) -> anyhow::Result<()> {
        let mac = self
            .configuration
            .by_hardware()
            .find(|(_, owner)| *owner == name)
            .map(|(mac, _)| mac.to_string());
        let mac = mac.map(|mac| self.spanned(mac));
        let address = self.configuration.addresses_of(name).first().map(|address| self.spanned(*address));
        let switch = self.spanned(switch.to_owned());
        let empty: MachineSection = toml::from_str("")?;
        let machine = self.topology.machine.entry(self.spanned(name.to_owned())).or_insert(empty);
        if machine.switch.get_ref().is_empty() {
            machine.switch = switch;
        }
        machine.lacks_mac = mac.is_none();
        machine.mac = machine.mac.take().or(mac);
        machine.address = machine.address.take().or(address);
        Ok(())
    }

    fn add_host(&mut self, name: &str, switch: &str, address: Option<Ipv4Net>, run: Option<String>) {
        let host = HostSection {
            switch: self.spanned(OneOrMany(vec![switch.to_owned()])),
            address: address.map(|address| self.spanned(OneOrMany(vec![address.to_string()]))),
            node: name == ORIGIN,
            options: Vec::new(),
            run,
            link: None,
            blocked: None,
            on: true,
        };
        self.topology.host.entry(self.spanned(name.to_owned())).or_insert(host);
    }

    /// Adds the operator's computer to the fabric's `own` subnet, unless the file has a host with `node = true`.
    fn add_origin(&mut self, own: &Segment<'_>, switch: &str, is_routed: bool) -> anyhow::Result<()> {
        if self.topology.host.values().any(|host| host.node) {
            return Ok(());
        }
        // A host runs no DHCP client, and `[site]` gives addresses by itself.
        let needs_address =
            is_routed || own.subnet.authority == Authority::Site && self.topology.site.is_none();
        let address = needs_address.then(|| self.free_address(own)).transpose()?;
        self.add_host(ORIGIN, switch, address, None);
        Ok(())
    }

    /// Adds a host that answers for the router of the only subnet.
    fn add_gateway(&mut self, own: &Segment<'_>, switch: &str) -> anyhow::Result<()> {
        let is_free = |router: &&Ipv4Addr| !self.fixed_addresses().contains(router);
        if let Some(router) = own.subnet.routers.first().filter(is_free) {
            self.add_host(ROUTER, switch, Some(Ipv4Net::new(*router, own.network()?.prefix_len())?), None);
        }
        Ok(())
    }

    /// Adds a router with a relay between `all` subnets, unless the file has one.
    fn add_router(&mut self, all: &[Segment<'_>]) {
        if self.topology.router.is_some() {
            return;
        }
        let nodes = self.topology.host.iter().filter(|(_, host)| host.node && host.address.is_some());
        let mut targets: Vec<String> = nodes.map(|(name, _)| name.get_ref().clone()).collect();
        let has_address = |name: &&&str| !self.configuration.addresses_of(name).is_empty();
        let firsts = all.iter().filter_map(|segment| segment.racks.values().flatten().find(has_address));
        targets.extend(firsts.take(RELAY_TARGETS).map(|name| (*name).to_owned()));
        self.topology.router = Some(RouterSection::new(self.spanned(OneOrMany(targets))));
    }

    /// Adds a DHCP server for the subnets with `dhcp = "site"`.
    /// Adds none if the file may have its own: a `[site]`, or a host with a `run` command.
    fn add_site_server(
        &mut self,
        own: &Segment<'_>,
        switch: &str,
        all: &[Segment<'_>],
    ) -> anyhow::Result<()> {
        let mut options = Vec::new();
        for (number, segment) in
            all.iter().enumerate().filter(|(_, segment)| segment.subnet.authority == Authority::Site)
        {
            let network = segment.network()?;
            for (first, last) in &segment.subnet.ranges {
                options.push(format!("--dhcp-range=set:net{number},{first},{last},{}", network.netmask()));
            }
            // Without a value, dnsmasq names no router.
            let router = self.topology.gateway_of(network).or(segment.subnet.routers.first().copied());
            let router = router.map_or_default(|router| format!(",{router}"));
            options.push(format!("--dhcp-option=tag:net{number},option:router{router}"));
        }
        let has_server =
            self.topology.site.is_some() || self.topology.host.values().any(|host| host.run.is_some());
        if options.is_empty() || has_server {
            return Ok(());
        }
        for machine in self.topology.machines() {
            let address = machine.text.address.as_ref().map(Spanned::get_ref);
            options.extend(address.map(|address| format!("--dhcp-host={},{address}", machine.mac)));
        }
        let run = format!(
            "exec dnsmasq --no-daemon --conf-file=/dev/null --port=0 --no-ping --dhcp-authoritative \
             --dhcp-leasefile={LEASE_FILE} {}",
            options.join(" ")
        );
        self.add_host(DHCP_SERVER, switch, Some(self.free_address(own)?), Some(run));
        if let Some(router) = &mut self.topology.router {
            router.relay_also_to(DHCP_SERVER);
        }
        Ok(())
    }

    /// Returns an address of a subnet that no pool, machine, host or router has.
    fn free_address(&self, segment: &Segment<'_>) -> anyhow::Result<Ipv4Net> {
        let network = segment.network()?;
        let mut taken = self.fixed_addresses();
        taken.extend(segment.subnet.routers.iter().copied().chain(network.hosts().next()));
        let is_pooled = |address: &Ipv4Addr| {
            segment.subnet.ranges.iter().any(|(first, last)| (first..=last).contains(&address))
        };
        let address = network.hosts().find(|address| !taken.contains(address) && !is_pooled(address));
        let address = address.with_context(|| {
            format!(
                "{network} has no free address for the twin's hosts: add them to the file, or shrink its pool"
            )
        })?;
        Ok(Ipv4Net::new(address, network.prefix_len())?)
    }

    /// Returns the addresses of the configuration's machines and devices, and of the file's hosts.
    fn fixed_addresses(&self) -> BTreeSet<Ipv4Addr> {
        let machines =
            self.configuration.names().flat_map(|name| self.configuration.addresses_of(name)).copied();
        let devices = self.configuration.devices().map(|(_, address)| address);
        let written = self.topology.host.values().filter_map(|host| host.address.as_ref());
        let hosts = written.flat_map(|addresses| &addresses.get_ref().0);
        let hosts = hosts.filter_map(|address| Some(address.parse::<Ipv4Net>().ok()?.addr()));
        machines.chain(devices).chain(hosts).collect()
    }
}
