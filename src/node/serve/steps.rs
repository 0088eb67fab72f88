//! Turns the node's events into one event for each step of a machine's boot.
//!
//! [`BootSteps`] reads the node's events, `services`, and for its [`Scope`] `settings` and `fitness`.
//! It alone writes `boots`.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

use model::event::{self, Event, Events, Record};
use tokio::sync::broadcast::Receiver;

use super::hosts::{Host, host_at};
use super::progress::{self, ELSEWHERE, PLAIN};
use super::scope::Scope;
use super::signed_image::SignedBoots;
use crate::subjects::boots::Boots;
use crate::subjects::{Reader, Services, Writer};
use crate::supervisor::{OnFailure, Stops, Task};

pub(crate) struct BootSteps {
    pub(crate) events: Events,
    pub(crate) records: Receiver<Arc<Record>>,
    pub(crate) services: Reader<Services>,
    pub(crate) boots: Writer<Boots>,
    pub(crate) signed: SignedBoots,
    pub(crate) scope: Scope,
}

impl Task for BootSteps {
    const NAME: &'static str = "boot-steps";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        let boots = self.boots.reader();
        // If the receiver lags, the skipped steps are lost; the machine's next step is still reported.
        while let Some(record) = event::next(&mut self.records).await {
            if let Some(address) = boots.read(|boots| progress::unknown_client(boots, &record.event)) {
                self.identify(address).await;
            }
            let resolved = self.signed.resolve(&record.event);
            self.record(resolved.as_ref().unwrap_or(&record.event));
            if let Some(scope) = self.scope.after(&record.event).await {
                self.events.emit(scope);
            }
        }
        anyhow::bail!("the node's events have ended")
    }
}

impl BootSteps {
    /// Finds the machine at `address`: by its lease, or among the neighbours if another DHCP server gave the address.
    async fn identify(&self, address: Ipv4Addr) {
        match host_at(&self.services, address).await {
            Host::Leased(client) => {
                let mac = client.key.to_string();
                let class = ELSEWHERE.into();
                let stage = "ack".into();
                self.record(&Event::Dhcp { mac, class, stage, address: Some(address), reason: None });
            }
            Host::Neighbour(mac) => self.boots.modify(|boots| {
                progress::learn_address(boots, address, mac);
                false
            }),
            Host::Unknown => {}
        }
    }

    fn record(&self, event: &Event) {
        let mut step = None;
        self.boots.modify(|boots| {
            step = progress::record(boots, event, Instant::now());
            step.is_some()
                || matches!(event, Event::Dhcp { class, .. } if class != PLAIN)
                || matches!(event, Event::OtherBootFile { .. } | Event::UBoot { .. })
        });
        if let Some(step) = step {
            self.events.emit(step);
        }
    }
}
