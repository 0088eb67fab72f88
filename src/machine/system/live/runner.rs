//! Drives the [`Queue`] of a running system, and watches the configured units.
//!
//! Tasks: one for each running action, and one that asks systemd about units. They end with the [`Runner`]. Actions that
//! have not succeeded are saved in the node's state directory, where the next agent finds them after a handover.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use config::configuration::progress::{is_retrying, retrying};
use config::configuration::system::System;
use model::drift::Difference;
use model::paths::replace_file;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::task::{AbortHandle, JoinSet};

use super::drift::{AsApplied, KernelWatch};
use super::parameters::{EarlierValues, is_of_network};
use super::persistent::Persistent;
use super::queue::{Id, Queue};
use super::systemd::{self, Checked, Health};
use super::{Action, SystemChange, Units, at_boot, firewall_of, is_still_needed};
use crate::system::plan::is_of_init;
use crate::system::units::install::Name;
use crate::system::{Applied, mounted_at};

/// Files in the state directory: the [`Record`], the [`Persistent`] settings, and the changes that have no actions yet.
const RECORD: &str = "configuring";
const LASTING: &str = "lasting";
const NOTES: &str = "changed-files";
/// Exists once systemd accepts commands.
const SYSTEMD_SOCKET: &str = "/run/systemd/private";
/// How long to wait for systemd's socket, and how long another init gets to mount fstab.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(60);
const OTHER_INIT: Duration = Duration::from_secs(5);
/// How often units are checked while one starts. A service that fails within this time never counts as started.
const CHECK_STARTING: Duration = Duration::from_secs(1);
/// How often units are checked while one has failed, and otherwise.
const CHECK_FAILED: Duration = Duration::from_secs(5);
const CHECK_AT_REST: Duration = Duration::from_secs(30);

/// What a successor process needs to continue.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    /// The units of the configuration that was applied last.
    units: Units,
    actions: Vec<Action>,
    /// Whether init had not started when this was written.
    is_booting: bool,
    #[serde(default)]
    parameters: EarlierValues,
    /// The values of the configured network parameters before init started. Only `follow_undone_boot` restores them.
    #[serde(default)]
    before_init: EarlierValues,
    #[serde(default)]
    as_applied: AsApplied,
}

/// The result of a task.
enum TaskResult {
    Action(Id, Result<(), String>),
    Check(u64, Result<Checked, String>),
}

/// Brings a running system to the state that its files describe.
pub struct Runner {
    state: PathBuf,
    has_systemd: bool,
    queue: Queue,
    tasks: JoinSet<TaskResult>,
    running: BTreeMap<Id, AbortHandle>,
    /// The configured units; `None` until the first change, if no earlier process has recorded them.
    units: Option<Units>,
    /// The persistent settings that are in effect, and those that are configured.
    lasting: Persistent,
    configured: Persistent,
    parameters: EarlierValues,
    before_init: EarlierValues,
    /// The mount points with the option `x-systemd.automount`, and those with `bg`.
    automounts: BTreeSet<String>,
    background: BTreeSet<String>,
    /// The mount points that require a unit. Each attempt runs that unit again, which may format a disk.
    prepared: BTreeSet<String>,
    /// The mount points with the option `nofail`, for which nothing waits.
    optional: BTreeSet<String>,
    /// The units whose health is not `Health::Fine`.
    health: BTreeMap<String, Health>,
    kernel: KernelWatch,
    /// What somebody has changed in the kernel, and about units, each with the action that repairs it.
    kernel_drift: Vec<(Difference, Action)>,
    unit_drift: Vec<(Difference, Action)>,
    may_differ: BTreeSet<String>,
    /// When to check units next; `None` during a check.
    next_check: Option<Instant>,
    /// Counts scheduled checks. The result of an earlier one is outdated.
    round: u64,
}

