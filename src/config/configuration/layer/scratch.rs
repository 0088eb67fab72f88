//! The entries of `scratch`: filesystems and swap on a machine's own disks.
//!
//! An entry names its disks, or selects them by a *rule* such as `nvme`. A *volume* is an entry with all layers merged.
//! An entry's *fault* is the reason why it cannot be used.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU8;
use std::path::Path;

use model::disk_name::DiskName;
use serde::{Deserialize, Serialize};

use super::directories::Directory;
use super::{Entry, Shorthand, SystemLayer};
use crate::configuration::file::{OneOrMany, field};
use crate::configuration::words::{FileMode, FilePath, MountWord};

/// Number of hexadecimal digits in an `EraseCode`.
pub const CODE_DIGITS: usize = 12;
/// Longest name of an entry. With its prefix it must fit into the name of a partition.
const MAX_NAME: usize = 24;
/// Default mode of the filesystem's top directory: like `/tmp`.
const MODE: u32 = 0o1777;
/// The parent of the default mount points of entries with `directories`. SELinux's policies relabel nothing below it.
const HIDDEN: &str = "/mnt/bootfabric";
/// Default mode of the top directory of a filesystem at such a default mount point.
const HIDDEN_MODE: u32 = 0o700;
/// Directories whose files the system needs. An empty filesystem must not hide them.
const NEEDED: [&str; 8] = ["/boot", "/root", "/usr", "/usr/bin", "/usr/lib", "/usr/sbin", "/var", "/var/lib"];
/// Directories that an empty filesystem must not hide, including everything below them.
const NEEDED_TREES: [&str; 6] = ["/bin", "/etc", "/lib", "/lib64", "/run", "/sbin"];

/// Directories that usually hold persistent data.
const LASTING: [&str; 3] = ["/home", "/srv", "/var/lib"];

/// An entry as it is written in one layer.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Scratch {
    pub(super) disks: Option<Disks>,
    pub(super) count: Option<NonZeroU8>,
    #[serde(rename = "type")]
    pub(super) kind: Option<Kind>,
    pub(super) mount: Option<Point>,
    pub(super) directories: Option<OneOrMany<Directory>>,
    pub(super) options: Option<MountWord>,
    pub(super) mode: Option<FileMode>,
    pub(super) keep: Option<bool>,
    pub(super) erase: Option<OneOrMany<EraseCode>>,
}

impl Shorthand for Scratch {
    const FORM: &'static str =
        "an entry with a name, like scratch.local = {disks = \"nvme\", mount = \"/scratch\"}";
}

/// The name of an entry. The partition names on its disks contain it, so it identifies data that is kept across reboots.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct ScratchName(pub(crate) String);

impl TryFrom<String> for ScratchName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if is_plain && (1..=MAX_NAME).contains(&text.len()) {
            return Ok(Self(text));
        }
        Err(format!(
            "`{}` is not a name: use up to {MAX_NAME} letters, digits, `-` and `_`; the mount point goes into `mount`",
            text.escape_default()
        ))
    }
}

/// The disks of an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "OneOrMany<String>", into = "Vec<String>")]
pub enum Disks {
    /// Exactly these, by names that are the same at every boot.
    Named(Vec<DiskName>),
    /// The free built-in disks of a kind.
    Rule(Rule),
}

/// A kind of disks. Narrower rules sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// NVMe disks.
    Nvme,
    /// Disks that do not rotate, NVMe included.
    Ssd,
    /// Disks that rotate.
    Hdd,
    /// All of them.
    All,
}

impl Rule {
    /// Returns the word for it in a configuration.
    pub fn word(self) -> &'static str {
        match self {
            Self::Nvme => "nvme",
            Self::Ssd => "ssd",
            Self::Hdd => "hdd",
            Self::All => "all",
        }
    }
}

impl TryFrom<OneOrMany<String>> for Disks {
    type Error = String;

