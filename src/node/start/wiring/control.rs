//! Starts the control socket, and the tasks that collect what it shows.

use std::sync::Arc;

use tokio::net::UnixListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{Views, Wiring};
use crate::control::fleet::LiveFleet;
use crate::control::fleet::reader::FleetReader;
use crate::control::history::HistoryRecorder;
use crate::control::requests::{Answers, Control, Successor};
use crate::own::sources::RootSources;
use crate::peers::boot_logs::BootLogs;
use crate::peers::differences::Differences;
use crate::peers::hardware::Inventory;
use crate::peers::hardware::cache::HardwareCollector;
use crate::peers::publish::Publisher;
use crate::peers::rollouts::RolloutRequests;
use crate::start::running::Stop;
use crate::subjects::ObservedWriters;

impl Wiring {
    /// Starts the tasks that only record what they observe. Returns the model of the whole fabric.
    pub(super) fn start_observing(
        &mut self,
        ObservedWriters { fetched, history }: ObservedWriters,
        inventory: Inventory,
        boot_logs: BootLogs,
    ) -> Arc<LiveFleet<FleetReader>> {
        let events = &self.events;
        let members = &self.read.members;
        self.tasks.spawn(RootSources {
            reports: self.root_reports.subscribe(),
            exchange: self.exchange.clone(),
            members: members.clone(),
            phase: self.read.phase.clone(),
            fetched,
        });
        self.tasks.spawn(HistoryRecorder {
            records: events.subscribe(),
            members: members.clone(),
            history,
            has_settings: self.read.settings.get().is_some(),
        });
        if self.options.role.is_operator() {
            self.tasks.spawn(HardwareCollector { inventory: inventory.clone(), members: members.clone() });
        }
        let history = self.read.history.clone();
        let has_known_peers = self.read.has_known_peers.clone();
        Arc::new(LiveFleet::new(FleetReader::new(
            self.status(),
            history,
            has_known_peers,
            self.read.ended_marks.clone(),
            inventory,
            boot_logs,
            Differences {
                swarm: self.swarm.clone(),
                key: self.key.clone(),
                own: self.read.configured.clone(),
            },
        )))
    }

    /// Starts to answer on the control socket. Returns the processes that ask to take over.
    pub(super) fn start_control(
        &mut self,
        listener: UnixListener,
        Views { fleet, inventory, collector, .. }: Views,
        publisher: Publisher,
        rollouts: RolloutRequests,
        stop: &Stop,
    ) -> mpsc::Receiver<Successor> {
        let (successors, receiver) = mpsc::channel(1);
        let answers = Arc::new(Answers {
            store: self.store.clone(),
            swarm: self.swarm.clone(),
            exchange: self.exchange.clone(),
            events: self.events.clone(),
            trust_root: self.options.trust_root,
            status: self.status(),
            fleet,
            publisher,
            rollouts,
            planner: self.planner(),
            inventory,
            collector,
            successors,
            restart: Arc::clone(&stop.restart),
        });
        self.tasks.spawn(Control {
            listener: Some(listener),
            stop_listening: stop.control.clone(),
            answers,
            clients: JoinSet::new(),
        });
        receiver
    }
}
