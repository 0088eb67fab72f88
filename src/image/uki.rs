//! Makes unified kernel images: kernel, initramfs and command line in one UEFI program, which firmware starts without a
//! boot loader.
//!
//! The program is systemd's stub (`linuxx64.efi.stub`) with a section for each part, in the format PE/COFF ("Microsoft
//! PE and COFF specification", sections 3 and 4; UAPI group specification UKI.1). It is not signed.
//!
//! Also makes the copy of a kernel that is signed for kexec.

use std::mem::offset_of;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use linux::{file_head, little_endian};
use object::pe::{self, ImageDosHeader, ImageNtHeaders64, ImageSectionHeader};
use object::read::pe::ImageNtHeaders;
use object::{LittleEndian as LE, U32, bytes_of, bytes_of_slice};

/// Alignment of sections in memory.
const PAGE: usize = 4096;
/// Longest part: firmware keeps the whole file in memory, and the file's offsets have 32 bits.
const MAX_PART: u64 = 1 << 30;

/// Where systemd's stub is on Debian.
pub const STUB: &str = "/usr/lib/systemd/boot/efi/linuxx64.efi.stub";

const WRONG_STUB: &str =
    "the stub is not a 64-bit UEFI program: use systemd's (Debian: apt install systemd-boot-efi)";
const TOO_LARGE: &str = "the parts are too large for one UEFI program";

/// The parts of a unified kernel image.
#[derive(Debug, Clone)]
pub struct Uki {
    /// The UEFI program that starts the rest.
    pub stub: PathBuf,
    /// The kernel.
    pub kernel: PathBuf,
    /// The initramfs.
    pub initrd: PathBuf,
    /// The kernel's command line.
    pub cmdline: String,
}

impl Uki {
    /// Makes the program. The same parts give the same bytes.
    ///
    /// # Errors
    /// If a part is unreadable, empty or too large, or the stub is unsuitable.
    pub fn build(&self) -> anyhow::Result<Vec<u8>> {
        join(&part(&self.stub)?, &part(&self.kernel)?, &part(&self.initrd)?, &self.cmdline)
    }
}

/// Makes the program from the bytes of its parts.
pub(crate) fn join(stub: &[u8], kernel: &[u8], initrd: &[u8], cmdline: &str) -> anyhow::Result<Vec<u8>> {
    ensure!(
        !cmdline.trim().is_empty(),
        "the kernel arguments are empty, so the image would accept any from its loader: give at least one"
    );
    // The kernel comes last: while unpacking itself, it may use the memory behind its section.
    with_sections(stub, &[(".cmdline", cmdline.as_bytes()), (".initrd", initrd), (".linux", kernel)])
}

/// Returns `kernel` without its signatures, and marked as no UEFI program.
///
/// The mark is the cleared `subsystem` field of the PE header. Linux ignores it, so kexec accepts this copy once it is signed.
/// Firmware refuses the copy, so nobody can boot it there with an initramfs of their own.
pub(crate) fn only_for_kexec(kernel: &[u8]) -> anyhow::Result<Vec<u8>> {
    let (start, mut headers, _) = headers_of(kernel)
        .context("the kernel is no UEFI program: Secure Boot needs one with CONFIG_EFI_STUB")?;
    let mut file = kernel.to_vec();
    if let Some(signatures) = forget_signatures(&mut file, start, &headers) {
        file.truncate(signatures);
    }
    headers.optional_header.subsystem = Default::default();
    file[start..start + size_of_val(&headers)].copy_from_slice(bytes_of(&headers));
    Ok(file)
}

/// Clears the entry that locates the signatures of `file`, whose `headers` are at `start`. Returns their offset.
fn forget_signatures(file: &mut [u8], start: usize, headers: &ImageNtHeaders64) -> Option<usize> {
    if get(headers.optional_header.number_of_rva_and_sizes) <= pe::IMAGE_DIRECTORY_ENTRY_SECURITY {
        return None;
    }
    let size = size_of::<pe::ImageDataDirectory>();
    let entry = file
        .get_mut(start + size_of_val(headers) + pe::IMAGE_DIRECTORY_ENTRY_SECURITY * size..)?
        .get_mut(..size)?;
    let offset = little_endian::u32_at(entry, 0)? as usize;
    entry.fill(0);
    Some(offset).filter(|offset| *offset >= get(headers.optional_header.size_of_headers))
}

