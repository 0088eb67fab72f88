//! Finds the objects and blobs that a fabric's heads refer to, and that a store or a backup lacks.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use anyhow::ensure;
use bytes::Bytes;
use fabric::heads::Heads;
use fabric::id::{BlobId, ObjectId};
use fabric::store::{Item, Pin, Store};
use fabric::trust::{DatedHead, Head, Signed, SignedRelease, SignedSettings, TrustRoot};
use model::names::version_of;

/// Maximum number of gaps that an error names.
const MAX_NAMED: usize = 5;

/// Something that a head names and that is not there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// A description of what is missing, such as "the kernel of debian@1".
    pub what: String,
    /// The object or blob; `None` for a signed head.
    pub item: Option<Item>,
    /// Whether the item is lost. Otherwise the store may never have fetched it: no node needs every image.
    pub is_lost: bool,
}

/// The heads and pins of a store or a backup, and the objects and blobs that it contains.
pub(super) struct Inventory<'a> {
    pub(super) trust_root: TrustRoot,
    pub(super) signed: &'a [Bytes],
    /// The store's own heads.
    pub(super) heads: &'a [(String, ObjectId)],
    pub(super) pins: &'a [Pin],
    /// The undamaged objects.
    pub(super) objects: &'a BTreeMap<ObjectId, Bytes>,
    /// The complete blobs.
    pub(super) blobs: BTreeSet<BlobId>,
}

impl Inventory<'_> {
    /// Returns all gaps. `was_held` says whether a missing blob has left files behind.
    pub(super) fn gaps(&self, was_held: &dyn Fn(&BlobId) -> bool) -> Vec<Gap> {
        let heads = Heads::of(self.trust_root, self.signed);
        let mut gaps = self.of_signatures(&heads);
        let mut need = |item: Item, is_lost: bool, what: String| {
            let is_held = match item {
                Item::Blob(id) => self.blobs.contains(&id),
                Item::Object(id) => self.objects.contains_key(&id),
            };
            if is_held {
                return;
            }
            match gaps.iter_mut().find(|gap| gap.item == Some(item)) {
                Some(known) => known.is_lost |= is_lost,
                None => gaps.push(Gap { what, item: Some(item), is_lost }),
            }
        };
        if let Some(id) = heads.object(Head::CONFIG) {
            need(Item::Object(id), true, "the fabric's settings".into());
            let signed = self.objects.get(&id).and_then(|bytes| SignedSettings::decode(bytes).ok());
            if let Some(id) = signed.and_then(|signed| signed.verify(&self.trust_root).ok()?.configuration) {
                need(Item::Object(id), true, "the active configuration".into());
            }
        }
        for head in heads.below("version/").chain(heads.below("image/")).map(|known| &known.head) {
            let Some(id) = head.object() else { continue };
            let label =
                version_of(head).map_or(head.name.clone(), |(name, version, _)| format!("{name}@{version}"));
            need(Item::Object(id), false, format!("the release {label}"));
            let signed = self.objects.get(&id).and_then(|bytes| SignedRelease::decode(bytes).ok());
            let Some(release) = signed.and_then(|signed| signed.verify(&self.trust_root).ok()) else {
                continue;
            };
            for (role, part) in release.roles() {
                need(Item::Blob(part.blob), was_held(&part.blob), format!("the {role} of {label}"));
            }
        }
        for head in heads.below(rollout::HEAD).map(|known| &known.head) {
            if let Some(id) = head.object() {
                need(Item::Object(id), true, format!("the plan of `{}`", head.name));
            }
        }
        for (image, id) in model::secure_boot::revocations(&heads) {
            need(Item::Object(id), false, format!("the revocation of the signed image {}", image.short()));
        }
        for (name, id) in self.heads {
            need(Item::Object(*id), true, format!("the object of the head `{name}`"));
        }
        for pin in self.pins {
            need(pin.item, true, format!("the content of the pin `{}`", pin.name));
        }
        gaps
    }

    /// Returns the gaps among the signed heads themselves. `heads` are the valid ones.
    fn of_signatures(&self, heads: &Heads) -> Vec<Gap> {
        let valid: HashSet<&Bytes> = heads.signed().collect();
        // A head that lost against another one, or against a revocation, is not damaged.
        let is_damaged = |bytes: &&Bytes| {
            !valid.contains(bytes)
                && Signed::<DatedHead>::decode(bytes)
                    .and_then(|signed| signed.verify(&self.trust_root))
                    .is_err()
        };
        let damaged = self.signed.iter().filter(is_damaged).count();
        let what = if damaged > 0 {
            format!("{damaged} of the signed heads")
        } else if heads.get(Head::CONFIG).is_none() {
            "the signed head of the settings".to_owned()
        } else {
            return Vec::new();
        };
        vec![Gap { what, item: None, is_lost: true }]
    }
}

/// Reads the undamaged objects of `store`.
pub(super) fn objects_of(store: &Store) -> anyhow::Result<BTreeMap<ObjectId, Bytes>> {
    Ok(store.objects()?.into_iter().filter_map(|id| Some((id, store.object(&id)?))).collect())
}

/// Returns the gaps in `store`. An incomplete image does not count as lost.
pub fn of_store(store: &Store, trust_root: TrustRoot) -> anyhow::Result<Vec<Gap>> {
    let complete = store.blobs().into_iter().filter(|info| info.complete);
    let holdings = Inventory {
        trust_root,
        signed: &store.signed_heads()?,
        heads: &store.heads()?,
        pins: &store.pins()?,
        objects: &objects_of(store)?,
        blobs: complete.map(|info| info.reference.blob).collect(),
    };
    Ok(holdings.gaps(&|_| false))
}

/// Fails if one of the `gaps` of `whose` is a loss.
pub fn refuse_lost(gaps: &[Gap], whose: &str, remedy: &str) -> anyhow::Result<()> {
    let lost: Vec<&Gap> = gaps.iter().filter(|gap| gap.is_lost).collect();
    ensure!(lost.is_empty(), "{whose} is damaged or incomplete. It lacks {}: {remedy}", list(&lost));
    Ok(())
}

/// Joins the descriptions of the first few `gaps`.
pub(super) fn list(gaps: &[&Gap]) -> String {
    let named: Vec<&str> = gaps.iter().take(MAX_NAMED).map(|gap| gap.what.as_str()).collect();
    match gaps.len() - named.len() {
        0 => named.join(", "),
        more => format!("{}, and {more} more", named.join(", ")),
    }
}
