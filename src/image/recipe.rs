//! Builds a Debian or Ubuntu from packages as a recipe describes it: a root and, if it names one, a kernel.
//!
//! | module | owns |
//! |---|---|
//! | `file`, `date` | reading and checking a recipe |
//! | `sources` | where packages come from if the recipe names no mirror |
//! | `keys`, `credentials` | the keys and passwords of repositories |
//! | `make` | the two steps: installing packages, and customizing that system |
//! | `mmdebstrap`, `hooks` | running `mmdebstrap` |
//! | `cache`, `key` | keeping installed systems, and what decides whether one can be reused |
//!
//! The result is a tar, which becomes an image like any other root. No privileges are needed where user namespaces are
//! allowed.

pub mod cache;
mod credentials;
mod date;
mod file;
mod hooks;
mod key;
mod keys;
pub mod make;
mod mmdebstrap;
mod sources;

use std::path::PathBuf;

use fabric::trust::Arch;
use linux::tool::ToolError;

pub use make::{RecipeOutput, make};

use crate::options::Options;

/// A checked recipe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recipe {
    /// Name of the image.
    pub name: Option<String>,
    /// Version of the image.
    pub version: Option<String>,
    /// The architecture of its packages.
    pub arch: Arch,
    suite: String,
    /// Addresses or lines of an apt source list; empty: this machine's own.
    mirrors: Vec<String>,
    /// Lines of a source list in addition to the mirrors.
    repositories: Vec<String>,
    /// The keys that mirrors and repositories name.
    keys: Vec<PlacedFile>,
    /// The text of an `auth.conf` that apt has during the build.
    auth: Option<String>,
    /// Components of the archive; empty: those of the sources.
    components: Vec<String>,
    keyring: Option<PathBuf>,
    variant: String,
    /// The latest time of files in the root, in seconds since 1970; `None`: the date of the archive.
    date: Option<i64>,
    packages: Vec<String>,
    /// Package files on this machine.
    local_packages: Vec<PathBuf>,
    /// The kernel's package.
    pub kernel: Option<String>,
    /// Whether to download the distribution's signed shim and GRUB.
    pub shim: bool,
    files: Vec<PlacedFile>,
    commands: Vec<String>,
    /// The options of the build.
    pub options: Options,
    /// The pins that packages bring. Only an installation finds them.
    package_pins: Vec<PlacedFile>,
}

impl Recipe {
    /// Whether packages are unpacked beside the root.
    fn has_downloads(&self) -> bool {
        self.kernel.is_some() || self.shim
    }

    /// Returns apt's preferences among its files. apt must have them before it chooses packages.
    fn pins(&self) -> impl Iterator<Item = &PlacedFile> {
        self.files.iter().filter(|file| is_pin(&file.path))
    }

    /// Returns the name of `package` for the recipe's architecture, which Debian puts into the names of kernels.
    fn package(&self, package: &str) -> String {
        // A suite or a version may follow the name.
        let (name, choice) = package.split_at(package.find(['/', '=']).unwrap_or(package.len()));
        let stem = name.strip_suffix("-amd64").or_else(|| name.strip_suffix("-arm64"));
        match stem.filter(|stem| stem.starts_with("linux-image") || stem.starts_with("linux-headers")) {
            Some(stem) => format!("{stem}-{}{choice}", model::arch::debian(self.arch)),
            None => package.to_owned(),
        }
    }
}

/// Whether apt reads the file `path` for its preferences (apt_preferences(5)).
fn is_pin(path: &str) -> bool {
    path == "/etc/apt/preferences" || path.starts_with("/etc/apt/preferences.d/")
}

/// A file that a recipe adds to the root.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PlacedFile {
    /// An absolute path without `.` and `..`.
    path: String,
    content: Content,
    /// Permission bits.
    mode: u32,
    /// `USER` or `USER:GROUP`, as numbers or as names that exist in the root.
    owner: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Content {
    Bytes(Vec<u8>),
    /// A file of this machine.
    File(PathBuf),
}

/// An error in a recipe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Line in the file, from 1.
    pub line: usize,
    /// What is wrong.
    pub why: String,
}

/// What gpgv and, from Debian 13 on, sqv say about a signature whose key apt lacks or that has expired.
const UNKNOWN_KEY: [&str; 4] = ["NO_PUBKEY", "EXPKEYSIG", "Missing key", "Expired on"];

/// Returns a hint for errors of `mmdebstrap` that do not suggest a fix themselves.
fn hint(error: &ToolError, recipe: &Recipe) -> String {
    let ToolError::Failed { stderr, .. } = error else { return String::new() };
    let has = |known: &[&str]| known.iter().any(|known| stderr.contains(known));
    let hint = match () {
        () if has(&["No space left on device"]) => {
            return format!(
                " (no space left: installing needs about 2 GB in `{}`, which TMPDIR can change, and 2 GB in the store; `bootfabric image cache clear` may free some)",
                std::env::temp_dir().display()
            );
        }
        () if has(&UNKNOWN_KEY) && !(recipe.keys.is_empty() && recipe.repositories.is_empty()) => {
            " (the repository that apt names below is signed with another key: download its vendor's current key, and name it with `[signed-by=FILE]`)"
        }
        () if has(&UNKNOWN_KEY) => {
            " (the keys of the archive are missing: install debian-archive-keyring or ubuntu-keyring, or name a file with them in `keyring`; a repository names its key with `[signed-by=FILE]`)"
        }
        () if has(&["Certificate verification failed", "certificate verify failed"]) => {
            " (the archive's certificate is not trusted: copy that of its authority to /usr/local/share/ca-certificates/NAME.crt on this computer, and run `update-ca-certificates`; apt's `CaInfo` and the recipe's `files` do not apply)"
        }
        () if has(&[
            "Temporary failure resolving",
            "Could not resolve",
            "Could not connect",
            "Connection failed",
        ]) =>
        {
            " (the archive cannot be reached: check the network, http_proxy, and `mirror`)"
        }
        () if has(&["401  Unauthorized", "403  Forbidden"]) => {
            " (the archive refuses access: check the user name and password in `auth` or in its address)"
        }
        () if has(&["/var/lib/dkms/"]) => {
            " (DKMS cannot build a driver: check that its version supports this kernel)"
        }
        () if has(&["does not have a Release file", "404  Not Found"]) => {
            " (the archive has no such suite: check `suite` and `mirror`)"
        }
        () if has(&["subuid", "newuidmap", "unshare"]) => {
            " (without root this needs user namespaces: the Debian package uidmap, and lines for this user in /etc/subuid and /etc/subgid)"
        }
        () => "",
    };
    hint.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_authority_is_not_taken_for_a_missing_suite() {
        let recipe = Recipe::parse("suite = 'bookworm'", std::path::Path::new("/")).unwrap();
        let stderr = "Certificate verification failed: The certificate is NOT trusted.\n\
                      E: The repository does not have a Release file.";
        let error = ToolError::Failed {
            name: "mmdebstrap",
            status: std::process::ExitStatus::default(),
            stderr: stderr.to_owned(),
        };
        assert!(hint(&error, &recipe).contains("update-ca-certificates"));
    }
}
