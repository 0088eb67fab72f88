//! Updates a running system after [`apply`](super::apply) has changed its files: reload, start, stop, mount.
//!
//! [`steps`] decides, [`run`] executes. The system's own programs do the work.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::Applied;
use super::plan::{SSHD, mount_line};
use crate::configuration::layer::{Mount, Unit, UnitState};
use crate::configuration::system::System;

/// Timeout for one step. Slower services keep starting in the background.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Where units and their links are.
const UNITS: &str = "/etc/systemd/system/";
/// Maximum length of program output quoted in an error.
const MAX_MESSAGE: usize = 200;

/// A program with its arguments.
pub(super) type Step = Vec<String>;

/// The consequence of a failed step, besides being reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OnFailure {
    Nothing,
    /// The next change of the configuration tries again, as if this file had changed.
    Retry(&'static str),
    /// This mount point stays mounted until a reboot.
    Mounted(String),
}

/// The outcome of [`run`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) problems: Vec<String>,
    /// Files that count as changed next time.
    pub(crate) again: BTreeMap<String, bool>,
    /// Mount points that could not be unmounted.
    pub(crate) mounted: Vec<String>,
}

/// Settings that persist until the next boot even if removed from the configuration: by name, with the value to
/// compare.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Persistent(BTreeMap<String, String>);

impl Persistent {
    fn of(system: &System) -> Self {
        let sysctl = system.sysctl.keys().map(|name| (format!("{SYSCTL}{name}"), String::new()));
        let modules =
            system.modules.iter().map(|(name, options)| (format!("{MODULE}{name}"), options.clone()));
        let packages = system.packages.keys().map(|name| (format!("{PACKAGE}{name}"), String::new()));
        let mount =
            |(point, mount): (&String, &Mount)| Some((format!("{MOUNT}{point}"), mount_line(point, mount)?));
        let mounts = system.mounts.iter().filter_map(mount);
        Self(sysctl.chain(modules).chain(packages).chain(mounts).collect())
    }

    /// Adds the settings of `system`. The mount points in `mounted` still have their previous filesystems.
    pub(crate) fn add(&mut self, system: &System, mounted: &[String]) {
        let stays = |point: &str| mounted.iter().any(|mounted| mounted == point);
        self.0.retain(|name, _| name.strip_prefix(MOUNT).is_none_or(stays));
        for (name, value) in Self::of(system).0 {
            self.0.entry(name).or_insert(value);
        }
    }

    /// Returns the mount points of these settings and of `system`.
    pub(crate) fn mount_points(&self, system: &System) -> BTreeSet<String> {
        let own = self.0.keys().filter_map(|name| name.strip_prefix(MOUNT)).map(str::to_owned);
        own.chain(system.mounts.keys().cloned()).collect()
    }

    /// Returns the mount points that `system` removes or changes, nested ones first.
    fn unmounts(&self, system: &System) -> Vec<String> {
        let now = Self::of(system).0;
        let gone = self.0.iter().rev().filter(|(name, line)| now.get(*name) != Some(line));
        gone.filter_map(|(name, _)| name.strip_prefix(MOUNT)).map(str::to_owned).collect()
    }

    /// Whether a setting that `system` removes or changes is still active. `is_there` checks a setting by name.
    pub(crate) fn differs(&self, system: &System, is_there: impl Fn(&str) -> bool) -> bool {
        let now = Self::of(system).0;
        self.0.iter().any(|(name, value)| now.get(name) != Some(value) && is_there(name))
    }
}

/// Prefixes of the names in [`Persistent`].
const SYSCTL: &str = "sysctl ";
const MODULE: &str = "module ";
const PACKAGE: &str = "package ";
const MOUNT: &str = "mount ";