pub(crate) fn part(path: &Path) -> anyhow::Result<Vec<u8>> {
    let bytes =
        file_head::read(path, MAX_PART + 1).with_context(|| format!("cannot read `{}`", path.display()))?;
    ensure!(
        (1..=MAX_PART).contains(&(bytes.len() as u64)),
        "`{}` is empty, or has more than {MAX_PART} bytes",
        path.display()
    );
    Ok(bytes)
}

/// Appends sections to `program`.
fn with_sections(program: &[u8], sections: &[(&str, &[u8])]) -> anyhow::Result<Vec<u8>> {
    let (start, mut headers, table) = headers_of(program).context(WRONG_STUB)?;
    // What follows the last section, such as symbols or a signature, would become a gap that no signature covers.
    let ends = table.iter().map(|row| get(row.pointer_to_raw_data) + get(row.size_of_raw_data));
    let end = ends.fold(get(headers.optional_header.size_of_headers), usize::max);
    let mut file = program.get(..end).context(WRONG_STUB)?.to_vec();
    let mut rows = Vec::new();
    forget_signatures(&mut file, start, &headers);
    headers.file_header.pointer_to_symbol_table.set(LE, 0);
    headers.file_header.number_of_symbols.set(LE, 0);
    let optional = &mut headers.optional_header;
    let table_start = start
        + offset_of!(ImageNtHeaders64, optional_header)
        + usize::from(headers.file_header.size_of_optional_header.get(LE));
    let table_end = table_start + size_of_val(table);
    let new_rows = table_end..table_end + size_of::<ImageSectionHeader>() * sections.len();
    ensure!(
        new_rows.end <= get(optional.size_of_headers),
        "the stub has no room for {} more sections",
        sections.len()
    );
    let alignment = get(optional.file_alignment);
    let mut address =
        table.iter().map(|row| get(row.virtual_address) + get(row.virtual_size)).max().unwrap_or(0);
    for (name, content) in sections {
        address = address.next_multiple_of(PAGE);
        file.resize(file.len().next_multiple_of(alignment), 0);
        let offset = file.len();
        let raw = content.len().next_multiple_of(alignment);
        rows.push(ImageSectionHeader {
            name: std::array::from_fn(|at| name.as_bytes().get(at).copied().unwrap_or(0)),
            virtual_size: field(content.len())?,
            virtual_address: field(address)?,
            size_of_raw_data: field(raw)?,
            pointer_to_raw_data: field(offset)?,
            characteristics: U32::new(LE, pe::IMAGE_SCN_MEM_READ | pe::IMAGE_SCN_CNT_INITIALIZED_DATA),
            ..ImageSectionHeader::default()
        });
        file.extend_from_slice(content);
        file.resize(offset + raw, 0);
        address += content.len();
        optional.size_of_initialized_data = field(get(optional.size_of_initialized_data) + raw)?;
    }
    optional.size_of_image = field(address.next_multiple_of(get(optional.section_alignment)))?;
    // No checksum: UEFI does not look at it.
    optional.check_sum.set(LE, 0);
    let count = u16::try_from(table.len() + rows.len()).ok().context(TOO_LARGE)?;
    headers.file_header.number_of_sections.set(LE, count);
    file[start..start + size_of_val(&headers)].copy_from_slice(bytes_of(&headers));
    file[new_rows].copy_from_slice(bytes_of_slice(&rows));
    Ok(file)
}

/// Returns the offset of the PE headers, the headers and the section table, checked against the file's length.
fn headers_of(program: &[u8]) -> Option<(usize, ImageNtHeaders64, &[ImageSectionHeader])> {
    let start = ImageDosHeader::parse(program).ok()?.nt_headers_offset();
    let mut offset = u64::from(start);
    let (headers, _) = ImageNtHeaders64::parse(program, &mut offset).ok()?;
    let table = headers.sections(program, offset).ok()?.iter().as_slice();
    let optional = &headers.optional_header;
    let good = headers.file_header.machine.get(LE) == pe::IMAGE_FILE_MACHINE_AMD64
        && get(optional.section_alignment).is_power_of_two()
        && get(optional.file_alignment).is_power_of_two()
        && get(optional.file_alignment) <= 1 << 16
        && (offset as usize + size_of_val(table)..=program.len()).contains(&get(optional.size_of_headers));
    good.then_some((start as usize, *headers, table))
}

fn get(field: U32<LE>) -> usize {
    field.get(LE) as usize
}

