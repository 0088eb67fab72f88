//! Lets a task subscribe to the DHCP steps of chosen stages.
//!
//! A step is one event of the DHCP service, such as an offer, and its stage is the kind of that event.
//! Each subscriber has its own queue, so it loses no step in a flood of other steps or events.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use pxe::dhcp::{BootEvent, Stage};
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;

/// Most steps that wait for one task. Beyond that, the oldest is dropped: anybody on the switch can cause them.
const MAX_WAITING: usize = 4096;

/// The sending end of a queue.
pub(super) struct Subscriber {
    stages: &'static [Stage],
    queue: Arc<Queue>,
}

/// The receiving end of a queue.
pub(crate) struct DhcpSteps(Arc<Queue>);

#[derive(Default)]
struct Queue {
    waiting: Mutex<VecDeque<BootEvent>>,
    arrived: Notify,
}

/// Returns a queue for the steps with these `stages`.
pub(super) fn queue(stages: &'static [Stage]) -> (Subscriber, DhcpSteps) {
    let queue = Arc::new(Queue::default());
    (Subscriber { stages, queue: Arc::clone(&queue) }, DhcpSteps(queue))
}

impl Subscriber {
    /// Queues `step` if it has one of the stages. Never waits.
    pub(super) fn offer(&self, step: &BootEvent) {
        if !self.stages.contains(&step.stage) {
            return;
        }
        let mut waiting = self.queue.waiting.lock();
        if waiting.len() >= MAX_WAITING {
            waiting.pop_front();
        }
        waiting.push_back(step.clone());
        self.queue.arrived.notify_one();
    }
}

impl DhcpSteps {
    /// Waits for the next step. Cancel safe.
    pub(crate) async fn next(&self) -> BootEvent {
        // Under a flood the queue is never empty, and other tasks must still run.
        consume_budget().await;
        loop {
            let oldest = self.0.waiting.lock().pop_front();
            if let Some(step) = oldest {
                return step;
            }
            self.0.arrived.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures::FutureExt;
    use model::event::Events;
    use pxe::dhcp::lease::Holder;

    use super::*;
    use crate::serve::step::Step;
    use crate::serve::steps::Steps;
    use crate::subjects::Writer;

    fn step(stage: Stage, number: usize) -> BootEvent {
        BootEvent::new(stage, Holder::Foreign(Ipv4Addr::from_bits(number.try_into().unwrap())))
    }

    #[test]
    fn a_flood_of_other_stages_costs_a_task_no_step() {
        let steps = Steps::new(Events::new(), Writer::default());
        let servers = steps.subscribe(&[Stage::OtherServer]);
        let mut waiting = Box::pin(servers.next());
        assert_eq!((&mut waiting).now_or_never(), None);
        steps.send(Step::Dhcp(step(Stage::OtherServer, 0)));
        for number in 0..2 * MAX_WAITING {
            steps.send(Step::Dhcp(step(Stage::Discover, number)));
        }
        assert_eq!(waiting.now_or_never(), Some(step(Stage::OtherServer, 0)));
        assert_eq!(servers.next().now_or_never(), None);
    }

    #[test]
    fn a_full_queue_drops_its_oldest_step() {
        let (subscriber, requests) = queue(&[Stage::Request]);
        for number in 0..=MAX_WAITING {
            subscriber.offer(&step(Stage::Request, number));
        }
        for number in 1..=MAX_WAITING {
            assert_eq!(requests.next().now_or_never(), Some(step(Stage::Request, number)));
        }
        assert_eq!(requests.next().now_or_never(), None);
    }
}
