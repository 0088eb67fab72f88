//! The hosts of a boot network that are not machines: switches, PDUs, and the BMCs of machines.
//!
//! Each such *device* gets a fixed address by DHCP, and a name in `/etc/hosts`. The fabric does nothing else with devices.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::Ipv4Addr;
use std::ops::Range;

use model::names::HOST_NAME_RULE;
use pxe::dhcp::ClientKey;
use pxe::dhcp::config::{ClientMatch, Overrides, Reservation};
use serde::Deserialize;
use toml::Spanned;

use super::check::Checker;
use super::file::{BootLayer, Named, Options, field};
use super::words::{client_id, is_host_name, mac};
use super::{Configuration, options};

/// A section `[device.NAME]` as it is written.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct WrittenDevice {
    mac: Option<Spanned<String>>,
    client_id: Option<Spanned<String>>,
    address: Option<Spanned<String>>,
    loaders: BTreeMap<Spanned<String>, Spanned<String>>,
    options: Options,
}

/// A checked value, with the path and the position of its field for later error messages.
#[derive(Debug, Clone)]
pub(super) struct WithField<T> {
    pub(super) value: T,
    pub(super) at: Range<usize>,
    pub(super) field: String,
}

impl<T> WithField<T> {
    /// Checks the field `name` of the section at `place`, if it is there.
    pub(super) fn read(
        checker: &mut Checker<'_>,
        place: &str,
        name: &str,
        written: Option<Spanned<String>>,
        read: fn(&str) -> Result<T, String>,
    ) -> Option<Self> {
        let written = written?;
        let field = field(place, name);
        let value = checker.take(written.span(), &field, read(written.get_ref()))?;
        Some(Self { value, at: written.span(), field })
    }

    fn refuse(&self, checker: &mut Checker<'_>, why: String) {
        checker.problem(self.at.clone(), self.field.clone(), why);
    }
}

/// A device that has not been compared with the other hosts yet.
#[derive(Debug)]
pub(super) struct Device {
    pub(super) name: WithField<String>,
    pub(super) client: WithField<ClientMatch>,
    pub(super) address: WithField<Ipv4Addr>,
    pub(super) dhcp: Overrides,
}

/// Checks the sections `[device.NAME]`, each by itself.
pub(super) fn read(checker: &mut Checker<'_>, written: Named<WrittenDevice>) -> Vec<Device> {
    written.into_iter().filter_map(|(name, written)| read_one(checker, name, written)).collect()
}

fn read_one(checker: &mut Checker<'_>, name: Spanned<String>, written: WrittenDevice) -> Option<Device> {
    let place = field("device", name.get_ref());
    let name = WithField { at: name.span(), value: name.into_inner(), field: place.clone() };
    if written.mac.is_some() == written.client_id.is_some() {
        name.refuse(checker, "set either `mac` or `client-id`; a static address belongs in [hosts]".into());
    }
    if written.address.is_none() {
        name.refuse(checker, "the device has no address: set `address`".into());
    }
    let by_mac = WithField::read(checker, &place, "mac", written.mac, mac);
    let by_id = WithField::read(checker, &place, "client-id", written.client_id, client_id);
    let address = WithField::read(checker, &place, "address", written.address, options::address);
    let layer = BootLayer { loaders: written.loaders, options: written.options, ..BootLayer::default() };
    let dhcp = checker.boot_layer(&place, layer).dhcp;
    Some(Device { name, client: by_mac.or(by_id)?, address: address?, dhcp })
}

/// Adds the `devices` to `base`, which must have its machines already.
/// Reports a name, an identifier or an address that another host uses.
pub(super) fn add(checker: &mut Checker<'_>, devices: Vec<Device>, base: &mut Configuration) {
    if devices.is_empty() {
        return;
    }
    let mut names: HashMap<String, &str> = HashMap::new();
    let mut addresses = HashMap::new();
    for (name, machine) in base.list.machines.iter() {
        names.insert(name.to_ascii_lowercase(), "a machine");
        addresses.extend(machine.addresses.iter().map(|address| (*address, name.clone())));
    }
    let listed: HashSet<&String> = devices.iter().map(|device| &device.name.value).collect();
    for (name, machine) in base.list.machines.iter() {
        let is_static = !listed.contains(&format!("{name}-bmc"));
        if let Some(address) =
            machine.bmc.as_ref().and_then(|bmc| bmc.address.parse().ok()).filter(|_| is_static)
        {
            addresses.entry(address).or_insert_with(|| format!("{name}-bmc"));
        }
    }
    let machines = base.list.reservations.machines();
    let mut clients = BTreeMap::new();
    clients.extend(machines.map(|(client, name)| (client.clone(), name.to_owned())));
    for Device { name, client, address, dhcp } in devices {
        if name.value.contains('[') {
            name.refuse(checker, "only machines have ranges: write a section for each device".into());
        } else if !is_host_name(&name.value) {
            name.refuse(checker, format!("`{}` is not a valid host name: use {HOST_NAME_RULE}", name.value));
        } else if let Some(other) = names.insert(name.value.to_ascii_lowercase(), "another device") {
            name.refuse(checker, format!("`{}` is the name of {other}, too: rename one", name.value));
        }
        if let Some(other) = clients.insert(client.value.clone(), name.value.clone()) {
            client.refuse(checker, format!("{} belongs to `{other}`, too: correct one", client.value));
        }
        let other = addresses.insert(address.value, name.value.clone());
        let why = base.why_not_reservable(address.value).map(str::to_owned);
        if let Some(why) =
            why.or(other.map(|other| format!("is the address of `{other}`, too: choose another")))
        {
            address.refuse(checker, format!("{} {why}", address.value));
        }
        base.list_mut().devices.insert(name.value.clone(), address.value);
        base.list_mut().reservations.push(Reservation {
            client: client.value,
            address: Some(address.value),
            name: Some(name.value),
            overrides: Overrides { is_device: true, ..dhcp },
        });
    }
}

