//! The fields `network` and `boot-over`: whether a lab has IPv4, IPv6 or both, and over which its firmware boots.
//!
//! `network` only writes a part of the fabric's configuration. Everything else in the lab follows that configuration.

use std::fmt::Write;
use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::{Context, ensure};
use config::configuration::Configuration;
use fabric::trust::{ConfigurationFiles, Settings};
use model::families::Prefix;
use serde::Deserialize;

use super::check::Mistakes;
use super::{FirmwareKind, MachineSection, Topology};

/// The configuration file that `network` adds.
const OWN: &str = "lab-network.toml";
/// The first 16 bits of the lab's prefixes, which are unique local ones (RFC 4193).
const PREFIXES: u16 = 0xfd4c;

/// The kinds of addresses in a lab.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Network {
    /// IPv4 only.
    #[default]
    Ipv4,
    /// IPv4 and IPv6.
    Both,
    /// IPv6 only.
    Ipv6,
}

/// The family over which UEFI firmware boots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum BootOver {
    Ipv4,
    Ipv6,
}

/// Returns the prefix for the subnet that begins at `network`.
fn prefix_for(network: Ipv4Addr) -> Prefix {
    let [a, b, c, d] = network.octets();
    let high = u16::from_be_bytes([a, b]);
    let low = u16::from_be_bytes([c, d]);
    Prefix::of(Ipv6Addr::new(PREFIXES, high, low, 0, 0, 0, 0, 0))
}

impl Topology {
    /// Returns the files of the configuration for a fabric with these `settings`, with all that `network` asks for.
    ///
    /// # Errors
    /// If the cluster's configuration cannot be read or has no room for the lab's kernel arguments, or if the lab's
    /// subnets do not fit those settings.
    pub fn configuration_for(&self, settings: &Settings) -> anyhow::Result<ConfigurationFiles> {
        let mut files = self.configuration()?;
        let mut own = match self.network.as_ref().map(toml::Spanned::get_ref) {
            None | Some(Network::Ipv4) => return Ok(files),
            Some(Network::Both) => String::new(),
            Some(Network::Ipv6) => "ipv4 = false\n".to_owned(),
        };
        for subnet in Configuration::read(&files, settings)?.subnets() {
            let address = subnet.network.address();
            let length = subnet.network.prefix();
            // Writing to a string cannot fail.
            let _ = writeln!(own, "subnet.\"{address}/{length}\".ipv6 = \"{}\"", prefix_for(address));
        }
        files.insert(OWN.to_owned(), own.into_bytes());
        Ok(files)
    }

    /// Returns the family over which a UEFI machine boots while the lab's fabric has this `configuration`.
    ///
    /// # Errors
    /// If that is IPv6, and no node would answer.
    pub(crate) fn boot_over(
        &self,
        machine: &MachineSection,
        configuration: Option<&Configuration>,
    ) -> anyhow::Result<BootOver> {
        let has_ipv4 = configuration.is_none_or(Configuration::has_ipv4);
        let usual = if has_ipv4 { BootOver::Ipv4 } else { BootOver::Ipv6 };
        let family = machine.boot_over.or(self.defaults.boot_over).unwrap_or(usual);
        ensure!(
            family == BootOver::Ipv4 || configuration.is_none_or(Configuration::has_ipv6),
            "`boot-over` is \"ipv6\", and no subnet has a prefix: set `network = \"both\"`, or `ipv6` in the configuration"
        );
        Ok(family)
    }

    /// Refuses a machine that is on from the start, and cannot boot over its family with this `configuration`.
    /// For a machine that is off, a later configuration may still add the prefix.
    pub(super) fn check_boot_over(&self, configuration: &Configuration) -> anyhow::Result<()> {
        for (name, machine) in &self.machine {
            if machine.on && !self.tries_both_families(machine) {
                self.boot_over(machine, Some(configuration))
                    .with_context(|| format!("machine.{}", name.get_ref()))?;
            }
        }
        Ok(())
    }

    fn tries_both_families(&self, machine: &MachineSection) -> bool {
        !self.is_light(machine) && self.firmware_of(machine) == FirmwareKind::Bios
    }

    pub(super) fn check_families(&self, mistakes: &mut Mistakes) {
        for (name, machine) in &self.machine {
            if machine.boot_over.is_some() && self.tries_both_families(machine) {
                let field = format!("machine.{}.boot-over", name.get_ref());
                let why = "the iPXE of a BIOS tries both families: remove this, or set `firmware = \"uefi\"`";
                mistakes.add(machine.switch.span(), &field, why.to_owned());
            }
        }
        let Some(network) = &self.network else { return };
        let why = if self.config.is_some() {
            "`config` decides that: remove this line, and set `ipv6` and `ipv4` in the configuration"
        } else if self.site.is_some() && *network.get_ref() != Network::Ipv4 {
            "a site has only IPv4: remove this line, or [site]"
        } else {
            return;
        };
        mistakes.add(network.span(), "network", why.to_owned());
    }
}

