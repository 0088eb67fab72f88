//! The request with which a machine asks a member for a voucher, and the answer.
//!
//! Both travel over plain HTTP. Neither is secret: a voucher is of use only with the node's key. The request has an
//! HMAC keyed by the machine's UUID, so that a listener does not learn the UUID.

use fabric::id::NodeId;
use fabric::trust::TrustRoot;
use linux::mac::Mac;
use pxe::dhcp::config::MachineId;
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::ROUTE;
use super::claim::uuid_key;

/// The route of a request, below [`ROUTE`].
const VOUCHER: &str = "voucher/";
/// The route below [`ROUTE`] at which a member serves the head that has closed its fabric.
pub const CLOSED_ROUTE: &str = "closed";
/// The file in the state directory with the node's voucher.
pub const FILE: &str = "voucher";
/// What the HMAC begins with.
const PROOF: &[u8] = b"bootfabric voucher request 1";

/// A machine's request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The MAC address that the machine reports.
    pub mac: Mac,
    /// The machine's node id.
    pub node: NodeId,
    proof: Vec<u8>,
}

/// A member's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// Members of this fabric do not vouch.
    NoVouchers,
    /// A condition does not hold.
    Refused(Refusal),
    /// The voucher, with the head that makes it valid.
    Voucher(Vec<u8>),
}

/// Why a member does not vouch for a machine. Records encode a variant by its position: add variants at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Refusal {
    /// The request comes from a port that any user can bind.
    UserPort,
    /// No node has answered a PXE request of this MAC address lately.
    NoPxeRequest,
    /// The machine has started a third-party image or its local disk since.
    OtherImage,
    /// The request comes from an address that nodes cannot tie to that PXE request.
    OtherAddress,
    /// A member with this MAC address or this address is running.
    Running,
    /// An operator has revoked the machine or its key.
    Revoked,
    /// The configuration has another UUID for the machine.
    OtherUuid,
    /// The machine is not known, and the configuration has secrets.
    Unknown,
}

impl Refusal {
    /// Whether the refusal may end within seconds: a record is on its way, or the machine's previous boot times out.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::NoPxeRequest | Self::OtherImage | Self::OtherAddress | Self::Running)
    }
}

impl Request {
    /// Makes the request of `node` on the machine with this `mac` and `uuid`.
    pub fn new(trust_root: &TrustRoot, mac: Mac, node: NodeId, uuid: Option<MachineId>) -> Self {
        let mut request = Self { mac, node, proof: Vec::new() };
        if let Some(uuid) = uuid {
            request.proof = hmac::sign(&uuid_key(trust_root, uuid), &request.proven()).as_ref().to_vec();
        }
        request
    }

    /// Parses the part of a route after [`ROUTE`].
    pub fn parse(route: &str) -> Option<Self> {
        let mut parts = route.strip_prefix(VOUCHER)?.split('/');
        let mac = Mac(hex::decode(parts.next()?).ok()?.try_into().ok()?);
        let node = parts.next()?.parse().ok()?;
        let proof = hex::decode(parts.next().unwrap_or_default()).ok()?;
        Some(Self { mac, node, proof })
    }

    /// Returns the route to request, with the leading slash.
    pub fn route(&self) -> String {
        let route = format!(
            "/{ROUTE}{VOUCHER}{}/{}/{}",
            hex::encode(self.mac.0),
            self.node,
            hex::encode(&self.proof)
        );
        route.trim_suffix('/').to_owned()
    }

    /// Whether the machine knows `uuid`.
    pub fn proves(&self, trust_root: &TrustRoot, uuid: MachineId) -> bool {
        hmac::verify(&uuid_key(trust_root, uuid), &self.proven(), &self.proof).is_ok()
    }

    /// Returns the message that the HMAC in `proof` covers.
    fn proven(&self) -> Vec<u8> {
        [PROOF, &self.mac.0, self.node.0.as_bytes()].concat()
    }
}
