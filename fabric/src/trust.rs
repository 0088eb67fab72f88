//! Keys, and the statements that operators sign with them.
//!
//! The identity of a fabric is its trust root, an Ed25519 public key. The root key grants operator keys, and operator
//! keys sign statements ([`Release`], [`Settings`], [`Head`]). Each signed statement contains the grant of its
//! operator key: a certificate that the root key has signed. So a node needs only the trust root to verify a statement: no
//! list of operators, no clock, no name server.
//! Statements are stored and passed on as the bytes that were received, and never encoded again.
//!
//! This module owns keys and their files ([`KeyDir`]), envelopes ([`Signed`]) and statements. It never touches the
//! network, and never decides what a node does with a valid statement. An old statement stays valid:
//! [`heads`](crate::heads) protect against replay, and revoke operator keys.

mod configuration;
mod dated;
mod encrypted;
mod error;
mod grant;
mod head;
mod history;
mod key;
mod keydir;
mod references;
mod release;
mod settings;
mod signed;
mod text;
mod voucher;

pub use configuration::{ConfigurationFiles, MAX_CONFIGURATION, decode_configuration, encode_configuration};
pub(crate) use dated::MAX_ARCHIVE;
pub use dated::{Basis, Build, DatedHead};
pub use encrypted::Encrypted;
pub use error::TrustError;
pub use grant::{Grant, Operator};
pub use head::{Head, SignedHead};
pub use history::{ChangeId, History};
pub use key::{AdmissionId, AdmissionKey, OperatorId, OperatorKey, RootKey, TrustRoot};
pub use keydir::KeyDir;
pub use references::references;
pub use release::{Arch, Loader, Release, RootFormat, RootMode, SignedRelease};
pub use settings::{Settings, SignedSettings, Subnet};
pub use signed::{Signed, Statement, Verified};
pub use text::check_kernel_args;
pub use voucher::Voucher;
