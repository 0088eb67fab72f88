//! A head with the time at which it was signed, and with what it replaces.
//!
//! These fields follow the [`Head`] in the same payload, where programs that do not know them skip them. The time is for
//! people only: no decision depends on a clock.
//!
//! A *copy* is a head that the root key signs again in place of the original.

use serde::{Deserialize, Serialize};

use super::error::TrustError;
use super::head::Head;
use super::history::{ChangeId, History};
use super::signed::{Signed, Statement};
use crate::codec;
use crate::id::{Hash, ObjectId};

/// Most builds that a head names. The rest of its payload is for its history.
const MAX_BUILDS: usize = 20;
/// Bytes by which the salt of a copy can be longer than that of its original.
const SALT_ROOM: usize = 2;
/// Longest payload of an archive (bytes). It fits into one message between nodes of all releases.
pub(crate) const MAX_ARCHIVE: usize = 32 << 10;

/// A [`Head`] with further fields. On the wire it is a head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatedHead {
    /// The head.
    pub head: Head,
    /// Seconds since 1970 by the signer's clock; `None` if the signer did not say.
    pub signed_at: Option<u64>,
    /// Changes only the hash of the signed head. A copy varies it to get the higher hash, which wins within one generation.
    pub(crate) salt: u16,
    /// A text for people, such as the reason of a mark.
    pub note: String,
    /// What its signer knew; `None` if the signer did not say.
    pub basis: Option<Basis>,
    /// The content of an archive, or the fields of later versions. A copy must keep them.
    pub(crate) later: Vec<u8>,
}

/// What the signer of a head knew.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Basis {
    /// The command that made the decision.
    pub change: ChangeId,
    /// The decisions that the head replaces.
    pub history: History,
    /// The builds that the signer meant by the versions in its target.
    pub builds: Vec<Build>,
    /// For a version, the generation of its release, because not every node has the release. For a log entry, its position.
    /// For a membership that was signed again, its first generation.
    pub number: u64,
}

/// Records which release a version's name meant to the signer. Two operators may each have built their own `base@2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Build {
    /// The first bytes of the hash of the version's head name.
    version: [u8; 3],
    /// The first bytes of the release's id.
    pub release: [u8; 4],
}

impl Build {
    /// Says that the head called `version` stands for `release`.
    #[must_use]
    pub fn new(version: &str, release: ObjectId) -> Self {
        let [a, b, c, ..] = *Hash::of(version.as_bytes()).as_bytes();
        let [d, e, f, g, ..] = *release.0.as_bytes();
        Self { version: [a, b, c], release: [d, e, f, g] }
    }

    /// Whether it is about the head called `version`.
    #[must_use]
    pub fn is_for(self, version: &str) -> bool {
        Hash::of(version.as_bytes()).as_bytes().starts_with(&self.version)
    }

    /// Whether it names `release`.
    #[must_use]
    pub fn is(self, release: ObjectId) -> bool {
        release.0.as_bytes().starts_with(&self.release)
    }
}

impl DatedHead {
    /// Adds the time `signed_at` (seconds since 1970) to `head`.
    #[must_use]
    pub fn new(head: Head, signed_at: Option<u64>) -> Self {
        Self { head, signed_at, salt: 0, note: String::new(), basis: None, later: Vec::new() }
    }

    /// Reads a head without verifying it: one that this process has signed, or has verified before.
    ///
    /// # Errors
    /// [`TrustError`] if `signed` is no head.
    pub fn read(signed: &[u8]) -> Result<Self, TrustError> {
        Signed::<Self>::decode(signed)?.unverified()
    }

    /// Returns its longest payload (bytes).
    fn room(&self) -> usize {
        if self.head.is_archive() { MAX_ARCHIVE } else { Head::MAX_PAYLOAD }
    }

    fn check_length(&self, payload: &[u8]) -> Result<(), TrustError> {
        if payload.len() > self.room() {
            return Err(TrustError::TooLong { what: Self::NAME, len: payload.len(), max: self.room() });
        }
        Ok(())
    }

    /// Whether a copy with any salt could be signed.
    pub(crate) fn fits(&self) -> bool {
        self.to_payload().is_ok_and(|payload| payload.len() + SALT_ROOM <= self.room())
    }

