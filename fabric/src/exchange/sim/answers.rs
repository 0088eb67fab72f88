//! Simulates requests for chunks and their answers, which may be complete, cut off or wrong.
//!
//! A `life` (an `Incarnation`) is one run of a simulated node, from its start until it dies.

use std::sync::Arc;

use super::net::NodeIndex;
use super::node::{Incarnation, PendingRequest};
use super::swarm::{Event, Swarm};
use crate::bitfield::Run;
use crate::exchange::ban::BadChunk;
use crate::exchange::core::{Failure, RequestId};
use crate::id::Hash;

/// Bytes of the HTTP headers of a request and its answer.
const HEADS: u64 = 320;

impl Swarm<'_> {
    /// Sends a request for `run` from `client` to `server`.
    pub(super) fn request(&mut self, client: Incarnation, id: RequestId, server: Incarnation, run: Run) {
        self.outcome.requests += 1;
        if let Some(node) = self.nodes.get_mut(client.node as usize) {
            node.requests.insert(id.0, PendingRequest { server, run });
        }
        let wait = self.net.queueing(self.now.0, client.node, server.node);
        self.at(self.now.after(self.scenario.latency + wait), Event::Request { server, client, id: id.0 });
    }

    /// Answers a request that has reached `server`.
    pub(super) fn serve(&mut self, server: Incarnation, client: Incarnation, id: u64) {
        let now = self.now;
        let asked = self.nodes.get(client.node as usize).and_then(|node| node.requests.get(&id)).copied();
        let Some(PendingRequest { run, .. }) = asked else { return };
        // A machine without power does not answer; one that has restarted refuses the connection.
        let Some(node) = self.nodes.get(server.node as usize).filter(|node| node.lives()) else { return };
        let failure = if node.life != server {
            Some(Failure::Transport("connection refused".into()))
        } else if !node.have.has_all(run.chunks()) {
            Some(Failure::NotHeld)
        } else {
            None
        };
        if let Some(failure) = failure {
            return self.with(client, |node| {
                node.requests.remove(&id);
                node.core.finished(now, RequestId(id), Err(failure));
            });
        }
        let bytes = self.grid.length_of(run.chunks());
        self.net.answer(now.0, server.node, client.node, id, bytes + HEADS);
    }

    /// Handles a complete answer, or one whose connection has broken.
    pub(super) fn delivered(&mut self, client: NodeIndex, id: u64, whole: bool) {
        let Some(life) = self.life(client) else { return };
        let asked = self.nodes.get_mut(client as usize).and_then(|node| node.requests.remove(&id));
        let Some(PendingRequest { server, run }) = asked else { return };
        let lies = self.nodes.get(server.node as usize).is_some_and(|node| node.lies);
        if !whole {
            let broken = Failure::Transport("connection reset".into());
            self.end(life, id, None, Err(broken));
        } else if lies {
            self.refuse(life, id, run);
        } else {
            self.end(life, id, Some(run), Ok(()));
        }
    }

    /// Handles an answer whose first chunk is wrong: the node keeps the others, as a real one does.
    fn refuse(&mut self, life: Incarnation, id: u64, run: Run) {
        self.outcome.offences += 1;
        self.outcome.wasted += self.grid.length_of(run.first..run.first + 1);
        let rest = Run { first: run.first + 1, count: run.count - 1 };
        let expected = Hash::of(b"true");
        let got = Hash::of(b"false");
        let proof = BadChunk { blob: self.grid.blob(), chunk: run.first, expected, got };
        self.end(life, id, Some(rest).filter(|rest| rest.count > 0), Err(Failure::BadChunk(proof)));
    }

    /// Stores the chunks `kept` and reports the end of a request to the core of `life`.
    fn end(&mut self, life: Incarnation, id: u64, kept: Option<Run>, result: Result<(), Failure>) {
        let now = self.now;
        let grid = Arc::clone(&self.grid);
        let mut new = 0;
        self.with(life, |node| {
            if let Some(run) = kept {
                let chunks = run.chunks().filter(|&chunk| node.have.insert(chunk));
                new = chunks.map(|chunk| grid.length_of(chunk..chunk + 1)).sum();
                node.held += new;
                node.core.stored(now, grid.blob(), run);
            }
            node.core.finished(now, RequestId(id), result);
        });
        self.held += new;
    }
}
