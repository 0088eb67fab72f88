//! A head with the time at which it was signed.
//!
//! The time follows the [`Head`] in the same payload, where programs that do not know it skip it. It is for people
//! only: no decision depends on a clock.

use super::error::TrustError;
use super::head::Head;
use super::signed::Statement;
use crate::codec;

/// A [`Head`] and its time. On the wire it is a head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatedHead {
    /// The head.
    pub head: Head,
    /// Seconds since 1970 by the signer's clock; `None` if the signer did not say.
    pub signed_at: Option<u64>,
    /// Changes the hash of the signed head, and nothing else.
    pub(crate) salt: u16,
}

impl DatedHead {
    /// Adds the time `signed_at` (seconds since 1970) to `head`.
    #[must_use]
    pub fn new(head: Head, signed_at: Option<u64>) -> Self {
        Self { head, signed_at, salt: 0 }
    }
}

impl Statement for DatedHead {
    const KIND: u8 = Head::KIND;
    const NAME: &'static str = Head::NAME;
    const FORMAT: u8 = Head::FORMAT;
    const MAX_PAYLOAD: usize = Head::MAX_PAYLOAD;

    fn to_payload(&self) -> Result<Vec<u8>, TrustError> {
        let more = codec::encode(Self::NAME, &(self.signed_at, self.salt));
        let more = more.map_err(|_| TrustError::Malformed { what: Self::NAME })?;
        Ok([self.head.to_payload()?, more].concat())
    }

    fn from_payload(format: u8, payload: &[u8]) -> Result<Self, TrustError> {
        let head = Head::from_payload(format, payload)?;
        let more = codec::decode_prefix::<(Head, Option<u64>, u16)>(Self::NAME, payload);
        let (signed_at, salt) = more.map_or((None, 0), |(_, signed_at, salt)| (signed_at, salt));
        Ok(Self { head, signed_at, salt })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heads::tests::operator;
    use crate::id::Hash;
    use crate::trust::{Signed, SignedHead};

    #[test]
    fn heads_with_and_without_a_time_are_read_as_each_other() {
        let ann = operator(1, 2);
        let head = Head { name: "n".repeat(192), generation: u64::MAX, target: Some(Hash::of(b"object")) };
        let dated = DatedHead { head: head.clone(), signed_at: Some(u64::MAX), salt: u16::MAX };
        let signed = Signed::sign(&ann, &dated).unwrap();
        assert_eq!(signed.verify(&ann.trust_root()).unwrap(), dated);
        assert_eq!(SignedHead::decode(signed.bytes()).unwrap().verify(&ann.trust_root()).unwrap(), head);

        let plain = SignedHead::sign(&ann, &head).unwrap();
        let read = Signed::<DatedHead>::decode(plain.bytes()).unwrap().verify(&ann.trust_root()).unwrap();
        assert_eq!(read, DatedHead::new(head, None));
    }
}
