//! The membership of many nodes in the simulator. All times are virtual, so their bounds hold on any computer.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use fabric::id::NodeId;
use fabric::swarm::sim;

const STEP: Duration = Duration::from_millis(250);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

struct Network(sim::Network);

impl Deref for Network {
    type Target = sim::Network;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Network {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Network {
    /// Returns a fabric whose machines have booted within ten seconds, and have then rested.
    fn booted(seed: u64, count: usize) -> Self {
        let mut network = Self(sim::Network::new(seed));
        network.start(0, &[]);
        network.boot_all(1..count);
        network.agree_within(seconds(10));
        network.run_for(seconds(60));
        network
    }

    fn boot_all(&mut self, machines: std::ops::Range<usize>) {
        let pause = seconds(10) / u32::try_from(machines.len()).unwrap();
        for machine in machines {
            self.start(machine, &[0]);
            self.run_for(pause);
        }
    }

    fn run_for(&mut self, time: Duration) {
        self.0.run_until(self.0.now() + time);
    }

    /// Runs until `wrong` finds nothing on any running machine. Returns how long that took.
    #[track_caller]
    fn until(&mut self, limit: Duration, wrong: impl Fn(&Self, usize) -> Option<String>) -> Duration {
        let start = self.now();
        while let Some((machine, what)) =
            self.running().into_iter().find_map(|machine| Some((machine, wrong(self, machine)?)))
        {
            assert!(self.now() < start + limit, "after {limit:?}, machine {machine} {what}");
            self.run_for(STEP);
        }
        self.now() - start
    }

    /// Runs until each machine lists exactly the running machines of its part, each once.
    #[track_caller]
    fn agree_within(&mut self, limit: Duration) -> Duration {
        self.until(limit, |network, machine| {
            let live = network.live(machine);
            let mut truth = network.running();
            truth.retain(|other| network.part(*other) == network.part(machine));
            let times = |all: &[usize], other: usize| all.iter().filter(|listed| **listed == other).count();
            let wrong =
                live.iter().chain(&truth).filter(|other| times(&live, **other) != times(&truth, **other));
            (live != truth).then(|| format!("is wrong about {:?}", wrong.collect::<BTreeSet<_>>()))
        })
    }

    /// Runs until no machine lists one of the nodes.
    #[track_caller]
    fn forget_within(&mut self, limit: Duration, nodes: &[NodeId]) -> Duration {
        self.until(limit, |network, machine| {
            nodes.iter().find(|node| network.lists(machine, **node)).map(|node| format!("lists {node}"))
        })
    }

    /// Returns the most bytes that a machine sends in a second, over ten minutes.
    fn traffic(&mut self) -> u64 {
        let before: Vec<_> =
            self.running().into_iter().map(|machine| (machine, self.sent(machine))).collect();
        self.run_for(seconds(600));
        before.into_iter().map(|(machine, before)| (self.sent(machine) - before) / 600).max().unwrap()
    }

    /// Runs for a while, in which no machine may lose one of its members or gain one.
    #[track_caller]
    fn stays_right(&mut self, time: Duration) {
        for _ in 0..time.as_secs() / 3 {
            self.run_for(seconds(3));
            self.agree_within(Duration::ZERO);
        }
    }
}

/// Measures the targets of `docs/internals/membership.md`, and prints the results.
fn meets_targets(mut network: Network, deaths: usize, [loss, shutdown, newcomer]: [u64; 3], bytes: u64) {
    let count = network.running().len();
    let traffic = network.traffic();
    assert!(traffic <= bytes, "{traffic} bytes a second");

    let dead: Vec<_> = (1..=deaths).filter_map(|machine| network.id(machine)).collect();
    (1..=deaths).for_each(|machine| network.power_off(machine));
    let loss = network.forget_within(seconds(loss), &dead);

    let leaving = network.id(count - 1).unwrap();
    network.shut_down(count - 1);
    let shutdown = network.forget_within(seconds(shutdown), &[leaving]);

    network.start(count, &[0]);
    let new = network.id(count).unwrap();
    let running = network.running();
    let newcomer = network.until(seconds(newcomer), |network, machine| {
        let is_right =
            if machine == count { network.live(count) == running } else { network.lists(machine, new) };
        (!is_right).then(|| "and the newcomer do not know all".into())
    });
    println!(
        "{count} nodes: power loss {loss:?}, shutdown {shutdown:?}, newcomer {newcomer:?}, {traffic} B/s"
    );
}

#[test]
fn two_hundred_nodes_meet_the_targets() {
    meets_targets(Network::booted(1, 200), 20, [30, 5, 5], 1500);
}

#[test]
#[ignore = "bench: membership of 10,000 simulated nodes; takes minutes and 3 GB"]
fn soak_ten_thousand_nodes_meet_the_targets() {
    let mut network = Network(sim::Network::acquainted(1, 10_000));
    network.run_for(seconds(120));
    meets_targets(network, 10, [45, 10, 10], 2000);
}

#[test]
fn large_parts_find_each_other_after_they_have_forgotten_each_other() {
    let mut network = Network::booted(2, 70);
    network.split(|machine| (machine % 2) as u8);
    network.agree_within(seconds(45));
    network.run_for(seconds(4000));
    network.split(|_| 0);
    network.agree_within(seconds(60));
    network.stays_right(seconds(60));
}

#[test]
fn the_first_node_lists_each_machine_once_after_all_others_have_rebooted() {
    let mut network = Network::booted(3, 100);
    let records = network.records(0);
    (1..100).for_each(|machine| network.power_off(machine));
    network.boot_all(1..100);
    network.agree_within(seconds(30));
    network.stays_right(seconds(60));
    assert!((0..100).all(|machine| network.records(machine) == records), "records of old keys stay");
}

#[test]
fn newcomers_do_not_keep_a_dead_machine_alive() {
    let mut network = Network::booted(4, 50);
    let dead = network.id(1).unwrap();
    network.power_off(1);
    for second in 0..50 {
        network.start(50 + second % 20, &[50 + (second + 19) % 20, 0]);
        network.run_for(seconds(1));
        if second >= 30 {
            network.forget_within(Duration::ZERO, &[dead]);
        }
    }
}

#[test]
fn short_pauses_and_lost_packets_kill_nobody() {
    let mut network = Network::booted(5, 60);
    network.set_loss(20);
    for _ in 0..100 {
        let machine = network.draw(60);
        network.pause(machine, seconds(2));
        network.stays_right(seconds(3));
    }
}

#[test]
fn nodes_that_are_all_slow_keep_their_connections() {
    let mut network = Network::booted(7, 40);
    network.take_links();
    for round in 0..60 {
        // Each node stands still for six seconds of eight, at its own time.
        (0..40)
            .filter(|machine| machine % 4 == round % 4)
            .for_each(|machine| network.pause(machine, seconds(6)));
        network.run_for(seconds(2));
        // They need a deadline within a pause to notice.
        if round == 20 {
            network.take_links();
        }
    }
    assert_eq!(network.take_links().iter().filter(|link| !link.is_up).count(), 0);
    network.agree_within(Duration::ZERO);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let run = || {
        let mut network = Network::booted(6, 20);
        (network.take_links(), network.traffic())
    };
    assert_eq!(run(), run());
}

/// Causes random faults. Then all must agree on the members and the records, and no dead key may come back.
fn survives(seed: u64) {
    println!("seed {seed}");
    let count = [5, 45, 20, 60][(seed % 4) as usize];
    let mut network = Network::booted(seed, count);
    let mut dead = Vec::new();
    network.set_loss([0, 10, 50][(seed % 3) as usize]);
    for _ in 0..30 {
        let machine = 1 + network.draw(count - 1);
        let time = STEP * (network.draw(160) as u32 + 1);
        let fault = network.draw(7);
        let old = network.id(machine);
        let now = network.now();
        match fault {
            0 => network.power_off(machine),
            1 => network.shut_down(machine),
            2 | 3 => network.start(machine, &[0]),
            4 => network.pause(machine, time),
            5 => network.split(|other| u8::from(other >= machine)),
            _ => network.split(|_| 0),
        }
        dead.extend(old.filter(|_| fault < 4).map(|node| (node, now)));
        network.run_for(time);
        // A part that is cut off, or a node that is paused, notices later.
        let long_dead = dead.iter().filter(|(_, since)| *since + seconds(120) < network.now());
        network.forget_within(Duration::ZERO, &long_dead.map(|(node, _)| *node).collect::<Vec<_>>());
    }
    network.split(|_| 0);
    network.run_for(seconds(40));
    network.agree_within(seconds(120));
    network.run_for(seconds(30));
    network.set_loss(0);
    network.stays_right(seconds(120));
    network.until(Duration::ZERO, |network, machine| {
        (network.digests(machine) != network.digests(0)).then(|| "has other tables".into())
    });
}

#[test]
fn all_agree_after_loss_pauses_partitions_and_reboots() {
    (0..6).for_each(survives);
}

#[test]
#[ignore = "soak: simulates for three minutes"]
fn soak_all_agree_with_many_seeds() {
    (6..120).for_each(survives);
}

#[test]
fn nodes_have_their_whole_rack_as_neighbours_and_some_nodes_elsewhere() {
    const RACK: usize = 30;
    let mut network = sim::Network::new(1);
    network.set_racks(RACK);
    for machine in 0..4 * RACK {
        network.start(machine, &[0][..machine.min(1)]);
        network.run_until(network.now() + Duration::from_millis(200));
    }
    network.run_until(network.now() + Duration::from_secs(60));
    for machine in 0..4 * RACK {
        let peers = network.peers(machine);
        let mates = peers.iter().filter(|peer| *peer / RACK == machine / RACK).count();
        // The first nodes are dialled by so many that they turn some away.
        assert!(mates >= RACK - 4 && peers.len() - mates >= 16, "node {machine}: {mates} of {peers:?}");
    }
}
