//! The simulated swarm: the clock, the nodes and their messages.
//!
//! Node 0 is the origin, which starts with the whole blob. The others fetch it. A `life` is one run of a node, from its
//! start until it dies.

use std::sync::Arc;

use super::loss::Losses;
use super::net::{Net, NetEvent, NodeIndex, Plan};
use super::node::{Envelope, Incarnation, Node, PendingRequest};
use super::outcome::{Outcome, Sample};
use super::queue::Queue;
use super::{Fault, Link, Scenario, topology};
use crate::bitfield::Bitfield;
use crate::exchange::core::grid::Grid;
use crate::exchange::core::rng::Rng;
use crate::exchange::core::{Output, PeerHint, Priority, Time};
use crate::exchange::event::ExchangeEvent;
use crate::id::{BlobId, Hash};

/// Bytes that a link sends at a time, about a cell of a small blob.
/// Halving it changes the time of the last node by 0.5 % and causes 50 % more events.
const MIN_QUANTUM: u64 = 32 * 1024;
/// Quanta (the slices that a link sends at a time) in a cell, the unit of requests, unless `MIN_QUANTUM` makes them fewer.
const QUANTA: u64 = 4;
/// Samples of the progress within the time that the slowest link needs for one copy of the blob.
const SAMPLES: u64 = 200;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    Net(NetEvent),
    Message(Box<Envelope>),
    /// A request reaches its server.
    Request {
        server: Incarnation,
        client: Incarnation,
        id: u64,
    },
    /// An answer has reached its client, `whole` or cut off.
    Answer {
        client: NodeIndex,
        id: u64,
        whole: bool,
    },
    /// Runs the timers of a node's core, whose deadline has come.
    Wake(Incarnation),
    /// A busy node gets a processor.
    Resume(NodeIndex),
    Join(NodeIndex),
    /// Two nodes become neighbours (true), or cease to be.
    Link([NodeIndex; 2], bool),
    Die(NodeIndex),
    /// A node that died restarts.
    Return(NodeIndex),
    /// The neighbours of a node notice that it is gone.
    Notice(Incarnation),
    Sample,
}

pub(super) struct Swarm<'a> {
    pub(super) scenario: &'a Scenario,
    links: &'a [Link],
    pub(super) now: Time,
    events: Queue<Event>,
    pub(super) net: Net,
    pub(super) nodes: Vec<Node>,
    racks: Vec<u32>,
    pub(super) grid: Arc<Grid>,
    pub(super) rng: Rng,
    pub(super) outcome: Outcome,
    /// Counts the bytes that the running nodes hold, without the origin.
    pub(super) held: u64,
    /// Counts the running honest nodes that have fetched the whole blob.
    complete: u32,
    /// Counts the running nodes, without the origin.
    present: u32,
    /// Honest nodes that have not finished, started or not.
    unfinished: u32,
}

impl<'a> Swarm<'a> {
    /// Builds the swarm. `links` say when nodes become neighbours or cease to be; without them the neighbours are random.
    pub(super) fn new(scenario: &'a Scenario, links: Option<&'a [Link]>) -> Self {
        let mut rng = Rng::new(scenario.seed);
        let grid = topology::grid(BlobId(Hash::of(b"simulated")), topology::chunks(scenario, &mut rng));
        let racks = topology::racks(scenario);
        let seeds: Vec<u64> = (0..=scenario.nodes).map(|_| rng.next()).collect();
        let neighbours = match links {
            Some(_) => vec![Vec::new(); seeds.len()],
            None => topology::neighbours(scenario, &racks, &mut rng),
        };
        let nodes = (0..)
            .zip(seeds)
            .zip(neighbours)
            .map(|((node, seed), list)| Node::new(node, seed, list))
            .collect();
        let cell = scenario.size / u64::from(grid.cells().max(1));
        let plan = Plan {
            rates: topology::rates(scenario, &mut rng),
            racks: racks.clone(),
            uplink: scenario.racks.uplink,
            latency: scenario.latency,
            headers: u64::from(scenario.headers),
            queue: scenario.queue,
            quantum: MIN_QUANTUM.max(cell / QUANTA),
        };
        let losses = Losses::new(scenario.loss, rng.next());
        let outcome = Outcome {
            times: vec![None; scenario.nodes as usize],
            ends: vec![None; scenario.nodes as usize],
            bound: scenario.bound(),
            least: scenario.least(grid.cells()),
            size: scenario.size,
            ..Outcome::default()
        };
        Self {
            scenario,
            links: links.unwrap_or_default(),
            now: Time(0),
            events: Queue::new(),
            net: Net::new(plan, losses),
            nodes,
            racks,
            grid,
            rng,
            outcome,
            held: 0,
            complete: 0,
            present: 0,
            unfinished: scenario.nodes,
        }
    }

