//! Checks the field `directories` of a `scratch` entry, which moves directories such as `/var/lib/etcd` onto a local disk.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;

use super::scratch::{Scratch, ScratchName, are_nested, present};
use super::{Entry, SystemLayer};
use crate::configuration::Configuration;
use crate::configuration::file::field;
use crate::configuration::system::Os;
use crate::configuration::words::FilePath;

/// Longest path in bytes. Escaped, it must fit into the name of a file.
const MAX_PATH: usize = 80;
/// Directories that the system uses before it has disks. Those below them may live on a disk.
const EARLY: [&str; 5] = ["/etc", "/usr", "/var", "/var/lib", "/usr/share"];
/// Directories that the system uses before it has disks, including everything below them.
const EARLY_TREES: [&str; 23] = [
    "/bin",
    "/boot",
    "/etc/alternatives",
    "/etc/bootfabric",
    "/etc/ld.so.conf.d",
    "/etc/modprobe.d",
    "/etc/modules-load.d",
    "/etc/selinux",
    "/etc/sysctl.d",
    "/etc/systemd",
    "/etc/udev",
    "/lib",
    "/lib64",
    "/sbin",
    "/tmp",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/local/lib/systemd/system",
    "/usr/sbin",
    "/var/lib/systemd",
    "/var/tmp",
];

/// A directory of the system that lives on a disk.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Directory(String);

impl Directory {
    pub(super) fn path(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Directory {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let text = text.trim();
        let plain = Some(text.trim_end_matches('/')).filter(|plain| !plain.is_empty()).unwrap_or(text);
        if plain == "/" {
            return Err(
                "the root stays in memory: list the directories that have state, like /var/lib/etcd".into()
            );
        }
        // The path becomes a part of units, where other characters have a meaning.
        if plain.len() > MAX_PATH
            || !plain.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte))
        {
            return Err(format!(
                "`{}` is not one directory: write a list like [\"/var/lib/etcd\", \"/etc/kubernetes\"], with paths of up to \
                 {MAX_PATH} letters, digits and `/._-`",
                plain.escape_default()
            ));
        }
        let FilePath(path) = FilePath::try_from(plain.to_owned())?;
        if ["/tmp", "/var/tmp"].contains(&path.as_str()) {
            return Err(format!("{path} must stay writable if the disk fails: use `mount` for it"));
        }
        if ["/run", "/var/run", "/var/lock"].iter().any(|top| Path::new(&path).starts_with(top)) {
            return Err(format!(
                "{path} is for files that end with a reboot: list the directory with the service's state"
            ));
        }
        if EARLY.contains(&path.as_str()) || EARLY_TREES.iter().any(|top| Path::new(&path).starts_with(top)) {
            return Err(format!(
                "the system needs {path} before its disks are there: list the directory of a service, like /var/lib/etcd"
            ));
        }
        Ok(Self(path))
    }
}

impl SystemLayer {
    /// Describes how a directory of the entry `name` collides with another one, a mount or a file.
    pub(super) fn directory_conflict(&self, name: &ScratchName, entry: &Scratch) -> Option<String> {
        for (index, own) in entry.directories().enumerate() {
            for (other_name, other) in present(&self.scratch) {
                let skipped = if other_name == name { index + 1 } else { 0 };
                if let Some(path) = other.directories().skip(skipped).find(|path| are_nested(own, path)) {
                    return Some(nesting(own, path));
                }
                if let Some(point) = other.point(other_name).filter(|point| are_nested(own, point)) {
                    return Some(format!(
                        "scratch.{} is mounted on {point}, which collides with {own}: choose another `mount`",
                        other_name.0
                    ));
                }
            }
            if let Some((point, _)) = present(&self.mounts).find(|(point, _)| are_nested(own, point)) {
                return Some(format!(
                    "`mounts` has an entry for {}, which collides with {own}: remove one",
                    point.0
                ));
            }
            let sources = present(&self.mounts).filter_map(|(_, mount)| mount.what.as_deref());
            let mut sources = sources.chain(present(&self.swap).map(|(device, _)| device.0.as_str()));
            if let Some(source) = sources.find(|source| Path::new(source).starts_with(own)) {
                return Some(format!(
                    "`mounts` or `swap` would use {source} before the disk is mounted: use a unit"
                ));
            }
            if let Some((path, _)) =
                present(&self.files).find(|(path, _)| Path::new(own).starts_with(&path.0))
            {
                return Some(format!(
                    "`files` has an entry for {}, so {own} is no directory: remove one",
                    path.0
                ));
            }
        }
        None
    }
}

