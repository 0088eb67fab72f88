//! The field `twin`: a lab with the machines, racks and subnets of a cluster's configuration.
//!
//! It adds the sections that the file lacks. A section of the file with the same name keeps its own fields.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::Range;

use anyhow::Context;
use config::configuration::{Authority, Configuration, OneOrMany, Subnet};
use ipnet::Ipv4Net;
use toml::Spanned;

use super::check::Mistakes;
use super::router::{ROUTER, RouterSection};
use super::{HostSection, MachineSection, SettingsSource, SwitchSection, Topology};

/// The environment variable that a twin sets on its hosts. Commands there use stand-ins for secrets.
pub const IN_TWIN: &str = "BOOTFABRIC_IN_TWIN";
/// The names of the top switch of a twin with one subnet, and of the operator's computer.
const CORE: &str = "core";
const ORIGIN: &str = "origin";
/// How many subnets have a machine that the relay forwards to, beside the operator's computer.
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

/// Returns the subnets that have machines, after the fabric's own.
fn segments(configuration: &Configuration) -> Vec<Segment<'_>> {
    let own = configuration.link();
    let others = configuration.subnets().filter(|subnet| subnet.network != own.network);
    let mut all: Vec<_> =
        [own].into_iter().chain(others).map(|subnet| Segment { subnet, racks: BTreeMap::new() }).collect();
    for name in configuration.names_in_order() {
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
        self.twin.as_ref().is_some_and(|twin| *twin.get_ref())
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
        let segments = segments(&configuration);
        let has_server = self.site.is_some() || self.host.values().any(|host| host.run.is_some());
        if !has_server && segments.iter().any(|segment| segment.subnet.authority == Authority::Site) {
            let why =
                "the configuration leaves addresses to the site's DHCP server: add a host that runs one";
            mistakes.add(at.clone(), "twin", why.to_owned());
        }
        let mut twin = Twin { topology: self, configuration: &configuration, at };
        let mut tops = Vec::new();
        for segment in &segments {
            tops.push(twin.add_segment(segment, &segments)?);
        }
        let (own, top) = segments.first().zip(tops.first()).context("the configuration has no subnet")?;
        if segments.len() > 1 { twin.add_routed_hosts(own, top, &segments) } else { twin.add_hosts(own, top) }
    }
}

struct Twin<'a> {
    topology: &'a mut Topology,
    configuration: &'a Configuration,
    /// The place of the field `twin`, which errors name for all that it adds.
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

    fn has_node(&self) -> bool {
        self.topology.host.values().any(|host| host.node)
    }

    fn add_host(&mut self, name: &str, switch: &str, address: Option<Ipv4Net>) {
        let host = HostSection {
            switch: self.spanned(OneOrMany(vec![switch.to_owned()])),
            address: address.map(|address| self.spanned(OneOrMany(vec![address.to_string()]))),
            node: name == ORIGIN,
            options: Vec::new(),
            run: None,
            link: None,
            blocked: None,
            on: true,
        };
        self.topology.host.entry(self.spanned(name.to_owned())).or_insert(host);
    }

    /// Adds the operator's computer to the only subnet, and a host that answers for its router.
    fn add_hosts(&mut self, own: &Segment<'_>, switch: &str) -> anyhow::Result<()> {
        if !self.has_node() {
            self.add_host(ORIGIN, switch, None);
        }
        let network = own.network()?;
        let is_free = |router: &&Ipv4Addr| !self.fixed_addresses().contains(router);
        if let Some(router) = own.subnet.routers.first().filter(is_free) {
            self.add_host(ROUTER, switch, Some(Ipv4Net::new(*router, network.prefix_len())?));
        }
        Ok(())
    }

    /// Adds the operator's computer to the fabric's `own` subnet, and a router with a relay.
    fn add_routed_hosts(
        &mut self,
        own: &Segment<'_>,
        switch: &str,
        all: &[Segment<'_>],
    ) -> anyhow::Result<()> {
        if !self.has_node() {
            let network = own.network()?;
            let mut taken = self.fixed_addresses();
            taken.extend(own.subnet.routers.iter().copied().chain(network.hosts().next()));
            let is_pooled = |address: &Ipv4Addr| {
                own.subnet.ranges.iter().any(|(first, last)| (first..=last).contains(&address))
            };
            let address = network.hosts().find(|address| !taken.contains(address) && !is_pooled(address));
            let address = address
                .with_context(|| format!("{network} has no free address: add a host with `node = true`"))?;
            self.add_host(ORIGIN, switch, Some(Ipv4Net::new(address, network.prefix_len())?));
        }
        if self.topology.router.is_none() {
            let nodes = self.topology.host.iter().filter(|(_, host)| host.node && host.address.is_some());
            let mut targets: Vec<String> = nodes.map(|(name, _)| name.get_ref().clone()).collect();
            let has_address = |name: &&&str| !self.configuration.addresses_of(name).is_empty();
            let firsts = all.iter().filter_map(|segment| segment.racks.values().flatten().find(has_address));
            targets.extend(firsts.take(RELAY_TARGETS).map(|name| (*name).to_owned()));
            self.topology.router = Some(RouterSection::new(self.spanned(OneOrMany(targets))));
        }
        Ok(())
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
