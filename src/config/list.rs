//! Admits machines to the fabric because the configuration lists them. Does no I/O.
//!
//! Only operators sign memberships, so `config set` signs them in advance: `NAME.listed` for each machine with a MAC
//! address and a UUID. The keys are derived from a secret in the signed configuration, which only members can read. Any
//! member hands a key to the machine that [claims](model::identity::claim) it. To other nodes these are ordinary
//! members.
//!
//! `NAME.listed` is a separate membership from `NAME`, so switching the list on replaces no running machine's membership.
//! If `NAME` is revoked, the list does not admit that machine either, until an operator admits it again.
//!
//! A revoked key is never valid again. But a machine that was only removed from the configuration gets its old key
//! [back](Secret::restored) when it is listed again, so that an operator can undo a wrong configuration.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use anyhow::anyhow;
use fabric::heads::{Heads, KnownHead};
use fabric::id::NodeId;
use fabric::swarm::{MAX_NAME, NodeKey};
use fabric::trust::{AdmissionKey, ConfigurationFiles, Head, TrustRoot};
use model::identity::LISTED;
use model::identity::claim::{Answer, Claim, SealedKey};
use pxe::dhcp::ClientKey;
use ring::hmac;
use ring::rand::{SystemRandom, generate};

use crate::configuration::Configuration;
use crate::configuration::admission::SECRET_FILE;

/// Returns the member name under which the list admits `machine`.
pub fn member_name(machine: &str) -> String {
    format!("{}{LISTED}", machine.to_ascii_lowercase())
}

/// Returns the machine that has the member name `member`.
pub fn machine_name(member: &str) -> &str {
    member.trim_suffix(LISTED)
}

/// Whether the list admits a machine under the name `member`.
pub fn is_listed(member: &str) -> bool {
    member.ends_with(LISTED)
}

/// Whether an operator has revoked `machine`, and not admitted it again.
pub fn is_revoked(heads: &Heads, machine: &str) -> bool {
    heads.is_withdrawn(&Head::member(&machine.to_ascii_lowercase()))
}

/// Returns the machines that the list can admit. Each needs a MAC address, a UUID, and a name short enough for `.listed`.
pub fn machines(configuration: &Configuration) -> BTreeSet<&str> {
    let with_mac: HashSet<&str> = configuration.by_hardware().map(|(_, name)| name).collect();
    let with_uuid = configuration.by_uuid().map(|(_, name)| name);
    with_uuid.filter(|name| with_mac.contains(name) && name.len() + LISTED.len() <= MAX_NAME).collect()
}

/// Returns the machines whose UUID is only zeros and a MAC address, as on some Supermicro boards.
pub fn guessable(configuration: &Configuration) -> BTreeSet<&str> {
    configuration.by_uuid().filter(|(uuid, _)| uuid.0.starts_with(&[0; 10])).map(|(_, name)| name).collect()
}

/// Returns the MAC addresses and UUIDs of each machine, by its member name.
pub fn hardware(configuration: &Configuration) -> BTreeMap<String, BTreeSet<Vec<u8>>> {
    let macs = configuration.by_hardware().filter_map(|(key, name)| Some((name, key.mac()?.to_vec())));
    let uuids = configuration.by_uuid().map(|(uuid, name)| (name, uuid.0.to_vec()));
    let mut all = BTreeMap::<_, BTreeSet<_>>::new();
    for (name, identifier) in macs.chain(uuids) {
        all.entry(member_name(name)).or_default().insert(identifier);
    }
    all
}

/// Returns the machines that both configurations admit by list, but whose UUIDs all differ in `next`.
pub fn with_other_uuids<'a>(now: &Configuration, next: &'a Configuration) -> BTreeSet<&'a str> {
    if !now.admits_listed() || !next.admits_listed() {
        return BTreeSet::new();
    }
    let admitted = machines(now);
    let earlier: HashSet<_> = now.by_uuid().map(|(uuid, name)| (name, uuid.0)).collect();
    let mut changed = machines(next);
    changed.retain(|name| admitted.contains(name));
    for (uuid, name) in next.by_uuid() {
        if earlier.contains(&(name, uuid.0)) {
            changed.remove(name);
        }
    }
    changed
}

/// Returns the generation from which the key of a membership derives.
pub fn key_generation(KnownHead { head, basis, .. }: &KnownHead) -> u64 {
    // A membership that was signed again has its first generation in `basis.number`.
    if basis.number == 0 { head.generation } else { basis.number }
}

/// The secret from which the keys of listed machines are derived.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret([u8; 32]);

impl Secret {
    /// Returns the secret of a signed configuration that admits by its list.
    pub fn of(configuration: &Configuration) -> Option<Self> {
        configuration.list_secret().map(Self)
    }

    /// Creates a random secret.
    pub fn generate() -> anyhow::Result<Self> {
        Ok(Self(generate(&SystemRandom::new()).map_err(|_| anyhow!("cannot get random bytes"))?.expose()))
    }

    /// Uses the secret as an admission key instead.
    pub fn into_admission_key(self) -> AdmissionKey {
        AdmissionKey::from_bytes(&self.0)
    }

    /// Adds the secret to the files of a configuration that is about to be signed.
    pub fn add_to(&self, files: &mut ConfigurationFiles) {
        files.insert(SECRET_FILE.to_owned(), hex::encode(self.0).into_bytes());
    }

