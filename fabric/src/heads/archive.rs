//! Archives, which compact many obsolete heads into one signed list.
//!
//! A name is *withdrawn* by a head without a target. The withdrawal must stay known for ever, because a disk that was off for
//! years still has the earlier head. The head `archive/ID` lists hundreds of such names under one signature, each in about
//! 25 bytes. A table with an archive holds no head that the archive covers, whichever arrived first. No clock is involved.
//!
//! An entry *covers* the archived head, and every head that would have lost against it. It does not cover an image build
//! that was unknown to the archive's signer. Nobody has withdrawn such a build, so the table accepts it under that name.
//!
//! Programs without support for archives refuse an archive, because it is too long for them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::keys::GENERATIONS;
use super::{Heads, KnownHead};
use crate::codec;
use crate::id::Hash;
use crate::trust::{Basis, DatedHead, Head, History, MAX_ARCHIVE, Operator, Signed, TrustError};

/// Bytes of an archive's payload that are not for its entries.
const OVERHEAD: usize = 256;
const WHAT: &str = "archive";

/// The first bytes of the hash of a name.
type Key = [u8; 8];

fn key_of(name: &str) -> Key {
    Hash::of(name.as_bytes()).first_bits().to_be_bytes()
}

/// The beginning of an archive. Its entries follow in the order of the keys, and are decoded only when they are needed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Index {
    /// The sum of the generations.
    weight: u64,
    /// Sorted.
    keys: Vec<Key>,
}

/// What stays of a head.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Entry {
    generation: u64,
    history: History,
    note: Vec<u8>,
}

impl Entry {
    fn of(known: &KnownHead, note: Vec<u8>) -> Self {
        let generation = known.head.generation;
        let history = match known.head.kind() {
            "version" | "foreign" => known.basis.history.clone(),
            // Nothing is left for a conflict, and a stale decision must not come into force.
            _ => History::empty_since(generation + 1),
        };
        Self { generation, history, note }
    }

    fn covers(&self, known: &KnownHead) -> bool {
        known.head.generation <= self.generation && !self.history.lacks_any(&known.basis.history)
    }
}

impl Head {
    /// Whether it is an archive of other heads.
    #[must_use]
    pub fn is_archive(&self) -> bool {
        self.name.starts_with(Self::ARCHIVE)
    }

    /// Whether an archive may replace this head.
    /// Heads that need the root key are excluded, or an operator's key could undo what the root key has signed.
    #[must_use]
    pub fn can_be_archived(&self) -> bool {
        !self.needs_root() && !self.is_archive() && self.generation < GENERATIONS
    }
}

impl Heads {
    /// Signs archives of these heads, each with a note for [`Self::archived_notes`]. `now` is in seconds since 1970.
    ///
    /// # Errors
    /// [`TrustError`] if a note is too long.
    pub fn archive(
        operator: &Operator,
        heads: Vec<(&KnownHead, Vec<u8>)>,
        now: Option<u64>,
    ) -> Result<Vec<Bytes>, TrustError> {
        let mut signed = Vec::new();
        let mut entries = Vec::new();
        let mut bytes = OVERHEAD;
        for (known, note) in heads.into_iter().filter(|(known, _)| known.head.can_be_archived()) {
            let entry = (key_of(&known.head.name), Entry::of(known, note));
            let length = encode(&entry)?.len();
            if bytes + length > MAX_ARCHIVE {
                signed.push(sign(operator, std::mem::take(&mut entries), now)?);
                bytes = OVERHEAD;
            }
            bytes += length;
            entries.push(entry);
        }
        if !entries.is_empty() {
            signed.push(sign(operator, entries, now)?);
        }
        Ok(signed)
    }

    /// Whether an archive has taken the place of the last head with this name.
    #[must_use]
    pub fn is_archived(&self, name: &str) -> bool {
        self.get(name).is_none() && self.archived_generation(name) > 0
    }

    /// Whether the name has had a target, and has none now.
    #[must_use]
    pub fn is_withdrawn(&self, name: &str) -> bool {
        self.get(name).is_some_and(|known| known.head.target.is_none()) || self.is_archived(name)
    }

    /// Returns the notes in all archives. This decodes every archive.
    pub fn archived_notes(&self) -> impl Iterator<Item = Vec<u8>> {
        let entries = self.archives.keys().flat_map(|archive| self.entries_of(archive));
        entries.map(|entry| entry.note).filter(|note| !note.is_empty())
    }

    /// Returns the highest generation that an archive has of this name, or 0.
    pub(super) fn archived_generation(&self, name: &str) -> u64 {
        self.entries_for(name).map(|entry| entry.generation).max().unwrap_or(0)
    }

    /// Returns what the archived heads have added to the epoch.
    pub(super) fn archived_weight(&self) -> u64 {
        self.archives.values().fold(0, |sum, index| sum.saturating_add(index.weight))
    }

    pub(super) fn is_covered(&self, known: &KnownHead) -> bool {
        known.head.can_be_archived() && self.entries_for(&known.head.name).any(|entry| entry.covers(known))
    }

    /// Removes the heads that the archive with this name covers, and refuses them from now on.
    pub(super) fn apply_archive(&mut self, archive: &str) {
        let Some(index) = self.decode::<Index>(archive) else { return };
        let is_listed = |known: &&KnownHead| {
            known.head.can_be_archived() && index.keys.binary_search(&key_of(&known.head.name)).is_ok()
        };
        let names: Vec<String> =
            self.below("").filter(is_listed).map(|known| known.head.name.clone()).collect();
        self.archives.insert(archive.to_owned(), index.into());
        for name in names {
            if self.get(&name).is_some_and(|known| self.is_covered(known)) {
                self.remove(&name);
            }
            for lost in self.lost.remove(&name).unwrap_or_default() {
                // Fails if the lost head is covered too, or loses again.
                let _ = self.merge(&lost.bytes);
            }
        }
    }

    fn entries_for(&self, name: &str) -> impl Iterator<Item = Entry> {
        let key = key_of(name);
        let entries = self.archives.iter().filter_map(move |(archive, index)| {
            let number = index.keys.binary_search(&key).ok()?;
            self.entries_of(archive).into_iter().nth(number)
        });
        entries.filter(|entry| entry.generation < GENERATIONS)
    }

    fn entries_of(&self, archive: &str) -> Vec<Entry> {
        self.decode::<(Index, Vec<Entry>)>(archive).map_or_default(|(_, entries)| entries)
    }

    /// Decodes the beginning of an archive.
    fn decode<T: for<'a> Deserialize<'a>>(&self, archive: &str) -> Option<T> {
        codec::decode_prefix(WHAT, &self.get(archive)?.statement::<DatedHead>()?.later).ok()
    }
}

fn sign(operator: &Operator, mut entries: Vec<(Key, Entry)>, now: Option<u64>) -> Result<Bytes, TrustError> {
    entries.sort_by_key(|(key, _)| *key);
    let (keys, entries): (Vec<Key>, Vec<Entry>) = entries.into_iter().unzip();
    let weight = entries.iter().map(|entry| entry.generation).sum();
    let body = encode(&(Index { weight, keys }, entries))?;
    let head = Head { name: format!("{}{}", Head::ARCHIVE, Hash::of(&body)), generation: 1, target: None };
    let mut archive = DatedHead::new(head, now);
    archive.basis = Some(Basis::default());
    archive.later = body;
    Ok(Signed::sign(operator, &archive)?.bytes().clone())
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>, TrustError> {
    codec::encode(WHAT, value).map_err(|_| TrustError::Malformed { what: WHAT })
}

#[cfg(test)]
mod tests;