/// Whether a [`Persistent`] setting is active. `packages` is the state directory of [`packages`](super::packages).
pub(crate) fn is_there(name: &str, packages: &Path, mounted: &BTreeSet<String>) -> bool {
    let at = |top: &str, name: &str| Path::new(top).join(name).exists();
    if let Some(name) = name.strip_prefix(SYSCTL) {
        // Patterns and interfaces with a dot have several names.
        name.contains(['*', '/']) || name.starts_with('-') || at("/proc/sys", &name.replace('.', "/"))
    } else if let Some(name) = name.strip_prefix(MODULE) {
        at("/sys/module", &name.replace('-', "_"))
    } else if let Some(name) = name.strip_prefix(PACKAGE) {
        packages.join(format!("{name}.done")).exists()
    } else {
        name.strip_prefix(MOUNT).is_some_and(|point| mounted.contains(point))
    }
}

/// Returns the steps to run, in order. `past` is the system before the change, and `persistent` its persistent
/// settings. `mounted` lists all mount points, and `has_unit` checks whether systemd finds a unit now.
pub(crate) fn steps(
    (past, persistent): (&System, &Persistent),
    system: &System,
    applied: &Applied,
    mounted: &BTreeSet<String>,
    has_systemd: bool,
    has_unit: impl Fn(&str) -> bool,
) -> Vec<(Step, OnFailure)> {
    const PARAMETERS: &str = "/etc/sysctl.d/90-bootfabric.conf";
    const MODULES: &str = "/etc/modules-load.d/bootfabric.conf";
    const FSTAB: &str = "/etc/fstab";
    let changed = |path: &str| applied.changed.contains_key(path);
    let step = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Step>();
    let mut steps = Vec::new();
    // Some kernel parameters exist only with their module.
    if changed(MODULES) {
        let load = |name: &String| (step(&["modprobe", name]), OnFailure::Retry(MODULES));
        steps.extend(system.modules.keys().map(load));
    }
    if changed(PARAMETERS) && !system.sysctl.is_empty() {
        steps.push((step(&["sysctl", "-q", "-p", PARAMETERS]), OnFailure::Retry(PARAMETERS)));
    }
    let mut unmounts = persistent.unmounts(system);
    unmounts.retain(|point| mounted.contains(point));
    // Stop units before `daemon-reload` makes systemd forget them.
    let (stopped, others): (Vec<_>, Vec<_>) =
        unit_steps(past, system, applied, has_unit).into_iter().partition(|(verb, _)| *verb == "stop");
    let systemctl =
        |(verb, unit): (&str, String)| (step(&["systemctl", "--no-block", verb, &unit]), OnFailure::Nothing);
    if has_systemd {
        // Wait for the stop before unmounting: the service may use the filesystem.
        let waits = if unmounts.is_empty() { "--no-block" } else { "--quiet" };
        let stop =
            |(verb, unit): (&str, String)| (step(&["systemctl", waits, verb, &unit]), OnFailure::Nothing);
        steps.extend(stopped.into_iter().map(stop));
    }
    let unmount = |point: &String| (step(&["umount", point]), OnFailure::Mounted(point.clone()));
    steps.extend(unmounts.iter().map(unmount));
    if has_systemd && (changed(FSTAB) || applied.changed.keys().any(|path| path.starts_with(UNITS))) {
        steps.push((step(&["systemctl", "daemon-reload"]), OnFailure::Nothing));
    }
    let is_missing =
        |point: &&String| unmounts.contains(point) || changed(FSTAB) && !mounted.contains(*point);
    let missing = system.mounts.keys().filter(is_missing);
    steps.extend(missing.map(|point| (step(&["mount", point]), OnFailure::Retry(FSTAB))));
    if has_systemd {
        steps.extend(others.into_iter().map(systemctl));
        for (name, unit) in past.units.iter().filter(|(name, _)| !system.units.contains_key(*name)) {
            // Fall back to the image's default state.
            let script = match unit {
                Unit { state: Some(UnitState::Disabled | UnitState::Masked), .. } => {
                    "case $(systemctl is-enabled \"$0\") in enabled*) systemctl --no-block start \"$0\" ;; esac"
                }
                Unit { text: None, .. } => {
                    "case $(systemctl is-enabled \"$0\") in disabled) systemctl --no-block stop \"$0\" ;; esac"
                }
                Unit { text: Some(_), .. } => continue,
            };
            steps.push((step(&["sh", "-c", script, name]), OnFailure::Nothing));
        }
    }
    steps
}

