//! Updates a running system after [`apply_with`](super::apply_with) has changed its files: reload, start, stop, mount.
//!
//! | module | owns |
//! |---|---|
//! | this one | which actions a change needs; no I/O |
//! | `queue` | their order and their retries; no I/O |
//! | `action`, `systemd` | how each is done, mostly by the system's own programs |
//! | `drift` | the parameters, modules, mounts and swap devices that somebody has changed since |
//! | `locale` | compiling a locale that the image lacks |
//! | `parameters` | the values that kernel parameters had before |
//! | `persistent` | settings that stay in effect until the next boot |
//! | `restarts` | the restarts that a change would cause, for its operator |
//! | `runner` | the tasks, and the record for a successor process |

mod action;
mod drift;
mod locale;
mod parameters;
mod persistent;
mod queue;
mod restarts;
mod runner;
pub(super) mod systemd;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config::configuration::layer::Unit;
use config::configuration::system::System;
use serde::{Deserialize, Serialize};

use super::Applied;
pub use super::plan::firewall::{firewall_of, is_firewall};
use super::plan::{FSTAB, LOCALE, MODULES, PARAMETERS, RESOLVED, SSHD, TIMESYNCD, certificates, is_of_init};
use super::units::DIRECTORIES;
use super::units::install::{DEPENDENCIES, Name};
use action::{Action, parameter_file};
pub use parameters::is_of_network;
use persistent::Persistent;
pub use queue::retry_pause;
pub use restarts::restarts;
pub use runner::Runner;
pub use systemd::{failed_units, is_booting};

/// Files that bootfabric writes, each with the names that the service which reads it has in different distributions.
const SERVICES: [(&str, &[&str]); 3] = [
    (TIMESYNCD, &["systemd-timesyncd.service"]),
    (RESOLVED, &["systemd-resolved.service"]),
    (SSHD, &["ssh.service", "sshd.service"]),
];
pub(super) const CHRONY: &[&str] = &["chrony.service", "chronyd.service"];
/// The unit that Enterprise Linux has beside the usual one.
pub(super) const RESTRICTED_CHRONY: &str = "chronyd-restricted.service";

/// Timeout for one program.
const TIMEOUT: Duration = Duration::from_secs(90);

/// What a configuration says about units. The next agent reads this after a handover.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Units {
    /// The units that are enabled, or have a text.
    on: BTreeSet<String>,
    /// The units that are disabled or masked.
    off: BTreeSet<String>,
    /// The unit that restarts when a file changes, by the file's path.
    restarts: BTreeMap<String, String>,
}

impl Units {
    fn of(system: &System) -> Self {
        let (off, on) = system.units.keys().cloned().partition(|name| is_off(system, name));
        let restarts = system.files.iter();
        let restarts =
            restarts.filter_map(|(path, file)| Some((path.clone(), file.as_ref()?.restart.clone()?)));
        Self { on, off, restarts: restarts.collect() }
    }

    /// Returns the units whose failure is a problem of the configuration.
    fn watched(&self) -> impl Iterator<Item = &String> {
        let all = self.on.iter().chain(self.restarts.values());
        all.filter(|unit| !self.off.contains(*unit) && !Name::of(unit).is_template())
    }
}

fn is_off(system: &System, unit: &str) -> bool {
    system.units.get(unit).is_some_and(Unit::is_off)
}

/// A change of a running system.
struct SystemChange<'a> {
    /// The units before it; `None` if they are not known.
    past: Option<&'a Units>,
    /// The persistent settings before it.
    lasting: &'a Persistent,
    system: &'a System,
    applied: &'a Applied,
    has_systemd: bool,
}

