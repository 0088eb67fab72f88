//! Which releases are in use on one node: those that operators have chosen, and replaced ones that machines still need.
//!
//! Signed data cannot tell the second kind, so the node supplies its [observations](Observed).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use fabric::id::ObjectId;
use model::builds;

use super::ColdStart;
use crate::store_plan::Build;

/// The signed releases, by whether operators have chosen them.
///
/// A version that an operator has removed, or whose key is revoked, has no head. So it is in neither set, and goes at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Usage {
    /// The releases that nodes must be able to boot, according to their [needs](ColdStart::needs).
    pub chosen: BTreeSet<ObjectId>,
    /// The other releases that a head names.
    pub replaced: BTreeSet<ObjectId>,
}

/// What a node sees of the releases around it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    /// The releases that were in use on the node until now.
    pub used_before: BTreeSet<ObjectId>,
    /// The releases from which machines still download; `None` if the node could not find that out.
    pub downloaded: Option<BTreeSet<ObjectId>>,
    /// The replaced releases whose whole root this machine keeps for others.
    pub replicas: BTreeMap<ObjectId, Build>,
    /// How far each chosen release has spread. Only a node with `replicas` needs to look.
    pub arrivals: BTreeMap<ObjectId, Arrival>,
    /// The release that this machine's boot script names.
    pub booting: Option<ObjectId>,
    /// Whether the node lacks room for a release in use.
    pub lacks_room: bool,
}

/// How far a chosen release has spread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Arrival {
    /// The node cannot read the release, which may thus be a version of any image.
    Unknown,
    /// No machine has the root yet.
    Awaited(Build),
    /// A machine has the root, or none has room for it.
    Arrived,
}

impl ColdStart<'_> {
    /// Sorts the signed releases by their use. `now` is in seconds since 1970.
    #[must_use]
    pub fn usage(&self, now: Option<u64>) -> Usage {
        let chosen = self.in_use(now);
        let replaced = builds::releases(self.heads).filter(|id| !chosen.contains(id)).collect();
        Usage { chosen, replaced }
    }
}

impl Usage {
    /// Returns the releases that are in use on a node which has `observed` this.
    #[must_use]
    pub fn on_node(&self, observed: &Observed) -> BTreeSet<ObjectId> {
        let lingering =
            self.replaced.iter().filter(|id| observed.is_downloaded(**id) || observed.awaits_successor(**id));
        self.chosen.iter().chain(lingering).copied().collect()
    }
}

impl Observed {
    /// Whether a machine may still download from `release`.
    fn is_downloaded(&self, release: ObjectId) -> bool {
        self.downloaded.as_ref().unwrap_or(&self.used_before).contains(&release)
    }

    /// Whether the node keeps the root of `release` for others, and no machine has that of a chosen version yet.
    fn awaits_successor(&self, release: ObjectId) -> bool {
        let Some(old) = self.replicas.get(&release).filter(|_| !self.lacks_room) else { return false };
        // Skip the release that this machine boots: it needs the room, and only outdated heads on its disk name the old one.
        let mut others = self.arrivals.iter().filter(|(id, _)| Some(**id) != self.booting);
        others.any(|(_, arrival)| match arrival {
            Arrival::Unknown => true,
            Arrival::Awaited(new) => new.image == old.image && new.arch == old.arch,
            Arrival::Arrived => false,
        })
    }
}