    fn try_from(OneOrMany(words): OneOrMany<String>) -> Result<Self, String> {
        let rule = |word: &String| {
            [Rule::Nvme, Rule::Ssd, Rule::Hdd, Rule::All].into_iter().find(|rule| rule.word() == word)
        };
        match (words.iter().find_map(rule), words.len()) {
            (_, 0) => return Err("the list is empty: name a disk, or remove the entry".into()),
            (Some(rule), 1) => return Ok(Self::Rule(rule)),
            (Some(rule), _) => return Err(format!("the rule `{}` must stand alone", rule.word())),
            (None, _) => {}
        }
        let mut names = Vec::new();
        for word in &words {
            let name = stable_name(word)?;
            if names.contains(&name) {
                return Err(format!("{name} is listed twice"));
            }
            names.push(name);
        }
        Ok(Self::Named(names))
    }
}

impl From<Disks> for Vec<String> {
    fn from(disks: Disks) -> Self {
        match disks {
            Disks::Named(names) => names.iter().map(ToString::to_string).collect(),
            Disks::Rule(rule) => vec![rule.word().to_owned()],
        }
    }
}

fn stable_name(word: &str) -> Result<DiskName, String> {
    let is_address = |address: &str| {
        let parts: Vec<&str> = address.split([':', '.']).collect();
        parts.iter().all(|part| part.bytes().all(|byte| byte.is_ascii_hexdigit()))
            && matches!(parts.iter().map(|part| part.len()).collect::<Vec<_>>()[..], [4 | 5, 2, 2, 1])
            && address.matches(':').count() == 2
    };
    let why = match word.parse() {
        _ if word.contains(['*', '?']) => "has a wildcard: name each disk, or use a rule like \"nvme\"",
        _ if word.matches("serial:").chain(word.matches("pci:")).count() > 1 => {
            "names several disks: write a list, like [\"serial:A\", \"serial:B\"]"
        }
        Ok(DiskName::Pci(address)) if is_address(&address) => {
            return Ok(DiskName::Pci(address.to_ascii_lowercase()));
        }
        Ok(DiskName::Serial(serial)) if !serial.contains(char::is_control) && !serial.trim().is_empty() => {
            return Ok(DiskName::Serial(serial.trim().to_owned()));
        }
        Ok(DiskName::Pci(_)) => "is not a PCI address, like pci:0000:01:00.0 (`lspci -D` lists them)",
        Ok(DiskName::Node(_)) => "can be another disk at the next boot: use serial:NUMBER or pci:ADDRESS",
        _ => "names no disk: use serial:NUMBER, pci:ADDRESS, or one of the rules nvme, ssd, hdd and all",
    };
    Err(format!("`{}` {why}", word.escape_default()))
}

/// What the disks are formatted as.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// An ext4 filesystem.
    #[default]
    Ext4,
    /// An XFS filesystem.
    Xfs,
    /// Swap space.
    Swap,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
            Self::Swap => "swap",
        })
    }
}

/// The mount point of an entry.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Point(String);

impl TryFrom<String> for Point {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let plain = text.trim().trim_end_matches('/');
        if plain != text && !plain.is_empty() {
            return Err(format!(
                "`{}` has a space or a slash at its end: write \"{}\"",
                text.escape_default(),
                plain.escape_default()
            ));
        }
        let FilePath(path) = FilePath::try_from(text)?;
        if NEEDED.contains(&path.as_str()) || NEEDED_TREES.iter().any(|top| Path::new(&path).starts_with(top))
        {
            return Err(format!(
                "the system needs the files in {path}: choose a directory like /scratch, or list what to keep in `directories`"
            ));
        }
        Ok(Self(path))
    }
}

/// Permission to erase one disk with the content that it had when the code was shown.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct EraseCode(String);

impl TryFrom<String> for EraseCode {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.len() == CODE_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(Self(text.to_ascii_lowercase()));
        }
        Err(format!(
            "`{}` is not an erase code: copy it from `config status`, or from `bootfabric disks` on the machine",
            text.escape_default()
        ))
    }
}

