//! Keeps the programs of a light machine from changing the real computer, even if root runs the lab.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Context;
use nix::libc;
use nix::sys::signal::SigSet;
use rustix::thread::{CapabilitySet, capabilities, remove_capability_from_bounding_set, set_capabilities};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

use super::mounts::PATH;

/// The capabilities that programs keep, because they affect only the machine's namespaces (capabilities(7)).
/// Using the network may still make the kernel load a module, as it may for any user.
const KEPT: CapabilitySet = CapabilitySet::DAC_OVERRIDE
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::KILL)
    .union(CapabilitySet::NET_ADMIN)
    .union(CapabilitySet::NET_BIND_SERVICE)
    .union(CapabilitySet::NET_RAW)
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::SETUID)
    .union(CapabilitySet::SYS_CHROOT);

/// The system calls that change the owner of a file.
const CHOWN: &[libc::c_long] = &[
    #[cfg(target_arch = "x86_64")]
    libc::SYS_chown,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_lchown,
    libc::SYS_fchown,
    libc::SYS_fchownat,
];

/// The system calls of keyrings, which no namespace separates from those of the lab's user (keyrings(7)).
const KEYRINGS: &[libc::c_long] = &[libc::SYS_add_key, libc::SYS_keyctl, libc::SYS_request_key];

/// Restricts all programs that this process starts from now on.
/// This process keeps its own capabilities, so those programs cannot trace it.
pub(super) fn children() -> anyhow::Result<()> {
    let mut own = capabilities(None)?;
    own.inheritable = CapabilitySet::empty();
    set_capabilities(None, own).context("cannot drop capabilities")?;
    for number in 0..u64::BITS {
        let capability = CapabilitySet::from_bits_retain(1 << number);
        if !KEPT.contains(capability) {
            match remove_capability_from_bounding_set(capability) {
                // The kernel has no such capability.
                Ok(()) | Err(rustix::io::Errno::INVAL) => {}
                Err(error) => return Err(error).context("cannot drop capabilities"),
            }
        }
    }
    // A lab without root has only one user, so each change of an owner succeeds without an effect.
    answer(CHOWN, 0).context("cannot filter system calls")?;
    answer(KEYRINGS, libc::ENOSYS.unsigned_abs()).context("cannot filter system calls")
}

/// Makes these system calls do nothing but return `errno`.
fn answer(calls: &[libc::c_long], errno: u32) -> anyhow::Result<()> {
    let calls: BTreeMap<_, _> = calls.iter().map(|call| (*call, Vec::new())).collect();
    let arch = std::env::consts::ARCH.try_into()?;
    let filter = SeccompFilter::new(calls, SeccompAction::Allow, SeccompAction::Errno(errno), arch)?;
    Ok(seccompiler::apply_filter(&BpfProgram::try_from(filter)?)?)
}

/// Prepares a program of the machine, which inherits neither the lab's environment nor blocked signals.
#[expect(unsafe_code, reason = "`pre_exec` is the only way to unblock signals between fork and exec")]
pub(super) fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", PATH).env("HOME", "/root").current_dir("/");
    // SAFETY: the closure makes one system call, which a forked child may make.
    unsafe { command.pre_exec(|| Ok(SigSet::all().thread_unblock()?)) };
    command
}
