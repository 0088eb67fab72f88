//! Finds out whether a first stage can boot without IPv4. [`operator::ipv6`] knows that of the signed versions.

use std::path::Path;

use anyhow::Context;
use fabric::trust::Release;
use operator::ipv6::capable;
use operator::publish::Fabric;

/// The text that marks a program with IPv6. It must never change.
///
/// Each such program contains it, because [`is_in_program`] uses it.
pub static MARK: &[u8] = b"the first stage of this bootfabric has IPv6";

/// Whether the program at `path` has IPv6. It may be for another architecture, so this does not run it.
///
/// # Errors
/// If the file cannot be read.
pub fn is_in_program(path: &Path) -> anyhow::Result<bool> {
    let program =
        std::fs::read(path).with_context(|| format!("cannot read the program `{}`", path.display()))?;
    Ok(is_in(&program))
}

/// Whether the program with this content has IPv6.
pub(crate) fn is_in(program: &[u8]) -> bool {
    // Keeps the compiler from turning the text into instructions.
    memchr::memmem::find(program, std::hint::black_box(MARK)).is_some()
}

/// Whether `release` has the first stage of a version that has IPv6.
#[must_use]
pub fn is_inherited(fabric: &Fabric, release: &Release) -> bool {
    let mut others = capable(&fabric.heads).filter_map(|id| fabric.release(id).ok().flatten());
    others.any(|other| other.first_stage == release.first_stage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_program_has_the_mark_and_another_has_not() {
        assert!(is_in_program(&std::env::current_exe().unwrap()).unwrap());
        assert!(!is_in_program(Path::new("/bin/sh")).unwrap());
    }
}
