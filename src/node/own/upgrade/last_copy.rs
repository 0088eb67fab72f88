//! Decides whether rebooting a machine for a rollout would lose the last copy of a root, which is in its memory.

use fabric::id::NodeId;
use fabric::swarm::MemberInfo;
use rollout::upgrade::LastCopy;
use rollout::{FabricState, Mac};

use crate::content::replicas::rules::keepers;
use crate::transfer::copies::Copies;

/// A machine in a rollout.
#[derive(Clone, Copy)]
pub(super) struct Machine<'a> {
    pub(super) node: NodeId,
    pub(super) mac: Mac,
    /// The name of the image that it runs.
    pub(super) image: &'a str,
}

/// Checks whether `me` has the last copy of the root of `name` at `version`. Returns `None` if another holder outlasts `me`.
pub(super) fn of(
    me: Machine<'_>,
    (name, version): (&str, &str),
    copies: Copies<'_>,
    knowledge: FabricState<'_>,
) -> Option<LastCopy> {
    let stays = |node: &MemberInfo| {
        node.node != me.node && node.mac.is_none_or(|other| knowledge.stays_longer(other, me.mac))
    };
    if copies.holders().any(stays) {
        return None;
    }
    let has_successor = keepers(copies).iter().any(|node| node.node != me.node);
    Some(LastCopy { image: format!("{name} {version}"), may_be_lost: name == me.image && !has_successor })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rollout::{Action, Report, Reports as Steps, Rollout, State, Step};

    use super::*;
    use crate::transfer::copies::tests::{id, node, reports, root};

    /// Judges machine `me` of the machines 1 to 3, which are in these states. 1 and 2 have the root of `image`.
    fn judge(me: u8, image: &str, states: [State; 3], nodes: &[MemberInfo]) -> Option<bool> {
        let machines: Vec<Mac> = (1..=3).map(|number| node(number, 0).mac.unwrap()).collect();
        let rollout = Rollout { id: 7, machines: machines.clone(), ..Rollout::default() };
        let report =
            |state| Report { step: Step { rollout: 7, state, ..Step::default() }, is_confirmed: true };
        let steps: Steps = machines.iter().copied().zip(states.map(report)).collect();
        let knowledge = FabricState { rollouts: &[&rollout], reports: &steps, online: &BTreeSet::new() };
        let root = root(image, 10);
        let copies = Copies { root: &root, nodes, reports: &reports(&root, &[1, 2, 9]) };
        let machine = Machine { node: id(me), mac: node(me, 0).mac.unwrap(), image: "os" };
        of(machine, (image, "1"), copies, knowledge).map(|copy| copy.may_be_lost)
    }

    #[test]
    fn the_last_holder_in_the_order_of_a_rollout_waits_for_a_copy_that_stays() {
        use State::{Draining, Healthy, Staged};
        let mut nodes = vec![node(1, 64), node(2, 64), node(3, 64)];
        assert_eq!(judge(1, "gpu", [Staged; 3], &nodes), None);
        assert_eq!(judge(2, "gpu", [Staged; 3], &nodes), Some(false));
        assert_eq!(judge(1, "gpu", [Staged, Draining, Staged], &nodes), Some(false));
        assert_eq!(judge(2, "gpu", [Healthy, Staged, Staged], &nodes), None);
        nodes.push(node(9, 64));
        assert_eq!(judge(2, "gpu", [Staged; 3], &nodes), None, "node 9 is in no rollout");
    }

    #[test]
    fn a_machine_of_a_held_rollout_stays() {
        let mac = |number| node(number, 0).mac.unwrap();
        let newer = Rollout { id: 8, number: 2, machines: vec![mac(2)], ..Rollout::default() };
        for (action, stays) in [(Action::Go, false), (Action::Hold, true)] {
            let older = Rollout { id: 7, number: 1, machines: vec![mac(1)], action, ..Rollout::default() };
            let knowledge =
                FabricState { rollouts: &[&older, &newer], reports: &Steps::new(), online: &BTreeSet::new() };
            assert_eq!(knowledge.stays_longer(mac(1), mac(2)), stays);
        }
    }

    #[test]
    fn only_a_version_of_its_own_image_may_be_lost_and_only_if_no_node_has_room() {
        let staged = [State::Staged; 3];
        let full = [node(2, 64), node(3, 0)];
        assert_eq!(judge(2, "os", staged, &full), Some(true));
        assert_eq!(judge(2, "gpu", staged, &full), Some(false));
        assert_eq!(judge(2, "os", staged, &[node(2, 64), node(3, 64)]), Some(false));
    }
}
