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
    Failed(String),
}

impl ConfigProgress {
    /// Begins the [text](Self::text) of a machine that waits. Programs before release 0.3 search for these words.
    pub const WAITS: &str = "waiting for ";

    /// Returns it as the status has it; empty if the machine is done.
    pub fn text(&self) -> String {
        match self {
            Self::Done => String::new(),
            Self::Waits(step) => format!("{}{step}", Self::WAITS),
            Self::Failed(problem) => problem.clone(),
        }
    }

    /// Reads a [text](Self::text), which is all that the status and the states of nodes before release 0.3 have.
    pub fn read(text: &str) -> Self {
        match text.strip_prefix(Self::WAITS) {
            Some(step) => Self::Waits(step.to_owned()),
            None if text.is_empty() => Self::Done,
            None => Self::Failed(text.to_owned()),
        }
    }
}
