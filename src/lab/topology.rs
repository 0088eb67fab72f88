//! The topology file of a lab: switches, hosts with programs, and bare machines.
//!
//! `docs/01-getting-started/04-lab.md` describes it. [`Topology::read`] finds mistakes before anything starts.

mod arch;
mod check;
pub mod configuration;
pub mod devices;
mod effects;
pub mod families;
pub mod light;
pub mod needs;
pub(crate) mod router;
pub mod secure_boot;
pub mod site;
mod sources;
pub mod twin;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::bail;
use config::configuration::bmc::Protocol;
use config::configuration::{OneOrMany, Problem, Problems, saved};
use fabric::trust::Settings;
use ipnet::Ipv4Net;
use model::limits::Rate;
use netlab::{Mac, PortFilter};
use serde::Deserialize;
use toml::Spanned;

use crate::units::{Mebibytes, Time};
use arch::ArchName;
use check::Mistakes;
use devices::{Disk, NicModel};
use families::{BootOver, Network};
use router::RouterSection;
use secure_boot::SecureBoot;
use site::SiteSection;

/// Default machine memory in MiB.
const MEMORY: u32 = 1024;
/// Default timeout for a machine to become healthy.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(600);

/// The contents of a topology file.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Topology {
    /// The lab's name.
    pub(crate) name: Option<String>,
    /// Directory of an operator's fabric, of which the lab gets a copy.
    pub fabric: Option<Spanned<PathBuf>>,
    /// Options of `bootfabric init`, which creates a new fabric if `fabric` is not set.
    pub init: Vec<String>,
    /// Who admits the machines that wait.
    pub admit: Admit,
    /// The configuration of the cluster: a file or a folder.
    pub(crate) config: Option<Spanned<PathBuf>>,
    /// Whether the lab takes its machines, racks and subnets from that configuration, or a list of the machines to take.
    twin: Option<Spanned<toml::Value>>,
    /// The machines of that configuration that a twin leaves out.
    #[serde(skip)]
    pub left_out: Vec<String>,
    /// The kinds of addresses, if the lab writes the configuration.
    pub(crate) network: Option<Spanned<Network>>,
    /// Images to build, by name.
    pub image: BTreeMap<String, ImageSource>,
    /// Default settings for machines.
    pub(crate) defaults: Defaults,
    /// Switches by name.
    pub(crate) switch: BTreeMap<Spanned<String>, SwitchSection>,
    /// The router between the switches that have a subnet.
    pub(crate) router: Option<RouterSection>,
    /// A simulated existing network with its own DHCP server and router, which the fabric must not disturb.
    pub(crate) site: Option<SiteSection>,
    /// Hosts by name.
    pub host: BTreeMap<Spanned<String>, HostSection>,
    /// Machines by name.
    pub(crate) machine: BTreeMap<Spanned<String>, MachineSection>,
    /// Command that succeeds on a healthy machine.
    pub(crate) health: String,
    /// Timeout for a machine to become healthy.
    pub(crate) patience: Option<Time>,
}

/// Who admits the machines that wait.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Admit {
    /// The lab admits each machine that waits.
    #[default]
    Lab,
    /// Machines wait, as in a real cluster.
    Operator,
}

/// Where an image comes from.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct ImageSource {
    /// The source argument of `bootfabric image build`.
    pub source: String,
    /// The options of that command.
    #[serde(default)]
    options: Vec<String>,
    /// The architectures to build the image for.
    arch: Option<OneOrMany<ArchName>>,
}

