//! Finds the mistakes in a topology file.

use std::collections::HashMap;
use std::ops::Range;

use linux::mac::Mac;
use netlab::Cidr;
use toml::Spanned;

use super::devices::{Disk, check_disks};
use super::{HostSection, MachineInstance, MachineSection, Topology, matches};

/// Maximum number of machines, hosts and switches together: each has a namespace.
const MAX_NODES: usize = 1000;
/// Longest name of a node or switch.
const MAX_NAME: usize = 32;
/// Least memory of a machine, in MiB.
const MIN_MEMORY: u32 = 64;

impl Topology {
    pub(super) fn check(&self, mistakes: &mut Mistakes) {
        if self.machine.is_empty() && self.host.is_empty() && mistakes.0.is_empty() {
            let or_twin = if self.config.is_some() { ", or set `twin = true`" } else { "" };
            mistakes.add(
                0..0,
                "",
                format!("there is no machine and no host: add one, like [machine.a]{or_twin}"),
            );
        }
        if let Some(name) = self.name.as_ref().filter(|name| !is_name(name)) {
            mistakes.add(0..0, "name", format!("`{name}` is not a name of letters, digits and `-`"));
        }
        self.check_names(mistakes);
        // A mistake in the names may be that there are too many machines to list.
        if mistakes.0.is_empty() {
            self.check_identities(mistakes);
            self.check_router(mistakes);
            self.check_site(mistakes);
            self.check_trust(mistakes);
            self.check_connections(mistakes);
        }
        for (name, switch) in &self.switch {
            let field = format!("switch.{}.uplink", name.get_ref());
            let Some(uplink) = &switch.uplink else { continue };
            if self.check_switch(&field, uplink.span(), uplink.get_ref(), mistakes)
                && self.is_above_itself(name.get_ref())
            {
                let why = "the uplinks form a loop through this switch: remove one";
                mistakes.add(uplink.span(), &field, why.to_owned());
            }
        }
        for (name, host) in &self.host {
            self.check_host(name.get_ref(), host, mistakes);
        }
        self.check_families(mistakes);
        self.check_effects(mistakes);
        mistakes.check_disks("defaults.disks", self.defaults.disks.as_ref());
        for (name, machine) in &self.machine {
            self.check_machine(name.get_ref(), machine, mistakes);
        }
        if let Some(fabric) = self.fabric.as_ref().filter(|_| !self.image.is_empty() || !self.init.is_empty())
        {
            let why =
                "the images and settings come from this fabric: remove `init` and [image.NAME], or this line";
            mistakes.add(fabric.span(), "fabric", why.to_owned());
        }
        let has_images = self.fabric.is_some() || !self.image.is_empty() || self.needs_minimal_image();
        if let Some((name, _)) = self.host.iter().find(|(_, host)| host.node && !has_images) {
            let remedy = "add [image.NAME] with a `source`, or `fabric = \"DIR\"`";
            let (name, kind, what) = match self.machine.iter().find(|(_, machine)| !self.is_light(machine)) {
                Some((canary, _)) if self.is_twin() => {
                    (canary, "machine", "an emulated machine needs a real")
                }
                _ => (name, "host", "a node needs an"),
            };
            mistakes.add(
                name.span(),
                &format!("{kind}.{}", name.get_ref()),
                format!("{what} image: {remedy}"),
            );
        }
        for (field, path) in [("fabric", &self.fabric), ("config", &self.config)] {
            if let Some(path) = path.as_ref().filter(|path| !path.get_ref().exists()) {
                mistakes.add(path.span(), field, format!("there is no {}", path.get_ref().display()));
            }
        }
    }

    fn check_names(&self, mistakes: &mut Mistakes) {
        let switches = self.switch.keys().map(|name| (name.get_ref().clone(), "switch", name));
        let hosts = self.host.keys().map(|name| (name.get_ref().clone(), "host", name));
        let machines = self.machine.iter().flat_map(|(name, text)| {
            let names = (1..=text.count.unwrap_or(1)).map(move |number| match text.count {
                Some(_) => format!("{}{number}", name.get_ref()),
                None => name.get_ref().clone(),
            });
            names.map(move |one| (one, "machine", name))
        });
        let mut known: HashMap<String, &str> = HashMap::new();
        for (name, kind, at) in switches.chain(hosts).chain(machines) {
            let field = format!("{kind}.{}", at.get_ref());
            if !is_name(&name) {
                let why = format!("`{name}` is not a name: use 1 to {MAX_NAME} letters, digits and `-`");
                mistakes.add(at.span(), &field, why);
            }
            if let Some(other) = known.insert(name.clone(), kind) {
                mistakes.add(at.span(), &field, format!("a {other} has the name `{name}` already"));
            }
            if known.len() > MAX_NODES {
                mistakes.add(at.span(), &field, format!("a lab has at most {MAX_NODES} nodes and switches"));
                return;
            }
        }
    }