/// Returns each unit that changes with its `systemctl` verb.
fn unit_steps(
    past: &System,
    system: &System,
    applied: &Applied,
    has_unit: impl Fn(&str) -> bool,
) -> BTreeSet<(&'static str, String)> {
    let mut steps = BTreeSet::new();
    for (whole, is_there) in &applied.changed {
        let Some(path) = whole.strip_prefix(UNITS) else { continue };
        let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
        let verb = match (system.units.get(name), directory) {
            (Some(Unit { state: Some(UnitState::Disabled | UnitState::Masked), .. }), _) => "stop",
            // Its file changed, not only the links to it.
            (Some(_), "") => "restart",
            (Some(_), _) => "start",
            // Only the configuration provided this unit.
            (None, "") if applied.removed.contains(whole) && !has_unit(name) => "stop",
            // The image starts it, and the configuration no longer prevents that.
            (None, directory) if *is_there && directory.ends_with(".wants") => "start",
            // An alias, or a unit that the image has as well.
            (None, _) => continue,
        };
        steps.insert((verb, name.to_owned()));
    }
    // A unit that restarts need not be started.
    let restarting: BTreeSet<String> =
        steps.iter().filter(|(verb, _)| *verb == "restart").map(|(_, name)| name.clone()).collect();
    steps.retain(|(verb, name)| *verb == "restart" || !restarting.contains(name));
    let changed = |path: &str| applied.changed.contains_key(path);
    // Removing a configured file may have restored the image's own.
    let removed = past.files.iter().filter(|(path, _)| !system.files.contains_key(*path));
    let named = system.files.iter().chain(removed).filter(|(path, _)| changed(path));
    let named = named.filter_map(|(_, file)| file.as_ref()?.restart.clone());
    // Use patterns: a service's name varies by distribution, and a pattern without a match is not an error.
    let services = [
        ("/etc/systemd/timesyncd.conf.d/bootfabric.conf", "systemd-timesyncd.service"),
        ("/etc/systemd/resolved.conf.d/bootfabric.conf", "systemd-resolved.service"),
        (SSHD, "ssh*.service"),
    ];
    let own = services.into_iter().filter(|(path, _)| changed(path)).map(|(_, unit)| unit);
    let clock = system.time_sources.as_ref().filter(|path| changed(path)).map(|_| "chrony*.service");
    // `try-restart` does not start a stopped service.
    steps.extend(named.chain(own.chain(clock).map(str::to_owned)).map(|unit| ("try-restart", unit)));
    steps
}

/// Executes the steps.
pub(crate) async fn run(steps: Vec<(Step, OnFailure)>) -> Outcome {
    let mut outcome = Outcome::default();
    for (step, failed) in steps {
        // The old filesystem is still there.
        if outcome.mounted.iter().any(|point| step == ["mount", point]) {
            continue;
        }
        let Err(why) = execute(&step, TIMEOUT).await else { continue };
        outcome.problems.push(format!("{}: {why}", step.join(" ")));
        match failed {
            OnFailure::Nothing => {}
            OnFailure::Retry(file) => drop(outcome.again.insert(file.to_owned(), true)),
            OnFailure::Mounted(point) => outcome.mounted.push(point),
        }
    }
    outcome
}