/// Default settings for machines.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Defaults {
    /// Whether the machines run without an emulator.
    light: Option<bool>,
    /// The machines' architecture.
    arch: Option<ArchName>,
    /// The machines' firmware.
    pub(crate) firmware: Option<FirmwareKind>,
    /// The family over which the machines' UEFI boots.
    pub(crate) boot_over: Option<BootOver>,
    /// The machines' memory.
    pub(crate) memory: Option<Mebibytes>,
    /// The model of the machines' NICs.
    pub(crate) card: Option<NicModel>,
    /// Whether the machines have a TPM.
    pub(crate) tpm: Option<bool>,
    /// The state of the machines' Secure Boot.
    pub(crate) secure_boot: Option<SecureBoot>,
    /// The machines' disks.
    pub(crate) disks: Option<Spanned<Vec<Disk>>>,
    /// The protocol of their BMCs.
    pub(crate) bmc: Option<Protocol>,
    /// How long their NICs need for a link when Linux starts.
    pub(crate) link_delay: Option<Time>,
    /// The rate of their cables, both ways, and that of hosts.
    pub(crate) link: Option<Rate>,
}

/// How a machine boots from the network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FirmwareKind {
    /// BIOS with PXE.
    #[default]
    Bios,
    /// UEFI with PXE.
    Uefi,
    /// UEFI with HTTP boot.
    UefiHttp,
}

/// A switch.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct SwitchSection {
    /// The switch above it.
    pub(crate) uplink: Option<Spanned<String>>,
    /// The uplink rate in each direction.
    pub(crate) rate: Option<Rate>,
    /// The switch's subnet behind the router.
    pub(crate) subnet: Option<Spanned<Ipv4Net>>,
    /// The router's address in that subnet, if a twin's configuration names one.
    #[serde(skip)]
    router: Option<Ipv4Addr>,
    /// Whether it forwards IPv4 and ARP.
    pub(crate) ipv4: Option<bool>,
    /// Whether it forwards multicast.
    pub(crate) multicast: Option<bool>,
    /// The hosts and machines whose DHCP replies it forwards, if not all. It always forwards those from other switches.
    pub(crate) dhcp_trust: Option<Spanned<OneOrMany<String>>>,
}

/// A host: a network namespace in which programs run.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct HostSection {
    /// The host's switch; several for a router, whose interfaces are `eth0`, `eth1` and so on.
    pub(crate) switch: Spanned<OneOrMany<String>>,
    /// The host's addresses, one for each switch.
    pub(crate) address: Option<Spanned<OneOrMany<String>>>,
    /// Whether it runs `bootfabric up` with the lab's images.
    #[serde(default)]
    pub node: bool,
    /// Further options of `bootfabric up`.
    #[serde(default)]
    pub options: Vec<String>,
    /// A shell command that runs as long as the host.
    pub(crate) run: Option<String>,
    /// The rate of its first cable.
    pub(crate) link: Option<Rate>,
    /// How long its switches block its ports after it is powered on, as with spanning tree.
    pub(crate) blocked: Option<Time>,
    /// Whether it is on from the start.
    #[serde(default = "yes")]
    pub(crate) on: bool,
}

