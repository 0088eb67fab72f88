//! Resolves the name or address that an operator has typed to a machine. All commands use this lookup.
//!
//! A machine matches by its name in any letter case, with or without its domain, and by its MAC and IP addresses.

use std::collections::{BTreeSet, HashMap};
use std::net::{Ipv4Addr, Ipv6Addr};

use linux::mac::Mac;
use model::families::Prefix;
use model::kernel_cmdline::value::mac_in_default_name;
use pxe::dhcp::Network;

use super::{Configuration, names};

/// The largest edit distance between a typed name and a name that is suggested for it.
const MAX_TYPOS: usize = 2;

/// Maps the names and addresses of machines to their canonical names.
#[derive(Debug, Default)]
pub struct Directory {
    names: BTreeSet<String>,
    /// The machine's name for each lowercase name, MAC address and IPv4 address. `None` if the key is ambiguous.
    aliases: HashMap<String, Option<String>>,
    /// The DNS domains of the subnets, in lower case and with a leading dot.
    domains: Vec<String>,
    /// The subnets that have IPv6.
    prefixes: Vec<(Network, Prefix)>,
}

impl Directory {
    /// Returns the machines of a configuration.
    pub fn of(configuration: &Configuration) -> Self {
        let mut directory = Self::default();
        directory.add_configured(configuration);
        directory
    }

    /// Adds the machines, domains and prefixes of a configuration.
    pub fn add_configured(&mut self, configuration: &Configuration) {
        for name in configuration.names() {
            self.add_name(name);
            configuration.addresses_of(name).iter().for_each(|address| self.add_alias(address, name));
        }
        configuration.by_hardware().for_each(|(nic, name)| self.add_alias(&nic, name));
        let domains =
            configuration.subnets().filter_map(|subnet| configuration.domain(Some(subnet.network.address())));
        self.domains.extend(domains.map(|domain| format!(".{}", domain.to_ascii_lowercase())));
        self.prefixes
            .extend(configuration.subnets().filter_map(|subnet| Some((subnet.network, subnet.ipv6?))));
    }

    /// Adds a machine that a node has seen. An address that already belongs to another machine stays with that machine.
    pub fn add_seen(&mut self, name: &str, mac: &str, address: Option<Ipv4Addr>) {
        let label = if name.is_empty() { mac } else { name };
        self.add_name(label);
        self.add_alias(&mac, label);
        address.inspect(|address| self.add_alias(address, label));
    }

    fn add_name(&mut self, name: &str) {
        if self.names.insert(name.to_owned()) {
            let known = self.aliases.entry(name.to_ascii_lowercase());
            known.and_modify(|other| *other = None).or_insert_with(|| Some(name.to_owned()));
        }
    }

    fn add_alias(&mut self, alias: &dyn ToString, name: &str) {
        self.aliases.entry(alias.to_string()).or_insert_with(|| Some(name.to_owned()));
    }

    /// Returns the name of the machine that `typed` means.
    pub fn find(&self, typed: &str) -> Option<&str> {
        let typed = typed.trim();
        if let Some(name) = self.names.get(typed) {
            return Some(name);
        }
        let lower = typed.trim_end_matches('.').to_ascii_lowercase();
        let short = self.domains.iter().filter_map(|domain| lower.strip_suffix(domain));
        let mac =
            typed.parse::<Mac>().ok().or_else(|| mac_in_default_name(&lower)).map(|mac| mac.to_string());
        let number = self.number_in(typed).map(|number| number.to_string());
        let mut words =
            [lower.as_str()].into_iter().chain(short).chain(mac.as_deref()).chain(number.as_deref());
        words.find_map(|word| self.aliases.get(word))?.as_deref()
    }

    /// Returns the number of the machine whose IPv6 address is `typed`.
    fn number_in(&self, typed: &str) -> Option<Ipv4Addr> {
        let address: Ipv6Addr = typed.parse().ok()?;
        let mut prefixes = self.prefixes.iter();
        prefixes.find_map(|(network, prefix)| {
            prefix.number_of(address).filter(|number| network.contains(*number))
        })
    }

    /// Returns the name of the machine that `typed` means; else `typed`.
    pub fn name<'a>(&'a self, typed: &'a str) -> &'a str {
        self.find(typed).unwrap_or(typed)
    }

    /// Returns the end of an error about the unknown word `typed`: a question with the only similar name, or `remedy`.
    pub fn advice(&self, typed: &str, remedy: &str) -> String {
        let lower = typed.to_ascii_lowercase();
        // `n1` is a typing error for `n01`, but not for `n2`.
        let number =
            |name: &str| names::around_number(name).and_then(|(_, number, _)| number.parse::<u32>().ok());
        let host = lower.split('.').next().unwrap_or_default();
        let is_similar = |name: &&String| {
            number(name) == number(host)
                && strsim::damerau_levenshtein(&name.to_ascii_lowercase(), host) <= MAX_TYPOS
        };
        match self.names.iter().filter(is_similar).take(2).collect::<Vec<_>>().as_slice() {
            [name] => format!("did you mean `{name}`?"),
            _ => remedy.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::one_text;
    use crate::configuration::tests::{read_with_prefix, settings};

    fn directory() -> Directory {
        let text = "subnet.'10.77.0.0/22'.domain = 'Lab.example'\nnode.'gpu1,Gpu1,n02' = {}\n\
                    node.n01 = {mac = ['3c:ec:ef:0a:1b:2c', '3c:ec:ef:0a:1b:2d'], address = ['10.77.0.5', '10.77.0.6']}";
        let mut directory = Directory::of(&Configuration::read(&one_text(text), &settings()).unwrap());
        directory.add_seen("node-1", "02:00:00:00:00:01", Some([10, 77, 0, 5].into()));
        directory.add_seen("", "02:00:00:00:00:02", Some([10, 77, 0, 9].into()));
        directory
    }

    #[test]
    fn a_machine_goes_by_its_name_its_domain_and_its_addresses() {
        let directory = directory();
        for typed in
            ["n01", " N01", "n01.lab.example", "N01.LAB.example.", "10.77.0.5", "10.77.0.6", "3CECEF0A1B2D"]
        {
            assert_eq!(directory.find(typed), Some("n01"), "{typed}");
        }
        assert_eq!(directory.find("Node-1.lab.example"), Some("node-1"));
        assert_eq!(directory.find("10.77.0.9"), Some("02:00:00:00:00:02"));
        assert_eq!(directory.find("Gpu1"), Some("Gpu1"));
    }

    #[test]
    fn no_machine_is_guessed() {
        let directory = directory();
        for (typed, advice) in [
            ("n1", "did you mean `n01`?"),
            ("n01.other.example", "did you mean `n01`?"),
            ("GPU1", "see"),
            ("n03", "see"),
            ("10.77.0.7", "see"),
            ("", "see"),
        ] {
            assert_eq!(
                (directory.find(typed), directory.advice(typed, "see").as_str()),
                (None, advice),
                "{typed}"
            );
        }
    }

    #[test]
    fn a_machine_goes_by_its_ipv6_address_in_any_spelling() {
        let mut directory = Directory::of(&read_with_prefix("node.'n[1-1]'.address = '10.9.0.1'").unwrap());
        directory.add_seen("n2", "02:00:00:00:00:02", Some([10, 9, 0, 100].into()));
        let found = ["FD09:0::0a09:1", "fd09::a09:64", "fd08::a09:1"].map(|typed| directory.find(typed));
        assert_eq!(found, [Some("n1"), Some("n2"), None]);
    }
}
