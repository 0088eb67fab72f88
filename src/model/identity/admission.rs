//! What a first stage reports to its boot server while it waits to be admitted.
//!
//! The report is a sentence, because released versions of bootfabric display it and search in it. So never change its words.
//! The node that has booted the machine parses the report once, and passes the [`Request`] on to other nodes.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::WAITING;

/// How an agent's reason for waiting begins if the machine never was a member.
pub const NOT_ADMITTED: &str = "this machine waits to be admitted";
/// How that reason begins if the machine was revoked.
pub const REVOKED: &str = "the membership of this machine was revoked";
const BEFORE_ID: &str = ", its id is ";

/// A machine's request to be admitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The id of the machine's node, or the beginning of that; empty if the report was cut short.
    pub id: String,
    /// Whether the machine was a member before.
    pub is_revoked: bool,
}

impl Request {
    /// Reads the `text` that a first stage has reported for a `phase`; `None` if it is about something else.
    pub fn read(phase: &str, text: &str) -> Option<Self> {
        if phase != WAITING {
            return None;
        }
        let (what, rest) = text.split_once(BEFORE_ID).unwrap_or((text, ""));
        let id = rest.chars().take_while(char::is_ascii_hexdigit).collect();
        Some(Self { id, is_revoked: what.ends_with("was revoked") })
    }
}

impl fmt::Display for Request {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.is_revoked { "its membership was revoked" } else { "waits to be admitted" };
        write!(formatter, "{what}{BEFORE_ID}{}", self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reports_of_first_stages_are_read() {
        for (phase, text, is_revoked) in [
            ("waiting", "waits to be admitted, its id is 3f", false),
            ("waiting", "waits to be admitted, its id is 3f; the list's key was revoked", false),
            ("waiting", "its membership was revoked, its id is 3f`reboot`", true),
        ] {
            assert_eq!(Request::read(phase, text), Some(Request { id: "3f".into(), is_revoked }), "{text}");
        }
        assert_eq!(Request::read("release", "a key that was revoked has signed it"), None);
    }

    #[test]
    fn a_request_keeps_the_released_words() {
        let text = |is_revoked| Request { id: "3f".into(), is_revoked }.to_string();
        assert_eq!(text(false), "waits to be admitted, its id is 3f");
        assert_eq!(text(true), "its membership was revoked, its id is 3f");
    }
}