    pub(super) fn run(mut self, watch: &mut dyn FnMut(&Sample)) -> Outcome {
        self.begin();
        while let Some((at, event)) = self.events.pop() {
            if at > self.scenario.limit.0 || (matches!(event, Event::Wake(_)) && self.unfinished == 0) {
                break;
            }
            self.now = Time(at);
            self.outcome.steps += 1;
            if event == Event::Sample {
                self.sample(watch);
                continue;
            }
            self.handle_or_defer(event);
            self.pump();
        }
        self.outcome.sent = (0..=self.scenario.nodes).map(|node| self.net.sent(node)).collect();
        self.outcome.imported = self.net.imported();
        self.outcome.message_bytes = self.net.message_bytes();
        self.outcome
    }

    fn begin(&mut self) {
        self.at(Time(0), Event::Sample);
        self.at(Time(0), Event::Join(0));
        for node in 1..=self.scenario.nodes {
            let at = self.scenario.joins.get(node as usize - 1).copied().unwrap_or_default();
            self.at(at.after(self.scenario.start), Event::Join(node));
        }
        for link in self.links {
            self.at(link.at, Event::Link(link.ends, link.is_up));
        }
        for &fault in &self.scenario.faults {
            match fault {
                Fault::Dies { node, at } => self.at(at, Event::Die(node)),
                Fault::Crashes { node, at, down } => {
                    self.at(at, Event::Die(node));
                    self.at(at.after(down).after(self.scenario.start), Event::Return(node));
                }
                Fault::Lies { node } => {
                    if let Some(node) = self.nodes.get_mut(node as usize).filter(|node| !node.lies) {
                        node.lies = true;
                        self.outcome.liars += 1;
                        self.unfinished -= 1;
                    }
                }
                Fault::Busy { node, longest_wait } => {
                    if let Some(node) = self.nodes.get_mut(node as usize) {
                        node.longest_wait = longest_wait;
                    }
                }
                Fault::OriginDiesAfterFirstCopy => {}
            }
        }
    }

    /// Schedules `event` for the time `at`.
    pub(super) fn at(&mut self, at: Time, event: Event) {
        self.events.push(at.0, event);
    }

    fn sample(&mut self, watch: &mut dyn FnMut(&Sample)) {
        let sample = Sample { at: self.now, held: self.held, complete: self.complete, present: self.present };
        watch(&sample);
        self.outcome.progress.push(sample);
        if self.unfinished > 0 {
            self.at(self.now.after((self.outcome.bound / SAMPLES).max(1)), Event::Sample);
        }
    }

    pub(super) fn handle(&mut self, event: Event) {
        let now = self.now;
        match event {
            Event::Net(event) => self.net.handle(now.0, event),
            Event::Message(envelope) => {
                let from = envelope.from.key();
                self.with(envelope.to, |node| node.core.message(now, from, &envelope.message));
            }
            Event::Request { server, client, id } => self.serve(server, client, id),
            Event::Answer { client, id, whole } => self.delivered(client, id, whole),
            // An outdated wake-up: the core has had an earlier one since.
            Event::Wake(life) if !self.nodes.get(life.node as usize).is_some_and(|node| node.is_due(now)) => {
            }
            Event::Wake(life) => self.with(life, |node| {
                node.wake = None;
                node.core.tick(now);
            }),
            Event::Resume(index) => self.resume(index),
            Event::Join(index) => self.join(index),
            Event::Link(ends, is_up) => self.link(ends, is_up),
            Event::Die(index) => self.die(index),
            Event::Return(index) => self.come_back(index),
            Event::Notice(life) => self.noticed(life),
            Event::Sample => {}
        }
    }

    /// Returns the current incarnation of a node, or `None` if the node is not running.
    pub(super) fn life(&self, index: NodeIndex) -> Option<Incarnation> {
        self.nodes.get(index as usize).filter(|node| node.lives()).map(|node| node.life)
    }

    /// Changes a node if it has not restarted since, then carries out the outputs of its core.
    pub(super) fn with(&mut self, life: Incarnation, change: impl FnOnce(&mut Node)) {
        if let Some(node) =
            self.nodes.get_mut(life.node as usize).filter(|node| node.lives() && node.life == life)
        {
            change(node);
            self.drain(life);
        }
    }