    /// Checks that no two machines have the same MAC address or UUID.
    fn check_identities(&self, mistakes: &mut Mistakes) {
        let mut owners: HashMap<String, (String, Option<&Spanned<String>>)> = HashMap::new();
        for MachineInstance { name, mac, text } in self.machines() {
            let uuid = text.uuid.as_ref().map(|uuid| ("uuid", uuid.get_ref().to_lowercase(), Some(uuid)));
            for (field, identity, written) in
                [("mac", mac.to_string(), text.mac.as_ref())].into_iter().chain(uuid)
            {
                if let Some((other, of_other)) = owners.insert(identity.clone(), (name.clone(), written)) {
                    let at = written.or(of_other).map_or(text.switch.span(), Spanned::span);
                    let why = format!("{other} and {name} both have {identity}: give one of them another");
                    mistakes.add(at, &format!("machine.{name}.{field}"), why);
                }
            }
        }
    }

    /// Checks that each pattern in a switch's `dhcp-trust` matches a name in the topology.
    fn check_trust(&self, mistakes: &mut Mistakes) {
        let names = self.kinds();
        for (name, trusted) in
            self.switch.iter().filter_map(|(name, section)| Some((name, section.dhcp_trust.as_ref()?)))
        {
            for pattern in
                trusted.get_ref().0.iter().filter(|pattern| !names.keys().any(|name| matches(pattern, name)))
            {
                let why = format!("there is no host or machine `{pattern}`");
                mistakes.add(trusted.span(), &format!("switch.{}.dhcp-trust", name.get_ref()), why);
            }
        }
    }

    fn check_host(&self, name: &str, host: &HostSection, mistakes: &mut Mistakes) {
        let field = format!("host.{name}.switch");
        let switches = &host.switch.get_ref().0;
        for switch in switches {
            self.check_switch(&field, host.switch.span(), switch, mistakes);
        }
        if switches.is_empty() {
            mistakes.add(host.switch.span(), &field, "specify a switch".to_owned());
        }
        let Some(addresses) = &host.address else { return };
        let field = format!("host.{name}.address");
        if addresses.get_ref().0.len() > switches.len() {
            let why = "there are more addresses than switches: the first address belongs to the first switch";
            mistakes.add(addresses.span(), &field, why.to_owned());
        }
        for address in &addresses.get_ref().0 {
            if address.parse::<Cidr>().is_err() {
                let why = format!("{address:?} is not an address with a prefix such as 10.0.0.1/24");
                mistakes.add(addresses.span(), &field, why);
            }
        }
    }

