//! The faults of a node as people see them, and what they do to the machines that boot from it.

use serde::{Deserialize, Serialize};

/// The kinds of faults that a node or its neighbours can find. The worst come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// An operator has revoked the node, and it still runs.
    Revoked,
    /// The node's interface, address or routes keep machines from reaching it.
    Network,
    /// A neighbour cannot reach the node's ports, or the node's own firewall blocks them.
    Blocked,
    /// Another server answers on the node's HTTP port.
    PortTaken,
    /// Another running node has this node's key.
    SameKey,
    /// Another running node has this node's MAC address.
    SameMac,
    /// The node's store has no room for the boot blobs of an image in use.
    StoreFull,
    /// The node has too little free memory for those boot blobs.
    NoMemory,
    /// The node's store has damaged chunks.
    Damaged,
    /// The node sends much more slowly than other nodes.
    Slow,
    /// A health check of the node's machine fails.
    HealthCheck,
    /// The node uses its address without a lease.
    Lease,
    /// The node's clock is far from those of most other nodes.
    Clock,
    /// Another fabric answers DHCP on this node's switch.
    OtherFabric,
    /// A device on the node's switch answers ARP for every address.
    ProxyArp,
    /// Machines get other files from the node's `up --files` than from other nodes.
    FilesDiffer,
    /// The node has lately replaced damaged chunks.
    Repaired,
}

impl FaultKind {
    /// All kinds, in order.
    pub const ALL: [Self; 17] = [
        Self::Revoked,
        Self::Network,
        Self::Blocked,
        Self::PortTaken,
        Self::SameKey,
        Self::SameMac,
        Self::StoreFull,
        Self::NoMemory,
        Self::Damaged,
        Self::Slow,
        Self::HealthCheck,
        Self::Lease,
        Self::Clock,
        Self::OtherFabric,
        Self::ProxyArp,
        Self::FilesDiffer,
        Self::Repaired,
    ];

    /// Returns the name in JSON, events and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Revoked => "revoked",
            Self::Network => "network",
            Self::Blocked => "blocked",
            Self::PortTaken => "port-taken",
            Self::SameKey => "same-key",
            Self::SameMac => "same-mac",
            Self::StoreFull => "store-full",
            Self::NoMemory => "no-memory",
            Self::Damaged => "damaged",
            Self::Slow => "slow",
            Self::HealthCheck => "health-check",
            Self::Lease => "lease",
            Self::Clock => "clock",
            Self::OtherFabric => "other-fabric",
            Self::ProxyArp => "proxy-arp",
            Self::FilesDiffer => "files-differ",
            Self::Repaired => "repaired",
        }
    }

    /// Returns what such a fault does to boots.
    pub fn impact(self) -> Impact {
        match self {
            Self::Revoked | Self::Network | Self::Blocked | Self::PortTaken => Impact::Unreachable,
            Self::SameKey | Self::SameMac | Self::StoreFull | Self::NoMemory | Self::Damaged | Self::Slow => {
                Impact::Impaired
            }
            Self::HealthCheck
            | Self::Lease
            | Self::Clock
            | Self::OtherFabric
            | Self::ProxyArp
            | Self::FilesDiffer
            | Self::Repaired => Impact::None,
        }
    }
}

/// What a node's faults do to the machines that boot from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    /// The machines boot as usual.
    None,
    /// The machines boot late, or the node's script sends them to other nodes.
    Impaired,
    /// The machines do not get the node's script.
    Unreachable,
}

impl Impact {
    /// Returns the worst impact of these faults.
    pub fn of(kinds: impl IntoIterator<Item = FaultKind>) -> Self {
        kinds.into_iter().map(FaultKind::impact).max().unwrap_or(Self::None)
    }
}

/// A fault as people see it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Symptom {
    /// The kind of the fault.
    pub kind: FaultKind,
    /// What was found.
    pub detail: String,
    /// What to do, if the node has found the exact cause in its own network.
    pub remedy: Option<String>,
}

impl Symptom {
    /// Returns a fault that has the usual remedy of its kind.
    pub fn new(kind: FaultKind, detail: String) -> Self {
        Self { kind, detail, remedy: None }
    }

    /// Returns the fault of a revoked node that still runs.
    pub fn revoked() -> Self {
        Self::new(FaultKind::Revoked, "its membership was revoked".to_owned())
    }
}

/// What keeps a node from reaching a neighbour. Nodes send it to each other: add variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// The neighbour is up, but these ports do not answer.
    Firewall {
        /// The TCP ports.
        tcp: Vec<u16>,
        /// The UDP ports.
        udp: Vec<u16>,
    },
    /// The neighbour is in the same subnet and has other peers, but does not answer ARP.
    Isolation,
    /// Small packets arrive, but none of this size.
    Mtu(u32),
    /// Another server answers on this port, which is that of the neighbour's HTTP service.
    PortTaken(u16),
}

impl Obstacle {
    /// Whether the obstacle stops a machine that boots from the neighbour. Firmware uses no large packets.
    pub fn stops_boots(&self) -> bool {
        self.kind().is_some()
    }

    /// Returns the neighbour's fault, if it stops boots.
    pub fn kind(&self) -> Option<FaultKind> {
        match self {
            Self::Firewall { .. } | Self::Isolation => Some(FaultKind::Blocked),
            Self::PortTaken(_) => Some(FaultKind::PortTaken),
            Self::Mtu(_) => None,
        }
    }

    /// Says what the node `tester` has found.
    pub fn describe(&self, tester: &str) -> String {
        match self {
            Self::Firewall { tcp, udp } => {
                let tcp = tcp.iter().map(|port| format!("{port}/tcp"));
                let ports: Vec<_> = tcp.chain(udp.iter().map(|port| format!("{port}/udp"))).collect();
                format!("{tester} cannot reach {}", ports.join(", "))
            }
            Self::Isolation => format!("no frames pass between it and {tester}"),
            Self::Mtu(bytes) => format!("packets of {bytes} bytes from {tester} do not arrive"),
            Self::PortTaken(port) => format!("another server answers {tester} on {port}/tcp"),
        }
    }
}
