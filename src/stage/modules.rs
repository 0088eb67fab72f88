//! Loads kernel modules, as `modprobe` and `udev` do in a booted system.
//!
//! Finds the devices in `/sys/devices`, and loads their modules in the order that [`crate::module_index`] gives. Does
//! not wait for devices: the caller calls again when the kernel announces one.

mod load;
mod modprobe;
mod sysfs;

pub use modprobe::modprobe_main;

pub(super) use load::Modules;
pub(super) use sysfs::orphan_nics;