impl Runner {
    /// Records `system` as that of a machine whose init is about to start. Init does the work; the actions repeat what
    /// fails there.
    pub fn before_init(state: &Path, system: &System) {
        let mut before_init = EarlierValues::default();
        system.sysctl.keys().filter(|name| is_of_network(name)).for_each(|name| before_init.add(name, true));
        before_init.read();
        let record = Record {
            before_init,
            units: Units::of(system),
            actions: at_boot(system),
            is_booting: true,
            ..Record::default()
        };
        save(&state.join(RECORD), &record);
        save(&state.join(LASTING), &Persistent::of(system));
    }

    /// Continues the work that is recorded in `state`. Call [`Runner::change`] next.
    pub async fn resume(state: PathBuf, has_systemd: bool) -> Self {
        let record = load::<Record>(&state.join(RECORD));
        if record
            .as_ref()
            .is_some_and(|record| record.is_booting && (has_systemd || !record.actions.is_empty()))
        {
            wait_for_init(has_systemd).await;
        }
        let parameters = record.as_ref().map_or_default(|record| record.parameters.clone());
        let before_init = record.as_ref().map_or_default(|record| record.before_init.clone());
        let kernel = KernelWatch::resume(record.as_ref().map_or_default(|record| record.as_applied.clone()));
        let (units, actions) = record.map(|record| (record.units, record.actions)).unzip();
        let mut queue = Queue::default();
        actions.into_iter().flatten().for_each(|action| queue.add(action, Instant::now()));
        let watched = units.iter().flat_map(Units::watched).filter(|_| has_systemd);
        let lasting: Persistent = load(&state.join(LASTING)).unwrap_or_default();
        Self {
            health: watched.map(|unit| (unit.clone(), Health::Starting)).collect(),
            configured: lasting.clone(),
            lasting,
            parameters,
            before_init,
            state,
            has_systemd,
            queue,
            units,
            tasks: JoinSet::new(),
            running: BTreeMap::new(),
            automounts: BTreeSet::new(),
            background: BTreeSet::new(),
            prepared: BTreeSet::new(),
            optional: BTreeSet::new(),
            kernel,
            kernel_drift: Vec::new(),
            unit_drift: Vec::new(),
            may_differ: BTreeSet::new(),
            next_check: Some(Instant::now()),
            round: 0,
        }
    }

    /// Returns the file in which [`apply_with`](crate::system::apply_with) must note its changes.
    pub fn notes(&self) -> PathBuf {
        self.state.join(NOTES)
    }

    /// Queues what the system needs after the changes in `applied`, and drops what it does not need any more.
    pub fn change(&mut self, system: &System, applied: &Applied) {
        let units = Units::of(system);
        let now = Instant::now();
        let past = self.units.as_ref();
        if past.is_some() {
            let mut new = &Persistent::of(system).mount_points() - &self.lasting.mount_points();
            new.retain(|point| !is_of_init(point));
            let mounted = mounted_at(&new).unwrap_or_default();
            mounted.intersection(&new).for_each(|point| self.lasting.add_foreign(point));
            for name in self.parameters.restore(&system.sysctl) {
                self.lasting.remove_parameter(&name);
            }
            for name in system.sysctl.keys() {
                self.parameters.add(name, self.lasting.has_parameter(name));
            }
        }
        let change =
            SystemChange { past, lasting: &self.lasting, system, applied, has_systemd: self.has_systemd };
        let actions = change.actions(systemd::has_unit);
        self.queue.retain(|action, has_failed| is_still_needed(action, has_failed, system));
        actions.into_iter().for_each(|action| self.queue.add(action, now));
        self.running.retain(|id, task| {
            let is_needed = self.queue.contains(*id);
            if !is_needed {
                task.abort();
            }
            is_needed
        });
        let watched: BTreeSet<&String> = units.watched().collect();
        for dropped in past.iter().flat_map(|past| past.watched()).filter(|unit| !watched.contains(unit)) {
            self.health.remove(dropped);
        }
        let options = ["x-systemd.automount", "bg", "x-systemd.requires", "nofail"];
        [self.automounts, self.background, self.prepared, self.optional] = options.map(|option| {
            let mounts = system.mounts.iter().filter(|(_, mount)| mount.has_option(option));
            mounts.map(|(point, _)| point.clone()).collect()
        });
        self.unit_drift.retain(|(difference, action)| {
            let is_wanted = match action {
                Action::Stop(unit) => units.off.contains(unit),
                _ => action.started_unit().is_some_and(|unit| watched.contains(unit)),
            };
            is_wanted && !system.may_differ.contains(&difference.entry)
        });
        self.may_differ.clone_from(&system.may_differ);
        self.kernel.follow(system);
        self.look_at_kernel();
        self.units = Some(units);
        self.configured = Persistent::of(system);
        self.save();
        let _ = std::fs::remove_file(self.notes());
        self.check_in(CHECK_STARTING);
    }

