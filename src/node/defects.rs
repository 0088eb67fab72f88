//! Finds the settings that would keep a version from booting. It can only inspect the roots that the store has.

use std::collections::BTreeMap;

use config::review::boot::{BootSettings, ImageLine};
use fabric::heads::Heads;
use fabric::id::{BlobId, ObjectId};
use fabric::store::Store;
use fabric::trust::{Release, TrustRoot};
use machine::system::dry_run;
use operator::publish::Fabric;
use parking_lot::Mutex;

/// Most answers that are remembered. A fabric has few versions in use, and fewer values of `init=`.
const MAX_KNOWN: usize = 256;

/// Finds defects: reasons why a release cannot boot with a machine's settings. Caches what it reads from the store.
#[derive(Debug)]
pub struct DefectFinder {
    fabric: Fabric,
    /// The root and the kernel arguments of each release.
    roots: Mutex<BTreeMap<ObjectId, (BlobId, ImageLine)>>,
    /// Whether a root contains a program, by the root's blob and the program's name.
    programs: Mutex<BTreeMap<(BlobId, String), bool>>,
}

impl DefectFinder {
    /// Returns a finder for the releases in `store`.
    #[must_use]
    pub fn new(store: Store, trust_root: TrustRoot) -> Self {
        let fabric = Fabric::new(store, trust_root, Heads::new(trust_root));
        Self { fabric, roots: Mutex::default(), programs: Mutex::default() }
    }

    /// Returns a release; `None` if the store lacks it. Blocks.
    pub(crate) fn release(&self, id: ObjectId) -> Option<Release> {
        self.fabric.release(id).ok()?
    }

    /// Says why `release` cannot boot with a machine's `settings`; `None` if it can, or the store lacks it. Blocks.
    pub fn find(&self, release: ObjectId, settings: &BootSettings<'_>) -> Option<String> {
        if !settings.is_risky() {
            return None;
        }
        let read = || {
            let release = self.release(release)?;
            Some((release.root.blob, ImageLine::new(release.arch, &release.cmdline)))
        };
        let (root, image_line) = remembered(&self.roots, release, read)?;
        let has_program = |name: &str| {
            let look = || {
                let blob = self.fabric.store.blob(&root).filter(|blob| blob.is_complete())?;
                // A root that cannot be read would otherwise be tried each second.
                Some(dry_run::has_program(&blob.path(), name).unwrap_or(true))
            };
            remembered(&self.programs, (root, name.to_owned()), look).unwrap_or(true)
        };
        settings.defects(image_line, &has_program).into_iter().next().map(|(_, why)| why)
    }
}

/// Returns the value of `key` from the cache `known`. On a miss, calls `find` and caches its result, unless that is `None`.
fn remembered<K: Ord, V: Copy>(
    known: &Mutex<BTreeMap<K, V>>,
    key: K,
    find: impl FnOnce() -> Option<V>,
) -> Option<V> {
    let mut known = known.lock();
    if let Some(value) = known.get(&key) {
        return Some(*value);
    }
    let value = find()?;
    if known.len() >= MAX_KNOWN {
        known.clear();
    }
    known.insert(key, value);
    Some(value)
}
