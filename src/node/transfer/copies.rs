//! Finds the nodes that report a copy of an image's root. The root of a foreign image holds its files.
//!
//! A node says in its description whether it has the root that it runs, so the machines of an image cost no records. For
//! any other root it writes a record. Only a few nodes keep such a root.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;

use fabric::content::BlobRef;
use fabric::id::{BlobId, Hash, NodeId, ObjectId};
use fabric::swarm::{MemberInfo, OwnRoot, Record};
use fabric::trust::Release;
use model::foreign;

/// The value of a record whose author holds the content that the key names. An empty value withdraws that claim.
pub(crate) const HELD: [u8; 1] = [1];

/// What nodes have written about each root: true if they have it, false if they had it. Some of them may be offline.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Reports(BTreeMap<(BlobId, NodeId), bool>);

impl Reports {
    pub(crate) fn new(records: &[Record]) -> Self {
        let mut reports = Self::default();
        for record in records {
            if let Ok(hash) = record.key.as_slice().try_into() {
                reports.0.insert((BlobId(Hash::from_bytes(hash)), record.author), record.value == HELD);
            }
        }
        reports
    }

    pub(crate) fn get(&self, blob: BlobId, node: NodeId) -> Option<bool> {
        self.0.get(&(blob, node)).copied()
    }
}

/// The root of one or more releases. Versions share it if they differ only in their kernel or its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Root {
    pub(crate) blob: BlobRef,
    pub(crate) releases: Vec<ObjectId>,
    pub(crate) is_foreign: bool,
}

impl Root {
    pub(crate) fn of(id: ObjectId, release: &Release) -> Self {
        Self { blob: release.root, releases: vec![id], is_foreign: foreign::is_release(release) }
    }

    /// Returns the id of the root's blob.
    pub(crate) fn id(&self) -> BlobId {
        self.blob.blob
    }

    /// Returns the roots of these releases, each once.
    pub(crate) fn all<'a>(releases: impl IntoIterator<Item = (ObjectId, &'a Release)>) -> Vec<Self> {
        let mut roots: Vec<Self> = Vec::new();
        for (id, release) in releases {
            match roots.iter_mut().find(|root| root.id() == release.root.blob) {
                Some(root) => root.releases.push(id),
                None => roots.push(Self::of(id, release)),
            }
        }
        roots
    }

    /// Whether `node` runs one of its releases. An operator's computer names one that it serves.
    pub(crate) fn is_run_by(&self, node: &MemberInfo) -> bool {
        node.release.is_some_and(|release| self.releases.contains(&release))
    }

    /// Whether `node` offers enough room to keep it.
    pub(crate) fn fits(&self, node: &MemberInfo) -> bool {
        u64::from(node.spare_mib) << 20 >= self.blob.size
    }
}

/// Returns how much `node` says that it has of the root of the release that it runs.
pub(crate) fn own_root(node: &MemberInfo) -> OwnRoot {
    node.keeping.unwrap_or_default().own_root
}

/// Whether `node` says that it is an operator's computer.
pub(crate) fn is_operator(node: &MemberInfo) -> bool {
    node.keeping.is_some_and(|keeping| keeping.is_operator)
}

/// The copies of one root.
#[derive(Clone, Copy)]
pub(crate) struct Copies<'a> {
    pub(crate) root: &'a Root,
    /// The nodes that are online.
    pub(crate) nodes: &'a [MemberInfo],
    pub(crate) reports: &'a Reports,
}

impl<'a> Copies<'a> {
    /// Whether `node` says that it has all of the root.
    pub(crate) fn is_holder(self, node: &MemberInfo) -> bool {
        let runs_whole = self.root.is_run_by(node) && own_root(node) == OwnRoot::Whole;
        runs_whole || self.reports.get(self.root.id(), node.node) == Some(true)
    }

    /// Returns the nodes that have all of the root.
    pub(crate) fn holders(self) -> impl Iterator<Item = &'a MemberInfo> {
        self.nodes.iter().filter(move |node| self.is_holder(node))
    }

    /// Whether machines keep shares of the root, which together may be all of it.
    pub(crate) fn is_shared(self) -> bool {
        self.nodes.iter().any(|node| self.root.is_run_by(node) && own_root(node) == OwnRoot::Share)
    }
}

/// Returns the place of `node` in an order that depends on `seed`, and that all nodes compute alike.
pub(crate) fn rank_hash(seed: Hash, node: &MemberInfo) -> Hash {
    Hash::of(&[seed.as_bytes().as_slice(), node.node.0.as_bytes()].concat())
}
