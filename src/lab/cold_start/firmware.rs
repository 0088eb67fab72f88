//! Simulates how many machines download their kernels at once, and when each agent starts to download its root.
//!
//! The simulation runs the product's own code: [`model::crowd`], the download slots of each [`Server`], and the swarm
//! of [`Members`]. This file stands in for iPXE and for the agent's download task. Times are microseconds since power-on.
//!
//! A server is a node that has the boot blobs and sends them. A boot script lists some servers as peers, and the client
//! tries them one after the other. One pass through that list is a round.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::net::Ipv4Addr;
use std::time::Duration;

use fabric::exchange::sim::Scenario;
use fabric::id::{Hash, NodeId};
use fabric::swarm::sim::LinkChange;
use model::crowd::demand::{DEMAND_CHECK, RootDelay, needs_a_server};
use model::crowd::script::{WAITING_ROUND, choose_peers, pause_after, wait_at};
use pxe::http::LONGEST_WAIT;
use pxe::http::download_slots::Part;

use super::members::{Members, Swarm};
use super::server::{Request, Server};
use super::time::{SECOND, micros, time};
use super::{Machine, content_rate};

/// The machine that runs from the start. It sends the first boot script and is that script's first peer, as in all later ones.
const ORIGIN: usize = 0;
/// The kernel's part of the boot size, as in the lab's Debian: 14 of 24 MB.
const KERNEL_PART: (u64, u64) = (14, 24);
/// Latencies of a link for each request: the round trips of TCP and HTTP.
const LATENCIES: u64 = 4;

/// The result.
#[derive(Debug, Default)]
pub(super) struct Boots {
    /// When each agent starts on its root, without [`Scenario::start`].
    pub(super) joins: Vec<u64>,
    /// When the last machine asks for its first script.
    pub(super) last_request: u64,
    /// When the last machine has kernel and first stage.
    pub(super) last_kernel: u64,
    /// Bytes of kernels and first stages that the origin sent.
    pub(super) from_origin: u64,
    /// The links and figures of the swarm, if it was simulated.
    pub(super) swarm: Option<(Vec<LinkChange>, Swarm)>,
}

/// What happens to a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// The machine gets a new script.
    Script,
    /// The machine's request reaches the peer that its script is trying.
    Request(Part),
    /// The machine's agent starts.
    Agent,
    /// The agent has the release, and decides what to download first.
    Release,
    /// The agent has postponed fetching the boot blobs, and checks whether waiting machines need another server.
    Demand,
    /// The agent has fetched the boot blobs, and becomes a server.
    Serves,
    /// The agent checks whether to keep delaying the download of its root, in favour of other machines' kernels.
    Yields,
    /// Something is due in the machine's server.
    Wake,
}

#[derive(Debug, Default)]
struct Client {
    /// The peers in the machine's boot script.
    peers: Vec<usize>,
    /// The index in `peers` of the one peer at which the machine waits for a download slot in `WAITING_ROUND`.
    waits_at: usize,
    attempts: usize,
    has_kernel: bool,
    has_begun_root: bool,
    /// Since when the download of the machine's root waits for the kernels of others.
    yields: Option<(u64, RootDelay)>,
}

impl Client {
    /// Returns the current round of the boot script, and the position of the current peer in that round.
    fn place(&self) -> (u32, usize) {
        let count = self.peers.len().max(1);
        (u32::try_from(self.attempts / count).unwrap_or(u32::MAX), self.attempts % count)
    }
}

/// The simulated downloads of kernels and first stages by all machines.
struct KernelDownloads<'a> {
    scenario: &'a Scenario,
    machine: Machine,
    /// Time in which an agent fetches the boot blobs.
    fetch: u64,
    now: u64,
    events: BinaryHeap<Reverse<(u64, Event, usize)>>,
    members: Members,
    clients: Vec<Client>,
    /// The ids by which scripts rank the machines.
    ids: Vec<NodeId>,
    servers: HashMap<usize, Server>,
    /// Machines without a kernel.
    waiting: usize,
    /// Machines without a first stage.
    loading: usize,
    draws: u64,
    boots: Boots,
}

