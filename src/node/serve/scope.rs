//! Reports which machines this node boots on a network that has another DHCP server, and other people's computers.
//!
//! [`Scope`] reads the node's events, DHCP steps, `settings`, `services` and `fitness`. It only emits events and warnings.

use std::sync::Arc;

use anyhow::Context;
use model::event::{self, Event, Events, Record};
use pxe::dhcp::Mode;
use tokio::sync::broadcast::Receiver;

use super::dhcp_steps::DhcpSteps;
use crate::subjects::{ActiveSettings, Fitness, Reader, Services, Shared};
use crate::supervisor::{OnFailure, Stops, Task};

pub(crate) struct Scope {
    pub(crate) events: Events,
    pub(crate) records: Receiver<Arc<Record>>,
    /// The steps in which the DHCP service yields to another server, or resumes.
    pub(crate) mode_changes: DhcpSteps,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) services: Reader<Services>,
    pub(crate) fitness: Reader<Fitness>,
    /// The `BootScope` event that was emitted last; `None` unless the node acts as a DHCP proxy.
    pub(crate) reported: Option<Event>,
}

impl Task for Scope {
    const NAME: &'static str = "boot-scope";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            tokio::select! {
                _ = self.mode_changes.next() => {}
                record = event::next(&mut self.records) => {
                    if !may_change_scope(&record.context("the node's events have ended")?.event) {
                        continue;
                    }
                }
            }
            if let Some(scope) = self.change().await {
                self.events.emit(scope);
                self.warn_about_shim();
            }
        }
    }
}

fn may_change_scope(event: &Event) -> bool {
    matches!(
        event,
        Event::NodeStarted { .. } | Event::MachinesSet { .. } | Event::DhcpStopped | Event::DhcpResumed
    )
}

impl Scope {
    fn warn_about_shim(&self) {
        if self.settings.get().is_some_and(|settings| settings.uefi.has_shim && !settings.uefi.are_signed) {
            tracing::warn!(
                "beside another DHCP server, machines get iPXE instead of the image's shim, and Secure Boot refuses \
                 that. Let that server name the boot file (docs/07-security/06-factory-keys.md)"
            );
        }
    }

    /// Returns the event to emit, if the machines that the node boots as a proxy have changed.
    async fn change(&mut self) -> Option<Event> {
        let current = self.current().await;
        if current == self.reported {
            return None;
        }
        self.reported.clone_from(&current);
        current
    }

    async fn current(&self) -> Option<Event> {
        let dhcp = self.services.get().dhcp?;
        let state = dhcp.handle.state().await.ok()?;
        if state.acting != Mode::Proxy || self.fitness.read(|fitness| fitness.is_stopped) {
            return None;
        }
        // The event about the other fabric has said which machines the node boots.
        if dhcp.handle.site_state().await.ok()?.defers_to_fabric {
            return None;
        }
        let settings = self.settings.get()?;
        let configuration = &settings.configuration;
        Some(Event::BootScope { strangers: configuration.allows_strangers(), listed: configuration.len() })
    }
}
