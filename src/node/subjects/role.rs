//! What a node is and what it may do. That is decided once, at its start.
//!
//! Only this file looks at how the node started, where its store is, and who owns the machine. Other code asks the
//! [`Role`] for an ability.

use model::node_options::NodeConfig;

/// How a node started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// An operator ran `up`, and sees its errors.
    Operator,
    /// The first stage of a bare machine started the node.
    FirstStage,
    /// The node continues the work of another process.
    Successor,
    /// The node serves during `node upgrade`, until the upgraded process takes over again.
    StandIn,
    /// The node starts again in the same process: its successor has failed, or it has other addresses now.
    Resumed,
}

/// Where the store is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Storage {
    Disk,
    Memory,
    /// In memory until the first stage has prepared the disk.
    AwaitsDisk,
}

/// Who decides about the system of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ownership {
    /// The fabric booted the machine.
    Fabric,
    /// The machine is an operator's computer, which the node never changes.
    Operator,
}

/// The abilities of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Role {
    origin: Origin,
    storage: Storage,
    ownership: Ownership,
}

impl Role {
    pub(crate) fn new(origin: Origin, config: &NodeConfig) -> Self {
        let storage = match config {
            NodeConfig { awaits_disk: true, .. } => Storage::AwaitsDisk,
            NodeConfig { volatile: true, .. } => Storage::Memory,
            _ => Storage::Disk,
        };
        let ownership = if config.configures { Ownership::Fabric } else { Ownership::Operator };
        Self { origin, storage, ownership }
    }

    /// Returns the role with which the node starts again in the same process. A stand-in stays one.
    pub(crate) fn resumed(self) -> Self {
        if self.is_stand_in() { self } else { Self { origin: Origin::Resumed, ..self } }
    }

    /// Whether an operator has just run `up`, and sees the errors of the start.
    pub(crate) fn is_attended(self) -> bool {
        self.origin == Origin::Operator
    }

    /// Whether the first stage has started the node. Its PID 1 sends commands and reads the events.
    pub(crate) fn serves_first_stage(self) -> bool {
        self.origin == Origin::FirstStage
    }

    /// Whether the node continues with the store and the state of a node that ran before it.
    pub(crate) fn continues(self) -> bool {
        !matches!(self.origin, Origin::Operator | Origin::FirstStage)
    }

    /// Whether the node continues the work of another process.
    pub(crate) fn takes_over(self) -> bool {
        matches!(self.origin, Origin::Successor | Origin::StandIn)
    }

    /// Whether the node serves only for the seconds that `node upgrade` takes.
    pub(crate) fn is_stand_in(self) -> bool {
        self.origin == Origin::StandIn
    }

    /// Whether the node has run in this process before.
    pub(crate) fn is_resumed(self) -> bool {
        self.origin == Origin::Resumed
    }

    /// Whether the store is on a disk, and outlasts a reboot.
    pub(crate) fn stores_on_disk(self) -> bool {
        self.storage == Storage::Disk
    }

    /// Whether the store takes memory, and ends with a reboot.
    pub(crate) fn stores_in_memory(self) -> bool {
        !self.stores_on_disk()
    }

    /// Whether the node only checks that it can download the root, before the first stage prepares the disk.
    pub(crate) fn awaits_disk(self) -> bool {
        self.storage == Storage::AwaitsDisk
    }

    /// Whether the node opens a store on a disk that no predecessor has been using.
    pub(crate) fn starts_from_disk(self) -> bool {
        self.stores_on_disk() && !self.continues()
    }

    /// Whether this is the first stage of a machine without a disk, which starts with an empty store.
    pub(crate) fn is_bare(self) -> bool {
        self.serves_first_stage() && self.storage == Storage::Memory
    }

    /// Whether the fabric has booted this machine, so that the node may change its network and its firmware.
    pub(crate) fn owns_machine(self) -> bool {
        self.ownership == Ownership::Fabric
    }

    /// Whether the node runs on a machine that members may vouch for, and not on an operator's computer.
    pub(crate) fn takes_vouchers(self) -> bool {
        self.owns_machine() || self.serves_first_stage()
    }

    /// Whether the node renews the machine's leases, checks its health, and takes it through rollouts.
    pub(crate) fn manages_machine(self) -> bool {
        self.owns_machine() && !self.is_stand_in()
    }

    /// Whether the node applies the configuration to the machine's system.
    pub(crate) fn configures_system(self) -> bool {
        self.serves_first_stage() || self.manages_machine() && self.continues()
    }

    /// Whether this is a machine of the fabric with its store on a disk.
    pub(crate) fn is_installed(self) -> bool {
        self.owns_machine() && self.stores_on_disk()
    }

    /// Whether this is an operator's computer with its store on a disk. It holds images, but runs none.
    pub(crate) fn is_operator(self) -> bool {
        !self.owns_machine() && self.stores_on_disk()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subjects::Options;

    #[test]
    fn only_some_nodes_change_their_machine() {
        for (origin, configures, manages_machine, configures_system) in [
            (Origin::Operator, false, false, false),
            (Origin::Resumed, false, false, false),
            (Origin::Successor, false, false, false),
            (Origin::FirstStage, true, true, true),
            (Origin::Successor, true, true, true),
            (Origin::Resumed, true, true, true),
            (Origin::StandIn, true, false, false),
        ] {
            let role = Options::example(origin, |config| config.configures = configures).role;
            assert_eq!(role.manages_machine(), manages_machine, "{role:?}");
            assert_eq!(role.configures_system(), configures_system, "{role:?}");
        }
    }

    #[test]
    fn a_node_that_starts_again_continues_and_a_stand_in_stays_one() {
        let first = Options::example(Origin::FirstStage, |config| config.volatile = true).role;
        assert!(first.is_bare() && !first.continues());
        let resumed = first.resumed();
        assert!(resumed.continues() && resumed.stores_in_memory());
        assert!(!resumed.is_bare() && !resumed.takes_over());
        assert!(Options::example(Origin::StandIn, |_| ()).role.resumed().is_stand_in());
    }
}
