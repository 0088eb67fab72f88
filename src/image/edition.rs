//! Finds out which [edition](model::version::EDITION) of the configuration the program of a version reads.

use std::hint::black_box;
use std::path::Path;

use fabric::store::Store;
use fabric::trust::Release;
use model::version::{EDITION, FIRST_EDITION};

use crate::first_stage::{read_file, read_whole_program};
use crate::inputs::OWN_MARK;
use crate::ipv6;
use crate::stored::Stored;

/// The file of a first stage that has the result of [`of_program`]. It saves unpacking the program.
pub(crate) const FILE: &str = "etc/bootfabric/edition";

/// Texts that programs contain from an edition on, the latest first. Rows never change, and each new edition adds one.
static MARKS: [(u32, &[u8]); 2] =
    [(17, b"nodes use it only after a takeover"), (model::families::FIRST_EDITION, ipv6::MARK)];

/// Returns the edition that the program with this content reads at least.
pub(crate) fn of_program(program: &[u8]) -> u32 {
    // Another program reads no configuration, so no edition is too late for it.
    if memchr::memmem::find(program, OWN_MARK).is_none() {
        return EDITION;
    }
    // `black_box` keeps the texts in this program.
    let found = black_box(&MARKS).iter().find(|(_, mark)| memchr::memmem::find(program, mark).is_some());
    found.map_or(FIRST_EDITION, |(edition, _)| *edition)
}

/// Returns the edition that the program of `release` reads at least; `None` if `store` has no readable first stage of it.
#[must_use]
pub fn of_release(store: &Store, release: &Release) -> Option<u32> {
    of_first_stage(&Stored::find(store, release.first_stage)?.path).ok()
}

fn of_first_stage(path: &Path) -> anyhow::Result<u32> {
    match read_file(path, FILE)? {
        Some(text) => Ok(std::str::from_utf8(&text)?.trim().parse()?),
        None => Ok(of_program(&read_whole_program(path)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_program_has_the_mark_of_its_edition() {
        assert_eq!(of_program(&std::fs::read(std::env::current_exe().unwrap()).unwrap()), EDITION);
        assert_eq!(of_program(&[OWN_MARK, ipv6::MARK].concat()), 14);
        assert_eq!(of_program(OWN_MARK), FIRST_EDITION);
        assert_eq!(of_program(b"any other program"), EDITION);
    }
}
