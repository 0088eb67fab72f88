//! The request with which a listed machine claims its key, and the answer.
//!
//! Both travel over plain HTTP. The request has the machine's MAC address, a fresh X25519 key, and an HMAC of both under
//! its UUID. The answer has another X25519 key, and the node key encrypted with the shared secret. So a listener learns
//! neither the UUID nor the key, and gains nothing by a replay. The answer also has the operator's signature over the
//! key's membership, so an attacker cannot plant a key of their own. A former member can plant a key that was withdrawn from
//! a listed machine: `member admit` refuses such keys. "The list" means the machines that the configuration lists with a UUID.

use anyhow::{Context, anyhow, ensure};
use fabric::heads::Heads;
use fabric::swarm::NodeKey;
use fabric::trust::TrustRoot;
use linux::mac::Mac;

use crate::text::Printable;
pub use pxe::dhcp::config::MachineId;
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::hmac;
use ring::rand::SystemRandom;
use serde::{Deserialize, Serialize};

use super::{LISTED, MAX_PROBLEM, ROUTE};

/// The route of a claim, below [`ROUTE`].
const CLAIM: &str = "claim/";
/// Prefixes that separate the two HMACs keyed by the UUID: the claim's proof, and the pad that encrypts the node key.
const PROOF: &[u8] = b"bootfabric claim 1";
const PAD: &[u8] = b"bootfabric sealed key 1";

/// A node's answer to a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer<K> {
    /// The fabric does not admit by its list.
    NoList,
    /// The list does not admit the machine, for this reason.
    Refused(String),
    /// The machine with this name counts as running. That ends some seconds after a power cut.
    Online(String),
    /// The machine's key.
    Key(K),
}

/// A node key that only the claimant can read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedKey {
    public: Vec<u8>,
    key: Vec<u8>,
    /// The signed head that makes the key a member.
    membership: Vec<u8>,
}

/// A claim as a node receives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The MAC address that the machine reports.
    pub mac: Mac,
    public: Vec<u8>,
    proof: Vec<u8>,
}

/// The machine's side of one claim.
#[derive(Debug)]
pub struct Claimant {
    trust_root: TrustRoot,
    uuid: hmac::Key,
    private: EphemeralPrivateKey,
    claim: Claim,
}

/// Derives an HMAC key from the trust root and a machine's UUID. Both byte orders of the UUID give the same key.
pub(super) fn uuid_key(trust_root: &TrustRoot, uuid: MachineId) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &[&trust_root.as_bytes()[..], &uuid.min(uuid.swapped()).0].concat())
}

fn key_pair() -> anyhow::Result<(EphemeralPrivateKey, Vec<u8>)> {
    let pair = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new())
        .and_then(|private| private.compute_public_key().map(|public| (private, public.as_ref().to_vec())));
    pair.map_err(|_| anyhow!("cannot get random bytes"))
}

/// Encrypts or decrypts a node key. Each key pair is used once, so the pad is too.
fn crypt(uuid: &hmac::Key, own: EphemeralPrivateKey, other: &[u8], key: &[u8]) -> anyhow::Result<Vec<u8>> {
    let pad = |shared: &[u8]| hmac::sign(uuid, &[PAD, shared].concat());
    let pad = agree_ephemeral(own, &UnparsedPublicKey::new(&X25519, other), pad);
    let pad = pad.map_err(|_| anyhow!("the other side sent no X25519 key"))?;
    Ok(key.iter().zip(pad.as_ref()).map(|(key, pad)| key ^ pad).collect())
}

impl Claim {
    /// Parses the part of a route after [`ROUTE`].
    pub fn parse(route: &str) -> Option<Self> {
        let mut parts = route.strip_prefix(CLAIM)?.split('/').map(|part| hex::decode(part).ok());
        let mac = parts.next()??;
        let public = parts.next()??;
        let proof = parts.next()??;
        Some(Self { mac: Mac(mac.try_into().ok()?), public, proof })
    }

    /// Returns the message that the HMAC in `proof` covers.
    fn proven(&self) -> Vec<u8> {
        [PROOF, &self.mac.0, &self.public].concat()
    }

    /// Whether the claimant knows `uuid`.
    pub fn proves(&self, trust_root: &TrustRoot, uuid: MachineId) -> bool {
        hmac::verify(&uuid_key(trust_root, uuid), &self.proven(), &self.proof).is_ok()
    }

    /// Encrypts `key` for the claimant.
    pub fn seal(
        &self,
        trust_root: &TrustRoot,
        uuid: MachineId,
        key: &NodeKey,
        membership: &[u8],
    ) -> anyhow::Result<SealedKey> {
        let (private, public) = key_pair()?;
        let key = crypt(&uuid_key(trust_root, uuid), private, &self.public, &key.to_bytes())?;
        Ok(SealedKey { public, key, membership: membership.to_vec() })
    }
}

impl Claimant {
    /// Begins a claim. A machine without a UUID still learns whether it is listed.
    pub fn new(trust_root: TrustRoot, mac: Mac, uuid: Option<MachineId>) -> anyhow::Result<Self> {
        // No configuration has this placeholder.
        let uuid = uuid_key(&trust_root, uuid.unwrap_or(MachineId([0; 16])));
        let (private, public) = key_pair()?;
        let mut claim = Claim { mac, public, proof: Vec::new() };
        claim.proof = hmac::sign(&uuid, &claim.proven()).as_ref().to_vec();
        Ok(Self { trust_root, uuid, private, claim })
    }

    /// Returns the route to request, without the leading slash.
    pub fn route(&self) -> String {
        let Claim { mac, public, proof } = &self.claim;
        format!("{ROUTE}{CLAIM}{}/{}/{}", hex::encode(mac.0), hex::encode(public), hex::encode(proof))
    }

    /// Reads the answer.
    ///
    /// # Errors
    /// If it has a key that no operator of the fabric has admitted.
    pub fn open(self, answer: Answer<SealedKey>) -> anyhow::Result<Answer<NodeKey>> {
        let sealed = match answer {
            Answer::NoList => return Ok(Answer::NoList),
            Answer::Refused(why) => return Ok(Answer::Refused(Printable::line(&why).within(MAX_PROBLEM))),
            Answer::Online(name) => return Ok(Answer::Online(Printable::line(&name).within(MAX_PROBLEM))),
            Answer::Key(sealed) => sealed,
        };
        let key = NodeKey::from_bytes(&crypt(&self.uuid, self.private, &sealed.public, &sealed.key)?)?;
        let mut heads = Heads::new(self.trust_root);
        heads.merge(&sealed.membership).context("the key's membership is not valid")?;
        ensure!(
            heads.name_of(key.node_id()).is_some_and(|name| name.ends_with(LISTED)),
            "the list has not admitted this key"
        );
        Ok(Answer::Key(key))
    }
}
