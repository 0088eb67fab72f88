//! Checks the kernel, the initrds, the EFI program and the script of a third-party ("foreign") image.
//!
//! The offsets are those of the PE format.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use config::configuration::saved;
use fabric::trust::Arch;
use linux::archive::Unpacked;
use linux::little_endian::{u16_at, u32_at};

use super::files::head;
use crate::formats;
use crate::inputs::INITRAMFS;
use crate::kernel::{Format, arm64, bzimage};

/// The longest command line of a kernel for arm64.
const ARM64_LINE: usize = 2047;
/// The subsystem of a PE file that firmware starts.
const EFI_APPLICATION: u16 = 10;

/// The result of checking a kernel: which kinds of firmware can start it, and how.
pub(super) struct Kernel {
    pub(super) bios: bool,
    pub(super) uefi: bool,
    /// The longest command line that the kernel accepts.
    pub(super) max_line: usize,
    /// The extracted kernel, if the file was compressed or wrapped in a stub. Not every iPXE starts those forms.
    pub(super) unpacked: Option<Vec<u8>>,
}

/// The header of a PE file.
struct Pe {
    /// The architecture, as images name it.
    machine: &'static str,
    subsystem: u16,
    /// Where the last section ends in the file.
    end: u64,
    /// Whether the file is a unified kernel image with its own arguments.
    has_arguments: bool,
    /// Whether the file is a unified kernel image with its own initrd.
    has_initrd: bool,
}

impl Pe {
    fn of(head: &[u8]) -> Option<Self> {
        let at = u32_at(head, 0x3c).filter(|_| head.starts_with(b"MZ"))?;
        let header = head.get(at as usize..).filter(|header| header.starts_with(b"PE\0\0"))?;
        let machine = match u16_at(header, 4)? {
            0x8664 => "x86_64",
            0xaa64 => "aarch64",
            0x14c => "32-bit x86",
            0x1c2 | 0x1c4 => "32-bit Arm",
            0x5064 => "RISC-V",
            _ => "another architecture",
        };
        let sections =
            header.get(24 + usize::from(u16_at(header, 20)?)..)?.chunks(40).take(u16_at(header, 6)?.into());
        let has_arguments = sections.clone().any(|section| section.starts_with(b".cmdline"));
        let has_initrd = sections.clone().any(|section| section.starts_with(b".initrd"));
        let ends = sections
            .filter_map(|section| Some(u64::from(u32_at(section, 16)?) + u64::from(u32_at(section, 20)?)));
        Some(Self {
            machine,
            subsystem: u16_at(header, 92)?,
            end: ends.max().unwrap_or(0),
            has_arguments,
            has_initrd,
        })
    }
}

/// Reads the beginning of a program, and refuses what is clearly none.
fn open(path: &Path) -> anyhow::Result<Vec<u8>> {
    let head = head(path, formats::HEAD)?;
    formats::refuse_container(path, &head)?;
    ensure!(!head.starts_with(b"#!ipxe"), "`{}` is an iPXE script: use --script", path.display());
    Ok(head)
}

fn is_initrd(head: &[u8]) -> bool {
    INITRAMFS.iter().any(|start| head.starts_with(start))
}

fn check_machine(path: &Path, machine: &str, arch: Arch) -> anyhow::Result<()> {
    ensure!(
        machine == arch.to_string(),
        "`{}` is a program for {machine}: get the one for {arch}{}",
        path.display(),
        machine.parse::<Arch>().map_or(String::new(), |other| format!(", or use --arch {other}"))
    );
    Ok(())
}

fn check_length(path: &Path, least: u64) -> anyhow::Result<()> {
    ensure!(
        std::fs::metadata(path)?.len() >= least,
        "`{}` is cut off: download or copy it again",
        path.display()
    );
    Ok(())
}