/// An entry of one machine, with all layers merged. Machines store it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// The entry's disks; `None` only if the entry has a fault.
    pub disks: Option<Disks>,
    /// How many disks a rule takes; `None` for all.
    pub count: Option<NonZeroU8>,
    /// What the disks are formatted as.
    #[serde(rename = "type")]
    pub kind: Kind,
    /// The mount point; `None` for swap.
    pub mount: Option<String>,
    /// The directories of the system that live on it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub directories: BTreeMap<String, ConfiguredFiles>,
    /// Options of `mount` or `swapon`.
    pub options: Option<String>,
    /// Permissions of the filesystem's top directory.
    pub mode: u32,
    /// Whether the files survive a reboot.
    pub keep: bool,
    /// The codes of the disks that may be erased.
    pub erase: Vec<String>,
    /// Why the entry cannot be used. Such an entry still reserves its disks, so that other entries do not use them.
    pub fault: Option<String>,
}

/// The paths that the configuration writes in a directory. `false` marks one to leave untouched, as its content is unknown.
pub type ConfiguredFiles = BTreeMap<String, bool>;

impl Volume {
    /// Whether the volume is mounted only for its `directories`.
    pub fn is_hidden(&self) -> bool {
        self.mount.as_ref().is_some_and(|point| Path::new(point).starts_with(HIDDEN))
    }

    /// Whether the volume may have more than one disk.
    pub fn may_be_striped(&self) -> bool {
        match &self.disks {
            Some(Disks::Named(names)) => names.len() > 1,
            _ => self.count != Some(NonZeroU8::MIN),
        }
    }
}

/// Whether one of two paths is at or below the other.
pub fn are_nested(one: &str, other: &str) -> bool {
    Path::new(one).starts_with(other) || Path::new(other).starts_with(one)
}

impl SystemLayer {
    /// Returns the entries of `scratch` in a machine's merged layers.
    pub(crate) fn volumes(&self) -> BTreeMap<String, Volume> {
        let volume = |(name, entry): (&ScratchName, &Scratch)| {
            let usual_mode = if entry.mount.is_none() && entry.directories().next().is_some() {
                HIDDEN_MODE
            } else {
                MODE
            };
            let volume = Volume {
                disks: entry.disks.clone(),
                count: entry.count,
                kind: entry.kind.unwrap_or_default(),
                mount: entry.point(name),
                directories: entry
                    .directories()
                    .map(|path| (path.to_owned(), ConfiguredFiles::new()))
                    .collect(),
                options: entry.options.as_ref().map(|options| options.0.clone()),
                mode: entry.mode.map_or(usual_mode, |mode| mode.0),
                keep: entry.keep == Some(true),
                erase: entry.erase.iter().flat_map(|all| &all.0).map(|code| code.0.clone()).collect(),
                fault: entry.fault().map(str::to_owned).or_else(|| self.conflict(name, entry)),
            };
            (name.0.clone(), volume)
        };
        present(&self.scratch).map(volume).collect()
    }

    /// Returns the entries that may hold lasting data and do not set `keep`, each with one of its paths.
    pub(crate) fn scratch_without_keep(&self) -> Vec<(String, String)> {
        let mut found = Vec::new();
        for (ScratchName(name), entry) in present(&self.scratch).filter(|(_, entry)| entry.keep.is_none()) {
            let point = entry.mount.as_ref().map(|point| point.0.as_str());
            let point = point.filter(|point| LASTING.iter().any(|top| Path::new(point).starts_with(top)));
            found.extend(entry.directories().chain(point).next().map(|path| (name.clone(), path.to_owned())));
        }
        found
    }

    /// Returns field and explanation of each entry of `scratch` that cannot be used.
    pub(crate) fn scratch_faults(&self) -> impl Iterator<Item = (String, String)> + use<> {
        self.volumes().into_iter().filter_map(|(name, volume)| Some((field("scratch", &name), volume.fault?)))
    }

