//! Chooses the files of a root that are searched for secrets: everybody who can fetch the image can read them.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use linux::squashfs::excerpt::Excerpt;
use linux::work_dir::WorkDir;
use model::secrets::{self, Kind};
use serde::Serialize;

/// Something in an image that looks secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Secret {
    /// The path of the file in the root.
    pub path: String,
    /// The kind of secret.
    pub kind: &'static str,
}

impl Secret {
    /// Whether it lets its readers sign for a fabric.
    pub(crate) fn signs(&self) -> bool {
        [Kind::FabricKey, Kind::Backup].map(Kind::words).contains(&self.kind)
    }
}

/// How many bytes of a file are examined.
pub(super) const HEAD: u64 = 64 << 10;

/// Where operators and packages put secrets.
/// Elsewhere are programs and documentation, with keys for tests and examples.
const PLACES: [&str; 7] = ["etc/", "root/", "home/", "srv/", "opt/", "usr/local/", "var/"];
/// Directories with package metadata and caches.
const SKIPPED: [&str; 3] = ["var/lib/dpkg/", "var/lib/apt/", "var/cache/"];

/// Whether the file `path` of `size` bytes is worth examining.
pub(super) fn is_candidate(path: &[u8], size: u64) -> bool {
    let within = |places: &[&str]| places.iter().any(|place| path.starts_with(place.as_bytes()));
    size > 0 && within(&PLACES) && !within(&SKIPPED)
}

/// Looks for a secret in the file `path`, which begins with `head`.
pub(super) fn find(path: &[u8], head: &[u8]) -> Option<Secret> {
    let path = String::from_utf8_lossy(path).into_owned();
    let found = secrets::find(&path, head)?;
    Some(Secret { path, kind: found.kind.words() })
}

/// Returns the secrets in the small files of the stored root `squashfs`.
///
/// # Errors
/// If it cannot be read.
pub fn secrets_in(squashfs: &Path) -> anyhow::Result<Vec<Secret>> {
    let work = WorkDir::temporary()?;
    let mut files = Excerpt::open(squashfs, work.path())?;
    let mut found = Vec::new();
    for place in PLACES {
        files.add_up_to(place, Some(HEAD))?;
        for name in files.files_below(place) {
            let path = Path::new(place).join(name);
            let copy = work.path().join(&path);
            // A link may lead to a file of this computer.
            let metadata = fs::symlink_metadata(&copy).ok().filter(fs::Metadata::is_file);
            let is_inside = copy.canonicalize().is_ok_and(|real| real.ends_with(&path));
            if is_inside
                && metadata.is_some_and(|metadata| is_candidate(path.as_os_str().as_bytes(), metadata.len()))
            {
                found.extend(find(path.as_os_str().as_bytes(), &fs::read(&copy)?));
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_places_of_operators_are_searched() {
        assert!(is_candidate(b"etc/shadow", 1) && is_candidate(b"home/me/.docker/config.json", 1));
        assert!(!is_candidate(b"usr/share/doc/x/key.pem", 1));
        assert!(!is_candidate(b"var/lib/dpkg/info/x.postinst", 1));
        assert!(!is_candidate(b"etc/empty", 0));
    }
}