    /// Completes a [change](Self::change) that rolls back settings with which the machine has booted.
    ///
    /// Parameters of the network get the kernel's values back, and a firewall loads its files even without a `restart`.
    pub fn follow_undone_boot(&mut self, system: &System, applied: &Applied) {
        self.before_init.restore(&system.sysctl);
        let units: BTreeSet<&str> = applied.changed.keys().filter_map(|path| firewall_of(path)).collect();
        for unit in units.into_iter().filter(|unit| self.has_systemd && systemd::has_unit(unit)) {
            self.queue.add(Action::TryRestart(unit.to_owned()), Instant::now());
        }
        self.save();
    }

    /// Queues the actions that repair drift, after a [change](Self::change). A drain may have
    /// stopped units, so they are left alone unless `includes_units` is true.
    pub fn repair(&mut self, includes_units: bool) {
        let mut drift = std::mem::take(&mut self.kernel_drift);
        if includes_units {
            drift.append(&mut self.unit_drift);
        }
        for (_, action) in drift {
            self.queue.add(action, Instant::now());
        }
        self.save();
    }

    /// Returns what somebody has changed since it was applied, except for files.
    pub fn differences(&self) -> impl Iterator<Item = &Difference> {
        self.kernel_drift.iter().chain(&self.unit_drift).map(|(difference, _)| difference)
    }

    fn look_at_kernel(&mut self) {
        let is_parameter = |action: &Action| matches!(action, Action::Parameter(..) | Action::Patterns);
        let queued: BTreeSet<&Action> = self.queue.actions().map(|(action, _)| action).collect();
        // Setting one parameter may change others.
        let sets_parameters =
            self.queue.actions().any(|(action, error)| is_parameter(action) && error.is_none());
        self.kernel_drift =
            self.kernel.look(|action| queued.contains(action) || sets_parameters && is_parameter(action));
    }

    fn note_units(&mut self, differences: BTreeMap<String, &str>) {
        self.unit_drift.clear();
        for (unit, found) in differences {
            let difference = Difference::new(format!("unit {unit}"), found);
            let is_off = self.units.as_ref().is_some_and(|units| units.off.contains(&unit));
            let is_pending = self.queue.actions().any(|(action, _)| {
                action.started_unit() == Some(&unit)
                    || matches!(action, Action::Stop(other) if *other == unit)
            });
            if !is_pending && !self.may_differ.contains(&difference.entry) {
                self.unit_drift
                    .push((difference, if is_off { Action::Stop(unit) } else { Action::Start(unit) }));
            }
        }
    }

    /// Retries at once what has failed: a new configuration may have removed the cause.
    pub fn retry_all(&mut self) {
        self.queue.retry_all(Instant::now());
    }

