//! The files that a light machine sees. Of the real computer it has only the program, and `/proc` and `/sys` read-only.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt, symlink};
use std::path::Path;
use std::time::Instant;

use anyhow::Context;
use model::paths::{PROGRAM, STATE, STORE};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statvfs::{FsFlags, statvfs};

use super::{EVENTS, MEMINFO, Setup};

/// Where the image's root is mounted.
pub(super) const SYSROOT: &str = "/sysroot";
/// Where the lab's unpacked roots are, until the machine has mounted its own.
pub(super) const ROOTS: &str = "/roots";
/// The machine's `PATH`. It begins with the directory of the lab's own `reboot`, `halt` and `poweroff`.
pub(super) const PATH: &str = "/run/lab:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The commands that replace those of an init, with the signal that each sends to process 1.
const SHUTDOWNS: [(&str, &str); 3] = [("reboot", "TERM"), ("halt", "USR1"), ("poweroff", "USR2")];
const DEVICES: [&str; 5] = ["/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom"];
const DEVICE_LINKS: [(&str, &str); 4] = [
    ("/dev/fd", "/proc/self/fd"),
    ("/dev/stdin", "/proc/self/fd/0"),
    ("/dev/stdout", "/proc/self/fd/1"),
    ("/dev/stderr", "/proc/self/fd/2"),
];
/// The directories that describe the real computer's firmware, identity and kernel.
const HIDDEN: [&str; 5] =
    ["/sys/firmware", "/sys/class/dmi", "/sys/class/watchdog", "/sys/kernel", "/sys/fs"];
/// The kernel's parameters that belong to the machine's own network. Some others below `net` act on the whole computer.
const OWN_PARAMETERS: [&str; 2] = ["/proc/sys/net/ipv4", "/proc/sys/net/ipv6"];
/// The filesystems that the image's root shares with the first stage.
const SHARED: [&str; 4] = ["/dev", "/proc", "/sys", "/run"];
/// The seconds that a kernel would have run before process 1.
const KERNEL_SECONDS: f64 = 5.0;
const PLAIN: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV);

/// The machine's `/proc/uptime`.
pub(super) struct Uptime {
    file: File,
    began: Instant,
}

impl Uptime {
    pub(super) fn update(&self) -> std::io::Result<()> {
        let seconds = KERNEL_SECONDS + self.began.elapsed().as_secs_f64();
        // The text never gets shorter.
        self.file.write_all_at(format!("{seconds:.2} 0.00\n").as_bytes(), 0)
    }
}

/// Builds the first stage's filesystem and pivots into it, which unmounts the lab's own files.
pub(super) fn enter(setup: &Setup) -> anyhow::Result<Uptime> {
    let top = setup.directory.join("top");
    let at = |path: &str| top.join(path.trim_start_matches('/'));
    let size = format!("mode=0755,size={}m", setup.memory_mib);
    for directory in ["/", "/dev", "/run", STORE] {
        mount_new("tmpfs", &at(directory), PLAIN, &size)?;
    }
    for device in DEVICES {
        bind_read_only(Path::new(device), &at(device))?;
    }
    for (link, target) in DEVICE_LINKS {
        symlink(target, at(link))?;
    }
    fs::create_dir(at("/dev/shm"))?;
    bind(&setup.events, &at(EVENTS))?;
    // The node cannot replace a mount point when it hands over to another program.
    let booted = Path::new(PROGRAM).with_file_name("booted");
    bind_read_only(&setup.program, &at(&booted.to_string_lossy()))?;
    symlink(booted, at(PROGRAM))?;
    fs::create_dir_all(&setup.roots)?;
    bind(&setup.roots, &at(ROOTS))?;
    if let Some(key) = &setup.key {
        fs::copy(key, at(STATE).join("node.key"))?;
    }
    fs::create_dir(at("/run/lab"))?;
    for (name, signal) in SHUTDOWNS {
        let program =
            File::options().create_new(true).write(true).mode(0o755).open(at("/run/lab").join(name))?;
        program.write_all_at(format!("#!/bin/sh\nkill -{signal} 1\n").as_bytes(), 0)?;
    }

    mount_new("sysfs", &at("/sys"), PLAIN | MsFlags::MS_NOEXEC | MsFlags::MS_RDONLY, "")?;
    for directory in HIDDEN.map(at).iter().filter(|directory| directory.is_dir()) {
        mount_new("tmpfs", directory, PLAIN | MsFlags::MS_RDONLY, "")?;
    }
    mount_new("proc", &at("/proc"), PLAIN | MsFlags::MS_NOEXEC, "")?;
    for directory in OWN_PARAMETERS.map(at).iter().filter(|directory| directory.is_dir()) {
        bind(directory, directory)?;
    }
    make_read_only(&at("/proc"))?;
    bind_read_only(&setup.directory.join(MEMINFO), &at("/proc/meminfo"))?;
    let replace = |path: &str, text: &str| {
        let own = top.join(path.replace('/', "."));
        fs::write(&own, text)?;
        bind_read_only(&own, &at(path))?;
        anyhow::Ok(File::options().write(true).open(own)?)
    };
    replace("/proc/cmdline", &format!("{}\n", setup.line))?;
    replace("/proc/sys/kernel/random/boot_id", &fs::read_to_string("/proc/sys/kernel/random/uuid")?)?;
    let uptime = Uptime { file: replace("/proc/uptime", "")?, began: Instant::now() };
    uptime.update()?;

    // `pivot_root(".", ".")` needs no directory for the old root: see pivot_root(2).
    nix::unistd::chdir(&top)?;
    nix::unistd::pivot_root(".", ".").context("cannot leave the lab's files")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    nix::unistd::chdir("/")?;
    Ok(uptime)
}

/// Mounts the kernel's filesystems in the image's root too.
pub(super) fn share_with_root() -> anyhow::Result<()> {
    for directory in SHARED {
        bind(Path::new(directory), Path::new(&format!("{SYSROOT}{directory}")))?;
    }
    Ok(())
}

/// Mounts a new filesystem, and makes its mount point if needed.
pub(super) fn mount_new(kind: &str, target: &Path, flags: MsFlags, options: &str) -> anyhow::Result<()> {
    fs::create_dir_all(target)?;
    mount(Some(kind), target, Some(kind), flags, Some(options))
        .with_context(|| format!("cannot mount {kind} on {}", target.display()))
}

/// Mounts a file or directory on `target`, which is made if needed.
fn bind(source: &Path, target: &Path) -> anyhow::Result<()> {
    if source.is_dir() {
        fs::create_dir_all(target)?;
    } else if !target.exists() {
        fs::create_dir_all(target.parent().unwrap_or(target))?;
        File::create(target)?;
    }
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
        .with_context(|| format!("cannot mount {} on {}", source.display(), target.display()))
}

fn bind_read_only(source: &Path, target: &Path) -> anyhow::Result<()> {
    bind(source, target)?;
    make_read_only(target)
}

/// Makes one mount read-only, without those below it.
fn make_read_only(target: &Path) -> anyhow::Result<()> {
    let present = statvfs(target)?.flags();
    let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
    // A user namespace may not clear these (mount_namespaces(7)).
    flags.set(MsFlags::MS_NOSUID, present.contains(FsFlags::ST_NOSUID));
    flags.set(MsFlags::MS_NODEV, present.contains(FsFlags::ST_NODEV));
    flags.set(MsFlags::MS_NOEXEC, present.contains(FsFlags::ST_NOEXEC));
    mount(None::<&str>, target, None::<&str>, flags, None::<&str>)
        .with_context(|| format!("cannot make {} read-only", target.display()))
}
