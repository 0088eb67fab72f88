//! TCP connections between simulated machines.
//!
//! Messages arrive in order. A lost packet delays its connection. While a packet cannot arrive, the sender's kernel
//! repeats it, and gives up after the [user timeout](USER_TIMEOUT). A machine that has rebooted answers with a reset.

use std::collections::VecDeque;

use super::node::{Input, Message};
use super::{Network, address, micros};
use crate::swarm::behaviour::{HANDSHAKE, USER_TIMEOUT};

/// Least and most time in which a message gets from one node to another (microseconds).
const DELAY: (u64, u64) = (200, 2000);
/// Linux's shortest retransmission timeout (microseconds).
const RETRANSMIT: u64 = 200_000;
/// Messages that it takes to set up TCP, Noise and Yamux, and their bytes in each direction.
const SET_UP: (u64, u64) = (6, 2000);
/// Bytes of headers in each packet (Ethernet, IP, TCP), and in each message (Noise, Yamux).
const HEADERS: (u64, u64) = (66, 30);
const SEGMENT: u64 = 1448;
/// Bytes in a microsecond: 1 Gbit/s.
const RATE: u64 = 125;

/// One end of a connection, as an index into `Wires::sockets`. The dialler's index is even, and the listener's follows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct End(usize);

impl End {
    fn other(self) -> Self {
        Self(self.0 ^ 1)
    }
}

pub(super) enum Event {
    Stop,
    Wake(usize),
    Input { machine: usize, boot: u32, input: Input },
    Wire(WireEvent),
}

pub(super) enum WireEvent {
    /// Try to finish this end's dial. The number is when the dial began (microseconds).
    Connect(End, u64),
    /// A message of this end arrives. `None` closes the connection.
    Arrive(End, Option<Message>),
    /// The reset arrives that answers a message of this end.
    Reset(End),
    /// Retransmit this end's unacknowledged messages. The number is when the first was lost (microseconds).
    Repeat(End, u64),
}

#[derive(Default)]
struct Socket {
    machine: usize,
    boot: u32,
    is_open: bool,
    /// When the last message that this socket has sent arrives.
    last_arrival: u64,
    unacknowledged: VecDeque<Option<Message>>,
}

#[derive(Default)]
pub(super) struct Wires {
    sockets: Vec<Socket>,
    /// Lost packets in a thousand.
    pub(super) loss: u32,
}

impl Network {
    pub(super) fn dial(&mut self, from: usize, to: usize) {
        let end = End(self.wires.sockets.len());
        let boot = self.machines[from].boot;
        let ends = [
            Socket { machine: from, boot, ..Socket::default() },
            Socket { machine: to, ..Socket::default() },
        ];
        self.wires.sockets.extend(ends);
        let time: u64 = (0..SET_UP.0).map(|_| self.delay()).sum();
        self.queue.push(self.now + time, Event::Wire(WireEvent::Connect(end, self.now)));
    }

    pub(super) fn send(&mut self, end: End, message: Option<Message>) {
        let len = message.as_ref().map_or(0, |message| message.len() as u64 + HEADERS.1);
        let delay = self.delay();
        let receiver = self.wires.sockets[end.other().0].machine;
        let socket = &mut self.wires.sockets[end.0];
        if !socket.is_open {
            return;
        }
        socket.is_open = message.is_some();
        socket.last_arrival = socket.last_arrival.max(self.now + delay) + len / RATE;
        let packets = len.div_ceil(SEGMENT).max(1);
        self.machines[socket.machine].sent += len + packets * HEADERS.0;
        self.machines[receiver].sent += packets.div_ceil(2) * HEADERS.0;
        self.queue.push(socket.last_arrival, Event::Wire(WireEvent::Arrive(end, message)));
    }

