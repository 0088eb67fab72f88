//! Options for disks on the kernel command line.

use fabric::trust::Arch;

use super::value::ValueError;
use crate::disk_name::DiskName;

/// Options for disks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskOptions {
    /// `bootfabric.root=disk` or `disk:UUID`: the root is on a disk.
    pub root: Option<DiskRoot>,
    /// `bootfabric.disk`: the disk to install on.
    pub name: Option<String>,
    /// `bootfabric.disk-wipe`: whether the disk may be erased.
    pub(crate) wipe: bool,
    /// `bootfabric.installed-root`: the disk whose root is used if this fabric has installed one there.
    pub installed_root: Option<String>,
    /// `bootfabric.store`: UUID of the filesystem with the store.
    pub store: Option<String>,
}

impl DiskOptions {
    /// Whether the disk may be erased.
    /// `bootfabric.disk-wipe` applies only if the name identifies the same disk at every boot.
    pub fn may_wipe(&self) -> bool {
        let name = self.name.as_ref().and_then(|name| name.parse::<DiskName>().ok());
        self.wipe && name.is_some_and(|name| name.is_stable())
    }

    /// Checks that a machine of `arch` can do what these options ask for.
    ///
    /// # Errors
    /// If they ask for an installation, which only x86-64 has.
    pub fn check_arch(&self, arch: Arch) -> Result<(), String> {
        let installs = self.name.is_some() || self.root == Some(DiskRoot::Install);
        if installs && arch != Arch::X86_64 {
            return Err(format!(
                "installation on a disk is not supported on {arch}: remove `bootfabric.disk` and `bootfabric.root=disk` \
                 from the kernel arguments"
            ));
        }
        Ok(())
    }
}

/// A root on a disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskRoot {
    /// On the disk that `bootfabric.disk` names, where it is installed if necessary.
    Install,
    /// On the filesystem with this UUID.
    Existing(String),
}

impl DiskRoot {
    /// Parses `disk` and `disk:UUID`. Returns `None` for other root modes.
    pub(crate) fn read(value: &str) -> Result<Option<Self>, ValueError> {
        match value.split_once(':') {
            None if value == "disk" => Ok(Some(Self::Install)),
            Some(("disk", id)) => uuid(id).map(|id| Some(Self::Existing(id))),
            _ => Ok(None),
        }
    }
}

/// Parses a UUID, and converts it to lower case.
pub(crate) fn uuid(text: &str) -> Result<String, ValueError> {
    text.parse::<uuid::fmt::Hyphenated>().map(|id| id.to_string()).map_err(|_| ValueError::Uuid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_with_a_stable_name_may_be_erased() {
        let may = |name: &str, wipe| {
            DiskOptions { name: Some(name.into()), wipe, ..DiskOptions::default() }.may_wipe()
        };
        assert!(may("serial:S4", true) && may("pci:0000:00:1f.2", true));
        assert!(!may("/dev/sda", true) && !may("serial:S4", false));
    }

    #[test]
    fn two_disks_are_refused() {
        let check = crate::kernel_cmdline::check;
        let error = check("bootfabric.disk=serial:A bootfabric.disk=serial:B").unwrap_err();
        assert!(error.contains("two disks"), "{error}");
        assert_eq!(check("bootfabric.disk=serial:A bootfabric.disk=serial:A"), Ok(()));
    }

    #[test]
    fn roots_on_disks_are_recognised() {
        let id = "0F3A9C42-0001-4abc-8def-0123456789ab";
        assert_eq!(DiskRoot::read("disk"), Ok(Some(DiskRoot::Install)));
        assert_eq!(
            DiskRoot::read(&format!("disk:{id}")),
            Ok(Some(DiskRoot::Existing(id.to_ascii_lowercase())))
        );
        assert_eq!(DiskRoot::read("overlay"), Ok(None));
        for wrong in ["disk:", "disk:/dev/vda1", "disk:0f3a9c42", "disk:0f3a9c42-0001-4abc-8def-0123456789ag"]
        {
            assert_eq!(DiskRoot::read(wrong), Err(ValueError::Uuid), "{wrong}");
        }
    }
}
