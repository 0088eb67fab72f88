//! Describes the disks of this machine: their names, their kind, and what uses them. Writes nothing.
//!
//! A *claim* is an exclusive open of a device (`O_EXCL`), as by a mount. Of the checks here, only [`Disk::look_for_claim`]
//! claims a disk, which can make a mount fail that begins at the same moment.
//!
//! A *stripe* is the device-mapper device that joins the disks of one entry of `scratch`.

use std::fmt;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use config::configuration::layer::scratch::Kind;
use nix::fcntl::OFlag;
use serde::Serialize;

use super::code::Shape;
use super::content::{Content, LayoutChange};
use crate::disk::device::{self, CLASS, attribute};
use crate::disk::partitions;

/// Prefix of the names that the device mapper has for stripes.
pub(super) const STRIPE: &str = "bootfabric-scratch-";
/// Smallest disk that is used, in bytes.
const MIN_SIZE: u64 = 16 << 20;
/// Prefixes of the kernel's names for SCSI, SATA, SAS and virtual disks. Flash cards and persistent memory have others.
const ORDINARY: [&str; 3] = ["sd", "vd", "xvd"];
/// How often a disk must be found claimed, and the pause in between. Another survey claims it for an instant too.
const CLAIM_TRIES: usize = 3;
const CLAIM_PAUSE: Duration = Duration::from_millis(20);

/// A disk.
#[derive(Debug, Clone)]
pub(super) struct Disk {
    pub(super) path: PathBuf,
    /// The disk's serial numbers and world wide names.
    pub(super) serials: Vec<String>,
    /// The PCI addresses in the disk's sysfs path; the last is that of its controller.
    pub(super) addresses: Vec<String>,
    /// `None` for a disk that no rule matches.
    pub(super) medium: Option<Medium>,
    pub(super) is_removable: bool,
    /// The disk's size and its block size in bytes.
    pub(super) size: u64,
    pub(super) block: u64,
    pub(super) obstacle: Option<Obstacle>,
    /// `None` until it has been read.
    pub(super) content: Option<Content>,
}

/// How a disk stores data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Medium {
    Nvme,
    Ssd,
    Hdd,
}

/// Why a disk is never erased, whatever it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Obstacle {
    InUse,
    /// In use by a program that the kernel's tables do not name, such as Ceph, or in another mount namespace.
    Claimed,
    InFstab,
    /// fstab or crypttab cannot be read, and may list it. Contains the file and the error.
    PerhapsInFstab(String),
    /// Other machines may see it too.
    Shared,
    Unsuitable,
    Unreadable(String),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InUse | Self::Claimed => f.write_str("is in use"),
            Self::InFstab => f.write_str("is listed in fstab or crypttab"),
            Self::PerhapsInFstab(why) => {
                write!(f, "may be listed in a file that cannot be read ({why}: repair it)")
            }
            Self::Shared => f.write_str("is on a SAN or has several paths"),
            Self::Unsuitable => f.write_str("is read-only, zoned, too small or has unusual blocks"),
            Self::Unreadable(why) => write!(f, "cannot be read ({why})"),
        }
    }
}

/// Returns all disks, without their content.
pub(super) fn disks() -> Vec<Disk> {
    let mut disks: Vec<Disk> = device::disks().iter().map(|path| Disk::at(path)).collect();
    // Two paths to one disk have the same world wide name.
    let name =
        |disk: &Disk| ["wwid", "device/wwid"].iter().find_map(|file| attribute(&sys(&disk.path), file));
    let names: Vec<Option<String>> = disks.iter().map(name).collect();
    for (disk, name) in disks.iter_mut().zip(&names) {
        if name.is_some() && names.iter().filter(|other| *other == name).count() > 1 {
            disk.obstacle = Some(Obstacle::Shared);
        }
    }
    disks
}

