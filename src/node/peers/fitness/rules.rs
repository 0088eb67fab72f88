//! Decides whether a node boots machines.
//!
//! A node steps back (leaves boot clients to others) only for a node whose faults have strictly less impact. So the least
//! affected nodes of a subnet always serve, whatever other nodes announce, and faulty nodes cannot take turns at stepping back.

use fleet::facts::Impact;
use pxe::dhcp::Standing;

use crate::subjects::WITNESSES;

/// What a node knows about its membership.
#[derive(Debug, Clone, Copy)]
pub(super) struct Membership {
    /// Whether the signed heads that the node has admit the node. An open fabric admits every node.
    pub(super) is_admitted: bool,
    /// How many members have refused the node since a member last accepted it.
    pub(super) refusals: usize,
    pub(super) has_peers: bool,
}

impl Membership {
    /// Whether the node is no member, so that it cannot know what machines are to boot.
    ///
    /// Refusals count because the signed withdrawal may not arrive.
    pub(super) fn is_shut_out(self) -> bool {
        !self.is_admitted || self.refusals >= WITNESSES && !self.has_peers
    }
}

/// Returns the standing of a node. `others` has the impact of each other node that boots machines in its subnet.
pub(super) fn standing(membership: Membership, own: Impact, others: &[Impact]) -> Standing {
    if membership.is_shut_out() {
        Standing::Silent
    } else if others.iter().any(|other| *other < own) {
        Standing::Reserve
    } else {
        Standing::Serving
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MEMBER: Membership = Membership { is_admitted: true, refusals: 0, has_peers: true };

    #[test]
    fn a_sick_node_steps_back_only_for_a_healthier_one() {
        use Impact::*;
        for (own, others, expected) in [
            (None, &[None, Impaired][..], Standing::Serving),
            (Impaired, &[Impaired, None], Standing::Reserve),
            (Impaired, &[], Standing::Serving),
            (Impaired, &[Impaired, Unreachable], Standing::Serving),
            (Unreachable, &[Impaired], Standing::Reserve),
            (Unreachable, &[Unreachable], Standing::Serving),
        ] {
            assert_eq!(standing(MEMBER, own, others), expected, "{own:?} beside {others:?}");
        }
    }

    #[test]
    fn a_node_that_is_no_member_is_silent_even_if_it_is_the_last_one() {
        let alone = |is_admitted, refusals, has_peers| {
            standing(Membership { is_admitted, refusals, has_peers }, Impact::None, &[])
        };
        assert_eq!(alone(false, 0, false), Standing::Silent);
        assert_eq!(alone(true, 2, false), Standing::Silent);
        assert_eq!(alone(true, 1, false), Standing::Serving, "one neighbour's word does not count");
        assert_eq!(alone(true, 2, true), Standing::Serving, "other members accept it");
    }

    proptest! {
        #[test]
        fn from_any_state_exactly_the_least_harmed_nodes_serve_after_two_rounds(
            nodes in proptest::collection::vec(
                (prop_oneof![Just(Impact::None), Just(Impact::Impaired), Just(Impact::Unreachable)], any::<bool>()),
                1..8,
            )
        ) {
            let impacts: Vec<Impact> = nodes.iter().map(|(impact, _)| *impact).collect();
            let mut serving: Vec<bool> = nodes.iter().map(|(_, serves)| *serves).collect();
            let least = *impacts.iter().min().unwrap();
            let expected: Vec<bool> = impacts.iter().map(|impact| *impact == least).collect();
            for round in 1..=4 {
                let decide = |me: usize| {
                    let others = (0..impacts.len()).filter(|other| *other != me && serving[*other]);
                    let others: Vec<Impact> = others.map(|other| impacts[other]).collect();
                    standing(MEMBER, impacts[me], &others) == Standing::Serving
                };
                serving = (0..impacts.len()).map(decide).collect();
                prop_assert!(serving.contains(&true));
                prop_assert!(round < 2 || serving == expected, "round {}: {:?}", round, serving);
            }
        }
    }
}
