//! Formats, checks and mounts the device of one entry of `scratch` in the configuration, with the system's own programs.
//!
//! The device mapper joins several disks into a *stripe*. Unlike an MD array, a stripe has no metadata that the image's udev
//! rules would assemble by themselves, possibly with a disk missing.

use std::fs::{self, File, OpenOptions, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use config::configuration::layer::scratch::{Kind, Volume};

use super::content::{Content, LayoutChange, swap_uuid};
use super::label::{CHUNK, GUARD, Label};
use super::survey::{self, Disk, STRIPE};
use crate::disk::error::{cannot_read, cannot_write};
use crate::disk::probe::ENDS;
use crate::disk::{gpt, partitions};
use crate::programs::{find, output, run};

/// The permissions that a mount point loses: without the disk, jobs must not fill the memory instead.
const WRITE: u32 = 0o222;
/// Mount points that the system needs even if the disk fails.
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];
/// Exists if the kernel uses SELinux.
const SELINUX: &str = "/sys/fs/selinux/enforce";

/// Whether `device` is mounted or swapped to, as `entry` says.
pub(super) fn is_active(entry: &Volume, device: &Path) -> bool {
    match &entry.mount {
        Some(point) => survey::mount_points(Some(device)).contains(point),
        None => survey::is_swapping(device),
    }
}

/// Returns the device with the filesystem of the entry `name` on `disks`, if it exists.
pub(super) fn device_of(name: &str, disks: &[&Disk]) -> Option<PathBuf> {
    match disks {
        [only] => partition(only),
        _ => survey::stripe(name),
    }
}

fn partition(disk: &Disk) -> Option<PathBuf> {
    partitions::known(&disk.path).into_iter().find(|part| part.number == 1).map(|part| part.path)
}

/// Creates a mount point and closes it to users. Fails if a mount would hide something that may be in use.
pub(super) fn prepare_point(point: &str, is_early: bool) -> anyhow::Result<()> {
    let mounted = survey::mount_points(None);
    if let Some(other) = mounted.iter().find(|other| Path::new(other).starts_with(point)) {
        bail!("something else is mounted on {other}: remove that mount, and reboot");
    }
    // A user may have planted a link in a directory such as /tmp.
    if let Some(link) = Path::new(point).ancestors().find(|path| path.is_symlink()) {
        bail!("{} is a link: use its target in `mount`", link.display());
    }
    let context = || format!("cannot prepare the mount point {point}");
    fs::create_dir_all(point).with_context(context)?;
    let is_empty = fs::read_dir(point).with_context(context)?.next().is_none();
    if !TEMPORARY.contains(&point) && (is_empty || is_early) {
        let mode = fs::metadata(point).with_context(context)?.permissions().mode();
        fs::set_permissions(point, Permissions::from_mode(mode & 0o777 & !WRITE)).with_context(context)?;
    }
    let remedy = if linux::kexec::has_systemd() { "empty it, or reboot" } else { "empty it" };
    ensure!(is_empty || is_early, "a mount would hide the files in {point}: {remedy}");
    Ok(())
}

/// Opens disks for writing, and locks them against udev, which would read their partitions again at any moment.
fn lock(disks: &[&Disk]) -> anyhow::Result<Vec<File>> {
    let lock = |disk: &&Disk| {
        let file = OpenOptions::new().read(true).write(true).open(&disk.path);
        file.and_then(|file| file.lock().map(|()| file)).with_context(cannot_write(&disk.path))
    };
    disks.iter().map(lock).collect()
}

/// Opens all disks exclusively, and checks that they still hold what the decision was based on.
fn claim(name: &str, disks: &[&Disk]) -> anyhow::Result<Vec<File>> {
    let holders =
        disks.iter().filter_map(|disk| partition(disk)).map(|device| survey::sys(&device).join("holders"));
    let holders = holders.flat_map(fs::read_dir).flatten().flatten();
    let names = holders.filter_map(|holder| fs::read_to_string(holder.path().join("dm/name")).ok());
    let mut stripes: Vec<String> = names.map(|name| name.trim().to_owned()).collect();
    stripes.extend(survey::stripe(name).map(|_| format!("{STRIPE}{name}")));
    stripes.sort();
    stripes.dedup();
    // Remove the stripes that an earlier attempt has left. The kernel refuses to remove one that is in use.
    for stripe in stripes.iter().filter(|stripe| stripe.starts_with(STRIPE)) {
        run("dmsetup", &["remove", "--retry", stripe])?;
    }
    let claim = |disk: &&Disk| {
        let path = disk.path.display();
        // With O_EXCL the kernel refuses a disk that is used anywhere, also in another mount namespace.
        let file = match survey::claim(&disk.path) {
            Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy => bail!("{path} is in use"),
            other => other.with_context(cannot_read(&disk.path))?,
        };
        let content = disk.content_of(&file).with_context(cannot_read(&disk.path))?;
        ensure!(Some(content) == disk.content, "another program has just changed {path}");
        Ok(file)
    };
    disks.iter().map(claim).collect()
}