    /// Describes how an entry collides with another one, a mount or a file.
    fn conflict(&self, name: &ScratchName, entry: &Scratch) -> Option<String> {
        let mut others = present(&self.scratch).filter(|(other, _)| *other != name);
        let own_point = entry.point(name);
        let with_other = others.find_map(|(other_name, other)| {
            let ScratchName(name) = other_name;
            if let Some(disk) = entry.names().iter().find(|disk| other.names().contains(disk)) {
                return Some(format!("scratch.{name} names {disk} too: a disk belongs to one entry"));
            }
            if entry.disks == other.disks && entry.count.or(other.count).is_none() {
                return Some(format!(
                    "scratch.{name} has the same rule, so one of them gets no disk: set `count` in one"
                ));
            }
            let point = other.point(other_name)?;
            are_nested(own_point.as_ref()?, &point)
                .then(|| format!("scratch.{name} is mounted on {point}: choose another mount point"))
        });
        with_other.or_else(|| self.directory_conflict(name, entry)).or_else(|| {
            let own = own_point.as_ref()?;
            if let Some((point, _)) = present(&self.mounts).find(|(point, _)| are_nested(own, point)) {
                return Some(format!("`mounts` has an entry for {}: choose another mount point", point.0));
            }
            let sources = present(&self.mounts).filter_map(|(_, mount)| mount.what.as_deref());
            let mut sources = sources.chain(present(&self.swap).map(|(device, _)| device.0.as_str()));
            if let Some(source) = sources.find(|source| Path::new(source).starts_with(own)) {
                return Some(format!(
                    "`mounts` or `swap` would use {source} before the disk is mounted: use a unit"
                ));
            }
            let (path, _) = present(&self.files).find(|(path, _)| are_nested(own, path))?;
            Some(format!("`files` has an entry for {}: put the file on the disk yourself", path.0))
        })
    }
}

impl Scratch {
    pub(super) fn directories(&self) -> impl Iterator<Item = &str> {
        self.directories.iter().flat_map(|all| &all.0).map(Directory::path)
    }

    /// Returns the mount point of the entry `name`.
    pub(super) fn point(&self, ScratchName(name): &ScratchName) -> Option<String> {
        match &self.mount {
            Some(Point(point)) => Some(point.clone()),
            None => self.directories().next().map(|_| format!("{HIDDEN}/{name}")),
        }
    }

    fn names(&self) -> &[DiskName] {
        match &self.disks {
            Some(Disks::Named(names)) => names,
            _ => &[],
        }
    }

    /// Describes the field that is missing, or that does not fit the others.
    fn fault(&self) -> Option<&'static str> {
        let is_swap = self.kind == Some(Kind::Swap);
        let has = |option: &str| {
            self.options.iter().flat_map(|all| all.split(',')).any(|given| given.starts_with(option))
        };
        if self.disks.is_none() {
            Some("set `disks`: serial:NUMBER, pci:ADDRESS, or a rule like \"nvme\"")
        } else if self.count.is_some_and(|count| ![0, count.get().into()].contains(&self.names().len())) {
            Some("`count` differs from the number of disks in `disks`: correct one of them")
        } else if is_swap && (self.mount.is_some() || self.mode.is_some() || self.keep == Some(true)) {
            Some("swap has no `mount`, `mode` or `keep`: remove them")
        } else if is_swap && self.directories().next().is_some() {
            Some("swap has no `directories`: remove them, or `type`")
        } else if has("size=") {
            Some("an entry takes whole disks: remove `size=` from `options`")
        } else if has("priority=") || !is_swap && has("pri=") {
            Some("only swap has a priority, and its option is `pri=`: correct `options`")
        } else if !is_swap && self.mount.is_none() && self.directories().next().is_none() {
            Some("set `mount`, `directories`, or `type = \"swap\"`")
        } else {
            None
        }
    }
}

