//! How many nodes have each image in use, and whether one computer could take it away.

use serde::{Deserialize, Serialize};

use crate::compat::copies::possible_holders;
use crate::transfer::copies::{Copies, is_operator};

/// An image in use, and its copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageCopies {
    /// Its name and version, and its architecture if the fabric has two.
    pub image: String,
    /// The online nodes that say that they have its whole root.
    pub copies: usize,
    /// Why that is too few; `None` if it is not, or if nodes may have more than they say.
    pub risk: Option<Risk>,
    /// The risk and its remedy in words; empty if there is none.
    pub note: String,
}

/// How an image could become unavailable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Risk {
    /// No node that is online has it.
    NoCopy,
    /// Only operators' computers have it.
    OnlyOperator,
    /// One machine has it.
    OneCopy,
}

impl Risk {
    /// All risks, the worst first.
    pub const ALL: [Self; 3] = [Self::NoCopy, Self::OnlyOperator, Self::OneCopy];

    /// Returns the name in JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoCopy => "no-copy",
            Self::OnlyOperator => "only-operator",
            Self::OneCopy => "one-copy",
        }
    }

    /// Describes the risk. `holder` is the name of a node that has the image.
    fn note(self, holder: &str) -> String {
        match self {
            Self::NoCopy => "no node has it: run `bootfabric up` on the computer that built it".into(),
            Self::OnlyOperator => "only the operator's computer has it: keep `bootfabric up` running".into(),
            Self::OneCopy => format!("only {holder} has it: run `bootfabric up` for a second copy"),
        }
    }
}

/// The copies of a root, counted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Count {
    pub(crate) copies: usize,
    of_operators: usize,
    /// Whether there may be more: shares, or copies on nodes that do not report them.
    is_open: bool,
}

impl Count {
    pub(crate) fn of(copies: Copies<'_>) -> Self {
        Self {
            copies: copies.holders().count(),
            of_operators: copies.holders().filter(|node| is_operator(node)).count(),
            is_open: copies.is_shared() || !possible_holders(copies).is_empty(),
        }
    }

    pub(crate) fn risk(self) -> Option<Risk> {
        match self.copies {
            _ if self.is_open => None,
            0 => Some(Risk::NoCopy),
            all if all == self.of_operators => Some(Risk::OnlyOperator),
            1 => Some(Risk::OneCopy),
            _ => None,
        }
    }
}

impl ImageCopies {
    pub(crate) fn new(image: String, copies: Copies<'_>) -> Self {
        let count = Count::of(copies);
        let holder = copies.holders().next().map_or("", |node| node.name.as_str());
        let note = count.risk().map(|risk| risk.note(holder)).unwrap_or_default();
        Self { image, copies: count.copies, risk: count.risk(), note }
    }
}

#[cfg(test)]
mod tests {
    use fabric::swarm::{MemberInfo, OwnRoot};

    use super::*;
    use crate::transfer::copies::tests::{node, old, operator, reports, root, running};

    #[test]
    fn only_reported_copies_count_and_no_risk_is_named_that_may_not_exist() {
        let root = root("gpu", 10);
        let judge = |nodes: &[MemberInfo], authors: &[u8]| {
            let count = Count::of(Copies { root: &root, nodes, reports: &reports(&root, authors) });
            (count.copies, count.risk())
        };
        let nodes = [operator(1), node(2, 64), node(3, 64)];
        assert_eq!(judge(&nodes, &[9]), (0, Some(Risk::NoCopy)), "node 9 is offline");
        assert_eq!(judge(&nodes, &[1]), (1, Some(Risk::OnlyOperator)));
        assert_eq!(judge(&nodes, &[2]), (1, Some(Risk::OneCopy)));
        assert_eq!(judge(&nodes, &[1, 2]), (2, None));
        assert_eq!(judge(&[running(2, &root, OwnRoot::Missing)], &[]), (0, Some(Risk::NoCopy)));
        assert_eq!(judge(&[running(2, &root, OwnRoot::Share)], &[]), (0, None));
        assert_eq!(judge(&[old(2, 64)], &[]), (0, None));
    }
}
