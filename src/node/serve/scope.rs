//! Says which machines this node boots beside another DHCP server, where other people's computers are.

use model::event::Event;
use pxe::dhcp::{Mode, Stage};

use super::dhcp::stage_name;
use crate::subjects::{ActiveSettings, Fitness, Reader, Services, Shared};

pub(crate) struct Scope {
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) services: Reader<Services>,
    pub(crate) fitness: Reader<Fitness>,
    /// The event that describes the present; `None` unless the node is a proxy.
    pub(crate) reported: Option<Event>,
}

impl Scope {
    /// Returns the event to emit, if `event` has changed which machines the node boots as a proxy.
    pub(super) async fn after(&mut self, event: &Event) -> Option<Event> {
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