    /// Queues the events of the network and handles complete answers.
    fn pump(&mut self) {
        loop {
            for (at, event) in self.net.events.drain(..) {
                self.events.push(at, Event::Net(event));
            }
            let Some((client, id, whole)) = self.net.delivered.pop() else { return };
            self.handle_or_defer(Event::Answer { client, id, whole });
        }
    }

    fn join(&mut self, index: NodeIndex) {
        let now = self.now;
        let grid = Arc::clone(&self.grid);
        let Some(node) = self.nodes.get_mut(index as usize) else { return };
        node.joined = Some(now);
        let life = node.life;
        let neighbours = node.neighbours.clone();
        let have = if index == 0 { Bitfield::full(grid.chunks()) } else { Bitfield::empty(grid.chunks()) };
        node.have.clone_from(&have);
        self.present += u32::from(index > 0);
        self.with(life, |node| {
            if index == 0 {
                node.core.seed(now, &grid, &have);
            } else {
                node.core.fetch(now, &grid, &have, Priority::Root);
            }
        });
        for other in neighbours {
            if let Some(other) = self.life(other) {
                self.meet(life, other);
            }
        }
    }

    /// Changes a link. A node that has not joined yet meets its neighbours when it does.
    fn link(&mut self, [one, other]: [NodeIndex; 2], is_up: bool) {
        if self.nodes.get(one as usize).is_none_or(|node| node.neighbours.contains(&other) == is_up) {
            return;
        }
        for (one, other) in [(one, other), (other, one)] {
            if let Some(node) = self.nodes.get_mut(one as usize) {
                node.neighbours.retain(|&neighbour| neighbour != other);
                node.neighbours.extend(is_up.then_some(other));
            }
        }
        let Some((one, other)) = self.life(one).zip(self.life(other)) else { return };
        if is_up {
            self.meet(one, other);
        } else {
            self.lose(one, other);
            self.lose(other, one);
        }
    }

    /// Tells the node `life` that its neighbour `gone` is down, and drops its requests to that neighbour.
    fn lose(&mut self, life: Incarnation, gone: Incarnation) {
        let now = self.now;
        self.with(life, |node| {
            node.requests.retain(|_, asked| asked.server != gone);
            node.core.peer_down(now, gone.key());
        });
    }

    /// Makes two nodes neighbours.
    fn meet(&mut self, one: Incarnation, other: Incarnation) {
        let now = self.now;
        let hint = self.hint(one.node, other.node);
        let hint_of_one = self.hint(other.node, one.node);
        self.net.connect(one.node, other.node);
        let members = self.nodes.len();
        for life in [one, other] {
            self.with(life, |node| node.core.set_members(members));
        }
        self.with(one, |node| node.core.peer_up(now, other.key(), hint));
        self.with(other, |node| node.core.peer_up(now, one.key(), hint_of_one));
    }

    /// Returns what node `one` knows about the rack of node `other`.
    fn hint(&self, one: NodeIndex, other: NodeIndex) -> PeerHint {
        let rack = |node: NodeIndex| self.racks.get(node as usize).copied().unwrap_or(0);
        if !self.scenario.racks.known {
            return PeerHint::default();
        }
        PeerHint { far: rack(one) != rack(other), rack: rack(other).into() }
    }

    fn die(&mut self, index: NodeIndex) {
        let Some(node) = self.nodes.get_mut(index as usize).filter(|node| node.lives()) else { return };
        node.dead = true;
        let life = node.life;
        let held = node.held;
        let complete = node.complete;
        let lies = node.lies;
        self.net.kill(index);
        if index > 0 {
            self.held -= held;
            self.present -= 1;
        }
        // Liars need not finish.
        if index > 0 && !lies {
            self.complete -= u32::from(complete);
            let returns = self.scenario.faults.iter().any(
                |fault| matches!(*fault, Fault::Crashes { node, at, .. } if node == index && at == self.now),
            );
            // A node that restarts has to fetch the blob again. The simulation does not wait for one that stays dead.
            if returns && complete {
                self.unfinished += 1;
            } else if !returns {
                self.unfinished -= u32::from(!complete);
                self.outcome.lost += 1;
            }
        }
        if self.scenario.notice == 0 {
            self.noticed(life);
        } else {
            self.at(self.now.after(self.scenario.notice), Event::Notice(life));
        }
    }

    /// Removes a dead node from its neighbours; those with few left get others.
    fn noticed(&mut self, gone: Incarnation) {
        let Some(node) = self.nodes.get(gone.node as usize) else { return };
        let neighbours = node.neighbours.clone();
        let stays_away = node.dead;
        for other in neighbours {
            let Some(life) = self.life(other) else { continue };
            self.lose(life, gone);
            if stays_away {
                self.replace(life);
            }
        }
    }

