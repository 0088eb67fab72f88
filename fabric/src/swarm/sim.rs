//! Simulates the swarm: runs the *cores* (state machines without I/O) of many nodes in one process, in virtual time.
//!
//! Each node runs the shipped rules of membership, dialling, watching, places and records. The same seed gives the same
//! run. `docs/internals/membership.md` lists what the model leaves out.
//!
//! | file | concept |
//! |---|---|
//! | `node` | one node: joins the cores as the driver does |
//! | `wires` | TCP connections with delay, loss and partitions |

mod node;
mod wires;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::dial::{Source, TARGET_DEGREE};
use super::key::NodeKey;
use super::member::{Description, MemberInfo, Presence, Revision};
use super::members::{Members, News};
use super::protocol::FabricTag;
use super::records::{NewRecord, Record};
use super::replicate::Replicated;
use crate::exchange::core::rng::Rng;
use crate::exchange::sim::queue::Queue;
use crate::id::{Hash, NodeId};
use node::{Input, Node, Output};
use wires::{Event, Wires};

/// The address of machine 0.
const FIRST_ADDRESS: u32 = Ipv4Addr::new(10, 0, 0, 1).to_bits();
const PORT: u16 = 7744;
/// Delay from an input until a node polls its cores. A real node polls at once, which would make the simulation slow.
const ACT_AFTER: Duration = Duration::from_millis(5);

/// Two machines have become peers, or have parted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkChange {
    /// The time since the start of the simulation.
    pub at: Duration,
    /// The machines.
    pub ends: [usize; 2],
    /// Whether they have become peers.
    pub is_up: bool,
}

#[derive(Default)]
struct Machine {
    node: Option<Box<Node>>,
    /// Counts its boots, so that it gets no input that was meant for an earlier one.
    boot: u32,
    /// When it next wakes by itself (microseconds).
    wake_at: Option<u64>,
    /// The latest value of `wake_at`, kept after the wake, so that the node can measure how late it runs after a pause.
    due: u64,
    /// Until when its node does not run (microseconds).
    paused_until: u64,
    /// The part of a split network that it is in.
    part: u8,
    /// Bytes sent, with headers and acknowledgements.
    sent: u64,
}

/// Machines on one network. They are numbered from 0.
pub struct Network {
    start: Instant,
    /// Microseconds since the start.
    now: u64,
    rng: Rng,
    queue: Queue<Event>,
    machines: Vec<Machine>,
    wires: Wires,
    links: Vec<LinkChange>,
    /// Machines in each rack; 0 if there are no racks.
    rack_size: usize,
}

fn address(machine: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_ADDRESS.saturating_add(machine.try_into().unwrap_or(u32::MAX)))
}

fn machine_at(address: Ipv4Addr) -> usize {
    address.to_bits().saturating_sub(FIRST_ADDRESS) as usize
}

fn micros(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1000).try_into().unwrap_or(u64::MAX)
}

fn tag() -> FabricTag {
    FabricTag::of(b"simulation")
}

