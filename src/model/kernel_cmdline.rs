//! Parses and checks the kernel command line, and formats the arguments for a machine's address families and first peers.
//!
//! Owns the `bootfabric.*` keys (`docs/02-images/10-kernel-arguments.md`). A wrong value is an error here; a missing one is an
//! error of the boot phase that needs it. No argument may ever set the trust root, because nothing authenticates the line.
//!
//! The "first peers" are the nodes that a booting machine contacts first. The "epoch" grows as operators sign heads.

pub mod disk;
pub mod installed;
pub mod root;
pub mod sealed;
pub mod unknown;
pub mod value;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::str::FromStr;

use fabric::id::ObjectId;
use fabric::trust::RootMode;
use ipnet::Ipv4Net;
use linux::mac::Mac;
pub use linux::module_index::rules::parameters as words;

use crate::disk_name::DiskName;
use crate::families::{Families, Prefix, number_in};
use crate::identity::KeepIdentity;
use crate::limits::Limits;
pub use crate::line_end::{appendable, check_quotes};
use crate::line_end::{check_end, is_end_marker};
use disk::{DiskOptions, DiskRoot, uuid};
use root::{RootOptions, RootSize, Seed};
use value::{ValueError, address, gateway, mac, node_name};

/// Longest line that is read. x86 kernels accept 2048 bytes, others up to 4096.
pub const MAX_LINE: usize = 16 * 1024;

/// The start of every kernel command line. The image's own arguments follow and take precedence.
///
/// `panic`: reboots the machine 30 s after a kernel panic, which includes the death of PID 1: long enough to read the
/// console. `rootfstype`: by default the kernel unpacks the first stage into a tmpfs, which is limited to half of the
/// memory, and skips the files that do not fit.
pub const ALWAYS: &str = "panic=30 rootfstype=ramfs";

/// Most peers that are read: the first ones only serve to find the others.
const MAX_PEERS: usize = 16;

/// Most phases that are read from `bootfabric.break`. The first stage has fewer.
const MAX_BREAKS: usize = 32;

/// Default port of the HTTP service of all nodes.
const HTTP_PORT: u16 = 80;

/// Default port of the swarm.
const SWARM_PORT: u16 = 7744;

/// The parsed kernel command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KernelCmdline {
    /// `bootfabric.release`: the signed release to boot.
    pub release: Option<ObjectId>,
    /// `bootfabric.epoch`: the [epoch](fabric::heads::Heads::epoch) of the signed heads when the machine booted.
    pub epoch: u64,
    /// `bootfabric.address`: address and prefix of this machine.
    pub address: Option<Ipv4Net>,
    /// `bootfabric.ipv6`: the prefix of its IPv6 address.
    pub ipv6: Option<Prefix>,
    /// `bootfabric.ipv4`: whether it has IPv4 beside that.
    pub ipv4: bool,
    /// `bootfabric.gateway`: the default router.
    pub gateway: Option<Ipv4Addr>,
    /// `bootfabric.mac`: the interface that the firmware booted over.
    pub mac: Option<Mac>,
    /// `bootfabric.vlan`: the tag of the boot network on that interface.
    pub vlan: Option<u16>,
    /// `bootfabric.peers`: first peers, best first.
    pub peers: Vec<Ipv4Addr>,
    /// `bootfabric.peers6`: first peers with IPv6 addresses. A first stage without IPv6 would refuse them in `peers`.
    pub peers6: Vec<Ipv6Addr>,
    /// `bootfabric.swarm-port`.
    pub swarm_port: u16,
    /// `bootfabric.http-port`.
    pub http_port: u16,
    /// `bootfabric.upload-limit`, `bootfabric.max-connections`, `bootfabric.max-downloads`.
    pub limits: Limits,
    /// `bootfabric.root`, `bootfabric.root-size`, `bootfabric.zram`, `bootfabric.seed`: the root in memory.
    pub root: RootOptions,
    /// `bootfabric.root=disk`, `bootfabric.disk`, `bootfabric.disk-wipe`, `bootfabric.installed-root`, `bootfabric.store`.
    pub disk: DiskOptions,
    /// `bootfabric.keep-identity`: when the node's key comes from the TPM or a UEFI variable.
    pub keep_identity: KeepIdentity,
    /// `bootfabric.break`: phases before which a shell is opened.
    pub breaks: Vec<String>,
    /// `bootfabric.name`: the node's name.
    pub name: Option<String>,
    /// `bootfabric.rack`: the name of the machine's rack; empty if unknown.
    pub rack: String,
    /// `bootfabric.events`: the device for events.
    pub events: Option<PathBuf>,
    /// `bootfabric.shell`: whether a failure opens a shell.
    pub shell: bool,
    /// `bootfabric.hash`: whether the whole root is hashed before init starts; `None` if only a reused disk store needs it.
    pub hash: Option<bool>,
    /// `bootfabric.lazy`: whether init starts before the root is complete; `None` if that saves time.
    pub lazy: Option<bool>,
    /// `bootfabric.root-cache`: how much of the root the machine keeps, if not all.
    pub root_cache: Option<RootSize>,
    /// `init`: the root's own init, if not the usual one.
    pub init: Option<PathBuf>,
}

