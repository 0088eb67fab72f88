//! What a node knows: its fixed [`Options`], and one channel for each subject that changes.
//!
//! Holds data only. A subject is one part of the node's state, such as its settings, in a watch channel.
//! It has one [`Writer`], which its task owns, and any number of [`Reader`]s.

pub(crate) mod boots;
mod channel;
mod fabric;
mod faults;
mod fitness;
pub(crate) mod foreign_clients;
mod machine;
pub(crate) mod options;
mod role;
mod services;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ::fabric::exchange::ShareReport;
use ::fabric::id::{BlobId, NodeId};
use ::fabric::store::Blob;
use config::network::serving::NewAddress;
use fleet::facts::Lazy;
use operator::marks::Generations;
use pxe::dhcp::host::ClientLease;

pub(crate) use self::channel::{
    Client, Input, Reader, Requests, Revision, Shared, Writer, any_change, requests,
};
pub(crate) use self::fabric::{
    ActiveSettings, Blockage, Candidates, ForeignImage, ForeignReleases, History, KnownRelease, KnownRollout,
    Member, NOT_KNOWN, NotAdmitted, Obstacles, ReleaseMap, Releases, Rollouts, UefiFiles, online,
};
pub(crate) use self::faults::{FaultOutput, FaultSource, Faults};
pub(crate) use self::fitness::{Fault, FilesSummary, Fitness, WITNESSES};
pub(crate) use self::machine::{Configured, Downloaded, Fetched, Link, Nics, Offer, OwnStep, Phase, Wanted};
pub(crate) use self::options::{Options, name_in};
pub(crate) use self::role::{Origin, Role};
pub(crate) use self::services::{Dhcp, DhcpOptions, Services, Site};
use crate::transfer::copies::Reports;

/// Declares the subjects, in groups. Each becomes a field of its group's writers, and of [`Readers`].
macro_rules! subjects {
    ($($group:ident: $writers:ident { $($(#[$doc:meta])* $name:ident: $value:ty,)* })*) => {
        $(#[derive(Default)]
        pub(crate) struct $writers {
            $($(#[$doc])* pub(crate) $name: Writer<$value>,)*
        })*

        /// The writers of all subjects. The start of a node moves each into its task.
        #[derive(Default)]
        pub(crate) struct Writers {
            $(pub(crate) $group: $writers,)*
        }

        /// A reader of each subject. The start of a node gives each task those that it needs, never the whole set.
        pub(crate) struct Readers {
            $($($(#[$doc])* pub(crate) $name: Reader<$value>,)*)*
        }

        impl Writers {
            pub(crate) fn readers(&self) -> Readers {
                Readers { $($($name: self.$group.$name.reader(),)*)* }
            }
        }
    };
}

subjects! {
    neighbours: NeighbourWriters {
        /// The other nodes that the swarm sees.
        members: Arc<[Member]>,
        /// How many nodes are connected.
        connected: usize,
        /// Why the fabric refuses this node.
        refused: Option<NotAdmitted>,
        /// Some members that have refused this node since one accepted it.
        refused_by: BTreeSet<NodeId>,
        /// The addresses of some members that have refused this node.
        refusers: BTreeSet<IpAddr>,
        /// Changes when a machine asks this node to be admitted.
        asked: Revision,
        /// Changes when signed heads arrive. The swarm holds them.
        heads: Revision,
        /// Changes when another node has written a state for this machine.
        contradicted: Revision,
    }
    reach: ReachWriters {
        /// The nodes that a neighbour cannot reach.
        obstacles: Obstacles,
    }
    faults: FaultWriters {
        /// The faults that this node has found in itself. Each source writes its own through a [`FaultOutput`].
        faults: Faults,
    }
    fitness: FitnessWriters {
        /// Whether this node boots machines, and what it has found wrong with itself.
        fitness: Fitness,
        /// A summary of this node's `up --files`.
        own_files: Option<FilesSummary>,
    }
    marks: MarkWriters {
        /// The marks that a boot has ended, or may have ended.
        ended_marks: Generations,
    }
    search: SearchWriters {
        /// Whether an operator's node has ever seen another node, in this run or an earlier one. A restored store counts as yes.
        has_known_peers: bool,
    }
    operator: OperatorWriters {
        /// What the other nodes would lack without the node of this operator's computer.
        needed_for: Vec<String>,
        /// The machines' router, if no host answers for it.
        silent_router: Option<Ipv4Addr>,
    }
    fabric: FabricWriters {
        /// The fabric's settings and their configuration.
        settings: Option<Shared<ActiveSettings>>,
        /// Why this node cannot take the newest settings.
        settings_problem: Option<fleet::facts::ConfigProblem>,
        /// The rollouts, and the step of each machine.
        rollouts: Rollouts,
        /// The candidate settings that are rolled out in waves, and those that this machine still has from earlier waves.
        candidates: Candidates,
    }
    content: ContentWriters {
        /// The release that this machine runs, or that an operator's node holds completely.
        release: Option<Shared<KnownRelease>>,
        /// How much of that release is here.
        downloaded: Downloaded,
        /// The blob of that release's root, as soon as its download has started.
        root: Option<Shared<Blob>>,
        /// The blob of which this node keeps a share, and the state of that share.
        share: Option<(BlobId, ShareReport)>,
        /// The releases whose boot blobs this node holds for other machines.
        held: ReleaseMap,
        /// The releases that machines boot, or still download, as far as their signed objects have arrived.
        in_use: ReleaseMap,
        /// Changes when this node has downloaded or deleted a root for other machines.
        replicas: Revision,
        /// Which nodes have written that they have which roots.
        reports: Arc<Reports>,
        /// What this node has of its own root, and can keep for other machines.
        offer: Offer,
    }
    serve: ServeWriters {
        /// The services that have started.
        services: Services,
        /// The site's own DHCP server.
        site: Site,
        /// The machines that boot from this node.
        boots: boots::Boots,
        /// The foreign images whose lists of files are here.
        foreign: ForeignReleases,
        /// The foreign images that machines have started from this node. The file services write it.
        foreign_clients: foreign_clients::ForeignClients,
    }
    observed: ObservedWriters {
        /// How much of this machine's root has arrived, and from where.
        fetched: Fetched,
        /// When nodes left, and this node's warnings.
        history: History,
    }
    machine: MachineWriters {
        /// Whether this machine's own system runs.
        phase: Phase,
        /// The interface that has the node's address.
        link: Link,
        /// The DHCP lease of this machine's address.
        lease: ClientLease,
        /// The interface's new address, with which the node must start again.
        new_address: Option<NewAddress>,
        /// Whether the node has checked that it can serve, whatever the result.
        is_network_checked: bool,
        /// The machine's NICs, and the settings that they lack.
        nics: Nics,
        /// What the firmware has refused: the fabric's keys, or a revocation.
        firmware_problems: Vec<String>,
        /// Why the installed disk does not follow the fabric's version.
        disk_problem: Option<String>,
        /// Whether reads of this machine's root may need the network.
        lazy: Lazy,
        /// Whether this machine wants the fabric's settings, or a candidate.
        wanted: Wanted,
        /// The settings of this machine's own system.
        own_settings: Option<Shared<ActiveSettings>>,
        /// How far this machine's system is configured.
        configured: Configured,
        /// This machine's step in a rollout.
        step: OwnStep,
        /// The root that this machine boots next.
        staged: Option<BlobId>,
    }
}

impl Readers {
    pub(crate) fn releases(&self) -> Releases {
        Releases { own: self.release.clone(), held: self.held.clone() }
    }
}