    /// Works until the progress may have changed. If this is cancelled, nothing is lost.
    pub async fn advance(&mut self) {
        let now = Instant::now();
        let due = self.queue.start(now);
        let sets_parameter =
            due.iter().any(|(_, action)| matches!(action, Action::Parameter(..) | Action::Patterns));
        if sets_parameter && self.parameters.read() {
            self.save();
        }
        for (id, action) in due {
            let is_automount = matches!(&action, Action::Mount(point) if self.automounts.contains(point));
            let is_background = matches!(&action, Action::Mount(point) if self.background.contains(point));
            let work = action.run(self.has_systemd, is_automount, is_background);
            self.running.insert(id, self.tasks.spawn(async move { TaskResult::Action(id, work.await) }));
        }
        if self.next_check.take_if(|due| *due <= now).is_some() {
            self.start_check();
        }
        let deadline = self.queue.deadline().into_iter().chain(self.next_check).min();
        tokio::select! {
            Some(ended) = self.tasks.join_next() => match ended {
                Ok(TaskResult::Action(id, result)) => self.action_ended(id, result),
                Ok(TaskResult::Check(round, checked)) if round == self.round => {
                    self.look_at_kernel();
                    let health = checked.map(|Checked { health, differences }| {
                        self.note_units(differences);
                        health
                    });
                    self.check_ended(health);
                }
                // The check is outdated, or the task was aborted.
                Ok(TaskResult::Check(..)) | Err(_) => {}
            },
            () = tokio::time::sleep_until(deadline.unwrap_or(now).into()), if deadline.is_some() => {}
            else => std::future::pending().await,
        }
    }

    /// Starts to check the units and the kernel, if the configuration has anything for them.
    fn start_check(&mut self) {
        let round = self.round;
        let units = self.units.clone().unwrap_or_default();
        let watched: BTreeSet<String> = units.watched().chain(self.health.keys()).cloned().collect();
        if self.has_systemd && !(watched.is_empty() && units.off.is_empty()) {
            self.tasks.spawn(async move { TaskResult::Check(round, systemd::check(watched, units).await) });
        } else if !self.kernel.is_idle() {
            self.tasks.spawn(async move { TaskResult::Check(round, Ok(Checked::default())) });
        }
    }

    fn action_ended(&mut self, id: Id, result: Result<(), String>) {
        self.running.remove(&id);
        let Some(action) = self.queue.end(id, result, Instant::now()) else {
            // The action has failed. A mount that requires a unit is not retried by itself, because that may format a disk.
            return self
                .queue
                .park(|action| matches!(action, Action::Mount(point) if self.prepared.contains(point)));
        };
        self.kernel.forget(&action);
        self.look_at_kernel();
        if let Some(unit) = action.started_unit().filter(|unit| !Name::of(unit).is_template()) {
            self.health.insert(unit.clone(), Health::Starting);
            self.check_in(CHECK_STARTING);
        }
        if matches!(action, Action::Mount(_)) {
            // systemd does not start a service when a mount that it requires comes late.
            for (unit, _) in self.health.iter().filter(|(_, health)| **health == Health::NeverStarted) {
                self.queue.add(Action::Start(unit.clone()), Instant::now());
            }
        }
        self.save();
    }