    /// Tries one random node as a new neighbour of `life`, if that has less than three quarters of the usual number left.
    fn replace(&mut self, life: Incarnation) {
        let Some(node) = self.nodes.get(life.node as usize) else { return };
        let left = node.neighbours.iter().filter(|&&other| self.life(other).is_some()).count();
        if left as u64 * 4 >= u64::from(self.scenario.degree.min(self.scenario.nodes)) * 3 {
            return;
        }
        let other = u32::try_from(self.rng.within(u64::from(self.scenario.nodes) + 1)).unwrap_or(0);
        let Some(other) =
            self.life(other).filter(|other| *other != life && !node.neighbours.contains(&other.node))
        else {
            return;
        };
        for (one, other) in [(life, other), (other, life)] {
            if let Some(node) = self.nodes.get_mut(one.node as usize) {
                node.neighbours.push(other.node);
            }
        }
        self.meet(life, other);
    }

    fn come_back(&mut self, index: NodeIndex) {
        let seed = self.rng.next();
        let Some(node) = self.nodes.get_mut(index as usize).filter(|node| node.dead) else { return };
        node.restart(seed);
        self.net.revive(index);
        if let Some(position) = (index as usize).checked_sub(1) {
            if let Some(time) = self.outcome.times.get_mut(position) {
                *time = None;
            }
            if let Some(end) = self.outcome.ends.get_mut(position) {
                *end = None;
            }
        }
        self.join(index);
    }

    /// Carries out the outputs of the core of `life`.
    fn drain(&mut self, life: Incarnation) {
        let index = life.node as usize;
        let mut dies = false;
        while let Some(output) = self.nodes.get_mut(index).and_then(|node| node.core.poll()) {
            match output {
                Output::Request { id, peer, run, .. } => self.request(life, id, Incarnation::of(peer), run),
                Output::Cancel(id) => {
                    let asked = self.nodes.get_mut(index).and_then(|node| node.requests.remove(&id.0));
                    if let Some(PendingRequest { server, .. }) = asked {
                        self.outcome.wasted += self.net.cancel(server.node, life.node, id.0);
                    }
                }
                Output::Send { to, message } => {
                    self.post(Envelope { from: life, to: Incarnation::of(to), message });
                }
                Output::Ban(..) => self.outcome.bans += 1,
                Output::Event(event) => dies |= self.event(life.node, &event),
            }
        }
        if let Some(node) = self.nodes.get_mut(index)
            && let Some(at) = node.core.deadline()
            && node.wake.is_none_or(|wake| at < wake)
        {
            let at = at.max(self.now.after(1));
            node.wake = Some(at);
            self.at(at, Event::Wake(life));
        }
        if dies {
            self.die(life.node);
        }
    }

    fn post(&mut self, envelope: Envelope) {
        self.outcome.messages += 1;
        let from = envelope.from.node;
        let to = envelope.to.node;
        let at = self.net.message(self.now.0, from, to, envelope.bytes(), self.scenario.control);
        if let Some(at) = at {
            self.at(Time(at), Event::Message(Box::new(envelope)));
        }
    }

    /// Records an event of a node's core in the outcome. Returns true if the scenario makes the node die at this event.
    fn event(&mut self, index: NodeIndex, event: &ExchangeEvent) -> bool {
        match event {
            ExchangeEvent::BlobComplete { .. } => self.completed(index),
            ExchangeEvent::FirstCopyOut { .. } if index == 0 => {
                self.outcome.first_copy = Some(self.now);
                return self.scenario.faults.contains(&Fault::OriginDiesAfterFirstCopy);
            }
            ExchangeEvent::RequestFailed { .. } => self.outcome.failures += 1,
            _ => {}
        }
        false
    }

    fn completed(&mut self, index: NodeIndex) {
        let Some(node) = self.nodes.get_mut(index as usize).filter(|node| !node.lies) else { return };
        node.complete = true;
        let time = self.now.since(node.joined.unwrap_or_default()) + self.scenario.start;
        self.complete += 1;
        self.unfinished -= 1;
        let Some(position) = (index as usize).checked_sub(1) else { return };
        if let Some(slot) = self.outcome.times.get_mut(position) {
            *slot = Some(time);
        }
        if let Some(slot) = self.outcome.ends.get_mut(position) {
            *slot = Some(self.now);
        }
    }
}