impl Network {
    /// Returns a network on which no machine runs.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            start: Instant::now(),
            now: 0,
            rng: Rng::new(seed),
            queue: Queue::new(),
            machines: Vec::new(),
            wires: Wires::default(),
            links: Vec::new(),
            rack_size: 0,
        }
    }

    /// Puts the machines that start from now on into racks of this size, in the order of their numbers.
    pub fn set_racks(&mut self, size: usize) {
        self.rack_size = size;
    }

    /// Returns a network whose machines know each other from the start, have no records, and are about to connect.
    /// They share the memory of their tables, so there can be thousands.
    #[must_use]
    pub fn acquainted(seed: u64, count: usize) -> Self {
        let mut network = Self::new(seed);
        let all: Vec<_> = (0..count).filter_map(|machine| network.describe(machine)).collect();
        let Some((_, first)) = all.first() else { return network };
        let mut table = Members::new(Arc::clone(first));
        let now = network.start;
        for (_, member) in &all {
            let _ = table.merge(&News::fresh(Arc::clone(member)), now);
        }
        for (machine, (key, member)) in all.iter().enumerate() {
            let mut own = table.clone();
            own.set_own(Arc::clone(member));
            let mut node = Node::new(key.clone(), own, now);
            for _ in 0..2 * TARGET_DEGREE {
                let Some((_, other)) = all.get(network.draw(count)) else { continue };
                let at = (other.info.address, PORT).into();
                node.members.dial().learn(at, Source::Listed(other.info.node), now);
            }
            network.power_on(machine, node);
        }
        network
    }

    /// Boots a machine with a new key. It dials `first_peers`, and writes the records of a boot.
    pub fn start(&mut self, machine: usize, first_peers: &[usize]) {
        let Some((key, member)) = self.describe(machine) else { return };
        let now = self.instant();
        let mut node = Node::new(key, Members::new(member), now);
        for peer in first_peers {
            node.members.dial().learn((address(*peer), PORT).into(), Source::First, now);
        }
        node.write_records(now);
        self.power_on(machine, node);
    }

    /// Makes a machine announce that it boots others.
    pub fn set_boots(&mut self, machine: usize) {
        self.give(machine, Input::Boots);
    }

    /// Makes a machine write a record.
    pub fn put_record(&mut self, machine: usize, record: NewRecord) {
        self.give(machine, Input::Record(record));
    }

    /// Cuts the power of a machine.
    pub fn power_off(&mut self, machine: usize) {
        let Some(state) = self.machines.get_mut(machine) else { return };
        state.boot += 1;
        state.node = None;
        state.wake_at = None;
        state.paused_until = 0;
    }

    /// Shuts a machine down cleanly: its node first tells its peers that it leaves.
    pub fn shut_down(&mut self, machine: usize) {
        self.give(machine, Input::Shutdown);
        self.power_off(machine);
    }

    /// Stops the node of a machine for a while. Its kernel keeps acknowledging what arrives.
    pub fn pause(&mut self, machine: usize, time: Duration) {
        if let Some(state) = self.machines.get_mut(machine) {
            state.paused_until = state.paused_until.max(self.now + micros(time));
        }
    }

    /// Puts each machine into a part of the network. Packets pass only within a part.
    pub fn split(&mut self, part_of: impl Fn(usize) -> u8) {
        self.machines.iter_mut().enumerate().for_each(|(machine, state)| state.part = part_of(machine));
    }

    /// Sets how many of a thousand packets are lost.
    pub fn set_loss(&mut self, per_mille: u32) {
        self.wires.loss = per_mille.min(999);
    }

    /// Runs until `at`, a time since the start.
    pub fn run_until(&mut self, at: Duration) {
        self.queue.push(micros(at), Event::Stop);
        while let Some((now, event)) = self.queue.pop() {
            self.now = now;
            match event {
                Event::Stop => return,
                Event::Wake(machine) => self.wake(machine),
                Event::Input { machine, boot, input } => {
                    if self.machines.get(machine).is_some_and(|machine| machine.boot == boot) {
                        self.give(machine, input);
                    }
                }
                Event::Wire(event) => self.on_wire(event),
            }
        }
    }

    /// Returns the time since the start.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_micros(self.now)
    }

    /// Returns the peers of a machine.
    #[must_use]
    pub fn peers(&self, machine: usize) -> Vec<usize> {
        self.node(machine).map_or_default(|node| node.peers().collect())
    }

    /// Returns the machines that `machine` lists as live, itself included. One that is listed under two keys is there twice.
    #[must_use]
    pub fn live(&self, machine: usize) -> Vec<usize> {
        self.listed(machine, |_| true)
    }

    /// Returns those of the [live](Self::live) machines that have announced that they boot others.
    #[must_use]
    pub fn booting(&self, machine: usize) -> Vec<usize> {
        self.listed(machine, |info| info.boots)
    }

    /// Returns the id of the node that runs on a machine.
    #[must_use]
    pub fn id(&self, machine: usize) -> Option<NodeId> {
        Some(self.node(machine)?.members.own().info.node)
    }

    /// Whether `machine` lists the node as live.
    #[must_use]
    pub fn lists(&self, machine: usize, node: NodeId) -> bool {
        self.node(machine).is_some_and(|observer| observer.members.is_live(node))
    }

    /// Returns the digests of a machine's tables of members and of records.
    #[must_use]
    pub fn digests(&self, machine: usize) -> Option<[u64; 2]> {
        self.node(machine).map(|node| [node.members.digest(), node.records.digest()])
    }

    /// Returns the number of records that a machine holds.
    #[must_use]
    pub fn records(&self, machine: usize) -> usize {
        self.node(machine).map_or(0, |node| node.records.table.len())
    }

    /// Returns the records of a topic that a machine holds.
    #[must_use]
    pub fn topic(&self, machine: usize, topic: u8) -> Vec<Record> {
        self.node(machine).map_or_default(|node| node.records.table.topic(topic, self.instant()))
    }

    /// Returns the descriptions of the nodes that a machine lists as live.
    #[must_use]
    pub fn members(&self, machine: usize) -> Vec<MemberInfo> {
        let live = self.node(machine).into_iter().flat_map(|node| node.members.live());
        live.map(|member| member.info.clone()).collect()
    }

    /// Returns the part of the network that a machine is in.
    #[must_use]
    pub fn part(&self, machine: usize) -> u8 {
        self.machines.get(machine).map_or(0, |machine| machine.part)
    }

    /// Returns the machines that are on.
    #[must_use]
    pub fn running(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|machine| self.node(*machine).is_some()).collect()
    }

    /// Returns a random number below `bound`, which depends on the seed.
    pub fn draw(&mut self, bound: usize) -> usize {
        self.rng.below(bound.try_into().unwrap_or(u32::MAX)) as usize
    }

    /// Returns the changes of peers since the last call, as the machine that dialled saw them.
    pub fn take_links(&mut self) -> Vec<LinkChange> {
        std::mem::take(&mut self.links)
    }

    /// Returns the bytes that a machine has sent, with headers and acknowledgements.
    #[must_use]
    pub fn sent(&self, machine: usize) -> u64 {
        self.machines.get(machine).map_or(0, |machine| machine.sent)
    }

    fn node(&self, machine: usize) -> Option<&Node> {
        self.machines.get(machine)?.node.as_deref()
    }

    fn listed(&self, machine: usize, fits: impl Fn(&MemberInfo) -> bool) -> Vec<usize> {
        let live = self.node(machine).into_iter().flat_map(|node| node.members.live());
        let mut all: Vec<_> =
            live.filter(|member| fits(&member.info)).map(|member| machine_at(member.info.address)).collect();
        all.sort_unstable();
        all
    }

    fn instant(&self) -> Instant {
        self.start + self.now()
    }

    /// Makes a key and a description for a machine.
    fn describe(&mut self, machine: usize) -> Option<(NodeKey, Arc<Description>)> {
        let secret = Hash::of(&self.rng.next().to_be_bytes());
        let key = NodeKey::from_bytes(secret.as_bytes()).ok()?;
        let [a, b, c, d] = address(machine).octets();
        let info = MemberInfo {
            node: key.node_id(),
            http_port: 80,
            swarm_port: PORT,
            mac: Some([2, 0, a, b, c, d]),
            rack: machine.checked_div(self.rack_size).map_or_default(|rack| format!("r{rack}")),
            release: Some(crate::id::ObjectId(Hash::of(b"release"))),
            ..MemberInfo::new(format!("node{machine}"), address(machine))
        };
        let member = Description::sign(&key, tag(), info, Revision(0), Presence::Refutes).ok()?;
        Some((key, member))
    }

    fn power_on(&mut self, machine: usize, node: Node) {
        self.machines.resize_with(self.machines.len().max(machine + 1), Machine::default);
        self.power_off(machine);
        if let Some(state) = self.machines.get_mut(machine) {
            state.node = Some(Box::new(node));
            state.wake_at = Some(self.now);
            state.due = self.now;
        }
        self.queue.push(self.now, Event::Wake(machine));
    }

    fn wake(&mut self, machine: usize) {
        let now = self.now;
        if self
            .machines
            .get_mut(machine)
            .and_then(|machine| machine.wake_at.take_if(|at| *at <= now))
            .is_some()
        {
            self.give(machine, Input::Time);
        }
    }

    /// Lets the node of a machine handle an input, now or after its pause.
    fn give(&mut self, machine: usize, input: Input) {
        let now = self.instant();
        let Some(state) = self.machines.get_mut(machine) else { return };
        let Some(node) = &mut state.node else { return };
        if self.now < state.paused_until {
            return self.queue.push(state.paused_until, Event::Input { machine, boot: state.boot, input });
        }
        node.members.woke(self.start + Duration::from_micros(state.due), now);
        let has_acted = matches!(input, Input::Time);
        let outputs = node.handle(input, now);
        let deadline = if has_acted { node.next_deadline(now) } else { now + ACT_AFTER };
        let wake_at = micros(deadline - self.start).max(self.now + 1);
        if state.wake_at.is_none_or(|at| wake_at < at) {
            state.wake_at = Some(wake_at);
            state.due = wake_at;
            self.queue.push(wake_at, Event::Wake(machine));
        }
        for output in outputs {
            match output {
                Output::Dial(SocketAddr::V4(at)) => self.dial(machine, machine_at(*at.ip())),
                Output::Dial(SocketAddr::V6(_)) => {}
                Output::Send(end, message) => self.send(end, Some(message)),
                Output::Close(end) => self.send(end, None),
                Output::Busy(time) => self.pause(machine, time),
                Output::Link { to, is_up } => {
                    self.links.push(LinkChange { at: self.now(), ends: [machine, to], is_up });
                }
            }
        }
    }
}
