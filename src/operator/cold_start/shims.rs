//! Says which versions machines with the factory's Secure Boot keys may refuse after a change.
//!
//! Nobody knows what the firmware of a machine that is off trusts. So a version counts as safe only if it needs no more
//! than the versions that the machine has booted so far.

mod moves;

use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;
use fabric::id::ObjectId;
use fabric::trust::Release;
use model::secure_boot::{SHIM_HEAD, SIGNED_IMAGE, loader};

use self::moves::{Boots, Move, all_versions};
use crate::choice::Cohort;
use crate::cold_start::ColdStart;

/// The SBAT generation of each part of a program, such as `grub` and `grub.debian`. A shim revokes older generations.
pub type Generations = BTreeMap<String, u32>;

/// Returns the first part in `own` that has a later generation in `other`, as `NAME,GENERATION`.
#[must_use]
pub fn older(own: &Generations, other: &Generations) -> Option<String> {
    let (name, generation) =
        own.iter().find(|(name, own)| other.get(*name).is_some_and(|other| other > *own))?;
    Some(format!("{},{generation}", name.escape_debug()))
}

/// The shim and the GRUB of a version.
#[derive(Debug, Clone)]
pub struct Chain {
    /// Microsoft's authorities that have signed the shim. Firmware must trust one of them.
    pub authorities: BTreeSet<&'static str>,
    /// The generations of both programs.
    pub own: Generations,
    /// The oldest generations that a machine accepts once it has started this shim.
    pub least: Generations,
}

/// What can go wrong with the version `label`. The text follows the names of the machines.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[expect(missing_docs, reason = "the text of each risk describes it")]
pub enum Risk {
    #[display(
        "cannot boot {label}: unlike {other}, it does not start through a shim. Use a version that does"
    )]
    NoShim { label: String, other: String },
    #[display(
        "may not boot after this change: it is not checked, because this store lacks the loaders of {label}"
    )]
    Unchecked { label: String },
    #[display(
        "cannot boot {label} once the firmware has started {other}, whose shim revokes `{part}` permanently. If you \
         need {label}, build it again with the current shim and GRUB"
    )]
    Revoked { label: String, other: String, part: String },
    #[display(
        "may refuse {label}: its `{part}` is older than that of {other}, and another shim may have revoked it. Reboot \
         one machine through its firmware first"
    )]
    Older { label: String, other: String, part: String },
    #[display(
        "cannot boot {label} if the firmware trusts only \"{authority}\", which has signed the shim of {other} and not \
         this one. Check with `mokutil --db` before the next reboot"
    )]
    LostAuthority { label: String, other: String, authority: &'static str },
}

/// The releases that start through a shim, with their names. The loaders are `None` if this store lacks them.
type Shims = BTreeMap<ObjectId, (String, Option<Chain>)>;

impl ColdStart<'_> {
    /// Returns the risks of the change from `before` to this state, each with its machines.
    ///
    /// After a damaged configuration there is no `before`, and every version counts as new.
    pub(crate) fn shim_risks(
        &self,
        before: Option<&ColdStart<'_>>,
        now: Option<u64>,
        read_release: &dyn Fn(ObjectId) -> Option<Release>,
        read_chain: &dyn Fn(&Release) -> Option<Chain>,
    ) -> Vec<(Cohort, Risk)> {
        if before.unwrap_or(self).heads.get(SHIM_HEAD).is_none() {
            return Vec::new();
        }
        let mut new = Boots::of(&self.chooser);
        let mut old = Boots::default();
        if let Some(before) = before {
            old = Boots::of(&before.chooser);
            new.add_orders(before.heads, self.heads, now);
            new.add_versions(before.heads, self.heads);
        }
        let moves = old.moves_to(&new);
        if moves.is_empty() {
            return Vec::new();
        }
        let mut all: BTreeMap<ObjectId, String> =
            all_versions(self.heads).map(|(_, id, label)| (id, label)).collect();
        all.extend(moves.keys().flat_map(|change| change.old.clone().into_iter().chain(change.new.clone())));
        let starts_with_shim =
            |release: &Release| model::shim::of(release).is_some() && loader(release, SIGNED_IMAGE).is_none();
        let mut shims = Shims::new();
        for (id, label) in all {
            let release = read_release(id);
            if release.as_ref().is_none_or(starts_with_shim) {
                shims.insert(id, (label, release.as_ref().and_then(read_chain)));
            }
        }
        let mut found = Vec::new();
        for (change, machines) in &moves {
            found.extend(risks(change, &shims).into_iter().map(|risk| (machines.clone(), risk)));
        }
        found
    }
}

/// Returns the risks for machines that may boot the versions `old` before a change, and `new` after it.
fn risks(Move { old, new }: &Move, shims: &Shims) -> Vec<Risk> {
    let mut both = old.clone();
    both.extend(new.clone());
    let is_added = |id: &ObjectId| new.contains_key(id) && !old.contains_key(id);
    let mut risks = Vec::new();
    for (id, label) in &both {
        // The versions in whose place machines boot this one.
        let replaced =
            old.keys().filter(|other| is_added(id) || new.contains_key(id) && !new.contains_key(other));
        let replaced = chains(replaced, shims);
        match shims.get(id) {
            None => risks.extend(
                replaced
                    .first()
                    .map(|(other, _)| Risk::NoShim { label: label.clone(), other: (*other).to_owned() }),
            ),
            Some((_, None)) => risks.push(Risk::Unchecked { label: label.clone() }),
            Some((_, Some(chain))) => {
                let mut started =
                    chains(both.keys().filter(|other| new.contains_key(id) || is_added(other)), shims);
                if is_added(id) {
                    // A machine may have started any version in the past.
                    started.extend(chains(shims.keys(), shims));
                }
                risks.extend(revoked(label, chain, &started).or_else(|| outdated(label, chain, &replaced)));
                risks.extend(lost_authority(label, chain, &replaced));
            }
        }
    }
    risks
}

/// Returns names and loaders of those `releases` whose shim is known.
fn chains<'a>(releases: impl Iterator<Item = &'a ObjectId>, shims: &'a Shims) -> Vec<(&'a str, &'a Chain)> {
    let found = releases.filter_map(|id| shims.get(id));
    found.filter_map(|(label, chain)| Some((label.as_str(), chain.as_ref()?))).collect()
}

/// Returns a risk if one of the shims that a machine may have `started` revokes a part of `chain`.
fn revoked(label: &str, chain: &Chain, started: &[(&str, &Chain)]) -> Option<Risk> {
    let (other, part) =
        started.iter().find_map(|(other, known)| Some((*other, older(&chain.own, &known.least)?)))?;
    Some(Risk::Revoked { label: label.to_owned(), other: other.to_owned(), part })
}

/// Returns a risk if a part of `chain` is older than in a `replaced` version.
/// A shim that is not known here may have revoked that part: the shim of a removed version, or of a system on the disk.
fn outdated(label: &str, chain: &Chain, replaced: &[(&str, &Chain)]) -> Option<Risk> {
    let (other, part) =
        replaced.iter().find_map(|(other, known)| Some((*other, older(&chain.own, &known.own)?)))?;
    Some(Risk::Older { label: label.to_owned(), other: other.to_owned(), part })
}

fn lost_authority(label: &str, chain: &Chain, replaced: &[(&str, &Chain)]) -> Option<Risk> {
    let lost = |earlier: &Chain| earlier.authorities.difference(&chain.authorities).next().copied();
    let (other, authority) = replaced.iter().find_map(|(other, known)| Some((*other, lost(known)?)))?;
    Some(Risk::LostAuthority { label: label.to_owned(), other: other.to_owned(), authority })
}
