//! File formats. A fuzzer cannot guess checksums, so the targets fill them in.

use std::io::{self, Cursor, Read, Write};
use std::ops::Range;

use fabric::id::Hash;
use linux::squashfs::{Source, Superblock, Tree};

struct Memory<'a>(&'a [u8]);

impl Source for Memory<'_> {
    fn holds(&self, _: Range<u64>) -> bool {
        true
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.get(offset as usize..).unwrap_or_default().read_exact(buffer)
    }

    fn wait(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads all tables of a squashfs. It unpacks nothing, because that would create the input's devices and links.
pub(crate) fn squashfs(bytes: &[u8]) -> Option<()> {
    let superblock = Superblock::read(&Memory(bytes)).ok()?;
    let Range { start, end } = superblock.tables();
    let tree = Tree::read(&superblock, bytes.get(start as usize..end as usize)?).ok()?;
    assert!(tree.count() > 0 && tree.content() <= tree.bytes());
    Some(())
}

/// Reads an archive, after correcting the checksum of each block that looks like a header.
pub(crate) fn tar(bytes: &[u8]) -> Option<()> {
    let mut bytes = bytes.to_vec();
    for block in bytes.as_chunks_mut::<512>().0.iter_mut().filter(|block| block[257] == b'u') {
        let mut header = tar::Header::from_byte_slice(block).clone();
        header.set_cksum();
        *block = *header.as_bytes();
    }
    image::fuzz::tar(&bytes)
}

/// Reads a backup. Each part is a member: a line with its name, then its content.
///
/// In the names and in the first member, `@N` stands for the hash of member N. The last part is appended as it is.
pub(crate) fn backup(bytes: &[u8]) -> Option<()> {
    let mut parts = crate::parts(bytes);
    let end = parts.pop()?;
    let members = parts.iter().take(10).map(|part| {
        let at = memchr::memchr(b'\n', part)?;
        Some((&part[..at], part[at + 1..].to_vec()))
    });
    let mut members = members.collect::<Option<Vec<_>>>()?;
    members[0].1 = with_hashes(&members.first()?.1, &members).into_bytes();
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in &members {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, with_hashes(name, &members), content.as_slice()).ok()?;
    }
    archive.get_mut().extend_from_slice(end);
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(&archive.into_inner().unwrap()).unwrap();
    operator::home::backup::fuzz::verify(file.path())
}

fn with_hashes(text: &[u8], members: &[(&[u8], Vec<u8>)]) -> String {
    let mut text = String::from_utf8_lossy(text).into_owned();
    for (number, (_, content)) in members.iter().enumerate() {
        let mark = format!("@{number}");
        if text.contains(&mark) {
            text = text.replace(&mark, &Hash::of(content).to_string());
        }
    }
    text
}

/// Reads a file as a kernel, a shim, an EFI program, and a first stage that begins with microcode.
pub(crate) fn kernels(bytes: &[u8]) -> Option<()> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    let kernel = image::fuzz::kernel(bytes);
    let shim = image::fuzz::shim(bytes);
    let program = image::fuzz::efi_program(file.path());
    kernel.or(shim).or(program).or(microcode(bytes))
}

fn microcode(bytes: &[u8]) -> Option<()> {
    let length = machine::microcode::skip(&mut Cursor::new(bytes)).ok()?;
    (length > 0).then_some(())
}

/// Reads the event log of a TPM.
pub(crate) fn event_log(bytes: &[u8]) -> Option<()> {
    linux::efi::event_log::option_roms(bytes).map(drop)
}

/// Reads a proposal. A fuzzer cannot find the hashes in one, so this also seals the input as the second line, or as the
/// text of a configuration.
pub(crate) fn proposal(bytes: &[u8]) -> Option<()> {
    use config::configuration::folder::Folder;
    use operator::proposal::{self, Attachment, Proposal};

    let read = |mut input: &[u8]| {
        let proposal = Proposal::read(&mut input).ok()?;
        let _ = proposal.check_age(u64::MAX);
        if let Some(Attachment::Configuration { size, hash }) = proposal.attachment {
            proposal::read_configuration(&mut input, size, hash).ok()?;
        }
        proposal::read_end(&mut input).ok()?;
        let mut again = Vec::new();
        proposal.write(&mut again).ok()?;
        assert_eq!(Proposal::read(&mut again.as_slice()).unwrap(), proposal);
        Some(())
    };
    let line = bytes.trim_ascii_end();
    let sealed = [b"bootfabric proposal 1\n", line, format!("\n{}\n", Hash::of(line)).as_bytes()].concat();
    let is_plain = |name: &str| !name.starts_with('/') && name.split('/').all(|part| part != "..");
    let secret = |name: &str| {
        assert!(is_plain(name), "the approver would fetch the secret {name:?}");
        Ok(Vec::new())
    };
    let files = Folder::of_proposal([("cluster.toml".to_owned(), bytes.to_vec())].into(), &secret);
    let has_secret = files.is_ok_and(|folder| folder.files.len() > 1);
    read(bytes).or_else(|| read(&sealed)).or(has_secret.then_some(()))
}
