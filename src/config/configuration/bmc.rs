//! Checks the `bmc` tables: where each machine's BMC is, and how to log in. Nodes use only `mac` and `address`, for DHCP.
//!
//! A *layer* is the settings of one section, such as `[all]`. A *range* is a section for several machines: `[node."n[01-32]"]`.
//!
//! A configuration has no BMC passwords, because all nodes can read it.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;

use pxe::dhcp::config::{ClientMatch, Overrides};
use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::check::Checker;
use super::devices::{Device, WithField};
use super::file::{OneOrMany, field};
use super::layer::{Entry, Layered, Shorthand};
use super::words::{is_host_name, mac};
use super::{Configuration, names};

/// Stands for the machine's name in an address.
pub(super) const NAME: &str = "{name}";
/// How a fingerprint begins, as in curl's `--pinnedpubkey`.
pub const FINGERPRINT: &str = "sha256//";
/// Longest user name of IPMI 2.0, in bytes.
const MAX_IPMI_USER: usize = 16;
/// The cipher suites of IPMI 2.0 that check the password. Suite 0 does not.
const CIPHERS: std::ops::RangeInclusive<u8> = 1..=17;

/// The protocol that switches a machine's power.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    /// Redfish over HTTPS.
    #[default]
    Redfish,
    /// IPMI 2.0 over UDP.
    Ipmi,
}

impl Protocol {
    /// Returns its name in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Redfish => "redfish",
            Self::Ipmi => "ipmi",
        }
    }

    /// Returns its default port.
    pub fn port(self) -> u16 {
        match self {
            Self::Redfish => 443,
            Self::Ipmi => 623,
        }
    }
}

/// The BMC of one machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bmc {
    /// The IP address at which it is reached, or a host name in lowercase.
    pub address: String,
    /// The protocol for power commands.
    pub protocol: Protocol,
    /// The port of that protocol.
    pub port: u16,
    /// The user that logs in.
    pub user: String,
    /// The IPMI cipher suite, if it is fixed.
    pub cipher: Option<u8>,
    /// The `Id` of the Redfish system, for a BMC that manages several.
    pub system: Option<String>,
    /// The hash of its TLS key, if the configuration pins that.
    pub fingerprint: Option<String>,
}

impl Bmc {
    /// Returns `ADDRESS:PORT`, as in a URL.
    pub fn authority(&self) -> String {
        let Self { address, port, .. } = self;
        if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
    }
}

/// The table `bmc` of one layer.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct BmcLayer {
    address: Option<Spanned<OneOrMany<String>>>,
    mac: Option<Spanned<String>>,
    protocol: Option<Protocol>,
    port: Option<Spanned<u16>>,
    user: Option<Spanned<String>>,
    cipher: Option<Spanned<u8>>,
    system: Option<Spanned<String>>,
    fingerprint: Option<Spanned<String>>,
}

impl Shorthand for BmcLayer {
    const FORM: &'static str = "a table, like {address = \"10.78.0.1\", user = \"admin\"}";
}

/// The checked fields of a layer, or of all layers of a machine.
#[derive(Debug, Clone, Default)]
pub(super) struct Fields {
    /// Whether the layer has `bmc = false`, which discards the fields of lower layers.
    replaces: bool,
    address: Option<Address>,
    mac: Option<WithField<ClientMatch>>,
    protocol: Option<Protocol>,
    port: Option<u16>,
    user: Option<String>,
    cipher: Option<u8>,
    system: Option<String>,
    fingerprint: Option<String>,
}

/// The field `bmc.address`, and where it is.
#[derive(Debug, Clone)]
struct Address {
    /// One text for all machines of the layer, or one for each machine of a range.
    texts: std::sync::Arc<[String]>,
    at: Range<usize>,
    place: String,
}

impl Layered for Fields {
    fn override_with(&mut self, above: &Self) {
        if above.replaces {
            return self.clone_from(above);
        }
        self.address.override_with(&above.address);
        self.mac.override_with(&above.mac);
        self.protocol.override_with(&above.protocol);
        self.port.override_with(&above.port);
        self.user.override_with(&above.user);
        self.cipher.override_with(&above.cipher);
        self.system.override_with(&above.system);
        self.fingerprint.override_with(&above.fingerprint);
    }
}

