//! Starts the tasks that only the node of an operator's computer has.

use std::sync::Arc;

use crate::own::hosts::ssh_client::SshClient;
use crate::own::neighbour_table::NeighbourTable;
use crate::own::router::RouterCheck;
use crate::peers::needed::NeedWatch;
use crate::start::wiring::Wiring;
use crate::subjects::OperatorWriters;

impl Wiring {
    pub(super) fn start_operator(&mut self, OperatorWriters { needed_for, silent_router }: OperatorWriters) {
        if self.options.role.owns_machine() {
            return;
        }
        let read = &self.read;
        self.tasks.spawn(NeighbourTable { settings: read.settings.clone() });
        self.tasks.spawn(SshClient {
            options: Arc::clone(&self.options),
            swarm: self.swarm.clone(),
            nodes: self.swarm.watch_members().into(),
            settings: read.settings.clone(),
            heads: read.heads.clone(),
            host_keys: self.topics.get(),
        });
        // A stand-in serves only during `node upgrade`. The upgraded process runs the following checks before and afterwards.
        if self.options.role.is_stand_in() {
            return;
        }
        self.tasks.spawn(RouterCheck {
            options: Arc::clone(&self.options),
            settings: read.settings.clone(),
            link: read.link.clone(),
            faults: read.faults.clone(),
            silent_router,
        });
        self.tasks.spawn(NeedWatch {
            options: Arc::clone(&self.options),
            events: self.events.clone(),
            nodes: self.swarm.watch_members().into(),
            in_use: read.in_use.clone(),
            reports: read.reports.clone(),
            settings: read.settings.clone(),
            needed_for,
        });
    }
}