impl Default for KernelCmdline {
    fn default() -> Self {
        Self {
            release: None,
            epoch: 0,
            address: None,
            ipv6: None,
            ipv4: true,
            gateway: None,
            mac: None,
            vlan: None,
            peers: Vec::new(),
            peers6: Vec::new(),
            swarm_port: SWARM_PORT,
            http_port: HTTP_PORT,
            limits: Limits::default(),
            root: RootOptions::default(),
            disk: DiskOptions::default(),
            keep_identity: KeepIdentity::default(),
            breaks: Vec::new(),
            name: None,
            rack: String::new(),
            events: None,
            shell: false,
            hash: None,
            lazy: None,
            root_cache: None,
            init: None,
        }
    }
}

impl KernelCmdline {
    /// Returns the kinds of addresses that the machine has.
    pub fn families(&self) -> Families {
        Families::new(self.ipv6, self.ipv4)
    }

    /// Returns the first peers that the machine can reach, best first.
    pub fn first_peers(&self) -> Vec<IpAddr> {
        let ipv4 = self.peers.iter().copied().filter(|_| self.families().has_ipv4()).map(IpAddr::V4);
        ipv4.chain(self.peers6.iter().copied().map(IpAddr::V6)).collect()
    }

    /// Names the argument, if any, that makes init wait until the whole root is downloaded.
    pub fn needs_whole_root(&self) -> Option<&'static str> {
        let reasons = [
            (self.lazy == Some(false), "`bootfabric.lazy=no`"),
            (self.hash == Some(true), "`bootfabric.hash=yes`"),
            (self.disk.root.is_some() || self.disk.name.is_some(), "a disk"),
            (
                self.root.mode.is_some_and(|mode| mode != RootMode::Overlay),
                "another root mode than `overlay`",
            ),
        ];
        reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }
}

/// The result of parsing: values, errors, unknown keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parsed {
    /// The correct values.
    pub line: KernelCmdline,
    /// The wrong values.
    pub errors: Vec<LineError>,
    /// Unknown `bootfabric.*` keys.
    pub unknown: Vec<String>,
}

/// A wrong value on the kernel command line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{key}={value}` on the kernel command line")]
pub struct LineError {
    key: String,
    value: String,
    #[source]
    cause: ValueError,
}

impl Parsed {
    /// Parses a line. If a key is repeated, the last value wins, as in the kernel. Of epochs the highest does.
    pub fn read(text: &str) -> Self {
        let mut parsed = Self::default();
        for Parameter { key, value } in parameters(text) {
            if let Err(cause) = parsed.take(&key, value.as_deref()) {
                parsed.errors.push(LineError { key, value: shorten(value.as_deref().unwrap_or("")), cause });
            }
        }
        parsed
    }

