//! Says what a machine boots next, and why.

use model::names::split;
use operator::choice::{Boot, Reason};
use rollout::operator::release_for_all;
use serde::{Deserialize, Serialize};

/// The next network boot of a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Boots {
    /// `NAME@VERSION`, or the local disk.
    pub image: String,
    /// Why the machine boots this version.
    #[serde(flatten)]
    pub reason: Reason,
    /// The reason as text for people.
    pub text: String,
}

impl Boots {
    /// Describes a `boot`. A machine that `cannot_boot` may need another version, and a release alone may not give it one.
    pub(crate) fn new(Boot { image, reason, .. }: &Boot, cannot_boot: bool) -> Self {
        let mut text = format!("Its next network boot is {image} ({reason}).");
        if cannot_boot && matches!(reason, Reason::Rollout { finished: true, .. }) {
            let command = release_for_all(&format!("{}@VERSION", split(image).0));
            text = format!("{text} `{command}` gives all machines another version.");
        }
        Self { image: image.clone(), reason: reason.clone(), text }
    }
}
