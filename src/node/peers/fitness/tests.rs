//! Runs the fitness check and the writer of faults of several nodes, in paused time.

use std::assert_matches;

use fabric::swarm::MemberInfo;
use model::event::Record;
use tokio::sync::broadcast::Receiver;

use super::*;
use crate::peers::faults::writer::FaultWriter;
use crate::subjects::{FaultOutput, FaultSource};
use crate::tables::memory::{MemoryNode, MemorySwarm, becomes, stays};
use crate::transfer::copies::tests::node;

/// Returns the description of a machine that boots others.
pub(crate) fn serving(number: u8) -> MemberInfo {
    MemberInfo { boots: true, ..node(number, 0) }
}

/// A node that checks its fitness, and publishes its faults.
pub(crate) struct Checked {
    pub(crate) node: MemoryNode,
    pub(crate) fitness: Reader<Fitness>,
    faults: Arc<Writer<Faults>>,
    events: Receiver<Arc<Record>>,
}

impl Checked {
    pub(crate) fn start(swarm: &MemorySwarm, number: u8, obstacles: Reader<Obstacles>) -> Self {
        let mut node = swarm.join(serving(number));
        let services = Writer::<Services>::default();
        services.update(|services| services.serves_boot = true);
        let faults = Arc::new(Writer::default());
        let check = FitnessCheck {
            options: Arc::clone(&node.options),
            swarm: node.view(),
            twin: Writer::default().reader(),
            events: Events::new(),
            heads: node.heads.clone(),
            refused: Writer::default().reader(),
            refused_by: Writer::default().reader(),
            connected: node.connected.clone(),
            obstacles,
            faults: faults.reader(),
            services: services.reader(),
            members: node.members.clone(),
            reports: node.topics.get(),
            fitness: Writer::default(),
            has_stepped_back: false,
            has_stopped: false,
        };
        let fitness = check.fitness.reader();
        let events = check.events.subscribe();
        node.spawn(check);
        node.spawn(FaultWriter {
            options: Arc::clone(&node.options),
            swarm: node.view(),
            fitness: fitness.clone(),
            own_files: Writer::default().reader(),
            reports: node.topics.get(),
            services: services.reader(),
        });
        node.announce(fitness.clone(), |fitness, info| info.boots = fitness.answers());
        Self { node, fitness, faults, events }
    }

    /// Returns the oldest event that the test has not taken yet.
    pub(crate) fn event(&mut self) -> Option<Event> {
        self.events.try_recv().ok().map(|record| record.event.clone())
    }

    fn find(&self, source: FaultSource, fault: Option<Fault>) {
        FaultOutput::new(&self.faults, source).set(fault);
    }
}

fn start(swarm: &MemorySwarm, number: u8) -> Checked {
    Checked::start(swarm, number, Writer::default().reader())
}

#[tokio::test(start_paused = true)]
async fn a_sick_node_steps_back_and_is_reported_until_it_recovers() {
    let swarm = MemorySwarm::new();
    let mut sick = start(&swarm, 1);
    let healthy = start(&swarm, 2);
    let reports = healthy.node.topics.get::<Reports>();
    assert!(stays(&sick.fitness, 60, Fitness::serves).await);
    assert_eq!(swarm.writes(), 0, "healthy nodes write no report");

    sick.find(FaultSource::Room, Some(Fault::StoreFull));
    assert!(becomes(&sick.fitness, 1, |fitness| fitness.standing == Standing::Reserve).await);
    assert!(stays(&sick.fitness, 3600, |fitness| !fitness.serves()).await);
    assert_matches!(sick.event(), Some(Event::SteppedBack { faults, .. }) if faults == ["store-full"]);
    assert_eq!(reports.read().await.of(&serving(1)).unwrap().faults, [Fault::StoreFull]);
    assert_eq!(swarm.writes(), 1);

    sick.find(FaultSource::Room, None);
    assert!(becomes(&sick.fitness, 1, Fitness::serves).await);
    assert!(stays(&sick.fitness, 3600, Fitness::serves).await);
    assert_eq!(sick.event(), Some(Event::ServesAgain { faults: Vec::new() }));
    assert_eq!(reports.read().await.of(&serving(1)), None);
    assert_eq!(swarm.writes(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_sick_node_returns_when_the_last_healthy_one_dies() {
    let swarm = MemorySwarm::new();
    let sick = start(&swarm, 1);
    let healthy = start(&swarm, 2);
    sick.find(FaultSource::Speed, Some(Fault::Slow { bytes_per_second: 1 }));
    assert!(becomes(&sick.fitness, 1, |fitness| !fitness.serves()).await);
    healthy.node.stop().await;
    assert!(becomes(&sick.fitness, 1, Fitness::serves).await);
}

#[tokio::test(start_paused = true)]
async fn two_equally_sick_nodes_both_serve_and_do_not_take_turns() {
    let swarm = MemorySwarm::new();
    let first = start(&swarm, 1);
    let second = start(&swarm, 2);
    first.find(FaultSource::Room, Some(Fault::NoMemory));
    assert!(becomes(&first.fitness, 1, |fitness| !fitness.serves()).await);
    assert!(stays(&first.fitness, 60, |fitness| !fitness.serves()).await);

    second.find(FaultSource::Damage, Some(Fault::Damaged { chunks: 1 }));
    assert!(becomes(&first.fitness, 1, Fitness::serves).await);
    let both = tokio::join!(
        stays(&first.fitness, 3600, Fitness::serves),
        stays(&second.fitness, 3600, Fitness::serves)
    );
    assert_eq!(both, (true, true));
}
