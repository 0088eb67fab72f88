//! Sets up scratch filesystems and swap on the machine's own disks: the entries of `scratch` in the configuration.
//!
//! An *erase code* is a hash of a disk's content; the operator lists it in `erase` to allow erasing that content. To *cover*
//! a directory is to make it read-only until its disk is mounted. An *attempt* is one run over all entries.
//!
//! | part | owns |
//! |---|---|
//! | `survey` | the disks of this machine, and what uses them; writes nothing |
//! | `label`, `content` | how a scratch disk is marked, and how it is recognised |
//! | `code` | the erase code of a disk with data |
//! | `decide` | which disks each entry gets, and which may be erased; no I/O |
//! | `volume` | partitions, stripes, filesystems and mounts, by the system's own programs |
//! | `directories` | the directories of the system that live on an entry |
//! | `needs` | the programs and modules that an entry needs |
//! | this one | one attempt, and the record of what this boot has set up |
//!
//! An attempt runs in a process of its own (`bootfabric scratch-up`), so that it can outlast the node: once from a unit
//! before `local-fs.target`, and from the node after each change and until it succeeds. An entry that is set up stays
//! as it is until the next boot. Nothing here unmounts a filesystem or turns swap off.

mod code;
mod content;
mod decide;
mod directories;
mod label;
pub(crate) mod needs;
mod survey;
mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use config::configuration::layer::scratch::Volume;
use model::node_options::NodeConfig;
use model::paths::{CONFIG, STATE, replace_file};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use decide::{Decision, Step};
use directories::{Directory, Stored};
use survey::Disk;
pub use survey::{Listed, list};

/// The unit that makes the first attempt of a boot.
pub(crate) const UNIT: &str = "bootfabric-scratch.service";
/// How long the boot waits for that unit. Checking a large filesystem takes minutes.
pub(crate) const UNIT_TIMEOUT: Duration = Duration::from_secs(900);
/// The drop-in that keeps a service from starting without its directories.
pub(crate) const DROP_IN: &str = "bootfabric-directories.conf";
/// Files in the state directory: the configured [`Entries`], the [`Record`], and the lock of an attempt.
pub(crate) const ENTRIES: &str = "scratch.json";
const RECORD: &str = "scratch-active.json";
const LOCK: &str = "scratch.lock";
/// How long the first attempt waits for a missing disk, as `mounts` does.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long no disk must have appeared before the first attempt decides. Drivers find disks in the background.
const QUIET: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(250);

/// The entries of `scratch` by name.
type Entries = BTreeMap<String, Volume>;
/// The entries that this boot has set up, by name.
type Record = BTreeMap<String, Active>;

/// An entry that is set up.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Active {
    /// The configured entry at the time when it was set up.
    volume: Volume,
    device: PathBuf,
    /// What was left untouched, with the remedy.
    notes: Vec<String>,
    /// The erase codes that would change it.
    codes: Vec<String>,
    /// The directories that are bound to it.
    #[serde(default)]
    bound: BTreeSet<String>,
}

impl Active {
    /// Whether the next boot would set up something else. `now` is the entry in the current configuration.
    fn is_outdated(&self, now: Option<&Volume>) -> bool {
        now.is_none_or(|now| {
            now.erase.iter().any(|code| self.codes.contains(code))
                || self.bound.iter().any(|path| !now.directories.contains_key(path))
                || *now
                    != Volume {
                        erase: now.erase.clone(),
                        directories: now.directories.clone(),
                        ..self.volume.clone()
                    }
        })
    }
}

/// The result of an attempt.
#[derive(Debug, Default)]
pub struct Outcome {
    /// What the attempt has set up.
    pub done: Vec<String>,
    /// The entries that are not set up, each with reason and remedy.
    pub failures: Vec<String>,
    /// What the other entries have left untouched, with the remedy.
    pub notes: Vec<String>,
}

/// The circumstances of an attempt.
struct Attempt<'a> {
    state: &'a Path,
    /// Identifies the fabric on disks.
    fabric: String,
    boot: String,
    /// Whether the unit runs it: at boot, or because an administrator has started the unit.
    is_unit: bool,
    /// Whether no service has started yet.
    is_early: bool,
    /// Lists the disks that it may consider.
    disks: &'a dyn Fn() -> Vec<Disk>,
    /// [`QUIET`] and [`DISK_TIMEOUT`].
    waits: (Duration, Duration),
}