    fn take(&mut self, key: &str, value: Option<&str>) -> Result<(), ValueError> {
        let line = &mut self.line;
        if key == "init" {
            line.init = Some(absolute(value)?);
            return Ok(());
        }
        let Some(name) = key.strip_prefix("bootfabric.") else { return Ok(()) };
        match name.replace('_', "-").as_str() {
            "release" => line.release = Some(required(value)?.parse().map_err(|_| ValueError::Release)?),
            "epoch" => line.epoch = line.epoch.max(required(value)?.parse().map_err(|_| ValueError::Count)?),
            "address" => line.address = Some(address(required(value)?)?),
            "ipv6" => line.ipv6 = Some(required(value)?.parse().map_err(|_| ValueError::Prefix)?),
            "ipv4" => line.ipv4 = flag(value)?,
            "gateway" => line.gateway = gateway(required(value)?)?,
            "mac" => line.mac = Some(mac(required(value)?)?),
            "vlan" => {
                let id = required(value)?.parse().ok().filter(|id| (1..=4094).contains(id));
                line.vlan = Some(id.ok_or(ValueError::Vlan)?);
            }
            "peers" => line.peers = peers(required(value)?).map_err(|_| ValueError::Peers)?,
            "peers6" => line.peers6 = peers(required(value)?).map_err(|_| ValueError::Peers6)?,
            "swarm-port" => line.swarm_port = port(required(value)?)?,
            "http-port" => line.http_port = port(required(value)?)?,
            "upload-limit" => {
                line.limits.upload_limit = Some(required(value)?.parse().map_err(|_| ValueError::Rate)?);
            }
            "max-connections" => line.limits.max_connections = Some(count(required(value)?)?),
            "max-downloads" => line.limits.max_downloads = Some(count(required(value)?)?),
            "disk" => {
                let name = required(value)?;
                line.disk.name = Some(name.parse::<DiskName>().map_err(|_| ValueError::Disk)?.to_string());
            }
            "installed-root" => {
                let name = required(value)?.parse::<DiskName>().map_err(|_| ValueError::Disk)?;
                line.disk.installed_root = Some(name.to_string());
            }
            "disk-wipe" => line.disk.wipe = flag(value)?,
            "store" => line.disk.store = Some(uuid(required(value)?)?),
            "root" | "ramdisk-type" => {
                line.disk.root = DiskRoot::read(required(value)?)?;
                if line.disk.root.is_some() {
                    // The agent reads this mode as: do not unpack into memory.
                    line.root.mode = Some(RootMode::Overlay);
                    return Ok(());
                }
                line.root.mode = Some(required(value)?.parse().map_err(|_| ValueError::Root)?);
            }
            "root-size" | "ramdisk-size" => line.root.size = Some(required(value)?.parse()?),
            "zram" => line.root.compression = Some(required(value)?.parse()?),
            "seed" => line.root.seed = required(value)?.parse()?,
            "keep-image" => line.root.seed = if flag(value)? { Seed::All } else { Seed::None },
            "keep-identity" => {
                line.keep_identity = KeepIdentity::from_word(required(value)?).ok_or(ValueError::Keep)?;
            }
            // Known keys that other code reads from the line itself.
            "unpacked" | "sealed" | "not-enrolled" => {}
            "break" => line.breaks = breaks(required(value)?),
            "name" => line.name = Some(node_name(required(value)?)?),
            "rack" => {
                let name = Some(required(value)?).filter(|name| fabric::swarm::is_rack(name));
                line.rack = name.ok_or(ValueError::Rack)?.to_owned();
            }
            "events" => line.events = Some(device(value)?),
            "shell" => line.shell = flag(value)?,
            "hash" => line.hash = Some(flag(value)?),
            "lazy" if value == Some("auto") => line.lazy = None,
            "lazy" => line.lazy = Some(flag(value).map_err(|_| ValueError::Lazy)?),
            "root-cache" => line.root_cache = Some(required(value)?.parse()?),
            _ => self.unknown.push(shorten(key)),
        }
        Ok(())
    }
}

/// Returns the arguments that give a machine these `families` and first `peers`.
///
/// A machine that has IPv4 gets the IPv4 addresses of its peers, even if it has booted over IPv6.
pub fn network_arguments(families: Families, peers: &[IpAddr]) -> String {
    let listed = |peer: &IpAddr| if families.has_ipv4() { number_in(*peer).into() } else { *peer };
    let peers: Vec<_> = peers.iter().map(|peer| listed(peer).to_string()).collect();
    let peers = peers.join(",");
    match families {
        Families::Ipv4 => format!("bootfabric.peers={peers}"),
        Families::Both(prefix) => format!("bootfabric.peers={peers} bootfabric.ipv6={prefix}"),
        Families::Ipv6(prefix) => {
            format!("bootfabric.peers6={peers} bootfabric.ipv6={prefix} bootfabric.ipv4=no")
        }
    }
}