impl Fields {
    /// Checks the table of the layer at `place`. `count` is the number of machines if the layer is a range.
    pub(super) fn check(
        checker: &mut Checker<'_>,
        place: &str,
        written: Option<Entry<BmcLayer>>,
        count: Option<usize>,
    ) -> Self {
        let written = match written {
            None => return Self::default(),
            Some(Entry::Removed) => return Self { replaces: true, ..Self::default() },
            Some(Entry::Is(written)) => written,
        };
        let is_of_one_machine = place.starts_with("node.") && count.is_none();
        let read_mac = if is_of_one_machine { mac } else { refuse_shared_mac };
        let place = field(place, "bmc");
        let mac = WithField::read(checker, &place, "mac", written.mac, read_mac);
        let address = written.address.and_then(|written| {
            let at = written.span();
            let place = field(&place, "address");
            let texts = checker.take(at.clone(), &place, addresses(&written.get_ref().0, count))?;
            Some(Address { texts: texts.into(), at, place })
        });
        let mut check = Check { checker, place };
        Self {
            replaces: false,
            address,
            mac,
            protocol: written.protocol,
            port: check.that(written.port, "port", |port| *port > 0, "must be 1 to 65535"),
            user: check.that(
                written.user,
                "user",
                |user| !user.is_empty() && !user.contains(|c: char| c == ':' || c.is_control()),
                "write a user name, without a colon: `bootfabric bmc password` stores the password",
            ),
            cipher: check.that(
                written.cipher,
                "cipher",
                |cipher| CIPHERS.contains(cipher),
                "must be an IPMI cipher suite from 1 to 17; most BMCs have 3 or 17",
            ),
            system: check.that(
                written.system,
                "system",
                |id| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/'),
                "write only the last part of /redfish/v1/Systems/ID",
            ),
            fingerprint: check.that(
                written.fingerprint,
                "fingerprint",
                |text| is_fingerprint(text),
                "write `sha256//` and 44 Base64 digits, as `bootfabric bmc ls` prints them",
            ),
        }
    }

    /// Whether a machine with these fields has a BMC.
    pub(super) fn has_address(&self) -> bool {
        self.address.is_some()
    }
}

fn refuse_shared_mac(_: &str) -> Result<ClientMatch, String> {
    Err("this must be unique to a machine: set it for each one, like `node.n1.bmc.mac`".into())
}

struct Check<'a, 'b> {
    checker: &'a mut Checker<'b>,
    place: String,
}

impl Check<'_, '_> {
    /// Returns the value of the field `name` if it `is_valid`, and else reports `why`.
    fn that<T>(
        &mut self,
        value: Option<Spanned<T>>,
        name: &str,
        is_valid: fn(&T) -> bool,
        why: &str,
    ) -> Option<T> {
        let value = value?;
        let at = value.span();
        let checked = Some(value.into_inner()).filter(is_valid).ok_or_else(|| why.to_owned());
        self.checker.take(at, &field(&self.place, name), checked)
    }
}

/// Whether `text` is a SHA-256 hash in the form of curl's `--pinnedpubkey`.
pub fn is_fingerprint(text: &str) -> bool {
    let digits = text.strip_prefix(FINGERPRINT).and_then(|rest| rest.strip_suffix('='));
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || b"+/".contains(&byte);
    digits.is_some_and(|digits| digits.len() == 43 && digits.bytes().all(is_digit))
}

/// Returns one address for all machines of a layer, or one for each of the `count` machines of a range.
pub(super) fn addresses(written: &[String], count: Option<usize>) -> Result<Vec<String>, String> {
    let is_counted =
        |text: &str| text.split_once('-').is_some_and(|(first, _)| first.trim().parse::<Ipv4Addr>().is_ok());
    match (written, count) {
        ([range], Some(count)) if is_counted(range) => {
            Ok(names::addresses(written, count)?.iter().map(ToString::to_string).collect())
        }
        ([one], _) if !is_counted(one) => host(&one.replace(NAME, "n")).map(|_| vec![one.clone()]),
        (list, Some(count)) if list.len() == count => list.iter().map(|text| host(text)).collect(),
        (list, Some(count)) => Err(format!(
            "{} address(es) for {count} machines: write FIRST-LAST, or a list with one for each",
            list.len()
        )),
        (_, None) => {
            Err("write one address here: FIRST-LAST and lists belong in a range, like [node.\"n[01-32]\"]"
                .into())
        }
    }
}

/// Returns the usual spelling of an IP address or a host name.
fn host(text: &str) -> Result<String, String> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    // Resolvers read other numbers as addresses too: 10.1 is 10.0.0.1, and 010 is 8.
    let is_number = |label: &str| label.starts_with("0x") || label.bytes().all(|byte| byte.is_ascii_digit());
    let name = text.to_ascii_lowercase();
    if name.len() <= 253 && name.split('.').all(is_host_name) && !name.split('.').all(is_number) {
        return Ok(name);
    }
    // A URL may contain a password, so the text is not repeated.
    Err("write only an IP address or a host name, like 10.78.0.1 or {name}-bmc; the port is `bmc.port`"
        .into())
}

