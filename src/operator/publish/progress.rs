//! Tracks what a publication has changed so far, so that an error message can report it.

/// How far a publication has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The fabric is as it was.
    Unchanged,
    /// The publication has deleted the files of the versions that it removes, to make room for its heads.
    Deleted,
    /// The publication's heads are in force.
    InForce,
}

impl Progress {
    /// Adds what has changed to the `error` that has ended the publication.
    #[must_use]
    pub fn explain(self, error: anyhow::Error) -> anyhow::Error {
        match self {
            Self::Unchanged => error,
            Self::Deleted => error.context(
                "the version is still listed, but its files are deleted from this store: repeat the command",
            ),
            Self::InForce => error.context(
                "the change is in force, but this computer could not complete it (its next change does)",
            ),
        }
    }
}
