//! The parts of an image that only light machines can boot: this computer's BusyBox, and stand-ins for kernel and loaders.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use fabric::trust::Arch;
use linux::elf::Elf;

/// The source of `image build`, in the directory of the parts.
pub const SOURCE: &str = "root";
/// The options of that command.
pub const OPTIONS: &str = "--kernel kernel --modules virtio_net --no-root-modules --no-shell --no-firmware --fast \
                           --loader undionly.kpxe=loader --loader snponly.efi=loader";
/// The version of the kernel.
const KERNEL: &str = "6.1.0-light";
/// The files of the root beside its programs.
const FILES: [(&str, &str); 4] = [
    ("etc/os-release", "ID=minimal\nID_LIKE=debian\n"),
    ("etc/passwd", "root:x:0:0::/root:/bin/sh\n"),
    ("etc/group", "root:x:0:\nsudo:x:27:\nusers:x:100:\n"),
    ("etc/shadow", "root:*:19000::::::\n"),
];

/// Returns this computer's BusyBox.
///
/// # Errors
/// If it has none that runs without libraries.
pub fn busybox() -> anyhow::Result<PathBuf> {
    ensure!(model::arch::OWN == Arch::X86_64, "on this computer, a lab needs an image: add [image.NAME]");
    let is_static =
        |path: &PathBuf| fs::read(path).is_ok_and(|file| Elf::parse(&file).is_ok_and(|elf| elf.is_static()));
    ["/bin/busybox", "/usr/bin/busybox", "/usr/sbin/busybox"].into_iter().map(PathBuf::from).find(is_static).context(
        "this computer lacks a static BusyBox, which a lab without [image.NAME] needs (Debian package busybox-static)",
    )
}

/// Writes the parts into `directory`.
///
/// # Errors
/// If they cannot be written.
pub fn write(directory: &Path) -> anyhow::Result<()> {
    write_root(&directory.join(SOURCE))?;
    let modules = format!("kernel/lib/modules/{KERNEL}");
    let files: [(&str, &[u8]); 5] = [
        (&format!("kernel/boot/vmlinuz-{KERNEL}"), &kernel_header()),
        (&format!("{modules}/modules.dep"), b"kernel/virtio_net.ko:\n"),
        (&format!("{modules}/kernel/virtio_net.ko"), b"no module"),
        (&format!("{modules}/modules.builtin"), b"kernel/loop.ko\nkernel/squashfs.ko\nkernel/overlay.ko\n"),
        ("loader", b"no loader"),
    ];
    files.into_iter().try_for_each(|(name, content)| write_file(&directory.join(name), content))
}

fn write_root(root: &Path) -> anyhow::Result<()> {
    for (name, text) in FILES {
        write_file(&root.join(name), text.as_bytes())?;
    }
    for name in ["bin", "sbin", "root", "tmp"] {
        fs::create_dir(root.join(name))?;
    }
    let busybox = busybox()?;
    fs::copy(&busybox, root.join("bin/busybox"))?;
    symlink("../bin/busybox", root.join("sbin/init"))?;
    let listed = Command::new(&busybox).arg("--list").output().context("cannot run BusyBox")?;
    for name in String::from_utf8(listed.stdout)?.lines().filter(|name| *name != "busybox") {
        symlink("busybox", root.join("bin").join(name))?;
    }
    Ok(())
}

/// Returns as much of a kernel as `image build` reads (Linux, Documentation/arch/x86/boot.rst).
fn kernel_header() -> Vec<u8> {
    let fields: [(usize, &[u8]); 5] = [
        (0x1fe, &[0x55, 0xaa]),
        (0x202, b"HdrS"),
        // The offset of the version, from 0x200.
        (0x20e, &[0, 1]),
        // The flag for 64 bits.
        (0x236, &[1]),
        (0x300, KERNEL.as_bytes()),
    ];
    let mut header = Vec::new();
    for (offset, bytes) in fields {
        header.resize(offset, 0);
        header.extend(bytes);
    }
    header.resize(0x400, 0);
    header
}

fn write_file(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    fs::write(path, content).with_context(|| format!("cannot write {}", path.display()))
}
