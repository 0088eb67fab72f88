//! How far a network boot has come.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// A stage of a network boot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BootStage {
    /// The machine has no boot file yet.
    #[default]
    Dhcp,
    /// The machine loads its loader.
    Loader,
    /// The machine loads the boot script.
    Script,
    /// The machine loads its kernel.
    Kernel,
    /// The machine loads or runs its first stage.
    FirstStage,
    /// The machine's node has joined the swarm.
    Node,
    /// The machine's own init has started.
    Running,
    /// The machine has started a third-party image, or its local disk.
    Foreign,
}

/// The last thing that happened within a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastStep {
    /// A node offered an address.
    Offer,
    /// A node named a boot file, and does not know the machine's address.
    ProxyOffer,
    /// The machine has an address.
    Ack,
    /// A node refused the address that the machine requested.
    Nak,
    /// The machine found its address in use.
    Decline,
    /// No address was free.
    PoolFull,
    /// The transfer of the stage's file has ended.
    File,
    /// The first stage has sent a report.
    Report,
}

impl LastStep {
    /// Returns the step with this name.
    pub fn named(name: &str) -> Option<Self> {
        let all = [
            Self::Offer,
            Self::ProxyOffer,
            Self::Ack,
            Self::Nak,
            Self::Decline,
            Self::PoolFull,
            Self::File,
            Self::Report,
        ];
        all.into_iter().find(|step| step.name() == name)
    }

    /// Returns the name in the states that nodes exchange: add, never rename.
    pub fn name(self) -> &'static str {
        match self {
            Self::Offer => "offer",
            Self::ProxyOffer => "proxy-offer",
            Self::Ack => "ack",
            Self::Nak => "nak",
            Self::Decline => "decline",
            Self::PoolFull => "pool-full",
            Self::File => "file",
            Self::Report => "report",
        }
    }
}

impl BootStage {
    /// Returns the stage with this name.
    pub fn named(name: &str) -> Option<Self> {
        let all = [
            Self::Dhcp,
            Self::Loader,
            Self::Script,
            Self::Kernel,
            Self::FirstStage,
            Self::Node,
            Self::Running,
            Self::Foreign,
        ];
        all.into_iter().find(|stage| stage.name() == name)
    }

    /// Returns the name in events, in the status and in the states that nodes exchange.
    pub fn name(self) -> &'static str {
        match self {
            Self::Dhcp => "dhcp",
            Self::Loader => "loader",
            Self::Script => "script",
            Self::Kernel => "kernel",
            Self::FirstStage => "first-stage",
            Self::Node => "node",
            Self::Running => "running",
            Self::Foreign => model::foreign::MARK,
        }
    }
}

/// A boot file that another DHCP server gives a machine. Nodes send it to each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherFile {
    /// The address of the other DHCP server.
    pub server: Ipv4Addr,
    /// The name of the file; empty for a boot menu.
    pub name: String,
}

impl std::fmt::Display for OtherFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&model::event::text::other_boot_file(self.server, &self.name))
    }
}
