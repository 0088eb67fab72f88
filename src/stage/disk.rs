//! Disks in the first stage: finds a store or a root on them, and installs an image.
//!
//! Owns the phase `disk`, which looks at the disks before the network is set up, and in [`install`] the phases that
//! install an image. [`crate::found_disks`] holds what they pass on, [`model::kernel_cmdline::disk`] the keys of the kernel command line.
//! [`machine::disk`] writes to disks, in a process of its own.
//!
//! | the kernel command line says | `disk` | `partition` | `install` |
//! |---|---|---|---|
//! | nothing | uses a filesystem labelled `bootfabric` as the store, if there is one | | |
//! | `root=disk:UUID` | uses that filesystem as the root; nothing waits for the network | | |
//! | `disk=NAME root=disk` | the same if the release is installed there; uses the store if a slot is free for it, which `mount` fills; else checks the disk | makes the filesystems; the agent moves to the store there and fills the root | makes the disk bootable |
//! | `installed-root=NAME` | as `disk=NAME root=disk` if this fabric has installed a root there; else as without arguments | | |
//! | `disk=NAME` | checks the disk | makes the store and moves the agent there; the root stays in memory | makes the disk bootable |

mod earlier;
pub(crate) mod install;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use fabric::swarm::NodeKey;
use machine::disk::slots::{Damaged, Slots};
use machine::disk::{self, DiskError, KEY_FILE, STORE_LABEL};
use machine::identity::copy_key;
use model::disk_name::DiskName;
use model::event::Event;
use model::kernel_cmdline::disk::DiskRoot;
use model::paths::{LOADER, STATE, STORE};
use model::program::EARLIER_BUILDS_FILE;
use nix::mount::{MntFlags, MsFlags, umount2};

use crate::boot::Boot;
use crate::mount_point::{is_mount_point, mount_on};
use crate::mounted::SYSROOT;
use crate::phase::PhaseError;
use crate::uevent::Uevents;
use crate::{init, trust_root};

/// How often the first stage looks for a disk that has not appeared.
const POLL: Duration = Duration::from_millis(100);
/// How long the first stage waits for a store that the kernel command line names.
/// A RAID or SAS controller can take that long. If none appears, the machine boots over the network.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);

/// Looks for a store and a root on disks, and checks the target disk of an installation.
pub(crate) fn disk(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    earlier::use_installed_root(boot, deadline)?;
    let options = boot.line.disk.clone();
    options.check_arch(model::arch::OWN).map_err(PhaseError::message)?;
    // The UUIDs of the filesystems of the root and of the store.
    let mut ids = (None, options.store.clone());
    match (&options.root, &options.name) {
        (Some(DiskRoot::Existing(id)), _) => ids.0 = Some(id.clone()),
        (Some(DiskRoot::Install), None) => {
            return Err(PhaseError::message("bootfabric.root=disk needs a disk, and the kernel command line names none")
                .with_remedy("add bootfabric.disk=serial:NUMBER to the kernel command line, or name the root's filesystem: bootfabric.root=disk:UUID"));
        }
        (_, Some(name)) => {
            if let Some((root, store)) = find_installation(boot, name, deadline)? {
                ids = (root, Some(store));
                boot.disks.installed = true;
            } else {
                return Ok("the image will be installed".to_owned());
            }
        }
        (None, None) => {}
    }
    if let Some(id) = &ids.0 {
        let found = find(boot, deadline, |_, ext| ext.uuid == *id);
        boot.disks.root = Some(found.ok_or_else(|| {
            PhaseError::message(format!("no disk has the filesystem {id}"))
                .with_remedy("check that the disk is connected, and that the image was built with the drivers for disks (`image build --disk`)")
        })?);
    }
    let mut ignored = None;
    let store = match &ids.1 {
        Some(id) => find(boot, STORE_TIMEOUT, |_, ext| ext.uuid == *id),
        None => find(boot, Duration::ZERO, |device, ext| {
            // A USB stick may come from another machine, with that machine's key.
            let found = ext.label == STORE_LABEL;
            if found && disk::is_removable(device) {
                ignored = Some((device.to_owned(), ext.uuid.clone()));
            }
            found && !disk::is_removable(device)
        }),
    };
    if let Some((device, id)) = ignored.filter(|_| store.is_none()) {
        boot.console.print(&format!(
            "Warning: ignoring the store on {}, which can be unplugged; to use it, add bootfabric.store={id} to the kernel command line",
            device.display()
        ));
    }
    let mut notes = Vec::new();
    if let Some(device) = store {
        mount_store(boot, &device)?;
        boot.disks.store = true;
        notes.push(format!("store on {}", device.display()));
    }
    if let Some(device) = &boot.disks.root {
        notes.push(format!("root on {}", device.display()));
    }
    Ok(if notes.is_empty() { "none used".to_owned() } else { notes.join(", ") })
}

