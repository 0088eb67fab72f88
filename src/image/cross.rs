//! Cross-builds: checks that files match the target architecture, and finds this computer's files for it.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use fabric::trust::Arch;
use linux::tool::ARCH_TEST;
use linux::{elf, file_head};
use model::arch::{self, OWN};
use model::kernel_cmdline::Parsed;
use object::elf::{EM_AARCH64, EM_X86_64, Machine};

/// The command that lets a computer run programs of another architecture.
pub const INSTALL_EMULATOR: &str = "sudo apt-get install qemu-user-static arch-test";

/// Returns the `e_machine` value of ELF files for `arch`.
pub(crate) fn machine(arch: Arch) -> Machine {
    match arch {
        Arch::X86_64 => EM_X86_64,
        Arch::Aarch64 => EM_AARCH64,
    }
}

fn of_machine(found: Machine) -> Option<Arch> {
    arch::ALL.into_iter().find(|arch| machine(*arch) == found)
}

/// Returns the error for a file that is for `found` and not for `arch`. `what` is like "`FILE` is a kernel".
pub(crate) fn mismatch(what: &str, found: Machine, arch: Arch) -> anyhow::Error {
    let option = of_machine(found).map(|other| format!(", or build with --arch {}", arch::debian(other)));
    anyhow::anyhow!(
        "{what} for {}, and the image is for {}: get it for {}{}",
        elf::machine_name(found),
        elf::machine_name(machine(arch)),
        arch::debian(arch),
        option.unwrap_or_default()
    )
}

/// Refuses an ELF file for another architecture. `head` is its beginning, and `kind` is like "a program".
pub(crate) fn check_elf(path: &Path, kind: &str, head: &[u8], arch: Arch) -> anyhow::Result<()> {
    match elf::machine(head).filter(|found| *found != machine(arch)) {
        Some(found) => Err(mismatch(&format!("`{}` is {kind}", path.display()), found, arch)),
        None => Ok(()),
    }
}

/// Returns the architecture of a program, else this computer's: the check of the program then says what is wrong.
#[must_use]
pub fn of_program(path: &Path) -> Arch {
    let head = file_head::read(path, elf::MACHINE_HEAD as u64).unwrap_or_default();
    elf::machine(&head).and_then(of_machine).unwrap_or(OWN)
}

/// Returns where a file for `arch` may be: where `make build` or `make install` puts it, seen from `program`.
pub(crate) fn places(arch: Arch, program: &Path, name: &str) -> Vec<PathBuf> {
    const TARGET: &str = "-unknown-linux-musl";
    let program = std::path::absolute(program).unwrap_or_default();
    let parts = format!("lib/bootfabric/{arch}");
    let directory = program.parent().unwrap_or(&program);
    let above = directory.parent().unwrap_or(directory);
    // Only these layouts count: in another one, such as below /tmp, any user could provide the file.
    let near = match directory.file_name() {
        Some(profile) if above.to_string_lossy().ends_with(TARGET) => {
            Some(above.with_file_name(format!("{arch}{TARGET}")).join(profile))
        }
        _ if directory.ends_with("bin") => Some(above.join(&parts)),
        _ => directory.ends_with(&parts).then(|| directory.to_owned()),
    };
    let installed = ["/usr/local", "/usr"].map(|prefix| Path::new(prefix).join(&parts));
    near.into_iter().chain(installed).map(|directory| directory.join(name)).collect()
}

/// Returns the commands that install this program and the boot parts for `arch`.
pub fn install_commands(arch: Arch) -> String {
    format!("make build ARCH={0} && sudo make install ARCH={0}", arch::debian(arch))
}

/// Finds this program for `arch`.
///
/// # Errors
/// If it is not installed.
pub fn program(arch: Arch) -> anyhow::Result<PathBuf> {
    let own =
        std::env::current_exe().context("cannot find the file of this program: name it with --program")?;
    if arch == OWN {
        return Ok(own);
    }
    let Some(found) = places(arch, &own, "bootfabric").into_iter().find(|path| path.is_file()) else {
        bail!(
            "an image for {arch} needs bootfabric for {arch} as its first stage. Install it from a checkout:\n  {}\n\
             or unpack bootfabric-VERSION-{arch}.tar.gz, and name its bin/bootfabric with --program.",
            install_commands(arch)
        );
    };
    Ok(found)
}

/// Checks that this computer runs programs for `arch`, as the installation of packages needs.
///
/// # Errors
/// If it has no emulator for them.
pub fn check_emulator(arch: Arch) -> anyhow::Result<()> {
    ensure!(
        arch == OWN || ARCH_TEST.run([arch::debian(arch)]).is_ok(),
        "a recipe for {arch} runs programs for {arch}, and this computer has no emulator for them. Install one:\n  \
         {INSTALL_EMULATOR}\nIn a container, install qemu-user-static on its host. `arch-test {}` tests it.",
        arch::debian(arch)
    );
    Ok(())
}

/// Refuses kernel arguments that would stop every machine of `arch`.
pub(crate) fn check_line(arguments: &str, arch: Arch) -> anyhow::Result<()> {
    Parsed::read(arguments).line.disk.check_arch(arch).map_err(anyhow::Error::msg)
}

/// Refuses a `feature` that only x86-64 has.
///
/// # Errors
/// If `arch` is another one.
pub fn only_x86(arch: Arch, feature: &str, remedy: &str) -> anyhow::Result<()> {
    ensure!(arch == Arch::X86_64, "{feature} is not supported on {arch}: {remedy}");
    Ok(())
}
