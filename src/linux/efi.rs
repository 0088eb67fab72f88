//! UEFI variables, through the kernel's efivarfs (Documentation/filesystems/efivarfs.rst).
//!
//! A variable is the file `NAME-GUID`: four bytes of attributes, then the value. One `write` sets it as a whole.

mod boot_entry;
mod boot_nic;
pub mod event_log;
pub mod signatures;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

pub use self::boot_entry::BootPartition;

/// Exists if UEFI firmware started the machine.
pub const FIRMWARE: &str = "/sys/firmware/efi";
/// Where efivarfs is mounted.
pub const MOUNT_POINT: &str = "/sys/firmware/efi/efivars";

/// The vendor of the variables that the UEFI specification defines (section 3.3).
pub const GLOBAL: &str = "8be4df61-93ca-11d2-aa0d-00e098032b8c";

/// Attributes of a variable that survives a power cycle, and that firmware and Linux can read.
pub const PERSISTENT: u32 = 0x07;

/// The name of a variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Variable {
    /// The name of the variable, without the GUID.
    pub name: &'static str,
    /// The GUID of the variable's vendor, in lower case.
    pub vendor: &'static str,
}

/// 1 if the firmware checked the signature of what it started.
pub const SECURE_BOOT: Variable = Variable { name: "SecureBoot", vendor: GLOBAL };
/// 1 if the firmware has no platform key, and accepts one from anybody.
pub const SETUP_MODE: Variable = Variable { name: "SetupMode", vendor: GLOBAL };

/// The vendor GUID of the variables of shim, the distributions' loader for Secure Boot.
const SHIM: &str = "605dab50-e046-4300-abb6-3dd810dd8b23";
/// The variables that a shim leaves for the operating system. They last until the next reset.
const OF_SHIM: [Variable; 2] =
    [Variable { name: "MokListRT", vendor: SHIM }, Variable { name: "SbatLevelRT", vendor: SHIM }];

/// What Secure Boot has checked on a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecureBoot {
    /// Nothing.
    Off,
    /// A shim, and through it the kernel. Nothing has verified the initramfs or the kernel command line.
    Shim,
    /// A unified kernel image: one file with kernel, initramfs and kernel command line.
    Whole,
}

impl SecureBoot {
    /// Returns the state of this machine.
    pub fn of_this_machine() -> Self {
        Variables::of_this_machine().map_or(Self::Off, |variables| variables.secure_boot())
    }
}

/// The variables of a machine.
#[derive(Debug, Clone)]
pub struct Variables(PathBuf);

impl Variables {
    /// Returns those of this machine; `None` without UEFI, or if efivarfs is not mounted.
    pub fn of_this_machine() -> Option<Self> {
        let has_any = fs::read_dir(MOUNT_POINT).is_ok_and(|mut entries| entries.next().is_some());
        has_any.then(|| Self::in_directory(Path::new(MOUNT_POINT)))
    }

    /// Returns the variables in `directory`.
    pub fn in_directory(directory: &Path) -> Self {
        Self(directory.to_owned())
    }

    /// Returns the file of a variable.
    pub fn path(&self, variable: Variable) -> PathBuf {
        self.0.join(format!("{}-{}", variable.name, variable.vendor))
    }

    /// Reads a value; `None` if the variable does not exist.
    pub fn read(&self, variable: Variable) -> io::Result<Option<Vec<u8>>> {
        match fs::read(self.path(variable)) {
            // A failed write leaves an empty file.
            Ok(bytes) => Ok(bytes.get(size_of::<u32>()..).map(<[u8]>::to_vec)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether a variable has the value 1.
    pub fn is_set(&self, variable: Variable) -> bool {
        self.read(variable).is_ok_and(|value| value.is_some_and(|value| value == [1]))
    }

    /// Returns what Secure Boot has checked.
    pub fn secure_boot(&self) -> SecureBoot {
        if !self.is_set(SECURE_BOOT) {
            SecureBoot::Off
        } else if OF_SHIM.iter().any(|variable| self.path(*variable).exists()) {
            SecureBoot::Shim
        } else {
            SecureBoot::Whole
        }
    }

    /// Writes a value. A new variable is readable only by root, until efivarfs is mounted again.
    ///
    /// # Errors
    /// [`io::ErrorKind::StorageFull`] if the store is full, [`io::ErrorKind::PermissionDenied`] for a wrong signature.
    pub fn write(&self, variable: Variable, attributes: u32, value: &[u8]) -> io::Result<()> {
        self.change(variable, || write(&self.path(variable), attributes, value))
    }

    /// Runs `change` on the file of a variable without the immutable flag, which efivarfs sets on most files.
    pub fn change<T>(&self, variable: Variable, change: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let file = File::open(self.path(variable)).ok();
        let flags = file.and_then(|file| Some((ioctl_getflags(&file).ok()?, file)));
        let immutable = flags.filter(|(flags, _)| flags.contains(IFlags::IMMUTABLE));
        if let Some((flags, file)) = &immutable {
            ioctl_setflags(file, *flags - IFlags::IMMUTABLE)?;
        }
        let changed = change();
        if let Some((flags, file)) = &immutable {
            // The change may have deleted the variable.
            let _ = ioctl_setflags(file, *flags);
        }
        changed
    }
}

/// Writes the file of a variable in one call.
fn write(path: &Path, attributes: u32, value: &[u8]) -> io::Result<()> {
    let content = [&attributes.to_le_bytes(), value].concat();
    let mut file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    if file.write(&content)? == content.len() { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
}

/// Whether Secure Boot is on in this machine's firmware.
pub fn is_secure_boot_on() -> bool {
    Variables::of_this_machine().is_some_and(|variables| variables.is_set(SECURE_BOOT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_follows_its_attributes_and_an_empty_file_is_no_variable() {
        let directory = tempfile::tempdir().unwrap();
        let variables = Variables::in_directory(directory.path());
        assert_eq!(variables.read(SETUP_MODE).unwrap(), None);
        fs::write(variables.path(SETUP_MODE), "").unwrap();
        assert_eq!(variables.read(SETUP_MODE).unwrap(), None);
        variables.write(SETUP_MODE, PERSISTENT, &[1]).unwrap();
        assert_eq!(fs::read(variables.path(SETUP_MODE)).unwrap(), [7, 0, 0, 0, 1]);
        assert!(variables.is_set(SETUP_MODE) && !variables.is_set(SECURE_BOOT));
    }
}
