//! Says which versions machines with the factory's Secure Boot keys may refuse after a change.
//!
//! Nobody knows what the firmware of a machine that is off trusts. So a version counts as safe only if it needs no more
//! than the versions that the machine has booted so far.

use compact::SortedMap;
use fabric::id::ObjectId;
use image::shim::Chain;
use image::versions::Version;
use model::secure_boot::{SIGNED_IMAGE, loader};
use operator::publish::Fabric;

use super::moves::{Move, Plan};

/// The releases that start through a shim, with their names. The loaders are `None` if this store lacks them.
type Shims = SortedMap<ObjectId, (String, Option<Chain>)>;

/// Returns the warnings for the change from `before` to `after`. `stored` has all versions of the fabric.
pub(super) fn list(fabric: &Fabric, stored: &[Version], before: &Plan, after: &Plan) -> Vec<String> {
    let moves = before.moves_to(after);
    if moves.is_empty() {
        return Vec::new();
    }
    let mut all: SortedMap<ObjectId, String> = stored.iter().map(|it| (it.id, it.label())).collect();
    all.extend(moves.keys().flat_map(|it| it.old.clone().into_iter().chain(it.new.clone())));
    let mut shims = Shims::new();
    for (id, label) in all {
        let release = fabric.release(id).ok().flatten();
        if release
            .as_ref()
            .is_none_or(|it| model::shim::of(it).is_some() && loader(it, SIGNED_IMAGE).is_none())
        {
            shims.insert(id, (label, release.and_then(|release| Chain::read(&fabric.store, &release))));
        }
    }
    let mut warnings = Vec::new();
    for (change, machines) in &moves {
        for risk in risks(change, &shims) {
            warnings.push(format!(
                "with the factory's Secure Boot keys, {} {risk} (docs/guide/factory-keys.md).",
                machines.names()
            ));
        }
    }
    warnings
}

/// Describes what can go wrong. Each text continues a sentence that begins with the machines.
fn risks(Move { old, new }: &Move, shims: &Shims) -> Vec<String> {
    let mut both = old.clone();
    both.extend(new.clone());
    let is_added = |id: &ObjectId| new.contains_key(id) && !old.contains_key(id);
    let mut risks = Vec::new();
    for (id, label) in &both {
        // The versions in whose place machines boot this one.
        let replaced = old.keys().filter(|it| is_added(id) || new.contains_key(id) && !new.contains_key(it));
        let replaced = chains(replaced, shims);
        match shims.get(id) {
            None => risks.extend(replaced.first().map(|(other, _)| {
                format!("cannot boot {label}: unlike {other}, it does not start through a shim. Use a version that does")
            })),
            Some((_, None)) => risks.push(format!(
                "may not boot after this change: it is not checked, because this store lacks the loaders of {label}"
            )),
            Some((_, Some(chain))) => {
                let mut started = chains(both.keys().filter(|it| new.contains_key(id) || is_added(it)), shims);
                if is_added(id) {
                    // A machine may have started any version in the past.
                    started.extend(chains(shims.keys(), shims));
                }
                risks.extend(revoked(label, chain, &started).or_else(|| older(label, chain, &replaced)));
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

fn revoked(label: &str, chain: &Chain, started: &[(&str, &Chain)]) -> Option<String> {
    let (other, part) = started.iter().find_map(|(other, it)| Some((other, chain.revoked_by(it)?)))?;
    Some(format!(
        "cannot boot {label} once the firmware has started {other}, whose shim revokes `{part}` permanently. If you \
         need {label}, build it again with the current shim and GRUB"
    ))
}

/// Covers the shims that are not known here: those of removed versions, and of a system on the disk.
fn older(label: &str, chain: &Chain, replaced: &[(&str, &Chain)]) -> Option<String> {
    let (other, part) = replaced.iter().find_map(|(other, it)| Some((other, chain.older_than(it)?)))?;
    Some(format!(
        "may refuse {label}: its `{part}` is older than that of {other}, and another shim may have revoked it. Reboot \
         one machine through its firmware first"
    ))
}

fn lost_authority(label: &str, chain: &Chain, replaced: &[(&str, &Chain)]) -> Option<String> {
    let lost = |earlier: &Chain| earlier.authorities.difference(&chain.authorities).next().copied();
    let (other, authority) = replaced.iter().find_map(|(other, it)| Some((other, lost(it)?)))?;
    Some(format!(
        "cannot boot {label} if the firmware trusts only \"{authority}\", which has signed the shim of {other} and not \
         this one. Check with `mokutil --db` before the next reboot"
    ))
}
