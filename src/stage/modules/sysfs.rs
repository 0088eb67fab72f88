//! Finds devices in `/sys`: their modaliases, and NICs without an interface.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Returns the modaliases of all devices.
pub(super) fn modaliases() -> BTreeSet<String> {
    modaliases_below(Path::new("/sys"))
}

/// Reads the modaliases from `uevent`, as udev does. Devices on some buses, such as `auxiliary`, have no file `modalias`.
fn modaliases_below(sys: &Path) -> BTreeSet<String> {
    let on_buses = entries(&sys.join("bus")).into_iter().flat_map(|bus| entries(&bus.join("devices")));
    let in_classes = entries(&sys.join("class")).into_iter().flat_map(|class| entries(&class));
    let modalias = |device: PathBuf| {
        let uevent = std::fs::read_to_string(device.join("uevent")).ok()?;
        uevent.lines().find_map(|line| line.strip_prefix("MODALIAS=")).map(str::to_owned)
    };
    on_buses.chain(in_classes).filter_map(modalias).collect()
}

/// A NIC without an interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NicWithoutInterface {
    /// The NIC's bus and ids: `pci 8086:100e`.
    pub(crate) id: String,
    /// The device's name in the kernel: `0000:3b:00.0`.
    pub(crate) device: String,
    /// The device's modalias, by which a driver is found.
    pub(crate) modalias: String,
    /// The driver that has taken it.
    pub(crate) driver: Option<String>,
}

/// Returns the NICs on PCI and virtio that have no interface.
pub(crate) fn orphan_nics() -> Vec<NicWithoutInterface> {
    orphans_below(Path::new("/sys"))
}

fn orphans_below(sys: &Path) -> Vec<NicWithoutInterface> {
    let interfaces = entries(&sys.join("class/net")).into_iter();
    let interfaces: Vec<PathBuf> = interfaces.filter_map(|link| link.canonicalize().ok()).collect();
    let orphan = |device: &Path, id: String| {
        let real = device.canonicalize().ok()?;
        let driver = std::fs::read_link(device.join("driver")).ok();
        let driver = driver.and_then(|link| Some(link.file_name()?.to_str()?.to_owned()));
        // The virtio device behind it is listed instead.
        let is_transport = driver.as_deref() == Some("virtio-pci");
        let has_interface = interfaces.iter().any(|interface| interface.starts_with(&real));
        let modalias = line_of(&device.join("modalias"))?;
        let device = real.file_name()?.to_str()?.to_owned();
        (!is_transport && !has_interface).then_some(NicWithoutInterface { id, device, modalias, driver })
    };
    let mut orphans = Vec::new();
    for device in entries(&sys.join("bus/pci/devices")) {
        // Class 02: network controllers (PCI Code and ID Assignment, 1.3).
        if line_of(&device.join("class")).is_some_and(|class| class.starts_with("0x02")) {
            let part = |name| line_of(&device.join(name)).map(|id| id.trim_start_matches("0x").to_owned());
            let id =
                format!("pci {}:{}", part("vendor").unwrap_or_default(), part("device").unwrap_or_default());
            orphans.extend(orphan(&device, id));
        }
    }
    for device in entries(&sys.join("bus/virtio/devices")) {
        // Device 1: NIC (Virtual I/O Device specification 1.2, section 5).
        if line_of(&device.join("device")).is_some_and(|id| id == "0x0001") {
            orphans.extend(orphan(&device, "virtio NIC".to_owned()));
        }
    }
    orphans
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> =
        std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    found.sort();
    found
}

/// Reads the first line of a small file. Returns `None` if the file cannot be read or is empty.
fn line_of(path: &Path) -> Option<String> {
    let text = std::fs::read_to_string(path).ok()?;
    text.lines().next().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    /// Adds the device `path`, which the directory `listed` links to.
    fn device(sys: &Path, listed: &str, path: &str, files: &[(&str, &str)]) {
        let real = sys.join("devices").join(path);
        fs::create_dir_all(&real).unwrap();
        fs::create_dir_all(sys.join(listed)).unwrap();
        symlink(&real, sys.join(listed).join(real.file_name().unwrap())).unwrap();
        for (name, text) in files {
            fs::write(real.join(name), text).unwrap();
        }
    }

    /// A machine with a working NIC, and a ConnectX-3 whose Ethernet driver is not loaded.
    fn machine() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let sys = dir.path();
        for (slot, vendor) in [("01", "0x8086"), ("02", "0x15b3")] {
            let alias = format!("pci:{slot}\n");
            let uevent = format!("PCI_CLASS=20000\nMODALIAS=pci:{slot}\n");
            let ids = [("class", "0x020000\n"), ("vendor", vendor), ("device", "0x1003")];
            device(
                sys,
                "bus/pci/devices",
                slot,
                &[&ids[..], &[("modalias", &alias), ("uevent", &uevent)]].concat(),
            );
        }
        symlink("../../bus/pci/drivers/mlx4_core", sys.join("devices/02/driver")).unwrap();
        device(sys, "class/net", "01/net/eth0", &[("uevent", "INTERFACE=eth0\n")]);
        device(
            sys,
            "bus/auxiliary/devices",
            "02/mlx4_core.eth.0",
            &[("uevent", "MODALIAS=auxiliary:mlx4_core.eth\n")],
        );
        device(sys, "class/dmi", "virtual/dmi/id", &[("uevent", "MODALIAS=dmi:x\n")]);
        dir
    }

    #[test]
    fn devices_without_a_modalias_file_are_found() {
        let found = modaliases_below(machine().path());
        assert_eq!(Vec::from_iter(found), ["auxiliary:mlx4_core.eth", "dmi:x", "pci:01", "pci:02"]);
    }

    #[test]
    fn a_card_with_a_driver_and_no_interface_is_an_orphan() {
        let orphan = NicWithoutInterface {
            id: "pci 15b3:1003".into(),
            device: "02".into(),
            modalias: "pci:02".into(),
            driver: Some("mlx4_core".into()),
        };
        assert_eq!(orphans_below(machine().path()), [orphan]);
    }
}
