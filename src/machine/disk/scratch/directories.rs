//! Bind-mounts directories of the system, such as `/var/lib/etcd`, from the disk of an entry of `scratch` in the configuration.
//!
//! | on the disk | content |
//! |---|---|
//! | `directories/var-lib-etcd/files` | what is bound to `/var/lib/etcd`; it appears only as a complete copy of the image's |
//! | `directories/var-lib-etcd/record.json` | the [`Record`] |
//!
//! Until its disk is ready, a directory is *covered*: bound to itself, read-only. The disk is mounted over the cover, so a
//! service can never write to memory instead. Nothing here deletes a file that the configuration has not written.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use config::configuration::layer::scratch::{ConfiguredFiles, Volume};
use linux::root_dir::{Node, RootDir};
use model::paths::replace_file;
use nix::mount::{MsFlags, mount};
use nix::sys::statvfs::{FsFlags, statvfs};
use serde::{Deserialize, Serialize};

use super::{DROP_IN, load, survey, volume};
use crate::RUN_UNITS;
use crate::programs::{output, run};

const TOP: &str = "directories";
const FILES: &str = "files";
const UNFINISHED: &str = "files.new";
/// Where a person collects the data from an earlier path, as the guide shows.
const COLLECTED: &str = "next";
const RECORD: &str = "record.json";

/// What a disk remembers about a directory.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The owner of the directory in the image that it was copied from.
    uid: u32,
    /// The paths that the configuration has written in it.
    configured: BTreeSet<String>,
}

/// A directory of the configuration.
pub(super) struct Directory<'a> {
    pub(super) path: &'a str,
    pub(super) files: &'a ConfiguredFiles,
}

/// A directory whose files are on a disk, whether the configuration still lists it or not.
pub(super) struct Stored {
    /// Where the directory is bound, or was.
    path: PathBuf,
    files: PathBuf,
}

impl Stored {
    /// Lists the directories on a mounted `volume`.
    pub(super) fn on(volume: &Volume) -> Vec<Self> {
        let top = volume.mount.as_ref().map(|point| Path::new(point).join(TOP));
        let Some(top) = top.filter(|top| is_ours(top)) else { return Vec::new() };
        let mut stored = Vec::new();
        for place in fs::read_dir(top).into_iter().flatten().flatten() {
            let path = place.file_name().to_string_lossy().replace('-', "/").replace("%2d", "-");
            stored.push(Self { path: Path::new("/").join(path), files: place.path().join(FILES) });
        }
        stored
    }

    /// Returns the directory on the disk that holds stored files for `path` or below it, if there are any.
    fn files_in(&self, path: &str) -> Option<PathBuf> {
        let files = if self.path.starts_with(path) {
            self.files.clone()
        } else {
            self.files.join(Path::new(path).strip_prefix(&self.path).ok()?)
        };
        fs::read_dir(&files).ok()?.next().map(|_| files)
    }
}

/// Whether only root can have written to `top`. Users may write to the top of a filesystem.
fn is_ours(top: &Path) -> bool {
    fs::symlink_metadata(top)
        .is_ok_and(|found| found.is_dir() && found.uid() == 0 && found.mode() & 0o022 == 0)
}

/// Whether `device` is mounted on a directory.
pub(super) fn is_on(path: &str, device: &Path) -> bool {
    survey::mount_points(Some(device)).iter().any(|point| point == path)
}

pub(super) fn is_covered(path: &str) -> bool {
    survey::mount_points(None).iter().any(|point| point == path)
        && statvfs(path).is_ok_and(|found| found.flags().contains(FsFlags::ST_RDONLY))
}

/// Makes a directory read-only, for root too.
pub(super) fn cover(path: &str) -> anyhow::Result<()> {
    if is_covered(path) {
        return Ok(());
    }
    create(path)?;
    bind(Path::new(path), path)?;
    change_mount(path, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY)
}

fn create(path: &str) -> anyhow::Result<()> {
    // Refuse a symbolic link in the path: a user may have planted it.
    if let Some(link) = Path::new(path).ancestors().find(|above| above.is_symlink()) {
        bail!("{} is a link: use its target in `directories`", link.display());
    }
    DirBuilder::new().recursive(true).mode(0o755).create(path).context("cannot create it")
}