/// Checks a kernel for `arch`.
pub(super) fn kernel(path: &Path, arch: Arch) -> anyhow::Result<Kernel> {
    let head = open(path)?;
    let name = path.display();
    let pe = Pe::of(&head);
    let format = Format::of(&head);
    if format == Some(Format::BzImage) {
        check_machine(path, "x86_64", arch)?;
        check_length(path, bzimage::length(&head))?;
        // A BIOS also starts a kernel of 32 bits.
        let uefi = pe.is_some_and(|pe| pe.machine == "x86_64");
        return Ok(Kernel { bios: true, uefi, max_line: bzimage::max_line(&head), unpacked: None });
    }
    if let Some(pe) = pe {
        check_machine(path, pe.machine, arch)?;
        check_length(path, pe.end)?;
        let mut unpacked = None;
        // A unified kernel image would lose its other parts.
        if format.is_none() && arch == Arch::Aarch64 && !pe.has_arguments && !pe.has_initrd {
            unpacked = arm64::read(path).with_context(|| format!("cannot use `{name}`"))?;
        }
        ensure!(
            format.is_some() || unpacked.is_some(),
            "`{name}` is an EFI program, not a kernel: use --efi"
        );
        return Ok(Kernel { bios: false, uefi: true, max_line: ARM64_LINE, unpacked });
    }
    if format == Some(Format::Arm64) {
        check_machine(path, "aarch64", arch)?;
    } else if let Ok(unpacked @ Some(_)) = arm64::read(path) {
        check_machine(path, "aarch64", arch)?;
        return Ok(Kernel { bios: false, uefi: true, max_line: ARM64_LINE, unpacked });
    }
    ensure!(
        !is_initrd(&head),
        "`{name}` is an initrd or another compressed file: are --kernel and --initrd swapped?"
    );
    bail!("`{name}` is not a kernel that iPXE can start: take the file called vmlinuz, bzImage or linux")
}

/// Checks an initrd. Returns a warning if its format is unknown: a kernel such as memdisk takes a disk image.
pub(super) fn initrd(path: &Path) -> anyhow::Result<Option<String>> {
    let head = head(path, formats::HEAD)?;
    let name = path.display();
    ensure!(!head.is_empty(), "`{name}` is empty: download or copy it again");
    ensure!(
        Format::of(&head).is_none() && Pe::of(&head).is_none(),
        "`{name}` is a kernel or an EFI program: check --initrd"
    );
    ensure!(!head.trim_ascii_start().starts_with(b"<"), "`{name}` is a web page: download the file itself");
    // Other errors do not count: a further archive in another format may follow the first.
    let error = Unpacked::open(path)
        .and_then(Unpacked::finish)
        .err()
        .map(|error| format!("{error:#}").to_lowercase());
    let is_cut = error.is_some_and(|error| error.contains("unexpected end") || error.contains("cut off"));
    ensure!(!is_cut, "`{name}` is cut off: download or copy it again");
    Ok((!is_initrd(&head))
        .then(|| format!("`{name}` is neither a cpio archive nor compressed: check --initrd. A script can add it to the initramfs as a file")))
}

/// Checks an EFI program for `arch`.
pub(super) fn efi(path: &Path, arch: Arch, arguments: &str) -> anyhow::Result<()> {
    let head = open(path)?;
    let name = path.display();
    let remedy = if Format::of(&head).is_some() { "use --kernel" } else { "take the file that ends in .efi" };
    let pe = Pe::of(&head).with_context(|| format!("`{name}` is not an EFI program: {remedy}"))?;
    ensure!(
        pe.subsystem == EFI_APPLICATION,
        "`{name}` is a driver or a program for Windows: get the EFI application"
    );
    check_machine(path, pe.machine, arch)?;
    // iPXE always passes a command line, which systemd's stub prefers to its own.
    ensure!(
        !pe.has_arguments || !arguments.is_empty(),
        "iPXE replaces the arguments that are built into `{name}`: repeat them in --cmdline"
    );
    check_length(path, pe.end)
}

/// Reads an iPXE script, as an editor may have saved it.
pub(super) fn script(path: &Path) -> anyhow::Result<String> {
    formats::refuse_container(path, &head(path, formats::HEAD)?)?;
    let text = saved::read(path)?;
    let name = path.display().to_string();
    ensure!(
        text.trim_start().starts_with("#!ipxe"),
        "`{name}` is no iPXE script: its first line must be #!ipxe"
    );
    super::script::check_words(&name, &text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::uki;

    #[test]
    fn an_arm64_kernel_is_taken_from_a_stub_that_has_neither_initrd_nor_arguments() {
        let plain = [b"MZ".as_slice(), &[0; 0x36], b"ARM\x64\0\0\0\0"].concat();
        let mut stub = uki::join(&std::fs::read(uki::STUB).unwrap(), &plain, b"initrd", "quiet").unwrap();
        let machine = u32_at(&stub, 0x3c).unwrap() as usize + 4;
        stub[machine..][..2].copy_from_slice(&0xaa64_u16.to_le_bytes());
        let file = tempfile::NamedTempFile::new().unwrap();
        let unpacked = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            kernel(file.path(), Arch::Aarch64).map(|kernel| kernel.unpacked)
        };
        for section in [".cmdline", ".initrd"] {
            assert!(unpacked(&stub).unwrap_err().to_string().contains("use --efi"));
            let name = memchr::memmem::find(&stub, section.as_bytes()).unwrap();
            stub[name..][..8].copy_from_slice(b".dtbauto");
        }
        assert_eq!(unpacked(&stub).unwrap(), Some(plain));
    }
}
