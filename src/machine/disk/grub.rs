//! Makes the parts of GRUB that [`crate::disk`] writes to disks, with `grub-mkimage` of this machine.
//!
//! The same version of GRUB gives the same bytes. Also quotes text for its configuration.

use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use linux::tool::{GRUB_MKIMAGE, GRUB2_MKIMAGE};

use crate::disk::loader::{BOOT, CORE, EFI, SELECT};
use crate::disk::slots::SELECT_SCRIPT;

/// Directories of GRUB's modules, and their Debian packages.
const BIOS_MODULES: (&str, &str) = ("/usr/lib/grub/i386-pc", "grub-pc-bin");
const EFI_MODULES: (&str, &str) = ("/usr/lib/grub/x86_64-efi", "grub-efi-amd64-bin");
/// Modules of GRUB to find the partition, read the configuration, choose a slot and load Linux.
const MODULES: [&str; 11] = [
    "part_gpt",
    "fat",
    "normal",
    "linux",
    "echo",
    "reboot",
    "halt",
    "configfile",
    "loadenv",
    "regexp",
    "test",
];
/// Directory of its configuration: on the second partition of the disk that it was loaded from.
const PREFIX: &str = "(,gpt2)/boot";

/// Makes the parts, by name.
///
/// # Errors
/// If GRUB is not installed, or its program fails.
pub fn parts() -> anyhow::Result<Vec<(&'static str, Vec<u8>)>> {
    let boot = Path::new(BIOS_MODULES.0).join(BOOT);
    let boot = std::fs::read(&boot).map_err(|_| missing(&boot, BIOS_MODULES.1))?;
    Ok(vec![
        (BOOT, boot),
        (CORE, make("i386-pc", BIOS_MODULES, &["biosdisk"])?),
        (EFI, make("x86_64-efi", EFI_MODULES, &[])?),
        (SELECT, SELECT_SCRIPT.into()),
    ])
}

fn make(format: &str, (directory, package): (&str, &str), more: &[&str]) -> anyhow::Result<Vec<u8>> {
    ensure!(Path::new(directory).is_dir(), missing(Path::new(directory), package));
    mkimage(format, directory, more).context("cannot make the boot loader for disks")
}

fn missing(path: &Path, package: &str) -> anyhow::Error {
    anyhow!(
        "`{}` is missing: install GRUB's modules to make images for disks (Debian: apt install {package})",
        path.display()
    )
}

fn mkimage(format: &str, directory: &str, more: &[&str]) -> anyhow::Result<Vec<u8>> {
    let output = tempfile::NamedTempFile::new()?;
    let tool = if GRUB2_MKIMAGE.find().is_ok() { GRUB2_MKIMAGE } else { GRUB_MKIMAGE };
    let mut command = tool.command()?;
    command.args(["--format", format, "--directory", directory, "--prefix", PREFIX, "--output"]);
    command.arg(output.path()).args(more).args(MODULES);
    tool.start(command)?.finish()?;
    Ok(std::fs::read(output.path())?)
}

/// Quotes a word for GRUB, if it needs that.
pub fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/=.,:_-".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', "'\\''"))
    }
}

/// Quotes a kernel command line for GRUB's command `linux`.
pub fn quoted_line(line: &str) -> String {
    // GRUB itself quotes words with spaces for the kernel.
    let words: Vec<String> =
        model::kernel_cmdline::words(line).map(|word| quoted(&word.replace('"', ""))).collect();
    words.join(" ")
}

/// Whether the kernel's `line` has these `arguments` in a row, as written or as GRUB passes them on.
///
/// GRUB quotes only whole words with spaces, and escapes `'` and `\` (`grub_create_loader_cmdline`).
#[must_use]
pub fn has_arguments(line: &str, arguments: &str) -> bool {
    let plain = |text: &str| -> Vec<String> {
        model::kernel_cmdline::words(text).map(|word| word.replace(['"', '\\'], "")).collect()
    };
    let wanted = plain(arguments);
    wanted.is_empty() || plain(line).windows(wanted.len()).any(|words| words == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_recognised_with_the_quotes_of_grub() {
        let line = "ro \"acpi_osi=Windows 2020\" acpi_osi=Linux a=\\'b c=10\n";
        for written in ["", "acpi_osi=\"Windows 2020\" acpi_osi=\"Linux\"", "a='b c=10"] {
            assert!(has_arguments(line, written) && has_arguments(written, written), "{written}");
        }
        for other in ["acpi_osi=Windows 2020", "c=1", "c=10 ro"] {
            assert!(!has_arguments(line, other), "{other}");
        }
    }

    #[test]
    fn the_parts_are_reproducible_and_of_the_right_size() {
        let made = parts().unwrap();
        assert_eq!(made, parts().unwrap());
        let [boot, core, efi, _] = made.as_slice() else { panic!("four parts") };
        assert!(boot.1.len() == 512 && core.1.len() < 1 << 20 && efi.1.starts_with(b"MZ"));
    }
}
