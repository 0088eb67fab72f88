//! Reads the *step* of one machine, its progress in a rollout, at the moment when that machine requests a boot file.
//!
//! A machine reboots as soon as a node has confirmed its step, and the step decides what it boots. The shared value `rollouts`
//! may lack that step: its tracker pauses between reads, and stops reading while the object of a rollout is missing.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use fabric::swarm::MemberInfo;
use linux::mac::Mac;
use rollout::Action;

use super::machine_states::States;
use super::rollouts::reports;
use crate::serve::files::CurrentRollouts;
use crate::subjects::{KnownRollout, Reader, Rollouts};
use crate::tables::Topic;

pub(crate) struct LastSteps {
    /// All nodes, this one included.
    pub(crate) nodes: Reader<Arc<[MemberInfo]>>,
    pub(crate) states: Topic<States>,
    pub(crate) rollouts: Reader<Rollouts>,
}

#[async_trait]
impl CurrentRollouts for LastSteps {
    async fn with_step_of(&self, mac: Mac) -> (Rollouts, Option<Duration>) {
        let takes_part = |known: &KnownRollout| {
            known.rollout.action != Action::Finished && known.rollout.number_of(mac.0).is_some()
        };
        // Reading one state copies those of all machines, so only the machines of an unfinished rollout pay for that.
        if !self.rollouts.read(|rollouts| rollouts.by_scope.values().any(takes_part)) {
            return (self.rollouts.get(), None);
        }
        let state = self.states.read_some(|key| key == mac.0).await;
        let mut rollouts = self.rollouts.get();
        let last = reports(&state, &self.nodes.get(), &rollouts.steps);
        Arc::make_mut(&mut rollouts.steps).extend(last);
        (rollouts, state.get(&mac).map(|known| known.age))
    }
}

#[cfg(test)]
mod tests {
    use fabric::id::{Hash, ObjectId};
    use rollout::{Report, Rollout, State, Step};

    use super::*;
    use crate::peers::machine_states::example_step;
    use crate::subjects::Writer;
    use crate::tables::memory::MemorySwarm;
    use crate::transfer::copies::tests::node;

    const MAC: Mac = Mac([2; 6]);

    fn step(state: State) -> Step {
        Step { rollout: 7, state, ..Step::default() }
    }

    /// Returns the version that a machine boots if the tracker has read `tracked`, and `written` has arrived since.
    /// Its author has stopped, so nothing shows that the machine itself has signed it.
    async fn version(tracked: State, written: State) -> String {
        let rollout = Arc::new(Rollout {
            id: 7,
            from: "old".to_owned(),
            to: "new".to_owned(),
            machines: vec![MAC.0],
            canary: 1,
            ..Rollout::default()
        });
        let known = KnownRollout {
            object: ObjectId(Hash::of(b"rollout")),
            rollout: Arc::clone(&rollout),
            is_held: false,
            in_conflict: false,
        };
        let rollouts = Writer::default();
        rollouts.set(Rollouts {
            by_scope: [(rollout::Scope::all(), known)].into(),
            steps: Arc::new([(MAC.0, Report { step: step(tracked), is_confirmed: true })].into()),
            ..Rollouts::default()
        });
        let swarm = MemorySwarm::new();
        let server = swarm.join(node(9, 0));
        let writer = swarm.join(node(1, 0));
        let record = example_step(MAC, step(written));
        writer.topics.get::<States>().write_replaceable(vec![record]).await.unwrap();
        writer.stop().await;

        let last_steps = LastSteps {
            nodes: server.nodes.clone(),
            states: server.topics.get(),
            rollouts: rollouts.reader(),
        };
        let (current, _) = last_steps.with_step_of(MAC).await;
        rollout.version_for(Some(MAC.0), false, &current.steps).to_owned()
    }

    #[tokio::test]
    async fn a_machine_boots_by_a_step_that_the_tracker_has_not_read() {
        assert_eq!(version(State::Draining, State::Restarting).await, "new");
        assert_eq!(version(State::Checking, State::Failed).await, "old");
    }

    #[tokio::test]
    async fn only_the_machine_itself_can_say_that_it_is_healthy() {
        assert_eq!(version(State::Staged, State::Healthy).await, "old");
    }
}
