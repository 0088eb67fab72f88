//! Says which machines this node boots beside another DHCP server, where other people's computers are.
//!
//! [`Scope`] reads the node's events, `settings`, `services` and `fitness`. It writes no subject.

use std::sync::Arc;

use model::event::{self, Event, Events, Record};
use pxe::dhcp::{Mode, Stage};
use tokio::sync::broadcast::Receiver;

use super::dhcp::stage_name;
use crate::subjects::{ActiveSettings, Fitness, Reader, Services, Shared};
use crate::supervisor::{OnFailure, Stops, Task};

pub(crate) struct Scope {
    pub(crate) events: Events,
    pub(crate) records: Receiver<Arc<Record>>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) services: Reader<Services>,
    pub(crate) fitness: Reader<Fitness>,
    /// The event that describes the present; `None` unless the node is a proxy.
    pub(crate) reported: Option<Event>,
}

impl Task for Scope {
    const NAME: &'static str = "boot-scope";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        while let Some(record) = event::next(&mut self.records).await {
            if let Some(scope) = self.after(&record.event).await {
                self.events.emit(scope);
            }
        }
        anyhow::bail!("the node's events have ended")
    }
}

impl Scope {
    /// Returns the event to emit, if `event` has changed which machines the node boots as a proxy.
    async fn after(&mut self, event: &Event) -> Option<Event> {
        let may_change = match event {
            Event::Dhcp { stage, .. } => {
                [Stage::Yielded, Stage::Resumed].map(stage_name).contains(&stage.as_str())
            }
            Event::NodeStarted { .. }
            | Event::MachinesSet { .. }
            | Event::DhcpStopped
            | Event::DhcpResumed => true,
            _ => false,
        };
        if !may_change {
            return None;
        }
        let current = self.current().await;
        if current == self.reported {
            return None;
        }
        self.reported.clone_from(&current);
        current
    }

    async fn current(&self) -> Option<Event> {
        let state = self.services.get().dhcp?.handle.state().await.ok()?;
        if state.acting != Mode::Proxy || self.fitness.read(|fitness| fitness.is_stopped) {
            return None;
        }
        let settings = self.settings.get()?;
        let configuration = &settings.configuration;
        Some(Event::BootScope { strangers: configuration.allows_strangers(), listed: configuration.len() })
    }
}
