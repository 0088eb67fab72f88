//! Builds images: a root and a kernel become blobs and a signed release.
//!
//! | module | owns |
//! |---|---|
//! | [`build`] | building an image: the request, the order of the work, the report |
//! | [`options`], `earlier` | the options of a build, and what the next version keeps of them |
//! | `bootable` | checking that kernel and root can boot together, and choosing the root mode |
//! | [`build_store`] | a store for the blobs of one build |
//! | [`recipe`] | a Debian or Ubuntu from packages |
//! | [`oci`] | container images as roots: layouts, archives, registries |
//! | [`accounts`] | the ids of users and groups, from one version to the next |
//! | `root`, `tar` | the root filesystem, from a directory, a tar or layers to a squashfs |
//! | `stored` | finding and verifying a blob in a store |
//! | `reuse` | what earlier builds have compressed |
//! | `kernel`, `modules` | the kernel and the modules that the first stage needs |
//! | `first_stage`, `cpio`, `closure` | the initramfs with this program as `/init` |
//! | [`cross`] | whether parts fit an architecture, and finding those for another one |
//! | [`firmware`] | the firmware files that modules request |
//! | `microcode` | the processors' microcode, which the kernel loads first |
//! | [`shim`] | a distribution's signed shim and GRUB, for firmware with the factory's keys |
//! | [`loaders`] | boot loaders for the network |
//! | [`inputs`] | whether the files that an operator names are what their options say |
//! | [`foreign`] | images from a kernel, an EFI program or an iPXE script as they are |
//! | `formats` | ISO files, disk images and others that people bring, and the way to use them |
//! | [`uki`] | a kernel that firmware starts by itself |
//! | [`secure_boot`] | the keys of Secure Boot, and signing releases with them |
//! | [`versions`] | adding a built release to the versions of its image |
//! | [`update`](mod@update), [`overlay`] | new versions of an image with changed parts |
//! | [`tree`], [`inside`] | mounting the root of an image, and running a command in it |
//! | [`diff`](mod@diff), [`differences`] | the download size of an update, and what it changes for a machine |
//! | [`export`] | images as files for other tools |
//! | [`progress`], `space`, `tool` | progress, full filesystems, external programs |
//!
//! Building is reproducible: the same inputs give the same blobs, so that nodes do not fetch again what they have.
//! Nothing here prints; only [`oci`] and [`recipe`] use the network, through programs.

pub mod accounts;
mod bootable;
pub mod build;
pub mod build_store;
mod closure;
mod cpio;
pub mod cross;
pub mod diff;
pub mod differences;
mod earlier;
pub mod export;
pub mod firmware;
mod first_stage;
pub mod foreign;
mod formats;
#[doc(hidden)]
pub mod fuzz;
pub mod inputs;
pub mod inside;
mod kernel;
pub mod loaders;
mod microcode;
mod modules;
pub mod oci;
pub mod options;
pub mod overlay;
pub mod progress;
pub mod proposal;
pub mod recipe;
mod replace_program;
mod reuse;
mod root;
pub mod secure_boot;
pub mod shim;
mod space;
mod stored;
mod tar;
pub mod tree;
pub mod uki;
pub mod update;
pub mod versions;

pub use first_stage::module_index as first_stage_modules;

pub use first_stage::program::{Program, is_for_disks, stamp};
pub use first_stage::{Part, parts};
pub use kernel::KernelSource;
pub use modules::{Absent, ModuleSet, SETS};
pub use root::{RootSource, Secret, secrets_in, squashfs_options};
pub use space::gather_temporary_files;

/// How much time a build spends on compression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// For images that many machines download and hold in memory.
    Full,
    /// For trying a change.
    Fast,
}

impl Effort {
    /// Returns the zstd level of the root. Levels above 15 make it 1 % smaller in two and a half times the time.
    fn root_level(self) -> i32 {
        if self == Self::Fast { 3 } else { 15 }
    }

    /// Returns the effort that gives a root the zstd level `level`; `None` is the default of the format.
    fn of_root(level: Option<u32>) -> Self {
        if level == Some(Self::Fast.root_level().unsigned_abs()) { Self::Fast } else { Self::Full }
    }
}