impl Configuration {
    /// Returns the address of the device `name`, if there is one.
    pub fn device(&self, name: &str) -> Option<Ipv4Addr> {
        self.list.devices.get(name).copied()
    }

    /// Returns name and address of each device.
    pub fn devices(&self) -> impl Iterator<Item = (&str, Ipv4Addr)> {
        self.list.devices.iter().map(|(name, address)| (name.as_str(), *address))
    }

    /// Returns name and address of the device that `word` stands for: its name, address or MAC address.
    pub fn find_device(&self, word: &str) -> Option<(&str, Ipv4Addr)> {
        let by_mac = || self.reserved(word.parse::<ClientKey>().ok()?);
        let address = self.device(word).or_else(|| self.number_of(word.parse().ok()?)).or_else(by_mac)?;
        self.list.devices.iter().find(|(_, own)| **own == address).map(|(name, _)| (name.as_str(), address))
    }

    /// Returns why `address` cannot be a fixed address, as words that follow the address in a message. `None` if it can be one.
    pub(super) fn why_not_reservable(&self, address: Ipv4Addr) -> Option<&'static str> {
        match self.subnet_of(address) {
            None => Some("is not in any subnet: change it, or add a [subnet.\"A.B.C.D/N\"] for it"),
            Some(subnet) if !subnet.network.is_host(address) => {
                Some("belongs to the network itself: choose another")
            }
            Some(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::one_text;
    use crate::configuration::tests::settings;

    const TEXT: &str = "\
all.bmc.user = 'admin'
node.n1 = {mac = '02:00:00:00:00:01', address = '10.77.0.1', bmc = {address = '10.77.0.11', mac = '02:00:00:00:01:01'}}
device.leaf1 = {mac = '02:00:00:00:02:01', address = '10.77.0.12', options.114 = 'http://10.77.0.1/installer'}
";

    fn read(more: &str) -> anyhow::Result<Configuration> {
        Configuration::read(&one_text(&format!("{TEXT}{more}")), &settings())
    }

    #[test]
    fn a_device_cannot_have_the_static_address_of_a_bmc() {
        let error = read("node.n2.bmc.address = '10.77.0.12'").unwrap_err();
        assert!(format!("{error:#}").contains("is the address of `n2-bmc`"), "{error:#}");
    }

    #[test]
    fn devices_get_addresses_and_names_and_are_no_machines() {
        let read = read("").unwrap();
        assert_eq!(read.names().collect::<Vec<_>>(), ["n1"]);
        assert_eq!(read.by_hardware().count(), 1);
        for (kind, name, last) in [(1, "n1-bmc", 11), (2, "leaf1", 12)] {
            let address = Ipv4Addr::new(10, 77, 0, last);
            assert_eq!(read.reserved(ClientKey::ethernet([2, 0, 0, 0, kind, 1])), Some(address));
            assert_eq!(read.hosts("", None)[&address.into()], [name]);
            for word in [name, &address.to_string(), &format!("02:00:00:00:0{kind}:01")] {
                assert_eq!(read.find_device(word), Some((name, address)));
            }
        }
        assert_eq!(read.find_device("02:00:00:00:00:01"), None);
    }

    #[test]
    fn mistakes_name_the_other_host_and_a_remedy() {
        for (line, expected) in [
            (
                "device.a = {mac = '02:00:00:00:00:01', address = '10.77.0.13'}",
                "a.mac: 02:00:00:00:00:01 belongs to `n1`",
            ),
            ("device.a = {mac = '02:00:00:00:00:09', address = '10.77.0.1'}", "is the address of `n1`, too"),
            (
                "device.a = {mac = '02:00:00:00:00:09', address = '10.77.0.11'}",
                "is the address of `n1-bmc`, too",
            ),
            ("device.a = {mac = '02:00:00:00:00:09', address = '192.0.2.1'}", "is not in any subnet"),
            ("device.N1 = {mac = '02:00:00:00:00:09', address = '10.77.0.13'}", "is the name of a machine"),
            ("device.'a b' = {mac = '02:00:00:00:00:09', address = '10.77.0.13'}", "not a valid host name"),
            ("device.a = {address = '10.77.0.13'}", "set either `mac` or `client-id`"),
            ("device.a = {mac = '02:00:00:00:00:09'}", "set `address`"),
            ("device.a = {mac = '02:00:00:00:00:09', address = '10.77.0.13', image = 'x'}", "unknown field"),
            ("hosts.'10.77.0.13' = 'leaf1'", "is the name of 10.77.0.12, too"),
            ("node.n2.bmc = {address = 'n2-bmc', mac = '02:00:00:00:00:09'}", "must be an IPv4 address"),
            (
                "node.n2 = {mac = '02:00:00:00:00:09', bmc.mac = '02:00:00:00:00:0a'}",
                "must be an IPv4 address",
            ),
            (
                "node.n2.bmc = {address = '10.77.0.1', mac = '02:00:00:00:00:09'}",
                "n2.bmc.address: 10.77.0.1 is the",
            ),
            ("group.g.bmc.mac = '02:00:00:00:00:09'", "set it for each one"),
            ("node.'m[1-2]'.bmc.mac = '02:00:00:00:00:09'", "set it for each one"),
        ] {
            let error = read(line).unwrap_err().to_string();
            assert!(error.starts_with("cluster.toml:4: ") && error.contains(expected), "{line}: {error}");
        }
    }
}