/// Checks arguments that an operator adds to the kernel command line: a mistake would stop every machine that gets it.
///
/// # Errors
/// Why no other arguments can follow them, or the first wrong value or unknown `bootfabric.*` key.
pub fn check(text: &str) -> Result<(), String> {
    check_end(text)?;
    check_values(text)
}

/// Finds the first wrong value, unknown `bootfabric.*` key, or pair of keys that contradict each other.
pub fn check_values(text: &str) -> Result<(), String> {
    let Parsed { line, errors, unknown } = Parsed::read(text);
    let mut disks = parameters(text).filter(|parameter| parameter.key == "bootfabric.disk");
    if let Some(first) = disks.next()
        && disks.any(|other| other.value != first.value)
    {
        return Err(
            "`bootfabric.disk` names two disks, and a system is installed on only one: remove the other. \
                    For a mirror, name a volume of a RAID controller"
                .to_owned(),
        );
    }
    if let Some(other) = line.needs_whole_root().filter(|_| line.root_cache.is_some()) {
        return Err(format!("`bootfabric.root-cache` has no effect with {other}: remove one of them"));
    }
    match (errors.first(), unknown.first()) {
        (Some(LineError { key, value, cause }), _) => Err(format!("`{key}={value}`: {cause}")),
        (None, Some(key)) => {
            Err(format!("`{key}` is unknown: docs/02-images/10-kernel-arguments.md lists all keys"))
        }
        (None, None) => Ok(()),
    }
}

/// Returns the parameters for module `name` on the line, in the kernel's form: `a=1 b`.
/// `_` and `-` in names are the same.
pub fn module_parameters(text: &str, name: &str) -> String {
    let canonical = |text: &str| text.replace('-', "_");
    let mut options = Vec::new();
    for Parameter { key, value } in parameters(text) {
        if let Some((module, option)) = key.split_once('.')
            && canonical(module) == canonical(name)
        {
            options.push(match value {
                Some(value) if value.contains(' ') => format!("{option}=\"{value}\""),
                Some(value) => format!("{option}={value}"),
                None => option.to_owned(),
            });
        }
    }
    options.join(" ")
}

/// Returns the values that the line gives to `key`, in order.
pub fn values(text: &str, key: &str) -> impl Iterator<Item = String> {
    parameters(text).filter(move |word| word.key == key).filter_map(|word| word.value)
}

/// Whether the line gives `key` a value.
pub fn sets(text: &str, key: &str) -> bool {
    values(text, key).next().is_some()
}

/// Returns the program that `init=` names in the line `text`.
pub fn init_of(text: &str) -> Option<String> {
    Parsed::read(text).line.init.map(|init| init.to_string_lossy().into_owned())
}

/// A word of the line: `key` or `key=value`.
#[derive(Debug, PartialEq, Eq)]
struct Parameter {
    key: String,
    value: Option<String>,
}

/// Splits a line like the kernel (`next_arg` in lib/cmdline.c): at white space outside double quotes, then at the first
/// `=`. Quotes may enclose the value or the whole word. Words after `--` are for init.
fn parameters(text: &str) -> impl Iterator<Item = Parameter> {
    let text = text.get(..text.floor_char_boundary(MAX_LINE)).unwrap_or("");
    words(text).take_while(|word| !is_end_marker(word)).map(|word| {
        let (key, value) = match word.split_once('=') {
            Some((key, value)) => (key, Some(value)),
            None => (word, None),
        };
        Parameter { key: unquote(key), value: value.map(unquote) }
    })
}

fn unquote(text: &str) -> String {
    text.replace('"', "")
}

fn required(value: Option<&str>) -> Result<&str, ValueError> {
    value.filter(|value| !value.is_empty()).ok_or(ValueError::Empty)
}

fn flag(value: Option<&str>) -> Result<bool, ValueError> {
    match value {
        None | Some("yes" | "1" | "on" | "true") => Ok(true),
        Some("no" | "0" | "off" | "false") => Ok(false),
        Some(_) => Err(ValueError::Flag),
    }
}

