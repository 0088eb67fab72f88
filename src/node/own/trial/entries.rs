//! Selects, hashes and restores the *entries* (single files, units, mounts and so on) that a trial can undo. Does no I/O.
//!
//! Users, groups, swap, scratch and the like are exempt: they cut no machine off, and an undo must neither bring back a revoked
//! SSH key nor touch a disk. For the same reason, secrets and the files that decide who may log in are exempt.

use std::collections::{BTreeMap, BTreeSet};

use config::configuration::file::field;
use config::configuration::system::{Content, File, Install, Package, System};
use fabric::id::Hash;
use machine::system::live::{firewall_of, is_firewall, is_of_network};

use super::rules::Entries;

const OPEN_PORTS: &str = "agent.open-ports";
/// The beginnings of the paths that decide who may log in, or become root.
const ACCESS: [&str; 9] = [
    "/etc/sudo",
    "/etc/doas.",
    "/etc/ssh/",
    "/etc/pam.",
    "/etc/security/",
    "/etc/polkit-1/",
    "/etc/sssd/",
    "/etc/nologin",
    "/etc/hosts.equiv",
];
/// File names, in any directory, that decide who may log in.
const ACCESS_NAMES: [&str; 4] = [".ssh", ".k5login", "authorized_keys", "authorized_principals"];

/// Whether an undo may change the `file` at `path`.
fn is_on_trial(path: &str, file: Option<&File>) -> bool {
    let is_secret = file.is_some_and(|file| matches!(file.content, Content::Secret(_)));
    let decides_access = ACCESS.iter().any(|start| path.starts_with(start))
        || path.split('/').any(|name| ACCESS_NAMES.contains(&name));
    !is_secret && !decides_access
}

/// The entries that can be undone during a boot. Entries of other kinds leave traces that only another boot removes.
pub(super) struct UndoableEntries {
    /// The entries of firewalls and of the network, which are undone first.
    pub(super) suspects: BTreeSet<String>,
    pub(super) others: BTreeSet<String>,
}

impl UndoableEntries {
    pub(super) fn of(system: &System) -> Self {
        let mut entries = Self { suspects: BTreeSet::new(), others: BTreeSet::new() };
        let mut add = |name: String, is_suspect: bool| {
            if is_suspect { entries.suspects.insert(name) } else { entries.others.insert(name) }
        };
        for (path, file) in &system.files {
            let restart = file.as_ref().and_then(|file| file.restart.as_deref());
            add(field("files", path), firewall_of(path).is_some() || restart.is_some_and(is_firewall));
        }
        // An undo must not start what the configuration has turned off, such as sshd or a second firewall.
        for (name, _) in system.units.iter().filter(|(_, unit)| !unit.is_off()) {
            add(field("units", name), is_firewall(name));
        }
        for name in system.sysctl.keys().filter(|name| is_of_network(name)) {
            add(field("sysctl", name), true);
        }
        entries
    }
}

/// Returns the entries of `system`, by their names in the configuration.
pub(super) fn of(system: &System) -> Entries {
    let mut entries = Entries::new();
    let mut add = |table: &str, key: &str, value: Hash| entries.insert(field(table, key), value);
    for (path, file) in system.files.iter().filter(|(path, file)| is_on_trial(path, file.as_ref())) {
        add("files", path, file.as_ref().map_or_else(|| hash("", &[]), hash_of_file));
    }
    for (name, unit) in &system.units {
        add("units", name, hash(&format!("{:?} {:?}", unit.state, unit.text), &[]));
    }
    for (point, mount) in &system.mounts {
        let words = [mount.what.as_deref(), mount.kind.as_deref(), mount.options.as_deref()];
        add("mounts", point, hash(&format!("{words:?}"), &[]));
    }
    for (name, value) in &system.sysctl {
        add("sysctl", name, hash(value, &[]));
    }
    for (name, parameters) in &system.modules {
        add("modules", name, hash(parameters, &[]));
    }
    for (name, package) in &system.packages {
        add("packages", name, hash_of_package(package));
    }
    if system.opens_ports {
        entries.insert(OPEN_PORTS.to_owned(), hash("", &[]));
    }
    entries
}

fn hash_of_file(File { content, mode, owner, group, restart }: &File) -> Hash {
    let (kind, bytes) = match content {
        Content::Bytes(bytes) => ("bytes", bytes.as_slice()),
        Content::Secret(bytes) => ("secret", bytes.as_slice()),
        Content::Link(target) => ("link", target.as_bytes()),
    };
    hash(&format!("{kind} {mode:?} {owner:?} {group:?} {restart:?}"), bytes)
}

fn hash_of_package(Package { what, timeout }: &Package) -> Hash {
    let (kind, bytes) = match what {
        Install::Run(program) => ("run", program.as_slice()),
        Install::Unpack(tar) => ("unpack", tar.as_slice()),
        Install::Container(image) => ("container", image.as_bytes()),
    };
    hash(&format!("{kind} {timeout:?}"), bytes)
}

/// A successor process compares these hashes with its own.
fn hash(description: &str, content: &[u8]) -> Hash {
    blake3::Hasher::new().update(description.as_bytes()).update(&[0]).update(content).finalize().into()
}