    /// Derives the key for one generation of a membership, so that a revoked key never returns.
    fn key(&self, head: &str, generation: u64) -> anyhow::Result<NodeKey> {
        let text = format!("bootfabric listed key 1 {head} {generation}");
        Ok(NodeKey::from_bytes(
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), text.as_bytes()).as_ref(),
        )?)
    }

    /// Returns the key of `machine`, if it has a membership.
    fn admitted_key(&self, heads: &Heads, machine: &str) -> Option<NodeKey> {
        let known @ KnownHead { head, .. } = heads.get(&Head::member(&member_name(machine)))?;
        self.key(&head.name, key_generation(known)).ok().filter(|key| head.target == Some(key.node_id().0))
    }

    /// Returns the node ID that `member` had until a configuration dropped it, and its key's generation.
    ///
    /// `config set` records that generation in `basis.number` of the head that withdraws the membership.
    /// A revocation records none, so the result is `None` for a revoked member.
    pub fn restored(&self, heads: &Heads, member: &str) -> Option<(NodeId, u64)> {
        let KnownHead { head, basis, .. } = heads.get(&Head::member(member))?;
        if head.target.is_some() || basis.number == 0 {
            return None;
        }
        Some((self.key(&head.name, basis.number).ok()?.node_id(), basis.number))
    }

    /// Returns the membership to sign for `machine`, unless it has one.
    pub fn membership(&self, heads: &Heads, machine: &str) -> anyhow::Result<Option<Head>> {
        if self.admitted_key(heads, machine).is_some() {
            return Ok(None);
        }
        let name = Head::member(&member_name(machine));
        let target = Some(self.next_member(heads, machine)?.0);
        Ok(Some(Head { generation: heads.next_generation(&name), name, target }))
    }

    /// Returns the node that the next membership of `machine` admits. No earlier membership had that key.
    pub fn next_member(&self, heads: &Heads, machine: &str) -> anyhow::Result<NodeId> {
        let name = Head::member(&member_name(machine));
        Ok(self.key(&name, heads.next_generation(&name))?.node_id())
    }
}

/// Returns the heads that make the memberships match the list of `configuration`.
///
/// Without a `secret`, the heads withdraw every `NAME.listed`.
pub fn changes(
    heads: &Heads,
    configuration: &Configuration,
    secret: Option<&Secret>,
) -> anyhow::Result<Vec<Head>> {
    let mut changes = Vec::new();
    let mut wanted = HashSet::new();
    if let Some(secret) = secret {
        for machine in machines(configuration) {
            if !is_revoked(heads, machine) && wanted.insert(member_name(machine)) {
                changes.extend(secret.membership(heads, machine)?);
            }
        }
    }
    for (member, node) in heads.below("member/").filter_map(|known| known.head.membership()) {
        if is_listed(member) && node.is_some() && !wanted.contains(member) {
            let name = Head::member(member);
            changes.push(Head { generation: heads.next_generation(&name), name, target: None });
        }
    }
    Ok(changes)
}

/// The state with which a node decides a claim, which is a booting machine's request for its key.
pub struct Gate<'a> {
    /// The fabric.
    pub trust_root: TrustRoot,
    /// The node's signed heads.
    pub heads: &'a Heads,
    /// The node's active configuration.
    pub configuration: &'a Configuration,
    /// The nodes that are online.
    pub online: &'a [NodeId],
}

/// The name of a machine that has claimed its key, and its node.
pub type Admitted<'a> = (&'a str, NodeId);

impl<'a> Gate<'a> {
    /// Answers a claim. If the answer has a key, also returns the machine and its node.
    pub fn answer(&self, claim: &Claim) -> anyhow::Result<(Answer<SealedKey>, Option<Admitted<'a>>)> {
        let Self { trust_root, heads, configuration, online } = *self;
        let refuse = |why: String| Ok((Answer::Refused(why), None));
        let Some(secret) = Secret::of(configuration) else { return Ok((Answer::NoList, None)) };
        let Some(name) = configuration.name_of(Some(ClientKey::ethernet(claim.mac.0)), None) else {
            return refuse(format!("the configuration does not list the MAC address {}", claim.mac));
        };
        let uuids: Vec<_> = configuration.by_uuid().filter(|(_, owner)| *owner == name).collect();
        if uuids.is_empty() {
            return refuse(format!("{name} has no `uuid` in the configuration"));
        }
        let Some((uuid, _)) = uuids.into_iter().find(|(uuid, _)| claim.proves(&trust_root, *uuid)) else {
            return refuse(format!("its UUID is not that of {name} in the configuration"));
        };
        if is_revoked(heads, name) {
            return refuse(format!("{name} was revoked"));
        }
        let admitted = secret.admitted_key(heads, name);
        let Some((membership, key)) =
            admitted.and_then(|key| Some((heads.membership_of(key.node_id())?, key)))
        else {
            return refuse(format!("{name} has no membership by the list"));
        };
        let by_hand = heads.get(&Head::member(&name.to_ascii_lowercase()));
        let by_hand = by_hand.and_then(|known| known.head.membership()?.1);
        if by_hand.into_iter().chain([key.node_id()]).any(|node| online.contains(&node)) {
            return Ok((Answer::Online(name.to_owned()), None));
        }
        Ok((Answer::Key(claim.seal(&trust_root, uuid, &key, membership)?), Some((name, key.node_id()))))
    }
}

#[cfg(test)]
mod tests;
