//! Knows which versions have a first stage that can boot without IPv4.
//!
//! The head of such a version has a note. Every store has the heads, even without releases and blobs, and programs that
//! do not know the note ignore it. A version without the note counts as too old.

use fabric::heads::Heads;
use fabric::id::ObjectId;
use model::builds;

/// The note in the head of a version whose first stage can boot without IPv4.
pub const IPV6_NOTE: &str = "ipv6";

/// Returns the releases whose first stage has IPv6.
pub fn capable(heads: &Heads) -> impl Iterator<Item = ObjectId> {
    builds::below(heads, "version/")
        .filter(|(known, ..)| known.note == IPV6_NOTE)
        .map(|(_, release, _)| release)
}
