//! The version of this program, and the versions that other nodes announce.

use std::fmt;
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

/// The edition of this program. It rises by one with the first new field of the configuration after a release, or
/// with a new ability that commands must know of.
pub const EDITION: u32 = 18;
/// The edition of the previous release, which is the oldest program that this one works beside.
pub const PREVIOUS_EDITION: u32 = 17;
/// The first edition whose machines join with a voucher.
pub const VOUCHER_EDITION: u32 = 18;
/// The first edition whose nodes hand over in a rollout, and keep the root of a disk for another build of its version.
pub const HANDS_OVER: u32 = 18;
/// The edition of a node or a first stage that names none.
pub const FIRST_EDITION: u32 = 1;

/// See [`set_commit`].
static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets the commit that the program was built from. As a constant in this crate, it would rebuild all others after each edit.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The version of a node's program. Field names are an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The version of the package, such as `0.1.0`; empty if it is unknown.
    #[serde(default, rename = "version")]
    pub(crate) number: String,
    /// The commit that it was built from, if that is known.
    #[serde(default)]
    pub commit: Option<String>,
    /// The edition of the configuration language that it reads.
    #[serde(default = "first_edition")]
    pub edition: u32,
}

fn first_edition() -> u32 {
    FIRST_EDITION
}

impl Version {
    /// Returns the version of this program.
    pub fn own() -> Self {
        let commit = COMMIT.get().copied().filter(|commit| !commit.is_empty());
        Self {
            number: env!("CARGO_PKG_VERSION").to_owned(),
            commit: commit.map(str::to_owned),
            edition: EDITION,
        }
    }

    /// Whether this version is of a later release than `other`. Two builds of one release have no order.
    pub fn is_later_than(&self, other: &Self) -> bool {
        let order = |version: &Self| {
            let numbers = version.number.split('.').map_while(|number| number.parse::<u32>().ok());
            (numbers.collect::<Vec<_>>(), version.edition)
        };
        order(self) > order(other)
    }

    /// Returns the form that a node announces: `0.1.0+e2.1a2b3c4`. The commit is cut where the field ends.
    pub fn announced(&self) -> String {
        let commit = self.commit.as_ref().map_or_default(|commit| format!(".{commit}"));
        let text = format!("{}+e{}{commit}", self.number, self.edition);
        text.chars().filter(char::is_ascii_graphic).take(fabric::swarm::MAX_VERSION).collect()
    }

    /// Parses what a node announces. Any peer can choose the text, so control characters are dropped.
    pub fn from_announced(text: &str) -> Self {
        let text: String = text.chars().filter(char::is_ascii_graphic).collect();
        let (number, build) = text.split_once("+e").unwrap_or((&text, ""));
        let mut build = build.splitn(2, '.');
        let edition = build.next().and_then(|edition| edition.parse().ok()).unwrap_or(FIRST_EDITION);
        Self { number: number.to_owned(), commit: build.next().map(str::to_owned), edition }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.number.is_empty() { "unknown" } else { &self.number })?;
        self.commit.iter().try_for_each(|commit| write!(f, " ({commit})"))
    }
}

/// Returns the text of `--version`.
pub fn text() -> &'static str {
    static TEXT: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| Version::own().to_string());
    &TEXT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announced_versions_are_read_back() {
        for commit in [None, Some("1a2b3c4"), Some("1a2b3c4-dirty")] {
            let version = Version { number: "0.1.0".into(), commit: commit.map(Into::into), edition: 12 };
            assert_eq!(Version::from_announced(&version.announced()), version);
        }
        let long = Version { commit: Some("a".repeat(40)), ..Version::own() };
        assert_eq!(long.announced().len(), fabric::swarm::MAX_VERSION);
        assert_eq!(Version::from_announced(&long.announced()).edition, EDITION);
    }

    #[test]
    fn a_plain_number_means_the_first_edition() {
        let version = Version::from_announced("0.1.0");
        assert_eq!((version.to_string().as_str(), version.edition), ("0.1.0", FIRST_EDITION));
        assert_eq!(Version::from_announced("1\n\x1b[2J+e2.a\rb").to_string(), "1[2J (ab)");
    }
}