/// Returns the directory of a device in `/sys`.
pub(super) fn sys(device: &Path) -> PathBuf {
    Path::new(CLASS).join(device.file_name().unwrap_or_default())
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn node(sys: &Path) -> PathBuf {
    Path::new("/dev").join(sys.file_name().unwrap_or_default())
}

/// Returns the device file of the stripe of the entry `name`, if it exists.
pub(super) fn stripe(name: &str) -> Option<PathBuf> {
    let wanted = Some(format!("{STRIPE}{name}"));
    entries(Path::new(CLASS)).find(|sys| attribute(sys, "dm/name") == wanted).map(|sys| node(&sys))
}

/// Returns the lines of one of the kernel's tables, split into fields. A kernel without swap has no table of it.
fn table(path: &str) -> Vec<Vec<String>> {
    rows(&fs::read(path).unwrap_or_default())
}

fn rows(text: &[u8]) -> Vec<Vec<String>> {
    let fields = |line: &str| line.split_whitespace().map(|field| field.replace("\\040", " ")).collect();
    String::from_utf8_lossy(text).lines().map(fields).collect()
}

/// Returns the lines of a table whose first field is `device`, or a link to it.
fn lines_about(path: &str, device: &Path) -> Vec<Vec<String>> {
    let is_device =
        |name: &String| name.starts_with("/dev/") && fs::canonicalize(name).is_ok_and(|path| path == device);
    table(path).into_iter().filter(|line| line.first().is_some_and(is_device)).collect()
}

/// Returns the devices that init may mount or open, as fstab and crypttab name them.
fn listed_devices() -> Result<Vec<String>, String> {
    let mut names = Vec::new();
    for (path, column) in [("/etc/fstab", 0), ("/etc/crypttab", 1)] {
        let text = match fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(format!("{path}: {error}")),
        };
        for row in rows(&text) {
            let is_comment = row.first().is_some_and(|field| field.starts_with('#'));
            if !is_comment && let Some(name) = row.get(column) {
                names.push(name.replace('"', ""));
            }
        }
    }
    Ok(names)
}

/// Returns the path of a device that is named by a path, or by a tag such as `UUID=`.
fn path_of(name: &str) -> String {
    match name.split_once('=').filter(|_| !name.starts_with('/')) {
        Some((tag, value)) => format!("/dev/disk/by-{}/{}", tag.to_lowercase(), value.replace(' ', "\\x20")),
        None => name.to_owned(),
    }
}

/// Returns an obstacle if fstab or crypttab lists one of `devices`, or may do so.
fn listing(devices: &[PathBuf]) -> Option<Obstacle> {
    let names = match listed_devices() {
        Ok(names) => names,
        Err(why) => return Some(Obstacle::PerhapsInFstab(why)),
    };
    let mut paths = names.iter().map(|name| path_of(name)).filter(|path| path.starts_with("/dev/"));
    let is_listed = paths.any(|path| fs::canonicalize(path).is_ok_and(|path| devices.contains(&path)));
    is_listed.then_some(Obstacle::InFstab)
}

/// Returns the mount points: those of `device`, or all.
pub(super) fn mount_points(device: Option<&Path>) -> Vec<String> {
    let number = device.map(|device| attribute(&sys(device), "dev"));
    let lines = table("/proc/thread-self/mountinfo").into_iter();
    let lines = lines.filter(|line| number.as_ref().is_none_or(|number| number.as_ref() == line.get(2)));
    lines.filter_map(|line| line.get(4).cloned()).collect()
}

pub(super) fn is_swapping(device: &Path) -> bool {
    !lines_about("/proc/swaps", device).is_empty()
}

/// Whether a device is mounted, swapped to, or a part of another. A stripe of ours counts only if it is used itself.
fn is_used(device: &Path) -> bool {
    let is_idle_stripe = |holder: &PathBuf| {
        attribute(holder, "dm/name").is_some_and(|name| name.starts_with(STRIPE)) && !is_used(&node(holder))
    };
    let name = device.file_name().unwrap_or_default();
    !mount_points(Some(device)).is_empty()
        // btrfs has device numbers of its own.
        || !lines_about("/proc/thread-self/mounts", device).is_empty()
        // The table names only one device of a btrfs.
        || entries(Path::new("/sys/fs/btrfs")).any(|filesystem| filesystem.join("devices").join(name).exists())
        || is_swapping(device)
        || !entries(&sys(device).join("holders")).all(|holder| is_idle_stripe(&holder))
}

/// Opens a device exclusively, for reading. Fails with `ResourceBusy` if anything has claimed it or a partition of it.
pub(super) fn claim(device: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(OFlag::O_EXCL.bits()).open(device)
}

/// Whether something has claimed or locked a device.
///
/// The claim ends at once. udev does not react, because it watches only for writers, and shares the lock. A program that
/// locks the disk while it formats it, as systemd asks for, is not disturbed at all.
fn is_claimed(device: &Path) -> bool {
    let is_busy = |number: usize| {
        if number > 0 {
            std::thread::sleep(CLAIM_PAUSE);
        }
        File::open(device).is_ok_and(|file| {
            matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
                || claim(device).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
        })
    };
    (0..CLAIM_TRIES).all(is_busy)
}