    pub(super) fn on_wire(&mut self, event: WireEvent) {
        match event {
            WireEvent::Connect(end, since) => self.connect(end, since),
            WireEvent::Arrive(end, message) => {
                let passes = self.passes(end);
                let waiting = &mut self.wires.sockets[end.0].unacknowledged;
                if passes && waiting.is_empty() {
                    return self.deliver(end, message);
                }
                waiting.push_back(message);
                if waiting.len() == 1 {
                    self.queue.push(self.now + RETRANSMIT, Event::Wire(WireEvent::Repeat(end, self.now)));
                }
            }
            WireEvent::Reset(end) => self.reset(end),
            WireEvent::Repeat(end, since) => self.repeat(end, since),
        }
    }

    fn connect(&mut self, end: End, since: u64) {
        let [from, to] = [end, end.other()].map(|end| self.wires.sockets[end.0].machine);
        if !self.runs(end) {
            return;
        }
        if from == to {
            self.give(from, Input::DialledItself(address(to)));
        } else if self.passes(end) && self.machines[to].paused_until <= self.now + RETRANSMIT {
            self.wires.sockets[end.other().0].boot = self.machines[to].boot;
            for (end, machine, remote) in [(end, from, to), (end.other(), to, from)] {
                self.wires.sockets[end.0].is_open = true;
                self.machines[machine].sent += SET_UP.1;
                self.tell(end, Input::Connected { end, remote, dialled: machine == from });
            }
        } else if self.now - since < micros(HANDSHAKE) {
            self.queue.push(self.now + 5 * RETRANSMIT, Event::Wire(WireEvent::Connect(end, since)));
        } else {
            self.give(from, Input::DialFailed(address(to)));
        }
    }

    fn repeat(&mut self, end: End, since: u64) {
        let waited = self.now - since;
        let passes = self.passes(end);
        if !passes && waited < micros(USER_TIMEOUT) && self.runs(end) {
            let next = since + (2 * waited + RETRANSMIT).min(micros(USER_TIMEOUT));
            return self.queue.push(next, Event::Wire(WireEvent::Repeat(end, since)));
        }
        let waiting = std::mem::take(&mut self.wires.sockets[end.0].unacknowledged);
        if passes && self.runs(end) {
            waiting.into_iter().for_each(|message| self.deliver(end, message));
        } else {
            self.reset(end);
        }
    }

    fn deliver(&mut self, from: End, message: Option<Message>) {
        let to = from.other();
        match message {
            None => self.reset(to),
            Some(message) if self.runs(to) && self.wires.sockets[to.0].is_open => {
                self.tell(to, Input::Message(to, message));
            }
            Some(_) => {
                let at = self.wires.sockets[to.0].last_arrival;
                self.queue.push(at, Event::Wire(WireEvent::Reset(from)));
            }
        }
    }

    fn reset(&mut self, end: End) {
        if std::mem::take(&mut self.wires.sockets[end.0].is_open) {
            self.tell(end, Input::Closed(end));
        }
    }

    /// Queues an input for the node at `end`, behind any inputs that were held back while the node was paused.
    fn tell(&mut self, end: End, input: Input) {
        let Socket { machine, boot, .. } = self.wires.sockets[end.0];
        self.queue.push(self.now, Event::Input { machine, boot, input });
    }

    /// Whether the node that has this end still runs.
    fn runs(&self, end: End) -> bool {
        let socket = &self.wires.sockets[end.0];
        self.machines[socket.machine].boot == socket.boot
    }

    /// Whether packets of this end reach a running machine.
    fn passes(&self, end: End) -> bool {
        let [from, to] = [end, end.other()].map(|end| self.machines.get(self.wires.sockets[end.0].machine));
        from.zip(to).is_some_and(|(from, to)| to.node.is_some() && from.part == to.part)
    }

    fn delay(&mut self) -> u64 {
        let mut delay = DELAY.0 + self.rng.within(DELAY.1 - DELAY.0);
        let mut timeout = RETRANSMIT;
        while self.rng.below(1000) < self.wires.loss && delay < micros(USER_TIMEOUT) {
            delay += timeout;
            timeout *= 2;
        }
        delay
    }
}