/// Returns the UUIDs of root and store if the release that boots is installed on the disk `name`.
///
/// Returns only the store's UUID if the disk has a spare slot for the release.
/// Otherwise checks that the image may be installed on the disk, and returns `None`.
fn find_installation(
    boot: &mut Boot,
    name: &str,
    deadline: Duration,
) -> Result<Option<(Option<String>, String)>, PhaseError> {
    let name: DiskName = name.parse()?;
    let release = boot.line.release.as_ref().map_or_default(ToString::to_string);
    let earlier_builds = earlier_builds();
    let earlier_builds: Vec<&str> = earlier_builds.lines().collect();
    let wipe = boot.line.disk.may_wipe();
    let root = boot.line.disk.root.is_some();
    let uevents = Uevents::open();
    let began = Instant::now();
    loop {
        boot.modules()?.load_for_devices();
        let slots = match disk::installed(&name, &release, &earlier_builds) {
            Ok(Some(there)) if there.root.is_some() == root => return Ok(Some((there.root, there.store))),
            Ok(_) if root => own_roots(&name),
            other => other.map(|_| None),
        };
        let there = match slots {
            Ok(Some((slots, store))) => {
                check_loader()?;
                boot.disks.beside = Some(slots);
                return Ok(Some((None, store)));
            }
            Err(error) if !(wipe && error.is::<Damaged>()) => Err(error),
            _ => disk::check(&name, wipe),
        };
        let Err(error) = there else {
            check_loader()?;
            if let Err(error) = adopt_earlier_key(boot, &name) {
                boot.console.print(&format!("Warning: this machine becomes a new node: {}", error.chain()));
            }
            return Ok(None);
        };
        match error.downcast_ref() {
            // Drivers may still be looking for it.
            Some(DiskError::Absent { .. }) if began.elapsed() < deadline => {
                boot.show_waiting("disk", began.elapsed(), "the disk");
                uevents.wait(POLL);
            }
            Some(DiskError::NotEmpty { .. }) => {
                return Err(PhaseError::from(error).with_remedy(format!(
                    "if it is the right disk, add bootfabric.disk-wipe=yes to the kernel command line to erase it, and name it by serial number or \
                     PCI address: /dev names can mean another disk at the next start. This machine has {}",
                    disk::present()
                )));
            }
            _ => return Err(error.into()),
        }
    }
}

/// Returns the earlier builds of this version, one per line. Empty unless an upgrade has built this first stage.
fn earlier_builds() -> String {
    std::fs::read_to_string(Path::new("/").join(EARLIER_BUILDS_FILE)).unwrap_or_default()
}

/// Returns the slots of a disk on which this fabric has installed roots, with the UUID of its store.
fn own_roots(name: &DiskName) -> anyhow::Result<Option<(Slots, String)>> {
    let fabric = trust_root::read()?;
    let own = Slots::on(name)?.filter(|slots| slots.has_roots() && slots.label.fabric == Some(fabric));
    own.map(|slots| slots.store().map(|store| (slots, store))).transpose()
}

/// Fails if the image lacks the boot loader for disks.
fn check_loader() -> Result<(), PhaseError> {
    if Path::new(LOADER).exists() {
        return Ok(());
    }
    Err(PhaseError::message("this image cannot be installed on disks")
        .with_remedy("build the image with `image build --disk`"))
}

