//! Runs the trackers of marks of several nodes, in paused time.

use std::path::Path;

use fabric::id::Hash;
use fabric::swarm::MAX_AGE;
use fabric::trust::Head;
use linux::mac::Mac;
use operator::marks::Kind;

use super::*;
use crate::peers::machine_states::example_boot;
use crate::tables::memory::{MemoryNode, MemorySwarm, becomes, stays};
use crate::transfer::copies::tests::node;

/// Returns a swarm whose machines `ended` and `stays` are marked as off.
fn marked() -> MemorySwarm {
    let swarm = MemorySwarm::new();
    for machine in ["ended", "stays"] {
        let target = Some(Hash::of(Kind::Off.word().as_bytes()));
        swarm.sign(Head { name: format!("mark/{machine}"), generation: 1, target });
    }
    swarm
}

/// Starts a node, with a `store` on a disk or without. Returns it, and the marks that do not count for it.
fn start(swarm: &MemorySwarm, number: u8, store: Option<&Path>) -> (MemoryNode, Reader<Generations>) {
    let mut node = swarm.join(node(number, 0));
    let memory = Saved::read(store.map(|store| store.join(marks::ENDS_FILE)));
    let ended_marks = Writer::default();
    ended_marks.set(memory.inactive());
    let inactive = ended_marks.reader();
    node.spawn(MarkTracker {
        swarm: node.view(),
        table: node.table(),
        heads: node.heads.clone(),
        states: node.topics.get(),
        ends: node.topics.get(),
        connected: node.connected.clone(),
        ended_marks,
        memory,
        started: Instant::now(),
    });
    (node, inactive)
}

/// Lets the node `server` boot the machine `ended`.
async fn boot(server: &MemoryNode) {
    let states = server.topics.get::<States>();
    states.write_replaceable(vec![example_boot("ended", Mac([2; 6]), 1)]).await.unwrap();
    states.notify();
}

fn are(machines: &[&str]) -> impl Fn(&Generations) -> bool {
    move |inactive| inactive.keys().eq(machines)
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_mark_outlasts_the_state_of_its_machine_and_costs_few_records() {
    let swarm = marked();
    let nodes = [1, 2, 3].map(|number| start(&swarm, number, None));
    let (server, inactive) = &nodes[0];
    assert!(stays(inactive, 60, Generations::is_empty).await);
    boot(server).await;
    for (_, inactive) in &nodes {
        assert!(becomes(inactive, 2, are(&["ended"])).await);
    }

    assert!(stays(inactive, 3 * MAX_AGE.as_secs(), are(&["ended"])).await);
    assert!(server.topics.get::<States>().read().await.is_empty());
    assert_eq!(swarm.writes(), 1 + 4, "the state, and an end every second day");
    let (_newcomer, inactive) = start(&swarm, 4, None);
    assert!(becomes(&inactive, 2, are(&["ended"])).await);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_returns_learns_from_a_running_fabric_which_marks_have_ended() {
    let store = tempfile::tempdir().unwrap();
    let swarm = marked();
    let (machine, _) = start(&swarm, 2, None);
    let (laptop, inactive) = start(&swarm, 1, Some(store.path()));
    assert!(stays(&inactive, 60, Generations::is_empty).await);
    laptop.stop().await;
    boot(&machine).await;
    tokio::time::advance(Duration::from_secs(60)).await;

    let (_laptop, inactive) = start(&swarm, 1, Some(store.path()));
    assert!(becomes(&inactive, 5, are(&["ended"])).await);
    assert!(stays(&inactive, 3600, are(&["ended"])).await);
}

#[tokio::test(start_paused = true)]
async fn no_mark_returns_if_the_fabric_has_lost_its_records_in_the_absence_of_a_node() {
    let store = tempfile::tempdir().unwrap();
    let swarm = marked();
    let (machine, _) = start(&swarm, 2, None);
    let (laptop, inactive) = start(&swarm, 1, Some(store.path()));
    assert!(stays(&inactive, 60, Generations::is_empty).await);
    laptop.stop().await;
    boot(&machine).await;
    machine.stop().await;
    swarm.lose_records();

    let (_laptop, inactive) = start(&swarm, 1, Some(store.path()));
    assert!(stays(&inactive, 60, are(&["ended", "stays"])).await, "while it is alone");
    let (_machine, inactive_for_machine) = start(&swarm, 3, None);
    assert!(becomes(&inactive_for_machine, 10, are(&["ended", "stays"])).await);
    assert!(stays(&inactive, 3600, are(&["ended", "stays"])).await);
}

#[tokio::test(start_paused = true)]
async fn the_boots_of_unmarked_machines_make_no_node_read_all_states() {
    let swarm = marked();
    let (server, inactive) = start(&swarm, 1, None);
    assert!(stays(&inactive, 60, Generations::is_empty).await);
    let states = server.topics.get::<States>();
    for number in 10..100 {
        states.write_replaceable(vec![example_boot("other", Mac([number; 6]), 1)]).await.unwrap();
        states.notify();
        assert!(stays(&inactive, 2, Generations::is_empty).await);
    }
    assert_eq!(swarm.reads(), 0);
    boot(&server).await;
    assert!(becomes(&inactive, 2, are(&["ended"])).await);
}
