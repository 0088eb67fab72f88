//! The files through which PID 1, the agent and the reader share a root that is mounted before it is complete.
//!
//! The *reader* is a separate process that serves the root as an NBD device, and fetches missing chunks from other nodes.
//!
//! The files are in the directory `lazy` of the state directory. `node upgrade` replaces the agent but not the reader, so
//! their formats are an interface between versions.
//!
//! | file | written by | content |
//! |---|---|---|
//! | `wish` | PID 1 | the [`LazyMode`]; missing if the root must be complete first |
//! | `index` | agent | the index of the root's blob, which it has checked against the release |
//! | `holders` | agent | the nodes to ask, best first |
//! | `devices` | PID 1 | the [`Devices`]; exists as long as reads go through the reader, which locks it |
//! | `cache/NUMBER` | reader | a chunk that it has fetched; the agent moves it into the store |
//! | `reads` | reader | the numbers of the chunks that were read, four bytes each, little-endian |
//! | `waiting` | reader | the [`Waiting`] read, while there is one |

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use fabric::id::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::nbd::Nbd;

/// Argument zero of the reader. systemd does not kill a process whose name begins with `@` when it shuts down.
pub const READER: &str = "@bootfabric-reader";
/// The name under which the program waits until the root is complete.
pub const WAITER: &str = "bootfabric-wait-for-root";

/// When the root may be mounted early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LazyMode {
    /// If init then starts noticeably sooner.
    IfFaster,
    /// In any case.
    Always,
    /// The root is never complete: the machine keeps at most this many bytes of it.
    Cache(u64),
}

/// The devices below the mounted root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Devices {
    /// The one that the reader serves.
    pub nbd: Nbd,
    /// The loop device above it, which is mounted.
    pub loop_device: PathBuf,
}

/// A node from which the reader can fetch chunks.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Holder {
    /// The node's HTTP service.
    pub address: SocketAddr,
    /// In a private fabric: the node's id, and the bearer token for it.
    pub private: Option<(NodeId, String)>,
}

/// A read that has waited for seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// The first byte of the blob that it lacks.
    pub offset: u64,
}

/// The path of the directory `lazy`, with access to its files. Keeps no file open.
#[derive(Debug, Clone)]
pub struct LazyFiles(PathBuf);

impl LazyFiles {
    /// Returns the directory `lazy` in the state directory `state`.
    pub fn of(state: &Path) -> Self {
        Self(state.join("lazy"))
    }

    /// Makes the directory, and records the mode.
    pub fn create(&self, mode: LazyMode) -> io::Result<()> {
        // The directory holds tokens, and the image may have files that only root may read.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(self.cache())?;
        if !matches!(mode, LazyMode::Cache(_)) {
            File::options().append(true).create(true).open(self.reads_file())?;
        }
        self.write("wish", &mode)
    }

    /// Returns what PID 1 has asked for.
    pub fn mode(&self) -> Option<LazyMode> {
        self.read("wish")
    }

    /// Returns the file with the index.
    pub fn index(&self) -> PathBuf {
        self.0.join("index")
    }

    /// Returns the nodes to ask.
    pub fn holders(&self) -> Vec<Holder> {
        self.read("holders").unwrap_or_default()
    }

    /// Replaces the nodes to ask.
    pub fn set_holders(&self, holders: &[Holder]) -> io::Result<()> {
        self.write("holders", holders)
    }

    /// Returns the devices, while reads go through the reader.
    pub fn devices(&self) -> Option<Devices> {
        self.read("devices")
    }

    /// Records that reads go through the reader.
    pub fn set_devices(&self, devices: &Devices) -> io::Result<()> {
        self.write("devices", devices)
    }

    /// Records that the devices could not be set up, which ends the reader.
    pub fn forget_devices(&self) {
        let _ = fs::remove_file(self.0.join("devices"));
    }

    /// Whether reads of the root may need the network.
    pub fn is_mounted(&self) -> bool {
        self.0.join("devices").exists()
    }

    /// Whether the root is mounted, and its download has not ended.
    pub fn is_arriving(&self) -> bool {
        self.is_mounted() && !matches!(self.mode(), Some(LazyMode::Cache(_)))
    }

    /// Takes the reader's lock. Returns `None` if a reader runs.
    pub fn lock(&self) -> io::Result<Option<File>> {
        let file = File::open(self.0.join("devices"))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(fs::TryLockError::WouldBlock) => Ok(None),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    /// Returns the directory of the chunks that the reader has fetched.
    pub fn cache(&self) -> PathBuf {
        self.0.join("cache")
    }

    /// Returns the numbers and files of those chunks.
    pub fn cached(&self) -> Vec<(u32, PathBuf)> {
        let entries = fs::read_dir(self.cache()).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path()))).collect()
    }

    /// Returns the file to which the reader appends.
    pub fn reads_file(&self) -> PathBuf {
        self.0.join("reads")
    }

    /// Returns the chunks that were read, oldest first.
    pub fn reads(&self) -> Vec<u32> {
        let bytes = fs::read(self.reads_file()).unwrap_or_default();
        bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect()
    }

    /// Returns the read that waits.
    pub fn waiting(&self) -> Option<Waiting> {
        self.read("waiting")
    }

    /// Records the read that waits, or that none does.
    pub fn set_waiting(&self, waiting: Option<Waiting>) -> io::Result<()> {
        match waiting {
            Some(waiting) => self.write("waiting", &waiting),
            None => fs::remove_file(self.0.join("waiting")),
        }
    }

    /// Removes all but `reads`, because the root is complete or will not be mounted early.
    pub fn clear(&self) {
        // Any of them may be gone already.
        for name in ["devices", "wish", "index", "holders", "waiting"] {
            let _ = fs::remove_file(self.0.join(name));
        }
        let _ = fs::remove_dir_all(self.cache());
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_slice(&fs::read(self.0.join(name)).ok()?).ok()
    }

    /// Replaces a file. It uses no absolute path: the reader's working directory is outside of its root.
    fn write(&self, name: &str, value: &(impl Serialize + ?Sized)) -> io::Result<()> {
        let next = self.0.join(format!("{name}.new"));
        fs::write(&next, serde_json::to_vec(value)?)?;
        fs::rename(next, self.0.join(name))
    }
}

/// Returns the command that starts the reader over the state directory `state`.
///
/// Its standard input may be the device's socket. It writes a line to its standard output when it has started.
pub fn reader_command(state: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(READER).env_clear().current_dir(state).process_group(0);
    if let Ok(log) = File::options().write(true).open("/dev/kmsg") {
        command.stderr(log);
    }
    command
}
