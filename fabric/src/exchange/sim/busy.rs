//! Busy nodes, whose inputs wait for a processor.
//!
//! The first input that finds such a node idle starts a wait of random length. At its end the node handles all inputs
//! that have arrived, in their order.

use super::net::NodeIndex;
use super::swarm::{Event, Swarm};

impl Swarm<'_> {
    /// Handles `event` now, or keeps it for later if it is the input of a busy node.
    pub(super) fn handle_or_defer(&mut self, event: Event) {
        let receiver = match &event {
            Event::Message(envelope) => Some(envelope.to.node),
            Event::Request { server, .. } => Some(server.node),
            Event::Answer { client, .. } => Some(*client),
            Event::Wake(life) => Some(life.node),
            _ => None,
        };
        let node = receiver.and_then(|index| self.nodes.get_mut(index as usize));
        let Some(node) = node.filter(|node| node.longest_wait > 0) else { return self.handle(event) };
        node.backlog.push(event);
        if node.backlog.len() == 1 {
            let resume = Event::Resume(node.life.node);
            let wait = self.rng.within(node.longest_wait);
            self.at(self.now.after(wait), resume);
        }
    }

    /// Handles the inputs that have waited for the node `index`.
    pub(super) fn resume(&mut self, index: NodeIndex) {
        let Some(node) = self.nodes.get_mut(index as usize) else { return };
        for event in std::mem::take(&mut node.backlog) {
            self.handle(event);
        }
    }
}
