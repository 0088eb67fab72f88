//! The state that all handles of a lab share (directories, names, timeline), and the lab's teardown.
//!
//! Teardown has this order: machines and hosts are killed (newest first); captures are stopped, after the last frame; the
//! namespaces are deleted (newest first, so switches last); the event reader ends; directories and manifest are
//! removed.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};

use parking_lot::Mutex;
use serde_json::json;

use crate::events::tail::Tailer;
use crate::events::{EventLog, Health, Timeline};
use crate::manifest::Manifest;
use crate::netns::Namespace;
use crate::sweep::remove_directory;
use crate::{Error, Mac, Result, state};

/// Longest name. It leaves room for the lab's id and a file extension in socket paths, which have at most 108 bytes.
const MAX_NAME: usize = 32;

/// Numbers the labs of this process.
static NEXT_LAB: AtomicU32 = AtomicU32::new(0);

/// Order in which parts are shut down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Node,
    Capture,
}

/// A part that must be shut down before its namespace is deleted.
pub(crate) trait Owned: Send + Sync {
    /// Shuts it down. Does nothing when called again.
    fn shut_down(&self) -> Result<()>;
}

/// State that the handles of a lab share. Handles may outlive the lab.
pub(crate) struct Shared {
    id: String,
    directory: PathBuf,
    /// A short path, for sockets.
    run_directory: PathBuf,
    timeline: Timeline,
    /// The reader of the event files. `None` once the lab is torn down.
    tailer: Mutex<Option<Arc<Tailer>>>,
    manifest: Mutex<Manifest>,
    /// For each name how often it was claimed, and whether it is in use.
    names: Mutex<HashMap<String, (u32, bool)>>,
    next_port: AtomicU32,
    next_mac: AtomicU16,
    owned: Mutex<Vec<(Stage, Arc<dyn Owned>)>>,
}

impl Shared {
    /// Makes the directories of a new lab and starts to read its events; the files stay in `keep`, if given.
    pub(crate) fn create(name: &str, keep: Option<&Path>) -> Result<Arc<Shared>> {
        let number = NEXT_LAB.fetch_add(1, Ordering::Relaxed);
        let id = format!("nl-{name}-{}-{number}", std::process::id());
        let mut manifest = Manifest::new(&id)?;
        let run_directory = state::directory()?.join(&id);
        manifest.directories.push(run_directory.clone());
        let directory = match keep {
            None => {
                let directory = std::env::temp_dir().join(&id);
                manifest.directories.push(directory.clone());
                manifest.save()?;
                remove_directory(&directory)?;
                make_directory(&directory)?;
                directory
            }
            Some(keep) => {
                manifest.save()?;
                make_kept_directory(keep, name)?
            }
        };
        make_directory(&run_directory)?;
        let path = directory.join("timeline.jsonl");
        let timeline = Timeline::new(Some(File::create(&path).map_err(Error::file("create", &path))?));
        let tailer = Tailer::start(timeline.clone())?;
        Ok(Arc::new(Shared {
            id,
            directory,
            run_directory,
            timeline,
            tailer: Mutex::new(Some(Arc::new(tailer))),
            manifest: Mutex::new(manifest),
            names: Mutex::default(),
            next_port: AtomicU32::new(1),
            next_mac: AtomicU16::new(1),
            owned: Mutex::default(),
        }))
    }

    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    pub(crate) fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn run_directory(&self) -> &Path {
        &self.run_directory
    }

    /// Claims a name for a switch, node or capture.
    /// Returns the stem of its files: the name, or `NAME+2` for its second owner. No name contains a `+`.
    pub(crate) fn claim_name(&self, name: &str) -> Result<String> {
        check_name(name)?;
        let mut names = self.names.lock();
        let (uses, in_use) = names.entry(name.into()).or_default();
        if *in_use {
            return Err(Error::Name {
                name: name.into(),
                problem: "it is in use in this lab: delete its owner first",
            });
        }
        *in_use = true;
        *uses += 1;
        Ok(if *uses == 1 { name.into() } else { format!("{name}+{uses}") })
    }

    pub(crate) fn free_name(&self, name: &str) {
        if let Some((_, in_use)) = self.names.lock().get_mut(name) {
            *in_use = false;
        }
    }

    /// Makes a namespace, listed in the manifest before it exists.
    pub(crate) fn create_namespace(&self, stem: &str) -> Result<Namespace> {
        let name = format!("{}-{stem}", self.id);
        {
            let mut manifest = self.manifest.lock();
            manifest.namespaces.push(name.clone());
            manifest.save()?;
        }
        Namespace::create(&name)
    }