    fn check_ended(&mut self, found: Result<BTreeMap<String, Health>, String>) {
        let found = match found {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!("cannot ask systemd about units: {error}");
                return self.check_in(CHECK_FAILED);
            }
        };
        // Selects the units that `self.health` must track.
        let is_news = |(unit, health): &(String, Health)| match health {
            Health::Fine => false,
            // A job of a timer or of an administrator is not part of the change.
            Health::Starting => self.health.contains_key(unit),
            Health::NeverStarted => {
                !self.queue.actions().any(|(action, _)| action.started_unit() == Some(unit))
            }
            // A file may name a unit to restart that only some images have.
            Health::Missing => self.units.as_ref().is_some_and(|units| units.on.contains(unit)),
            Health::Failed | Health::Restarting => true,
        };
        // A service that fails and restarts in turn stays failed until it runs.
        let keep_failure = |(unit, health): (String, Health)| match (health, self.health.get(&unit)) {
            (Health::Starting, Some(failed @ (Health::Failed | Health::Restarting))) => (unit, *failed),
            _ => (unit, health),
        };
        self.health = found.into_iter().filter(is_news).map(keep_failure).collect();
        let is_starting = self.health.values().any(|health| *health == Health::Starting);
        let is_at_rest = self.health.values().all(|health| *health == Health::Missing);
        self.check_in(match (is_starting, is_at_rest) {
            (true, _) => CHECK_STARTING,
            (false, false) => CHECK_FAILED,
            (false, true) => CHECK_AT_REST,
        });
    }

    fn check_in(&mut self, pause: Duration) {
        self.round += 1;
        self.next_check = Some(Instant::now() + pause);
    }

    /// Returns what has failed. Failures that no retry can cure come first.
    pub fn problems(&self) -> Vec<String> {
        let failed = || self.queue.actions().filter_map(|(action, error)| Some((action, error?)));
        let actions = failed().map(|(action, error)| match self.queue.retries(action) {
            true => format!("{action}: {}", retrying(error)),
            false => format!("{action}: {error}"),
        });
        // A unit that is about to restart may have failed because of the previous configuration.
        let is_queued = |unit| self.queue.actions().any(|(action, _)| action.started_unit() == Some(unit));
        let may_mount = self
            .queue
            .actions()
            .any(|(action, _)| matches!(action, Action::Mount(_)) && self.queue.retries(action));
        let units = self.health.iter().filter(|(unit, _)| !is_queued(*unit)).filter_map(|(unit, health)| {
            let (what, why) = match health {
                Health::Failed | Health::Restarting => ("has failed", format!("see `journalctl -u {unit}`")),
                Health::NeverStarted => ("has not started", "a unit that it requires has failed".to_owned()),
                // The plan reports a unit that the image lacks.
                Health::Fine | Health::Starting | Health::Missing => return None,
            };
            let is_retried = *health == Health::Restarting || *health == Health::NeverStarted && may_mount;
            Some(format!("{unit} {what}: {}", if is_retried { retrying(why) } else { why }))
        });
        let mut problems: Vec<String> = actions.chain(units).collect();
        problems.sort_by_cached_key(|problem| is_retrying(problem));
        problems
    }

    /// Returns the mounts, swap devices, scratch entries and units that do not work.
    /// The value is true if one has failed, and false if it is still starting.
    /// A rollout compares these names with those of an earlier release.
    pub fn broken(&self) -> BTreeMap<String, bool> {
        let mut broken = BTreeMap::new();
        for (unit, health) in &self.health {
            broken.insert(format!("unit {unit}"), *health != Health::Starting);
        }
        for (action, error) in self.queue.actions() {
            let has_failed = error.is_some();
            match action {
                Action::Mount(point) => {
                    let is_starting = self.queue.first_mounts().any(|first| first == point);
                    broken.insert(format!("mount {point}"), !is_starting);
                }
                Action::Remount(point, _) => {
                    broken.insert(format!("mount {point}"), has_failed);
                }
                Action::Swap(what) => {
                    broken.insert(format!("swap {what}"), has_failed);
                }
                Action::Scratch => match crate::disk::scratch::missing(&self.state) {
                    Ok(names) => {
                        for name in names {
                            broken.insert(format!("scratch {name}"), has_failed);
                        }
                    }
                    // The attempt reads the same files, and its error names the one that is damaged.
                    Err(_) => {
                        broken.insert("scratch".to_owned(), has_failed);
                    }
                },
                Action::Start(unit) | Action::Restart(unit) | Action::TryRestart(unit) => {
                    broken.insert(format!("unit {unit}"), has_failed);
                }
                _ => {}
            }
        }
        broken
    }

    /// Whether a mount that packages may need is in its first attempt.
    pub fn is_mounting(&self) -> bool {
        self.queue.first_mounts().any(|point| !self.optional.contains(point))
    }

    /// Returns what has neither succeeded nor failed yet.
    pub fn waiting(&self) -> Vec<String> {
        let actions = self.queue.actions().filter(|(_, error)| error.is_none());
        let units = self.health.iter().filter(|(_, health)| **health == Health::Starting);
        actions
            .map(|(action, _)| action.to_string())
            .chain(units.map(|(unit, _)| format!("start {unit}")))
            .collect()
    }

    /// Returns what the configuration has dropped or changed, and stays in effect until the next boot. `packages`
    /// is the state directory of the packages.
    pub fn stays_until_reboot(&self, packages: &Path) -> Vec<String> {
        let mut mounted = mounted_at(&self.lasting.mount_points()).unwrap_or_default();
        for (action, error) in self.queue.actions() {
            if let (Action::Unmount(point), None) = (action, error) {
                mounted.remove(point);
            }
        }
        let staying = self.lasting.not_in(&self.configured).filter(|key| key.is_there(packages, &mounted));
        let scratch = crate::disk::scratch::needs_reboot(&self.state).then(|| "scratch".to_owned());
        staying.map(|key| key.clone().into()).chain(scratch).collect()
    }

    fn save(&mut self) {
        let actions: Vec<Action> = self.queue.actions().map(|(action, _)| action.clone()).collect();
        let unmounts = actions.iter().filter_map(|action| match action {
            Action::Unmount(point) => Some(point.as_str()),
            _ => None,
        });
        self.lasting.add(&self.configured, &unmounts.collect());
        let units = self.units.clone().unwrap_or_default();
        let record = Record {
            units,
            actions,
            is_booting: false,
            parameters: self.parameters.clone(),
            before_init: self.before_init.clone(),
            as_applied: self.kernel.applied.clone(),
        };
        save(&self.state.join(RECORD), &record);
        save(&self.state.join(LASTING), &self.lasting);
    }
}