    /// Leaves out the oldest decisions, and then the last builds, until the head can be signed.
    pub fn shorten(&mut self) {
        if let Some(basis) = &mut self.basis {
            basis.builds.truncate(MAX_BUILDS);
        }
        while !self.fits() {
            let Some(basis) = &mut self.basis else { return };
            if !basis.history.forget_oldest() && basis.builds.pop().is_none() {
                return;
            }
        }
    }
}

impl Statement for DatedHead {
    const KIND: u8 = Head::KIND;
    const NAME: &'static str = Head::NAME;
    const FORMAT: u8 = Head::FORMAT;
    const MAX_PAYLOAD: usize = MAX_ARCHIVE;

    fn to_payload(&self) -> Result<Vec<u8>, TrustError> {
        let Self { signed_at, salt, note, .. } = self;
        let more = match &self.basis {
            Some(basis) => codec::encode(Self::NAME, &(signed_at, salt, note, basis)),
            None if note.is_empty() => codec::encode(Self::NAME, &(signed_at, salt)),
            None => codec::encode(Self::NAME, &(signed_at, salt, note)),
        };
        let more = more.map_err(|_| TrustError::Malformed { what: Self::NAME })?;
        let payload = [self.head.to_payload()?, more, self.later.clone()].concat();
        self.check_length(&payload)?;
        Ok(payload)
    }

    fn from_payload(format: u8, payload: &[u8]) -> Result<Self, TrustError> {
        let mut dated = Self::new(Head::from_payload(format, payload)?, None);
        dated.check_length(payload)?;
        let Ok(((_, signed_at, salt), rest)) = postcard::take_from_bytes::<(Head, _, _)>(payload) else {
            return Ok(dated);
        };
        dated.signed_at = signed_at;
        dated.salt = salt;
        let Ok((note, rest)) = postcard::take_from_bytes(rest) else { return Ok(dated) };
        dated.note = note;
        if let Ok((basis, rest)) = postcard::take_from_bytes::<Basis>(rest)
            && basis.history.fits(&dated.head)
        {
            dated.basis = Some(basis);
            dated.later = rest.to_vec();
        }
        Ok(dated)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heads::tests::operator;
    use crate::trust::SignedHead;

    #[test]
    fn heads_with_and_without_a_time_are_read_as_each_other() {
        let ann = operator(1, 2);
        let head = Head { name: "n".repeat(192), generation: u64::MAX, target: Some(Hash::of(b"object")) };
        let dated = DatedHead { salt: u16::MAX, ..DatedHead::new(head.clone(), Some(u64::MAX)) };
        let signed = Signed::sign(&ann, &dated).unwrap();
        assert_eq!(signed.verify(&ann.trust_root()).unwrap(), dated);
        assert_eq!(SignedHead::decode(signed.bytes()).unwrap().verify(&ann.trust_root()).unwrap(), head);

        let plain = SignedHead::sign(&ann, &head).unwrap();
        let read = Signed::<DatedHead>::decode(plain.bytes()).unwrap().verify(&ann.trust_root()).unwrap();
        assert_eq!(read, DatedHead::new(head, None));
    }

    #[test]
    fn a_long_history_is_cut_to_fit_beside_any_name() {
        let ann = operator(1, 2);
        for (name, note) in [(6, 0), (68, 160), (192, 0)] {
            let head = |generation| Head { name: "n".repeat(name), generation, target: Some(Hash::of(b"a")) };
            let mut basis = Basis::default();
            (1..=100).for_each(|number| basis.history.add(&head(number << 20), basis.change));
            basis.builds = vec![Build::new("version", ObjectId(Hash::of(b"release"))); 30];
            let mut dated = DatedHead::new(head(100 << 20), Some(1 << 33));
            dated.note = "x".repeat(note);
            dated.basis = Some(basis);
            dated.shorten();
            dated.salt = u16::MAX;
            let signed = Signed::sign(&ann, &dated).unwrap();
            assert_eq!(DatedHead::read(signed.bytes()).unwrap(), dated);
            assert!(dated.basis.unwrap().history.is_decided_by(&dated.head));
        }
    }
}