/// Powers on the nodes of `scenario` within one second.
pub(super) fn run(scenario: &Scenario, machine: Machine) -> Boots {
    let count = scenario.nodes as usize;
    let id = |machine: usize| NodeId(Hash::of(format!("{} {machine}", scenario.seed).as_bytes()));
    let mut crowd = KernelDownloads {
        scenario,
        machine,
        fetch: time(machine.boot_size, content_rate(scenario)),
        now: 0,
        events: BinaryHeap::new(),
        members: Members::new(scenario),
        clients: (0..=count).map(|_| Client::default()).collect(),
        ids: (0..=count).map(id).collect(),
        servers: HashMap::new(),
        waiting: count,
        loading: count,
        draws: 0,
        boots: Boots { joins: vec![0; count], ..Boots::default() },
    };
    crowd.members.start(ORIGIN, &[]);
    crowd.serve(ORIGIN);
    for client in 1..=count {
        let delay = machine.firmware + crowd.draw() % SECOND;
        crowd.boots.last_request = crowd.boots.last_request.max(delay);
        crowd.after(delay, Event::Script, client);
    }
    while let Some(Reverse((at, event, machine))) = crowd.events.pop() {
        crowd.now = at;
        crowd.members.run_until(Duration::from_micros(at));
        crowd.handle(event, machine);
    }
    let KernelDownloads { mut boots, servers, members, .. } = crowd;
    boots.from_origin +=
        servers.get(&ORIGIN).map_or(0, |server| server.sent().all.try_into().unwrap_or(u64::MAX));
    let last = boots.joins.iter().max().copied().unwrap_or(0);
    boots.swarm = members.finish(count, Duration::from_micros(last));
    boots
}

fn address(machine: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(machine.try_into().unwrap_or(u32::MAX))
}