/// Erases and formats `disks`, and starts using them. Returns the device.
pub(super) fn make(
    name: &str,
    entry: &Volume,
    disks: &[&Disk],
    (fabric, boot): (&str, &str),
) -> anyhow::Result<PathBuf> {
    let files = lock(disks)?;
    let claims = claim(name, disks)?;
    partitions::remove_all(disks.iter().map(|disk| disk.path.as_path()).zip(&files))?;
    let smallest = disks.iter().map(|disk| disk.size).min().context("there is no disk")?;
    let set = gpt::random_guid()?.to_string();
    let label = |index, is_ready| Label {
        fabric: fabric.to_owned(),
        entry: name.to_owned(),
        set: set.clone(),
        index,
        count: disks.len(),
        length: (smallest / ENDS - 2) * ENDS,
        kind: entry.kind,
        keep: entry.keep,
        boot: boot.to_owned(),
        is_ready,
        swap: None,
    };
    let members = || disks.iter().zip(&files).enumerate();
    for (index, (disk, file)) in members() {
        label(index, false).take(file, disk.size, disk.block).with_context(cannot_write(&disk.path))?;
    }
    drop(claims);
    let device = assemble(&label(0, false), disks, &files)?;
    let path = &*device.to_string_lossy();
    let kib = label(0, false).filesystem_size() >> 10;
    match entry.kind {
        Kind::Ext4 => run("mkfs.ext4", &["-q", "-F", "-m", "0", "-U", &set, path, &format!("{kib}k")]),
        Kind::Xfs => {
            run("mkfs.xfs", &["-q", "-f", "-m", &format!("uuid={set}"), "-d", &format!("size={kib}k"), path])
        }
        Kind::Swap => run("mkswap", &[path, &kib.to_string()]),
    }?;
    let swap = File::open(&device).and_then(|file| file.sync_all().and_then(|()| swap_uuid(&file)));
    let swap = swap.with_context(cannot_write(&device))?.filter(|_| entry.kind == Kind::Swap);
    for (index, (disk, file)) in members() {
        Label { swap: swap.clone(), ..label(index, true) }
            .write(file)
            .with_context(cannot_write(&disk.path))?;
    }
    start(entry, path).map(|()| device.clone())
}

/// Marks a disk as kept, if it holds a filesystem of the entry `name`. The filesystem may be mounted.
///
/// From then on, no later or earlier configuration erases it without its code.
pub(super) fn keep(name: &str, fabric: &str, disk: &Disk) -> anyhow::Result<()> {
    let Some(Content::Scratch { label, change, .. }) = &disk.content else { return Ok(()) };
    if !change.is_some_and(LayoutChange::is_certain)
        && label.fabric == fabric
        && label.entry == name
        && label.is_ready
        && !label.keep
        && label.kind != Kind::Swap
    {
        let file = OpenOptions::new().write(true).open(&disk.path);
        let kept = Label { keep: true, ..label.clone() };
        file.and_then(|file| kept.write(&file)).with_context(cannot_write(&disk.path))?;
    }
    Ok(())
}

/// Checks the filesystem on `disks`, and starts using it. Returns the device.
pub(super) fn open(name: &str, entry: &Volume, disks: &[&Disk]) -> anyhow::Result<PathBuf> {
    let files = lock(disks)?;
    drop(claim(name, disks)?);
    let Some(Content::Scratch { label, .. }) = disks.first().and_then(|disk| disk.content.as_ref()) else {
        bail!("a disk has no label")
    };
    let device = assemble(label, disks, &files)?;
    let path = &*device.to_string_lossy();
    // XFS replays its log when it is mounted. Status 1 and 2 of e2fsck mean that it has corrected errors.
    if entry.kind == Kind::Ext4 && !matches!(output("e2fsck", &["-p", path])?.status.code(), Some(0..=3)) {
        bail!("its filesystem needs a repair: run `e2fsck {path}` there");
    }
    start(entry, path).map(|()| device.clone())
}

/// Returns the partition of a single disk, or the stripe over several.
fn assemble(label: &Label, disks: &[&Disk], files: &[File]) -> anyhow::Result<PathBuf> {
    let mut parts = Vec::new();
    for (disk, file) in disks.iter().zip(files) {
        let context = || format!("cannot add the partition of {}", disk.path.display());
        if partition(disk).is_none() {
            partitions::add(file, 1, label.extent()).with_context(context)?;
        }
        parts.push(partition(disk).with_context(context)?);
    }
    if let [only] = parts.as_slice() {
        return Ok(only.clone());
    }
    let sectors = label.volume_size() / 512;
    let places: String = parts.iter().map(|part| format!(" {} {}", part.display(), GUARD / 512)).collect();
    let table = format!("0 {sectors} striped {} {}{places}", parts.len(), CHUNK / 512);
    run("dmsetup", &["create", &format!("{STRIPE}{}", label.entry), "--table", &table])?;
    survey::stripe(&label.entry).context("the stripe has not appeared")
}

fn start(entry: &Volume, device: &str) -> anyhow::Result<()> {
    let options = entry.options.iter().flat_map(|options| ["-o", options]);
    let kind = entry.kind.to_string();
    match &entry.mount {
        Some(point) => run("mount", &options.chain(["-t", &kind, device, point]).collect::<Vec<_>>()),
        None => run("swapon", &options.chain([device]).collect::<Vec<_>>()),
    }
}

/// Whether the files of an entry get their SELinux labels from the policy.
pub(super) fn needs_labels(entry: &Volume) -> bool {
    let has_context =
        entry.options.iter().flat_map(|all| all.split(',')).any(|option| option.starts_with("context="));
    Path::new(SELINUX).exists() && find("restorecon").is_some() && !has_context
}

/// Gives a mounted filesystem its mode and, if it `is_new`, its SELinux labels.
pub(super) fn finish(entry: &Volume, is_new: bool) -> anyhow::Result<()> {
    let Some(point) = &entry.mount else { return Ok(()) };
    let context = || format!("cannot set the mode of {point}");
    if fs::metadata(point).with_context(context)?.permissions().mode() & 0o7777 != entry.mode {
        fs::set_permissions(point, Permissions::from_mode(entry.mode)).with_context(context)?;
    }
    if needs_labels(entry) {
        // Only a new filesystem is labelled recursively: a kept one may have millions of files.
        run("restorecon", &is_new.then_some("-R").into_iter().chain([point.as_str()]).collect::<Vec<_>>())?;
    }
    Ok(())
}