impl SystemChange<'_> {
    /// Returns the actions that the change needs. `has_unit` checks whether a unit has a file now.
    fn actions(&self, has_unit: impl Fn(&str) -> bool) -> BTreeSet<Action> {
        let Self { past, lasting, system, applied, has_systemd } = *self;
        let mut actions = BTreeSet::new();
        if self.has_changed(MODULES) {
            actions.extend(modules(system));
        }
        if self.has_changed(PARAMETERS) {
            actions.extend(parameters(system));
        }
        if self.has_changed(LOCALE) {
            actions.extend(system.locale.clone().map(Action::Locale));
        }
        if applied.changed.keys().any(|path| certificates::is_certificate(path)) {
            actions.insert(Action::Trust);
        }
        let now = Persistent::of(system);
        let nothing = Persistent::default();
        let stays = |point: &str| {
            is_of_init(point) || lasting.is_foreign(point) || lasting.is_same_tmpfs(&now, point)
        };
        let unmounts = lasting.mounts_not_in(&now).filter(|point| !stays(point));
        actions.extend(unmounts.map(|point| Action::Unmount(point.to_owned())));
        // Without a record of the actions, any mount may have failed at boot.
        actions.extend(mounts(system, if past.is_some() { lasting } else { &nothing }));
        actions.extend((!system.scratch.is_empty()).then_some(Action::Scratch));
        if !has_systemd {
            return actions;
        }
        let is_unit = |path: &String| DIRECTORIES.iter().any(|directory| path.starts_with(directory));
        if self.has_changed(FSTAB) || applied.changed.keys().any(is_unit) {
            actions.insert(Action::Reload);
        }
        actions.extend(
            applied.changed.iter().flat_map(|(path, exists)| self.for_unit_file(path, *exists, &has_unit)),
        );
        actions.extend(self.for_states());
        actions.extend(self.restarts(&has_unit).map(Action::TryRestart));
        // Drop the actions that another action covers or contradicts, and those that cannot apply to their unit.
        let is_needless = |action: &Action| match action {
            Action::Start(unit) | Action::TryRestart(unit)
                if actions.contains(&Action::Restart(unit.clone())) =>
            {
                true
            }
            Action::Start(unit) | Action::StopIfDisabled(unit) if Name::of(unit).is_template() => true,
            Action::StopIfDisabled(unit) => actions.contains(&Action::Stop(unit.clone())),
            _ => action
                .started_unit()
                .is_some_and(|unit| is_off(system, unit) || actions.contains(&Action::Stop(unit.clone()))),
        };
        actions.iter().filter(|action| !is_needless(action)).cloned().collect()
    }

    fn has_changed(&self, path: &str) -> bool {
        self.applied.changed.contains_key(path)
    }

    /// Returns the action for a changed path, if it is a unit's file or a link that starts a unit.
    fn for_unit_file(&self, path: &str, exists: bool, has_unit: impl Fn(&str) -> bool) -> Option<Action> {
        let inner = path.strip_prefix(DIRECTORIES[0])?.strip_prefix('/')?;
        let (directory, unit) = inner.rsplit_once('/').unwrap_or(("", inner));
        let is_link = DEPENDENCIES.iter().any(|(_, suffix)| directory.ends_with(suffix));
        let action = match (is_link, exists) {
            (false, _) if !directory.is_empty() => return None,
            _ if is_off(self.system, unit) => return self.stop(unit),
            (true, true) => Action::Start,
            (true, false) => Action::StopIfDisabled,
            (false, _) if self.system.units.contains_key(unit) => Action::Restart,
            // Only the configuration provided this unit.
            (false, _) if self.applied.removed.contains(path) && !has_unit(unit) => Action::Stop,
            // An alias, or a unit that the image has as well.
            (false, _) => return None,
        };
        Some(action(unit.to_owned()))
    }

    /// Returns the actions for units that were turned off, or have returned to the state that they have in the image.
    fn for_states(&self) -> Vec<Action> {
        let Some(past) = self.past else { return Vec::new() };
        let off =
            self.system.units.keys().filter(|unit| is_off(self.system, unit) && !past.off.contains(*unit));
        let on = past.off.iter().filter(|unit| !is_off(self.system, unit));
        off.filter_map(|unit| self.stop(unit)).chain(on.cloned().map(Action::Start)).collect()
    }

    /// Returns the action that stops a unit, unless it is a template with an instance that is configured to run.
    fn stop(&self, unit: &str) -> Option<Action> {
        let runs = |other: &String| {
            !is_off(self.system, other) && Name::of(other).template().as_deref() == Some(unit)
        };
        (!self.system.units.keys().any(runs)).then(|| Action::Stop(unit.to_owned()))
    }

    /// Returns the units that read a changed file.
    fn restarts(&self, has_unit: impl Fn(&str) -> bool) -> impl Iterator<Item = String> {
        let mut named = Units::of(self.system).restarts;
        // Removing a configured file may have restored the image's own.
        let removed = self.past.iter().flat_map(|past| past.restarts.clone());
        named.extend(removed.filter(|(path, _)| !self.system.files.contains_key(path)));
        let clock = self.system.time_sources.as_deref().map(|path| (path, CHRONY));
        for (path, names) in SERVICES.into_iter().chain(clock) {
            if let Some(name) = names.iter().find(|name| has_unit(name)) {
                named.entry(path.to_owned()).or_insert_with(|| (*name).to_owned());
            }
        }
        for (path, unit) in super::plan::firewall::READERS.into_iter().filter(|(_, unit)| has_unit(unit)) {
            named.entry(path.to_owned()).or_insert_with(|| unit.to_owned());
        }
        let restricted = self.system.time_sources.clone().filter(|_| has_unit(RESTRICTED_CHRONY));
        let all = named.into_iter().chain(restricted.map(|path| (path, RESTRICTED_CHRONY.to_owned())));
        all.filter(|(path, _)| self.has_changed(path)).map(|(_, unit)| unit)
    }
}

