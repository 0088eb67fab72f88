//! Chooses the files of a root that are searched for secrets: everybody who can fetch the image can read them.

use model::secrets::{self, Kind};
use serde::Serialize;

/// Something in an image that looks secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Secret {
    /// Its path in the root.
    pub path: String,
    /// What it is.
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