fn port(value: &str) -> Result<u16, ValueError> {
    value.parse().ok().filter(|port| *port != 0).ok_or(ValueError::Port)
}

fn count(value: &str) -> Result<u32, ValueError> {
    value.parse().ok().filter(|count| *count != 0).ok_or(ValueError::Count)
}

fn peers<A: FromStr>(value: &str) -> Result<Vec<A>, A::Err> {
    value.split(',').filter(|peer| !peer.is_empty()).take(MAX_PEERS).map(str::parse).collect()
}

fn breaks(value: &str) -> Vec<String> {
    value.split(',').filter(|phase| !phase.is_empty()).take(MAX_BREAKS).map(str::to_owned).collect()
}

fn absolute(value: Option<&str>) -> Result<PathBuf, ValueError> {
    let path = PathBuf::from(required(value)?);
    let plain = path.is_absolute() && !path.components().any(|part| part == std::path::Component::ParentDir);
    if plain { Ok(path) } else { Err(ValueError::Path) }
}

fn device(value: Option<&str>) -> Result<PathBuf, ValueError> {
    absolute(value).ok().filter(|path| path.starts_with("/dev")).ok_or(ValueError::Device)
}

/// Shortens a value for the console, and removes control characters.
fn shorten(text: &str) -> String {
    /// Longest value that is shown.
    const SHOWN: usize = 80;
    let mut shown: String = text.chars().filter(|c| !c.is_control()).take(SHOWN).collect();
    if text.chars().count() > SHOWN {
        shown.push('…');
    }
    shown
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::root::{Compression, RootSize};
    use super::*;

    #[test]
    fn the_line_of_a_boot_script_is_parsed() {
        let id = "ab".repeat(32);
        let parsed = Parsed::read(&format!(
            "initrd=first-stage quiet bootfabric.release={id} bootfabric.address=10.77.0.23/24 \
             bootfabric.mac=52-54-00-12-34-56 bootfabric.peers=10.77.0.1,10.77.0.9 bootfabric.http_port=8080 \
             bootfabric.name=rack1-a bootfabric.rack=r1 bootfabric.events=/dev/ttyS1 bootfabric.shell bootfabric.hash=no\n"
        ));
        assert_eq!(parsed.errors, []);
        assert!(parsed.unknown.is_empty());
        let line = parsed.line;
        assert_eq!(line.release.unwrap().to_string(), id);
        assert_eq!(line.address.unwrap().to_string(), "10.77.0.23/24");
        assert_eq!(line.mac.unwrap().to_string(), "52:54:00:12:34:56");
        assert_eq!(line.peers, [Ipv4Addr::new(10, 77, 0, 1), Ipv4Addr::new(10, 77, 0, 9)]);
        assert_eq!((line.http_port, line.swarm_port), (8080, 7744));
        assert_eq!((line.name.unwrap().as_str(), line.rack.as_str()), ("rack1-a", "r1"));
        assert_eq!(line.events.unwrap(), PathBuf::from("/dev/ttyS1"));
        assert!(line.shell);
        assert_eq!(line.hash, Some(false));
    }

    #[test]
    fn a_gateway_is_the_address_of_a_machine_or_none() {
        let read = |value: &str| Parsed::read(&format!("bootfabric.gateway={value}"));
        assert_eq!(read("10.77.0.1").line.gateway, Some(Ipv4Addr::new(10, 77, 0, 1)));
        assert_eq!(read("10.77.0.1 bootfabric.gateway=0.0.0.0"), Parsed::default());
        for value in ["", "10.77.0.1/24", "10.77.0.1,10.77.0.2", "127.0.0.1", "224.0.0.1", "0.0.0.1", "::1"] {
            let parsed = read(value);
            assert_eq!((parsed.errors.len(), parsed.line.gateway), (1, None), "{value}");
        }
    }

    #[test]
    fn the_last_word_about_a_lazy_root_counts() {
        let lazy = |words: &str| Parsed::read(&format!("bootfabric.lazy=no bootfabric.{words}")).line.lazy;
        assert_eq!(["lazy", "lazy=auto", "lazy=off"].map(lazy), [Some(true), None, Some(false)]);
        assert_eq!(Parsed::read("bootfabric.root_cache=2G").line.root_cache, Some(RootSize::Bytes(2 << 30)));
        assert!(check("bootfabric.lazy=soon").unwrap_err().contains("auto"));
        assert!(check("bootfabric.root-cache=512").is_err());
        assert_eq!(check("bootfabric.root-cache=1G bootfabric.root=overlay bootfabric.hash=no"), Ok(()));
        for other in ["lazy=no", "hash", "root=zram", "root=disk", "disk=/dev/sda"] {
            let error = check(&format!("bootfabric.root-cache=1G bootfabric.{other}")).unwrap_err();
            assert!(error.contains("has no effect"), "{error}");
        }
    }

    #[test]
    fn limits_are_parsed() {
        let parsed = Parsed::read(
            "bootfabric.upload-limit=400mbit bootfabric.max_connections=64 bootfabric.max-downloads=8",
        );
        assert_eq!(parsed.errors, []);
        let upload_limit = "50MB".parse().ok();
        let limits = Limits { upload_limit, max_connections: Some(64), max_downloads: Some(8) };
        assert_eq!(parsed.line.limits, limits);
        let wrong = "bootfabric.upload-limit=fast bootfabric.max-connections=0 bootfabric.max-downloads=-1";
        let parsed = Parsed::read(wrong);
        assert_eq!((parsed.errors.len(), parsed.line.limits), (3, Limits::default()));
    }

    #[test]
    fn root_options_have_familiar_names_too() {
        let ours = "bootfabric.root=zram bootfabric.root-size=40% bootfabric.seed=none bootfabric.zram=lz4";
        let familiar = "bootfabric.ramdisk_type=zram bootfabric.ramdisk_size=40% bootfabric.keep_image=no bootfabric.zram=lz4";
        let expected = RootOptions {
            mode: Some(RootMode::Zram),
            size: Some(RootSize::Percent(40)),
            compression: Some(Compression::Lz4),
            seed: Seed::None,
        };
        for line in [ours, familiar] {
            let parsed = Parsed::read(line);
            assert_eq!(
                (parsed.line.root, parsed.errors, parsed.unknown),
                (expected, vec![], vec![]),
                "{line}"
            );
        }
        let wrong = Parsed::read(
            "bootfabric.root=nfs bootfabric.root-size=big bootfabric.seed=some bootfabric.zram=rar",
        );
        assert_eq!((wrong.errors.len(), wrong.line.root), (4, RootOptions::default()));
        let parsed = Parsed::read("bootfabric.break=mount,hand-over bootfabric.unpacked=190");
        assert_eq!(parsed.line.breaks, ["mount", "hand-over"]);
        assert!(parsed.unknown.is_empty());
    }

    #[test]
    fn disks_are_parsed_and_other_names_refused() {
        let parsed = Parsed::read("bootfabric.root=disk bootfabric.disk=serial:S4 bootfabric.disk_wipe=yes");
        assert_eq!((parsed.errors, parsed.unknown), (vec![], vec![]));
        let expected = DiskOptions {
            root: Some(DiskRoot::Install),
            name: Some("serial:S4".into()),
            wipe: true,
            installed_root: None,
            store: None,
        };
        assert_eq!(parsed.line.disk, expected);
        let later = Parsed::read("bootfabric.root=disk bootfabric.root=zram");
        assert_eq!((later.line.disk.root, later.line.root.mode), (None, Some(RootMode::Zram)));
        let wrong = "bootfabric.disk=vda bootfabric.root=disk:vda1 bootfabric.store=/dev/vda3 bootfabric.disk-wipe=all";
        assert_eq!(Parsed::read(wrong).errors.len(), 4);
    }

    #[test]
    fn the_last_duplicate_key_wins_and_init_arguments_are_ignored() {
        let parsed = Parsed::read("bootfabric.name=a bootfabric.name=b -- bootfabric.name=c");
        assert_eq!(parsed.line.name.unwrap().as_str(), "b");
    }

    #[test]
    fn quotes_enclose_spaces() {
        let words: Vec<_> = parameters(r#"a="b c" "d=e f" g" "h "#).collect();
        let word =
            |key: &str, value: Option<&str>| Parameter { key: key.into(), value: value.map(str::to_owned) };
        assert_eq!(words, [word("a", Some("b c")), word("d", Some("e f")), word("g h", None)]);
    }

    #[test]
    fn wrong_values_and_unknown_keys_are_reported() {
        let parsed = Parsed::read(
            "bootfabric.adress=1 bootfabric.http-port=0 bootfabric.hash=maybe bootfabric.release",
        );
        assert_eq!(parsed.unknown, ["bootfabric.adress"]);
        let texts: Vec<_> = parsed.errors.iter().map(ToString::to_string).collect();
        assert_eq!(
            texts,
            [
                "`bootfabric.http-port=0` on the kernel command line",
                "`bootfabric.hash=maybe` on the kernel command line",
                "`bootfabric.release=` on the kernel command line"
            ]
        );
    }

    #[test]
    fn the_event_device_is_a_device() {
        for value in ["/etc/passwd", "/dev/../etc/passwd", "ttyS1", "/devil"] {
            let parsed = Parsed::read(&format!("bootfabric.events={value}"));
            assert_eq!(parsed.errors.len(), 1, "{value}");
            assert_eq!(parsed.line.events, None, "{value}");
        }
    }

    #[test]
    fn module_parameters_are_found_under_either_spelling() {
        let line = "virtio-net.napi_tx=0 virtio_net.x bootfabric.name=a other.y=1 virtio_net.z=\"1 2\"";
        assert_eq!(module_parameters(line, "virtio_net"), "napi_tx=0 x z=\"1 2\"");
        assert_eq!(module_parameters(line, "none"), "");
    }

    #[test]
    fn arguments_that_would_hide_later_ones_are_refused_or_left_out() {
        for (text, why, kept) in [
            ("quiet -- single", "`--`", "quiet"),
            ("quiet \"--\" single", "`--`", "quiet"),
            ("a=\"1 2\" acpi_osi=\"Windows 2020 b", "`acpi_osi=\"Windows 2020 b`", "a=\"1 2\""),
        ] {
            assert!(check(text).unwrap_err().contains(why), "{text}");
            assert_eq!(appendable(text), kept);
        }
        let fine = "a=\"1 -- 2\" --b c=-- d='";
        assert_eq!((check(fine), appendable(fine).as_str()), (Ok(()), fine));
    }

    proptest! {
        #[test]
        fn the_fabric_s_arguments_are_read_behind_any_others(text in "(--|[ \"a=])*") {
            let rack = |text: &str| Parsed::read(&format!("{text} bootfabric.rack=r1")).line.rack;
            prop_assert_eq!(rack(&appendable(&text)), "r1");
            prop_assert_eq!(check_end(&text).is_ok(), rack(&text) == "r1");
        }

        #[test]
        fn any_line_is_parsed(text in "\\PC*") {
            let parsed = Parsed::read(&text);
            for error in parsed.errors {
                prop_assert!(error.to_string().chars().count() < 250);
            }
        }

        #[test]
        fn a_value_is_taken_or_reported_and_spoils_no_other(
            key in "(release|address|gateway|mac|vlan|peers|name|events|hash|http-port|upload-limit|max-downloads)",
            value in "[!#-~]{0,100}|[1-9]{1,4}|[a-z]{1,8}",
        ) {
            let parsed = Parsed::read(&format!("bootfabric.{key}={value} bootfabric.rack=r1"));
            let others = Parsed::read("bootfabric.rack=r1").line;
            prop_assert_eq!((parsed.line.rack.as_str(), parsed.unknown.len()), ("r1", 0));
            match parsed.errors.as_slice() {
                // An empty gateway or list of peers is the default.
                [] => prop_assert!(parsed.line != others || ["gateway", "peers"].contains(&key.as_str())),
                [error] => prop_assert_eq!((&error.key, parsed.line), (&format!("bootfabric.{key}"), others)),
                several => prop_assert!(false, "{several:?}"),
            }
        }
    }

    #[test]
    fn an_operators_wrong_arguments_are_refused_before_a_machine_gets_them() {
        assert_eq!(check("console=ttyS0 quiet bootfabric.root=zram bootfabric.hash=yes"), Ok(()));
        assert!(check("bootfabric.root=nfs").unwrap_err().starts_with("`bootfabric.root=nfs`: "));
        assert!(check("quiet bootfabric.foo=1").unwrap_err().contains("`bootfabric.foo` is unknown"));
    }
}
