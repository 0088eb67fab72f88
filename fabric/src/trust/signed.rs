//! The envelope of every signed statement.
//!
//! Encoding: magic `BFSIGNED` (8 bytes), kind (1), format of the payload (1), length of the grant (1), the [`Grant`],
//! payload, the operator's signature (64) over a domain string, the kind's name and all bytes before it. The signature
//! covers the grant (the root key's certificate for the operator key) and thus the trust root, so a statement cannot be
//! reused for another fabric, operator or kind.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;

use super::error::TrustError;
use super::grant::{Grant, MAX_GRANT, Operator};
use super::key::{OperatorId, SIGNATURE, TrustRoot};
use crate::id::{Hash, ObjectId};

const MAGIC: &[u8; 8] = b"BFSIGNED";
const DOMAIN: &[u8] = b"bootfabric statement 1\0";

/// Magic, kind, format and the length of the grant.
const HEAD: usize = 8 + 3;
/// Offset of the payload's format.
const FORMAT_AT: usize = 8 + 1;

/// Something that an operator signs.
pub trait Statement: Sized {
    /// The kind's number on the wire, which is never reused.
    const KIND: u8;
    /// The kind's name, in signatures and errors.
    const NAME: &'static str;
    /// The newest format of the payload. This program reads all formats from 1 up to it.
    const FORMAT: u8;
    /// The longest payload (bytes).
    const MAX_PAYLOAD: usize;

    /// Returns the format to encode this statement in: the oldest possible one, so that older programs can read it.
    fn format(&self) -> u8 {
        Self::FORMAT
    }

    /// Encodes a statement in its [`format`](Self::format).
    ///
    /// The payload of a new kind or format begins with the list of blobs that it names; see
    /// [`references`](super::references()).
    ///
    /// # Errors
    /// [`TrustError::Invalid`] if it is not valid: nothing is signed that a node would refuse.
    fn to_payload(&self) -> Result<Vec<u8>, TrustError>;

    /// Decodes and checks a statement whose signature is valid; `format` is 1 to [`FORMAT`](Self::FORMAT).
    ///
    /// # Errors
    /// [`TrustError::Malformed`] or [`TrustError::Invalid`].
    fn from_payload(format: u8, payload: &[u8]) -> Result<Self, TrustError>;
}

/// A signed statement as it was received; [`verify`](Self::verify) returns its content.
pub struct Signed<S> {
    bytes: Bytes,
    grant: Grant,
    statement: PhantomData<fn() -> S>,
}

/// A verified statement with its signer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified<S> {
    /// The statement.
    pub statement: S,
    /// The key that signed it.
    pub operator: OperatorId,
    /// The operator's name in the grant.
    pub operator_name: String,
}

impl<S: Statement> Signed<S> {
    /// The longest envelope (bytes).
    pub const MAX_BYTES: usize = HEAD + MAX_GRANT + S::MAX_PAYLOAD + SIGNATURE;

