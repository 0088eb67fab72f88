//! Reads a kernel for arm64 (Linux, Documentation/arch/arm64/booting.rst).
//!
//! Distributions ship it plain, compressed, or inside an EFI program that unpacks it ("zboot"). Ubuntu adds a stub
//! around that. An image gets the plain kernel,
//! because only that suits every iPXE and `kexec_file_load`.

use std::io::{Read, Write};
use std::path::Path;

use anyhow::{Context, ensure};
use linux::archive::Unpacked;
use linux::little_endian::u32_at;
use object::read::pe::PeFile64;

use super::{Format, MAX_KERNEL};
use crate::space::TemporaryError;

/// Bytes of the header.
pub(crate) const HEAD: u64 = 64;
/// The header has no version, so it is taken from the kernel's first message.
const BANNER: &[u8] = b"Linux version ";

fn is_plain(head: &[u8]) -> bool {
    Format::of(head) == Some(Format::Arm64)
}

fn is_zboot(head: &[u8]) -> bool {
    Format::of(head) == Some(Format::Zboot)
}

/// Returns the plain kernel in the file `path`; `None` if that is no kernel for arm64.
pub(crate) fn read(path: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    let Some(mut kernel) = unpack(path)? else { return Ok(None) };
    if !is_plain(&kernel) && !is_zboot(&kernel) {
        let Some(inner) = in_stub(&kernel) else { return Ok(None) };
        kernel = inner.to_vec();
    }
    if is_zboot(&kernel) {
        // In the zboot header, the offset and size of the compressed kernel follow the magic number.
        let place = u32_at(&kernel, 8).zip(u32_at(&kernel, 12));
        let payload = place.and_then(|(at, size)| kernel.get(at as usize..)?.get(..size as usize));
        let mut packed = tempfile::NamedTempFile::new().map_err(TemporaryError::from)?;
        packed.write_all(payload.context("it is cut off: copy it again")?).map_err(TemporaryError::from)?;
        let inner = unpack(packed.path())?.filter(|inner| is_plain(inner));
        kernel = inner.context("it contains no kernel for arm64 that is compressed with gzip, xz or zstd")?;
    }
    ensure!(kernel.starts_with(b"MZ"), "UEFI cannot start it: use a kernel with CONFIG_EFI");
    Ok(Some(kernel))
}

/// Returns the kernel in the section `.linux` of an EFI program.
pub(crate) fn in_stub(program: &[u8]) -> Option<&[u8]> {
    let sections = PeFile64::parse(program).ok()?.section_table();
    let kernel = sections.iter().find(|section| section.raw_name() == b".linux")?.pe_data(program).ok()?;
    (is_plain(kernel) || is_zboot(kernel)).then_some(kernel)
}

/// Reads a file that may be compressed, if it is a plain kernel or an EFI program.
fn unpack(path: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    let mut file = Unpacked::open(path)?;
    let mut bytes = Vec::new();
    file.by_ref().take(HEAD).read_to_end(&mut bytes)?;
    if !is_plain(&bytes) && !bytes.starts_with(b"MZ") {
        return Ok(None);
    }
    let rest = file.by_ref().take(MAX_KERNEL).read_to_end(&mut bytes)?;
    ensure!((rest as u64) < MAX_KERNEL, "it is larger than {} MiB", MAX_KERNEL >> 20);
    file.finish()?;
    Ok(Some(bytes))
}

/// Returns the least length of a plain kernel: the end of its last section.
pub(crate) fn length(kernel: &[u8]) -> u64 {
    let Ok(program) = PeFile64::parse(kernel) else { return 0 };
    let ranges = program.section_table().iter().map(object::pe::ImageSectionHeader::pe_file_range);
    ranges.map(|(at, size)| u64::from(at) + u64::from(size)).max().unwrap_or(0)
}

/// Returns the version of a plain kernel, as `uname -r` will print it.
pub(crate) fn version(kernel: &[u8]) -> anyhow::Result<String> {
    let mut texts =
        memchr::memmem::find_iter(kernel, BANNER).filter_map(|at| kernel.get(at + BANNER.len()..));
    texts.find_map(super::bzimage::first_word).context("it contains no version: it is damaged")
}

/// Returns the page size in bytes of the kernel that begins with `head`. Only those for arm64 have more than 4 KiB.
pub(crate) fn page_size(head: &[u8]) -> u64 {
    match u32_at(head, 0x18).filter(|_| is_plain(head)).map(|flags| flags >> 1 & 3) {
        Some(2) => 16 << 10,
        Some(3) => 64 << 10,
        _ => 4 << 10,
    }
}

#[cfg(test)]
mod tests {
    use linux::tool::GZIP;

    use super::*;

    fn plain() -> Vec<u8> {
        let mut kernel = [0; 0x38];
        kernel[0] = b'M';
        kernel[1] = b'Z';
        kernel[0x18] = 0b1110;
        [&kernel[..], b"ARM\x64\0\0\0\0Linux version %s\0Linux version 6.12.0-55.el10.aarch64+64k (a@b)"]
            .concat()
    }

    fn zboot(payload: &[u8]) -> Vec<u8> {
        let size = u32::try_from(payload.len()).unwrap().to_le_bytes();
        [&b"MZ\0\0zimg"[..], &64_u32.to_le_bytes(), &size, &[0; 48], payload, b"a signature"].concat()
    }

    #[test]
    fn every_packing_gives_the_plain_kernel_and_damage_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            read(file.path()).map_err(|error| error.to_string())
        };
        assert_eq!(read(&plain()), Ok(Some(plain())));
        let gzip = GZIP.filter(&["-c"], file.path()).unwrap();
        let zstd = zstd::encode_all(&plain()[..], 1).unwrap();
        let stub =
            crate::uki::join(&std::fs::read(crate::uki::STUB).unwrap(), &zboot(&zstd), b"initrd", "quiet")
                .unwrap();
        for packed in [stub, zboot(&gzip), zboot(&zstd), gzip.clone()] {
            assert_eq!(read(&packed), Ok(Some(plain())));
        }
        assert!(read(&gzip[..gzip.len() - 6]).unwrap_err().contains("`gzip` failed"));
        assert!(read(&zboot(&gzip)[..80]).unwrap_err().contains("cut off"));
        assert!(read(&zboot(b"\x89LZO")).unwrap_err().contains("gzip, xz or zstd"));
        assert!(read(&[b"\0\0", &plain()[2..]].concat()).unwrap_err().contains("CONFIG_EFI"));
        assert_eq!(read(&crate::kernel::sample_kernel("6.1")), Ok(None));
    }

    #[test]
    fn version_and_page_size_are_read() {
        assert_eq!(version(&plain()).unwrap(), "6.12.0-55.el10.aarch64+64k");
        assert_eq!((page_size(&plain()), page_size(&[0xff; 64])), (65_536, 4096));
    }
}