/// Sets up the configured entries that are not set up yet. `is_unit` says that `UNIT` runs this.
///
/// # Errors
/// If the fabric has not booted this machine, or the state directory cannot be used.
pub fn set_up(is_unit: bool) -> anyhow::Result<Outcome> {
    let node = NodeConfig::read(Path::new(CONFIG)).context("this machine has no node of a fabric")?;
    let state = Path::new(STATE);
    // The node starts before init has loaded the drivers.
    let began = Instant::now();
    while !is_unit && began.elapsed() < UNIT_TIMEOUT && needs::is_initializing() {
        std::thread::sleep(QUIET);
    }
    let is_early = is_unit && needs::is_initializing();
    if is_early {
        // Do this first, before a later step can fail or hang.
        cover_directories(state)?;
    }
    if !state.join(RECORD).exists() {
        let _ =
            crate::programs::run("udevadm", &["settle", &format!("--timeout={}", DISK_TIMEOUT.as_secs())]);
    }
    let attempt = Attempt {
        state,
        fabric: code::digest(&[&serde_json::to_vec(&node.trust_root)?]),
        boot: crate::soft_reboot::boot_id(state).context("cannot identify this boot")?,
        is_unit,
        is_early,
        disks: &survey::disks,
        waits: (QUIET, DISK_TIMEOUT),
    };
    let outcome = attempt.run()?;
    if !is_unit && outcome.failures.is_empty() {
        // Otherwise a failure at boot would leave the system degraded.
        let _ = crate::programs::run("systemctl", &["reset-failed", UNIT]);
    }
    Ok(outcome)
}

/// Covers all configured directories: makes them read-only until their disk is mounted, so that no service writes to memory.
/// The attempt reports those for which that fails.
fn cover_directories(state: &Path) -> anyhow::Result<()> {
    let entries: Entries = load(&state.join(ENTRIES))?.unwrap_or_default();
    for path in entries.values().flat_map(|entry| entry.directories.keys()) {
        let _ = directories::cover(path);
    }
    Ok(())
}

/// Runs an attempt in a child process, which continues if this future is cancelled. The error lists all problems.
pub(crate) async fn attempt() -> Result<(), String> {
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0("bootfabric").arg("scratch-up").stdin(std::process::Stdio::null());
    linux::cpus::unpin_child(&mut command);
    let output = command.output().await.map_err(|error| format!("cannot start a process: {error}"))?;
    String::from_utf8_lossy(&output.stdout).lines().for_each(|done| tracing::info!("scratch: {done}"));
    match String::from_utf8_lossy(&output.stderr).lines().last() {
        _ if output.status.success() => Ok(()),
        Some(why) => Err(why.trim_start_matches("bootfabric: ").to_owned()),
        None => Err(output.status.to_string()),
    }
}

/// Whether an entry that is set up has been changed or removed since. `state` is the node's directory.
///
/// A file that cannot be read proves no change. The attempt reports it.
pub(crate) fn needs_reboot(state: &Path) -> bool {
    let Ok(Some(record)) = load::<Record>(&state.join(RECORD)) else { return false };
    let Ok(entries) = load::<Entries>(&state.join(ENTRIES)) else { return false };
    let entries = entries.unwrap_or_default();
    record.iter().any(|(name, active)| active.is_outdated(entries.get(name)))
}

/// Returns the names of the configured entries that this boot has not set up. `state` is the node's directory.
pub(crate) fn missing(state: &Path) -> anyhow::Result<Vec<String>> {
    let record: Record = load(&state.join(RECORD))?.unwrap_or_default();
    let entries: Entries = load(&state.join(ENTRIES))?.unwrap_or_default();
    let is_complete = |name: &String, entry: &Volume| {
        record
            .get(name)
            .is_some_and(|active| entry.directories.keys().all(|path| active.bound.contains(path)))
    };
    Ok(entries.into_iter().filter(|(name, entry)| !is_complete(name, entry)).map(|(name, _)| name).collect())
}

fn load<T: DeserializeOwned>(path: &Path) -> anyhow::Result<Option<T>> {
    let context = || format!("cannot read {}", path.display());
    match fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        text => serde_json::from_slice(&text.with_context(context)?).with_context(context),
    }
}

