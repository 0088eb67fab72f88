//! Tracks which servers each node of a simulated cold start knows. A server is a node that can boot other machines.
//!
//! The nodes learn of servers through a simulated swarm. Without one, all nodes know each server at once.

use std::time::Duration;

use fabric::exchange::sim::Scenario;
use fabric::swarm::sim::{LinkChange, Network};
use serde::Serialize;

/// Most machines whose swarm is simulated. Its cost grows with their square.
pub const MAX_SWARM: u32 = 1000;
/// The number of peers that the dial policy wants.
pub const DIALLED_DEGREE: u32 = 32;
/// How long the swarm runs after the last machine has begun its root. Dialling takes a few seconds.
const SETTLING: Duration = Duration::from_secs(10);

/// The figures of the simulated swarm.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Swarm {
    /// The fewest peers that a node has in the end.
    pub fewest_peers: usize,
    /// The most peers that a node has in the end.
    pub most_peers: usize,
    /// The most bytes that a node has sent for membership and records.
    pub most_sent: u64,
}

/// The nodes. Machine 0 is the origin.
pub(super) enum Members {
    /// A simulated network that runs the product's own logic for membership, dialling and records.
    Swarm(Box<Network>),
    /// No swarm: all nodes know these servers.
    Known(Vec<usize>),
}

impl Members {
    /// Simulates the swarm if that is affordable, and if `scenario` asks for the neighbours that real nodes want.
    pub(super) fn new(scenario: &Scenario) -> Self {
        if scenario.nodes <= MAX_SWARM && scenario.degree == DIALLED_DEGREE {
            Self::Swarm(Box::new(Network::new(scenario.seed)))
        } else {
            Self::Known(Vec::new())
        }
    }

    pub(super) fn run_until(&mut self, at: Duration) {
        if let Self::Swarm(network) = self {
            network.run_until(at);
        }
    }

    pub(super) fn start(&mut self, machine: usize, first_peers: &[usize]) {
        if let Self::Swarm(network) = self {
            network.start(machine, first_peers);
        }
    }

    /// Announces that `machine` has become a server.
    pub(super) fn set_boots(&mut self, machine: usize) {
        match self {
            Self::Swarm(network) => network.set_boots(machine),
            Self::Known(servers) => servers.push(machine),
        }
    }

    /// Returns the servers that `machine` knows, without itself.
    pub(super) fn servers(&self, machine: usize) -> Vec<usize> {
        let mut servers = match self {
            Self::Swarm(network) => network.booting(machine),
            Self::Known(servers) => servers.clone(),
        };
        servers.retain(|&server| server != machine);
        servers
    }

    /// Lets the swarm settle, and returns its links and figures; `None` without a swarm.
    ///
    /// `machines` is the number of nodes without the origin, and `last` the time at which the last one begins its root.
    pub(super) fn finish(self, machines: usize, last: Duration) -> Option<(Vec<LinkChange>, Swarm)> {
        let Self::Swarm(mut network) = self else { return None };
        network.run_until(network.now().max(last) + SETTLING);
        let peers = (0..=machines).map(|machine| network.peers(machine).len());
        let figures = Swarm {
            fewest_peers: peers.clone().min()?,
            most_peers: peers.max()?,
            most_sent: (0..=machines).map(|machine| network.sent(machine)).max()?,
        };
        Some((network.take_links(), figures))
    }
}
