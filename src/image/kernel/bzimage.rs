//! Reads the header of an x86 kernel (Linux, Documentation/arch/x86/boot.rst, "The Real-Mode Kernel Header").

use anyhow::{Context, ensure};
use linux::little_endian::{u16_at, u32_at};

use super::Format;

/// Offset of `boot_flag` and its value.
const BOOT_FLAG: (usize, [u8; 2]) = (0x1fe, [0x55, 0xaa]);
/// Offset of `kernel_version`: the offset of the version string, minus 0x200.
const KERNEL_VERSION: usize = 0x20e;
/// Offset of `xloadflags`; bit 0: has the 64-bit entry point.
const LOAD_FLAGS: usize = 0x236;
/// Longest version text.
const MAX_VERSION: usize = 256;

/// How many bytes of a kernel [`version`] needs.
pub(super) const HEAD: u64 = 0x200 + 0xffff + MAX_VERSION as u64;

/// Reads the version of the kernel that begins with `bytes`, as `uname -r` will print it.
pub(crate) fn version(bytes: &[u8]) -> anyhow::Result<String> {
    let format = Format::of(bytes);
    let other = |machine| format!("it is a kernel for {machine}, which is not supported here");
    ensure!(!matches!(format, Some(Format::Arm64 | Format::Zboot)), other("arm64"));
    ensure!(format != Some(Format::RiscV), other("RISC-V"));
    ensure!(
        format == Some(Format::BzImage)
            && bytes.get(BOOT_FLAG.0..).is_some_and(|rest| rest.starts_with(&BOOT_FLAG.1)),
        "it is not an x86 bzImage, nor a kernel for arm64: take the file vmlinuz of a kernel package, not vmlinux"
    );
    ensure!(u16_at(bytes, LOAD_FLAGS).is_some_and(|flags| flags & 1 != 0), other("32-bit x86"));
    version_text(bytes).context("it contains no version: it is damaged or very old")
}

/// Returns the least length of the kernel that begins with `head`, from its fields `setup_sects` and `syssize`.
pub(crate) fn length(head: &[u8]) -> u64 {
    let paragraphs = u32_at(head, 0x1f4).filter(|_| u16_at(head, 0x206) >= Some(0x206)).unwrap_or(0);
    (u64::from(head.get(0x1f1).copied().unwrap_or(0)) + 1) * 512
        + u64::from(paragraphs.saturating_sub(1)) * 16
}

/// Returns the longest command line of the kernel that begins with `head`. Its field needs the protocol 2.06.
pub(crate) fn max_line(head: &[u8]) -> usize {
    u32_at(head, 0x238).filter(|_| u16_at(head, 0x206) >= Some(0x206)).unwrap_or(255) as usize
}

fn version_text(bytes: &[u8]) -> Option<String> {
    let at = u16_at(bytes, KERNEL_VERSION).filter(|&at| at != 0)?;
    first_word(bytes.get(usize::from(at) + 0x200..)?)
}

/// Returns the version that `text` begins with.
pub(super) fn first_word(text: &[u8]) -> Option<String> {
    let text: Vec<u8> = text.iter().copied().take(MAX_VERSION).take_while(u8::is_ascii_graphic).collect();
    // The version becomes a directory name.
    String::from_utf8(text)
        .ok()
        .filter(|text| text.starts_with(|c: char| c.is_ascii_digit()) && !text.contains('/'))
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Makes the header of a kernel of this version.
    pub(crate) fn sample(version: &str) -> Vec<u8> {
        let mut bytes = vec![0; 0x400];
        bytes[0x1fe..0x200].copy_from_slice(&BOOT_FLAG.1);
        bytes[0x202..0x206].copy_from_slice(b"HdrS");
        bytes[0x20e..0x210].copy_from_slice(&[0, 1]);
        bytes[0x236] = 1;
        let text = format!("{version} (builder@host) #1 SMP");
        bytes[0x300..0x300 + text.len()].copy_from_slice(text.as_bytes());
        bytes
    }

    #[test]
    fn the_version_is_the_first_word() {
        assert_eq!(version(&sample("6.1.0-40-cloud-amd64")).unwrap(), "6.1.0-40-cloud-amd64");
    }

    #[test]
    fn other_files_are_refused() {
        assert!(version(b"").unwrap_err().to_string().contains("not an x86 bzImage"));
        assert!(version(b"\x7fELF").unwrap_err().to_string().contains("not an x86 bzImage"));
        let mut arm = sample("6.1");
        arm[0x38..0x3c].copy_from_slice(b"ARM\x64");
        assert!(version(&arm).unwrap_err().to_string().contains("kernel for arm64"));
        let mut small = sample("6.1");
        small[0x236] = 0;
        assert!(version(&small).unwrap_err().to_string().contains("kernel for 32-bit x86"));
        assert!(version(&sample("6/../1")).unwrap_err().to_string().contains("no version"));
        assert!(version(&sample("..")).unwrap_err().to_string().contains("no version"));
    }

    proptest! {
        #[test]
        fn damage_never_panics(at in 0usize..0x400, value: u8, cut in 0usize..0x400) {
            let mut bytes = sample("6.1");
            bytes[at] = value;
            let _ = version(&bytes);
            let _ = version(&bytes[..cut]);
        }
    }
}
