//! Tracks the settings that stay in effect until the next boot, even if the configuration drops them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use config::configuration::layer::Mount;
use config::configuration::system::System;
use serde::{Deserialize, Serialize};

use super::action::parameter_file;
use crate::system::plan::{is_of_init, mount_line};

/// Marks a "foreign" mount point: one that something else had mounted before it was configured.
const FOREIGN: &str = "";

/// What a setting is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    CloudInit,
    Module,
    Mount,
    Package,
    Swap,
    Sysctl,
    /// One that a later version has recorded. Its name is the whole key.
    Unknown,
}

/// The word for each kind in a record.
const WORDS: [(Kind, &str); 6] = [
    (Kind::CloudInit, "cloud-init"),
    (Kind::Module, "module"),
    (Kind::Mount, "mount"),
    (Kind::Package, "package"),
    (Kind::Swap, "swap"),
    (Kind::Sysctl, "sysctl"),
];

/// Identifies a setting. Records have it as one string: `mount /home`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(super) struct Key {
    kind: Kind,
    name: String,
}

impl Kind {
    fn named(self, name: &str) -> Key {
        Key { kind: self, name: name.to_owned() }
    }
}

impl From<String> for Key {
    fn from(text: String) -> Self {
        let (word, name) = text.split_once(' ').unwrap_or_default();
        let known = WORDS.iter().find(|(_, known)| *known == word);
        known.map_or_else(|| Kind::Unknown.named(&text), |(kind, _)| kind.named(name))
    }
}

impl From<Key> for String {
    fn from(key: Key) -> Self {
        match WORDS.iter().find(|(kind, _)| *kind == key.kind) {
            Some((_, word)) => format!("{word} {}", key.name),
            None => key.name,
        }
    }
}

impl Key {
    /// Returns the name, if the setting is of this kind.
    fn name_of(&self, kind: Kind) -> Option<&str> {
        (self.kind == kind).then_some(&self.name)
    }

    /// Whether the setting is active. `packages` is the state directory of [`packages`](crate::system::packages).
    pub(super) fn is_there(&self, packages: &Path, mounted: &BTreeSet<String>) -> bool {
        let name = &self.name;
        match self.kind {
            Kind::CloudInit => true,
            Kind::Module => Path::new("/sys/module").join(name.replace('-', "_")).exists(),
            Kind::Mount => mounted.contains(name),
            Kind::Package => packages.join(format!("{name}.done")).exists(),
            // The first line is a header.
            Kind::Swap => std::fs::read_to_string("/proc/swaps").is_ok_and(|swaps| swaps.lines().count() > 1),
            Kind::Sysctl => name.contains('*') || parameter_file(name).exists(),
            Kind::Unknown => false,
        }
    }
}

/// The settings, each with the value to compare. The next agent reads keys and values after a handover.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Persistent(BTreeMap<Key, String>);

impl Persistent {
    pub(super) fn of(system: &System) -> Self {
        let sysctl = system.sysctl.keys().map(|name| (Kind::Sysctl.named(name), String::new()));
        let modules =
            system.modules.iter().map(|(name, options)| (Kind::Module.named(name), options.clone()));
        let packages = system.packages.keys().map(|name| (Kind::Package.named(name), String::new()));
        let mount =
            |(point, mount): (&String, &Mount)| Some((Kind::Mount.named(point), mount_line(point, mount)?));
        let mounts = system.mounts.iter().filter_map(mount);
        let swap = system.swap.iter().map(|(what, options)| (Kind::Swap.named(what), options.clone()));
        // cloud-init reads its seed only at a boot. The key is always there, so that new user data is a change too.
        let seed = system.user_data.as_ref().map_or_default(|content| blake3::hash(content).to_string());
        let user_data = [(Kind::CloudInit.named("user-data"), seed)];
        Self(sysctl.chain(modules).chain(packages).chain(mounts).chain(swap).chain(user_data).collect())
    }

