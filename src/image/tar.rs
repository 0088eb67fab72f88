//! The tar format, as far as passing a root on to `mksquashfs` needs it. Touches no files.
//!
//! | module | owns |
//! |---|---|
//! | `member` | a member's attributes, and the header that says them |
//! | `reader` | going through an archive, and refusing what does not belong into a root |
//! | `pax` | extended headers |
//! | `sparse` | files that are stored without their holes |
//!
//! Formats: POSIX.1-1988 (ustar), POSIX.1-2001 (pax), and GNU's long names and sparse files. The crate `tar` 0.4 splits
//! extended headers at line breaks instead of by their lengths: behind an attribute with a line break in its value it
//! loses owner and size, so a file of user 100000 becomes root's.

mod member;
mod pax;
mod reader;
mod sparse;

pub(super) use member::{END, Kind, Member, attribute, padding};
pub(super) use reader::{TarError, TarReader, inside};

/// Everything in a tar comes in blocks of this many bytes.
const BLOCK: usize = 512;
