//! What is wrong with a node, and whether it boots machines in spite of that.

use std::net::Ipv4Addr;

use config::network::fault::{NetworkFault, Problem};
use fleet::facts::{FaultKind, Symptom};
use linux::mac::Mac;
use model::text::Printable;
use model::units::{human_bytes, human_seconds};
use pxe::dhcp::Standing;
use serde::{Deserialize, Serialize};

/// How many nodes must report that they cannot reach a node before that node is taken out of service.
pub(crate) const WITNESSES: usize = 2;

/// Whether this node boots machines, and what it has found wrong with itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fitness {
    /// Whether the node serves as usual, is only a reserve, or answers nothing.
    pub(crate) standing: Standing,
    pub(crate) faults: Vec<Fault>,
    pub(crate) is_revoked: bool,
    /// Whether an operator has stopped DHCP on all nodes. That is no fault: the node serves all else.
    pub(crate) is_stopped: bool,
}

impl Default for Fitness {
    fn default() -> Self {
        Self { standing: Standing::Serving, faults: Vec::new(), is_revoked: false, is_stopped: false }
    }
}

impl Fitness {
    /// Whether the node has not stepped back.
    pub(crate) fn serves(&self) -> bool {
        self.standing == Standing::Serving
    }

    /// Returns the standing of the node's DHCP service.
    pub(crate) fn dhcp_standing(&self) -> Standing {
        if self.is_stopped { Standing::Silent } else { self.standing }
    }

    /// Whether the node answers DHCP as usual: it has not stepped back, and DHCP is not stopped.
    pub(crate) fn answers(&self) -> bool {
        self.dhcp_standing() == Standing::Serving
    }
}

/// Something that a node has found wrong with itself. Nodes send it to each other: add variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Fault {
    /// The node's store has no room for the boot blobs of an image in use.
    StoreFull,
    /// The node has too little free memory for those boot blobs.
    NoMemory,
    /// Chunks in the node's store are damaged, and no node has sent good ones yet.
    Damaged {
        /// How many.
        chunks: u32,
    },
    /// The node has lately replaced damaged chunks.
    Repaired {
        /// How many.
        chunks: u32,
    },
    /// The node sends much more slowly than other nodes.
    Slow {
        /// The rate that the node has measured.
        bytes_per_second: u64,
    },
    /// Another running node has this node's MAC address.
    SameMac {
        /// The address of that node.
        other: Ipv4Addr,
    },
    /// Another running node has this node's key.
    SameKey {
        /// The address of that node.
        other: Ipv4Addr,
    },
    /// A node of another fabric answers DHCP on this node's switch.
    OtherFabric {
        /// The address of that node.
        server: Ipv4Addr,
    },
    /// A health check of the node's machine fails.
    HealthCheck {
        /// The name of the check's file.
        check: String,
        /// The last line of the check's output, or another reason.
        line: String,
    },
    /// The node's clock is far from those of most other nodes.
    Clock {
        /// By how much the clock is ahead; negative if it is behind.
        seconds: i64,
    },
    /// A DHCP server refuses the node's address.
    LeaseRefused {
        /// The server that refuses the address.
        server: Ipv4Addr,
    },
    /// The lease of the node's address has ended, and no server answers.
    LeaseEnded {
        /// The server that had granted it.
        server: Ipv4Addr,
    },
    /// A device on the node's switch answers ARP for every address.
    ProxyArp {
        /// The device's MAC address.
        device: [u8; 6],
    },
    /// The site's DHCP server has not given the node a lease since the node started.
    NoLease,
    /// The node's own interface, routes or firewall keep machines from reaching it.
    Network(NetworkFault),
}

impl Fault {
    /// Longest name and line of a health check in bytes. With most other faults, they fit into one record.
    pub(crate) const MAX_CHECK: usize = 40;
    pub(crate) const MAX_LINE: usize = 120;

    pub(crate) fn kind(&self) -> FaultKind {
        match self {
            Self::StoreFull => FaultKind::StoreFull,
            Self::NoMemory => FaultKind::NoMemory,
            Self::Damaged { .. } => FaultKind::Damaged,
            Self::Repaired { .. } => FaultKind::Repaired,
            Self::Slow { .. } => FaultKind::Slow,
            Self::SameMac { .. } => FaultKind::SameMac,
            Self::SameKey { .. } => FaultKind::SameKey,
            Self::OtherFabric { .. } => FaultKind::OtherFabric,
            Self::HealthCheck { .. } => FaultKind::HealthCheck,
            Self::Clock { .. } => FaultKind::Clock,
            Self::LeaseRefused { .. } | Self::LeaseEnded { .. } | Self::NoLease => FaultKind::Lease,
            Self::ProxyArp { .. } => FaultKind::ProxyArp,
            Self::Network(NetworkFault {
                problem: Problem::Firewall(_) | Problem::NoRequests { .. },
                ..
            }) => FaultKind::Blocked,
            Self::Network(_) => FaultKind::Network,
        }
    }

    /// Whether the fault can make the node step back. A firewall needs [`WITNESSES`]: its rules may treat real
    /// machines unlike the node's probes, and neighbours test only a node that serves.
    pub(crate) fn is_certain(&self) -> bool {
        self.kind() != FaultKind::Blocked
    }

    pub(crate) fn symptom(&self) -> Symptom {
        let detail = match self {
            Self::Network(fault) => {
                return Symptom { kind: self.kind(), detail: fault.cause(), remedy: Some(fault.remedy()) };
            }
            Self::StoreFull => "its store has no room for the kernel of an image in use".to_owned(),
            Self::NoMemory => "it has too little free memory for the kernel of an image in use".to_owned(),
            Self::Damaged { chunks } => format!("damaged chunks that no node has replaced: {chunks}"),
            Self::Repaired { chunks } => format!("chunks that it has replaced: {chunks}"),
            Self::Slow { bytes_per_second } => format!("it sends {}/s", human_bytes(*bytes_per_second)),
            Self::SameMac { other } => format!("the node at {other} has the same MAC address"),
            Self::SameKey { other } => format!("the node at {other} has the same node key"),
            Self::OtherFabric { server } => format!("{server} answers DHCP for another fabric"),
            Self::ProxyArp { device } => format!("{} answers ARP for every address", Mac(*device)),
            Self::HealthCheck { check, line } => Printable::line(&format!("{check}: {line}")).to_string(),
            Self::LeaseRefused { server } => format!("the DHCP server {server} refuses its address"),
            Self::LeaseEnded { server } => format!("its lease has ended, and {server} does not answer"),
            Self::NoLease => "it waits for a lease from the site's DHCP server".to_owned(),
            Self::Clock { seconds } => {
                let side = if *seconds > 0 { "ahead of" } else { "behind" };
                format!("its clock is {} {side} those of most nodes", human_seconds(seconds.unsigned_abs()))
            }
        };
        Symptom::new(self.kind(), detail)
    }
}

/// A summary of a node's `up --files`. Nodes send it to each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FilesSummary {
    /// Equal on nodes with the same files.
    pub(crate) digest: u64,
    /// Whether one of them has the name of a loader of an image.
    pub(crate) replaces_loader: bool,
}
