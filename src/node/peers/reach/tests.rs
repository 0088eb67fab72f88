//! Runs the tests of neighbours and the fitness checks of several nodes, in paused time.

use async_trait::async_trait;
use fleet::facts::Obstacle;
use model::event::Event;
use parking_lot::Mutex;

use super::rules::Outcome;
use super::*;
use crate::peers::fitness::tests::{Checked, serving};
use crate::subjects::Fitness;
use crate::tables::memory::{MemorySwarm, becomes, stays};
use crate::transfer::copies::tests::id;

/// Gives the outcome of a test from the numbers of the tester and its target.
type Network = fn(u8, u8) -> Outcome;

const OPEN: Network = |_, _| Outcome::Passed;

fn blocked_if(is_blocked: bool) -> Outcome {
    if is_blocked {
        Outcome::Failed(Obstacle::Firewall { tcp: vec![80], udp: Vec::new() })
    } else {
        Outcome::Passed
    }
}

struct NetworkTester {
    number: u8,
    network: Arc<Mutex<Network>>,
}

#[async_trait]
impl Tester for NetworkTester {
    async fn test(&self, target: &MemberInfo) -> Outcome {
        self.network.lock()(self.number, target.address.octets()[3])
    }
}

/// The nodes of one subnet.
struct Rack {
    swarm: MemorySwarm,
    network: Arc<Mutex<Network>>,
}

impl Rack {
    fn new(network: Network) -> Self {
        Self { swarm: MemorySwarm::new(), network: Arc::new(Mutex::new(network)) }
    }

    /// Starts a node. Returns it, and the obstacles that it knows of.
    fn start(&self, number: u8) -> (Checked, Reader<Obstacles>) {
        let obstacles = Writer::default();
        let known = obstacles.reader();
        let mut checked = Checked::start(&self.swarm, number, known.clone());
        let node = &mut checked.node;
        node.spawn(Reach {
            options: Arc::clone(&node.options),
            swarm: node.view(),
            tester: Box::new(NetworkTester { number, network: Arc::clone(&self.network) }),
            members: node.members.clone(),
            settings: Writer::default().reader(),
            reports: node.topics.get(),
            obstacles,
        });
        (checked, known)
    }
}

#[tokio::test(start_paused = true)]
async fn one_witness_names_a_node_and_does_not_take_it_out_of_service() {
    let rack = Rack::new(|_, target| blocked_if(target == 2));
    let (_witness, known_to_witness) = rack.start(1);
    let (mut blocked, known) = rack.start(2);
    assert!(becomes(&known, 20, |all| all.contains_key(&id(2))).await);
    assert_eq!(known.get()[&id(2)].describe(), "1 cannot reach 80/tcp");
    assert!(stays(&blocked.fitness, 3600, Fitness::serves).await);
    assert_eq!(known_to_witness.get(), known.get());

    *rack.network.lock() = OPEN;
    assert!(becomes(&known, 20, Obstacles::is_empty).await);
    assert_eq!(blocked.event(), None);
}

#[tokio::test(start_paused = true)]
async fn two_witnesses_take_a_node_out_of_service_until_they_reach_it() {
    let rack = Rack::new(|_, target| blocked_if(target == 3));
    let _witnesses = [1, 2].map(|number| rack.start(number));
    let (mut blocked, known) = rack.start(3);
    assert!(becomes(&blocked.fitness, 30, |fitness| !fitness.serves()).await);
    let reason = "1 and 2 cannot reach 80/tcp".to_owned();
    assert_eq!(blocked.event(), Some(Event::SteppedBack { faults: vec!["blocked".to_owned()], reason }));
    assert!(stays(&blocked.fitness, 3600, |fitness| !fitness.serves()).await);

    *rack.network.lock() = OPEN;
    assert!(becomes(&blocked.fitness, 20, Fitness::serves).await);
    assert!(becomes(&known, 20, Obstacles::is_empty).await);
}

#[tokio::test(start_paused = true)]
async fn a_second_witness_refutes_a_tester_that_filters_its_own_traffic() {
    let rack = Rack::new(|tester, _| blocked_if(tester == 2));
    let _others = [1, 2].map(|number| rack.start(number));
    let (mut suspect, known) = rack.start(3);
    assert!(becomes(&known, 20, |all| all.contains_key(&id(3))).await);
    assert!(becomes(&known, 5, Obstacles::is_empty).await);
    assert!(stays(&known, 3600, Obstacles::is_empty).await);
    assert_eq!(suspect.event(), None);
}

#[tokio::test(start_paused = true)]
async fn more_nodes_test_a_suspect_if_those_next_to_it_never_do() {
    let rack = Rack::new(|_, target| blocked_if(target == 5));
    let _testers = [1, 4].map(|number| rack.start(number));
    let _of_old_release = [2, 3].map(|number| rack.swarm.join(serving(number)));
    let (blocked, known) = rack.start(5);
    assert!(becomes(&known, 20, |all| all.contains_key(&id(5))).await);
    assert!(stays(&blocked.fitness, WIDEN_AFTER.as_secs(), Fitness::serves).await);
    assert!(becomes(&blocked.fitness, 2 * WIDEN_AFTER.as_secs(), |fitness| !fitness.serves()).await);
    assert_eq!(known.get()[&id(5)].witnesses, ["1", "4"]);
}

#[tokio::test(start_paused = true)]
async fn a_silent_member_is_named_only_if_the_swarm_does_not_find_it_dead() {
    let rack = Rack::new(|_, _| Outcome::Silent(Obstacle::Isolation));
    let (_tester, known) = rack.start(1);
    let dead = rack.swarm.join(serving(2));
    assert!(stays(&known, 30, Obstacles::is_empty).await);
    drop(dead);
    assert!(stays(&known, 3600, Obstacles::is_empty).await);
    assert_eq!(rack.swarm.writes(), 0);

    let _isolated = rack.swarm.join(serving(3));
    assert!(becomes(&known, 60, |all| all.contains_key(&id(3))).await);
    assert_eq!(known.get()[&id(3)].obstacle, Obstacle::Isolation);
}
