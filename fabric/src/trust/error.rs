//! Errors of keys and signed statements.

use std::io;
use std::path::PathBuf;

use super::{OperatorId, TrustRoot};

/// Why a key or a signed statement is not accepted.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The bytes are not a signed statement of the expected kind.
    #[error("malformed {what}: fetch it again, or sign it again")]
    Malformed {
        /// What was expected.
        what: &'static str,
    },
    /// The statement is not of the expected kind.
    #[error("this is a signed statement of kind {kind}, not a {what}")]
    Kind {
        /// What was expected.
        what: &'static str,
        /// The kind that the statement has.
        kind: u8,
    },
    /// A later version of the program wrote the statement.
    #[error(
        "the {what} has format {format}, this program reads formats up to {known}: use the same program version on all nodes"
    )]
    Format {
        /// What was expected.
        what: &'static str,
        /// The format that the statement has.
        format: u8,
        /// The newest format that this program reads.
        known: u8,
    },
    /// The statement is too long.
    #[error("the {what} has {len} bytes, at most {max} are allowed")]
    TooLong {
        /// What was expected.
        what: &'static str,
        /// Length in bytes.
        len: usize,
        /// The bound in bytes.
        max: usize,
    },
    /// The statement belongs to another fabric.
    #[error(
        "the {what} belongs to the fabric {}, this is the fabric {}: sign it with an operator key of this fabric",
        theirs.fingerprint(), ours.fingerprint()
    )]
    OtherFabric {
        /// What was to be verified.
        what: &'static str,
        /// The trust root that the statement names.
        theirs: TrustRoot,
        /// The trust root of this fabric.
        ours: TrustRoot,
    },
    /// The trust root did not sign the grant.
    #[error("the trust root has not granted the operator key {}: the {what} is forged or damaged", operator.fingerprint())]
    BadGrant {
        /// What was to be verified.
        what: &'static str,
        /// The operator key that the grant names.
        operator: OperatorId,
    },
    /// The operator key did not sign the statement.
    #[error("the signature of the {what} is wrong: it is forged or damaged")]
    BadSignature {
        /// What was to be verified.
        what: &'static str,
    },
    /// The content of the statement is not valid.
    #[error("the {what} is not valid: {why}")]
    Invalid {
        /// What was checked.
        what: &'static str,
        /// What is wrong, and what would be valid.
        why: String,
    },
    /// The text is not a public key.
    #[error("`{text}` is not a {what}: 64 hexadecimal digits of an Ed25519 public key are needed")]
    ParseKey {
        /// What was expected.
        what: &'static str,
        /// The text.
        text: String,
    },
    /// The key file does not exist.
    #[error("there is no {what} at {}: {remedy}", path.display())]
    NoKey {
        /// Which key.
        what: &'static str,
        /// The expected file.
        path: PathBuf,
        /// What to do.
        remedy: &'static str,
    },
    /// There is a key file already, which is never replaced.
    #[error("there is already a {what} at {}: keep it, and name another directory with --fabric", path.display())]
    KeyExists {
        /// Which key.
        what: &'static str,
        /// The file.
        path: PathBuf,
    },
    /// Other users may read a secret key.
    #[error(
        "other users may read the {what} {} (mode {mode:04o}): `chmod 600` it. If somebody may have copied it, see `bootfabric key --help`",
        path.display()
    )]
    Exposed {
        /// Which key.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The key file is damaged.
    #[error("{} does not contain a {what}: restore it from a backup", path.display())]
    BadKeyFile {
        /// Which key.
        what: &'static str,
        /// The file.
        path: PathBuf,
    },
    /// A file cannot be read or written.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What failed.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// The system returns no random bytes.
    #[error("the system returns no random bytes for a new key")]
    Random(#[source] getrandom::Error),
}