fn field(value: usize) -> anyhow::Result<U32<LE>> {
    Ok(U32::new(LE, u32::try_from(value).ok().context(TOO_LARGE)?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn put(bytes: &mut [u8], at: usize, value: u32) {
        bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
    }

    fn u32_at(bytes: &[u8], at: usize) -> Option<usize> {
        linux::little_endian::u32_at(bytes, at).map(|value| value as usize)
    }

    /// Makes a program with one section of 100 bytes and room for headers up to 0x400.
    fn stub() -> Vec<u8> {
        let mut file = vec![0; 0x600];
        file[..2].copy_from_slice(b"MZ");
        file[0x3c] = 0x80;
        file[0x80..0x86].copy_from_slice(b"PE\0\0\x64\x86");
        file[0x86] = 1;
        file[0x94] = 240;
        file[0x98..0x9a].copy_from_slice(&0x20b_u16.to_le_bytes());
        for (at, value) in [(32, 0x1000), (36, 0x200), (56, 0x2000), (60, 0x400)] {
            put(&mut file, 0x98 + at, value);
        }
        let row = 0x98 + 240;
        for (at, value) in [(8, 100), (12, 0x1000), (16, 0x200), (20, 0x400)] {
            put(&mut file, row + at, value);
        }
        file
    }

    #[test]
    fn sections_follow_each_other_on_disk_and_in_memory() {
        let initrd = vec![7; 5000];
        let file =
            with_sections(&stub(), &[(".cmdline", b"quiet"), (".initrd", &initrd), (".linux", b"kernel")])
                .unwrap();
        assert_eq!((file[0x86], u32_at(&file, 0x98 + 56)), (4, Some(0x6000)));
        let mut end = (0x1000 + 100, 0x600);
        for (number, (name, content)) in
            [(".cmdline", &b"quiet"[..]), (".initrd", &initrd), (".linux", b"kernel")].into_iter().enumerate()
        {
            let row = 0x98 + 240 + 40 * (number + 1);
            let [size, address, raw, offset] = [8, 12, 16, 20].map(|at| u32_at(&file, row + at).unwrap());
            assert!(file[row..row + 8].starts_with(name.as_bytes()) && size == content.len());
            assert_eq!(&file[offset..offset + size], content, "{name}");
            assert!(
                address >= end.0
                    && address.is_multiple_of(PAGE)
                    && offset >= end.1
                    && raw.is_multiple_of(0x200)
            );
            end = (address + size, offset + raw);
        }
        assert_eq!(file.len(), end.1);
        assert_eq!(file[0x400..0x600], stub()[0x400..0x600], "the stub itself is unchanged");
    }

    #[test]
    fn every_byte_after_the_headers_is_in_a_section() {
        let file = join(&part(Path::new(STUB)).unwrap(), b"kernel", b"initrd", "quiet").unwrap();
        let (_, headers, table) = headers_of(&file).unwrap();
        let sections: usize = table.iter().map(|row| get(row.size_of_raw_data)).sum();
        assert_eq!(get(headers.optional_header.size_of_headers) + sections, file.len());
        assert_eq!(get(headers.file_header.pointer_to_symbol_table), 0);
    }

    #[test]
    fn an_empty_line_is_refused() {
        assert!(
            join(&stub(), b"kernel", b"initrd", " ").unwrap_err().to_string().contains("would accept any")
        );
    }

    #[test]
    fn other_files_are_refused() {
        let many: Vec<(&str, &[u8])> = (0..30).map(|_| (".x", &b"x"[..])).collect();
        assert!(with_sections(&stub(), &many).unwrap_err().to_string().contains("no room for 30 more"));
        for end in 0..0x198 {
            assert!(with_sections(&stub()[..end], &[(".x", b"x")]).is_err(), "{end}");
        }
        assert_eq!(with_sections(b"MZ", &[]).unwrap_err().to_string(), WRONG_STUB);
        let missing = Uki {
            stub: "/none".into(),
            kernel: "/none".into(),
            initrd: "/none".into(),
            cmdline: String::new(),
        };
        assert!(missing.build().unwrap_err().to_string().contains("/none"));
    }

    #[test]
    fn a_kernel_that_understates_its_headers_is_refused() {
        let mut file = stub();
        // Sixteen directories, of which that of the signatures has the offset 0.
        put(&mut file, 0x98 + 108, 16);
        assert_eq!(only_for_kexec(&file).unwrap().len(), file.len());
        // Headers of no length would put that offset behind them.
        put(&mut file, 0x98 + 60, 0);
        assert!(only_for_kexec(&file).is_err());
    }

    proptest! {
        #[test]
        fn no_damage_panics(at in 0usize..0x200, value in any::<u32>()) {
            let mut file = stub();
            put(&mut file, at, value);
            let _ = with_sections(&file, &[(".linux", b"kernel")]);
            let _ = only_for_kexec(&file);
        }
    }
}
