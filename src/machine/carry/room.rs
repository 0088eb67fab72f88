//! Estimates how much memory kexec needs. Does no I/O.
//!
//! A kernel that runs out of memory during the load returns no error: it kills programs, the node among them.

use anyhow::ensure;

/// The kernel reads at most 2 GiB (kernel_read_file in fs/kernel_read_file.c), which includes the boot blobs.
const MAX_ROOT: u64 = (2 << 30) - (256 << 20);
/// Copies of the archive during the load: the file that the kernel reads, its buffer, and the segment for the new kernel.
const ARCHIVE_COPIES: u64 = 3;
/// The usual ratio of an unpacked kernel to its file.
const UNPACKING: u64 = 4;
/// The bytes at the start of a kernel that [`Load::with_header`] needs.
pub const HEADER: u64 = 0x264;

/// The sizes of what kexec loads, apart from the root.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    kernel: u64,
    /// The segment in which the kernel unpacks itself.
    unpacked_kernel: u64,
    first_stage: u64,
}

impl Load {
    /// Estimates the load from the sizes of the two files.
    pub fn new(kernel: u64, first_stage: u64) -> Self {
        Self { kernel, unpacked_kernel: kernel * UNPACKING, first_stage }
    }

    /// Takes the unpacked size from the kernel's `header`: Documentation/arch/x86/boot.rst, or arm64/booting.rst.
    #[must_use]
    pub fn with_header(self, header: &[u8]) -> Self {
        let word = |at: usize| header.get(at..)?.first_chunk::<4>().copied();
        let size = if word(0x202) == Some(*b"HdrS") {
            word(0x260)
        } else if word(0x38) == Some(*b"ARM\x64") {
            word(0x10)
        } else {
            None
        };
        size.map_or(self, |size| Self { unpacked_kernel: u32::from_le_bytes(size).into(), ..self })
    }

    /// Returns the bytes that the load takes, beside the blobs in the store.
    fn memory(self, root: u64) -> u64 {
        // The archive begins with the first stage, and carries it as a blob too.
        let archive = 2 * self.first_stage + self.kernel + root;
        ARCHIVE_COPIES * archive + self.kernel + self.unpacked_kernel
    }

    /// Whether a `root` of this size can be carried, if `available` bytes are free after its download.
    pub fn can_carry(self, root: u64, available: u64) -> bool {
        root <= MAX_ROOT && self.memory(root) <= available
    }

    /// Fails unless the `available` bytes are enough for a load without the root.
    pub fn check(self, available: u64) -> anyhow::Result<()> {
        let needed = self.memory(0);
        ensure!(
            needed <= available,
            "kexec needs {} MiB of free memory, and this machine has {} MiB",
            needed.div_ceil(1 << 20),
            available >> 20
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn debian() -> Load {
        let mut header = vec![0; HEADER as usize];
        header[0x202..0x206].copy_from_slice(b"HdrS");
        header[0x260..].copy_from_slice(&(51_u32 << 20).to_le_bytes());
        Load::new(14 * MIB, 13 * MIB).with_header(&header)
    }

    #[test]
    fn the_kernel_and_the_first_stage_count_when_a_root_is_carried() {
        assert!(!debian().can_carry(84 * MIB, 300 * MIB), "three copies of the root alone would fit");
        assert!(debian().can_carry(84 * MIB, 437 * MIB) && !debian().can_carry(84 * MIB, 436 * MIB));
        assert!(!debian().can_carry(4 << 30, u64::MAX));
    }

    #[test]
    fn a_load_that_would_exhaust_the_memory_is_refused() {
        debian().check(185 * MIB).unwrap();
        let error = debian().check(150 * MIB).unwrap_err().to_string();
        assert_eq!(error, "kexec needs 185 MiB of free memory, and this machine has 150 MiB");
    }

    #[test]
    fn a_kernel_without_a_known_header_keeps_the_estimate() {
        let mut arm64 = [0; 64];
        arm64[0x10..0x14].copy_from_slice(&(30_u32 << 20).to_le_bytes());
        arm64[0x38..0x3c].copy_from_slice(b"ARM\x64");
        let unpacked = |header: &[u8]| Load::new(25 * MIB, 0).with_header(header).unpacked_kernel;
        assert_eq!([unpacked(&arm64), unpacked(b"MZ")], [30 * MIB, 100 * MIB]);
    }
}
