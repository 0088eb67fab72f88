//! The phase `hand-over`: PID 1 becomes the root's own init, and the agent continues to run.
//!
//! Everything that can fail comes first, while it can be tried again. The kernel's filesystems are mounted in both
//! roots while the agent changes its root, so that it always finds its files. After PID 1 has left the initramfs there
//! is no way back: if init does not start then, the console shows the error, and the machine reboots.

use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use linux::root_dir::RootDir;
use model::event::Event;
use model::paths::{PROGRAM, STATE};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::reboot::{RebootMode, reboot};
use nix::unistd::{chdir, chroot, pivot_root};

use crate::agent_wait::until;
use crate::boot::Boot;
use crate::init::Init;
use crate::mount_point::{is_mount_point, mount_on};
use crate::mounted::SYSROOT;
use crate::phase::PhaseError;
use crate::{console, crash, lazy_root, old_root, screen, selinux, soft_reboot, systemd};

/// Mount points that move into the new root, with everything below.
const MOVED: [&str; 4] = ["/dev", "/proc", "/sys", "/run"];

/// The only directory of the initramfs that is not deleted. It holds a hard link to this program.
const KEPT: &str = "/kept";

/// How long the event device may take to accept the last events.
const DRAIN: Duration = Duration::from_secs(2);

/// How long the console shows the reason before the machine reboots.
const REBOOT_DELAY: Duration = Duration::from_secs(60);

/// Executes the root's init. Returns only if the preparation fails.
pub(crate) fn hand_over(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    let init = boot.init()?;
    let labels = selinux::own_labels();
    keep_program(labels.is_some()).with_context(|| format!("cannot copy this program to {PROGRAM}"))?;
    if init.is_systemd {
        RootDir::open(Path::new(SYSROOT))
            .and_then(|root| systemd::mask_units(Path::new("/run"), &root))
            .and_then(|()| {
                systemd::write_root_units(
                    Path::new("/run"),
                    Path::new(SYSROOT),
                    lazy_root::files().is_mounted(),
                )
            })
            .context("cannot write units for systemd")?;
        // Without an interface there is no node.
        if let Some(nic) = &boot.nic {
            systemd::write_units(Path::new("/run"), Path::new(STATE), nic)
                .and_then(|()| {
                    labels.map_or(Ok(()), |labels| systemd::write_labels(Path::new("/run"), &labels))
                })
                .context("cannot write units for systemd")?;
        }
    }
    crash::archive(boot);
    MOVED.into_iter().try_for_each(bind)?;
    if let Err(error) = move_agent(boot, deadline) {
        if !boot.is_local() {
            return Err(error);
        }
        // A machine with its root on a disk starts in any case.
        boot.console.print(&format!("Warning: this machine starts without its node: {}", error.chain()));
        boot.agent.detach();
        boot.agent.kill();
    }

    boot.console.print(&format!("handing over to {}", init.path.display()));
    // There is no way back from here.
    let error = match leave() {
        Ok(()) => become_init(boot, &init),
        Err(error) => error,
    };
    reboot_after_error(boot, &init, &error)
}

/// Has the agent change its root directory to the new root, and stops supervising it.
fn move_agent(boot: &mut Boot, deadline: Duration) -> Result<(), PhaseError> {
    if boot.nic.is_none() {
        return Ok(());
    }
    // Soon the agent writes to the same device, and must not interrupt a line.
    boot.events.drain(DRAIN);
    boot.agent.enter(SYSROOT)?;
    until(boot, deadline, |view| view.entered.then_some(()))?;
    boot.agent.detach();
    Ok(())
}

/// Keeps this program for the booted system, without a copy if that is possible.
/// With SELinux it needs a filesystem that takes labels and is not `nosuid`, or it could not enter a service's domain.
fn keep_program(has_selinux: bool) -> anyhow::Result<()> {
    let program = Path::new(PROGRAM);
    let directory = program.parent().unwrap_or(program);
    fs::create_dir_all(directory)?;
    if has_selinux && !is_mount_point(directory) {
        mount_on("tmpfs", "tmpfs", directory, MsFlags::MS_NODEV, "mode=0755")?;
    }
    let is_kept = if is_mount_point(directory) {
        program.exists()
    } else {
        old_root::is_initramfs() && link_program(program, directory).is_ok()
    };
    if is_kept {
        return Ok(());
    }
    let next = program.with_extension("new");
    fs::copy("/proc/self/exe", &next)?;
    Ok(fs::rename(next, program)?)
}

/// Hard-links this program into [`KEPT`], and bind-mounts that on `directory`, the parent of `program`.
fn link_program(program: &Path, directory: &Path) -> io::Result<()> {
    fs::create_dir_all(KEPT)?;
    let link = Path::new(KEPT).join(program.file_name().unwrap_or_default());
    match fs::hard_link(fs::read_link("/proc/self/exe")?, link) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    Ok(mount(Some(KEPT), directory, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

/// Mounts one of the kernel's filesystems in the new root as well. Does nothing if it is mounted there.
pub(crate) fn bind(source: &str) -> anyhow::Result<()> {
    let target = Path::new(SYSROOT).join(source.trim_start_matches('/'));
    if is_mount_point(&target) {
        return Ok(());
    }
    fs::create_dir_all(&target).with_context(|| format!("cannot make {} in the root", target.display()))?;
    mount(Some(source), &target, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
        .with_context(|| format!("cannot mount {source} in the root"))
}

/// Leaves the initramfs: unmounts its filesystems, deletes its files to free memory, and makes the new root `/`.
fn leave() -> io::Result<()> {
    chdir(SYSROOT)?;
    for target in MOVED {
        umount2(target, MntFlags::MNT_DETACH)?;
    }
    if old_root::is_initramfs() {
        old_root::empty(Path::new("/"), Path::new(KEPT))?;
    }
    if soft_reboot::has_happened() {
        // Unlike the kernel's initramfs, this one can be unmounted. Each soft reboot would else leave one behind.
        pivot_root(".", ".")?;
        umount2(".", MntFlags::MNT_DETACH)?;
    } else {
        mount(Some("."), "/", None::<&str>, MsFlags::MS_MOVE, None::<&str>)?;
        chroot(".")?;
    }
    chdir("/")?;
    Ok(())
}

/// Executes the init; returns only if the kernel refuses.
fn become_init(boot: &mut Boot, init: &Init) -> io::Error {
    // If this fails, the old descriptors lead to the same device.
    let _ = console::adopt();
    boot.emit(Event::HandedOver { init: init.path.display().to_string() });
    boot.events.drain(DRAIN);
    boot.console.drain();
    // The environment that the kernel itself gives an init.
    Command::new(&init.path)
        .args(std::env::args_os().skip(1))
        .env_clear()
        .env("HOME", "/")
        .env("TERM", std::env::var_os("TERM").unwrap_or_else(|| "linux".into()))
        .exec()
}

/// Prints the error and reboots: the machine will boot over the network again.
fn reboot_after_error(boot: &mut Boot, init: &Init, error: &io::Error) -> ! {
    let failure = format!(
        "[fail] cannot start {}: {error}\n       the machine reboots in {} s",
        init.path.display(),
        REBOOT_DELAY.as_secs()
    );
    boot.show_essentials(screen::ROWS.saturating_sub(screen::rows(&failure)));
    boot.console.print(&failure);
    loop {
        boot.idle(REBOOT_DELAY);
        let refused = reboot(RebootMode::RB_AUTOBOOT);
        boot.console.print(&format!("[fail] cannot reboot the machine: {refused:?}"));
    }
}
