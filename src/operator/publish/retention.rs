//! Decides how many versions a fabric keeps.
//!
//! The note of the head `keep` holds the count for all images, and that of `keep/IMAGE` the count for one image.
//! Only operators' computers read these heads: machines see ordinary removals.

use std::fmt;
use std::num::NonZeroU16;
use std::str::FromStr;

use fabric::heads::Heads;
use fabric::id::Hash;
use model::decision::Decision;

use super::{Draft, Signer};

/// The head with the rule for all images.
const HEAD: &str = "keep";

/// How many versions of an image stay, besides those in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// Each one, until an operator removes it.
    All,
    /// So many of the newest.
    Last(NonZeroU16),
}

impl FromStr for Retention {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.trim().eq_ignore_ascii_case("all") {
            return Ok(Self::All);
        }
        text.trim().parse().map(Self::Last).map_err(|_| "use a number from 1 to 65535, or `all`")
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Last(count) => count.fmt(f),
        }
    }
}

impl Retention {
    /// Returns the rule for `image`, or for images that have none of their own. A rule in conflict removes nothing.
    #[must_use]
    pub fn of(heads: &Heads, image: Option<&str>) -> Self {
        let known = heads.get(&head_name(image)).or(heads.get(HEAD));
        let settled = known.filter(|known| heads.lost_of(&known.head.name).is_empty());
        settled.and_then(|known| known.note.parse().ok()).unwrap_or(Self::All)
    }

    /// Returns the number of versions that stay; `None` if all do.
    #[must_use]
    pub fn count(self) -> Option<usize> {
        match self {
            Self::All => None,
            Self::Last(count) => Some(count.get().into()),
        }
    }

    /// Whether any rule removes versions.
    #[must_use]
    pub fn is_set(heads: &Heads) -> bool {
        heads.below(HEAD).any(|known| {
            matches!(
                (Decision::of(&known.head), known.note.parse()),
                (Decision::Retention(_), Ok(Self::Last(_)))
            )
        })
    }

    /// Signs it as the rule for `image`, or for all images.
    ///
    /// # Errors
    /// If that rule is in conflict.
    pub fn sign(self, signer: &mut Signer<'_>, image: Option<&str>) -> anyhow::Result<()> {
        let note = self.to_string();
        let draft = signer.draft(head_name(image), Some(Hash::of(note.as_bytes())));
        signer.sign_draft(Draft { note, ..draft })
    }
}

fn head_name(image: Option<&str>) -> String {
    Decision::Retention(image).to_string()
}
