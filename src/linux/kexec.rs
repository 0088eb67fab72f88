//! Reboots: through the firmware, into a kernel that was loaded from the running one (kexec), or of userspace alone.
//!
//! Owns the system call and explains its errors. The caller chooses and verifies the kernel.

use std::ffi::{CString, c_long};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::errno::Errno;
use nix::libc;
use nix::sys::reboot::{RebootMode, reboot};
use nix::sys::signal::{SigHandler, Signal, kill, signal};
use nix::unistd::Pid;

use crate::command::{find_in, path_with};

/// Number of `kexec_file_load(2)`; the C library does not define it for every architecture.
const KEXEC_FILE_LOAD: c_long = if cfg!(target_arch = "x86_64") { 320 } else { 294 };

/// The flag of `kexec_file_load(2)` that unloads the kernel (linux/kexec.h).
const KEXEC_FILE_UNLOAD: c_long = 1;

/// How long programs may take to exit on a system without systemd.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long writing to the disks may take before a forced reboot.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// Loads `kernel` with the initramfs `initrd` and the kernel command line `line`; [`Restart::Kexec`] boots it.
/// Both files may be removed afterwards.
///
/// # Errors
/// If the kernel refuses; a kernel that was loaded before stays loaded.
pub fn load(kernel: &File, initrd: &File, line: &str) -> anyhow::Result<()> {
    let line = CString::new(line).ok().context("the kernel command line contains a NUL")?;
    match kexec_file_load(kernel, initrd, &line) {
        Ok(()) => Ok(()),
        Err(Errno::ENOSYS) => bail!("this kernel cannot load another one (it lacks CONFIG_KEXEC_FILE)"),
        Err(Errno::EPERM | Errno::EACCES) => bail!(
            "the kernel does not permit it: it needs root, kernel.kexec_load_disabled=0, and with Secure Boot an image that is signed for it"
        ),
        Err(Errno::EBUSY) => bail!("another process is loading a kernel"),
        Err(error @ (Errno::EKEYREJECTED | Errno::ENOKEY | Errno::ENODATA | Errno::EBADMSG)) => Err(error)
            .context(
                "this kernel loads only signed kernels, and does not trust the signature of the new one",
            ),
        Err(error) => Err(error).context("the kernel refuses the new one"),
    }
}

#[expect(unsafe_code, reason = "no crate that is in use wraps this system call")]
fn kexec_file_load(kernel: &File, initrd: &File, line: &CString) -> nix::Result<()> {
    let bytes = line.as_bytes_with_nul();
    // SAFETY: both descriptors stay open while they are borrowed, and the kernel only reads the line, whose length
    // includes its NUL.
    let done = unsafe {
        libc::syscall(
            KEXEC_FILE_LOAD,
            c_long::from(kernel.as_raw_fd()),
            c_long::from(initrd.as_raw_fd()),
            bytes.len(),
            bytes.as_ptr(),
            0 as c_long,
        )
    };
    Errno::result(done).map(drop)
}

/// Unloads the kernel, if one is loaded.
#[expect(unsafe_code, reason = "no crate that is in use wraps this system call")]
pub fn unload() {
    if !is_loaded() {
        return;
    }
    let none: c_long = -1;
    // SAFETY: with this flag the kernel reads no other argument.
    let done = unsafe { libc::syscall(KEXEC_FILE_LOAD, none, none, 0_usize, 0_usize, KEXEC_FILE_UNLOAD) };
    if let Err(error) = Errno::result(done) {
        tracing::warn!("cannot unload the kernel that was loaded for kexec: {error}");
    }
}

/// How the machine reboots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// Through its firmware.
    Firmware,
    /// Into the loaded kernel.
    Kexec,
}

/// Whether systemd is this machine's init (sd_booted(3)).
pub fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Reboots at once, without a shutdown. Writes cached data to the disks first, for at most `SYNC_TIMEOUT`: a
/// filesystem that hangs must not prevent the reboot.
///
/// # Errors
/// If the kernel refuses.
pub fn restart_at_once(how: Restart) -> anyhow::Result<()> {
    if !done_within(SYNC_TIMEOUT, nix::unistd::sync) {
        tracing::warn!(
            "cached data is not on the disks after {} s: rebooting anyway",
            SYNC_TIMEOUT.as_secs()
        );
    }
    let Err(error) = match how {
        Restart::Firmware => reboot(RebootMode::RB_AUTOBOOT),
        Restart::Kexec => reboot(RebootMode::RB_KEXEC),
    };
    bail!("the kernel refuses to reboot: {error}")
}

/// Runs `work` on a thread; false if it does not end within `timeout`. The thread continues then.
fn done_within(timeout: Duration, work: impl FnOnce() + Send + 'static) -> bool {
    let (done, wait) = mpsc::channel();
    std::thread::spawn(move || {
        work();
        // The receiver is gone after the timeout.
        let _ = done.send(());
    });
    wait.recv_timeout(timeout).is_ok()
}