/// A bare machine, or several alike.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct MachineSection {
    /// The machine's switch; empty if the file leaves that to a twin's configuration.
    #[serde(default = "no_switch")]
    pub(crate) switch: Spanned<String>,
    /// Whether it runs without an emulator.
    light: Option<bool>,
    /// Whether a twin's configuration lists it without a MAC address, so that the lab adds one.
    #[serde(skip)]
    lacks_mac: bool,
    /// How many there are; their names then end with a number.
    pub(crate) count: Option<u16>,
    /// The processor architecture.
    arch: Option<ArchName>,
    /// The kind of firmware.
    pub(crate) firmware: Option<FirmwareKind>,
    /// The IP family over which the UEFI firmware boots.
    pub(crate) boot_over: Option<BootOver>,
    /// The memory size.
    pub(crate) memory: Option<Mebibytes>,
    /// The number of processors.
    #[serde(default = "one")]
    pub(crate) cpus: u8,
    /// The number of NICs, all on the machine's switch.
    #[serde(default = "one")]
    pub(crate) cards: u8,
    /// The model of its NICs.
    pub(crate) card: Option<NicModel>,
    /// Whether it has a graphics card.
    #[serde(default)]
    pub(crate) display: bool,
    /// Whether it has a serial console. If not, it has a graphics card.
    #[serde(default = "yes")]
    pub(crate) serial: bool,
    /// Whether it has a TPM.
    pub(crate) tpm: Option<bool>,
    /// The state of its Secure Boot.
    pub(crate) secure_boot: Option<SecureBoot>,
    /// How long its NIC needs for a link when Linux starts.
    pub(crate) link_delay: Option<Time>,
    /// The rate of its cable.
    pub(crate) link: Option<Rate>,
    /// The MAC address. With `count`, that of the first machine; the others get the following ones.
    pub(crate) mac: Option<Spanned<String>>,
    /// The machine's fixed address in the configuration.
    pub(crate) address: Option<Spanned<Ipv4Addr>>,
    /// UUID of its mainboard.
    pub(crate) uuid: Option<Spanned<String>>,
    /// Size of its disk.
    pub(crate) disk: Option<Mebibytes>,
    /// Disks of any kind, in addition to `disk`.
    pub(crate) disks: Option<Spanned<Vec<Disk>>>,
    /// The protocol of its BMC, if it has one.
    pub(crate) bmc: Option<Protocol>,
    /// Time of its clock when it is powered on, like `2020-01-01T00:00:00`.
    pub(crate) clock: Option<String>,
    /// How long its switch blocks its port after it is powered on, as with spanning tree.
    pub(crate) blocked: Option<Time>,
    /// The image that it boots: `NAME` or `NAME@VERSION`.
    pub(crate) image: Option<Spanned<String>>,
    /// The machine's group in the configuration.
    pub(crate) group: Option<String>,
    /// Whether it is on from the start.
    #[serde(default = "yes")]
    pub on: bool,
}

fn no_switch() -> Spanned<String> {
    Spanned::new(0..0, String::new())
}

fn yes() -> bool {
    true
}

fn one() -> u8 {
    1
}

/// A single machine, after `count` has been expanded.
#[derive(Debug, Clone)]
pub struct MachineInstance<'a> {
    /// The machine's name.
    pub(crate) name: String,
    /// The machine's MAC address.
    pub(crate) mac: Mac,
    /// The machine's section in the topology file.
    pub text: &'a MachineSection,
}

/// Returns the settings of the fabric that a topology would get.
pub type SettingsSource<'a> = &'a dyn Fn(&Topology) -> anyhow::Result<Settings>;

/// The kind that [`Topology::kinds`] reports for a switch without an uplink.
pub const TOP: &str = "switch without an uplink";

