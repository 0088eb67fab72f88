//! Heads: an operator's statement that a name now points to an object or a node.
//!
//! Operators publish every change as a head. Their names are paths:
//!
//! | name | target |
//! |---|---|
//! | `config` | the signed [`Settings`](super::Settings) |
//! | `image/IMAGE/ARCH` | the signed [`Release`](super::Release) that machines of this image boot |
//! | `version/IMAGE/VERSION/ARCH` | the signed release of one version |
//! | `member/NAME` | the id of the node that has this name |
//! | `admission/…` | [the key and the revocations](crate::heads::Heads::voucher_of) of vouchers |
//! | `log/SLOT/KEY` | recent signed settings; the head says [when](super::DatedHead) they were signed |
//! | `log/cSLOT/KEY` | none: the head's note describes a recent command |
//! | `archive/ID` | none: the head lists [other heads](crate::heads::Heads::archive), and takes their place |
//! | `key/ID/NAME`, `revoked/ID` | none: the root key lists or revokes an operator key |
//!
//! Later versions add other first words. Nodes keep and pass on such heads without acting on them.

use serde::{Deserialize, Serialize};

use super::error::TrustError;
use super::release::Arch;
use super::signed::{Signed, Statement};
use super::text::{check_name, shorten};
use crate::codec;
use crate::id::{Hash, NodeId, ObjectId};

/// Longest name (bytes): an image, a version, an architecture and the separators.
const MAX_HEAD_NAME: usize = 192;

/// The statement that a name now means `target`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The name; see the table in this module.
    pub name: String,
    /// Orders the heads of this name; at least 1.
    pub generation: u64,
    /// An object or a node, depending on the name; `None` if the name is withdrawn.
    pub target: Option<Hash>,
}

impl Head {
    /// The name of the fabric's settings.
    pub const CONFIG: &'static str = "config";
    /// The prefix of the heads that record when settings were signed.
    pub const LOG: &'static str = "log/";
    /// The prefix of the heads that list names which are of no use any more.
    pub const ARCHIVE: &'static str = "archive/";

    /// Returns the name of the release that machines of `image` with this architecture boot.
    #[must_use]
    pub fn image(image: &str, arch: Arch) -> String {
        format!("image/{image}/{arch}")
    }

    /// Returns the name of one version of an image.
    #[must_use]
    pub fn version(image: &str, version: &str, arch: Arch) -> String {
        format!("version/{image}/{version}/{arch}")
    }

    /// Returns the name of a membership.
    #[must_use]
    pub fn member(name: &str) -> String {
        format!("member/{name}")
    }

    /// Returns the first word of the name, such as `image` or `member`.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.name.split('/').next().unwrap_or_default()
    }

    /// Returns the object, if there is a target and the target is an object.
    #[must_use]
    pub fn object(&self) -> Option<ObjectId> {
        self.target.filter(|_| self.kind() != "member").map(ObjectId)
    }

    /// Returns the member's name and its node, if this is a membership; no node if it was withdrawn.
    #[must_use]
    pub fn membership(&self) -> Option<(&str, Option<NodeId>)> {
        Some((self.name.strip_prefix("member/")?, self.target.map(NodeId)))
    }

    /// Whether it can change who is a member.
    #[must_use]
    pub fn concerns_members(&self) -> bool {
        ["member", "admission", "revoked-node"].contains(&self.kind())
            || self.revocation().is_some()
            || self.is_archive()
    }

    fn check(&self) -> Result<(), TrustError> {
        let plain = self.name.bytes().all(|byte| byte.is_ascii_graphic());
        let member = self.membership().map(|(name, _)| check_name("the name of the member", name));
        let problem = match member {
            Some(Err(why)) => Err(why),
            _ if !plain || !(1..=MAX_HEAD_NAME).contains(&self.name.len()) => Err(format!(
                "its name `{}` must be 1 to {MAX_HEAD_NAME} printable ASCII characters without spaces",
                shorten(&self.name).escape_default()
            )),
            _ if self.generation == 0 => Err("the generation is 0: the first is 1".into()),
            _ => Ok(()),
        };
        problem.map_err(|why| TrustError::Invalid { what: Self::NAME, why })
    }
}

/// A signed [`Head`].
pub type SignedHead = Signed<Head>;

impl Statement for Head {
    const KIND: u8 = 4;
    const NAME: &'static str = "head";
    const FORMAT: u8 = 1;
    /// Room for fields of later versions.
    const MAX_PAYLOAD: usize = MAX_HEAD_NAME + 128;

    fn to_payload(&self) -> Result<Vec<u8>, TrustError> {
        self.check()?;
        codec::encode(Self::NAME, self).map_err(|_| TrustError::Malformed { what: Self::NAME })
    }

    fn from_payload(_: u8, payload: &[u8]) -> Result<Self, TrustError> {
        let head: Self = codec::decode_prefix(Self::NAME, payload)
            .map_err(|_| TrustError::Malformed { what: Self::NAME })?;
        head.check()?;
        Ok(head)
    }
}