    /// Adds the settings that are configured `now`. The mount points in `mounted` still have their previous filesystems.
    pub(super) fn add(&mut self, now: &Self, mounted: &BTreeSet<&str>) {
        self.0.retain(|key, value| {
            let is_foreign = value == FOREIGN && now.0.contains_key(key);
            let stays = |point| {
                is_foreign || mounted.contains(point) || is_of_init(point) && !now.0.contains_key(key)
            };
            key.name_of(Kind::Mount).is_none_or(stays)
        });
        for (key, value) in &now.0 {
            self.0.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }

    pub(super) fn has_parameter(&self, name: &str) -> bool {
        self.0.contains_key(&Kind::Sysctl.named(name))
    }

    /// Notes that a kernel parameter has its earlier value again.
    pub(super) fn remove_parameter(&mut self, name: &str) {
        self.0.remove(&Kind::Sysctl.named(name));
    }

    /// Notes that something else has mounted `point`. Its entry takes effect at the next boot.
    pub(super) fn add_foreign(&mut self, point: &str) {
        self.0.insert(Kind::Mount.named(point), FOREIGN.to_owned());
    }

    pub(super) fn is_foreign(&self, point: &str) -> bool {
        self.0.get(&Kind::Mount.named(point)).is_some_and(|line| line == FOREIGN)
    }

    /// Whether `point` is the same tmpfs in `other`, whatever its options.
    pub(super) fn is_same_tmpfs(&self, other: &Self, point: &str) -> bool {
        let [old, new] = [self, other].map(|settings| {
            let line = settings.0.get(&Kind::Mount.named(point));
            line.map(|line| line.split(' ').take(3).collect::<Vec<_>>())
        });
        old == new && matches!(old.as_deref(), Some([_, _, "tmpfs"] | ["tmpfs", _, "auto"]))
    }

    /// Returns the mount points of these settings.
    pub(super) fn mount_points(&self) -> BTreeSet<String> {
        self.0.keys().filter_map(|key| key.name_of(Kind::Mount)).map(str::to_owned).collect()
    }

    /// Returns the mount points of these settings that `other` lacks or defines differently.
    pub(super) fn mounts_not_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        self.not_in(other).filter_map(|key| key.name_of(Kind::Mount))
    }

    /// Returns the swap devices of these settings that `other` lacks or defines differently.
    pub(super) fn swap_not_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        self.not_in(other).filter_map(|key| key.name_of(Kind::Swap))
    }

    /// Returns the keys of all these settings that `other` lacks or defines differently.
    pub(super) fn not_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Key> {
        self.0.iter().filter(|(key, value)| other.0.get(*key) != Some(value)).map(|(key, _)| key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::tests::system;

    #[test]
    fn removed_settings_that_need_a_reboot_are_tracked_until_configured_again() {
        let of = |text: &str| Persistent::of(&system(&format!("[all]\n{text}")));
        let first =
            of("modules.loop = 'max_loop=8'\nmounts = {'/data'.what = 'a:/x', '/dev/shm'.what = 'tmpfs'}");
        let second = of("modules.loop = 'max_loop=9'");
        let mut persistent = first.clone();
        persistent.add(&second, &["/data"].into());
        assert!(persistent.not_in(&second).cloned().map(String::from).eq([
            "module loop",
            "mount /data",
            "mount /dev/shm"
        ]));
        persistent.add(&second, &BTreeSet::new());
        assert!(persistent.not_in(&second).cloned().map(String::from).eq(["module loop", "mount /dev/shm"]));
        assert_eq!(persistent.not_in(&first).count(), 0);
    }

    #[test]
    fn the_record_of_the_last_release_causes_no_unmount() {
        let recorded = r#"{"mount /scratch":"10.77.0.21:/scratch /scratch nfs nofail 0 0","mount /t":"tmpfs /t auto size=1M,nofail 0 0"}"#;
        let now = system(
            "[all.mounts]\n'/scratch' = {what = '10.77.0.21:/scratch', type = 'nfs'}\n'/t' = {what = 'tmpfs', options = 'size=1M'}",
        );
        let mut read: Persistent = serde_json::from_str(recorded).unwrap();
        assert_eq!(read.not_in(&Persistent::of(&now)).count(), 0);
        read.add(&Persistent::of(&now), &BTreeSet::new());
        assert_eq!(read, Persistent::of(&now));
    }

    #[test]
    fn a_record_keeps_its_keys_even_of_unknown_kinds() {
        let recorded = r#"{"module loop":"a","mount /a b":"b","sysctl vm.x":"","later /c":"d"}"#;
        let read: Persistent = serde_json::from_str(recorded).unwrap();
        assert_eq!(read.mount_points(), ["/a b".to_owned()].into());
        assert_eq!(serde_json::to_string(&read).unwrap(), recorded);
    }

    #[test]
    fn only_settings_present_on_the_machine_can_persist() {
        let packages = tempfile::tempdir().unwrap();
        let mounted = BTreeSet::from(["/data".to_owned()]);
        std::fs::write(packages.path().join("tool.done"), "").unwrap();
        let is_there = |key: &str| Key::from(key.to_owned()).is_there(packages.path(), &mounted);
        assert!(["sysctl vm.swappiness", "package tool", "mount /data"].into_iter().all(is_there));
        assert!(
            !["sysctl vm.swapiness", "module dumy", "package other", "mount /"].into_iter().any(is_there)
        );
    }
}
