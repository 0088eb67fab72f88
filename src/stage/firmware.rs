//! The phase `firmware`: makes the UEFI variables readable, and looks for the log of a crash.

use std::path::Path;
use std::time::Duration;

use linux::efi::{self, Variables};
use nix::mount::MsFlags;

use crate::boot::Boot;
use crate::mount_point::{is_mount_point, mount_on};
use crate::phase::PhaseError;
use crate::{crash, sealed};

/// Mounts efivarfs on a UEFI machine. The mount moves into the booted system. A machine boots without it, too.
pub(crate) fn firmware(boot: &mut Boot, _: Duration) -> Result<String, PhaseError> {
    crash::save(boot);
    if !Path::new(efi::FIRMWARE).exists() {
        return Ok("BIOS".into());
    }
    let target = Path::new(efi::MOUNT_POINT);
    if !is_mount_point(target) {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        // If the kernel contains the filesystem, there is no module.
        let _ = boot.modules()?.load("efivarfs");
        if let Err(error) = mount_on("efivarfs", "efivarfs", target, flags, "") {
            return Ok(format!("UEFI, without variables: {error:#}"));
        }
    }
    // A boot script names the boot NIC. The signed image is the same for all machines, so ask the firmware instead.
    if sealed::is_unchecked(boot)
        && let Some(mac) = Variables::of_this_machine().and_then(|variables| variables.boot_nic())
    {
        sealed::set_line(boot, format!("bootfabric.mac={mac} {}", boot.raw_line))?;
    }
    if efi::is_secure_boot_on() && boot.root_on_disk() && boot.line.disk.name.is_some() {
        return Err(PhaseError::message("firmware with Secure Boot would refuse to start a root on a disk")
            .with_remedy(
                "remove bootfabric.root=disk from the machine's kernel-args; the disk is unchanged",
            ));
    }
    let state = match efi::SecureBoot::of_this_machine() {
        efi::SecureBoot::Off => "off",
        efi::SecureBoot::Shim => "on, through a shim: nothing has verified this first stage",
        efi::SecureBoot::Whole => "on",
    };
    Ok(format!("UEFI, Secure Boot is {state}"))
}
