//! Installs the boot loader of a disk: GRUB for BIOS and for UEFI, with one configuration.
//!
//! [`super::grub`] makes both when the image is built, so no program of GRUB runs on the machine. A BIOS
//! executes the code in block 0, which loads the core image from its partition; UEFI firmware starts
//! `EFI/BOOT/BOOTX64.EFI`. Both read `boot/grub.cfg` from the FAT partition.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};

use super::fat::Source;
use super::gpt::BOOT_CODE;
use super::grub::{quoted, quoted_line};
use super::layout::Extent;

/// GRUB's code for block 0.
pub const BOOT: &str = "boot.img";
/// GRUB's core image for a BIOS.
pub const CORE: &str = "core.img";
/// GRUB for UEFI.
pub const EFI: &str = "grubx64.efi";
/// GRUB's configuration for a disk with [slots](super::slots). Without it, the disk gets room for one version.
pub const SELECT: &str = "select.cfg";
/// The program that UEFI firmware starts, also without a boot entry.
pub(super) const UEFI_PROGRAM: &str = "EFI/BOOT/BOOTX64.EFI";
/// GRUB's configuration in a FAT partition.
pub(super) const CONFIG: &str = "boot/grub.cfg";

/// Offsets in block 0: the number of the core image's first block, and the check of the drive number (GRUB,
/// `include/grub/i386/pc/boot.h`: `GRUB_BOOT_MACHINE_KERNEL_SECTOR`, `GRUB_BOOT_MACHINE_DRIVE_CHECK`).
const CORE_BLOCK: usize = 0x5c;
const DRIVE_CHECK: usize = 0x66;
/// Offset in the core image of the number of its second block (`GRUB_BOOT_MACHINE_LIST_SIZE`).
const REST_BLOCK: usize = 512 - 12;
/// Block size of a BIOS.
const SECTOR: u64 = 512;
/// The context for I/O errors.
pub(super) const CANNOT_WRITE: &str = "cannot write the boot loader";

/// The files of the boot loader.
#[derive(Debug)]
pub(super) struct Loader {
    boot: Vec<u8>,
    core: Vec<u8>,
    efi: Vec<u8>,
    select: Option<Vec<u8>>,
}

impl Loader {
    /// Reads the files from `directory`.
    pub(super) fn read(directory: &Path) -> anyhow::Result<Self> {
        let part = |name: &str| std::fs::read(directory.join(name)).context(CANNOT_WRITE);
        let boot = part(BOOT)?;
        let core = part(CORE)?;
        let efi = part(EFI)?;
        ensure!(boot.len() == 512 && boot.ends_with(&[0x55, 0xaa]), "`{BOOT}` is not a valid GRUB image");
        // `grub-mkimage` writes 2 here.
        let is_core = core.len() > 512 && core.get(REST_BLOCK..REST_BLOCK + 8) == Some(&2_u64.to_le_bytes());
        ensure!(is_core, "`{CORE}` is not a valid GRUB image");
        ensure!(efi.starts_with(b"MZ"), "`{EFI}` is not a valid GRUB image");
        let select = directory.join(SELECT).exists().then(|| part(SELECT)).transpose()?;
        Ok(Self { boot, core, efi, select })
    }

    /// Returns the space that it needs in the FAT partition.
    pub(super) fn bytes(&self) -> u64 {
        self.efi.len() as u64
    }

    /// Writes the core image to `place`. Returns the code for block 0 that loads it from there.
    pub(super) fn place_bios(&self, disk: &File, place: Extent) -> anyhow::Result<Vec<u8>> {
        ensure!(self.core.len() as u64 <= place.length, "`{CORE}` is too large for its partition");
        let block = place.start / SECTOR;
        let mut core = self.core.clone();
        core.splice(REST_BLOCK..REST_BLOCK + 8, (block + 1).to_le_bytes());
        disk.write_all_at(&core, place.start).context(CANNOT_WRITE)?;
        let mut boot = self.boot.clone();
        boot.splice(CORE_BLOCK..CORE_BLOCK + 8, block.to_le_bytes());
        // Two `nop` instead of the check: some BIOSes report a wrong drive number.
        boot.splice(DRIVE_CHECK..DRIVE_CHECK + 2, [0x90, 0x90]);
        boot.truncate(BOOT_CODE);
        Ok(boot)
    }

    /// Returns the file that UEFI firmware starts.
    pub(super) fn for_uefi(&self) -> (&str, Source<'_>) {
        (UEFI_PROGRAM, Source::Bytes(&self.efi))
    }

    /// Returns the configuration for a disk with [slots](super::slots), if the image can use them.
    pub(super) fn select(&self) -> Option<&[u8]> {
        self.select.as_deref()
    }
}

/// A version in GRUB's menu.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) title: &'a str,
    pub(super) line: &'a str,
    pub(super) kernel: &'a Path,
    pub(super) first_stage: &'a Path,
}

impl<'a> Entry<'a> {
    /// Returns the `grub.cfg` for this entry, whose files are on `device`. It boots after one second unless a key is pressed.
    pub(super) fn menu(&self, device: &str) -> String {
        format!(
            "set timeout=1\nmenuentry {} {{\n  linux {device}/boot/vmlinuz {}\n  initrd {device}/boot/initrd\n}}\n",
            quoted(self.title),
            quoted_line(self.line)
        )
    }

    /// Returns its files, with its [`menu`](Self::menu).
    pub(super) fn files(&self, menu: &'a str) -> [(&'a str, Source<'a>); 3] {
        [
            (CONFIG, Source::Bytes(menu.as_bytes())),
            ("boot/vmlinuz", Source::File(self.kernel)),
            ("boot/initrd", Source::File(self.first_stage)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_are_quoted_for_grub() {
        let line = "console=ttyS0,115200 x=$y;reboot a='b'";
        let config =
            Entry { title: "debian 1 (2)", line, kernel: "".as_ref(), first_stage: "".as_ref() }.menu("");
        assert!(config.contains("menuentry 'debian 1 (2)' {"), "{config}");
        assert!(
            config.contains("linux /boot/vmlinuz console=ttyS0,115200 'x=$y;reboot' 'a='\\''b'\\'''\n"),
            "{config}"
        );
    }
}