    pub(crate) fn delete_namespace(&self, namespace: &Namespace) -> Result<()> {
        namespace.delete()?;
        let mut manifest = self.manifest.lock();
        manifest.namespaces.retain(|name| name != namespace.name());
        manifest.save()
    }

    pub(crate) fn next_port(&self) -> String {
        format!("p{}", self.next_port.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn next_mac(&self) -> Mac {
        Mac::numbered(self.next_mac.fetch_add(1, Ordering::Relaxed))
    }

    /// Registers a part that must be shut down with the lab.
    pub(crate) fn own(&self, stage: Stage, part: Arc<dyn Owned>) {
        self.owned.lock().push((stage, part));
    }

    /// Creates the event file of a node and starts to read it.
    pub(crate) fn follow_events(
        &self,
        node: &str,
        path: &Path,
        health: Option<Arc<dyn Health>>,
    ) -> Result<EventLog> {
        let tailer = self.tailer.lock().clone().ok_or_else(|| self.gone())?;
        tailer.follow(node, path)?;
        Ok(EventLog::new(&self.timeline, &tailer, node, health))
    }

    fn gone(&self) -> Error {
        Error::Name { name: self.id.clone(), problem: "the lab has been torn down" }
    }

    /// Removes everything. Does nothing when called again.
    pub(crate) fn tear_down(&self) -> Result<()> {
        let Some(tailer) = self.tailer.lock().take() else { return Ok(()) };
        self.timeline.note("lab", json!({"event": "tear-down"}));
        let mut errors = Vec::new();
        let mut owned = std::mem::take(&mut *self.owned.lock());
        owned.reverse();
        owned.sort_by_key(|&(stage, _)| stage);
        errors.extend(owned.iter().filter_map(|(_, part)| part.shut_down().err()));
        // The rest: switches, and nodes whose creation failed.
        let namespaces: Vec<_> = self.manifest.lock().namespaces.iter().rev().cloned().collect();
        errors.extend(
            namespaces.iter().filter_map(|name| self.delete_namespace(&Namespace::named(name)).err()),
        );
        drop(tailer);
        let manifest = self.manifest.lock();
        errors.extend(manifest.directories.iter().filter_map(|directory| remove_directory(directory).err()));
        let mut errors = errors.into_iter();
        match errors.next() {
            None => manifest.remove(),
            // The manifest stays, for the next sweep.
            Some(first) => {
                errors.for_each(|error| tracing::warn!(lab = self.id, ?error, "not removed"));
                Err(first)
            }
        }
    }
}

/// Checks a name, which becomes a part of file and namespace names.
pub(crate) fn check_name(name: &str) -> Result<()> {
    let bad = |problem| Err(Error::Name { name: name.into(), problem });
    if name.is_empty() || name.len() > MAX_NAME {
        return bad("it must have 1 to 32 characters");
    }
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')) {
        return bad("it may only have letters, digits, `-` and `_`");
    }
    if name.starts_with('-') { bad("it may not start with `-`") } else { Ok(()) }
}

fn make_directory(path: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(Error::file("create", path))
}

/// Makes `KEEP/NAME`, with a number if it exists: files of earlier runs are never touched.
fn make_kept_directory(keep: &Path, name: &str) -> Result<PathBuf> {
    fs::create_dir_all(keep).map_err(Error::file("create", keep))?;
    let keep = keep.canonicalize().map_err(Error::file("find", keep))?;
    let numbered = (2_u32..).map(|number| format!("{name}-{number}"));
    for candidate in std::iter::once(name.to_owned()).chain(numbered) {
        let path = keep.join(candidate);
        match fs::create_dir(&path) {
            Ok(()) => return Ok(path),
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(Error::file("create", path)(error)),
        }
    }
    Err(Error::Name { name: name.into(), problem: "cannot make a directory of that name" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_safe_to_use_in_paths() {
        for good in ["a", "origin", "sw0", "node-1_x"] {
            check_name(good).unwrap();
        }
        for bad in ["", "-a", "a/b", "..", "a b", "ä", &"x".repeat(33)] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn kept_directories_are_never_reused() {
        let keep = tempfile::tempdir().unwrap();
        let first = make_kept_directory(keep.path(), "lab").unwrap();
        let second = make_kept_directory(keep.path(), "lab").unwrap();
        assert!(first.ends_with("lab") && second.ends_with("lab-2"));
    }
}
