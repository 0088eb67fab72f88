//! Records the steps of boots, and emits their events.
//!
//! A step is what a service observes of a boot, such as a DHCP message or a file transfer.
//! The services send each [`Step`] to [`Steps`], which alone writes `boots`. Steps wait in order, because the task
//! [`BootSteps`] may have to find the machine behind an address first. It reads `services` for that.
//! A sender never waits and no step is lost: if the queue is full, the sender records the oldest step itself.
//! Tasks that act on DHCP steps [subscribe](Steps::subscribe) to them.

use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

use model::event::{Event, Events};
use parking_lot::Mutex;
use pxe::dhcp::Stage;
use pxe::dhcp::class::ClientClass;
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;

use super::dhcp_steps::{self, DhcpSteps, Subscriber};
use super::hosts::{Host, host_at};
use super::progress;
use super::sightings::FirmwareSteps;
use super::signed_image::SignedBoots;
use super::step::Step;
use crate::subjects::boots::Boots;
use crate::subjects::{Reader, Services, Writer};
use crate::supervisor::{OnFailure, Stops, Task};

/// Most steps that wait: those of several hundred boots. Beyond that, the node does not look for unknown clients.
const MAX_WAITING: usize = 4096;

/// Takes the steps of boots. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Steps {
    events: Events,
    queue: Arc<Mutex<Queue>>,
    arrived: Arc<Notify>,
}

/// The steps that wait, and what they change.
struct Queue {
    waiting: VecDeque<Step>,
    boots: Writer<Boots>,
    signed: SignedBoots,
    subscribers: Vec<Subscriber>,
    firmware: Arc<FirmwareSteps>,
}

impl Steps {
    pub(crate) fn new(events: Events, boots: Writer<Boots>) -> Self {
        let queue = Queue {
            waiting: VecDeque::new(),
            boots,
            signed: SignedBoots::default(),
            subscribers: Vec::new(),
            firmware: Arc::default(),
        };
        Self { events, queue: Arc::new(Mutex::new(queue)), arrived: Arc::default() }
    }

    /// Returns the DHCP steps with these `stages`, from now on.
    pub(crate) fn subscribe(&self, stages: &'static [Stage]) -> DhcpSteps {
        let (subscriber, steps) = dhcp_steps::queue(stages);
        self.queue.lock().subscribers.push(subscriber);
        steps
    }

    /// Returns what the steps show of the firmware of machines.
    pub(crate) fn firmware(&self) -> Arc<FirmwareSteps> {
        Arc::clone(&self.queue.lock().firmware)
    }

    /// Emits the event of `step` now, and has it recorded after the earlier steps.
    pub(crate) fn send(&self, step: Step) {
        if let Some(event) = step.event() {
            self.events.emit(event);
        }
        let mut queue = self.queue.lock();
        if let Step::Dhcp(dhcp) = &step {
            for subscriber in &queue.subscribers {
                subscriber.offer(dhcp);
            }
        }
        queue.firmware.note(&step);
        if queue.waiting.len() >= MAX_WAITING {
            queue.record_oldest(&self.events);
        }
        queue.waiting.push_back(step);
        self.arrived.notify_one();
    }

    fn is_empty(&self) -> bool {
        self.queue.lock().waiting.is_empty()
    }
}

impl Queue {
    /// Returns the address of the oldest step, if that is a boot file for a machine that is not known.
    fn unknown_client(&self) -> Option<Ipv4Addr> {
        let step = self.waiting.front()?;
        self.boots.reader().read(|boots| progress::unknown_client(boots, step))
    }

    /// Records which machine has `address`. A request for a file alone adds no machine to `boots`: anybody can send one.
    fn identify(&self, address: Ipv4Addr, host: &Host, has_boot_lease: bool) {
        let is_booting = has_boot_lease || self.waiting.front().is_some_and(progress::is_report);
        self.boots.modify(|boots| match host {
            Host::Leased(client) if is_booting || boots.0.contains_key(&client.key.to_string()) => {
                progress::record_lease(boots, client.key, address, Instant::now());
                true
            }
            Host::Neighbour(mac) => {
                progress::learn_address(boots, address, *mac);
                false
            }
            Host::Leased(_) | Host::Unknown => false,
        });
    }

    fn record_oldest(&mut self, events: &Events) {
        let Some(mut step) = self.waiting.pop_front() else { return };
        self.signed.resolve(&mut step);
        let mut reached = None;
        self.boots.modify(|boots| {
            reached = progress::record(boots, &step, Instant::now());
            if let Some(Event::BootStage { mac, .. }) = &reached {
                self.firmware.note_stage(boots, mac);
            }
            // The closure's result says whether to notify the readers of `boots`.
            match &step {
                Step::Dhcp(dhcp) => dhcp.class.is_some_and(ClientClass::boots),
                Step::Observed(_) => true,
                _ => reached.is_some(),
            }
        });
        if let Some(event) = reached {
            events.emit(event);
        }
    }
}

pub(crate) struct BootSteps {
    pub(crate) steps: Steps,
    pub(crate) services: Reader<Services>,
}

impl Task for BootSteps {
    const NAME: &'static str = "boot-steps";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        let Steps { events, queue, arrived } = &self.steps;
        loop {
            while self.steps.is_empty() {
                arrived.notified().await;
            }
            let unknown = queue.lock().unknown_client();
            if let Some(address) = unknown {
                let host = host_at(&self.services, address).await;
                let has_boot_lease = host.has_boot_lease(&self.services).await;
                queue.lock().identify(address, &host, has_boot_lease);
            }
            queue.lock().record_oldest(events);
            // Under a flood the queue is never empty, and other tasks must still run.
            consume_budget().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use fleet::facts::BootStage;
    use pxe::http::status::Status;
    use tokio::sync::broadcast::error::TryRecvError;

    use super::*;
    use crate::serve::step::examples::{dhcp, file};

    const MAC: &str = "52:54:00:00:00:01";

    #[tokio::test]
    async fn no_step_is_lost_while_the_task_lags_and_events_are_dropped() {
        let events = Events::new();
        let mut subscriber = events.subscribe();
        let writer = Writer::<Boots>::default();
        let boots = writer.reader();
        let steps = Steps::new(events, writer);
        steps.send(dhcp(MAC, "bios-ipxe", Stage::Ack, 30));
        let scripts = 3 * MAX_WAITING as u64;
        for _ in 0..scripts {
            steps.send(file(30, "boot.ipxe", 1, Status::Ok));
        }
        steps.send(file(30, "boot/ab/kernel", 1, Status::Ok));
        assert_matches!(subscriber.try_recv(), Err(TryRecvError::Lagged(_)));
        assert_eq!(steps.queue.lock().waiting.len(), MAX_WAITING);

        let mut task = BootSteps { steps, services: Writer::default().reader() };
        let has_kernel = boots.until(|Boots(boots)| boots[MAC].progress.stage == BootStage::Kernel);
        tokio::select! {
            ended = task.run() => panic!("{ended:?}"),
            reached = tokio::time::timeout(Duration::from_secs(60), has_kernel) => reached.unwrap(),
        }
        assert_eq!(boots.read(|Boots(boots)| boots[MAC].bytes), scripts + 1);
    }
}
