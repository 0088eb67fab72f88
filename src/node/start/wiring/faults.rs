//! Starts the tasks that find this node's faults, and decide whether it serves.

use std::sync::Arc;

use super::Wiring;
use crate::content::repair::StoreRepair;
use crate::peers::clock::{Clock, SystemClocks};
use crate::peers::clones::Clones;
use crate::peers::faults::writer::FaultWriter;
use crate::peers::fitness::FitnessCheck;
use crate::peers::reach::Reach;
use crate::peers::reach::tester::PortTester;
use crate::peers::speed::{LinkMeter, Speed};
use crate::serve::own_files::OwnFiles;
use crate::serve::own_files::survey::FilesSurvey;
use crate::serve::services::Bounds;
use crate::subjects::{FaultOutput, FaultSource, FitnessWriters, ReachWriters};

impl Wiring {
    /// Returns the writer for the faults of `source`. Only one task may have it.
    pub(super) fn fault_slot(&self, source: FaultSource) -> FaultOutput {
        FaultOutput::new(&self.faults, source)
    }

    /// Starts the tasks that decide whether this node serves, and publish its faults. No service may run before this.
    pub(super) fn start_fitness(
        &mut self,
        FitnessWriters { fitness, own_files }: FitnessWriters,
        own: Option<OwnFiles>,
    ) {
        let read = &self.read;
        let check = FitnessCheck {
            options: Arc::clone(&self.options),
            swarm: self.view(),
            twin: self.swarm.watch_twin().into(),
            events: self.events.clone(),
            heads: read.heads.clone(),
            refused: read.refused.clone(),
            refused_by: read.refused_by.clone(),
            connected: read.connected.clone(),
            obstacles: read.obstacles.clone(),
            faults: read.faults.clone(),
            services: read.services.clone(),
            members: read.members.clone(),
            reports: self.topics.get(),
            fitness,
            has_stepped_back: false,
            has_stopped: false,
        };
        check.set_first_value();
        self.tasks.spawn(check);
        self.tasks.spawn(FaultWriter {
            options: Arc::clone(&self.options),
            swarm: self.view(),
            fitness: read.fitness.clone(),
            own_files: read.own_files.clone(),
            reports: self.topics.get(),
            services: read.services.clone(),
        });
        if let Some(own) = own {
            self.tasks.spawn(FilesSurvey { own, releases: read.releases(), own_files });
        }
    }

    /// Starts the task that looks for clones of this node.
    pub(super) fn start_clones(&mut self) {
        self.tasks.spawn(Clones {
            states: self.topics.get(),
            twin: self.swarm.watch_twin().into(),
            mac: self.options.mac,
            members: self.read.members.clone(),
            contradicted: self.read.contradicted.clone(),
            clone_fault: self.fault_slot(FaultSource::Clones),
        });
    }

    /// Starts the task that compares this computer's clock with others.
    pub(super) fn start_clock(&mut self) {
        self.tasks.spawn(Clock {
            node: self.options.node,
            phase: self.read.phase.clone(),
            members: self.read.members.clone(),
            clocks: Box::new(SystemClocks),
            clock_fault: self.fault_slot(FaultSource::Clock),
        });
    }

    /// Starts to replace damaged chunks.
    pub(super) fn start_repair(&mut self) {
        self.tasks.spawn(StoreRepair {
            fetcher: self.fetcher(),
            share: self.read.share.clone(),
            damage_fault: self.fault_slot(FaultSource::Damage),
        });
    }

    /// Starts to watch how fast this node sends.
    pub(super) fn start_speed(&mut self, bounds: &Bounds) {
        self.tasks.spawn(Speed {
            options: Arc::clone(&self.options),
            events: self.events.clone(),
            requested: Arc::clone(&self.requested),
            upload: bounds.upload.clone(),
            members: self.read.members.clone(),
            meter: Box::new(LinkMeter(self.read.link.clone())),
            speed_fault: self.fault_slot(FaultSource::Speed),
        });
    }

    /// Starts to test the ports of a neighbour.
    pub(super) fn start_reach(&mut self, ReachWriters { obstacles }: ReachWriters) {
        self.tasks.spawn(Reach {
            options: Arc::clone(&self.options),
            swarm: self.view(),
            tester: Box::new(PortTester { options: Arc::clone(&self.options), link: self.read.link.clone() }),
            members: self.read.members.clone(),
            settings: self.read.settings.clone(),
            reports: self.topics.get(),
            obstacles,
        });
    }
}
