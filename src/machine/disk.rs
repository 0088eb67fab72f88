//! Installs images on disks, so that a machine boots without a network, by BIOS or UEFI.
//!
//! Owns partition table, filesystems, boot loader, the files of the root, and a store from which the machine seeds.
//! Everything is checked before the first byte is written. The block that makes a disk bootable is written last, so
//! that an interrupted installation does not boot.
//!
//! Writes only to the disk that the caller names, and erases data only with permission. Of a disk in use, it writes only
//! the spare slot.
//!
//! | part | owns |
//! |---|---|
//! | `device` | finds disks by name |
//! | `probe`, `check` | what a disk holds, and whether it may be erased |
//! | `signature`, `tables` | the signatures and partition tables of other programs |
//! | `layout`, `gpt` | the plan, and the partition table |
//! | `mke2fs`, `fat`, [`loader`], `grub`, `partitions` | filesystems, boot loader, the kernel's partitions |
//! | `fstab` | `/etc/fstab` of a root that was made for another machine |
//! | [`new_root`] | the changes that every root needs before its first start |
//! | `image` | the blobs and the kernel command line that are installed |
//! | `prepare`, `finish` | the work before and after store and root are filled |
//! | `install` | `image install`: copies an image that is complete |
//! | `step` | the first stage: the agent fills the disk while chunks arrive |
//! | [`slots`] | the next version beside the one that starts |
//! | `snapshot` | the part of a store that belongs to an image |
//! | [`scratch`] | scratch filesystems and swap of the configuration, under the same rules for erasing |
//!
//! All functions block. The first stage runs each half in a process of its own (`bootfabric disk-install`), so that PID
//! 1 can continue its duties.

pub mod check;
pub(crate) mod device;
mod error;
mod fat;
mod finish;
pub mod fstab;
mod gpt;
pub mod grub;
mod image;
pub mod install;
mod layout;
pub mod loader;
mod mke2fs;
pub mod new_root;
mod partitions;
mod prepare;
mod probe;
pub mod scratch;
mod signature;
pub mod slots;
mod snapshot;
mod step;
mod tables;

pub use check::{Installed, check, earlier_store, installed};
pub use device::{is_removable, present, volumes};
pub use error::DiskError;
pub use image::Image;
pub use install::{Request, install};
pub use prepare::Prepared;
pub use probe::{Ext, ext, member_of};
pub use step::{Sizes, Step};

/// Label of the filesystem with a node's store.
pub const STORE_LABEL: &str = "bootfabric";
/// Label of an installed root.
pub const ROOT_LABEL: &str = "bootfabric-root";
/// File with the node's key, in the store's filesystem.
pub const KEY_FILE: &str = "node.key";
