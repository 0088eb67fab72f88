//! Says who admits machines to a fabric.
//!
//! A "closed" fabric requires admission. An "open" one does not, until an operator signs the head `policy/admit`.

use fabric::heads::Heads;
use fabric::id::Hash;
use serde::Deserialize;

/// The values of the field `admit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Admit {
    /// Any member vouches for a machine that has just booted from the network.
    Members,
    /// Only `member admit`.
    Operator,
    /// Also any member, if the configuration lists the machine with its UUID.
    Listed,
}

impl Admit {
    /// The name of the head with the value for a configuration that lacks the field. `init` signs it.
    ///
    /// The head also closes an open fabric, so it is public: a node that has missed it can ask any member.
    pub const HEAD: &'static str = "policy/admit";

    /// Returns the target of [`Self::HEAD`] for this value.
    pub fn target(self) -> Hash {
        Hash::of(match self {
            Self::Members => b"members",
            Self::Operator => b"operator",
            Self::Listed => b"listed",
        })
    }

    /// Returns the value for a configuration that lacks the field.
    pub fn default_of(heads: &Heads) -> Self {
        let target = heads.get(Self::HEAD).and_then(|known| known.head.target);
        if target == Some(Self::Members.target()) { Self::Members } else { Self::Operator }
    }
}

/// Whether the heads close the fabric, whatever its settings say.
pub fn is_closed(heads: &Heads) -> bool {
    heads.get(Admit::HEAD).is_some()
}
