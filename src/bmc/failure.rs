//! What can go wrong with a BMC, each with its remedy.
//!
//! No message names its machine or address, so that equal failures fold into one line.

use std::time::Duration;

/// The prefix of the reason in `Failure::NoAnswer` that marks a timeout.
const TIMEOUT: &str = "--timeout";
/// Longest text of a BMC or a program that a message repeats, in characters.
const MAX_QUOTED: usize = 200;

/// Why a BMC did not do what the operator asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The configuration gives the machine no BMC.
    #[error("no BMC: set bmc.address in the configuration")]
    NoBmc,
    /// The operator has stored no password for the BMC.
    #[error("no password: store one with `bootfabric bmc password`")]
    NoPassword,
    /// The BMC is off, out of reach, or hangs.
    #[error("the BMC does not answer ({0}): check its cable, bmc.address and bmc.protocol, or reset the BMC")]
    NoAnswer(String),
    /// The BMC has no kind of TLS that curl accepts.
    #[error(
        "the TLS handshake failed ({0}): check bmc.port; if the BMC is old, update its firmware, or set bmc.protocol = \"ipmi\""
    )]
    Handshake(String),
    /// The BMC refused the user or the password.
    #[error(
        "wrong user or password, not retried: check bmc.user, or store another with `bootfabric bmc password`"
    )]
    Login,
    /// The BMC's TLS key is not the pinned one.
    #[error(
        "the certificate has changed, so no password was sent: if you replaced or reset the BMC, run `bootfabric bmc trust`"
    )]
    KeyChanged,
    /// The BMC's TLS key is not the one in the configuration.
    #[error(
        "the certificate does not match bmc.fingerprint, so no password was sent: correct or remove that field"
    )]
    WrongFingerprint,
    /// The BMC has refused the request, or cannot do it.
    #[error("{0}")]
    Refused(String),
    /// A file or a program of this computer failed.
    #[error("{0}")]
    Local(String),
    /// The BMC rejects boot settings while the machine is in its power-on self-test (POST).
    #[error("the BMC refuses a network boot while the firmware starts: use `bootfabric power cycle`")]
    InFirmware,
    /// A cycle failed halfway.
    #[error("the cycle stopped halfway, so the machine may be off: {0}")]
    LeftOff(Box<Failure>),
}

impl Failure {
    /// Returns the failure's name in JSON output. The names are a public interface.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::NoBmc => "no-bmc",
            Self::NoPassword => "no-password",
            Self::NoAnswer(_) | Self::Handshake(_) => "no-answer",
            Self::Login => "login",
            Self::KeyChanged | Self::WrongFingerprint => "certificate",
            Self::Refused(_) | Self::InFirmware => "refused",
            Self::Local(_) => "local",
            Self::LeftOff(_) => "left-off",
        }
    }

    /// Whether the BMC did not answer in time.
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::NoAnswer(why) if why.starts_with(TIMEOUT))
    }

    /// Whether the failure may be transient, and a retry cannot lock the account.
    pub(crate) fn may_pass(&self) -> bool {
        matches!(self, Self::NoAnswer(_) | Self::Handshake(_) | Self::Refused(_) | Self::InFirmware)
    }

    pub(crate) fn timeout(timeout: Duration) -> Self {
        Self::NoAnswer(format!("{TIMEOUT} of {} s", timeout.as_secs()))
    }

    pub(crate) fn ignored_boot() -> Self {
        Self::Refused(
            "the BMC accepts the network boot, but does not set it: check --bios, update the BMC, or set the boot order in the firmware"
                .to_owned(),
        )
    }

    pub(crate) fn not_a_bmc() -> Self {
        Self::Refused(
            "the answer is malformed, or too long for a BMC: check bmc.address and bmc.port".to_owned(),
        )
    }

    pub(crate) fn local(error: impl Into<anyhow::Error>) -> Self {
        Self::Local(format!("{:#}", error.into()))
    }
}

/// Returns text from a BMC as one short line that is safe for a terminal.
pub(crate) fn quoted(text: &str) -> String {
    let plain = |c: char| if c.is_ascii_graphic() { c } else { ' ' };
    text.trim().trim_end_matches('.').chars().take(MAX_QUOTED).map(plain).collect()
}