/// Copies the entries that the field `network` generated from the `active` configuration into `files`.
/// Skips the entries that `files`, the new configuration, sets itself.
pub(super) fn keep_network(files: &mut ConfigurationFiles, active: &ConfigurationFiles) {
    let Some(earlier) = active.get(OWN) else { return };
    let parse = |content: &[u8]| String::from_utf8_lossy(content).parse::<toml::Table>().unwrap_or_default();
    let texts = files.iter().filter(|(name, _)| name.ends_with(".toml"));
    let tables: Vec<toml::Table> = texts.map(|(_, text)| parse(text)).collect();
    let prefix_in = |table: &toml::Table, subnet: &str| {
        table.get("subnet")?.get(subnet)?.get("ipv6")?.as_str().map(str::to_owned)
    };
    let earlier = parse(earlier);
    let mut own = String::new();
    if earlier.contains_key("ipv4") && !tables.iter().any(|table| table.contains_key("ipv4")) {
        own.push_str("ipv4 = false\n");
    }
    for (subnet, _) in earlier.get("subnet").and_then(toml::Value::as_table).into_iter().flatten() {
        if tables.iter().all(|table| prefix_in(table, subnet).is_none()) {
            own.extend(
                prefix_in(&earlier, subnet)
                    .map(|prefix| format!("subnet.\"{subnet}\".ipv6 = \"{prefix}\"\n")),
            );
        }
    }
    files.entry(OWN.to_owned()).or_insert_with(|| own.into_bytes());
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use config::configuration::one_text;

    use super::*;
    use crate::topology::configuration::keep_own_entries;

    const LAB: &str = "router.relay-to = '10.88.1.5'\nswitch.s.subnet = '10.88.1.0/24'\n\
                       [machine.a]\nswitch = 's'\nfirmware = 'uefi'\n";

    fn parse(top: &str) -> anyhow::Result<Topology> {
        Topology::parse("lab.toml", &format!("{top}\n{LAB}"), Path::new("/"))
    }

    fn files(topology: &Topology) -> ConfigurationFiles {
        topology.configuration_for(&Settings::default_for_bare_switch("test")).unwrap()
    }

    fn read(files: &ConfigurationFiles) -> Configuration {
        Configuration::read(files, &Settings::default_for_bare_switch("test")).unwrap()
    }

    #[test]
    fn firmware_boots_over_ipv6_without_ipv4_or_if_the_file_says_so() {
        for (top, expected) in [
            ("", Some(BootOver::Ipv4)),
            ("network = 'both'", Some(BootOver::Ipv4)),
            ("network = 'both'\ndefaults.boot-over = 'ipv6'", Some(BootOver::Ipv6)),
            ("network = 'ipv6'", Some(BootOver::Ipv6)),
            ("defaults.boot-over = 'ipv6'", None),
        ] {
            let topology = parse(top).unwrap();
            let configuration = read(&files(&topology));
            assert_eq!(
                topology.boot_over(&topology.machine["a"], Some(&configuration)).ok(),
                expected,
                "{top}"
            );
        }
    }

    #[test]
    fn uefi_that_boots_over_ipv6_from_the_start_needs_a_prefix() {
        let check = |text: &str| {
            let text = format!("defaults.boot-over = 'ipv6'\n{text}");
            let topology = Topology::parse("lab.toml", &text, Path::new("/")).unwrap();
            topology.check_boot_over(&read(&files(&topology)))
        };
        let error = format!("{:#}", check(LAB).unwrap_err());
        assert!(error.starts_with("machine.a: `boot-over` is"), "{error}");
        check(&format!("network = 'both'\n{LAB}")).unwrap();
        check(&format!("{LAB}on = false")).unwrap();
        check(&LAB.replace("uefi", "bios")).unwrap();
    }

    #[test]
    fn a_new_configuration_keeps_what_it_does_not_set() {
        let active = files(&parse("network = 'ipv6'").unwrap());
        for (new, expected) in [
            ("", "fd4c:a58:100::a58:105"),
            ("ipv4 = true", "10.88.1.5"),
            ("[subnet.'10.88.1.0/24']\npools = '10.88.1.20-10.88.1.30'\nipv6 = 'fd88::/64'", "fd88::a58:105"),
        ] {
            let mut files = one_text(new);
            keep_own_entries(&mut files, &active);
            assert_eq!(read(&files).main_address(Ipv4Addr::new(10, 88, 1, 5)).to_string(), expected);
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (top, why) in [
            ("network = 'both'\nconfig = 'etc'", "lab.toml:1: network: `config` decides"),
            ("network = 'ipv6'\nsite.switch = 's'", "lab.toml:1: network: a site has only IPv4"),
            ("machine.b = {switch = 's', boot-over = 'ipv6'}", "machine.b.boot-over: the iPXE of a BIOS"),
        ] {
            let text = format!("{top}\nswitch.s = {{}}\nhost.h.switch = 's'");
            let problems = Topology::parse("lab.toml", &text, Path::new("/")).unwrap_err().to_string();
            assert!(problems.contains(why), "{problems}");
        }
    }
}