/// The names of the machines that share a BMC, by `bmc.system`.
type Systems = BTreeMap<Option<String>, String>;

/// Builds the BMC of each machine from its merged fields, and reports two machines that would share one.
#[derive(Default)]
pub(super) struct Bmcs {
    /// The machines at each address and port. A protocol's default port is `None`, so that IPMI and Redfish at one address
    /// count as one BMC.
    owners: HashMap<(String, Option<u16>), Systems>,
    /// The BMCs that have a `mac`.
    pub(super) devices: Vec<Device>,
}

impl Bmcs {
    /// Returns the BMC of the machine `name`, which has `fields` and the `position` in its range.
    pub(super) fn add(
        &mut self,
        checker: &mut Checker<'_>,
        name: &str,
        position: usize,
        fields: Fields,
    ) -> Option<Bmc> {
        const NO_ADDRESS: &str =
            "the BMC gets its `bmc.address` by DHCP, so that must be an IPv4 address: set it";
        let mac = fields.mac.clone();
        let Some(Address { at, place, .. }) = fields.address.clone() else {
            let WithField { at, field, .. } = mac?;
            return checker.take(at, &field, Err(NO_ADDRESS.into()));
        };
        let bmc = checker.take(at.clone(), &place, self.resolve(name, position, fields))?;
        if let Some(client) = mac {
            let address = bmc.address.parse().map_err(|_| NO_ADDRESS.to_owned());
            let address = checker.take(client.at.clone(), &client.field, address)?;
            self.devices.push(Device {
                name: WithField {
                    value: format!("{name}-bmc"),
                    at: client.at.clone(),
                    field: client.field.clone(),
                },
                address: WithField { value: address, at, field: place },
                client,
                dhcp: Overrides::default(),
            });
        }
        Some(bmc)
    }

    fn resolve(&mut self, name: &str, position: usize, fields: Fields) -> Result<Bmc, String> {
        let Fields { address, protocol, port, user, cipher, system, fingerprint, .. } = fields;
        let texts = address.map_or_default(|address| address.texts);
        let text = texts.get(position).or(texts.first()).map_or("", String::as_str);
        let protocol = protocol.unwrap_or_default();
        let user =
            user.ok_or_else(|| format!("the BMC of `{name}` has no user: set bmc.user, here or in [all]"))?;
        if protocol == Protocol::Ipmi && user.len() > MAX_IPMI_USER {
            return Err(format!(
                "the bmc.user of `{name}` is too long for IPMI: use at most {MAX_IPMI_USER} bytes"
            ));
        }
        let address = host(&text.replace(NAME, name))?;
        let port = port.unwrap_or(protocol.port());
        let bmc = Bmc { address, protocol, port, user, cipher, system, fingerprint };
        let system = bmc.system.clone().filter(|_| protocol == Protocol::Redfish);
        let port = Some(port).filter(|port| *port != protocol.port());
        let systems = self.owners.entry((bmc.address.clone(), port)).or_default();
        // A machine without a Redfish system claims the whole BMC, so it collides with every other machine there.
        let other = match &system {
            Some(_) => systems.get(&system).or(systems.get(&None)).cloned(),
            None => systems.values().next().cloned(),
        };
        systems.insert(system, name.to_owned());
        let Some(other) = other else { return Ok(bmc) };
        let remedy = match protocol {
            Protocol::Redfish => "give each its own address, or its own bmc.system",
            Protocol::Ipmi => {
                "give each its own address. IPMI ignores bmc.system, so a shared BMC needs bmc.protocol = \"redfish\""
            }
        };
        Err(format!("`{other}` and `{name}` have the same BMC, {}: {remedy}", bmc.address))
    }
}

/// Replaces the IPv4 address of each BMC by the IPv6 address that is derived from it, if the `configuration` has no IPv4.
pub(super) fn use_main_addresses(configuration: &mut Configuration) {
    let mut machines = std::mem::take(&mut configuration.list_mut().machines);
    for bmc in machines.values_mut().filter_map(|machine| machine.bmc.as_deref_mut()) {
        if let Ok(number) = bmc.address.parse::<Ipv4Addr>() {
            bmc.address = configuration.main_address(number).to_string();
        }
    }
    configuration.list_mut().machines = machines;
}

