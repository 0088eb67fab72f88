//! What a rollout is about. There is one rollout for each scope, and one head that names it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Prefix of the heads that name rollouts.
pub const HEAD: &str = "rollout/";
/// The group of all machines.
pub const ALL: &str = "all";

/// What a rollout is about. Its text ends the name of its head, and is what `--group` takes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Scope {
    /// The [configuration](crate::Kind::Config) of the machines that the rollout lists.
    Waves,
    /// A [reboot](crate::Kind::Reboot) of the machines that the rollout lists.
    Reboot,
    /// The version of this group.
    Group(String),
}

impl Scope {
    /// Returns the scope of the version of all machines.
    #[must_use]
    pub fn all() -> Self {
        Self::Group(ALL.to_owned())
    }

    /// Returns the scope that the head `name` is about; `None` if it names no rollout.
    #[must_use]
    pub fn of_head(name: &str) -> Option<Self> {
        name.strip_prefix(HEAD).map(Self::from)
    }

    /// Returns the name of its head.
    #[must_use]
    pub fn head(&self) -> String {
        format!("{HEAD}{self}")
    }

    /// Returns its group, if it has one.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        match self {
            Self::Group(name) => Some(name),
            Self::Waves | Self::Reboot => None,
        }
    }

    /// Whether the scope is the group `all`.
    #[must_use]
    pub fn is_all(&self) -> bool {
        self.group() == Some(ALL)
    }

    /// Returns its text. No name of a group begins with `@`.
    #[must_use]
    pub fn text(&self) -> &str {
        match self {
            Self::Waves => "@config",
            Self::Reboot => "@reboot",
            Self::Group(name) => name,
        }
    }
}

impl Default for Scope {
    fn default() -> Self {
        Self::all()
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.text())
    }
}

impl From<&str> for Scope {
    fn from(text: &str) -> Self {
        let own = [Self::Waves, Self::Reboot].into_iter().find(|scope| scope.text() == text);
        own.unwrap_or_else(|| Self::Group(text.to_owned()))
    }
}

impl From<String> for Scope {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl From<Scope> for String {
    fn from(scope: Scope) -> Self {
        scope.to_string()
    }
}
