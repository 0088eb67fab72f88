//! Completes the kernel command line after a boot from the *signed image*, the EFI program for Secure Boot.
//!
//! That image has the same command line for all machines, so DHCP adds the address. Then a first agent finds out from the
//! signed data what the machine must run. PID 1 either adopts the resulting command line, or starts another kernel by kexec.

mod enrol;

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use linux::kexec::{self, Restart};
use linux::mac::Mac;
use model::kernel_cmdline::Parsed;
use model::kernel_cmdline::sealed::{self, NotEnrolled};
use model::paths::STATE;
use model::secure_boot::SIGNED_LINE;

use self::enrol::enrol;
use crate::agent_view::Checked;
use crate::agent_wait::until;
use crate::boot::Boot;
use crate::lease::Lease;
use crate::phase::PhaseError;

/// How long the event device may take to accept the last events.
const DRAIN: Duration = Duration::from_secs(2);

/// Whether the machine has started a signed image, and does not know its release yet.
pub(crate) fn is_unchecked(boot: &Boot) -> bool {
    sealed::unchecked(&boot.raw_line).is_some()
}

/// Makes `line` the kernel command line of this boot, for PID 1 and for all nodes.
pub(crate) fn set_line(boot: &mut Boot, line: String) -> anyhow::Result<()> {
    sealed::save_line(Path::new(STATE), &line)?;
    boot.line = Parsed::read(&line).line;
    boot.raw_line = line;
    Ok(())
}

/// Returns to the line of the signed image, if the firmware has replaced it with the options of its boot entry.
/// systemd's stub allows that while Secure Boot is off.
pub(crate) fn restore_line(boot: &mut Boot) -> anyhow::Result<()> {
    let Ok(signed) = std::fs::read_to_string(SIGNED_LINE) else { return Ok(()) };
    if is_unchecked(boot) || Parsed::read(&boot.raw_line).line.release.is_some() {
        return Ok(());
    }
    boot.console.print("the firmware has replaced the kernel command line; using that of the signed image");
    sealed::note_replaced(Path::new(STATE))?;
    set_line(boot, signed)
}

/// Whether the machine must get its address by DHCP.
pub(crate) fn needs_lease(boot: &Boot) -> bool {
    boot.line.address.is_none() && is_unchecked(boot)
}

/// Adds a NIC and its lease to the line. They come first, so that the signed arguments take precedence.
pub(crate) fn add_lease(boot: &mut Boot, mac: Mac, lease: &Lease) -> anyhow::Result<()> {
    set_line(boot, format!("bootfabric.mac={mac} {} {}", lease.words(), boot.raw_line))
}

/// Waits for the first agent's result, and ends that agent. Does not return if the machine needs another kernel, or
/// has enrolled the fabric's keys. Afterwards the line is complete, unless the agent has to compute it again.
pub(crate) fn check(boot: &mut Boot, deadline: Duration) -> Result<(), PhaseError> {
    let Checked { image, line, runs, kexec } = until(boot, deadline, |view| view.checked.clone())?;
    boot.end_agent();
    // Enrol only after the check, so that the operator's choice of the image decides which machines enrol.
    if runs
        && NotEnrolled::on(&line).is_none()
        && let Err(reason) = enrol(boot, &line)
    {
        return Ok(set_line(boot, format!("{} {}", reason.argument(), boot.raw_line))?);
    }
    if kexec {
        boot.console.print(&format!("starting {image} with the arguments of this machine"));
        boot.events.drain(DRAIN);
        boot.console.drain();
        kexec::restart_at_once(Restart::Kexec).with_context(|| format!("cannot start {image}"))?;
    }
    Ok(set_line(boot, line)?)
}
