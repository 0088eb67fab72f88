//! What a booted machine reports about its root and its configuration.

use serde::{Deserialize, Serialize};

/// The state of a root that is mounted without being complete. It is a part of the machine's replicated state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lazy {
    /// Whether the rest is being downloaded.
    pub is_arriving: bool,
    /// Whether the machine keeps only what it has read last.
    pub is_cached: bool,
    /// Whether a read has waited for seconds.
    pub waits: bool,
}

/// Whether a machine has applied its configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ConfigProgress {
    /// The machine has nothing left to do.
    #[default]
    Done,
    /// Nothing has failed, and the machine waits for this step.
    Waits(String),
    /// This is the first thing that has failed.
    Failed(ConfigProblem),
}

/// A part of the configuration that a machine has not applied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigProblem {
    /// What has gone wrong. Code decides only by this, never by `text`.
    pub kind: ProblemKind,
    /// Words for people.
    pub text: String,
}

/// The kinds of problems with a configuration. Nodes send them to each other: add variants at the end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProblemKind {
    /// Any other problem, and each problem of a node of 0.6.0.
    #[default]
    Other,
    /// The machine tries a step again by itself. The number tells steps apart.
    Retrying(u16),
    /// Entries have cut the machine off, so it has undone them.
    UndoneEntries,
    /// A change of `network` has cut the machine off, so it has undone the change.
    UndoneNetwork,
    /// A filesystem of the machine is full.
    NoSpace,
    /// The node cannot take the newest configuration at all.
    NotTaken {
        /// Whether the reason is a full store.
        lacks_space: bool,
    },
}

impl From<&str> for ConfigProblem {
    fn from(text: &str) -> Self {
        Self { kind: ProblemKind::Other, text: text.to_owned() }
    }
}

impl ConfigProgress {
    /// Begins the [text](Self::text) of a machine that waits.
    pub const WAITS: &str = "waiting for ";

    /// Returns the progress as text for the status; empty if the machine is done.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Self::Done => String::new(),
            Self::Waits(step) => format!("{}{step}", Self::WAITS),
            Self::Failed(problem) => problem.text.clone(),
        }
    }

    /// Returns what has failed.
    #[must_use]
    pub fn problem(&self) -> Option<&ConfigProblem> {
        match self {
            Self::Failed(problem) => Some(problem),
            Self::Done | Self::Waits(_) => None,
        }
    }
}