impl Configuration {
    /// Finds the `directories` lists of a machine that replace an inherited list and drop one of its paths.
    /// Returns the field and an explanation for each.
    pub(crate) fn dropped_directories(&self, machine: Option<&str>) -> Vec<(String, String)> {
        let merged = self.system_layer(machine, &Os::default());
        let mut found = BTreeMap::new();
        for (name, entry) in self.layers_of(machine).flat_map(|layer| present(&layer.scratch)) {
            let Some(Entry::Is(last)) = merged.scratch.get(name) else { continue };
            if let Some(path) = entry.directories().find(|path| last.directories().all(|own| own != *path)) {
                let why = format!(
                    "these `directories` replace an inherited list, so {path} stays in memory: repeat it here"
                );
                found.insert(field("scratch", &name.0), why);
            }
        }
        found.into_iter().collect()
    }
}

fn nesting(one: &str, other: &str) -> String {
    if one == other {
        return format!("{one} is in `directories` twice: remove one");
    }
    let inner = one.max(other);
    let outer = one.min(other);
    format!("{inner} is inside {outer}, which is in `directories` too: list only {outer}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::one_text;
    use crate::configuration::tests::settings;

    fn faults(directories: &str, more: &str) -> String {
        let text = format!("scratch.a = {{disks = 'serial:A', directories = {directories}}}\n{more}");
        match toml::from_str::<SystemLayer>(&text) {
            Ok(layer) => layer.scratch_faults().map(|(_, why)| why).collect(),
            Err(error) => error.message().to_owned(),
        }
    }

    #[test]
    fn a_list_that_replaces_an_inherited_one_is_noticed() {
        let text = "all.scratch.a = {disks = 'serial:A', directories = ['/srv/a', '/srv/b']}\n\
                    node.n = {mac = '52:54:00:00:00:01', scratch.a.directories = '/srv/a'}";
        let configuration = Configuration::read(&one_text(text), &settings()).unwrap();
        assert!(configuration.dropped_directories(Some("n"))[0].1.contains("/srv/b stays in memory"));
        assert_eq!(configuration.dropped_directories(None), []);
    }

    #[test]
    fn directories_that_cannot_live_on_a_disk_are_refused() {
        assert_eq!(faults("['/var/lib/etcd/', ' /etc/kubernetes', '/home', '/var/lib/etcd2']", ""), "");
        assert_eq!(faults("'/etc/ceph'", "files.'/etc/ceph/ceph.conf'.text = ''"), "");
        for (directories, more, expected) in [
            ("['/srv/a/b', '/srv/a']", "", "/srv/a/b is inside /srv/a"),
            ("['/srv/a', '/srv/a/']", "", "twice"),
            ("'/srv'", "scratch.b = {disks = 'serial:B', directories = '/srv/b'}", "/srv/b is inside /srv"),
            ("'/srv/a'", "scratch.b = {disks = 'serial:B', mount = '/srv'}", "scratch.b is mounted on /srv"),
            ("'/mnt'", "", "choose another `mount`"),
            ("'/srv'", "mounts.'/srv/nfs'.what = 'a:/x'", "`mounts` has an entry for /srv/nfs"),
            ("'/srv/a'", "files.'/srv/a'.link = '/b'", "is no directory"),
            ("'/etc'", "", "before its disks are there"),
            ("'/etc/systemd/system'", "", "before its disks are there"),
            ("'/'", "", "stays in memory"),
            ("'/tmp'", "", "use `mount`"),
            ("'/srv/a, /srv/b'", "", "write a list"),
            ("[]", "", "set `mount`, `directories`"),
        ] {
            let found = faults(directories, more);
            assert!(found.contains(expected), "{directories}: {found}");
        }
    }
}
