//! Manages the node's executables while a rollout hands the running node over to the program of another build.
//!
//! A node that has handed over runs another release than its kernel command line names. A record says which program
//! belongs to which release, so each process finds its own release, however the handover has ended.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use fabric::id::{Hash, ObjectId};
use model::paths::replace_file;
use model::program::STAMP_FILE;

use crate::first_stage::each_entry;

/// The program of this process, even if its file has been replaced.
const RUNNING: &str = "/proc/self/exe";

/// The programs in a node's state directory.
#[derive(Debug, Clone)]
pub struct ProgramFiles {
    /// The program of the next build.
    pub next: PathBuf,
    /// The program that the node ran before its turn.
    pub previous: PathBuf,
    /// The program that the node's service starts.
    service: PathBuf,
    /// The file with the hashes of `next` and `previous`, each with its release.
    record: PathBuf,
}

impl ProgramFiles {
    /// Returns the paths in the directory `state`.
    #[must_use]
    pub fn of(state: &Path) -> Self {
        let directory = state.join("bin");
        Self {
            next: directory.join("next"),
            previous: directory.join("previous"),
            service: directory.join("bootfabric"),
            record: state.join("programs.json"),
        }
    }

    /// Unpacks the program of the release `next` from its `first_stage`.
    ///
    /// Also saves a copy of the running program, whose release is `running`.
    ///
    /// # Errors
    /// If that program cannot take over in a rollout, or there is no room for the files.
    pub fn prepare(&self, first_stage: &Path, next: ObjectId, running: ObjectId) -> anyhow::Result<()> {
        self.remove_spares();
        fs::create_dir_all(self.next.parent().unwrap_or(&self.next))?;
        let mut has_stamp = false;
        let unpacked = each_entry(first_stage, |name, _, content| {
            has_stamp |= name == STAMP_FILE;
            if name == "init" {
                io::copy(
                    content,
                    &mut File::options().write(true).create_new(true).mode(0o755).open(&self.next)?,
                )?;
            }
            Ok(())
        });
        unpacked.with_context(|| format!("cannot unpack {}", self.next.display()))?;
        ensure!(has_stamp, "it is too old to take over: reboot this machine");
        fs::copy(RUNNING, &self.previous)
            .with_context(|| format!("cannot write {}", self.previous.display()))?;
        let record = [(hash(&self.next)?, next), (hash(&self.previous)?, running)];
        replace_file(&self.record, &serde_json::to_vec(&record)?)
    }

    /// Returns the release of this process, whose predecessor ran the release `inherited`.
    #[must_use]
    pub fn release(&self, inherited: ObjectId) -> ObjectId {
        let find = || {
            let record: Vec<(Hash, ObjectId)> = serde_json::from_slice(&fs::read(&self.record).ok()?).ok()?;
            // The file may be from before a soft reboot into another version.
            record.iter().find(|(_, release)| *release == inherited)?;
            let own = hash(Path::new(RUNNING)).ok()?;
            record.into_iter().find(|(program, _)| *program == own).map(|(_, release)| release)
        };
        find().unwrap_or(inherited)
    }

    /// Ends a turn: the service gets the program of this process, and the others are removed.
    ///
    /// # Errors
    /// If the service's program cannot be replaced.
    pub fn settle(&self) -> anyhow::Result<()> {
        // A program that crashed during its handover may have installed itself as the service's program.
        if !is_running(&self.service) {
            let spare = [&self.next, &self.previous].into_iter().find(|path| is_running(path));
            let replace = || {
                if spare.is_none() {
                    self.remove_spares();
                    fs::copy(RUNNING, &self.next)?;
                }
                fs::rename(spare.unwrap_or(&self.next), &self.service)
            };
            replace().with_context(|| format!("cannot replace {}", self.service.display()))?;
        }
        self.remove_spares();
        Ok(())
    }

    fn remove_spares(&self) {
        for path in [&self.next, &self.previous] {
            // A file that stays only takes memory, or fails the next `prepare`.
            let _ = fs::remove_file(path);
        }
    }
}

fn is_running(path: &Path) -> bool {
    let id = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    id(path).is_some_and(|file| Some(file) == id(Path::new(RUNNING)))
}

fn hash(path: &Path) -> io::Result<Hash> {
    Ok(blake3::Hasher::new().update_reader(File::open(path)?)?.finalize().into())
}
