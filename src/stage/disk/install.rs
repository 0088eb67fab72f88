//! The phases `partition` and `install`: install an image on a disk while it arrives.
//!
//! Between them the agent uses the store on the disk, so that the image is never in memory, and unpacks the root there.
//! The disk is bootable only when `install` is done. After a power cut the installation starts again.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use fabric::store::{Store, StoreOptions};
use fabric::trust::{Release, SignedRelease};
use linux::efi::Variables;
use machine::disk::new_root;
use machine::disk::slots::{Next, Slots};
use machine::disk::{Image, Prepared, Sizes, Step};
use model::event::{Event, millis};
use model::kernel_cmdline::installed::kept_words;
use model::paths::{LOADER, STATE, STORE};
use model::root_memory;

use super::{STORE_TIMEOUT, find, mount_root, mount_store};
use crate::agent_phases;
use crate::agent_view::ROOT;
use crate::agent_wait::until;
use crate::boot::Boot;
use crate::found_disks::Target;
use crate::mounted::SYSROOT;
use crate::phase::{Host, PhaseError};
use crate::trust_root;

/// Files with the request for a step, its result, and its errors.
const STEP: &str = "/run/bootfabric/install.json";
const ANSWER: &str = "/run/bootfabric/prepared.json";
const LOG: &str = "/run/bootfabric/install.log";
/// The remedy for a disk that fails.
pub(crate) const DISK_FAILURE_REMEDY: &str = "start this machine again to repeat the installation, and replace the disk if it fails again; without bootfabric.disk and \
     bootfabric.root=disk on the kernel command line the machine runs from memory";
/// This program.
const PROGRAM: &str = "/proc/self/exe";

/// Prepares the disk that the kernel command line names, and moves the agent to the store there.
pub(crate) fn partition(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    let Some(name) = boot.line.disk.name.clone() else { return Ok("no disk to install".to_owned()) };
    if boot.disks.root.is_some() || boot.disks.installed {
        return Ok("installed already".to_owned());
    }
    if boot.disks.target.is_none() {
        // The disk keeps its data until the first data of the root has arrived.
        let begun = until(boot, FIRST_DATA_TIMEOUT, |view| view.has_begun(ROOT).then_some(()));
        begun.map_err(|error| error.or_remedy(NO_DATA_REMEDY))?;
        boot.disks.target = Some(prepare(boot, name)?);
    }
    if !boot.disks.store {
        // The agent's store in memory holds only the release.
        boot.end_agent();
        let device = device(boot, |prepared| Some(prepared.store()))?;
        mount_store(boot, &device)?;
        boot.disks.store = true;
    }
    agent_phases::agent(boot, deadline)?;
    let target = target(boot)?;
    let root = if target.has_root() { " and root" } else { "" };
    Ok(format!("store{root} on {}", target.prepared.disk().display()))
}

/// Timeout for the first data of the root, and the remedy if it expires.
const FIRST_DATA_TIMEOUT: Duration = Duration::from_secs(60);
const NO_DATA_REMEDY: &str = "check that a node with this image is on the same switch (run `bootfabric status` there); the disk is unchanged";

fn target(boot: &mut Boot) -> anyhow::Result<&mut Target> {
    boot.disks.target.as_mut().context("the phase partition has not run")
}

/// Finds the device with one of the new filesystems.
fn device(boot: &mut Boot, which: impl FnOnce(&Prepared) -> Option<&str>) -> Result<PathBuf, PhaseError> {
    let id = which(&target(boot)?.prepared).map(str::to_owned);
    let id = id.context("the disk has no root")?;
    find(boot, STORE_TIMEOUT, |_, ext| ext.uuid == id)
        .ok_or_else(|| PhaseError::message(format!("the new filesystem {id} did not appear")))
}

fn prepare(boot: &mut Boot, disk: String) -> Result<Target, PhaseError> {
    let began = boot.now();
    let (image, release) = release(boot)?;
    let root = boot.root_on_disk().then(|| root_memory::unpacked_mib(&release) << 20);
    let _ = fs::remove_file(ANSWER);
    let step = Step::Prepare {
        disk,
        wipe: boot.line.disk.may_wipe(),
        sizes: Sizes::of(&release, root),
        loader: LOADER.into(),
        answer: ANSWER.into(),
    };
    run(boot, &step)?.map_err(PhaseError::message)?;
    let prepared = serde_json::from_slice(&fs::read(ANSWER)?)?;
    Ok(Target {
        prepared,
        image,
        root: None,
        took: boot.now().saturating_sub(began),
        done: false,
        failed: None,
    })
}

/// Mounts the root on the disk, and deletes what an earlier attempt has left there.
///
/// # Errors
/// If mounting or deleting fails, or the filesystem is too small for `content` bytes.
pub(crate) fn empty_root(boot: &mut Boot, content: u64) -> Result<(), PhaseError> {
    let device = match &target(boot)?.root {
        Some(device) => device.clone(),
        None => device(boot, Prepared::root)?,
    };
    mount_root(boot, &device)?;
    target(boot)?.root = Some(device);
    new_root::clear(Path::new(SYSROOT)).map_err(|error| {
        let text = format!("cannot delete the root of an earlier attempt: {error}");
        PhaseError::message(text).with_remedy(DISK_FAILURE_REMEDY)
    })?;
    let room = nix::sys::statvfs::statvfs(SYSROOT).map_err(io::Error::from)?;
    let room = room.blocks_available().saturating_mul(room.fragment_size());
    if room < content {
        let need = content >> 20;
        let have = room >> 20;
        let text = format!("the root needs {need} MiB, and its filesystem on the disk has {have} MiB");
        return Err(PhaseError::message(text).with_remedy("install on a larger disk"));
    }
    Ok(())
}