/// Binds `source` to `target`. What is mounted below the target later, as a kubelet does, does not appear at the source.
fn bind(source: &Path, target: &str) -> anyhow::Result<()> {
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>).context("cannot mount it")?;
    change_mount(target, MsFlags::MS_PRIVATE)?;
    change_mount(target, MsFlags::MS_SHARED)
}

fn change_mount(point: &str, flags: MsFlags) -> anyhow::Result<()> {
    mount(None::<&str>, point, None::<&str>, flags, None::<&str>).context("cannot change its mount")
}

impl Directory<'_> {
    /// Whether a mount would hide nothing but directories and configured files.
    pub(super) fn is_unused(&self) -> bool {
        let is_inside = |point: &String| point != self.path && Path::new(point).starts_with(self.path);
        !survey::mount_points(None).iter().any(is_inside) && !self.has_other_files(Path::new(self.path))
    }

    fn has_other_files(&self, directory: &Path) -> bool {
        fs::read_dir(directory).into_iter().flatten().flatten().any(|entry| {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                self.has_other_files(&entry.path())
            } else {
                entry.path().to_str().is_none_or(|path| !self.files.contains_key(path))
            }
        })
    }

    /// Returns the directory on the mounted `volume` that holds this directory's files and record.
    fn place(&self, volume: &Volume) -> anyhow::Result<PathBuf> {
        let top = Path::new(volume.mount.as_ref().context("the entry has no mount point")?).join(TOP);
        match DirBuilder::new().mode(0o700).create(&top) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(error).with_context(|| format!("cannot create {}", top.display()));
            }
            _ => {}
        }
        ensure!(is_ours(&top), "{} is not a directory of root alone: rename it", top.display());
        Ok(top.join(self.path.trim_start_matches('/').replace('-', "%2d").replace('/', "-")))
    }

    /// Updates the configured files on `volume`, and bind-mounts the directory from there.
    ///
    /// Adds problems that need an operator to `notes`. `stored` are the directories on all disks with `keep`.
    pub(super) fn bind(
        &self,
        volume: &Volume,
        stored: &[Stored],
        notes: &mut Vec<String>,
    ) -> anyhow::Result<()> {
        create(self.path)?;
        let place = self.place(volume)?;
        let files = place.join(FILES);
        let uid = fs::metadata(self.path)?.uid();
        let is_new = !fs::exists(&files)?;
        if is_new {
            self.check_no_earlier_files(volume, &place)?;
            // An entry without `keep` begins empty at each boot, so it has no data to hide.
            if volume.keep {
                self.check_nothing_hidden(stored, &place)?;
            }
            self.copy_to(&place, uid).context("cannot copy it to the disk")?;
        }
        // A damaged record must not keep a service from its data.
        let record: Record =
            load(&place.join(RECORD)).ok().flatten().unwrap_or(Record { uid, ..Record::default() });
        if record.uid != uid && fs::metadata(&files)?.uid() == record.uid {
            notes.push(format!(
                "{} belongs to the uid {} on the disk, and to {uid} in this image: build it with --ids-from, or run \
                 chown -R and reboot",
                self.path, record.uid
            ));
        }
        let mut written = Vec::new();
        for path in record.configured.iter().chain(self.files.keys()) {
            // `false` marks a file whose configured content is unknown: leave it untouched.
            if self.files.get(path) != Some(&false) {
                match self.update(&place, path) {
                    Ok(has_changed) => written.extend(has_changed.then_some(path.as_str())),
                    Err(error) => notes.push(format!("cannot write {path} to the disk: {error}")),
                }
            }
        }
        bind(&files, self.path)?;
        if volume::needs_labels(volume) {
            let mut arguments = if is_new { vec!["-R", self.path] } else { vec![self.path] };
            arguments.extend(written.into_iter().filter(|path| Path::new(path).exists()));
            notes.extend(run("restorecon", &arguments).err().map(|error| format!("{error:#}")));
        }
        self.record_files(volume)
    }

    /// Refuses to make an empty directory on a disk whose files are at its top, because the entry had a `mount` before.
    fn check_no_earlier_files(&self, volume: &Volume, place: &Path) -> anyhow::Result<()> {
        let Some(point) = volume.mount.as_ref().filter(|_| volume.is_hidden()) else { return Ok(()) };
        let mut names = fs::read_dir(point)?.flatten().map(|entry| entry.file_name());
        ensure!(
            names.all(|name| name == TOP || name == "lost+found"),
            "the disk has other files in {point}: move them into {}, or delete them",
            place.join(FILES).display()
        );
        Ok(())
    }

    /// Refuses a first copy if the data is stored under a parent or child path, or in another entry.
    fn check_nothing_hidden(&self, stored: &[Stored], place: &Path) -> anyhow::Result<()> {
        let collected = place.join(COLLECTED);
        ensure!(!fs::exists(&collected)?, "rename {} to `{FILES}` when it has all data", collected.display());
        let hidden = stored.iter().filter_map(|other| other.files_in(self.path));
        let hidden: Vec<String> = hidden.map(|files| files.display().to_string()).collect();
        ensure!(
            hidden.is_empty(),
            "it would hide the data in {}: move them as docs/05-storage/04-state.md shows",
            hidden.join(" and ")
        );
        Ok(())
    }

    /// Makes the first copy. A power failure leaves all of it or none.
    fn copy_to(&self, place: &Path, uid: u32) -> anyhow::Result<()> {
        let unfinished = place.join(UNFINISHED);
        fs::create_dir_all(place)?;
        if fs::exists(&unfinished)? {
            fs::remove_dir_all(&unfinished)?;
        }
        run("cp", &["-a", self.path, &unfinished.to_string_lossy()])?;
        replace_file(&place.join(RECORD), &serde_json::to_vec(&Record { uid, ..Record::default() })?)?;
        let directory = File::open(place)?;
        nix::unistd::syncfs(&directory)?;
        fs::rename(unfinished, place.join(FILES))?;
        Ok(directory.sync_all()?)
    }

    /// Makes `path` on the disk equal to the one that the node has configured in memory. Returns whether the disk changed.
    fn update(&self, place: &Path, path: &str) -> std::io::Result<bool> {
        let Ok(inner) = Path::new(path).strip_prefix(self.path) else { return Ok(false) };
        let memory = RootDir::open(Path::new(self.path))?;
        // The service that owns the directory may have put links there.
        let disk = RootDir::open(place)?.foreign(FILES)?;
        let wanted = memory.node(inner)?;
        if disk.node(inner).is_ok_and(|found| found == wanted) {
            return Ok(false);
        }
        let above: Vec<&Path> =
            inner.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty()).collect();
        for directory in above.into_iter().rev() {
            if disk.node(directory)? == Node::Nothing {
                disk.set_node(directory, &memory.node(directory)?)?;
            }
        }
        disk.set_node(inner, &wanted).map(|()| true)
    }

    /// Records which files are configured now, so that a later boot can remove those that no longer are.
    pub(super) fn record_files(&self, volume: &Volume) -> anyhow::Result<()> {
        let path = self.place(volume)?.join(RECORD);
        let known: Option<Record> = load(&path).ok().flatten();
        let uid = match &known {
            Some(known) => known.uid,
            None => fs::metadata(self.path)?.uid(),
        };
        let record = Record { uid, configured: self.files.keys().cloned().collect() };
        if known.as_ref() != Some(&record)
            && let Err(error) = replace_file(&path, &serde_json::to_vec(&record)?)
        {
            // A full disk must not keep a service from its data.
            tracing::warn!("{error:#}");
        }
        Ok(())
    }
}

/// Starts the services whose last start has failed for lack of a directory. One that still lacks another fails again.
pub(super) fn start_held_services() {
    for entry in fs::read_dir(RUN_UNITS).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(unit) = name.strip_suffix(".d").filter(|_| entry.path().join(DROP_IN).exists()) else {
            continue;
        };
        let pattern = unit.replace("@.", "@*.");
        let properties = "--property=Id,AssertResult,AssertTimestampMonotonic";
        let Ok(shown) = output("systemctl", &["show", "--all", properties, "--", &pattern]) else { continue };
        for service in held_services(&String::from_utf8_lossy(&shown.stdout)) {
            let _ = run("systemctl", &["start", "--no-block", "--", service]);
        }
    }
}

/// Returns the units in the output of `systemctl show` whose assertions were checked, and have failed.
fn held_services(shown: &str) -> impl Iterator<Item = &str> {
    shown.split("\n\n").filter_map(|unit| {
        let has = |wanted| unit.lines().any(|line| line == wanted);
        let name = unit.lines().find_map(|line| line.strip_prefix("Id="))?;
        (has("AssertResult=no") && !has("AssertTimestampMonotonic=0")).then_some(name)
    })
}
