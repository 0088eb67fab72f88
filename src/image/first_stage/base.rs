//! The part of a first stage that depends on neither kernel nor root: the program, the fabric's trust root, and the tools.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use fabric::trust::{Arch, TrustRoot};
use linux::elf::Elf;
use linux::module_index::rules;
use linux::tool::MKE2FS;
use machine::disk::grub;
use model::kernel_features;
use model::paths::LOADER;

use super::program::{PROGRAM, Program};
use super::{ALWAYS_LOADED, FACTS, FIRMWARE, MODULES, Part};
use crate::closure::closure;
use crate::cpio::Archive;
use crate::cross;

/// Directories that the first stage mounts on or writes to.
const DIRECTORIES: [&str; 7] = ["bin", "dev", "etc", "proc", "run", "sys", "sysroot"];
/// Exists if the fabric is private.
pub(crate) const PRIVATE: &str = "etc/bootfabric/private";
/// The file with the fabric's public key.
pub(crate) const TRUST_ROOT: &str = "etc/bootfabric/trust-root";

/// Paths that are searched for busybox.
const BUSYBOX: [&str; 3] = ["/bin/busybox", "/usr/bin/busybox", "/usr/lib/busybox/busybox"];

/// Display names of `Part`s. The part of a tool is named by the tool's path.
const DISK: &str = "installing on disks (mke2fs, GRUB)";
const SHELL: &str = "emergency shell (busybox)";

/// The programs that a first stage takes from this computer.
pub(crate) struct Programs<'a> {
    pub(crate) arch: Arch,
    pub(crate) init: &'a Path,
    /// Absolute paths of tools.
    pub(crate) tools: &'a [PathBuf],
    /// Whether to add what installing on disks needs.
    pub(crate) disk: bool,
    /// Whether to add busybox, if it is installed, as the emergency shell.
    pub(crate) shell: bool,
}

/// The files of a first stage that depend on neither kernel nor root, with the sizes of their parts.
pub(crate) struct Base {
    pub(super) archive: Archive,
    pub(super) program: Vec<Part>,
    pub(super) tools: Vec<Part>,
}

impl Base {
    /// Collects the base files from this computer, for the fabric with this trust root.
    pub(crate) fn collect(
        programs: &Programs<'_>,
        trust_root: &TrustRoot,
        private: bool,
    ) -> anyhow::Result<Self> {
        let Programs { arch, init, .. } = *programs;
        let mut archive = Archive::default();
        for name in DIRECTORIES {
            archive.directory(name)?;
        }
        // The kernel opens the console before anything is mounted.
        archive.character_device("dev/console", 0o600, (5, 1))?;
        archive.file(TRUST_ROOT, 0o644, format!("{trust_root}\n").into_bytes())?;
        if private {
            archive.file(PRIVATE, 0o644, Vec::new())?;
        }
        let program = vec![Program::read(init, arch)?.put_into(&mut archive)?];
        let mut tools = Vec::new();
        for tool in programs.tools {
            tools.push(Part::of(&tool.display().to_string(), &mut archive, |archive| {
                add_tool(archive, tool, arch)
            })?);
        }
        if programs.disk {
            tools.push(Part::of(DISK, &mut archive, |archive| add_installer(archive, arch))?);
        }
        if let Some(busybox) = programs.shell.then(|| find_busybox(arch, init)).flatten() {
            tools.push(Part::of(SHELL, &mut archive, |archive| archive.file("bin/busybox", 0o755, busybox))?);
        }
        Ok(Self { archive, program, tools })
    }

    /// Copies the base files from an earlier first stage, whose list of parts is `parts`.
    pub(crate) fn of(earlier: &Archive, parts: &[Part]) -> Self {
        let of_kernel = [FACTS, ALWAYS_LOADED, kernel_features::FILE, rules::OF_IMAGE]
            .map(|path| path.trim_start_matches('/'));
        let is_base = |name: &str| {
            let directory = format!("{name}/");
            !of_kernel.contains(&name) && !directory.starts_with(MODULES) && !directory.starts_with(FIRMWARE)
        };
        let named = |is_wanted: fn(&str) -> bool| {
            parts.iter().filter(|part| is_wanted(&part.name)).cloned().collect()
        };
        Self {
            archive: earlier.filtered(is_base),
            program: named(|name| name == PROGRAM),
            tools: named(|name| name.starts_with('/') || name == DISK || name == SHELL),
        }
    }

    /// Replaces its program.
    pub(crate) fn set_program(&mut self, program: &Program) -> anyhow::Result<()> {
        self.program = vec![program.put_into(&mut self.archive)?];
        Ok(())
    }

    /// Whether its fabric is private.
    pub(crate) fn is_private(&self) -> bool {
        self.archive.contains(PRIVATE)
    }
}

/// Reads the part of the program `path` that becomes `/init`.
pub(crate) fn read_program(path: &Path, arch: Arch) -> anyhow::Result<Vec<u8>> {
    let file =
        std::fs::read(path).with_context(|| format!("cannot read the program `{}`", path.display()))?;
    cross::check_elf(path, "a program", &file, arch)?;
    let elf = Elf::parse(&file)
        .with_context(|| format!("`{}` cannot be the first stage's program", path.display()))?;
    ensure!(
        elf.is_static(),
        "`{}` is not statically linked, and the first stage has no libraries. Install a static bootfabric, \
         or name one with --program:\n  \
         sudo apt-get install musl-tools\n  \
         rustup target add {arch}-unknown-linux-musl\n  \
         cargo install --locked --target {arch}-unknown-linux-musl --git URL bootfabric\n  \
         sudo install ~/.cargo/bin/bootfabric /usr/local/bin/\n\
         `cargo install --list` shows the URL. In a checkout, `make build && sudo make install` does the same.",
        path.display(),
    );
    Ok(elf.loaded_part(&file))
}

fn add_installer(archive: &mut Archive, arch: Arch) -> anyhow::Result<()> {
    add_tool(archive, &MKE2FS.find()?, arch)?;
    for (name, bytes) in grub::parts()? {
        archive.file(&format!("{}/{name}", LOADER.trim_start_matches('/')), 0o644, bytes)?;
    }
    Ok(())
}

/// Adds a tool at its own path, as it may look for its files from there, and a link to it in `bin`.
fn add_tool(archive: &mut Archive, tool: &Path, arch: Arch) -> anyhow::Result<()> {
    for path in closure(tool, arch)? {
        let name = path.display().to_string();
        let name = name.trim_start_matches('/');
        if archive.contains(name) {
            continue;
        }
        let bytes = std::fs::read(&path).with_context(|| format!("cannot read `{}`", path.display()))?;
        archive.file(name, 0o755, bytes)?;
    }
    if let Some(name) = tool.file_name().and_then(|name| name.to_str()) {
        let link = format!("bin/{name}");
        if !archive.contains(&link) {
            archive.symlink(&link, &tool.display().to_string())?;
        }
    }
    Ok(())
}

/// Reads busybox, if there is one that runs on `arch` without libraries.
fn find_busybox(arch: Arch, program: &Path) -> Option<Vec<u8>> {
    BUSYBOX.into_iter().map(PathBuf::from).chain(cross::places(arch, program, "busybox")).find_map(|path| {
        let file = std::fs::read(&path).ok()?;
        cross::check_elf(&path, "a shell", &file, arch).ok()?;
        Elf::parse(&file).is_ok_and(|elf| elf.is_static()).then_some(file)
    })
}