fn modules(system: &System) -> impl Iterator<Item = Action> {
    system.modules.keys().cloned().map(Action::LoadModule)
}

fn parameters(system: &System) -> impl Iterator<Item = Action> {
    let action = |(name, value): (&String, &String)| match name.contains('*') {
        true => (parameter_file(name), Action::Patterns),
        false => (parameter_file(name), Action::Parameter(name.clone(), value.clone())),
    };
    // Of two spellings of one name the later counts, as it does at boot.
    system.sysctl.iter().map(action).collect::<BTreeMap<_, _>>().into_values()
}

/// Returns the actions for the mounts and swap devices that differ from those in `known`.
fn mounts(system: &System, known: &Persistent) -> Vec<Action> {
    let now = Persistent::of(system);
    let mounts = now.mounts_not_in(known).filter_map(|point| {
        let mount = system.mounts.get(point)?;
        if mount.has_option("noauto") && !mount.has_option("x-systemd.automount") {
            None
        } else if is_of_init(point) || known.is_same_tmpfs(&now, point) {
            Some(Action::Remount(point.to_owned(), mount.options.as_deref().unwrap_or_default().to_owned()))
        } else if mount.kind.as_deref() == Some("swap") {
            Some(Action::Swap(mount.what.as_deref()?.to_owned()))
        } else {
            Some(Action::Mount(point.to_owned()))
        }
    });
    mounts.chain(now.swap_not_in(known).map(|what| Action::Swap(what.to_owned()))).collect()
}

/// Returns the actions that repeat init's work at boot, so that the node can report what fails.
fn at_boot(system: &System) -> Vec<Action> {
    let mut actions: Vec<Action> = modules(system).chain(parameters(system)).collect();
    actions.extend(mounts(system, &Persistent::default()));
    actions.extend(system.locale.clone().map(Action::Locale));
    actions.extend(certificates::of(system).next().map(|_| Action::TrustAtBoot));
    actions
}

