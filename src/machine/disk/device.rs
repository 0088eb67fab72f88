//! Finds disks by name and opens them.
//!
//! Owns the disk attributes in `/sys`. Opens a disk for writing only if it is not in
//! use.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use model::disk_name::DiskName;
use nix::fcntl::OFlag;

use super::error::DiskError;

/// Where the kernel lists block devices, partitions included.
pub(crate) const CLASS: &str = "/sys/class/block";

/// Block size of partition tables, unless the disk has another one.
const USUAL_BLOCK: u64 = 512;

/// An open disk.
#[derive(Debug)]
pub(super) struct Disk {
    /// The disk's device file.
    pub(super) path: PathBuf,
    /// The open device.
    pub(super) file: File,
    /// The disk's size in bytes.
    pub(super) size: u64,
    /// The disk's logical block size in bytes.
    pub(super) block: u64,
}

impl Disk {
    /// Opens the disk for writing. Fails if the disk or a partition of it is in use.
    pub(super) fn claim(name: &DiskName) -> anyhow::Result<Self> {
        // With O_EXCL the kernel refuses a disk that is mounted or claimed, or has such a partition.
        Self::open(name, OFlag::O_EXCL)
    }

    /// Opens the disk for reading, even if it is in use.
    pub(super) fn read_only(name: &DiskName) -> anyhow::Result<Self> {
        Self::open(name, OFlag::empty())
    }

    fn open(name: &DiskName, flags: OFlag) -> anyhow::Result<Self> {
        let path = find(name)?;
        let context = || format!("cannot open {}", path.display());
        let metadata = fs::metadata(&path).with_context(context)?;
        ensure!(metadata.file_type().is_block_device(), "{} is not a block device", path.display());
        let major = nix::sys::stat::major(metadata.rdev());
        let minor = nix::sys::stat::minor(metadata.rdev());
        let sys = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
        ensure!(!sys.join("partition").exists(), "{} is a partition: name the whole disk", path.display());
        let write = flags.contains(OFlag::O_EXCL);
        let opened = OpenOptions::new().read(true).write(write).custom_flags(flags.bits()).open(&path);
        let mut file = match opened {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => bail!(
                "{} is in use: something on it is mounted, or it is part of a RAID or volume group",
                path.display()
            ),
            other => other.with_context(context)?,
        };
        let size = file.seek(SeekFrom::End(0)).with_context(context)?;
        let block = attribute(&sys, "queue/logical_block_size").and_then(|text| text.parse().ok());
        let block = block.unwrap_or(USUAL_BLOCK);
        ensure!(
            matches!(block, 512 | 4096),
            "{} has an unsupported block size of {block} bytes",
            path.display()
        );
        Ok(Self { path, file, size, block })
    }
}

/// Returns the device file of the one disk that has this name.
fn find(name: &DiskName) -> anyhow::Result<PathBuf> {
    let fits = |sys: &Path| match name {
        DiskName::Node(_) => false,
        DiskName::Serial(wanted) => serials(sys).any(|serial| serial == *wanted),
        DiskName::Pci(wanted) => {
            ways(sys).iter().flat_map(|way| way.iter()).any(|part| part == wanted.as_str())
        }
    };
    let present = disks();
    let absent = || DiskError::Absent { name: name.to_string(), present: listed(&present) }.into();
    if let DiskName::Node(path) = name {
        return fs::canonicalize(path).map_err(|_| absent());
    }
    let found: Vec<PathBuf> = present
        .iter()
        .filter(|node| node.file_name().is_some_and(|name| fits(&Path::new(CLASS).join(name))))
        .cloned()
        .collect();
    match found.as_slice() {
        [] => Err(absent()),
        [one] => Ok(one.clone()),
        several => bail!("{name} matches several disks, {}: use another name", listed(several)),
    }
}

/// Returns the device file of the disk that has `directory` on one of its partitions.
pub(super) fn disk_with(directory: &Path) -> Option<PathBuf> {
    let device = fs::metadata(directory).ok()?.dev();
    let major = nix::sys::stat::major(device);
    let minor = nix::sys::stat::minor(device);
    let partition = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    let disk = Path::new("/dev").join(partition.parent()?.file_name()?);
    (partition.join("partition").exists() && disk.exists()).then_some(disk)
}

/// Describes the disks of this machine with their stable names.
#[must_use]
pub fn present() -> String {
    listed(&disks())
}

/// Lists device files for a message, each with its serial number or else its PCI address.
fn listed(nodes: &[PathBuf]) -> String {
    let describe = |node: &PathBuf| {
        let sys = Path::new(CLASS).join(node.file_name().unwrap_or_default());
        let pci = addresses(&sys).pop();
        let serial = serials(&sys).next().map(|serial| format!(" (serial:{serial})"));
        let name = serial.or_else(|| pci.map(|address| format!(" (pci:{address})")));
        format!("{}{}", node.display(), name.unwrap_or_default())
    };
    if nodes.is_empty() {
        "none".to_owned()
    } else {
        nodes.iter().map(describe).collect::<Vec<_>>().join(", ")
    }
}

/// Whether the device behind the device file `node` can be unplugged while the machine runs: a USB stick, an SD card.
#[must_use]
pub fn is_removable(node: &Path) -> bool {
    let sys = Path::new(CLASS).join(node.file_name().unwrap_or_default());
    let Ok(path) = fs::canonicalize(sys) else { return false };
    let usb = path.iter().any(|part| part.to_str().is_some_and(|part| part.starts_with("usb")));
    // A partition's disk is the directory above it.
    usb || path.ancestors().take(2).any(|path| attribute(path, "removable").is_some_and(|text| text == "1"))
}

