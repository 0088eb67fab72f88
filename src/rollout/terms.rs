//! The wording that messages use for each kind of rollout.

use crate::{Kind, Rollout};

/// The words that differ between the rollout of an image and the waves of a configuration.
#[derive(Debug)]
pub struct Terms {
    /// The command that starts the rollout, without the program's name.
    pub start_command: &'static str,
    /// What a machine does in its turn, as a verb.
    pub turn: &'static str,
    /// What a machine returns to if its turn fails.
    pub fallback: &'static str,
    /// What `rollout finish` does, as an imperative.
    pub finish: &'static str,
    /// What the remaining machines do with the target after `rollout finish`.
    pub after_finish: &'static str,
    /// The name of the rollout's state when it is over.
    pub over: &'static str,
}

const OF_IMAGE: Terms = Terms {
    start_command: "rollout start",
    turn: "reboot",
    fallback: "the old version",
    finish: "Retire the old version",
    after_finish: "boot it at their next reboot",
    over: "finished",
};

const OF_WAVES: Terms = Terms {
    start_command: "config set --waves",
    turn: "change",
    fallback: "the active configuration",
    finish: "Make the configuration active",
    after_finish: "apply it at once",
    // Another configuration may have ended the waves.
    over: "ended",
};

impl Rollout {
    /// Returns the words for its kind.
    #[must_use]
    pub fn terms(&self) -> &'static Terms {
        match self.kind {
            Kind::Upgrade | Kind::Back | Kind::Reboot { .. } | Kind::Withdrawn { .. } => &OF_IMAGE,
            Kind::Config { .. } => &OF_WAVES,
        }
    }

    /// Names one of its versions for people, as in `debian 7` or `configuration 7`.
    #[must_use]
    pub fn title(&self, version: &str) -> String {
        match self.kind {
            Kind::Upgrade | Kind::Back | Kind::Reboot { .. } | Kind::Withdrawn { .. } => {
                format!("{} {version}", self.image)
            }
            Kind::Config { .. } => format!("configuration {version}"),
        }
    }
}
