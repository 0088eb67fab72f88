//! Recognises a kernel by its first bytes, for all commands that take one.

/// The forms of a kernel that a loader can start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// For x86 (Linux, Documentation/arch/x86/boot.rst).
    BzImage,
    /// The plain kernel for arm64 (Documentation/arch/arm64/booting.rst).
    Arm64,
    /// An EFI program that unpacks a kernel (drivers/firmware/efi/libstub/zboot-header.S).
    Zboot,
    /// The plain kernel for RISC-V (Documentation/arch/riscv/boot-image-header.rst).
    RiscV,
}

/// Each format with the offset of its magic number, and that magic number.
const MARKS: [(Format, usize, &[u8]); 4] = [
    (Format::Arm64, 0x38, b"ARM\x64"),
    (Format::RiscV, 0x30, b"RISCV\0\0\0"),
    (Format::Zboot, 0, b"MZ\0\0zimg"),
    (Format::BzImage, 0x202, b"HdrS"),
];

impl Format {
    /// Returns the format of the file that begins with `head`; `None` if that is no kernel.
    pub(crate) fn of(head: &[u8]) -> Option<Self> {
        let has = |at: usize, mark: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(mark));
        MARKS.iter().find(|(_, at, mark)| has(*at, mark)).map(|(format, ..)| *format)
    }
}
