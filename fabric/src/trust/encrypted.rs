//! Content that only some nodes and operators can read.
//!
//! A random key encrypts the content with ChaCha20-Poly1305. Each reader gets that key in a sealed box of libsodium's
//! kind, for the X25519 form of their Ed25519 key. The encrypted content does not say who wrote it: put the
//! encrypted content into a signed statement.

use std::collections::{BTreeMap, BTreeSet};

use crypto_box::aead::OsRng;
use crypto_box::{PublicKey, SecretKey};
use ed25519_dalek::{SigningKey, VerifyingKey};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use super::{Operator, TrustError};
use crate::codec;
use crate::swarm::NodeKey;

/// The first bytes of the encoded form.
const MAGIC: &[u8] = b"bootfabric encrypted 1\n";
/// What error messages call encrypted content.
const WHAT: &str = "encrypted file";
/// Each key encrypts one message, so the nonce can be fixed.
const NONCE: [u8; 12] = [0; 12];

/// Encrypted content. Each reader adds 113 bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encrypted {
    /// The sealed key of the content, by the public Ed25519 key of each reader.
    keys: BTreeMap<[u8; 32], Vec<u8>>,
    content: Vec<u8>,
}

fn cipher(key: &[u8]) -> Option<LessSafeKey> {
    UnboundKey::new(&CHACHA20_POLY1305, key).ok().map(LessSafeKey::new)
}

impl Encrypted {
    /// Encrypts `content` for the owners of these public Ed25519 keys.
    ///
    /// # Errors
    /// [`TrustError::Invalid`] if a key is not valid, [`TrustError::Random`] if the system returns no random bytes.
    pub fn new(content: &[u8], readers: &BTreeSet<[u8; 32]>) -> Result<Self, TrustError> {
        let invalid = |why: &str| TrustError::Invalid { what: WHAT, why: why.to_owned() };
        let mut key = [0; 32];
        let mut content = content.to_vec();
        getrandom::fill(&mut key).map_err(TrustError::Random)?;
        let nonce = Nonce::assume_unique_for_key(NONCE);
        cipher(&key)
            .and_then(|cipher| cipher.seal_in_place_append_tag(nonce, Aad::from(MAGIC), &mut content).ok())
            .ok_or_else(|| invalid("it is too long"))?;
        let seal = |reader: &[u8; 32]| {
            // Everybody could open a box for a weak key.
            let public = VerifyingKey::from_bytes(reader).ok().filter(|public| !public.is_weak())?;
            let sealed = PublicKey::from(public.to_montgomery().to_bytes()).seal(&mut OsRng, &key).ok()?;
            Some((*reader, sealed))
        };
        let keys = readers.iter().map(seal).collect::<Option<_>>();
        Ok(Self { keys: keys.ok_or_else(|| invalid("a reader has no valid key"))?, content })
    }

    /// Encodes it.
    ///
    /// # Errors
    /// [`TrustError::Invalid`] if it is too long.
    pub fn encode(&self) -> Result<Vec<u8>, TrustError> {
        let encoded = codec::encode(WHAT, self);
        Ok([MAGIC, &encoded.map_err(|error| TrustError::Invalid { what: WHAT, why: error.to_string() })?]
            .concat())
    }

    /// Whether `bytes` begin like encrypted content. They may still be damaged.
    #[must_use]
    pub fn is_marked(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC)
    }

    /// Decodes it; `None` if the bytes are something else.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode_prefix(WHAT, bytes.strip_prefix(MAGIC)?).ok()
    }

    /// Returns the public keys of its readers.
    #[must_use]
    pub fn readers(&self) -> BTreeSet<[u8; 32]> {
        self.keys.keys().copied().collect()
    }

    /// Returns the content, if this node is a reader.
    #[must_use]
    pub fn open_as_node(&self, key: &NodeKey) -> Option<Vec<u8>> {
        self.open(&key.to_bytes())
    }

    /// Returns the content, if this operator is a reader.
    #[must_use]
    pub fn open_as_operator(&self, operator: &Operator) -> Option<Vec<u8>> {
        self.open(operator.key().seed())
    }

    fn open(&self, seed: &[u8; 32]) -> Option<Vec<u8>> {
        let own = SigningKey::from_bytes(seed);
        let sealed = self.keys.get(own.verifying_key().as_bytes())?;
        let key = SecretKey::from(own.to_scalar_bytes()).unseal(sealed).ok()?;
        let nonce = Nonce::assume_unique_for_key(NONCE);
        let mut content = self.content.clone();
        Some(cipher(&key)?.open_in_place(nonce, Aad::from(MAGIC), &mut content).ok()?.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_readers_open_it() {
        let [first, second, other] = [(); 3].map(|()| NodeKey::generate());
        let [first_key, second_key, other_key] =
            [&first, &second, &other].map(|key| *key.public().as_bytes());
        let bytes = Encrypted::new(b"a keytab", &[first_key, second_key].into()).unwrap().encode().unwrap();
        assert!(memchr::memmem::find(&bytes, b"keytab").is_none());
        let mut encrypted = Encrypted::decode(&bytes).unwrap();
        for reader in [&first, &second] {
            assert_eq!(encrypted.open_as_node(reader).unwrap(), b"a keytab");
        }
        encrypted.keys.insert(other_key, encrypted.keys[&first_key].clone());
        assert_eq!(encrypted.open_as_node(&other), None);
        encrypted.content[0] ^= 1;
        assert_eq!(encrypted.open_as_node(&first), None);
        assert_eq!(Encrypted::decode(&bytes[..bytes.len() - 1]), None);
    }

    #[test]
    fn a_weak_key_is_refused() {
        let mut neutral = [0; 32];
        neutral[0] = 1;
        assert!(Encrypted::new(b"a keytab", &[neutral].into()).is_err());
    }
}