/// Whether a disk is attached by Fibre Channel, iSCSI, SRP or NVMe over Fabrics. `way` is its real path in `/sys`.
fn is_remote(way: &Path) -> bool {
    way.ancestors().any(|directory| {
        let name = directory.file_name().unwrap_or_default().to_string_lossy();
        let driver = || attribute(directory, &format!("scsi_host/{name}/proc_name"));
        name.starts_with("rport-")
            || name.starts_with("session")
            || name == "nvme-fabrics"
            || name.starts_with("host") && driver().is_some_and(|driver| driver == "ib_srp")
    })
}

impl Disk {
    /// Describes the disk with this device file.
    pub(super) fn at(path: &Path) -> Self {
        let sys = sys(path);
        let number = |name: &str| attribute(&sys, name).and_then(|text| text.parse::<u64>().ok());
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let medium = match ORDINARY.iter().any(|prefix| name.starts_with(prefix)) {
            true if number("queue/rotational") == Some(0) => Some(Medium::Ssd),
            true => Some(Medium::Hdd),
            false => name.starts_with("nvme").then_some(Medium::Nvme),
        };
        // The kernel counts sectors of 512 bytes, whatever the block size is.
        let size = number("size").unwrap_or(0).saturating_mul(512);
        let block = number("queue/logical_block_size").unwrap_or(0);
        let parts = partitions::known(path).into_iter().map(|part| part.path);
        let devices: Vec<PathBuf> = parts.chain([path.to_owned()]).collect();
        let is_zoned = attribute(&sys, "queue/zoned").is_some_and(|model| model == "host-managed");
        let ways = device::ways(&sys);
        let obstacle = if ways.len() > 1 || ways.iter().any(|way| is_remote(way)) {
            Some(Obstacle::Shared)
        } else if size < MIN_SIZE || number("ro") == Some(1) || is_zoned || !matches!(block, 512 | 4096) {
            Some(Obstacle::Unsuitable)
        } else if devices.iter().any(|device| is_used(device)) {
            Some(Obstacle::InUse)
        } else {
            listing(&devices)
        };
        Self {
            path: path.to_owned(),
            serials: device::serials(&sys).collect(),
            addresses: device::addresses(&sys),
            medium,
            is_removable: device::is_removable(path),
            size,
            block,
            obstacle,
            content: None,
        }
    }

    /// Reads the disk's content, unless the disk is shared, too small or has an unusual block size.
    pub(super) fn read(&mut self) {
        // A worn-out disk becomes read-only, and may still hold kept files.
        if self.obstacle == Some(Obstacle::Shared)
            || self.size < MIN_SIZE
            || !matches!(self.block, 512 | 4096)
        {
            return;
        }
        match File::open(&self.path).and_then(|file| self.content_of(&file)) {
            Ok(content) => self.content = Some(content),
            Err(error) => self.obstacle = Some(Obstacle::Unreadable(error.to_string())),
        }
        // fstab may name the filesystem by its UUID before udev has made the link in `/dev/disk` that `listing` follows.
        if let Some(Content::Scratch { label, .. }) = &self.content
            && listed_devices().is_ok_and(|names| names.iter().any(|name| name.ends_with(&label.set)))
        {
            self.obstacle.get_or_insert(Obstacle::InFstab);
        }
    }

    /// Sets `Obstacle::Claimed` if a program has opened the disk exclusively or locked it.
    ///
    /// Skips a disk that already has an obstacle, such as one that init is about to mount.
    pub(super) fn look_for_claim(&mut self) {
        if self.obstacle.is_some() {
            return;
        }
        // Without an obstacle, a holder is an idle stripe of ours. It claims its partitions itself.
        let mut holders = partitions::known(&self.path)
            .into_iter()
            .flat_map(|part| entries(&sys(&part.path).join("holders")));
        let device = holders.next().map_or_else(|| self.path.clone(), |stripe| node(&stripe));
        self.obstacle = is_claimed(&device).then_some(Obstacle::Claimed);
    }

    /// Whether the disk is in use, or is listed in fstab or crypttab so that init will use it.
    pub(super) fn is_spoken_for(&self) -> bool {
        matches!(self.obstacle, Some(Obstacle::InUse | Obstacle::Claimed | Obstacle::InFstab))
    }

    /// Reads what it holds from its open device `file`.
    pub(super) fn content_of(&self, file: &File) -> io::Result<Content> {
        let partitions: Vec<_> = partitions::known(&self.path).iter().map(|part| part.place).collect();
        let serial = self.serials.first().map_or("", String::as_str);
        Content::read(file, Shape { serial, size: self.size, block: self.block, partitions: &partitions })
    }