pub(super) fn present<K, T>(entries: &BTreeMap<K, Entry<T>>) -> impl Iterator<Item = (&K, &T)> {
    entries.iter().filter_map(|(name, entry)| match entry {
        Entry::Is(entry) => Some((name, entry)),
        Entry::Removed => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::layer::Layered;

    fn layer(text: &str) -> Result<SystemLayer, String> {
        toml::from_str(text).map_err(|error| error.message().to_owned())
    }

    #[test]
    fn layers_are_merged_by_field_and_survive_json() {
        let mut whole = layer("scratch.a = {disks = 'nvme', mount = '/scratch'}\nscratch.b = {}").unwrap();
        let own = "scratch.a = {disks = ['pci:0000:3B:00.0', 'serial:S4 1'], erase = '0123456789AB'}\nscratch.b = false";
        whole.override_with(&layer(own).unwrap());
        let volumes = whole.volumes();
        let json = serde_json::to_value(&volumes).unwrap();
        let expected = serde_json::json!({"a": {
            "disks": ["pci:0000:3b:00.0", "serial:S4 1"], "count": null, "type": "ext4", "mount": "/scratch",
            "options": null, "mode": 0o1777, "keep": false, "erase": ["0123456789ab"], "fault": null,
        }});
        assert_eq!(json, expected);
        assert_eq!(serde_json::from_value::<BTreeMap<String, Volume>>(json).unwrap(), volumes);
    }

    #[test]
    fn wrong_values_are_refused_with_a_remedy() {
        for (text, words) in [
            ("a.disks = '/dev/sda'", "another disk at the next boot"),
            ("a.disks = 'NVMe'", "one of the rules"),
            ("a.disks = 'serial: '", "names no disk"),
            ("a.disks = 'pci:01:00.0'", "lspci -D"),
            ("a.disks = 'serial:A,serial:B'", "write a list"),
            ("a.disks = 'serial:S4*'", "wildcard"),
            ("a.mount = '/scratch '", "write \"/scratch\""),
            ("a.mount = '/scratch/'", "write \"/scratch\""),
            ("disks = 'nvme'", "an entry with a name"),
            ("a.disks = []", "empty"),
            ("a.disks = ['nvme', 'serial:1']", "stand alone"),
            ("a.disks = ['serial:1', 'serial:1']", "twice"),
            ("a.count = 0", "nonzero"),
            ("a.type = 'ntfs'", "`ext4`, `xfs`, `swap`"),
            ("a.mount = '/'", "absolute path"),
            ("a.mount = '/usr'", "the system needs"),
            ("a.mount = '/run/x'", "the system needs"),
            ("a.erase = 'yes'", "bootfabric disks"),
            ("'/scratch'.disks = 'nvme'", "goes into `mount`"),
        ] {
            let error = layer(&format!("scratch.{text}")).unwrap_err();
            assert!(error.contains(words), "{text}: {error}");
        }
    }

    #[test]
    fn incomplete_and_colliding_entries_have_a_fault() {
        const A: &str = "scratch.a = {disks = 'serial:1', mount = '/a'}\n";
        for (text, words) in [
            ("scratch.a.mount = '/a'", "set `disks`"),
            ("scratch.a = {disks = 'all', mount = '/a', options = 'size=1G'}", "whole disks"),
            ("scratch.a = {disks = 'all', mount = '/a', options = 'pri=1'}", "only swap"),
            ("scratch.a = {disks = 'all', type = 'swap', options = 'priority=1'}", "`pri=`"),
            (
                "scratch.a = {disks = 'all', mount = '/a'}\nscratch.b = {disks = 'all', type = 'swap'}",
                "same rule",
            ),
            ("scratch.a.disks = 'all'", "set `mount`"),
            ("scratch.a = {disks = 'all', type = 'swap', keep = true}", "swap has no"),
            ("scratch.a = {disks = 'serial:1', count = 2, mount = '/a'}", "`count` differs"),
            (&format!("{A}scratch.b = {{disks = 'serial:1', type = 'swap'}}"), "names serial:1 too"),
            (&format!("{A}scratch.b = {{disks = 'all', mount = '/a/b'}}"), "is mounted on /a/b"),
            (&format!("{A}mounts.'/a'.what = 'x:/y'"), "`mounts` has"),
            (&format!("{A}mounts.'/b'.what = '/a/tmp'"), "would use /a/tmp"),
            (&format!("{A}swap.'/a/file' = true"), "would use /a/file"),
            (&format!("{A}files.'/a/x'.text = ''"), "`files` has"),
        ] {
            let (field, why) = layer(text).unwrap().scratch_faults().next().unwrap();
            assert!(field == "scratch.a" && why.contains(words), "{text}: {why}");
        }
        let fine = format!("{A}scratch.b = {{disks = 'all', mount = '/ab'}}\nmounts.'/a' = false");
        assert_eq!(layer(&fine).unwrap().scratch_faults().count(), 0);
    }
}
