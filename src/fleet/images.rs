//! Counts the nodes that have each image in use, and finds the images that depend on a single computer.

use serde::{Deserialize, Serialize};

/// An image in use, and its copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageCopies {
    /// The image's name and version, and its architecture if the fabric has two.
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
pub struct Count {
    /// The online nodes that say that they have all of the root.
    pub copies: usize,
    /// How many of these nodes are operators' computers.
    pub of_operators: usize,
    /// Whether the count may be too low, because of shares, or copies on nodes that do not report them.
    pub is_open: bool,
}

impl Count {
    /// Returns why these copies are too few, if that is certain.
    pub fn risk(self) -> Option<Risk> {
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
    /// Describes the copies of `image`. `holder` is the name of a node that has one.
    pub fn new(image: String, count: Count, holder: &str) -> Self {
        let note = count.risk().map_or_default(|risk| risk.note(holder));
        Self { image, copies: count.copies, risk: count.risk(), note }
    }
}