    /// Signs `statement` as `operator`.
    ///
    /// # Errors
    /// [`TrustError::Invalid`] or [`TrustError::TooLong`] if the statement would be refused by nodes.
    pub fn sign(operator: &Operator, statement: &S) -> Result<Self, TrustError> {
        let payload = statement.to_payload()?;
        if payload.len() > S::MAX_PAYLOAD {
            return Err(TrustError::TooLong { what: S::NAME, len: payload.len(), max: S::MAX_PAYLOAD });
        }
        let grant = operator.grant().clone();
        let grant_len =
            u8::try_from(grant.bytes().len()).map_err(|_| TrustError::Malformed { what: "grant" })?;
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&[S::KIND, statement.format(), grant_len]);
        bytes.extend_from_slice(grant.bytes());
        bytes.extend_from_slice(&payload);
        let signature = operator.key().sign(&message::<S>(&bytes));
        bytes.extend_from_slice(&signature);
        Ok(Self { bytes: bytes.into(), grant, statement: PhantomData })
    }

    /// Decodes the envelope without verifying it.
    ///
    /// # Errors
    /// [`TrustError`] if `bytes` are not an envelope of this kind and a known format.
    pub fn decode(bytes: &[u8]) -> Result<Self, TrustError> {
        let malformed = TrustError::Malformed { what: S::NAME };
        if bytes.len() > Self::MAX_BYTES {
            return Err(TrustError::TooLong { what: S::NAME, len: bytes.len(), max: Self::MAX_BYTES });
        }
        let Some(rest) = bytes.strip_prefix(MAGIC) else { return Err(malformed) };
        let Some((&[kind, format, grant_len], rest)) = rest.split_first_chunk::<3>() else {
            return Err(malformed);
        };
        if kind != S::KIND {
            return Err(TrustError::Kind { what: S::NAME, kind });
        }
        if !(1..=S::FORMAT).contains(&format) {
            return Err(TrustError::Format { what: S::NAME, format, known: S::FORMAT });
        }
        match rest.split_at_checked(grant_len.into()) {
            Some((grant, rest)) if rest.len() >= SIGNATURE => Ok(Self {
                grant: Grant::decode(grant)?,
                bytes: Bytes::copy_from_slice(bytes),
                statement: PhantomData,
            }),
            _ => Err(malformed),
        }
    }

    /// Returns the statement if `root` granted the operator key and that key signed these bytes.
    ///
    /// # Errors
    /// [`TrustError`] if a signature is wrong or the content is not valid.
    pub fn verify(&self, root: &TrustRoot) -> Result<S, TrustError> {
        self.verify_signer(root).map(|verified| verified.statement)
    }

    /// Like [`verify`](Self::verify), and also returns the signer.
    ///
    /// # Errors
    /// [`TrustError`] if a signature is wrong or the content is not valid.
    pub fn verify_signer(&self, root: &TrustRoot) -> Result<Verified<S>, TrustError> {
        self.verify_cached(root, &mut None)
    }

    /// Like [`verify_signer`](Self::verify_signer), but skips verifying the grant if it equals `known`.
    /// `known` caches the last valid grant, and must always be used with the same `root`.
    pub(crate) fn verify_cached(
        &self,
        root: &TrustRoot,
        known: &mut Option<Grant>,
    ) -> Result<Verified<S>, TrustError> {
        if known.as_ref() != Some(&self.grant) {
            self.grant.verify(root, S::NAME)?;
            *known = Some(self.grant.clone());
        }
        let (body, signature) = self.split()?;
        let operator = self.grant.operator();
        if !operator.verifies(&message::<S>(body), signature) {
            return Err(TrustError::BadSignature { what: S::NAME });
        }
        let statement = self.unverified()?;
        Ok(Verified { statement, operator, operator_name: self.grant.name().to_owned() })
    }

    /// Returns the statement without verifying it: for objects that were verified when they arrived, and to find out
    /// cheaply whether verifying is worth it.
    pub(crate) fn unverified(&self) -> Result<S, TrustError> {
        let (body, _) = self.split()?;
        let format = body.get(FORMAT_AT).copied().unwrap_or_default();
        let payload = body.get(HEAD + self.grant.bytes().len()..).unwrap_or_default();
        S::from_payload(format, payload)
    }

    fn split(&self) -> Result<(&[u8], &[u8; SIGNATURE]), TrustError> {
        self.bytes.split_last_chunk::<SIGNATURE>().ok_or(TrustError::Malformed { what: S::NAME })
    }

    /// Returns the grant in the envelope, which is not verified.
    pub(crate) fn grant(&self) -> &Grant {
        &self.grant
    }

    /// Returns the fabric that the envelope names. Only [`verify`](Self::verify) shows whether that is true.
    #[must_use]
    pub fn claimed_root(&self) -> TrustRoot {
        self.grant.root()
    }

    /// Returns the envelope exactly as it was signed.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the envelope's id as an object.
    #[must_use]
    pub fn object_id(&self) -> ObjectId {
        ObjectId(Hash::of(&self.bytes))
    }
}

/// Returns kind, format and payload of the envelope `bytes`, whatever its kind; the signature follows the payload.
/// `None` if `bytes` are not an envelope.
pub(super) fn parts(bytes: &[u8]) -> Option<(u8, u8, &[u8])> {
    let (&[kind, format, grant_len], rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk::<3>()?;
    Some((kind, format, rest.get(grant_len.into()..)?))
}

/// Returns the bytes that the operator signs.
fn message<S: Statement>(body: &[u8]) -> Vec<u8> {
    [DOMAIN, S::NAME.as_bytes(), b"\0", body].concat()
}

impl<S> Clone for Signed<S> {
    fn clone(&self) -> Self {
        Self { bytes: self.bytes.clone(), grant: self.grant.clone(), statement: PhantomData }
    }
}

impl<S: Statement> fmt::Debug for Signed<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Signed {}({:?}, {:?})", S::NAME, self.object_id(), self.grant)
    }
}
