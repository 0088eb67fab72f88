//! Runs the comparison of clocks, in paused time.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::*;
use crate::subjects::{FaultSource, Faults, Writer};
use crate::tables::memory::{MemorySwarm, becomes, stays};
use crate::transfer::copies::tests::node;

const HOUR: u64 = 3600;

/// The clocks of a fabric, of which only this node's can be wrong.
struct Fabric {
    began: Instant,
    lead: AtomicU64,
    asked: Mutex<Vec<SocketAddr>>,
}

#[async_trait]
impl Clocks for Arc<Fabric> {
    fn own(&self) -> Option<u64> {
        Some(self.began.elapsed().as_secs() + self.lead.load(Ordering::Relaxed))
    }

    async fn of(&self, node: SocketAddr) -> Option<u64> {
        self.asked.lock().push(node);
        Some(self.began.elapsed().as_secs())
    }
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_set_wrong_is_named_soon_and_a_right_one_causes_few_requests() {
    let swarm = MemorySwarm::new();
    let join = |number| swarm.join(node(number, 0));
    let mut nodes: Vec<_> = (1..=10).map(join).collect();
    let fabric = Arc::new(Fabric { began: Instant::now(), lead: 0.into(), asked: Mutex::default() });
    let faults = Arc::new(Writer::<Faults>::default());
    let phase = Writer::default();
    phase.set(Phase::Running);
    let clock = Clock {
        node: nodes[0].options.node,
        phase: phase.reader(),
        members: nodes[0].members.clone(),
        clocks: Box::new(Arc::clone(&fabric)),
        clock_fault: FaultOutput::new(&faults, FaultSource::Clock),
    };
    nodes[0].spawn(clock);
    let faults = faults.reader();
    let is_right = |faults: &Faults| faults.of(FaultSource::Clock).is_none();

    assert!(stays(&faults, HOUR, is_right).await);
    let asked = fabric.asked.lock().clone();
    assert!(asked.len() <= 33, "{} requests in the first hour", asked.len());
    assert_eq!(asked.into_iter().collect::<BTreeSet<_>>().len(), 3, "it asks the same nodes each time");

    fabric.lead.store(3 * HOUR, Ordering::Relaxed);
    let ahead = Fault::Clock { seconds: 3 * 3600 };
    assert!(becomes(&faults, 11, |faults| faults.of(FaultSource::Clock) == Some(&ahead)).await);
    assert!(stays(&faults, HOUR, |faults| !is_right(faults)).await);
    fabric.lead.store(0, Ordering::Relaxed);
    assert!(becomes(&faults, 11, is_right).await);
}