/// Returns the serial numbers and world wide names of a disk. Drivers report them in different files.
pub(crate) fn serials(sys: &Path) -> impl Iterator<Item = String> {
    // SATA, SAS and SCSI disks have theirs in a page of the SCSI standard, behind a header of 4 bytes.
    let page = fs::read(sys.join("device/vpd_pg80")).ok();
    let page = page
        .and_then(|page| Some(String::from_utf8_lossy(page.get(4..)?).trim_matches([' ', '\0']).to_owned()));
    let [serial, of_device, name, of_device_name] =
        ["serial", "device/serial", "wwid", "device/wwid"].map(|name| attribute(sys, name));
    [serial, of_device, page, name, of_device_name].into_iter().flatten().filter(|serial| !serial.is_empty())
}

/// Returns the real paths in `/sys` that lead to a disk. An NVMe disk that supports several controllers is listed below
/// a virtual subsystem, which has links to them.
pub(super) fn ways(sys: &Path) -> Vec<PathBuf> {
    let Ok(own) = fs::canonicalize(sys) else { return Vec::new() };
    let subsystem = own
        .parent()
        .filter(|above| above.parent().is_some_and(|directory| directory.ends_with("nvme-subsystem")));
    let Some(subsystem) = subsystem else { return vec![own] };
    let is_controller = |path: &PathBuf| path.is_symlink() && path.join("transport").exists();
    let entries = fs::read_dir(subsystem).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.filter(is_controller).flat_map(fs::canonicalize).collect()
}

/// Returns the PCI addresses in the sysfs paths of a disk, such as `0000:00:1f.2`. The last is that of a controller.
pub(crate) fn addresses(sys: &Path) -> Vec<String> {
    let is_address = |part: &&str| {
        matches!(part.split([':', '.']).map(str::len).collect::<Vec<_>>()[..], [4 | 5, 2, 2, 1])
            && part.bytes().all(|byte| byte.is_ascii_hexdigit() || b":.".contains(&byte))
    };
    let ways = ways(sys);
    let parts = ways.iter().flat_map(|way| way.iter()).filter_map(|part| part.to_str());
    parts.filter(is_address).map(str::to_owned).collect()
}

pub(super) fn attribute(sys: &Path, name: &str) -> Option<String> {
    Some(fs::read_to_string(sys.join(name)).ok()?.trim().to_owned())
}

/// Lists the device files of all disks. Loop devices and RAM disks have no `device` in `/sys`.
pub(crate) fn disks() -> Vec<PathBuf> {
    // A hidden disk is one path to an NVMe disk, and has no device file.
    let is_hidden = |sys: &Path| attribute(sys, "hidden").is_some_and(|hidden| hidden == "1");
    nodes(|sys| sys.join("device").exists() && !sys.join("partition").exists() && !is_hidden(sys))
}

/// Lists the device files of all disks and partitions, sorted.
#[must_use]
pub fn volumes() -> Vec<PathBuf> {
    nodes(|sys| sys.join("device").exists() || sys.join("partition").exists())
}

fn nodes(wanted: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let entries = fs::read_dir(CLASS).into_iter().flatten().flatten();
    let mut nodes: Vec<PathBuf> = entries
        .filter(|entry| wanted(&entry.path()))
        .map(|entry| Path::new("/dev").join(entry.file_name()))
        .collect();
    nodes.sort();
    nodes
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn sata_disks_and_nvme_subsystems_have_their_names() {
        let sys = tempfile::tempdir().unwrap();
        let put = |path: &str, content: &[u8]| {
            let path = sys.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };
        let sata = "pci0000:00/0000:00:1f.2/ata1/host0/target0:0:0/0:0:0:0/block/sda";
        put(&format!("{sata}/device/vpd_pg80"), b"\0\x80\0\x0c    WD-1234 ");
        put(&format!("{sata}/device/wwid"), b"naa.5000c500\n");
        assert!(serials(&sys.path().join(sata)).eq(["WD-1234", "naa.5000c500"]));
        assert_eq!(addresses(&sys.path().join(sata)), ["0000:00:1f.2"]);

        let controller = "pci0000:00/0000:00:01.1/0000:01:00.0/nvme/nvme0";
        let subsystem = "virtual/nvme-subsystem/nvme-subsys0";
        put(&format!("{controller}/transport"), b"pcie\n");
        put(&format!("{subsystem}/nvme0n1/size"), b"1\n");
        std::os::unix::fs::symlink(sys.path().join(controller), sys.path().join(subsystem).join("nvme0"))
            .unwrap();
        assert_eq!(addresses(&sys.path().join(subsystem).join("nvme0n1")), ["0000:00:01.1", "0000:01:00.0"]);
    }

    #[test]
    fn other_devices_and_missing_disks_are_refused() {
        let claim = |text: &str| Disk::claim(&text.parse().unwrap()).unwrap_err();
        assert_eq!(claim("/dev/null").to_string(), "/dev/null is not a block device");
        assert_matches!(claim("/dev/no-such-disk").downcast(), Ok(DiskError::Absent { .. }));
        assert_matches!(claim("serial:no such number").downcast(), Ok(DiskError::Absent { .. }));
    }
}