impl Attempt<'_> {
    fn run(&self) -> anyhow::Result<Outcome> {
        let lock = File::create(self.state.join(LOCK)).and_then(|file| file.lock().map(|()| file));
        let _lock = lock.context("cannot lock the scratch disks")?;
        let known = load::<Record>(&self.state.join(RECORD))?;
        let mut outcome = Outcome { failures: self.mark_kept()?, ..Outcome::default() };
        let waits = if known.is_some() { Default::default() } else { self.waits };
        let mut record = known.unwrap_or_default();
        if self.is_unit {
            record.retain(|_, active| volume::is_active(&active.volume, &active.device));
        }
        let (entries, disks, decisions) = self.decide(&record, waits)?;
        self.save(&record)?;
        for (name, Decision { step, mut notes, codes, .. }) in decisions {
            let Some(entry) = entries.get(&name) else { continue };
            match self.carry_out(&name, entry, &step, &disks, &mut notes) {
                Ok((device, done)) => {
                    outcome.done.push(format!("{name}: {done}"));
                    record.insert(
                        name,
                        Active { volume: entry.clone(), device, notes, codes, bound: BTreeSet::new() },
                    );
                    self.save(&record)?;
                }
                Err(error) => outcome.failures.push(format!("{name}: {error:#}")),
            }
        }
        let kept = record.values().filter(|active| active.volume.keep);
        let stored: Vec<Stored> = kept.flat_map(|active| Stored::on(&active.volume)).collect();
        for (name, entry) in &entries {
            self.bind_directories(name, entry, record.get_mut(name), &stored, &mut outcome);
        }
        self.save(&record)?;
        for (name, active) in record.iter().filter(|(name, active)| !active.is_outdated(entries.get(*name))) {
            if !volume::is_active(&active.volume, &active.device) {
                outcome
                    .failures
                    .push(format!("{name}: it was turned off: `systemctl restart {UNIT}`, or reboot"));
            }
            let notes = active.notes.iter().filter(|note| !self.is_about_busy_disk(note));
            outcome.notes.extend(notes.map(|note| format!("{name}: {note}")));
        }
        Ok(outcome)
    }

    /// Binds the directories of an entry that are not on its disk yet. Those that cannot be bound become read-only.
    fn bind_directories(
        &self,
        name: &str,
        entry: &Volume,
        active: Option<&mut Active>,
        stored: &[Stored],
        outcome: &mut Outcome,
    ) {
        let device = active.as_ref().map(|active| active.device.clone());
        let mut active = active
            .filter(|active| entry.fault.is_none() && volume::is_active(&active.volume, &active.device));
        let mut has_covered = false;
        let mut has_uncovered = false;
        for (path, files) in &entry.directories {
            let directory = Directory { path, files };
            let was_covered = directories::is_covered(path);
            let is_on_disk = device.as_ref().is_some_and(|device| directories::is_on(path, device));
            // Whether a mount on the directory hides nothing that is in use.
            let is_safe = !is_on_disk && (self.is_early || was_covered || directory.is_unused());
            let Some(active) = active.as_deref_mut() else {
                has_covered |= is_safe && directories::cover(path).is_ok();
                continue;
            };
            let done = if is_on_disk {
                directory.record_files(&active.volume)
            } else if active.bound.contains(path) && !self.is_unit {
                Err(anyhow!("it was unmounted: `systemctl restart {UNIT}`, or reboot"))
            } else if is_safe {
                directory.bind(&active.volume, stored, &mut active.notes).inspect(|()| {
                    outcome.done.push(format!("{name}: {path} is on the disk"));
                    has_uncovered |= was_covered;
                })
            } else {
                Err(anyhow!(
                    "it has files in memory, which the disk would hide: save what you need, and reboot"
                ))
            };
            match done {
                Ok(()) => {
                    active.bound.insert(path.clone());
                }
                Err(error) => {
                    outcome.failures.push(format!("{name}: {path}: {error:#}"));
                    if is_safe && !directories::is_on(path, &active.device) {
                        let _ = directories::cover(path);
                    }
                }
            }
        }
        if has_covered {
            outcome.failures.push(format!("{name}: the services that need its directories do not start"));
        }
        if has_uncovered && !self.is_early {
            directories::start_held_services();
        }
    }

    /// Whether a recorded note suggests the erase code of a disk that has since come into use.
    fn is_about_busy_disk(&self, note: &str) -> bool {
        let disk = (self.disks)().into_iter().find(|disk| decide::is_offer(note, disk));
        disk.is_some_and(|mut disk| {
            self.look_for_claim(&mut disk);
            disk.is_spoken_for()
        })
    }

    /// Checks whether a program has opened `disk` exclusively (a claim). Does nothing early in the boot, as that could make
    /// a mount by init fail. No service has claimed a disk then, and [`volume`] claims each disk before it writes.
    fn look_for_claim(&self, disk: &mut Disk) {
        if !self.is_early {
            disk.look_for_claim();
        }
    }

    /// Sets `keep` in the disk labels of entries that got `keep = true` after they were formatted. Returns the failures.
    fn mark_kept(&self) -> anyhow::Result<Vec<String>> {
        let mut entries: Entries = load(&self.state.join(ENTRIES))?.unwrap_or_default();
        entries.retain(|_, entry| entry.keep);
        let mut failures = Vec::new();
        for (name, entry) in &entries {
            for mut disk in (self.disks)().into_iter().filter(|disk| decide::selects(entry, disk)) {
                disk.read();
                let marked = volume::keep(name, &self.fabric, &disk);
                failures.extend(marked.err().map(|error| format!("{name}: {error:#}")));
            }
        }
        Ok(failures)
    }

    /// Decides about the entries that are not in `record`, once the disks have appeared.
    fn decide(
        &self,
        record: &Record,
        (quiet, timeout): (Duration, Duration),
    ) -> anyhow::Result<(Entries, Vec<Disk>, BTreeMap<String, Decision>)> {
        let began = Instant::now();
        let mut disks = (self.disks)();
        let mut changed = began;
        loop {
            let is_late = began.elapsed() >= timeout;
            if is_late || changed.elapsed() >= quiet {
                // The operator may withdraw an entry during the wait.
                let entries: Entries = load(&self.state.join(ENTRIES))?.unwrap_or_default();
                let is_open = |name: &str| !record.contains_key(name);
                let open = || entries.iter().filter(|(name, _)| is_open(name)).map(|(_, entry)| entry);
                for disk in disks.iter_mut().filter(|disk| open().any(|entry| decide::selects(entry, disk))) {
                    disk.read();
                    self.look_for_claim(disk);
                }
                let facts = decide::Facts {
                    fabric: &self.fabric,
                    boot: &self.boot,
                    entries: &entries,
                    disks: &disks,
                };
                let decisions = facts.decide(is_open);
                if is_late || !decisions.values().any(|decision| decision.lacks_disk) {
                    return Ok((entries, disks, decisions));
                }
                changed = Instant::now();
            }
            std::thread::sleep(POLL);
            let now = (self.disks)();
            if !now.iter().map(|disk| &disk.path).eq(disks.iter().map(|disk| &disk.path)) {
                changed = Instant::now();
            }
            disks = now;
        }
    }

    /// Sets up one entry. Returns its device, and a description of what was done.
    fn carry_out(
        &self,
        name: &str,
        entry: &Volume,
        step: &Step,
        disks: &[Disk],
        notes: &mut Vec<String>,
    ) -> anyhow::Result<(PathBuf, String)> {
        let point = entry.mount.as_deref().filter(|_| entry.fault.is_none());
        let is_free = point.map_or(Ok(()), |point| volume::prepare_point(point, self.is_early));
        let members = match step {
            Step::Refuse(why) => anyhow::bail!("{why}"),
            Step::Make(members) | Step::Open(members) => members,
        };
        let members: Vec<&Disk> = members.iter().filter_map(|index| disks.get(*index)).collect();
        let paths = survey::paths(members.iter().copied());
        let is_new = matches!(step, Step::Make(_));
        // An attempt may have ended between the mount and the record.
        let running =
            volume::device_of(name, &members).filter(|device| !is_new && volume::is_active(entry, device));
        let device = match running {
            Some(device) => device,
            None => {
                is_free?;
                needs::check(entry.kind, members.len() > 1, is_new)?;
                match is_new {
                    true => volume::make(name, entry, &members, (&self.fabric, &self.boot))?,
                    false => volume::open(name, entry, &members)?,
                }
            }
        };
        notes.extend(volume::finish(entry, is_new).err().map(|error| format!("{error:#}")));
        let done = format!("{} {} on {paths}", if is_new { "new" } else { "existing" }, entry.kind);
        Ok((device, done))
    }

    fn save(&self, record: &Record) -> anyhow::Result<()> {
        replace_file(&self.state.join(RECORD), &serde_json::to_vec(record)?)
    }
}

#[cfg(test)]
pub(super) mod tests;
