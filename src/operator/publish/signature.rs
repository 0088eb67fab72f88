//! Who signed settings, and when.
//!
//! The format of signed settings cannot gain a timestamp that older programs would ignore. Heads do carry one, so the signer
//! adds a head `log/SLOT/KEY` that names the settings. `SLOT` is the generation modulo the number of settings that a store keeps.

use std::fmt;
use std::time::SystemTime;

use fabric::id::ObjectId;
use fabric::trust::{Head, OperatorId, Settings, Verified};
use model::calendar::utc;
use model::settings::MAX_EARLIER;
use serde::Serialize;

use super::Fabric;

/// The signer of settings, for `config log`. Field names are an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Signature {
    /// The name of the operator's key.
    pub operator: String,
    /// The key's fingerprint.
    pub key: String,
    /// Whether the key has been revoked.
    pub revoked: bool,
    /// The time by the signer's clock (RFC 3339); `None` if it is not known.
    pub signed_at: Option<String>,
}

impl Fabric {
    /// Returns who signed the settings `id`, and when.
    #[must_use]
    pub fn signature(&self, id: ObjectId, settings: &Verified<Settings>) -> Signature {
        let heads = self.heads.below(Head::LOG).chain(self.heads.get(Head::CONFIG));
        // The root key signs the heads of a revoked key again, with their times.
        let signed_at = heads
            .filter(|known| known.head.object() == Some(id))
            .filter(|known| known.operator == settings.operator || self.heads.is_root(known.operator))
            .find_map(|known| known.signed_at);
        Signature {
            operator: settings.operator_name.clone(),
            key: settings.operator.fingerprint(),
            revoked: self.heads.is_revoked(settings.operator),
            signed_at: signed_at.map(utc),
        }
    }
}

impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let revoked = if self.revoked { " (key revoked)" } else { "" };
        write!(
            f,
            "{:<20}  by {}{revoked}",
            self.signed_at.as_deref().unwrap_or("time unknown"),
            self.operator
        )
    }
}

/// Returns the name of the head that records when `key` signed the settings of this generation.
pub(super) fn log_head(generation: u64, key: OperatorId) -> String {
    format!("{}{}/{}", Head::LOG, generation % MAX_EARLIER as u64, key.fingerprint())
}

/// When a command signs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// Seconds since 1970; `None` if the clock is set before that.
    pub seconds: Option<u64>,
    /// Tells apart the changes that one key signs within a second.
    pub nonce: u64,
}

impl Moment {
    /// Reads the clock.
    #[must_use]
    pub fn now() -> Self {
        let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_else(|early| early.duration());
        Self { seconds: now(), nonce: u64::from(std::process::id()) << 32 | u64::from(time.subsec_nanos()) }
    }
}

/// Returns the seconds since 1970; `None` if the clock is set before that.
pub fn now() -> Option<u64> {
    SystemTime::UNIX_EPOCH.elapsed().ok().map(|time| time.as_secs())
}