    /// Describes what it holds.
    pub(super) fn holds(&self) -> String {
        match &self.content {
            None => "unknown data".to_owned(),
            Some(Content::Empty) => "nothing".to_owned(),
            Some(Content::Foreign { what, .. }) => (*what).to_owned(),
            Some(Content::Scratch { label, change: Some(change), .. }) => match change {
                LayoutChange::Reformatted => format!("scratch.{}, damaged or reformatted", label.entry),
                LayoutChange::Added(what) => format!("{what} over scratch.{}", label.entry),
                LayoutChange::Possible(what) => {
                    format!("scratch.{} with the signature of {what}", label.entry)
                }
            },
            Some(Content::Scratch { label, .. }) if label.kind == Kind::Swap => {
                format!("scratch.{} (swap)", label.entry)
            }
            Some(Content::Scratch { label, .. }) => {
                format!("scratch.{}{}", label.entry, if label.keep { " (kept)" } else { "" })
            }
        }
    }
}

/// Lists the device files of disks.
pub(super) fn paths<'a>(disks: impl Iterator<Item = &'a Disk>) -> String {
    disks.map(|disk| disk.path.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// A disk, as `bootfabric disks` shows it. Field names are an interface.
#[derive(Debug, Serialize)]
pub struct Listed {
    /// The disk's device file.
    pub device: PathBuf,
    /// The disk's size in bytes.
    pub size: u64,
    /// The narrowest rule that matches it.
    pub rule: Option<&'static str>,
    /// The disk's names for `disks`: `serial:NUMBER` and `pci:ADDRESS`.
    pub names: Vec<String>,
    /// What the disk holds.
    pub holds: String,
    /// Why the disk cannot be erased now.
    pub obstacle: Option<String>,
    /// The entry whose scratch it is.
    pub scratch: Option<String>,
    /// The code that allows erasing it, if it holds unchanged scratch, or other data that is not in use.
    pub erase: Option<String>,
}

/// Describes all disks of this machine with their content.
pub fn list() -> Vec<Listed> {
    disks().into_iter().map(Listed::of).collect()
}

impl Listed {
    pub(super) fn of(mut disk: Disk) -> Self {
        disk.read();
        disk.look_for_claim();
        let serial = disk.serials.first().map(|serial| format!("serial:{serial}"));
        let address = disk.addresses.last().map(|address| format!("pci:{address}"));
        let code = disk.content.as_ref().and_then(Content::code).map(|code| &code.valid);
        let (scratch, is_unchanged) = match &disk.content {
            Some(Content::Scratch { label, change, .. }) => (Some(label.entry.clone()), change.is_none()),
            _ => (None, false),
        };
        // Unchanged scratch shows its erase code even while it is in use, because kept scratch is always mounted.
        let has_code =
            disk.obstacle.as_ref().is_none_or(|obstacle| is_unchanged && *obstacle != Obstacle::Claimed);
        Self {
            size: disk.size,
            rule: disk.medium.filter(|_| !disk.is_removable).map(|medium| match medium {
                Medium::Nvme => "nvme",
                Medium::Ssd => "ssd",
                Medium::Hdd => "hdd",
            }),
            names: serial.into_iter().chain(address).collect(),
            holds: disk.holds(),
            obstacle: disk.obstacle.as_ref().map(ToString::to_string),
            erase: code.filter(|_| has_code).cloned(),
            scratch,
            device: disk.path,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_of_fstab_become_the_links_of_udev() {
        assert_eq!(path_of("PARTLABEL=a b"), "/dev/disk/by-partlabel/a\\x20b");
        assert_eq!(path_of("/dev/disk/by-id/a=b"), "/dev/disk/by-id/a=b");
    }

    #[test]
    fn disks_behind_a_network_are_recognised() {
        let sys = tempfile::tempdir().unwrap();
        for (host, driver) in [("host7", "ib_srp"), ("host0", "mpt3sas")] {
            let directory = sys.path().join(format!("{host}/scsi_host/{host}"));
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("proc_name"), format!("{driver}\n")).unwrap();
        }
        for (way, expected) in [
            ("0000:41:00.0/host1/rport-1:0-2/target1:0:0/1:0:0:1/block/sdb", true),
            ("platform/host3/session1/target3:0:0/3:0:0:0/block/sdc", true),
            ("virtual/nvme-fabrics/ctl/nvme2", true),
            ("host7/target7:0:0/7:0:0:0/block/sdd", true),
            ("host0/port-0:0/end_device-0:0/target0:0:0/0:0:0:0/block/sda", false),
            ("0000:01:00.0/nvme/nvme0/nvme0n1", false),
        ] {
            assert_eq!(is_remote(&sys.path().join(way)), expected, "{way}");
        }
    }
}