/// Executes one step, and kills it with its child processes after `timeout`.
pub(super) async fn execute(step: &[String], timeout: Duration) -> Result<(), String> {
    let Some((program, arguments)) = step.split_first() else { return Ok(()) };
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let child = command.process_group(0).kill_on_drop(true).spawn().map_err(|error| error.to_string())?;
    let group = child.id().map(|id| Pid::from_raw(id.cast_signed()));
    let why = match tokio::time::timeout(timeout, child.wait_with_output()).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) if output.stderr.is_empty() => output.status.to_string(),
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', ", "),
        Ok(Err(error)) => error.to_string(),
        Err(_) => {
            // Fails only if all of them have just exited.
            let _ = group.map(|group| killpg(group, Signal::SIGKILL));
            format!("timed out after {} s", timeout.as_secs())
        }
    };
    Err(why.chars().take(MAX_MESSAGE).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::system::{Content, File};

    fn steps_for(units: &[(&str, Option<UnitState>)], changed: &[(&str, bool)]) -> Vec<String> {
        let unit = |state: &Option<UnitState>| Unit { text: None, state: *state };
        let units = units.iter().map(|(name, state)| ((*name).to_owned(), unit(state))).collect();
        let system = System { units, ..System::default() };
        let changed: BTreeMap<_, _> =
            changed.iter().map(|(path, there)| (format!("{UNITS}{path}"), *there)).collect();
        let removed = changed.keys().filter(|path| !path.ends_with("sshd.service")).cloned().collect();
        let applied = Applied { changed, removed, problems: Vec::new() };
        let past = (&System::default(), &Persistent::default());
        words(steps(past, &system, &applied, &BTreeSet::new(), true, |name| name == "ssh.service"))
    }

    fn words(steps: Vec<(Step, OnFailure)>) -> Vec<String> {
        steps.into_iter().map(|(step, _)| step.join(" ").replace("systemctl --no-block ", "")).collect()
    }

    #[test]
    fn removed_settings_revert_to_those_of_the_image() {
        let file = |restart: &str| {
            let content = Content::Bytes(Vec::new());
            Some(File { content, mode: None, owner: None, group: None, restart: Some(restart.into()) })
        };
        let unit = |state| Unit { text: None, state: Some(state) };
        let mount =
            |what: &str| Mount { what: Some(what.to_owned().try_into().unwrap()), kind: None, options: None };
        let past = System {
            files: [("/etc/a.conf".to_owned(), file("a.service"))].into(),
            units: [
                ("masked.service".to_owned(), unit(UnitState::Masked)),
                ("enabled.service".to_owned(), unit(UnitState::Enabled)),
            ]
            .into(),
            mounts: [
                ("/moved", "a:/x"),
                ("/gone", "a:/y"),
                ("/gone/below", "a:/y"),
                ("/same", "a:/z"),
                ("/away", "a:/y"),
            ]
            .map(|(point, what)| (point.to_owned(), mount(what)))
            .into(),
            sysctl: [("vm.swappiness".to_owned(), "1".to_owned())].into(),
            ..System::default()
        };
        // An equivalent definition of `/same`.
        let word = |text: &str| Some(text.to_owned().try_into().unwrap());
        let same = Mount { kind: word("auto"), options: word("nofail"), ..mount("a:/z") };
        let mounts = [("/moved", mount("b:/x")), ("/same", same)];
        let now = System {
            mounts: mounts.map(|(point, mount)| (point.to_owned(), mount)).into(),
            ..System::default()
        };
        let changed = ["/etc/a.conf", "/etc/fstab"].map(|path| (path.to_owned(), true)).into();
        let applied = Applied { changed, ..Applied::default() };
        let mut persistent = Persistent::default();
        persistent.add(&past, &[]);
        // Somebody has unmounted `/away` already.
        let mounted = ["/", "/moved", "/gone", "/gone/below", "/same"].map(str::to_owned).into();
        let steps = steps((&past, &persistent), &now, &applied, &mounted, true, |_| true);
        let unmounted: Vec<_> =
            steps.iter().filter(|(_, failed)| matches!(failed, OnFailure::Mounted(_))).collect();
        let unmounted: Vec<_> = unmounted.iter().map(|(step, _)| step[1].as_str()).collect();
        assert_eq!(unmounted, ["/moved", "/gone/below", "/gone"]);
        let found = words(steps).join("\n");
        for line in [
            "umount /moved\numount /gone/below\numount /gone\n",
            "daemon-reload\nmount /moved\n",
            "try-restart a.service",
            "in enabled*) start \"$0\" ;; esac masked.service",
            "in disabled) stop \"$0\" ;; esac enabled.service",
        ] {
            assert!(found.contains(line), "{line} is missing in\n{found}");
        }
    }

    #[test]
    fn removed_settings_that_need_a_reboot_are_tracked_until_configured_again() {
        let module = |options: &str| System {
            modules: [("loop".to_owned(), options.to_owned())].into(),
            ..System::default()
        };
        let mount = Mount { what: Some("a:/x".to_owned().try_into().unwrap()), kind: None, options: None };
        let mounts = [("/data".to_owned(), mount)].into();
        let (first, second) = (System { mounts, ..module("max_loop=8") }, module("max_loop=9"));
        let differs = |persistent: &Persistent, system: &System| persistent.differs(system, |_| true);
        let mut persistent = Persistent::default();
        persistent.add(&first, &[]);
        assert!(!differs(&persistent, &first) && differs(&persistent, &second));
        assert!(!persistent.differs(&second, |name| name == "mount /elsewhere"), "no such setting is active");
        assert_eq!(persistent.unmounts(&second), ["/data"]);
        persistent.add(&second, &["/data".to_owned()]);
        assert!(differs(&persistent, &module("max_loop=8")), "it is still mounted");
        persistent.add(&second, &[]);
        assert!(!differs(&persistent, &module("max_loop=8")));
    }

    #[test]
    fn only_settings_present_on_the_machine_can_persist() {
        let (packages, mounted) = (tempfile::tempdir().unwrap(), BTreeSet::from(["/data".to_owned()]));
        std::fs::write(packages.path().join("tool.done"), "").unwrap();
        let is_there = |name| is_there(name, packages.path(), &mounted);
        assert!(["sysctl vm.swappiness", "package tool", "mount /data"].into_iter().all(is_there));
        assert!(
            !["sysctl vm.swapiness", "module dumy", "package other", "mount /"].into_iter().any(is_there)
        );
    }

    #[tokio::test]
    async fn a_step_that_fails_is_tried_again_with_the_next_change() {
        let step = |word: &str| vec![word.to_owned()];
        let steps = vec![
            (step("false"), OnFailure::Retry("/etc/fstab")),
            (step("true"), OnFailure::Mounted("/a".to_owned())),
            (step("false"), OnFailure::Mounted("/b".to_owned())),
            // `run` must skip this step, which would fail.
            (vec!["mount".to_owned(), "/b".to_owned()], OnFailure::Nothing),
        ];
        let outcome = run(steps).await;
        assert_eq!((outcome.problems.len(), outcome.mounted), (2, vec!["/b".to_owned()]));
        assert_eq!(outcome.again, [("/etc/fstab".to_owned(), true)].into());
    }

    #[test]
    fn only_units_that_nothing_else_provides_are_stopped() {
        let enabled = Some(UnitState::Enabled);
        // An alias of the ssh server, made or removed, stops nothing.
        let ssh = [("ssh.service", enabled)];
        let links = [("sshd.service", true), ("multi-user.target.wants/ssh.service", true)];
        assert_eq!(steps_for(&ssh, &links), ["systemctl daemon-reload", "start ssh.service"]);
        assert_eq!(steps_for(&[], &[("sshd.service", false)]), ["systemctl daemon-reload"]);
        assert_eq!(steps_for(&[], &[("ssh.service", false)]), ["systemctl daemon-reload"]);
        assert_eq!(
            steps_for(&[], &[("own.service", false)]),
            ["stop own.service", "systemctl daemon-reload"]
        );
        assert_eq!(
            steps_for(
                &[("cron.service", Some(UnitState::Disabled))],
                &[("multi-user.target.wants/cron.service", false)]
            ),
            ["stop cron.service", "systemctl daemon-reload"]
        );
        assert_eq!(
            steps_for(&[], &[("multi-user.target.wants/cron.service", true)]),
            ["systemctl daemon-reload", "start cron.service"]
        );
        assert_eq!(
            steps_for(
                &[("own.service", None)],
                &[("own.service", true), ("a.target.wants/own.service", true)]
            ),
            ["systemctl daemon-reload", "restart own.service"]
        );
    }
}
