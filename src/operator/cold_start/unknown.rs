//! Finds what an unknown machine does not get, although the configuration and the images give it to unlisted machines.

use std::fmt;

use model::kernel_cmdline::unknown::installs;
use model::names::split;
use model::{arch, foreign};

use super::{ColdStart, Contents};

/// Something that could harm a visitor's computer, so that only known machines get it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Withheld {
    /// The third-party image with this name.
    Image(String),
    /// The kernel arguments that install on a disk or erase one.
    Installation,
    /// `scratch`, `swap`, and the `mounts` of devices.
    DiskEntries,
}

impl fmt::Display for Withheld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Image(name) => write!(f, "the third-party image {name}"),
            Self::Installation => f.write_str("the kernel arguments that install on a disk"),
            Self::DiskEntries => f.write_str("the `scratch`, `swap` and `mounts` entries for its disks"),
        }
    }
}

impl Withheld {
    /// Names `all` of them in a sentence.
    #[must_use]
    pub fn list(all: &[Self]) -> String {
        all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
    }
}

impl ColdStart<'_> {
    /// Returns what an unknown machine does not get. Nothing if `strangers` is set: then none is unknown, or none boots.
    #[must_use]
    pub fn withheld(&self, contents: &dyn Contents) -> Vec<Withheld> {
        let configuration = self.configuration;
        if configuration.welcomes_strangers() || !configuration.allows_strangers() {
            return Vec::new();
        }
        if let Some(image) = self.chooser.withheld_image() {
            return vec![Withheld::Image(split(image).0.to_owned())];
        }
        if self.chooser.image_of(None).is_some_and(|image| foreign::is_local_disk(self.heads, image)) {
            return Vec::new();
        }
        let boots = arch::ALL.into_iter().flat_map(|arch| self.chooser.possible_boots(None, arch));
        let mut releases = boots.filter_map(|boot| contents.release(boot.release?));
        let mut withheld = Vec::new();
        if installs(configuration.kernel_args(None)) || releases.any(|release| installs(&release.cmdline)) {
            withheld.push(Withheld::Installation);
        }
        if configuration.gives_unlisted_machines_disks() {
            withheld.push(Withheld::DiskEntries);
        }
        withheld
    }
}
