//! The inventory of a machine, from `/sys`, the firmware's tables, the BMC and the switches.
//!
//! | module | owns |
//! |---|---|
//! | `dmi` | the firmware's texts, without fillers |
//! | `smbios` | memory modules and processors, as the firmware lists them |
//! | `pci` | cards, and their names |
//! | `ports` | network ports |
//! | [`lldp`] | the switches behind them |
//! | `ipmi` | the address of the BMC |
//! | `describe` | the inventory in words |
//!
//! It changes nothing and opens no disk. What cannot be read stays empty.

mod describe;
mod dmi;
mod ipmi;
pub mod lldp;
mod pci;
mod ports;
mod smbios;

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use model::text::Printable;

pub use describe::{Detail, Line, MODULE};
use linux::efi;
pub use pci::name_cards;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::disk::device;

/// The DMI attributes with the machine's vendor and model, in order of preference.
const VENDOR: [&str; 2] = ["sys_vendor", "board_vendor"];
const MODEL: [&str; 2] = ["product_name", "board_name"];
/// Longest text in characters. Real names are shorter than 100.
const MAX_TEXT: usize = 120;
/// Longest list. Large storage servers have a few hundred disks.
const MAX_LIST: usize = 1024;

/// The hardware of a machine. Field names are an interface. Unknown texts are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hardware {
    /// The maker of the machine.
    pub vendor: String,
    /// The machine's product name.
    pub model: String,
    /// The machine's serial number, or else that of its mainboard.
    pub serial: String,
    /// The UUID that its firmware reports, unless many boards share it.
    pub uuid: String,
    /// The version of its BIOS or UEFI firmware.
    pub firmware: String,
    /// The date of that version, as the firmware writes it.
    pub firmware_date: String,
    /// `UEFI` or `BIOS`: how the firmware has started the machine.
    pub firmware_type: String,
    /// `on`, `through a shim`, `off`, or `setup mode` if the firmware has no keys; empty with a BIOS.
    pub secure_boot: String,
    /// The version of its TPM, `2.0` or `1.2`; empty if the kernel has found none.
    pub tpm: String,
    /// The machine's processors.
    pub processors: Processors,
    /// The machine's memory.
    pub memory: Memory,
    /// The machine's PCI devices for networks, storage, graphics and computing, by address.
    pub cards: Vec<Card>,
    /// The machine's network ports.
    pub ports: Vec<Port>,
    /// The machine's disks.
    pub disks: Vec<Disk>,
    /// The address of its BMC.
    pub bmc: Option<Ipv4Addr>,
    /// Why the address of its BMC is unknown; empty if it is known, or if there is no BMC.
    pub bmc_problem: String,
}

/// The processors that are online.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Processors {
    /// The model of the first one.
    pub model: String,
    /// The number of sockets in use.
    pub sockets: usize,
    /// The number of cores in all sockets.
    pub cores: usize,
    /// The number of hardware threads in all cores.
    pub threads: usize,
}

/// The memory of a machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// Bytes that the kernel leaves to programs. Equal machines differ by some pages.
    pub usable: u64,
    /// The slots that are filled.
    pub modules: Vec<Module>,
}

/// A memory module.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Module {
    /// The label of its slot.
    pub slot: String,
    /// The module's size in bytes.
    pub size: u64,
    /// The module's type, such as `DDR5`.
    pub kind: String,
    /// The speed at which it runs, in MT/s.
    pub speed: Option<u32>,
}

/// A PCI device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Card {
    /// The device's PCI address, such as `0000:3b:00.0`.
    pub address: String,
    /// `network`, `storage`, `gpu`, `display` or `accelerator`.
    pub kind: String,
    /// The numbers of its vendor and its model, such as `15b3:101b`.
    pub id: String,
    /// The names of the device's vendor and model: see [`name_cards`].
    pub name: String,
    /// The device's driver; empty if none is loaded.
    pub driver: String,
    /// The speed of its PCIe link, such as `16.0 GT/s`. For a GPU it is the highest, because idle ones slow down.
    pub pcie_speed: String,
    /// The lanes in use.
    pub pcie_lanes: Option<u32>,
    /// The lanes that it has.
    pub pcie_max_lanes: Option<u32>,
}

/// An Ethernet or InfiniBand port.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Port {
    /// The kernel's name for it.
    pub name: String,
    /// The port's own Ethernet address, even in a bond.
    pub mac: String,
    /// The PCI address of its card.
    pub card: String,
    /// `up`, `no link`, or `off` if it is not configured.
    pub state: String,
    /// The speed of its link in Mbit/s.
    pub speed: Option<u32>,
    /// The name of the switch that it is connected to, from LLDP.
    pub switch: String,
    /// The port of that switch.
    pub switch_port: String,
}