/// Whether a program's inhibitor lock can prevent a shutdown. From systemd 257 on, such a lock also stops root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Inhibitors {
    /// systemd decides.
    Respect,
    /// systemd starts the shutdown without asking logind, which lets only polkit override a lock.
    Ignore,
}

/// Asks the machine's init for a reboot; returns when the shutdown has started.
///
/// # Errors
/// If the reboot command is missing or fails.
pub fn restart(how: Restart, inhibitors: Inhibitors) -> anyhow::Result<()> {
    if how == Restart::Firmware {
        // `systemctl reboot` starts a loaded kernel instead of the firmware.
        unload();
    }
    if has_systemd() {
        return systemctl(if how == Restart::Firmware { "reboot" } else { "kexec" }, inhibitors);
    }
    match how {
        Restart::Firmware => run("reboot", &[]),
        // Only systemd can shut down into a loaded kernel, so this process does the shutdown itself.
        Restart::Kexec => end_and_kexec(),
    }
}

/// Asks systemd to restart userspace in `/run/nextroot`; returns when the shutdown has started.
///
/// # Errors
/// If systemd refuses.
pub fn soft_reboot(inhibitors: Inhibitors) -> anyhow::Result<()> {
    systemctl("soft-reboot", inhibitors)
}

fn systemctl(verb: &str, inhibitors: Inhibitors) -> anyhow::Result<()> {
    match inhibitors {
        Inhibitors::Respect => run("systemctl", &[verb]),
        Inhibitors::Ignore => run(
            "systemctl",
            &["start", &format!("{verb}.target"), "--job-mode=replace-irreversibly", "--no-block"],
        ),
    }
}

/// Runs a program that asks init for a shutdown.
fn run(program: &str, arguments: &[&str]) -> anyhow::Result<()> {
    // An ssh session may lack the directories of an administrator's programs.
    let found = find_in(&path_with("/usr/sbin:/sbin:/usr/bin:/bin"), program);
    let found = found.with_context(|| {
        format!("this machine has no program `{program}`: reboot it in another way, or use --force")
    })?;
    let mut command = Command::new(&found);
    // Keeps `systemctl reboot` from using a kernel that could not be unloaded, or a root in /run/nextroot (systemctl(1)).
    command.env("SYSTEMCTL_SKIP_AUTO_KEXEC", "1").env("SYSTEMCTL_SKIP_AUTO_SOFT_REBOOT", "1");
    let status = command.args(arguments).stdin(Stdio::null()).status();
    let status = status.with_context(|| format!("cannot run {}", found.display()))?;
    // Init may send SIGTERM to all processes before the program has exited.
    let is_shutting_down = status.signal() == Some(libc::SIGTERM);
    ensure!(status.success() || is_shutting_down, "`{program} {}` failed with {status}", arguments.join(" "));
    Ok(())
}

/// Ends all programs, writes cached data to the disks, and boots the loaded kernel.
#[expect(unsafe_code, reason = "nix marks changes of signal handlers as unsafe")]
fn end_and_kexec() -> anyhow::Result<()> {
    ensure!(is_loaded(), "no kernel is loaded");
    for ignored in [Signal::SIGHUP, Signal::SIGTERM, Signal::SIGPIPE] {
        // SAFETY: ignoring a signal runs no code.
        unsafe { signal(ignored, SigHandler::SigIgn) }?;
    }
    // All but this process and init.
    let all = Pid::from_raw(-1);
    let _ = kill(all, Signal::SIGTERM);
    let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
    while others() > 0 && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(100));
    }
    let _ = kill(all, Signal::SIGKILL);
    restart_at_once(Restart::Kexec)
}

/// Returns the number of processes other than this one, init and kernel threads.
fn others() -> usize {
    let own = std::process::id();
    let pids = std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| {
        entry.file_name().to_str()?.parse::<u32>().ok().filter(|pid| *pid != 1 && *pid != own)
    });
    // Kernel threads have no program.
    pids.filter(|pid| std::fs::read_link(format!("/proc/{pid}/exe")).is_ok()).count()
}

/// Whether a kernel is loaded.
pub(crate) fn is_loaded() -> bool {
    std::fs::read_to_string("/sys/kernel/kexec_loaded").is_ok_and(|text| text.trim() == "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reboot_command_that_the_shutdown_ends_has_succeeded() {
        assert!(run("sh", &["-c", "kill -TERM $$"]).is_ok());
        assert!(run("sh", &["-c", "kill -KILL $$"]).is_err());
        assert!(run("sh", &["-c", "exit 1"]).is_err());
    }

    #[test]
    fn a_thread_that_hangs_is_abandoned() {
        let (hold, held) = mpsc::channel::<()>();
        assert!(!done_within(Duration::from_millis(10), move || assert!(held.recv().is_err())));
        drop(hold);
        assert!(done_within(Duration::from_secs(60), || ()));
    }
}
