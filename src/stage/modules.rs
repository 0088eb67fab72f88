//! Loads kernel modules, as `modprobe` and `udev` do in a booted system.
//!
//! Finds the devices in `/sys`, and loads their modules in the order that [`linux::module_index`] gives. Does
//! not wait for devices: the caller calls again when the kernel announces one.

mod background;
mod explain;
mod load;
mod modprobe;
mod policy;
mod sysfs;

pub use modprobe::modprobe_main;

pub(crate) use background::Loading;
pub(crate) use explain::Diagnosis;
pub(crate) use load::Modules;
pub(crate) use sysfs::orphan_nics;
