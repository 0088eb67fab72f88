use rollout::State;

use super::*;
use crate::peers::machine_states::example_change;
use crate::tables::memory::{MemoryNode, MemorySwarm};
use crate::transfer::copies::tests::node;

fn mac(number: u16) -> Mac {
    let [high, low] = number.to_be_bytes();
    Mac([2, 0, 0, 0, high, low])
}

/// Starts the node `number` on the machine with that number.
fn join(swarm: &MemorySwarm, number: u8) -> MemoryNode {
    swarm.join(MemberInfo { mac: Some(mac(number.into()).0), ..node(number, 0) })
}

async fn write(author: &MemoryNode, machine: u16, change: u64, state: State) {
    let record = example_change(mac(machine), change, Step { rollout: 7, state, ..Step::default() });
    author.topics.get::<States>().write_replaceable(vec![record]).await.unwrap();
}

/// A node that follows the steps.
struct Bystander {
    node: MemoryNode,
    reader: StepReader,
    steps: Arc<Reports>,
}

impl Bystander {
    fn new(swarm: &MemorySwarm) -> Self {
        let node = join(swarm, 0);
        Self { reader: StepReader::new(node.topics.get()), node, steps: Arc::default() }
    }

    /// Returns whether the steps have changed.
    async fn read(&mut self) -> bool {
        self.reader.read(self.node.nodes.get(), &self.steps).await.apply(&mut self.steps)
    }
}

#[tokio::test(start_paused = true)]
async fn a_changed_state_costs_the_same_among_few_and_many_machines() {
    for machines in [100, 2000] {
        let swarm = MemorySwarm::new();
        let mut bystander = Bystander::new(&swarm);
        let neighbour = join(&swarm, 1);
        for machine in 0..machines {
            write(&neighbour, machine, 1, State::Staged).await;
        }
        assert!(bystander.read().await);
        assert_eq!(swarm.reads(), usize::from(machines));

        let address = Arc::as_ptr(&bystander.steps);
        for machine in 2..20 {
            let author = if machine % 2 == 0 { &neighbour } else { &bystander.node };
            write(author, machine, 2, State::Starting).await;
            assert!(bystander.read().await);
            assert_eq!(bystander.steps[&mac(machine).0].step.state, State::Starting);
            let _joined = join(&swarm, 99);
            assert!(!bystander.read().await);
        }
        assert_eq!(swarm.reads(), usize::from(machines), "it has read the table again");
        assert_eq!(Arc::as_ptr(&bystander.steps), address, "it has copied the steps");
    }
}

#[tokio::test(start_paused = true)]
async fn the_news_give_the_same_steps_as_all_states() {
    const STATES: [State; 5] = [State::Staged, State::Starting, State::Failed, State::Unable, State::Healthy];
    for seed in 0..50 {
        let mut random = fastrand::Rng::with_seed(seed);
        let swarm = MemorySwarm::new();
        let mut bystander = Bystander::new(&swarm);
        let authors = [1, 2, 3].map(|number| join(&swarm, number));
        let mut expected = Reports::new();
        for round in 0..100 {
            for _ in 0..random.usize(..4) {
                let author = &authors[random.usize(..authors.len())];
                let machine = random.u16(1..5);
                if random.usize(..4) == 0 {
                    swarm.describe(author.options.node, |info| info.mac = Some(mac(machine).0));
                } else {
                    let state = STATES[random.usize(..STATES.len())];
                    write(author, machine, round / 4 + random.u64(..3), state).await;
                }
            }
            let states = bystander.node.topics.get::<States>().read().await;
            let next = reports(&states, &bystander.node.nodes.get(), &expected);
            assert_eq!(bystander.read().await, next != expected, "seed {seed}, round {round}");
            assert_eq!(*bystander.steps, next, "seed {seed}, round {round}");
            expected = next;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_that_the_table_has_dropped_hides_no_later_one_for_long() {
    let swarm = MemorySwarm::new();
    let mut bystander = Bystander::new(&swarm);
    let [machine, neighbour] = [1, 2].map(|number| join(&swarm, number));
    write(&neighbour, 1, 1000, State::Starting).await;
    bystander.read().await;
    assert_eq!(bystander.reader.deadline(), None);

    swarm.lose_records();
    write(&machine, 1, 1, State::Healthy).await;
    bystander.read().await;
    tokio::time::sleep_until(bystander.reader.deadline().unwrap()).await;
    bystander.read().await;
    assert_eq!(bystander.steps[&mac(1).0].step.state, State::Healthy);
    assert_eq!(bystander.reader.deadline(), None);
}
