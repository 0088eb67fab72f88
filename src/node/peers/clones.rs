//! Finds out whether another running node has this node's key or its MAC address.
//!
//! [`Clones`] reads `members`, `contradicted` and the topic of states. It alone writes its part of `faults`.
//! The swarm finds a node with the same key.
//! A member with the same MAC address may be this machine before its last reboot, so it counts only if it goes on
//! writing the machine's state.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::sync::Arc;

use fabric::id::NodeId;
use fabric::swarm::{Record, Twin};
use linux::mac::Mac;
use model::families::number_in;

use super::machine_states::States;
use crate::subjects::{Fault, FaultOutput, Member, Reader, Revision, any_change};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::Topic;

/// How many different states of one author prove that it runs.
///
/// Two are not enough: a dead node has left its last state, and a peer may still send the one before.
const PROOF: usize = 3;

pub(crate) struct Clones {
    pub(crate) states: Topic<States>,
    /// Another running node with the same key.
    pub(crate) twin: Reader<Option<Twin>>,
    pub(crate) mac: Option<Mac>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) contradicted: Reader<Revision>,
    pub(crate) clone_fault: FaultOutput,
}

impl Task for Clones {
    const NAME: &'static str = "clones";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut nodes = SameMacNodes::default();
        loop {
            let same_mac = self.same_mac(&mut nodes).await.map(|other| Fault::SameMac { other });
            let other = self.twin.get().map(|twin| number_in(twin.address.ip()));
            let same_key = other.map(|other| Fault::SameKey { other });
            self.clone_fault.set(same_key.or(same_mac));
            any_change([&mut self.members, &mut self.contradicted, &mut self.twin]).await;
        }
    }
}

impl Clones {
    /// Returns the address of a running member with this node's MAC address.
    async fn same_mac(&self, nodes: &mut SameMacNodes) -> Option<Ipv4Addr> {
        let Mac(mac) = self.mac?;
        let members = self.members.get();
        let same = members.iter().filter(|member| member.info.mac == Some(mac));
        let addresses: HashMap<_, _> = same.map(|member| (member.info.node, member.info.address)).collect();
        let mut states = if addresses.is_empty() { Vec::new() } else { self.states.records().await };
        states.retain(|record| record.key == mac && addresses.contains_key(&record.author));
        addresses.get(&nodes.update(states)?).copied()
    }
}

/// The live members with this node's MAC address: the latest state that each wrote, and how many were seen.
#[derive(Debug, Default)]
struct SameMacNodes(BTreeMap<NodeId, (Vec<u8>, usize)>);

impl SameMacNodes {
    /// Counts the new `states` that members with this MAC address have written. Returns a member with `PROOF` or more.
    fn update(&mut self, states: Vec<Record>) -> Option<NodeId> {
        let earlier = std::mem::take(&mut self.0);
        for Record { author, value, .. } in states {
            let seen = match earlier.get(&author) {
                Some((last, seen)) if *last == value => *seen,
                Some((_, seen)) => seen + 1,
                None => 1,
            };
            self.0.insert(author, (value, seen));
        }
        self.0.iter().find(|(_, (_, seen))| *seen >= PROOF).map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fabric::id::Hash;
    use fabric::swarm::MemberInfo;

    use super::*;
    use crate::subjects::{FaultSource, Faults, Writer};
    use crate::tables::memory::{MemorySwarm, becomes, stays};
    use crate::topic::{self, STATES};
    use crate::transfer::copies::tests::node;

    fn state(author: u8, value: u8) -> Record {
        let author = NodeId(Hash::of(&[author]));
        Record { topic: STATES, key: vec![0; 6], author, value: vec![value], age: Duration::ZERO }
    }

    #[test]
    fn the_earlier_keys_of_a_machine_are_no_clones() {
        let mut nodes = SameMacNodes::default();
        assert_eq!(nodes.update(vec![state(1, 1), state(2, 1)]), None);
        for _ in 0..10 {
            assert_eq!(nodes.update(vec![state(1, 2), state(2, 2), state(3, 2)]), None);
        }
    }

    #[test]
    fn a_member_that_goes_on_writing_is_a_clone_until_it_is_gone() {
        let mut nodes = SameMacNodes::default();
        let clone = Some(state(1, 0).author);
        assert_eq!([1, 2, 3, 3].map(|value| nodes.update(vec![state(1, value)])), [None, None, clone, clone]);
        assert_eq!(nodes.update(Vec::new()), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_task_names_a_clone_while_that_runs() {
        let swarm = MemorySwarm::new();
        let mut own = swarm.join(node(1, 0));
        let mac = own.options.mac.unwrap();
        let clone = swarm.join(MemberInfo { mac: Some(mac.0), ..node(2, 0) });
        let faults = Arc::new(Writer::<Faults>::default());
        let found = faults.reader();
        let contradicted = Writer::<Revision>::default();
        own.spawn(Clones {
            states: own.topics.get(),
            twin: Writer::default().reader(),
            mac: Some(mac),
            members: own.members.clone(),
            contradicted: contradicted.reader(),
            clone_fault: FaultOutput::new(&faults, FaultSource::Clones),
        });
        for value in 1..=3 {
            assert!(stays(&found, 60, |found| found.all().is_empty()).await, "before state {value}");
            clone
                .table()
                .put_records(vec![topic::record(STATES, mac.0.to_vec(), vec![value])])
                .await
                .unwrap();
            contradicted.advance();
        }
        let same_mac = Fault::SameMac { other: Ipv4Addr::new(10, 77, 0, 2) };
        assert!(becomes(&found, 1, |found| found.all() == std::slice::from_ref(&same_mac)).await);

        drop(clone);
        assert!(becomes(&found, 1, |found| found.all().is_empty()).await);
    }
}