async fn wait_for_init(has_systemd: bool) {
    let listens = async {
        while !(has_systemd && Path::new(SYSTEMD_SOCKET).exists()) {
            tokio::time::sleep(CHECK_STARTING).await;
        }
    };
    let _ = tokio::time::timeout(if has_systemd { SYSTEMD_TIMEOUT } else { OTHER_INIT }, listens).await;
}

fn load<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

fn save(path: &Path, value: &impl Serialize) {
    let text = serde_json::to_vec(value).map_err(Into::into);
    if let Err(error) = text.and_then(|text| replace_file(path, &text)) {
        tracing::warn!(
            "cannot save the progress of the configuration; a node upgrade will lose it: {error:#}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::scratch::ENTRIES;
    use crate::system::tests::system;

    #[tokio::test]
    async fn parts_are_broken_from_the_boot_until_they_work() {
        let state = tempfile::tempdir().unwrap();
        let system = system(
            "[all]\nmounts = {'/a'.what = 'a:/x', '/a/in'.what = 'a:/y', '/b'.what = 'b:/x'}\n\
             units.db = 'enabled'\nscratch.fast = {disks = 'nvme', mount = '/fast'}",
        );
        save(&state.path().join(ENTRIES), &system.scratch);
        let record = Record { units: Units::of(&system), actions: at_boot(&system), ..Record::default() };
        save(&state.path().join(RECORD), &record);
        let mut runner = Runner::resume(state.path().to_owned(), true).await;
        runner.change(&system, &Applied::default());
        let names = ["mount /a", "mount /a/in", "mount /b", "scratch fast", "unit db.service"];
        assert_eq!(runner.broken(), names.map(|name| (name.to_owned(), false)).into());

        for (id, action) in runner.queue.start(Instant::now()) {
            let works = action == Action::Mount("/b".into());
            runner.action_ended(id, if works { Ok(()) } else { Err("no disk".into()) });
        }
        runner.check_ended(Ok([("db.service".to_owned(), Health::NeverStarted)].into()));
        let names = ["mount /a", "mount /a/in", "scratch fast", "unit db.service"];
        assert_eq!(runner.broken(), names.map(|name| (name.to_owned(), true)).into());

        runner.check_ended(Ok(["db.service", "other.service"]
            .map(|unit| (unit.to_owned(), Health::Missing))
            .into()));
        assert_eq!(
            runner.broken(),
            names.map(|name| (name.to_owned(), true)).into(),
            "the image lacks the unit"
        );
    }
}