/// Makes the filled disk bootable.
pub(crate) fn install(boot: &mut Boot, _: Duration) -> Result<String, PhaseError> {
    if boot.disks.target.is_none() {
        return Ok(
            if boot.line.disk.name.is_some() { "installed already" } else { "no disk to install" }.to_owned()
        );
    }
    if !target(boot)?.done {
        finish(boot)?;
    }
    let target = target(boot)?;
    let root = target.root.clone();
    let disk = target.prepared.disk().display().to_string();
    let Some(root) = root else { return Ok(format!("kernel, loader and store on {disk}")) };
    boot.disks.init = Some(boot.root()?.init.clone());
    let note = format!("on {disk}; the root is {}", root.display());
    boot.disks.root = Some(root);
    Ok(note)
}

fn finish(boot: &mut Boot) -> Result<(), PhaseError> {
    let began = boot.now();
    let line = kept_words(&boot.raw_line);
    let Target { prepared, image, failed, .. } = target(boot)?;
    if let Some(why) = failed {
        return Err(PhaseError::message(why.clone()).with_remedy(DISK_FAILURE_REMEDY));
    }
    let step = Step::Finish {
        prepared: Box::new(prepared.clone()),
        image: image.clone(),
        line,
        loader: LOADER.into(),
        store: STORE.into(),
        root: prepared.root().map(|_| SYSROOT.into()),
    };
    if let Err(why) = run(boot, &step)? {
        target(boot)?.failed = Some(why.clone());
        return Err(PhaseError::message(why).with_remedy(DISK_FAILURE_REMEDY));
    }
    if let Some(variables) = Variables::of_this_machine()
        && let Err(error) = target(boot)?.prepared.add_boot_entry(&variables)
    {
        boot.console.print(&format!(
            "Warning: the firmware has no boot entry for the disk: {error:#}. Put the disk into its boot order"
        ));
    }
    let took = boot.now().saturating_sub(began);
    let target = target(boot)?;
    let disk = target.prepared.disk();
    let root = target.prepared.root();
    let store = target.prepared.store();
    let event = Event::DiskInstalled {
        disk: disk.display().to_string(),
        root: root.unwrap_or_default().to_owned(),
        store: store.to_owned(),
        millis: millis(target.took + took),
    };
    target.done = true;
    boot.emit(event);
    Ok(())
}

/// Writes the release that boots into the spare slot, and returns the device with its root.
/// The disk still boots the version in the other slot, until the node switches the slots.
pub(crate) fn fill_slot(boot: &mut Boot, slots: &Slots) -> Result<PathBuf, PhaseError> {
    let (image, release) = release(boot)?;
    let line = boot.raw_line.clone();
    let next = Next {
        id: image.release.parse()?,
        release: &release,
        line: &line,
        store: STORE.as_ref(),
        state: STATE.as_ref(),
    };
    let written = boot.wait_for_thread("the disk", || slots.write(&next));
    let written = written.map_err(|error| {
        PhaseError::from(error)
            .with_remedy("start this machine from its disk, which still has the earlier version")
    })?;
    find(boot, STORE_TIMEOUT, |_, ext| Some(&ext.uuid) == written.root.as_ref())
        .ok_or_else(|| PhaseError::message("the filesystem of the new root did not appear"))
}

/// Runs a step in a process of its own.
/// The inner result is the step's own error; the outer one means that the step did not run to its end.
fn run(boot: &mut Boot, step: &Step) -> Result<Result<(), String>, PhaseError> {
    fs::write(STEP, serde_json::to_vec(step)?)?;
    let child = Command::new(PROGRAM)
        .args(["disk-install", STEP])
        .stdin(Stdio::null())
        .stderr(File::create(LOG)?)
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .env("TMPDIR", "/run")
        .spawn()?;
    let pid = i64::from(child.id());
    loop {
        let exits = boot.turn(Duration::from_secs(1));
        let Some(exit) = exits.iter().find(|exit| i64::from(exit.pid.as_raw()) == pid) else { continue };
        if exit.is_success() {
            return Ok(Ok(()));
        }
        let log = fs::read_to_string(LOG).unwrap_or_default();
        let log = log.trim().trim_start_matches("bootfabric: ");
        if exit.is_killed() || log.is_empty() {
            return Err(PhaseError::message(format!("the installation was interrupted ({exit})")));
        }
        return Ok(Err(log.to_owned()));
    }
}

/// Reads the release that boots from the store.
fn release(boot: &Boot) -> Result<(Image, Release), PhaseError> {
    let trust_root = trust_root::read()?;
    let id = boot.view.release_id.clone().or_else(|| boot.line.release.as_ref().map(ToString::to_string));
    let id = id.context("the release is unknown")?;
    let store = Store::open_reader(Path::new(STORE), StoreOptions::default())?;
    let bytes = store.object(&id.parse()?).context("the release is missing from the store")?;
    let release = SignedRelease::decode(&bytes)?.verify(&trust_root)?;
    Ok((Image::of(&id, &release), release))
}