/// Gives the entries for which `is_meant` returns true the values that they have in `earlier`, or removes them.
pub(super) fn restore(system: &mut System, earlier: &System, is_meant: &dyn Fn(&str) -> bool) {
    let undone = system.files.clone();
    let mut earlier_files = earlier.files.clone();
    earlier_files.retain(|path, file| is_on_trial(path, file.as_ref()));
    restore_table("files", &mut system.files, &earlier_files, is_meant);
    // An entry without content would leave the file as it is, with the undone content. So drop such an entry.
    system.files.retain(|path, file| file.is_some() || !is_meant(&field("files", path)));
    for (path, file) in &mut system.files {
        // The unit that has loaded the undone file must load the earlier one.
        if let (Some(file), Some(Some(File { restart: Some(unit), .. }))) = (file, undone.get(path)) {
            file.restart = Some(unit.clone());
        }
    }
    // Put the exempt files back: a secret may have replaced a file on trial, and an older program's record may name any file.
    system.files.extend(undone.into_iter().filter(|(path, file)| !is_on_trial(path, file.as_ref())));
    restore_table("units", &mut system.units, &earlier.units, is_meant);
    restore_table("mounts", &mut system.mounts, &earlier.mounts, is_meant);
    restore_table("sysctl", &mut system.sysctl, &earlier.sysctl, is_meant);
    restore_table("modules", &mut system.modules, &earlier.modules, is_meant);
    restore_table("packages", &mut system.packages, &earlier.packages, is_meant);
    if is_meant(OPEN_PORTS) {
        system.opens_ports = earlier.opens_ports;
    }
}

fn restore_table<T: Clone>(
    table: &str,
    now: &mut BTreeMap<String, T>,
    earlier: &BTreeMap<String, T>,
    is_meant: &dyn Fn(&str) -> bool,
) {
    now.retain(|key, _| !is_meant(&field(table, key)));
    for (key, value) in earlier {
        if is_meant(&field(table, key)) {
            now.insert(key.clone(), value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use config::configuration::system::{Os, SystemQuery};
    use config::configuration::{Configuration, one_text};
    use fabric::trust::Settings;

    use super::*;

    fn system(all: &str) -> System {
        let files = one_text(&format!("[all]\n{all}"));
        let configuration = Configuration::read(&files, &Settings::default_for_bare_switch("test")).unwrap();
        let query = SystemQuery { machine: None, name: "n", address: None, os: &Os::default() };
        Arc::new(configuration).system(query).0
    }

    #[test]
    fn each_entry_on_trial_can_be_restored_alone() {
        let one = "files.'/a'.text = '1'\nunits.a = 'enabled'\nmounts.'/m'.what = 'a:/1'\nsysctl.'vm.a' = 1\n\
                   modules.a = 'x=1'\npackages.a.container = 'a:1'\nagent.open-ports = true";
        let two = one.replace('1', "2").replace("enabled", "masked").replace("true", "false");
        assert_eq!(of(&system(one)).len(), 7);
        for (now, earlier) in [(one, &*two), (one, ""), ("", one)] {
            let earlier = system(earlier);
            for name in of(&system(one)).keys() {
                let mut restored = system(now);
                let mut expected = of(&restored);
                assert_ne!(expected.remove(name), of(&earlier).remove(name), "{name}");
                expected.extend(of(&earlier).remove(name).map(|value| (name.clone(), value)));
                restore(&mut restored, &earlier, &|entry| entry == name);
                assert_eq!(of(&restored), expected, "{name}");
            }
        }
    }

    #[test]
    fn an_undo_gives_no_access_back() {
        let mut earlier = system(
            "files.'/etc/sudoers.d/eve'.text = 'eve'\nfiles.'/root/.ssh/id'.text = 'key'\n\
             files.'/etc/token'.text = ''\nfiles.'/etc/key'.text = ''",
        );
        let mut now = system("files.'/etc/key'.text = ''");
        let hide = |system: &mut System, path: &str, text: &str| {
            system.files.get_mut(path).unwrap().as_mut().unwrap().content = Content::Secret(text.into());
        };
        hide(&mut earlier, "/etc/token", "revoked");
        hide(&mut earlier, "/etc/key", "leaked");
        hide(&mut now, "/etc/key", "new");
        assert_eq!(of(&earlier), of(&now));
        let wanted = now.files.clone();
        restore(&mut now, &earlier, &|_| true);
        assert_eq!(now.files, wanted);
    }

    #[test]
    fn the_unit_of_an_undone_file_restarts_and_a_removed_user_stays_removed() {
        let mut now = system("files.'/a' = {text = 'new', restart = 'nftables'}");
        restore(&mut now, &system("files.'/a'.text = 'old'\nusers.eve.uid = 1001"), &|_| true);
        let file = now.files.get("/a").cloned().flatten().unwrap();
        assert_eq!(file.content, Content::Bytes(b"old".into()));
        assert_eq!(file.restart.as_deref(), Some("nftables.service"));
        assert!(now.users.is_empty());
    }
}
