//! Caches the verified heads and the list of machines of a large fabric from one command to the next.
//!
//! The files lie beside the keys and not in the store, so a user who can forge them can also replace the trust root. A file that is
//! missing, damaged or from another program only costs time.

use std::collections::HashSet;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::PathBuf;

use bytes::Bytes;
use config::configuration::{Configuration, MachineList};
use fabric::heads::Heads;
use fabric::id::Hash;
use fabric::trust::TrustRoot;

/// Fewest new heads or machines for which a cache file is written. With fewer, it saves too little time.
const WORTHWHILE: usize = 256;
/// The ids of the heads whose signatures are verified.
const HEADS: &str = "verified-heads";
const MACHINES: &str = "machine-list";

/// The directory `cache` of a fabric.
#[derive(Debug, Clone)]
pub struct Cache {
    directory: PathBuf,
    trust_root: TrustRoot,
}

impl Cache {
    pub(crate) fn new(directory: PathBuf, trust_root: TrustRoot) -> Self {
        Self { directory, trust_root }
    }

    /// Returns the table of the `signed` heads. Verifies only those that no earlier command has verified.
    #[must_use]
    pub fn heads(&self, signed: &[Bytes]) -> Heads {
        let ids = self.read(HEADS).unwrap_or_default();
        let known: HashSet<&[u8]> = ids.chunks(size_of::<Hash>()).collect();
        let is_known = |id: fabric::id::ObjectId| known.contains(&id.0.as_bytes()[..]);
        let heads = Heads::of_verified(self.trust_root, signed, &is_known);
        if heads.ids().filter(|id| !is_known(*id)).count() >= WORTHWHILE {
            self.write(HEADS, &heads.ids().flat_map(|id| *id.0.as_bytes()).collect::<Vec<u8>>());
        }
        heads
    }

    /// Returns the list of machines that a command has read last.
    pub(crate) fn machine_list(&self) -> Option<MachineList> {
        MachineList::decode(&self.read(MACHINES)?)
    }

    pub(crate) fn keep_machine_list(&self, configuration: &Configuration) {
        if configuration.len() >= WORTHWHILE
            && let Some(bytes) = configuration.machine_list().encode()
        {
            self.write(MACHINES, &bytes);
        }
    }

    fn read(&self, name: &str) -> Option<Bytes> {
        let mut content = Bytes::from(fs::read(self.directory.join(name)).ok()?);
        let seal = content.split_to(content.len().min(size_of::<Hash>()));
        (seal == self.seal(&content)?.as_bytes()[..]).then_some(content)
    }

    fn write(&self, name: &str, content: &[u8]) {
        let Some(seal) = self.seal(content) else { return };
        // A list may have password hashes.
        let _ = DirBuilder::new().mode(0o700).create(&self.directory);
        let sealed = [seal.as_bytes(), content].concat();
        if let Err(error) = fabric::whole_file::replace(&self.directory.join(name), &sealed, 0o600) {
            tracing::debug!(%error, "cannot write the cache");
        }
    }

    /// Returns the hash of `content`, of the trust root, and of what identifies the file of this program.
    fn seal(&self, content: &[u8]) -> Option<Hash> {
        let program = fs::metadata("/proc/self/exe").ok()?;
        let file = (program.ino(), program.len(), program.ctime(), program.ctime_nsec());
        Some(Hash::of(format!("{file:?} {} {}", self.trust_root, Hash::of(content)).as_bytes()))
    }
}