impl Configuration {
    /// Returns the BMC of the machine `name`, if it has one.
    pub fn bmc(&self, name: &str) -> Option<&Bmc> {
        self.list.machines.get(name)?.bmc.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::tests::settings;
    use crate::configuration::{explain, one_text};

    const TEXT: &str = "\
all.bmc = {user = 'admin', protocol = 'ipmi'}
group.new.bmc = {protocol = 'redfish', address = '{name}-BMC.example'}
group.none.bmc = false
node.'n[1-3]'.bmc.address = '10.78.0.255-10.78.1.1'
node.n2.bmc = {port = 6230, cipher = 3}
node.n3.bmc = false
node.'m[1-2]'.group = 'new'
node.'x[1-1]'.group = ['new', 'none']
node.'s[1-2]'.bmc.address = ['fd00:0::1', 'b']
node.login.bmc.address = '10.78.0.9'
";

    fn read(text: &str) -> anyhow::Result<Configuration> {
        Configuration::read(&one_text(text), &settings())
    }

    #[test]
    fn addresses_count_up_and_layers_are_merged() {
        let read = read(TEXT).unwrap();
        let of = |name| read.bmc(name).map(|bmc| format!("{} {}", bmc.protocol.name(), bmc.authority()));
        for (name, expected) in [
            ("n1", Some("ipmi 10.78.0.255:623")),
            ("n2", Some("ipmi 10.78.1.0:6230")),
            ("n3", None),
            ("m2", Some("redfish m2-bmc.example:443")),
            ("x1", None),
            ("s1", Some("ipmi [fd00::1]:623")),
            ("s2", Some("ipmi b:623")),
            ("login", Some("ipmi 10.78.0.9:623")),
        ] {
            assert_eq!(of(name).as_deref(), expected, "{name}");
        }
    }

    #[test]
    fn config_show_has_the_address_of_the_machine() {
        for (name, expected) in [("n2", Some("10.78.1.0")), ("m1", Some("m1-BMC.example")), ("n3", None)] {
            let values = explain::explain(&one_text(TEXT), name, &Default::default()).unwrap().unwrap();
            let address = values.iter().find(|value| value.field == "bmc.address");
            assert_eq!(address.and_then(|address| address.value.as_str()), expected, "{name}");
        }
    }

    #[test]
    fn mistakes_have_a_place_and_a_remedy_and_repeat_no_password() {
        for (text, expected) in [
            ("all.bmc.password = 'hunter2'", "all.bmc.password: all nodes can read the configuration"),
            ("all.bmc.user = 'admin:hunter2'", "all.bmc.user: write a user name"),
            ("all.bmc.address = 'https://a:hunter2@b'", "all.bmc.address: write only an IP address"),
            ("all.bmc.address = '10.78.0.010'", "write only an IP address"),
            ("all.bmc.address = '-H'", "write only an IP address"),
            ("all.bmc.address = '10.0.0.1-10.0.0.2'", "belong in a range"),
            ("all.bmc.cipher = 0", "all.bmc.cipher: must be"),
            ("all.bmc.fingerprint = 'AB:CD'", "all.bmc.fingerprint: write `sha256//`"),
            ("all.bmc.protocol = 'lanplus'", "`redfish` or `ipmi`"),
            ("node.n1.bmc.address = 'b'", "node.n1.bmc.address: the BMC of `n1` has no user"),
            ("node.'n[1-3]'.bmc.address = '10.0.0.1-10.0.0.2'", "2 addresses for 3 machines"),
            ("node.'n[1-2]'.bmc = {address = 'b', user = 'u'}", "`n1` and `n2` have the same BMC, b:"),
            (
                "all.bmc = {address = 'b', user = 'u'}\nnode.a = {}\nnode.b.bmc.protocol = 'ipmi'",
                "the same BMC",
            ),
            ("all.bmc = {address = 'b', user = 'u'}\nnode.a = {}\nnode.b.bmc.system = '1'", "the same BMC"),
            (
                "all.bmc = {address = 'b', user = 'u', protocol = 'ipmi'}\nnode.a.bmc.system = '1'\nnode.b.bmc.system = '2'",
                "IPMI ignores bmc.system",
            ),
            ("node.n1.bmc.user = 'u'", "the node has no identifier"),
        ] {
            let problems = read(text).unwrap_err().to_string();
            assert!(problems.contains(expected) && !problems.contains("hunter2"), "{text}: {problems}");
        }
        let blades = "node.'n[1-2]'.bmc = {address = 'b', user = 'u'}\nnode.n1.bmc.system = '1'\nnode.n2.bmc.system = '2'";
        assert_eq!(read(blades).unwrap().bmc("n2").unwrap().system.as_deref(), Some("2"));
    }
}
