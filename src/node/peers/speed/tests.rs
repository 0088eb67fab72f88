//! Runs the task that doubts a node's speed, in paused time.

use parking_lot::Mutex;

use super::*;
use crate::subjects::{FaultSource, Faults, Writer};
use crate::tables::memory::{MemoryNode, MemorySwarm, becomes, stays};
use crate::transfer::copies::tests::node;

/// Bytes per second.
const SLOW: u64 = 125_000;
const FAST: u64 = 12_500_000;

/// The link of a node that sends all the time, and what its witnesses find.
struct Wire {
    began: Instant,
    /// The rate at which the node's client takes its download.
    sending: u64,
    /// The rate at which witnesses get their samples from the node.
    capacity: u64,
    /// The seconds at which witnesses were asked.
    asked: Vec<u64>,
}

#[async_trait]
impl Meter for Arc<Mutex<Wire>> {
    fn traffic(&self) -> Option<Traffic> {
        let wire = self.lock();
        let millis = u64::try_from(wire.began.elapsed().as_millis()).unwrap();
        Some(Traffic { received: 0, sent: wire.sending * millis / 1000 })
    }

    async fn ask(&self, _: SocketAddr) -> Option<Measured> {
        let mut wire = self.lock();
        let second = wire.began.elapsed().as_secs();
        wire.asked.push(second);
        Some(Measured { asker: wire.capacity, other: Some(FAST) })
    }
}

struct Sender {
    wire: Arc<Mutex<Wire>>,
    faults: Reader<Faults>,
    _nodes: Vec<MemoryNode>,
}

/// Starts a node that sends slowly over a link of this `capacity`, beside so many `mates`.
fn start(capacity: u64, mates: u8) -> Sender {
    let swarm = MemorySwarm::new();
    let mut nodes: Vec<MemoryNode> = (0..=mates).map(|number| swarm.join(node(number + 1, 0))).collect();
    let wire = Wire { began: Instant::now(), sending: SLOW, capacity, asked: Vec::new() };
    let wire = Arc::new(Mutex::new(wire));
    let faults = Arc::new(Writer::default());
    let speed = Speed {
        options: Arc::clone(&nodes[0].options),
        events: Events::new(),
        requested: Arc::default(),
        upload: None,
        members: nodes[0].members.clone(),
        meter: Box::new(Arc::clone(&wire)),
        speed_fault: FaultOutput::new(&faults, FaultSource::Speed),
    };
    speed.requested.notify_one();
    nodes[0].spawn(speed);
    Sender { wire, faults: faults.reader(), _nodes: nodes }
}

fn is_slow(faults: &Faults) -> bool {
    faults.of(FaultSource::Speed) == Some(&Fault::Slow { bytes_per_second: SLOW })
}

fn is_healthy(faults: &Faults) -> bool {
    faults.of(FaultSource::Speed).is_none()
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_is_named_and_tests_itself_ever_more_seldom_until_it_has_recovered() {
    let sender = start(SLOW, 2);
    assert!(becomes(&sender.faults, 5, is_slow).await);
    assert!(stays(&sender.faults, 400, is_slow).await);
    let mut tests = sender.wire.lock().asked.clone();
    tests.dedup();
    assert_eq!(tests, [3, 18, 48, 108, 228, 348]);

    sender.wire.lock().capacity = FAST;
    assert!(becomes(&sender.faults, 120, is_healthy).await);
}

#[tokio::test(start_paused = true)]
async fn a_slow_client_or_a_single_witness_makes_no_node_slow() {
    for sender in [start(FAST, 2), start(SLOW, 1)] {
        assert!(stays(&sender.faults, 600, is_healthy).await);
    }
}
