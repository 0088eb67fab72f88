//! Starts the tasks that follow other nodes, and what operators sign.

use std::net::SocketAddrV4;
use std::sync::Arc;

use fabric::id::ObjectId;
use fabric::peering::Peering;
use fabric::swarm::{MemberInfo, NodePublicKey};
use model::node_options::NodeConfig;
use pxe::dhcp::Stage;

use super::Wiring;
use crate::peers::announce::Announcer;
use crate::peers::applicants::ApplicantWriter;
use crate::peers::candidates::CandidateFetcher;
use crate::peers::claims::Claims;
use crate::peers::conflicts::ConflictRelay;
use crate::peers::heads::{HeadWriter, HeadsLock};
use crate::peers::identities::IdentityWriter;
use crate::peers::machine_states::writer::{Reported, StateWriter};
use crate::peers::marks::{MarkTracker, Saved};
use crate::peers::neighbours::Neighbours;
use crate::peers::publish::Publisher;
use crate::peers::rollouts::{RolloutRequests, RolloutTracker};
use crate::peers::search::PeerSearch;
use crate::peers::settings::{Applier, SettingsSync};
use crate::peers::vouchers::closing::ClosingWatch;
use crate::peers::vouchers::own::{Applicant, VoucherClient};
use crate::serve::sightings::SightingWriter;
use crate::serve::steps::Steps;
use crate::subjects::{FabricWriters, MarkWriters, NeighbourWriters, SearchWriters, requests};

impl Wiring {
    /// Starts the task that remembers which marks (off, or in repair) a boot has ended.
    pub(super) fn start_marks(&mut self, MarkWriters { ended_marks }: MarkWriters) {
        let is_on_disk = self.options.role.stores_on_disk();
        let memory = Saved::read(is_on_disk.then(|| self.store.path().join(operator::marks::ENDS_FILE)));
        ended_marks.set(memory.inactive());
        self.tasks.spawn(MarkTracker {
            swarm: self.view(),
            table: Arc::new(self.swarm.clone()),
            heads: self.read.heads.clone(),
            states: self.topics.get(),
            ends: self.topics.get(),
            connected: self.read.connected.clone(),
            ended_marks,
            memory,
            started: tokio::time::Instant::now(),
        });
    }

    /// Starts to look for the fabric, if the store is on a disk. Other machines get their first peers when they boot.
    pub(super) fn start_search(
        &mut self,
        SearchWriters { has_known_peers }: SearchWriters,
        own: SocketAddrV4,
        steps: &Steps,
    ) {
        if self.options.role.stores_on_disk() {
            self.tasks.spawn(PeerSearch {
                swarm: Box::new(self.swarm.clone()),
                own,
                families: self.options.families,
                store: self.store.path().to_owned(),
                other_servers: steps.subscribe(&[Stage::OtherServer]),
                members: self.read.members.clone(),
                connected: self.read.connected.clone(),
                settings: self.read.settings.clone(),
                has_known_peers,
            });
        }
    }

    /// Starts the tasks that make this machine and others members. Their HTTP services have the port `http_port`.
    pub(super) fn start_admission(&mut self, config: &NodeConfig, http_port: u16, steps: &Steps) {
        let options = Arc::clone(&self.options);
        let swarm = self.swarm.clone();
        if !options.private {
            self.tasks.spawn(ClosingWatch { options, swarm, http_port, members: self.read.members.clone() });
            return;
        }
        self.tasks.spawn(SightingWriter {
            swarm: swarm.clone(),
            steps: steps.firmware(),
            sightings: self.topics.get(),
        });
        if options.role.takes_vouchers()
            && let Some(applicant) = Applicant::new(config, options.node, http_port)
        {
            let heads = self.read.heads.clone();
            let refusers = self.read.refusers.clone();
            self.tasks.spawn(VoucherClient { applicant, options, swarm, heads, refusers });
        }
    }

