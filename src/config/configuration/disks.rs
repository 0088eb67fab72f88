//! The entries that touch a machine's own disks: `scratch`, `swap`, and the `mounts` of devices.

use super::Configuration;
use super::layer::{Entry, Mount, SystemLayer};
use super::system::System;

/// How fstab(5) names a block device.
const DEVICES: [&str; 6] = ["/dev/", "LABEL=", "UUID=", "PARTLABEL=", "PARTUUID=", "ID="];

impl Configuration {
    /// Whether unlisted machines of some distribution have an entry that touches a disk.
    pub fn gives_unlisted_machines_disks(&self) -> bool {
        self.system.as_deref().into_iter().chain(self.systems.values()).any(touches_disks)
    }
}

impl System {
    /// Removes the entries that touch a disk, for an unknown machine.
    pub fn leave_disks_alone(&mut self) {
        self.scratch.clear();
        self.swap.retain(|what, _| is_in_memory(what));
        self.mounts.retain(|_, mount| !is_of_disk(mount));
    }
}

fn touches_disks(layer: &SystemLayer) -> bool {
    layer.scratch.values().any(|entry| matches!(entry, Entry::Is(_)))
        || layer.swap.iter().any(|(what, entry)| matches!(entry, Entry::Is(_)) && !is_in_memory(&what.0))
        || layer.mounts.values().any(|entry| matches!(entry, Entry::Is(mount) if is_of_disk(mount)))
}

fn is_in_memory(swap: &str) -> bool {
    swap.starts_with("/dev/zram")
}

/// Whether `mount` names a block device, or a dataset of ZFS.
fn is_of_disk(mount: &Mount) -> bool {
    let is_device =
        mount.what.as_ref().is_some_and(|what| DEVICES.iter().any(|start| what.0.starts_with(start)));
    is_device || mount.kind.as_ref().is_some_and(|kind| kind.0 == "zfs")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::configuration::one_text;
    use crate::configuration::system::{Os, SystemQuery};
    use crate::configuration::tests::settings;

    #[test]
    fn only_the_entries_that_touch_a_disk_are_removed() {
        for (text, touches_disk) in [
            ("all.scratch.a = {disks = 'all', mount = '/a'}", true),
            ("os.debian.scratch.a = {disks = 'all', mount = '/a'}", true),
            ("all.swap.'LABEL=swap' = true", true),
            ("all.mounts.'/a' = {what = '/dev/sda1', type = 'ext4'}", true),
            ("all.mounts.'/a' = {what = '10.77.0.21:/a', type = 'nfs'}", false),
            ("all.swap.'/dev/zram0' = true", false),
        ] {
            let configuration = Arc::new(Configuration::read(&one_text(text), &settings()).unwrap());
            assert_eq!(configuration.gives_unlisted_machines_disks(), touches_disk, "{text}");
            let query =
                SystemQuery { machine: None, name: "laptop", address: None, os: &Os::named("debian") };
            let (mut system, _) = configuration.system(query);
            system.leave_disks_alone();
            let left = system.scratch.len() + system.swap.len() + system.mounts.len();
            assert_eq!(left, usize::from(!touches_disk), "{text}");
        }
    }
}
