//! Decides which members a node probes for reachability, when, and what the results mean.

use std::net::Ipv4Addr;
use std::time::Duration;

use fabric::swarm::MemberInfo;
use fleet::facts::Obstacle;
use ipnet::Ipv4Net;

/// First and longest pause between tests that pass. It doubles, because a firewall appears at a boot or after a change.
const PAUSES: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(300));
/// Pause after a failure that is not reported yet.
const CONFIRM_PAUSE: Duration = Duration::from_secs(4);
/// Pause while a failure is reported.
const REPORTED_PAUSE: Duration = Duration::from_secs(15);
/// Failures in a row that are reported if the machine shows that it lives.
const WITH_SIGN_OF_LIFE: u32 = 3;
/// Failures in a row that are reported without a sign of life: twice the time in which all learn that a machine has died.
const WITHOUT_SIGN_OF_LIFE: u32 = 10;

/// Returns the members that the node at `own` tests, so that each member has one tester.
///
/// One is the next member of its subnet, by address. The other is the next member of the whole fabric, if that is alone
/// in its subnet. `members` are the other nodes; only those for which `serves` is true are tested.
pub(super) fn targets<'a>(
    own: Ipv4Net,
    members: &[&'a MemberInfo],
    serves: impl Fn(&MemberInfo) -> bool,
    subnet_of: impl Fn(Ipv4Addr) -> Option<Ipv4Addr>,
) -> Vec<&'a MemberInfo> {
    let servers = members.iter().copied().filter(|member| serves(member) && member.address != own.addr());
    let distance = |member: &&MemberInfo| member.address.to_bits().wrapping_sub(own.addr().to_bits());
    let near = servers.clone().filter(|server| own.contains(&server.address)).min_by_key(distance);
    let is_alone = |far: &&MemberInfo| {
        let subnet = subnet_of(far.address).filter(|_| !own.contains(&far.address));
        subnet.is_some() && members.iter().filter(|other| subnet_of(other.address) == subnet).count() == 1
    };
    near.into_iter().chain(servers.min_by_key(distance).filter(is_alone)).collect()
}

/// The result of one test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    /// The tested machine answers in some way, so it is alive.
    Failed(Obstacle),
    /// The tested machine does not answer at all. This is the obstacle, unless the machine has died.
    Silent(Obstacle),
}

/// The tests of one member.
#[derive(Debug, Default)]
pub(super) struct Tests {
    passes: u32,
    failures: u32,
    /// Whether the last test has passed.
    pub(super) has_passed: bool,
    /// The obstacle that this node reports, once enough tests in a row have failed.
    pub(super) obstacle: Option<Obstacle>,
}

impl Tests {
    /// Notes an outcome. Returns the pause before the next test.
    pub(super) fn note(&mut self, outcome: Outcome) -> Duration {
        let (obstacle, needed) = match outcome {
            Outcome::Passed => {
                let pause = PAUSES.0.saturating_mul(1 << self.passes.min(8)).min(PAUSES.1);
                *self = Self { passes: self.passes.saturating_add(1), has_passed: true, ..Self::default() };
                return pause;
            }
            Outcome::Failed(obstacle) => (obstacle, WITH_SIGN_OF_LIFE),
            Outcome::Silent(obstacle) => (obstacle, WITHOUT_SIGN_OF_LIFE),
        };
        self.passes = 0;
        self.failures = self.failures.saturating_add(1);
        self.has_passed = false;
        if self.failures >= needed {
            self.obstacle = Some(obstacle);
        }
        if self.obstacle.is_some() { REPORTED_PAUSE } else { CONFIRM_PAUSE }
    }

    /// Returns to short pauses.
    pub(super) fn reset_pause(&mut self) {
        self.passes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_has_one_tester_in_its_subnet_if_there_is_one() {
        let all = [[10, 0, 0, 5], [10, 0, 0, 9], [10, 0, 0, 7], [10, 0, 1, 3], [10, 0, 2, 1], [10, 0, 2, 2]];
        let all = all.map(|address| MemberInfo::new("n", address.into()));
        let subnet = |address| Ipv4Net::new(address, 24).unwrap();
        let tested = all.each_ref().map(|me| {
            let others = all.iter().filter(|member| member.address != me.address).collect::<Vec<_>>();
            let found =
                targets(subnet(me.address), &others, |_| true, |address| Some(subnet(address).network()));
            found.iter().map(|target| target.address.octets()[3]).collect::<Vec<_>>()
        });
        assert_eq!(tested, [vec![7], vec![5, 3], vec![9], vec![], vec![2], vec![1]]);
    }

    #[test]
    fn a_silent_member_is_reported_only_after_its_death_would_be_known() {
        let until_reported = |outcome: Outcome| {
            let mut tests = Tests::default();
            let mut time = Duration::ZERO;
            while tests.obstacle.is_none() {
                time += tests.note(outcome.clone());
            }
            assert_eq!((tests.note(Outcome::Passed), tests.obstacle), (PAUSES.0, None));
            (time - REPORTED_PAUSE).as_secs()
        };
        assert_eq!(until_reported(Outcome::Failed(Obstacle::Mtu(9000))), 8);
        assert!(until_reported(Outcome::Silent(Obstacle::Isolation)) > 30);
    }
}
