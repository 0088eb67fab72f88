//! Parsers for the values of a configuration. Errors say what to write instead.

use std::borrow::Borrow;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use fabric::trust::check_kernel_args;
use ipnet::IpNet;
use linux::interface::parse_cidr;
use linux::mac::Mac;
pub(crate) use model::names::is_host_name;
use pxe::dhcp::config::ClientMatch;
use pxe::dhcp::{ClientKey, Network};
use serde::Deserialize;
use serde::de::{Deserializer, Error, Unexpected, Visitor};

use super::options;

/// Maximum length of a machine's kernel arguments, together with those of its image. The fabric's own take the rest of the
/// 2047 bytes that kernels and iPXE accept.
pub const MAX_KERNEL_ARGS: usize = 1300;
/// Kernel arguments up to this length work with every image, and with nodes of every release.
pub const SHORT_KERNEL_ARGS: usize = 512;
/// Maximum length of the name of a group or a package.
const MAX_NAME: usize = 64;
/// Names of groups that Ansible keeps for itself.
pub const ANSIBLE_GROUPS: [&str; 2] = ["ungrouped", "_meta"];
/// Kernel arguments that the boot script sets.
const OWN_ARGS: [&str; 11] = [
    "initrd",
    "bootfabric.release",
    "bootfabric.epoch",
    "bootfabric.address",
    "bootfabric.ipv4",
    "bootfabric.ipv6",
    "bootfabric.mac",
    "bootfabric.peers",
    "bootfabric.peers6",
    "bootfabric.http-port",
    "bootfabric.swarm-port",
];

/// Checks the name of a group of machines, which other tools use as well.
pub(super) fn group_name(text: &str) -> Result<(), String> {
    let why = "a name for a group: use letters, digits, `_` and `-`";
    plain_name(text, why)?;
    need(text != "all", text, "allowed as a group: it is reserved for all machines")
}

/// Parses a DNS domain.
pub(super) fn domain(text: &str) -> Result<String, String> {
    let is_domain = text.len() <= 253 && text.split('.').all(is_host_name);
    need(is_domain, text, "a domain, like cluster.example").map(|()| text.to_owned())
}

/// Parses the name of a rack.
pub(super) fn rack(text: &str) -> Result<String, String> {
    let why = || {
        format!("`{text}` is not the name of a rack: 1 to 32 letters, digits, dots, hyphens and underscores")
    };
    fabric::swarm::is_rack(text).then(|| text.to_owned()).ok_or_else(why)
}

/// Parses a MAC address.
pub(super) fn mac(text: &str) -> Result<ClientMatch, String> {
    if let Ok(Mac(address)) = text.parse() {
        return Ok(ClientMatch::Hardware(ClientKey::ethernet(address)));
    }
    // InfiniBand addresses have 8 bytes (a GUID) or 20.
    let length = text.split([':', '-']).count();
    if text.contains([':', '-']) && !matches!(length, 6 | 8 | 20) {
        return Err(format!("`{text}` has {length} bytes: a MAC address has 6, like 52:54:00:00:00:01"));
    }
    let why = "is not a MAC address: write all 12 hexadecimal digits, like 52:54:00:00:00:01";
    text.parse().map(ClientMatch::Hardware).map_err(|_| format!("`{text}` {why}"))
}

/// Parses a client identifier: text, or `hex:…`.
pub(super) fn client_id(text: &str) -> Result<ClientMatch, String> {
    let bytes = if text.starts_with("hex:") { options::hex(text)? } else { text.as_bytes().to_vec() };
    if (1..=255).contains(&bytes.len()) {
        Ok(ClientMatch::Id(bytes))
    } else {
        Err("must be 1 to 255 bytes".into())
    }
}

/// Parses a machine's UUID.
pub(super) fn uuid(text: &str) -> Result<ClientMatch, String> {
    text.parse()
        .map(ClientMatch::Machine)
        .map_err(|error: pxe::dhcp::config::BadMachineId| format!("`{text}` is {error}"))
}

