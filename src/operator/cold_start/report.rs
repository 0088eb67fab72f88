//! Chooses which obstacles to a cold start an operator must act on, and groups the machines by obstacle.

use std::collections::BTreeMap;

use super::{Obstacle, Prospect};
use crate::machines::{Machine, Stage};

/// What a node has observed of DHCP.
#[derive(Debug, Clone, Copy, Default)]
pub struct Service {
    /// No node that is online boots machines.
    pub is_missing: bool,
    /// An operator has stopped it on all nodes.
    pub is_stopped: bool,
    /// Another server assigns the addresses, or may do so. Then the pools do not count.
    pub is_proxy: bool,
}

/// Machines that have the same obstacle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding<'a> {
    /// The obstacle.
    pub obstacle: Obstacle,
    /// The machines. An obstacle of the whole fabric counts even if there are none yet.
    pub machines: Vec<&'a Machine>,
}

/// Returns the obstacles that need a person. `prospects` are those of the `machines`.
#[must_use]
pub fn report<'a>(machines: &'a [Machine], prospects: &[Prospect<'_>], service: Service) -> Vec<Finding<'a>> {
    let of_fabric = match service {
        Service { is_stopped: true, .. } => Some(Obstacle::DhcpStopped),
        Service { is_missing: true, .. } => Some(Obstacle::NoBootServer),
        Service { .. } => None,
    };
    let mut found = BTreeMap::<Obstacle, Vec<&Machine>>::new();
    found.extend(of_fabric.clone().map(|obstacle| (obstacle, Vec::new())));
    for (machine, prospect) in machines.iter().zip(prospects) {
        let is_expected = !prospect.has_left(machine);
        if machine.is_excused() || machine.stage == Stage::Operator {
            continue;
        }
        let needs_person = |obstacle: &&Obstacle| match obstacle {
            Obstacle::NoBootServer | Obstacle::DhcpStopped | Obstacle::NoAddress => false,
            // Both are normal: beside another DHCP server, and in a fabric that admits by hand.
            Obstacle::NoSubnet | Obstacle::NotAdmitted => false,
            Obstacle::PoolTooSmall(_) => is_expected && !service.is_proxy,
            Obstacle::NotListed
            | Obstacle::NoLoader { .. }
            | Obstacle::NoMembership
            | Obstacle::NoVersion(_)
            | Obstacle::VersionGone(_)
            | Obstacle::Defect(_)
            | Obstacle::UndoneEntries => is_expected,
            // One that is offline may have been replaced.
            Obstacle::OtherNic => machine.is_online,
            Obstacle::Stranded(_) => true,
        };
        let own = prospect.obstacles.iter().filter(needs_person);
        for obstacle in own.chain(of_fabric.iter().filter(|_| is_expected)) {
            found.entry(obstacle.clone()).or_default().push(machine);
        }
    }
    found.into_iter().map(|(obstacle, machines)| Finding { obstacle, machines }).collect()
}
