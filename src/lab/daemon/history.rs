//! Summarises the events of each host and machine: its boots, its phases and its downloaded roots.
//!
//! The lab's event log (the timeline) cannot serve for that: it drops old events, and a hundred machines write many.

use std::collections::HashMap;
use std::sync::Arc;

use netlab::{Event, Timeline};

use super::Daemon;
use crate::boot_watch::BootWatch;
use crate::page::Phase;

/// What one node has done since the lab started.
#[derive(Clone, Default)]
pub(super) struct NodeHistory {
    /// The state of the current boot.
    pub(super) boot: BootWatch,
    /// The address that its node had last.
    pub(super) address: String,
    /// How often it has started its system.
    pub(super) boots: u32,
    /// The events of the roots that it has completed.
    pub(super) roots: Vec<Arc<Event>>,
    /// The phases so far. The last one has no end yet.
    pub(super) parts: Vec<Phase>,
}

impl NodeHistory {
    fn add(&mut self, event: &Arc<Event>) {
        self.boot.handle_event(event);
        if event.is("node-started") {
            self.boot.address().clone_into(&mut self.address);
        }
        if event.is("handed-over") {
            self.boots += 1;
        }
        if event.is("blob-complete") && event.text("role") == Some("root") {
            self.roots.push(Arc::clone(event));
        }
        if self.parts.last().is_none_or(|part| part.what != self.boot.phase()) {
            let at = event.at.as_secs_f64();
            if let Some(last) = self.parts.last_mut() {
                last.to = at;
            }
            self.parts.push(Phase { what: self.boot.phase().to_owned(), from: at, to: at });
        }
    }
}

#[derive(Default)]
pub(super) struct History {
    /// The index of the first event of the timeline that has not been processed.
    next: u64,
    nodes: HashMap<String, NodeHistory>,
}

impl History {
    pub(super) fn catch_up(&mut self, timeline: &Timeline) {
        for event in timeline.since(self.next) {
            self.next = event.index + 1;
            self.nodes.entry(event.node.clone()).or_default().add(&event);
        }
    }
}

impl Daemon {
    /// Returns what a node has done until now.
    pub(super) fn history_of(&self, name: &str) -> NodeHistory {
        let mut history = self.history.lock();
        history.catch_up(self.lab.timeline());
        history.nodes.get(name).cloned().unwrap_or_default()
    }

    /// Returns the state of a node's present boot.
    pub(super) fn watched(&self, name: &str) -> BootWatch {
        self.history_of(name).boot
    }
}