impl Topology {
    /// Reads and checks a topology file.
    ///
    /// # Errors
    /// All mistakes with their lines.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        Self::read_with(path, &default_settings)
    }

    /// Like [`Topology::read`]. `settings` supplies the fabric's settings, with which a twin parses the cluster's configuration.
    ///
    /// # Errors
    /// All mistakes with their lines.
    pub fn read_with(path: &Path, settings: SettingsSource<'_>) -> anyhow::Result<Self> {
        let text = saved::read(path)?;
        let folder = path.parent().unwrap_or(Path::new(""));
        Self::parse_with(&path.display().to_string(), &text, folder, settings)
    }

    /// Reads the topology file of a lab with the images of the fabric in `home`.
    ///
    /// # Errors
    /// The same errors as [`Topology::read`].
    pub fn of_fabric(path: &Path, home: &Path) -> anyhow::Result<Self> {
        let text = saved::read(path)?;
        let fabric = serde_json::Value::from(home.to_string_lossy());
        Self::parse(&path.display().to_string(), &format!("fabric = {fabric}\n{text}"), Path::new(""))
    }

    /// Parses and checks the `text` of `file`. Paths in it are relative to `folder`.
    pub(crate) fn parse(file: &str, text: &str, folder: &Path) -> anyhow::Result<Self> {
        Self::parse_with(file, text, folder, &default_settings)
    }

    fn parse_with(
        file: &str,
        text: &str,
        folder: &Path,
        settings: SettingsSource<'_>,
    ) -> anyhow::Result<Self> {
        let line_ends: Vec<usize> = text.match_indices('\n').map(|(at, _)| at).collect();
        let place = |at: Range<usize>, field: String, why: String| {
            let line = 1 + line_ends.partition_point(|end| *end < at.start);
            Problem { file: file.to_owned(), line, field, why }
        };
        let mut topology: Self = toml::from_str(text).map_err(|error| {
            let before = text.get(..error.span().unwrap_or_default().start).unwrap_or_default();
            let why = format!("{}{}", saved::toml_error(text, &error), similar_field(before));
            Problems(vec![place(error.span().unwrap_or_default(), String::new(), why)])
        })?;
        for path in [&mut topology.fabric, &mut topology.config].into_iter().flatten() {
            *path.get_mut() = folder.join(path.get_ref());
        }
        let mut mistakes = Mistakes::default();
        topology.add_twin(settings, &mut mistakes)?;
        // If the twin could not be added, the checks would report all its missing switches and machines too.
        if mistakes.0.is_empty() {
            topology.simplify_light_machines(&mut mistakes);
            topology.check(&mut mistakes);
        }
        if mistakes.0.is_empty() {
            topology.add_router();
            topology.add_site();
            return Ok(topology);
        }
        mistakes.0.sort_by_key(|(at, _, _)| at.start);
        let problems = mistakes.0.into_iter().map(|(at, field, why)| place(at, field, why));
        bail!(Problems(problems.collect()))
    }

    /// Returns all machines.
    pub fn machines(&self) -> Vec<MachineInstance<'_>> {
        let mut machines = Vec::new();
        for (name, text) in &self.machine {
            for number in 1..=text.count.unwrap_or(1) {
                let own = u16::try_from(machines.len() + 1).unwrap_or(u16::MAX);
                let mac = match text.mac.as_ref().and_then(|mac| mac.get_ref().parse().ok()) {
                    Some(linux::mac::Mac([a, b, c, d, e, f])) => {
                        let last = u16::from_be_bytes([e, f]).wrapping_add(number - 1).to_be_bytes();
                        Mac([a, b, c, d, last[0], last[1]])
                    }
                    // `netlab` numbers the MAC addresses of hosts from 1, so those of machines begin above 0x8000.
                    None => Mac::numbered(own | 0x8000),
                };
                let name = name.get_ref();
                let name = if text.count.is_some() { format!("{name}{number}") } else { name.clone() };
                machines.push(MachineInstance { name, mac, text });
            }
        }
        machines
    }

    /// Returns the names of all switches, hosts and machines, each with its kind: [`TOP`] for a switch without an uplink.
    #[must_use]
    pub fn kinds(&self) -> BTreeMap<String, String> {
        let switches = self.switch.iter().map(|(name, switch)| {
            (name.get_ref().clone(), if switch.uplink.is_some() { "switch" } else { TOP })
        });
        let hosts = self.host.keys().map(|name| (name.get_ref().clone(), "host"));
        let machines = self.machines().into_iter().map(|machine| (machine.name, "machine"));
        switches.chain(hosts).chain(machines).map(|(name, kind)| (name, kind.to_owned())).collect()
    }

    /// Returns the memory of a machine in MiB.
    #[must_use]
    pub fn memory_of(&self, machine: &MachineSection) -> u32 {
        machine.memory.or(self.defaults.memory).map_or(MEMORY, |memory| memory.0)
    }

    /// Returns the `disks` of a machine.
    pub(crate) fn disks_of<'a>(&'a self, machine: &'a MachineSection) -> &'a [Disk] {
        machine.disks.as_ref().or(self.defaults.disks.as_ref()).map_or(&[], |disks| disks.get_ref())
    }

    /// Returns the protocol of a machine's BMC, if it has one.
    pub(crate) fn bmc_of(&self, machine: &MachineSection) -> Option<Protocol> {
        machine.bmc.or(self.defaults.bmc)
    }

    /// Returns the timeout for a machine to become healthy.
    #[must_use]
    pub(crate) fn patience(&self) -> std::time::Duration {
        self.patience.map_or(TIMEOUT, |time| time.0)
    }

    /// Returns the lab's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.name.as_deref().unwrap_or("lab")
    }

    /// Returns what the port of the host or machine `node` on a switch drops.
    pub(crate) fn filter_at(&self, switch: &str, node: &str) -> PortFilter {
        let Some(SwitchSection { multicast, dhcp_trust, .. }) = self.switch.get(switch) else {
            return PortFilter::default();
        };
        let distrusts = |trusted: &Spanned<OneOrMany<String>>| {
            !trusted.get_ref().0.iter().any(|pattern| matches(pattern, node))
        };
        PortFilter {
            multicast: *multicast == Some(false),
            dhcp_replies: dhcp_trust.as_ref().is_some_and(distrusts) && !self.is_site_host(node),
        }
    }

    /// Returns the rate of the first link of a host or machine, or of the uplink of a switch.
    pub(crate) fn rate_of(&self, name: &str) -> Option<Rate> {
        if let Some(switch) = self.switch.get(name) {
            return switch.rate;
        }
        let own = match self.host.get(name) {
            // The links of the lab's router have the rates of the switches.
            Some(_) if self.router.is_some() && name == router::ROUTER => return None,
            Some(host) => host.link,
            None => self.machines().iter().find(|machine| machine.name == name)?.text.link,
        };
        own.or(self.defaults.link)
    }

    /// Whether a cable of the host, machine or switch `name` leads to `switch`.
    pub(crate) fn is_plugged_into(&self, name: &str, switch: &str) -> bool {
        let is_machine =
            |machine: &MachineInstance<'_>| machine.name == name && machine.text.switch.get_ref() == switch;
        self.uplink(name) == Some(switch)
            || self.host.get(name).is_some_and(|host| host.switch.get_ref().0.iter().any(|own| own == switch))
            || self.machines().iter().any(is_machine)
    }

    /// Returns the switch above the switch `name`.
    pub(crate) fn uplink(&self, name: &str) -> Option<&str> {
        Some(self.switch.get(name)?.uplink.as_ref()?.get_ref())
    }

    /// Returns the switch to which the uplinks from `name` lead.
    fn top_of<'a>(&'a self, name: &'a str) -> &'a str {
        // The uplinks of an unchecked file may form a loop.
        self.switches_from(name).take(self.switch.len()).last().unwrap_or(name)
    }

    /// Returns the switch `name` and those above it. Never ends if uplinks form a loop, which validation rejects.
    pub(crate) fn switches_from<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        std::iter::successors(Some(name), |name| self.uplink(name))
    }
}

