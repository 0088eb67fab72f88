//! Finds out which [edition](model::version::EDITION) of the configuration a program reads.

use std::hint::black_box;

use model::version::{EDITION, FIRST_EDITION};

use crate::ipv6;

/// A path that every release of this program contains.
pub(crate) const OWN_MARK: &[u8] = b"/run/bootfabric";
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