    fn check_machine(&self, name: &str, machine: &MachineSection, mistakes: &mut Mistakes) {
        let field = |of: &str| format!("machine.{name}.{of}");
        if machine.switch.get_ref().is_empty() {
            let at = self.machine.get_key_value(name).map_or(0..0, |(name, _)| name.span());
            let or = if self.is_twin() { ", or name a machine of the configuration" } else { "" };
            mistakes.add(at, &field("switch"), format!("specify a switch{or}"));
        } else {
            self.check_switch(&field("switch"), machine.switch.span(), machine.switch.get_ref(), mistakes);
        }
        mistakes.check_disks(&field("disks"), machine.disks.as_ref());
        if self.memory_of(machine) < MIN_MEMORY {
            let why = format!(
                "no system starts with {} MiB: write at least \"{MIN_MEMORY}M\"",
                self.memory_of(machine)
            );
            mistakes.add(machine.switch.span(), &field("memory"), why);
        }
        if self.bmc_of(machine).is_some() && !self.host.values().any(|host| host.node) {
            let why = "a BMC is part of the fabric's configuration: add a host with `node = true`".to_owned();
            mistakes.add(machine.switch.span(), &field("bmc"), why);
        }
        if let Some(why) = self.arch_problem(machine) {
            mistakes.add(machine.switch.span(), &field("arch"), why.to_owned());
        }
        if let Some(why) = self.secure_boot_problem(machine) {
            mistakes.add(machine.switch.span(), &field("secure-boot"), why.to_owned());
        }
        if let Some(why) = self.serial_problem(machine) {
            mistakes.add(machine.switch.span(), &field("serial"), why.to_owned());
        }
        if machine.count == Some(0) || machine.cpus == 0 || machine.cards == 0 {
            let why = "count, cpus and cards must be at least 1".to_owned();
            mistakes.add(machine.switch.span(), &format!("machine.{name}"), why);
        }
        if let Some(mac) = &machine.mac
            && mac.get_ref().parse().ok().is_none_or(|Mac([first, ..])| first & 1 == 1)
        {
            let why =
                format!("{:?} is not an Ethernet address of a NIC, such as 02:00:00:00:00:01", mac.get_ref());
            mistakes.add(mac.span(), &field("mac"), why);
        }
        if let Some(address) = machine.address.as_ref().filter(|_| machine.count.is_some()) {
            let why = "an address belongs to one machine: give it a section of its own, without `count`";
            mistakes.add(address.span(), &field("address"), why.to_owned());
        }
        if let Some(uuid) = &machine.uuid
            && uuid.get_ref().parse::<pxe::dhcp::config::MachineId>().is_err()
        {
            mistakes.add(uuid.span(), &field("uuid"), format!("`{}` is not a UUID", uuid.get_ref()));
        }
        // The formats that QEMU accepts.
        let is_time = |clock: &str| {
            let digits: String = clock.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }).collect();
            matches!(digits.as_str(), "0000-00-00" | "0000-00-00T00:00:00" | "utc" | "localtime")
        };
        if let Some(clock) = machine.clock.as_ref().filter(|clock| !is_time(clock)) {
            let why = format!("`{clock}` is not a time like 2020-01-01T00:00:00");
            mistakes.add(machine.switch.span(), &field("clock"), why);
        }
        if let Some(image) = &machine.image {
            let wanted = image.get_ref().split('@').next().unwrap_or_default();
            if self.fabric.is_none() && !self.needs_minimal_image() && !self.image.contains_key(wanted) {
                let why = format!("there is no [image.{wanted}]{}", known(self.image.keys()));
                mistakes.add(image.span(), &field("image"), why);
            }
            if self.config.is_some() {
                let why = "`config` selects each machine's image: remove this line, and use the MAC or UUID from the configuration";
                mistakes.add(image.span(), &field("image"), why.to_owned());
            }
        }
    }

    /// Returns why a machine cannot do without a serial console, if it asks for that.
    fn serial_problem(&self, machine: &MachineSection) -> Option<&'static str> {
        if machine.serial {
            None
        } else if self.is_arm64(machine) {
            Some("an arm64 machine always has a serial console: remove `serial`")
        } else if machine.link_delay.or(self.defaults.link_delay).is_some() {
            Some("`link-delay` follows the serial console: remove one of the two")
        } else {
            None
        }
    }

    /// Returns whether the switch `name` exists, and records a mistake if it does not.
    pub(super) fn check_switch(
        &self,
        field: &str,
        at: Range<usize>,
        name: &str,
        mistakes: &mut Mistakes,
    ) -> bool {
        let is_known = self.switch.contains_key(name);
        if !is_known {
            let switches = known(self.switch.keys().map(Spanned::get_ref));
            mistakes.add(at, field, format!("there is no [switch.{name}]{switches}"));
        }
        is_known
    }

    fn is_above_itself(&self, name: &str) -> bool {
        self.switches_from(name).skip(1).take(self.switch.len()).any(|above| above == name)
    }
}

/// Lists the valid names, for error messages.
pub(super) fn known<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let names: Vec<&str> = names.map(String::as_str).collect();
    if names.is_empty() { String::new() } else { format!(", only {}", names.join(", ")) }
}

fn is_name(name: &str) -> bool {
    (1..=MAX_NAME).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        && !name.starts_with('-')
}

/// The place, field and explanation of each mistake.
#[derive(Default)]
pub(super) struct Mistakes(pub(super) Vec<(Range<usize>, String, String)>);

impl Mistakes {
    fn check_disks(&mut self, field: &str, disks: Option<&Spanned<Vec<Disk>>>) {
        if let Some(disks) = disks
            && let Err(why) = check_disks(disks.get_ref())
        {
            self.add(disks.span(), field, why);
        }
    }

    pub(super) fn add(&mut self, at: Range<usize>, field: &str, why: String) {
        self.0.push((at, field.to_owned(), why));
    }
}