/// A disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    /// The disk's device file, which may change with each boot.
    pub device: String,
    /// `nvme`, `ssd` or `hdd`.
    pub kind: String,
    /// The disk's product name.
    pub model: String,
    /// The disk's size in bytes.
    pub size: u64,
    /// The disk's serial number.
    pub serial: String,
    /// The PCI address of its controller.
    pub controller: String,
}

impl Hardware {
    /// Reads the hardware of this machine. Blocks, for up to two seconds if the BMC hangs.
    pub fn read(switches: &mut lldp::Listener) -> Self {
        let sys = Path::new("/sys");
        let tables = fs::read(sys.join("firmware/dmi/tables/DMI")).unwrap_or_default();
        let tables = smbios::Tables::parse(&tables);
        let id = sys.join("class/dmi/id");
        let firmware = |names: &[&str]| dmi::first(&id, names);
        let (bmc, bmc_problem) = match ipmi::bmc_address(tables.has_bmc) {
            Ok(address) => (address, String::new()),
            Err(problem) => (None, problem),
        };
        let cards = pci::cards(&sys.join("bus/pci/devices"));
        Self {
            vendor: firmware(&VENDOR),
            model: firmware(&MODEL),
            serial: dmi::serial(&id),
            uuid: crate::identity::uuid().map_or_default(|uuid| uuid.to_string()),
            firmware: firmware(&["bios_version"]),
            firmware_date: firmware(&["bios_date"]),
            firmware_type: if Path::new(efi::FIRMWARE).exists() { "UEFI" } else { "BIOS" }.to_owned(),
            secure_boot: efi::Variables::of_this_machine().as_ref().map_or("", secure_boot).to_owned(),
            tpm: tpm(&sys.join("class")).to_owned(),
            processors: processors(&sys.join("devices/system/cpu"), &tables.processor),
            memory: Memory { usable: linux::memory::total().unwrap_or(0), modules: tables.modules },
            cards,
            ports: Self::read_ports(switches),
            disks: device::disks().iter().filter_map(|path| disk(path)).collect(),
            bmc,
            bmc_problem,
        }
    }

    /// Reads only the network ports, which change more often than the rest. Blocks briefly.
    pub fn read_ports(switches: &mut lldp::Listener) -> Vec<Port> {
        let mut all = switches.ports();
        all.extend(ports::infiniband(Path::new("/sys/class/infiniband")));
        all
    }

    /// Parses what a machine reports. Its texts become short and safe to print.
    ///
    /// # Errors
    /// If it is not JSON of this form. Unknown fields are skipped.
    pub fn from_report(json: &[u8]) -> serde_json::Result<Self> {
        let mut value = serde_json::from_slice(json)?;
        clean(&mut value);
        serde_json::from_value(value)
    }
}

fn clean(value: &mut Value) {
    match value {
        Value::String(text) => {
            let safe = Printable::line(&text.chars().take(MAX_TEXT).collect::<String>()).to_string();
            *text = safe.split_whitespace().collect::<Vec<_>>().join(" ");
        }
        Value::Array(list) => {
            list.truncate(MAX_LIST);
            list.iter_mut().for_each(clean);
        }
        Value::Object(fields) => fields.values_mut().for_each(clean),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Returns an attribute in `/sys`; empty if it cannot be read.
fn text(directory: &Path, name: &str) -> String {
    String::from_utf8_lossy(&fs::read(directory.join(name)).unwrap_or_default()).trim().to_owned()
}

/// Returns the vendor and model of this machine, and the version of its firmware. Asks no BMC.
pub fn model() -> (String, String) {
    let firmware = |names: &[&str]| dmi::first(Path::new("/sys/class/dmi/id"), names);
    let name = format!("{} {}", firmware(&VENDOR), firmware(&MODEL));
    let of_tree = text(Path::new("/sys/firmware/devicetree/base"), "model");
    let name = if name.trim().is_empty() { of_tree.trim_end_matches('\0') } else { name.trim() };
    (name.to_owned(), firmware(&["bios_version"]))
}

/// Returns the entries of a directory, sorted.
fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut all: Vec<_> =
        fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    all.sort();
    all
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn secure_boot(variables: &efi::Variables) -> &'static str {
    match variables.secure_boot() {
        efi::SecureBoot::Whole => "on",
        efi::SecureBoot::Shim => "through a shim",
        efi::SecureBoot::Off if variables.is_set(efi::SETUP_MODE) => "setup mode",
        efi::SecureBoot::Off => "off",
    }
}

/// Returns the version of the TPM among the device `classes`. Only a TPM 2.0 has a resource manager.
fn tpm(classes: &Path) -> &'static str {
    let has = |class: &str| !entries(&classes.join(class)).is_empty();
    [("tpmrm", "2.0"), ("tpm", "1.2")]
        .into_iter()
        .find(|(class, _)| has(class))
        .map_or("", |(_, version)| version)
}

