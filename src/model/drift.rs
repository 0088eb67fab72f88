//! How a machine differs from the configuration that it has applied.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::units::counted;

/// Most entries that the status of a machine names.
const MAX_NAMED: usize = 8;

/// One thing that somebody has changed on a machine. Field names are an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// A path, or a kind and a name, such as `unit slurmd.service`.
    pub entry: String,
    /// What is the matter with it, such as `is not mounted`.
    pub found: String,
    /// The lines of a unified diff from the configuration to the machine. Never has the content of a secret.
    #[serde(default)]
    pub diff: Vec<String>,
}

impl Difference {
    /// Returns a difference without a diff.
    pub fn new(entry: impl Into<String>, found: impl Into<String>) -> Self {
        Self { entry: entry.into(), found: found.into(), diff: Vec::new() }
    }
}

/// What the status of a machine says about its differences.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drift {
    /// The first entries that differ.
    pub named: Vec<String>,
    /// How many more there are.
    pub more: u16,
}

impl Drift {
    /// Sums up `differences`, in which those of one entry are adjacent.
    #[must_use]
    pub fn of(differences: &[Difference]) -> Self {
        let mut named: Vec<String> = differences.iter().map(|difference| difference.entry.clone()).collect();
        named.dedup();
        let more = named.len().saturating_sub(MAX_NAMED).try_into().unwrap_or(u16::MAX);
        named.truncate(MAX_NAMED);
        Self { named, more }
    }

    /// Whether nothing differs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.named.is_empty() && self.more == 0
    }

    /// Drops the last named entry, and counts it in `more`. Returns false if none is named.
    pub fn shorten(&mut self) -> bool {
        let has_named = self.named.pop().is_some();
        self.more = self.more.saturating_add(has_named.into());
        has_named
    }
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.named.join(", "), self.more) {
            (named, 0) => f.write_str(&named),
            (named, more) if named.is_empty() => f.write_str(&counted(usize::from(more), "setting")),
            (named, more) => write!(f, "{named} and {more} more"),
        }
    }
}