/// Parses a subnet, `ADDRESS/PREFIX`.
pub(super) fn network(text: &str) -> Result<Network, String> {
    let cidr = parse_cidr(text).map_err(|_| format!("`{text}` is not a subnet, like 10.77.0.0/22"))?;
    let network = Network::new(cidr.addr(), cidr.prefix_len()).map_err(|error| error.to_string())?;
    if network.address() == cidr.addr() {
        Ok(network)
    } else {
        Err(format!("{text} is not a subnet: {}/{} is", network.address(), network.prefix()))
    }
}

/// Parses a range of host addresses in `network`, `FIRST-LAST`.
pub(super) fn range(text: &str, network: Network) -> Result<(Ipv4Addr, Ipv4Addr), String> {
    let bad = || format!("`{text}` is not a range of addresses, like 10.77.0.16-10.77.0.239");
    let (first, last) = text.split_once('-').ok_or_else(bad)?;
    let first = options::address(first.trim())?;
    let last = options::address(last.trim())?;
    let (low, high) = network.hosts();
    if first > last || first < low || last > high {
        return Err(format!("{first}-{last} is not a range of host addresses from {low} to {high}"));
    }
    Ok((first, last))
}

/// Checks kernel arguments. They are embedded in an iPXE script, where some words have a special meaning.
pub(super) fn kernel_args(text: &str) -> Result<String, String> {
    if let Some(bad) = text.chars().find(|&c| c != ' ' && !c.is_ascii_graphic()) {
        return Err(format!(
            "`{}` is not allowed in kernel arguments: use printable ASCII",
            bad.escape_default()
        ));
    }
    if text.len() > MAX_KERNEL_ARGS {
        return Err(format!("{} bytes is too long; the limit is {MAX_KERNEL_ARGS}", text.len()));
    }
    check_kernel_args(text)?;
    for word in text.split_whitespace() {
        let key = word.split('=').next().unwrap_or(word).replace('_', "-");
        if OWN_ARGS.contains(&key.as_str()) {
            return Err(format!("`{key}` is set by the fabric itself: remove it"));
        }
    }
    Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Defines a string type validated by `check`, whose error includes a suggested fix.
macro_rules! word {
    ($(#[$doc:meta])* $name:ident, $check:expr) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name(pub String);

        impl TryFrom<String> for $name {
            type Error = String;
            fn try_from(text: String) -> Result<Self, String> {
                let check: fn(&str) -> Result<(), String> = $check;
                check(&text).map(|()| Self(text))
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl std::ops::Deref for $name {
            type Target = str;
            fn deref(&self) -> &str {
                &self.0
            }
        }
    };
}

/// Returns the error "`text` is not `why`" unless `is_valid`.
fn need(is_valid: bool, text: &str, why: &str) -> Result<(), String> {
    if is_valid { Ok(()) } else { Err(format!("`{}` is not {why}", text.escape_default())) }
}

/// Checks a name of letters, digits, `_` and `-`. Returns the error "`text` is not `why`" for other characters.
fn plain_name(text: &str, why: &str) -> Result<(), String> {
    need(is_plain(text, usize::MAX, b"_-"), text, why)?;
    if text.len() > MAX_NAME {
        return Err(format!("`{text}` has {} characters: the limit for a name is {MAX_NAME}", text.len()));
    }
    Ok(())
}

/// Whether `text` has 1 to `most` characters, all ASCII letters, digits, or in `others`.
fn is_plain(text: &str, most: usize, others: &[u8]) -> bool {
    (1..=most).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || others.contains(&b))
}

word!(
    /// Text on one line.
    Line,
    |text| need(!text.contains(['\n', '\r', '\0']), text, "one line")
);
word!(
    /// The absolute path of a file in the system.
    FilePath,
    |text| {
        let parts = text.strip_prefix('/').map(|path| path.split('/'));
        let is_path = parts.is_some_and(|mut parts| !parts.any(|part| matches!(part, "" | "." | "..")));
        need(is_path && text.len() < 4096, text, "an absolute path, like /etc/motd")?;
        need(!text.contains(['\n', '\0']), text, "a valid path")?;
        let foreign = ["/proc", "/sys", "/dev"]
            .iter()
            .any(|top| text.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')));
        need(!foreign, text, "a configurable file: the kernel manages everything below /proc, /sys and /dev")
    }
);
word!(
    /// The path of a home directory or a shell: a field of passwd(5).
    AccountPath,
    |text| {
        need(FilePath::try_from(text.to_owned()).is_ok(), text, "an absolute path, like /bin/bash")?;
        need(!text.contains(':'), text, "allowed here: it must not contain a colon")
    }
);
word!(
    /// A field of fstab(5).
    MountWord,
    |text| need(!text.is_empty() && !text.contains(char::is_whitespace), text, "one word")
);
word!(
    /// The name of a user or a group (useradd(8)).
    UserName,
    |text| {
        let begins = text.starts_with(|c: char| c.is_ascii_lowercase() || c == '_');
        let is_name = begins && is_plain(text.trim_end_matches('$'), 32, b"_-.");
        need(is_name, text, "a name: use up to 32 lower-case letters, digits, `_` and `-`, a letter first")
    }
);
word!(
    /// A name of the time zone database.
    TimeZone,
    |text| {
        let is_zone = is_plain(text, 64, b"/_+-") && text.split('/').all(|part| !part.is_empty());
        need(is_zone, text, "a time zone, like Europe/Berlin (`timedatectl list-timezones` lists all)")
    }
);
word!(
    /// The name of a locale (locale(7)).
    Locale,
    |text| {
        let name = text.split(['.', '@']).next().unwrap_or_default();
        let (language, country) = name.split_once('_').unwrap_or((name, "XX"));
        let is_language =
            (2..=3).contains(&language.len()) && language.bytes().all(|b| b.is_ascii_lowercase());
        let is_country = country.len() == 2 && country.bytes().all(|b| b.is_ascii_uppercase());
        let is_locale =
            is_plain(text, 64, b"_.-@") && (["C", "POSIX"].contains(&name) || is_language && is_country);
        need(is_locale, text, "a locale, like en_US.UTF-8 or C.UTF-8")
    }
);
word!(
    /// A key of `may-differ`: something that a machine checks for drift, by the name that `status` shows for it.
    Watched,
    |text| match text.split_once(' ') {
        _ if text.starts_with('/') && (text.contains('*') || text.ends_with('/')) => {
            Err("write the path of a file or a directory, like \"/etc/slurm\"".to_owned())
        }
        _ if text.starts_with('/') => Line::try_from(text.to_owned()).map(drop),
        Some(("unit", unit)) => UnitName::try_from(unit.to_owned()).map(drop),
        Some(("sysctl" | "module" | "swap", _)) => Ok(()),
        Some(("user" | "group", _)) => Err("for an account, name its file, like \"/etc/shadow\"".to_owned()),
        _ => need(false, text, "a path, or a name like \"unit slurmd\" or \"sysctl vm.swappiness\""),
    }
);
word!(
    /// What follows a machine's name in the name of a further interface.
    NameSuffix,
    |text| {
        // A leading digit could produce the name of another machine: `n1` with the suffix `0` is `n10`.
        let is_valid = is_host_name(&format!("n{text}")) && text.starts_with(|c: char| !c.is_ascii_digit());
        need(is_valid, text, "the end of a host name, like \"-ib\"")
    }
);
word!(
    /// The address or the name of a machine.
    Host,
    |text| {
        let is_name = text.len() <= 253 && text.trim_end_matches('.').split('.').all(is_host_name);
        need(is_name || text.parse::<IpAddr>().is_ok(), text, "an address or a name, like 10.77.0.1")
    }
);
word!(
    /// A time server, or `@GROUP`.
    TimeSource,
    |text| match text.strip_prefix('@') {
        Some("all") => Ok(()),
        Some(group) => group_name(group).map(drop),
        None => Host::try_from(text.to_owned()).map(drop),
    }
);
word!(
    /// The name of a kernel parameter (sysctl.d(5)).
    SysctlName,
    |text| {
        let is_name = is_plain(text, 200, b"._/-*") && !text.split(['.', '/']).any(str::is_empty);
        need(is_name, text, "a kernel parameter, like vm.swappiness")
    }
);
word!(
    /// The name of a kernel module.
    ModuleName,
    |text| need(is_plain(text, 64, b"_-"), text, "the name of a kernel module, like br_netfilter")
);
word!(
    /// The name of a network interface, at most 15 bytes (linux/if.h).
    InterfaceName,
    |text| {
        let why = "a name for an interface: use up to 15 letters, digits, `-`, `_` and dots";
        need(is_plain(text, 15, b"-_.") && !text.starts_with('.'), text, why)?;
        need(!["boot", "lo", "all", "default"].contains(&text), text, "allowed here: the name is reserved")
    }
);
word!(
    /// A NIC: `boot` for the boot interface, a PCI address, or a MAC address. Or the name of
    /// another interface.
    PortName,
    |text| {
        // Ethernet, or InfiniBand as a GUID or a whole address.
        let is_address = matches!(text.split(':').count(), 6 | 8 | 20)
            && text.split(':').all(|byte| u8::from_str_radix(byte, 16).is_ok());
        let place = text.strip_prefix("pci:").map(|place| place.split([':', '.']).collect::<Vec<_>>());
        let is_place = place.is_some_and(|parts| {
            parts.iter().map(|part| part.len()).eq([4, 2, 2, 1])
                && parts.iter().all(|part| part.bytes().all(|byte| byte.is_ascii_hexdigit()))
        });
        let is_name = text == "boot" || InterfaceName::try_from(text.to_owned()).is_ok();
        let why = "a NIC: write \"boot\", a PCI address like pci:0000:3b:00.1 (`lspci -D`), or a MAC address";
        need(is_address || is_place || is_name, text, why)
    }
);
word!(
    /// The kernel's name of an offload.
    Offload,
    |text| need(is_plain(text, 31, b"-"), text, "an offload, like rx-gro (`ethtool -k` lists them)")
);
word!(
    /// The name of something to install.
    PackageName,
    |text| plain_name(text, "a name: use letters, digits, `_` and `-`")
);
word!(
    /// A log server that speaks RFC 5424 over TCP (RFC 6587): `tcp:HOST:PORT`.
    Collector,
    |text| {
        let place = text.strip_prefix("tcp:").and_then(|place| place.rsplit_once(':'));
        let is_place = place.is_some_and(|(host, port)| {
            port.parse::<u16>().is_ok_and(|port| port > 0) && Host::try_from(host.to_owned()).is_ok()
        });
        need(is_place, text, "a log server, like tcp:10.77.0.5:514")
    }
);
word!(
    /// A password hash (crypt(5)), or a character that disables password login.
    PasswordHash,
    |text| {
        let is_hash = text.starts_with(['$', '*', '!']) && is_plain(text, 512, b"$./=,*!_-");
        let why = "an encrypted password: `mkpasswd` or `openssl passwd -6` prints one, like $6$…";
        // Do not echo the value: it may be a plaintext password.
        if is_hash { Ok(()) } else { Err(format!("this is not {why}")) }
    }
);

/// An address of an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InterfaceAddress {
    /// The image's network manager uses DHCP.
    Dhcp,
    /// A static address. A network address is combined with the machine's host part.
    Fixed(IpNet),
}

impl TryFrom<String> for InterfaceAddress {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text == "dhcp" {
            return Ok(Self::Dhcp);
        }
        let why = || {
            format!(
                "`{}` is not an address with its network, like 10.80.0.7/22, nor \"dhcp\"",
                text.escape_default()
            )
        };
        text.parse().map(Self::Fixed).map_err(|_| why())
    }
}

/// A route's destination: a network, or `None` for `default`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Destination(pub(crate) Option<IpNet>);

impl TryFrom<String> for Destination {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text == "default" {
            return Ok(Self(None));
        }
        let network = text.parse::<IpNet>().ok().filter(|network| network.trunc() == *network);
        let why = || format!("`{}` is not a network, like 10.9.0.0/16, nor `default`", text.escape_default());
        network.map(|network| Self(Some(network))).ok_or_else(why)
    }
}

/// The address of a router.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) struct Router(pub(crate) IpAddr);

/// Defines a number that must lie in a range.
macro_rules! bounded {
    ($(#[$doc:meta])* $name:ident($inner:ty) = $range:expr, $what:expr) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
        #[serde(try_from = "u32")]
        pub struct $name(pub $inner);

        impl TryFrom<u32> for $name {
            type Error = String;
            fn try_from(number: u32) -> Result<Self, String> {
                let range: std::ops::RangeInclusive<$inner> = $range;
                let right = <$inner>::try_from(number).ok().filter(|number| range.contains(number));
                right.map(Self).ok_or_else(|| format!("{number} is not {}", $what))
            }
        }
    };
}

bounded!(
    /// A VLAN ID (IEEE 802.1Q).
    VlanId(u16) = 1..=4094,
    "a VLAN ID: use 1 to 4094"
);
bounded!(
    /// The MTU in bytes. IPv4 needs 576, and jumbo frames end below 10,000.
    Mtu(u32) = 576..=65_535,
    "an MTU: use 576 to 65535 bytes"
);

bounded!(
    /// The metric of a route. The kernel prefers the lowest.
    Metric(u32) = 1..=u32::MAX,
    "a metric: use 1 or more, or remove the field"
);
bounded!(
    /// How long a health check may run, in seconds.
    HealthTimeout(u32) = 1..=86_400,
    "a timeout: use 1 to 86400 seconds"
);

/// The full name of a unit of systemd (systemd.unit(5)).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct UnitName(pub(crate) String);

impl Borrow<str> for UnitName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for UnitName {
    type Error = String;

    /// Adds `.service` to a name without type, as `systemctl` does.
    fn try_from(text: String) -> Result<Self, String> {
        const TYPES: [&str; 9] =
            ["service", "socket", "timer", "mount", "automount", "swap", "target", "path", "slice"];
        need(is_plain(&text, 200, b":-_.\\@") && !text.starts_with('.'), &text, "the name of a unit")?;
        let has_type = text.rsplit_once('.').is_some_and(|(_, kind)| TYPES.contains(&kind));
        Ok(Self(if has_type { text } else { format!("{text}.service") }))
    }
}

/// The permissions of a file, written in octal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileMode(pub(crate) u32);

impl<'de> Deserialize<'de> for FileMode {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Reader;
        impl Visitor<'_> for Reader {
            type Value = FileMode;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("permissions as an octal string, like \"0644\"")
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<FileMode, E> {
                let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o7777);
                mode.map(FileMode).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
            }
        }
        from.deserialize_any(Reader)
    }
}

/// Returns the one of the `known` names that differs from `name` by one typing error, or only in case.
pub fn misspelt<'a>(name: &str, mut known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    known.find(|known| {
        known.len().abs_diff(name.len()) <= 1
            && (known.eq_ignore_ascii_case(name) || strsim::osa_distance(known, name) <= 1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_a_long_name_has_its_length() {
        assert_eq!(group_name(&"g".repeat(64)), Ok(()));
        let why = group_name(&"g".repeat(65)).unwrap_err();
        assert!(why.ends_with("has 65 characters: the limit for a name is 64"), "{why}");
        assert!(group_name("a b").unwrap_err().contains("use letters"));
    }
}