/// Counts the processors in `directory`. Kernels for ARM do not name the model; then the firmware's name is used.
fn processors(directory: &Path, firmware_name: &str) -> Processors {
    let mut sockets = BTreeSet::new();
    let mut cores = BTreeSet::new();
    let mut threads = 0;
    for processor in entries(directory) {
        let siblings = text(&processor, "topology/thread_siblings_list");
        if !siblings.is_empty() {
            sockets.insert(text(&processor, "topology/physical_package_id"));
            cores.insert(siblings);
            threads += 1;
        }
    }
    // Read only the first processor's entry: the kernel measures the clock frequency of each processor that is read.
    let info = linux::file_head::read("/proc/cpuinfo", 1024).unwrap_or_default();
    let info = String::from_utf8_lossy(&info);
    let model =
        info.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(':')?.1.trim()));
    Processors {
        model: model
            .or(Some(firmware_name).filter(|name| !dmi::is_filler(name)))
            .unwrap_or_default()
            .to_owned(),
        sockets: sockets.len(),
        cores: cores.len(),
        threads,
    }
}

/// Describes a disk; `None` for an optical drive, or a drive without a medium. BMCs emulate such drives.
fn disk(path: &Path) -> Option<Disk> {
    let name = file_name(path);
    let sys = Path::new(device::CLASS).join(&name);
    let sectors =
        text(&sys, "size").parse::<u64>().ok().filter(|size| *size > 0 && !name.starts_with("sr"))?;
    let kind = match text(&sys, "queue/rotational").as_str() {
        _ if name.starts_with("nvme") => "nvme",
        "0" => "ssd",
        _ => "hdd",
    };
    let serial = device::serials(&sys).next().unwrap_or_default();
    Some(Disk {
        device: path.display().to_string(),
        kind: kind.to_owned(),
        model: text(&sys, "device/model"),
        // The kernel counts sectors of 512 bytes, whatever the block size is.
        size: sectors.saturating_mul(512),
        serial,
        controller: device::addresses(&sys).pop().unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a directory with these files.
    pub(super) fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
        let top = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = top.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{content}\n")).unwrap();
        }
        top
    }

    #[test]
    fn reported_text_cannot_control_a_terminal() {
        let report = serde_json::json!({
            "model": "a\u{1b}[2J\r\nb\u{9b}\u{202e}c",
            "serial": "x".repeat(5000),
            "ports": [{"switch": "\u{7}sw1\u{0}"}],
            "of_a_later_release": [1],
        });
        let hardware = Hardware::from_report(report.to_string().as_bytes()).unwrap();
        assert_eq!((hardware.model.as_str(), hardware.serial.len()), ("a [2J b c", MAX_TEXT));
        assert_eq!(hardware.ports[0].switch, "sw1");
        assert!(Hardware::from_report(b"<html>").is_err());
    }

    #[test]
    fn secure_boot_and_the_tpm_are_read_as_the_kernel_shows_them() {
        let directory = tempfile::tempdir().unwrap();
        let variables = efi::Variables::in_directory(directory.path());
        let states = [(0, 0), (0, 1), (1, 0)].map(|(on, setup)| {
            fs::write(variables.path(efi::SECURE_BOOT), [6, 0, 0, 0, on]).unwrap();
            fs::write(variables.path(efi::SETUP_MODE), [6, 0, 0, 0, setup]).unwrap();
            secure_boot(&variables)
        });
        assert_eq!(states, ["off", "setup mode", "on"]);
        let classes = [("tpm/tpm0/dev", ""), ("tpmrm/tpmrm0/dev", "")];
        assert_eq!([0, 1, 2].map(|count| tpm(tree(&classes[..count]).path())), ["", "1.2", "2.0"]);
    }

    #[test]
    fn threads_of_one_core_count_once() {
        let cpus = tree(&[
            ("cpu0/topology/thread_siblings_list", "0,2"),
            ("cpu0/topology/physical_package_id", "0"),
            ("cpu1/topology/thread_siblings_list", "1"),
            ("cpu1/topology/physical_package_id", "1"),
            ("cpu2/topology/thread_siblings_list", "0,2"),
            ("cpu2/topology/physical_package_id", "0"),
            ("cpu3/online", "0"),
            ("cpufreq/boost", "1"),
        ]);
        let Processors { sockets, cores, threads, .. } = processors(cpus.path(), "");
        assert_eq!((sockets, cores, threads), (2, 2, 3));
    }
}