#[expect(clippy::unnecessary_wraps, reason = "it is a `SettingsSource`")]
fn default_settings(topology: &Topology) -> anyhow::Result<Settings> {
    Ok(Settings::default_for_bare_switch(topology.name()))
}

/// Returns a hint for a wrong value of a field that is easily confused with another. `before` precedes the value.
fn similar_field(before: &str) -> &'static str {
    let key = before.trim_end().strip_suffix('=').unwrap_or_default().trim_end();
    match key.rsplit(|letter: char| !letter.is_ascii_alphanumeric()).next() {
        Some("cards") => " (`cards` is their number; write the model as `card = \"e1000e\"`)",
        Some("disk") => " (`disk` is one size; write others as `disks = [\"nvme:4G\"]`)",
        _ => "",
    }
}

/// Returns whether `name` matches `pattern`, where `*` is a wildcard.
#[must_use]
pub fn matches(pattern: &str, name: &str) -> bool {
    // Elsewhere `n[10-12]` means n10 to n12. A wildcard would read it as a set of characters and match `n1`,
    // so such a pattern matches nothing.
    !pattern.contains(['?', '[']) && linux::wildcard::matches(pattern, name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> anyhow::Result<Topology> {
        Topology::parse("lab.toml", text, Path::new("/"))
    }

    #[test]
    fn a_star_matches_any_text() {
        for (pattern, name, expected) in [
            ("a1", "a1", true),
            ("a*", "a12", true),
            ("*", "", true),
            ("a*b*", "axxbc", true),
            ("a*", "b1", false),
            ("a", "a1", false),
            ("a[10-12]", "a1", false),
        ] {
            assert_eq!(matches(pattern, name), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn machines_are_counted_and_have_addresses() {
        let text = "[switch.s]\n[machine.a]\nswitch = \"s\"\ncount = 2\n[machine.b]\nswitch = \"s\"\nmac = \"52:54:00:00:00:ff\"\n";
        let topology = parse(text).unwrap();
        let machines = topology.machines();
        let names: Vec<&str> = machines.iter().map(|machine| machine.name.as_str()).collect();
        assert_eq!(names, ["a1", "a2", "b"]);
        assert_eq!(machines[2].mac.to_string(), "52:54:00:00:00:ff");
        assert_ne!(machines[0].mac, machines[1].mac);
    }

    #[test]
    fn all_mistakes_are_named_with_their_lines() {
        let text = "\
[switch.core]
uplink = \"rack\"
[switch.rack]
uplink = \"core\"
[host.core]
switch = \"core\"
address = [\"10.0.0.1\", \"10.0.0.2/24\"]
[machine.a]
switch = \"rck\"
image = \"node\"
";
        let problems = parse(text).unwrap_err().to_string();
        for expected in [
            "lab.toml:2: switch.core.uplink: the uplinks form a loop",
            "lab.toml:5: host.core: a switch has the name `core` already",
            "lab.toml:7: host.core.address: there are more addresses than switches",
            "lab.toml:7: host.core.address: \"10.0.0.1\" is not an address with a prefix",
            "lab.toml:9: machine.a.switch: there is no [switch.rck], only core, rack",
            "lab.toml:10: machine.a.image: there is no [image.node]",
        ] {
            assert!(problems.contains(expected), "{expected}: {problems}");
        }
    }

    #[test]
    fn a_field_with_a_typing_error_is_named() {
        let problems =
            parse("[switch.s]\n[machine.a]\nswitch = \"s\"\nmemry = \"1G\"\n").unwrap_err().to_string();
        assert!(problems.contains("lab.toml:4") && problems.contains("memry"), "{problems}");
        let problems =
            parse("[switch.s]\n[machine.a]\nswitch = \"s\"\nmemory = \"1X\"\n").unwrap_err().to_string();
        assert!(problems.contains("lab.toml:4") && problems.contains("like 640M"), "{problems}");
        assert!(parse("").is_err());
    }

    #[test]
    fn machines_have_their_own_disks_or_the_default_ones() {
        let text = "defaults.disks = ['nvme:1G']\n[switch.s]\n[machine.a]\nswitch = 's'\ncard = 'e1000e'\n\
                    [machine.b]\nswitch = 's'\ndisks = ['sata:1G:x', 'nvme:1G:y']\n";
        let topology = parse(text).unwrap();
        let counts = topology.machine.values().map(|machine| topology.disks_of(machine).len());
        assert_eq!(counts.collect::<Vec<_>>(), [1, 2]);
        let problems = parse(&text.replace(":y", ":x")).unwrap_err().to_string();
        assert!(problems.contains("lab.toml:8: machine.b.disks: two disks"), "{problems}");
    }

    #[test]
    fn similar_fields_are_suggested() {
        for (field, expected) in [("cards = 'e1000e'", "`card = "), ("disk = ['nvme:1G']", "`disks = ")] {
            let problems =
                parse(&format!("[switch.s]\n[machine.a]\nswitch = 's'\n{field}\n")).unwrap_err().to_string();
            assert!(problems.contains(expected), "{problems}");
        }
    }
}
