//! Reads the initramfs that this machine has booted, as its loader delivered it.
//!
//! The kernel keeps it in memory only with [`RETAIN`] on the kernel command line. Linux 6.8 and later show it in sysfs.
//! Older x86 kernels name its physical address in their boot parameters (Documentation/arch/x86/boot.rst), and
//! `/proc/kcore` has the bytes.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use crate::little_endian::{u16_at, u32_at, u64_at};

/// The kernel argument that keeps the initramfs in memory until the next reboot.
pub const RETAIN: &str = "retain_initrd";

/// Bytes of `/proc/kcore` that are searched for program headers: there is one for each range of memory.
const CORE_HEAD: usize = 64 << 10;
/// Type of a program header that describes memory.
const PT_LOAD: u32 = 1;

/// Returns the initramfs; `None` if the kernel has freed it, or it has more than `most` bytes.
///
/// # Errors
/// If the kernel has kept it, and does not show it.
pub fn retained(most: u64) -> io::Result<Option<Vec<u8>>> {
    if !crate::module_index::rules::parameters(&fs::read_to_string("/proc/cmdline")?)
        .any(|word| word == RETAIN)
    {
        return Ok(None);
    }
    let (file, place) = if let Ok(file) = File::open("/sys/firmware/initrd") {
        let size = file.metadata()?.len();
        (file, 0..size)
    } else if cfg!(not(target_arch = "x86_64")) {
        return Ok(None);
    } else {
        let core = File::open("/proc/kcore")?;
        let mut head = vec![0; CORE_HEAD];
        core.read_exact_at(&mut head, 0)?;
        let memory = physical_range(&fs::read("/sys/kernel/boot_params/data")?);
        let place = memory.and_then(|memory| in_core(&head, &memory));
        (core, place.ok_or_else(|| io::Error::other("/proc/kcore does not contain it"))?)
    };
    let size = Some(place.end - place.start).filter(|size| *size <= most);
    let Some(size) = size.and_then(|size| size.try_into().ok()) else { return Ok(None) };
    let mut bytes = vec![0; size];
    file.read_exact_at(&mut bytes, place.start)?;
    Ok(Some(bytes))
}

/// Returns the memory of the initramfs. Address and size each have their upper half in another field.
fn physical_range(parameters: &[u8]) -> Option<Range<u64>> {
    let field =
        |low, high| Some(u64::from(u32_at(parameters, high)?) << 32 | u64::from(u32_at(parameters, low)?));
    let start = field(0x218, 0xc0)?;
    let size = field(0x21c, 0xc4)?;
    Some(start..start.checked_add(size)?)
}

/// Returns where physical `memory` is in the 64-bit core file that begins with `head` (elf(5)).
fn in_core(head: &[u8], memory: &Range<u64>) -> Option<Range<u64>> {
    let first = u64_at(head, 0x20)?;
    let size = u16_at(head, 0x36)?;
    let count = u16_at(head, 0x38)?;
    let mut headers = head.get(usize::try_from(first).ok()?..)?.chunks(size.max(1).into()).take(count.into());
    headers.find_map(|header| {
        let offset = u64_at(header, 8)?;
        let start = u64_at(header, 24)?;
        let size = u64_at(header, 32)?;
        let place = |address: u64| offset.checked_add(address.checked_sub(start).filter(|at| *at <= size)?);
        (u32_at(header, 0)? == PT_LOAD).then_some(place(memory.start)?..place(memory.end)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes_with(length: usize, fields: &[(usize, &[u8])]) -> Vec<u8> {
        let mut bytes = vec![0; length];
        for (at, field) in fields {
            bytes[*at..][..field.len()].copy_from_slice(field);
        }
        bytes
    }

    #[test]
    fn an_initramfs_may_lie_above_four_gibibytes() {
        let parameters = bytes_with(4096, &[(0x218, &[0, 0x10]), (0xc0, &[2]), (0x21c, &[0x30])]);
        assert_eq!(physical_range(&parameters), Some(0x2_0000_1000..0x2_0000_1030));
        assert_eq!(physical_range(&parameters[..0x200]), None);
    }

    #[test]
    fn memory_is_found_only_in_a_segment_that_has_all_of_it() {
        let mut head = bytes_with(64, &[(0x20, &[64]), (0x36, &[56]), (0x38, &[3])]);
        // Notes, virtual memory without a physical address, and RAM.
        for (kind, offset, start) in [(4, 500_u64, 1000), (1, 7000, u64::MAX), (1, 9000, 1000)] {
            let numbers = [offset, start, 100].map(u64::to_le_bytes);
            head.extend(bytes_with(
                56,
                &[(0, &[kind]), (8, &numbers[0]), (24, &numbers[1]), (32, &numbers[2])],
            ));
        }
        assert_eq!(in_core(&head, &(1010..1100)), Some(9010..9100));
        assert_eq!([in_core(&head, &(1010..1101)), in_core(&head, &(999..1010))], [None, None]);
    }
}