impl KernelDownloads<'_> {
    fn after(&mut self, delay: u64, event: Event, machine: usize) {
        self.events.push(Reverse((self.now + delay, event, machine)));
    }

    /// Returns a random number.
    fn draw(&mut self) -> u64 {
        self.draws += 1;
        let hash = Hash::of(&[self.scenario.seed.to_le_bytes(), self.draws.to_le_bytes()].concat());
        hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }

    fn handle(&mut self, event: Event, machine: usize) {
        match event {
            Event::Script => self.script(machine),
            Event::Request(part) => self.request(machine, part),
            Event::Agent => {
                self.members.start(machine, &self.clients[machine].peers);
                self.after(self.scenario.start, Event::Release, machine);
            }
            Event::Release => {
                let servers = self.known_servers(machine).max(self.clients[machine].peers.len());
                if needs_a_server(servers, self.waiting) {
                    self.fetch_boot_blobs(machine);
                } else {
                    self.begin_root(machine);
                    self.after(micros(DEMAND_CHECK), Event::Demand, machine);
                }
            }
            Event::Demand if self.waiting == 0 => {}
            Event::Demand if needs_a_server(self.known_servers(machine), self.waiting) => {
                self.fetch_boot_blobs(machine);
            }
            Event::Demand => self.after(micros(DEMAND_CHECK), Event::Demand, machine),
            Event::Serves => {
                self.serve(machine);
                if !self.clients[machine].has_begun_root {
                    let took = Duration::from_micros(self.fetch);
                    let held = RootDelay::begin(took, self.known_servers(machine), self.loading);
                    self.clients[machine].yields = held.map(|held| (self.now, held));
                    self.yield_to_kernels(machine);
                }
            }
            Event::Yields => self.yield_to_kernels(machine),
            Event::Wake => {
                let now = self.now;
                if self.servers.get(&machine).and_then(Server::deadline) == Some(now) {
                    self.at_server(machine, |server| server.run_until(now));
                }
            }
        }
    }

    fn script(&mut self, machine: usize) {
        let servers = self.members.servers(ORIGIN).into_iter().map(|server| (self.ids[server], server));
        let peers = choose_peers(Some(ORIGIN), servers, address(machine));
        let waits_at = usize::try_from(self.draw() % peers.len() as u64).unwrap_or(0);
        let client = &mut self.clients[machine];
        client.peers = peers;
        client.waits_at = waits_at;
        client.attempts = 0;
        self.ask(machine, Part::Kernel);
    }

    fn ask(&mut self, machine: usize, part: Part) {
        self.after(LATENCIES * self.scenario.latency, Event::Request(part), machine);
    }

    fn request(&mut self, machine: usize, part: Part) {
        let client = &self.clients[machine];
        let now = self.now;
        let (round, position) = client.place();
        let kernel = self.machine.boot_size * KERNEL_PART.0 / KERNEL_PART.1;
        let (size, wait) = match part {
            Part::Kernel => (kernel, wait_at(round, position == client.waits_at)),
            Part::FirstStage => (self.machine.boot_size - kernel, LONGEST_WAIT),
        };
        let request = Request { machine, client: address(machine), part, size };
        self.at_server(client.peers[position], |server| server.request(now, request, wait));
    }

    /// Applies `change` to the server on `machine`, and schedules the next step of each client whose request has ended.
    fn at_server(&mut self, machine: usize, change: impl FnOnce(&mut Server)) {
        let Some(server) = self.servers.get_mut(&machine) else { return };
        let before = server.deadline().filter(|&at| at > self.now);
        change(server);
        if let Some(at) = server.deadline().filter(|&at| Some(at) != before) {
            self.events.push(Reverse((at, Event::Wake, machine)));
        }
        for (Request { machine, part, .. }, is_whole) in std::mem::take(&mut server.ended) {
            match part {
                _ if !is_whole => self.try_next(machine),
                Part::Kernel => {
                    self.waiting -=
                        usize::from(!std::mem::replace(&mut self.clients[machine].has_kernel, true));
                    self.ask(machine, Part::FirstStage);
                }
                Part::FirstStage => {
                    self.loading -= 1;
                    self.boots.last_kernel = self.now;
                    self.after(self.machine.kernel, Event::Agent, machine);
                }
            }
        }
    }

    /// Goes on to the next peer of the script, or to a new script.
    fn try_next(&mut self, machine: usize) {
        self.clients[machine].attempts += 1;
        if self.clients[machine].place().0 <= WAITING_ROUND {
            return self.ask(machine, Part::Kernel);
        }
        let draw = usize::try_from(self.draw()).unwrap_or(0);
        let pause = pause_after(WAITING_ROUND, draw).unwrap_or(0);
        self.after(u64::from(pause) * SECOND, Event::Script, machine);
    }

    fn known_servers(&self, machine: usize) -> usize {
        self.members.servers(machine).len()
    }

    /// Starts an agent's download of the boot blobs. It counts as sent by the origin only while there is no other server.
    fn fetch_boot_blobs(&mut self, machine: usize) {
        if self.servers.len() == 1 {
            self.boots.from_origin += self.machine.boot_size;
        }
        self.after(self.fetch, Event::Serves, machine);
    }

    fn serve(&mut self, machine: usize) {
        self.servers.insert(machine, Server::new(content_rate(self.scenario), self.machine.firmware_rate));
        self.members.set_boots(machine);
    }

    /// Starts the download of the machine's root, or checks again later if its `RootDelay` continues.
    fn yield_to_kernels(&mut self, machine: usize) {
        let now = self.now;
        let loading = self.loading;
        let yields = self.clients[machine].yields.as_mut();
        if yields.is_some_and(|(since, held)| held.continues(Duration::from_micros(now - *since), loading)) {
            self.after(micros(DEMAND_CHECK), Event::Yields, machine);
        } else {
            self.begin_root(machine);
        }
    }

    fn begin_root(&mut self, machine: usize) {
        self.clients[machine].has_begun_root = true;
        self.boots.joins[machine - 1] = self.now - self.scenario.start;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::cold_start::members::DIALLED_DEGREE;

    const MACHINE: Machine =
        Machine { firmware: 0, firmware_rate: 50_000_000, boot_size: 25_000_000, kernel: 5 * SECOND };

    fn crowd(nodes: u32, degree: u32, rate: u64) -> Boots {
        run(&Scenario { degree, ..Scenario::flash_crowd(nodes, 1, rate) }, MACHINE)
    }

    #[test]
    fn ten_times_the_machines_need_at_most_two_more_generations() {
        let of = |nodes| crowd(nodes, 8, 1_250_000_000);
        let few = of(200);
        let many = of(2000);
        assert!(many.joins.iter().all(|&join| join > MACHINE.kernel) && many.swarm.is_none());
        let expected = few.last_kernel..few.last_kernel + 2 * MACHINE.kernel;
        assert!(expected.contains(&many.last_kernel), "{} against {}", many.last_kernel, few.last_kernel);
    }

    #[test]
    fn on_slow_links_the_root_waits_for_the_kernels_of_others() {
        let boots = crowd(16, 8, 6_250_000);
        let first = boots.joins.iter().min().unwrap();
        assert!(*first > boots.last_kernel / 2, "{boots:?}");
    }

    #[test]
    fn the_swarm_gives_each_node_its_peers_and_the_same_seed_the_same_run() {
        let of = || crowd(50, DIALLED_DEGREE, 1_250_000_000);
        let boots = of();
        let again = of();
        let (links, swarm) = boots.swarm.unwrap();
        let mut up = BTreeSet::new();
        for &LinkChange { ends: [one, other], is_up, .. } in &links {
            for pair in [(one, other), (other, one)] {
                let _ = if is_up { up.insert(pair) } else { up.remove(&pair) };
            }
        }
        let peers = (0..=50).map(|node| up.iter().filter(|pair| pair.0 == node).count());
        assert_eq!((peers.clone().min(), peers.max()), (Some(swarm.fewest_peers), Some(swarm.most_peers)));
        assert!((DIALLED_DEGREE as usize..50).contains(&swarm.fewest_peers), "{swarm:?}");
        assert_eq!((boots.joins, links), (again.joins, again.swarm.unwrap().0));
    }
}
