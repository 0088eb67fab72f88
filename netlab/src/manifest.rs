//! A file that lists what one lab made, so that it can be removed after its process was killed.
//!
//! Everything that a lab makes in the kernel belongs to its namespaces, so it lists namespaces and directories. Each is
//! listed before it is made and until it is removed.

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::{Error, Result, state};

/// A process, distinguished by its start time from a later one with the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pid: u32,
    /// Clock ticks after boot at which the process started, field 22 of `/proc/PID/stat` (proc(5)).
    start_time: u64,
}

impl Owner {
    /// Returns this process.
    pub(crate) fn this() -> Result<Owner> {
        let pid = std::process::id();
        let path = format!("/proc/{pid}/stat");
        let stat = fs::read_to_string(&path).map_err(Error::file("read", &path))?;
        let start_time = start_time(&stat)
            .ok_or_else(|| Error::Output { command: path, problem: "no start time in it".into() })?;
        Ok(Owner { pid, start_time })
    }

    /// Checks whether the process still runs.
    pub(crate) fn is_alive(self) -> bool {
        fs::read_to_string(format!("/proc/{}/stat", self.pid))
            .is_ok_and(|stat| start_time(&stat) == Some(self.start_time) && !is_dead(&stat))
    }
}

/// Returns the fields after the program name, which is in parentheses and may contain spaces and parentheses.
fn fields(stat: &str) -> Option<std::str::SplitAsciiWhitespace<'_>> {
    Some(stat.rsplit_once(')')?.1.split_ascii_whitespace())
}

fn start_time(stat: &str) -> Option<u64> {
    fields(stat)?.nth(19)?.parse().ok()
}

/// Checks for a process that has ended but not been reaped.
fn is_dead(stat: &str) -> bool {
    fields(stat).and_then(|mut fields| fields.next()).is_none_or(|state| matches!(state, "Z" | "X"))
}

/// The resources that one lab created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// The lab's unique name, also the name of the manifest's file.
    pub(crate) id: String,
    pub(crate) owner: Owner,
    /// Names under `/run/netns`.
    pub(crate) namespaces: Vec<String>,
    /// Directories to remove with the lab.
    pub(crate) directories: Vec<PathBuf>,
}

impl Manifest {
    pub(crate) fn new(id: &str) -> Result<Manifest> {
        Ok(Manifest { id: id.into(), owner: Owner::this()?, namespaces: Vec::new(), directories: Vec::new() })
    }

    pub(crate) fn save(&self) -> Result<()> {
        let json = serde_json::to_vec_pretty(self).map_err(|error| Error::System {
            action: format!("write the manifest of {}", self.id),
            source: error.into(),
        })?;
        state::write_whole(&Self::path(&self.id)?, &json)
    }

    pub(crate) fn load(path: &Path) -> Result<Manifest> {
        let json = fs::read(path).map_err(Error::file("read", path))?;
        serde_json::from_slice(&json).map_err(|error| Error::file("parse", path)(error.into()))
    }

    /// Removes the file. Everything that it lists must be gone.
    pub(crate) fn remove(&self) -> Result<()> {
        let path = Self::path(&self.id)?;
        match fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(Error::file("remove", path)(error))
            }
            _ => Ok(()),
        }
    }

    fn path(id: &str) -> Result<PathBuf> {
        Ok(state::directory()?.join(format!("{id}.json")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAT: &str = "7 (a (b) c) S 1 7 7 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 4711 9 9";

    #[test]
    fn start_time_is_found_behind_any_program_name() {
        assert_eq!(start_time(STAT), Some(4711));
        assert!(!is_dead(STAT));
        assert!(is_dead(&STAT.replace(" S ", " Z ")));
        assert_eq!(start_time("garbage"), None);
        assert!(is_dead("garbage"));
    }

    #[test]
    fn an_owner_is_alive_only_if_pid_and_start_time_match() {
        let this = Owner::this().unwrap();
        assert!(this.is_alive());
        assert!(!Owner { start_time: this.start_time + 1, ..this }.is_alive());
        assert!(!Owner { pid: u32::MAX, ..this }.is_alive());
    }
}