/// Whether an action of an earlier change is still needed for `system`.
fn is_still_needed(action: &Action, has_failed: bool, system: &System) -> bool {
    match action {
        // Each change derives these from what is mounted.
        Action::Unmount(_) => false,
        Action::Reload | Action::StopIfDisabled(_) | Action::Trust => true,
        Action::Remount(point, options) => system
            .mounts
            .get(point)
            .is_some_and(|mount| mount.options.as_deref().unwrap_or_default() == options),
        Action::Stop(unit) => !has_failed || is_off(system, unit),
        Action::Start(unit) | Action::Restart(unit) | Action::TryRestart(unit) => {
            !has_failed || Units::of(system).watched().any(|watched| watched == unit)
        }
        _ => at_boot(system).contains(action),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::tests::system;

    /// Returns the actions that lead from one `[all]` to another. A path with `-` was removed; one that is not absolute
    /// is below the directory of units.
    fn actions(past: &str, now: &str, paths: &[&str]) -> Vec<String> {
        let [past, now] = [past, now].map(|text| system(&format!("[all]\n{text}")));
        let mut applied = Applied::default();
        for path in paths {
            let (name, exists) = path.strip_prefix('-').map_or((*path, true), |name| (name, false));
            let path = std::path::Path::new(DIRECTORIES[0]).join(name);
            applied.note(path.to_str().unwrap(), exists, !exists && name != "sshd.service");
        }
        let units = Units::of(&past);
        let lasting = Persistent::of(&past);
        let change = SystemChange {
            past: Some(&units),
            lasting: &lasting,
            system: &now,
            applied: &applied,
            has_systemd: true,
        };
        let actions = change.actions(|name| name == "ssh.service");
        actions
            .iter()
            .filter(|action| **action != Action::Reload)
            .map(|action| format!("{action:?}").replace('"', ""))
            .collect()
    }

    #[test]
    fn removed_settings_revert_to_those_of_the_image() {
        let past = "files.'/etc/a.conf' = {text = '', restart = 'a'}\nunits = {masked = 'masked', enabled = 'enabled'}\n\
                    mounts = {'/moved'.what = 'a:/x', '/gone'.what = 'a:/y', '/same'.what = 'a:/z', '/proc'.what = 'proc'}";
        let now =
            "mounts = {'/moved'.what = 'b:/x', '/same' = {what = 'a:/z', type = 'auto', options = 'nofail'}}";
        let paths = ["/etc/a.conf", "/etc/fstab", "-multi-user.target.wants/enabled.service"];
        let expected = [
            "StopIfDisabled(enabled.service)",
            "Unmount(/gone)",
            "Unmount(/moved)",
            "Mount(/moved)",
            "Start(masked.service)",
            "TryRestart(a.service)",
        ];
        assert_eq!(actions(past, now, &paths), expected);
    }

    #[test]
    fn only_what_a_boot_would_mount_is_mounted() {
        let now = "mounts.'/stick' = {what = '/dev/sdb', options = 'noauto'}\n\
                   mounts.'/dev/shm' = {what = 'tmpfs', options = 'size=90%'}\nswap.'LABEL=swap' = true";
        assert_eq!(actions("", now, &["/etc/fstab"]), ["Remount(/dev/shm, size=90%)", "Swap(LABEL=swap)"]);
    }

    #[test]
    fn a_tmpfs_keeps_its_files_when_its_size_changes() {
        let [past, now] =
            [1, 2].map(|size| format!("mounts.'/t' = {{what = 'tmpfs', options = 'size={size}G'}}"));
        assert_eq!(actions(&past, &now, &["/etc/fstab"]), ["Remount(/t, size=2G)"]);
    }

    #[test]
    fn what_something_else_has_mounted_is_never_unmounted() {
        let units = Units::default();
        let applied = Applied::default();
        let mut lasting = Persistent::default();
        lasting.add_foreign("/tmp");
        for text in ["mounts.'/tmp'.what = '/dev/sdb'", "mounts.'/tmp'.what = '/dev/sdc'", ""] {
            let system = system(&format!("[all]\n{text}"));
            let change = SystemChange {
                past: Some(&units),
                lasting: &lasting,
                system: &system,
                applied: &applied,
                has_systemd: true,
            };
            assert!(!change.actions(|_| false).contains(&Action::Unmount("/tmp".into())), "{text}");
            let now = Persistent::of(&system);
            lasting.add(&now, &BTreeSet::new());
            assert_eq!(lasting.not_in(&now).count(), usize::from(!text.is_empty()), "it needs a reboot");
        }
    }

    #[test]
    fn only_units_that_nothing_else_provides_are_stopped() {
        let wants = "multi-user.target.wants";
        // An alias of the ssh server, made or removed, stops nothing.
        let links = ["sshd.service", &format!("{wants}/ssh.service")];
        assert_eq!(actions("", "units.ssh = 'enabled'", &links), ["Start(ssh.service)"]);
        assert_eq!(actions("", "", &["-sshd.service", "-ssh.service"]), [""; 0]);
        assert_eq!(
            actions("", "", &["-own.service", &format!("-{wants}/own.service")]),
            ["Stop(own.service)"]
        );
        let links = [format!("-{wants}/cron.service"), "-sockets.target.wants/cron.socket".to_owned()];
        assert_eq!(
            actions("", "units.cron = 'disabled'", &[&links[0], &links[1]]),
            ["Stop(cron.service)", "StopIfDisabled(cron.socket)"]
        );
        let own = ["own.service", "a.target.wants/own.service"];
        assert_eq!(actions("", "units.own.text = ''", &own), ["Restart(own.service)"]);
        let getty = "units = {'getty@' = 'disabled', 'getty@tty1' = 'enabled'}";
        let links = ["-getty.target.wants/getty@tty2.service"];
        assert_eq!(actions("", getty, &links), ["StopIfDisabled(getty@tty2.service)"]);
    }
}
