//! Builds a Debian or Ubuntu from packages as a recipe describes it: a root and, if it names one, a kernel.
//!
//! | module | owns |
//! |---|---|
//! | `file`, `date` | reading and checking a recipe |
//! | `sources` | where packages come from if the recipe names no mirror |
//! | `proxy`, `mirror_lists` | what else the build takes from this computer's apt |
//! | `keys`, `credentials` | the keys and passwords of repositories |
//! | `make` | the two steps: installing packages, and customizing that system |
//! | `mmdebstrap`, `hooks`, `hints` | running `mmdebstrap`, and explaining its errors |
//! | [`derive`](mod@derive) | changing the root of another image, for a recipe with `from` |
//! | `cache`, `key` | keeping installed systems, and what decides whether one can be reused |
//!
//! The result is a tar, which becomes an image like any other root. No privileges are needed where user namespaces are
//! allowed.

pub mod cache;
mod credentials;
mod date;
pub mod derive;
mod file;
mod hints;
mod hooks;
mod key;
mod keys;
pub mod make;
mod mirror_lists;
mod mmdebstrap;
mod proxy;
mod sources;

use std::path::PathBuf;

use fabric::trust::Arch;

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
    /// The image that it changes: `NAME` or `NAME@VERSION`. It then has no suite.
    pub from: Option<String>,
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
    /// The apt preference files ("pins") that installed packages ship. They are known only after a first installation.
    package_pins: Vec<PlacedFile>,
}

impl Recipe {
    /// Whether the build downloads packages (kernel, shim, GRUB) and unpacks them outside the root.
    fn has_downloads(&self) -> bool {
        self.kernel.is_some() || self.shim
    }

    /// Returns the recipe's files that are apt preferences ("pins"). apt must have them before it chooses packages.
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