/// Copies the node's key from an installation that is about to be replaced: the machine stays the same node.
fn adopt_earlier_key(boot: &mut Boot, name: &DiskName) -> Result<(), PhaseError> {
    let own = Path::new(STATE).join(KEY_FILE);
    let directory = Path::new(STATE).join("earlier-store");
    let Some(id) = disk::earlier_store(name)?.filter(|_| !own.exists()) else { return Ok(()) };
    let Some(device) = find(boot, STORE_TIMEOUT, |_, ext| ext.uuid == id) else { return Ok(()) };
    mount_ext4(boot, &device, &directory, MsFlags::MS_RDONLY, "")?;
    let copied = copy_key(&directory, Path::new(STATE));
    umount2(&directory, MntFlags::MNT_DETACH)?;
    copied?;
    Ok(())
}

/// Finds the first disk or partition with a `wanted` filesystem. Waits for it until `deadline`.
fn find(
    boot: &mut Boot,
    deadline: Duration,
    mut wanted: impl FnMut(&Path, &disk::Ext) -> bool,
) -> Option<PathBuf> {
    let uevents = Uevents::open();
    let began = Instant::now();
    let mut members = Vec::new();
    loop {
        if let Ok(modules) = boot.modules() {
            modules.load_for_devices();
        }
        for path in disk::volumes() {
            let Ok(file) = File::open(&path) else { continue };
            if !disk::ext(&file).ok().flatten().is_some_and(|ext| wanted(&path, &ext)) {
                continue;
            }
            // Writing to one half of a mirror would damage the array.
            let Ok(Some(what)) = disk::member_of(&file) else { return Some(path) };
            if !members.contains(&path) {
                boot.console.print(&format!(
                    "Warning: ignoring the filesystem on {}, which is {what}",
                    path.display()
                ));
                members.push(path);
            }
        }
        if began.elapsed() >= deadline {
            return None;
        }
        boot.show_waiting("disk", began.elapsed(), "the disk");
        uevents.wait(POLL);
    }
}

/// Mounts the store on `device`. The store also keeps the node's key, so that the machine stays the same node.
/// Uses the store's key if it has one, else the current key, else a new one.
fn mount_store(boot: &mut Boot, device: &Path) -> Result<(), PhaseError> {
    if !is_mount_point(Path::new(STORE)) {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC | MsFlags::MS_NOATIME;
        mount_ext4(boot, device, Path::new(STORE), flags, "")?;
    }
    let kept = Path::new(STORE).join(KEY_FILE);
    let own = Path::new(STATE).join(KEY_FILE);
    if own.exists() && !kept.exists() {
        copy_key(Path::new(STATE), Path::new(STORE))?;
    }
    NodeKey::load_or_create(&kept)?;
    copy_key(Path::new(STORE), Path::new(STATE))?;
    Ok(())
}

fn mount_ext4(
    boot: &mut Boot,
    device: &Path,
    target: &Path,
    flags: MsFlags,
    options: &str,
) -> Result<(), PhaseError> {
    if let Ok(modules) = boot.modules() {
        // The driver may be built into the kernel. If it is missing, mounting fails.
        let _ = modules.load("ext4");
    }
    Ok(mount_on("ext4", &device.to_string_lossy(), target, flags, options)?)
}

/// Mounts a root that is on a disk.
pub(crate) fn mount(boot: &mut Boot, device: &Path) -> Result<String, PhaseError> {
    let node = device.display().to_string();
    mount_root(boot, device)?;
    let init = init::find(Path::new(SYSROOT), boot.line.init.as_deref())?;
    boot.emit(Event::RootMounted { device: node.clone(), mode: "disk".to_owned() });
    let note = format!("{node}, {}", init.path.display());
    boot.disks.init = Some(init);
    Ok(note)
}

/// Mounts `device` on [`SYSROOT`], unless a root is mounted there.
fn mount_root(boot: &mut Boot, device: &Path) -> Result<(), PhaseError> {
    if is_mount_point(Path::new(SYSROOT)) {
        return Ok(());
    }
    mount_ext4(boot, device, Path::new(SYSROOT), MsFlags::empty(), "errors=remount-ro")
}