    /// Starts the tasks that follow other nodes.
    pub(super) fn start_neighbours(
        &mut self,
        write: NeighbourWriters,
        peering: Peering,
        me: MemberInfo,
        key: NodePublicKey,
        steps: Steps,
    ) {
        let read = &self.read;
        let swarm = &self.swarm;
        self.tasks.spawn(Neighbours {
            peering,
            topics: self.topics.clone(),
            swarm: swarm.clone(),
            events: self.events.clone(),
            steps,
            mac: self.options.mac,
            services: read.services.clone(),
            write,
        });
        if self.options.private {
            self.tasks.spawn(Claims { swarm: swarm.clone(), settings: read.settings.clone() });
        }
        self.tasks.spawn(Announcer {
            swarm: swarm.clone(),
            me,
            services: read.services.clone(),
            offer: read.offer.clone(),
            fitness: read.fitness.clone(),
        });
        self.tasks.spawn(IdentityWriter {
            key,
            options: Arc::clone(&self.options),
            table: Arc::new(swarm.clone()),
        });
    }

    /// Starts the tasks that follow what operators sign and what machines report.
    pub(super) fn start_fabric(
        &mut self,
        write: FabricWriters,
        last_settings: Option<ObjectId>,
    ) -> (Publisher, RolloutRequests) {
        let read = &self.read;
        let options = &self.options;
        let swarm = &self.swarm;
        let lock = HeadsLock::default();
        self.tasks.spawn(HeadWriter {
            store: self.store.clone(),
            swarm: swarm.clone(),
            lock: lock.clone(),
            heads: read.heads.clone(),
        });
        self.tasks.spawn(ConflictRelay {
            fetcher: self.fetcher(),
            heads: read.heads.clone(),
            lost: self.topics.get(),
        });
        let (settings, requests) = requests();
        let applier = Applier {
            options: Arc::clone(options),
            fetcher: self.fetcher(),
            events: self.events.clone(),
            lock: lock.clone(),
            heads: read.heads.clone(),
            services: read.services.clone(),
            settings: write.settings,
            problem: write.settings_problem,
            last: last_settings.into(),
        };
        // The initial settings were set without the signed heads, so correct their UEFI files before DHCP starts.
        if let Some(active) = applier.with_new_uefi_files() {
            applier.settings.set(Some(active));
        }
        self.tasks.spawn(SettingsSync { requests, applier });
        self.tasks.spawn(RolloutTracker {
            fetcher: self.fetcher(),
            private: options.private,
            nodes: swarm.watch_members().into(),
            heads: read.heads.clone(),
            states: self.topics.get(),
            holds: self.topics.get(),
            rollouts: write.rollouts,
        });
        self.tasks.spawn(CandidateFetcher {
            options: Arc::clone(options),
            fetcher: self.fetcher(),
            settings: read.settings.clone(),
            rollouts: read.rollouts.clone(),
            wanted: read.wanted.clone(),
            candidates: write.candidates,
        });
        self.tasks.spawn(StateWriter {
            started: std::time::Instant::now(),
            options: Arc::clone(options),
            swarm: swarm.clone(),
            settings: read.settings.clone(),
            settings_problem: read.settings_problem.clone(),
            releases: read.releases(),
            phase: read.phase.clone(),
            configured: read.configured.clone(),
            step: read.step.clone(),
            offer: read.offer.clone(),
            fetched: read.fetched.clone(),
            lazy: read.lazy.clone(),
            boots: read.boots.clone(),
            rollouts: read.rollouts.clone(),
            contradicted: read.contradicted.clone(),
            faults: read.faults.clone(),
            states: self.topics.get(),
            reported: Reported::default(),
        });
        if options.private {
            self.tasks.spawn(ApplicantWriter {
                swarm: swarm.clone(),
                asked: read.asked.clone(),
                heads: read.heads.clone(),
                applicants: self.topics.get(),
            });
        }
        let rollouts = RolloutRequests {
            history: read.history.clone(),
            options: Arc::clone(options),
            swarm: swarm.clone(),
            members: read.members.clone(),
            rollouts: read.rollouts.clone(),
            settings: read.settings.clone(),
            holds: self.topics.get(),
            states: self.topics.get(),
        };
        (self.publisher(settings, lock), rollouts)
    }
}
