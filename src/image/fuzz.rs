//! Entry points for `tests/fuzz`. The program does not call them.

pub use crate::foreign::fuzz::{efi_program, foreign_arguments, foreign_script};
use crate::kernel::{arm64, bzimage};
use crate::shim::trust;
use crate::tar::{Member, TarReader, attribute, attributes};
use crate::uki;

/// Largest member to copy (bytes): a sparse file of one block can expand to gigabytes.
const MAX_COPIED: u64 = 1 << 16;

/// Reads an archive. Each member must stay inside the root, have its size, and survive a round trip.
pub fn tar(bytes: &[u8]) -> Option<()> {
    let mut reader = TarReader::new(bytes);
    while let Some(member) = reader.next().ok()? {
        assert!(!member.path.starts_with(b"/"));
        assert!(member.path.split(|&byte| byte == b'/').all(|part| part != b".."));
        let essence = |member: &Member| {
            (member.path.clone(), member.kind, member.size, member.mode, member.mtime, member.uid, member.gid)
        };
        let again = TarReader::new(member.header().as_slice()).next().ok().flatten();
        // The slash behind a directory can make the longest name too long.
        if member.path.len() < 4096 {
            assert_eq!(again.as_ref().map(essence), Some(essence(&member)));
        }
        for (name, value) in attributes(&member.records) {
            assert_eq!(attributes(&attribute(&name, &value)).get(&name), Some(&value));
        }
        if member.size <= MAX_COPIED {
            let mut content = reader.head(4).ok()?;
            reader.copy(&mut content).ok()?;
            assert_eq!(content.len() as u64, member.size);
        }
    }
    Some(())
}

/// Uses a PE file as a kernel and as a stub. Both results must be PE files again.
pub fn pe(bytes: &[u8]) -> Option<()> {
    let kernel = uki::only_for_kexec(bytes).ok()?;
    assert!(uki::only_for_kexec(&kernel).is_ok());
    let image = uki::join(bytes, b"kernel", b"initrd", "quiet").ok()?;
    assert!(uki::only_for_kexec(&image).is_ok());
    Some(())
}

/// Reads a kernel for x86-64 or arm64, without unpacking it. Its version must be usable as the name of a directory.
pub fn kernel(bytes: &[u8]) -> Option<()> {
    let kernel = arm64::in_stub(bytes).unwrap_or(bytes);
    let _ = bzimage::length(kernel);
    let _ = bzimage::max_line(kernel);
    let _ = arm64::length(kernel);
    let _ = arm64::page_size(kernel);
    let version = bzimage::version(kernel).or_else(|_| arm64::version(kernel)).ok()?;
    assert!(!version.is_empty() && !version.starts_with('.') && !version.contains('/'), "{version:?}");
    Some(())
}

/// Reads the signer, the revocations and the certificates of a shim.
pub fn shim(bytes: &[u8]) -> Option<()> {
    let _ = trust::names_microsoft(bytes);
    let _ = trust::has_revoked(bytes, bytes);
    let certificates = trust::certificates(bytes)?;
    assert!(certificates.concat().len() <= bytes.len());
    Some(())
}
