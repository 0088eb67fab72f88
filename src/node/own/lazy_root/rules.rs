//! Decides when a root is mounted before it is complete, and which nodes its reader may ask.
//!
//! The reader is the process that fetches missing chunks when the kernel reads them. The boot set lists the chunks that
//! other machines have read while booting this root.

use std::time::Duration;

use fabric::exchange::PeerHolding;
use fabric::id::NodeId;
use fabric::swarm::MemberInfo;

use crate::transfer::copies::{Copies, rank_hash};

/// The least time that an early start must save.
const WORTH: Duration = Duration::from_secs(3);
/// Bytes per second that are assumed before any are measured: 1 Gbit/s.
const USUAL_RATE: u64 = 125_000_000;
/// What a boot reads if its boot set is not known. The reader takes all of that from a node with the whole root.
const USUAL_READS: u64 = 32 << 20;
/// Limits the reads of boots without a boot set: per node with the whole root, the root's size divided by this number.
const EXTRA_PART: u64 = 10;
/// Most nodes that the reader asks.
const MAX_NODES: usize = 32;

/// A root, its copies, and what the neighbours hold of it.
pub(super) struct RootAvailability<'a> {
    pub(super) me: NodeId,
    pub(super) rack: &'a str,
    pub(super) copies: Copies<'a>,
    /// The number of chunks of the whole root.
    pub(super) chunks: u32,
    pub(super) holdings: &'a [PeerHolding],
}

/// What a node has of the root, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Coverage {
    All,
    Part,
}

impl<'a> RootAvailability<'a> {
    /// Returns the nodes to ask, best first. Machines differ in their order of equal nodes.
    pub(super) fn holders(&self) -> Vec<&'a MemberInfo> {
        let mut ranked: Vec<_> = self.classes().collect();
        ranked.sort_by_cached_key(|(holds, node)| {
            (*holds, node.hint_from(self.rack).far, rank_hash(self.me.0, node))
        });
        ranked.into_iter().map(|(_, node)| node).take(MAX_NODES).collect()
    }

    /// Whether init starts noticeably sooner if it does not wait for the `missing` bytes, which arrive at `rate`.
    ///
    /// Without a boot set, only the few downloading machines with the lowest node ids start early. The others follow once
    /// a boot set is published.
    pub(super) fn saves_time(&self, missing: u64, rate: Option<u64>, has_boot_set: bool) -> bool {
        let whole = self.classes().filter(|(holds, _)| *holds == Coverage::All).count() as u64;
        let before =
            self.holdings.iter().filter(|holding| holding.fetches && holding.peer < self.me).count() as u64;
        let is_long = missing / WORTH.as_secs() >= rate.unwrap_or(USUAL_RATE);
        is_long
            && whole > 0
            && (has_boot_set || before * USUAL_READS <= self.copies.root.blob.size / EXTRA_PART * whole)
    }

    /// Returns the other nodes that serve HTTP and hold any of the root, each with how much it holds.
    fn classes(&self) -> impl Iterator<Item = (Coverage, &'a MemberInfo)> {
        let others = self.copies.nodes.iter().filter(|node| node.node != self.me && node.http_port > 0);
        others.filter_map(move |node| {
            let holds = match self
                .holdings
                .iter()
                .find(|holding| holding.peer == node.node)
                .map(|holding| holding.chunks)
            {
                Some(chunks) if chunks == self.chunks => Coverage::All,
                Some(1..) => Coverage::Part,
                Some(0) => return None,
                None if self.copies.is_holder(node) => Coverage::All,
                None => return None,
            };
            Some((holds, node))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use fabric::id::{Hash, ObjectId};
    use fabric::swarm::{OwnRoot, RetentionInfo};

    use super::*;
    use crate::transfer::copies::tests::root;
    use crate::transfer::copies::{Reports, Root};

    const GIB: u64 = 1 << 30;
    static ROOT: LazyLock<Root> = LazyLock::new(|| root("release", 1024));
    static REPORTS: LazyLock<Reports> = LazyLock::new(Reports::default);

    fn id(number: u8) -> NodeId {
        NodeId(Hash::of(&[number]))
    }

    fn node(number: u8, rack: &str, runs: bool, spare_mib: u32) -> MemberInfo {
        let node = id(number);
        let release = runs.then(|| ObjectId(Hash::of(b"release")));
        let info = MemberInfo::new(number.to_string(), [10, 77, 0, number].into());
        let keeping = (runs && spare_mib > 0)
            .then_some(RetentionInfo { own_root: OwnRoot::Whole, ..RetentionInfo::default() });
        MemberInfo { node, release, spare_mib, keeping, http_port: 80, rack: rack.to_owned(), ..info }
    }

    fn supply<'a>(me: u8, nodes: &'a [MemberInfo], holdings: &'a [PeerHolding]) -> RootAvailability<'a> {
        let copies = Copies { root: &ROOT, nodes, reports: &REPORTS };
        RootAvailability { me: id(me), rack: "a", copies, chunks: 100, holdings }
    }

    fn holding(number: u8, chunks: u32) -> PeerHolding {
        PeerHolding { peer: id(number), chunks, fetches: chunks < 100 }
    }

    #[test]
    fn whole_roots_come_first_and_the_own_rack_before_others() {
        let nodes = [
            node(0, "a", true, 64),
            node(1, "a", true, 0),
            node(2, "b", true, 64),
            node(3, "a", false, 0),
            node(4, "a", false, 2048),
            node(5, "a", true, 0),
            node(6, "a", false, 0),
            // It only caches the root.
            node(7, "a", true, 0),
        ];
        let holdings = [holding(1, 40), holding(3, 100), holding(5, 0)];
        let names: Vec<_> =
            supply(0, &nodes, &holdings).holders().into_iter().map(|holder| holder.name.as_str()).collect();
        assert_eq!(names, ["3", "2", "1"]);
    }

    #[test]
    fn a_root_starts_early_only_if_the_rest_takes_long_and_somebody_has_it() {
        let nodes = [node(1, "a", true, 0)];
        let whole = [holding(1, 100)];
        let part = [holding(1, 99)];
        let saves = |holdings, missing, rate| supply(0, &nodes, holdings).saves_time(missing, rate, true);
        assert!(saves(&whole, GIB, None) && saves(&whole, 30 << 20, Some(6 << 20)));
        assert!(!saves(&whole, 90 << 20, None) && !saves(&whole, GIB, Some(GIB)));
        assert!(!saves(&part, GIB, None));
    }

    #[test]
    fn without_a_boot_set_a_few_of_a_crowd_go_ahead() {
        let nodes: Vec<_> = (0..=40).map(|number| node(number, "a", true, 0)).collect();
        let holdings: Vec<_> =
            (0..=40).map(|number| holding(number, if number == 0 { 100 } else { 5 })).collect();
        let early = |has_boot_set| {
            (1..=40).filter(|&me| supply(me, &nodes, &holdings).saves_time(GIB, None, has_boot_set)).count()
        };
        assert_eq!((early(false), early(true)), (4, 40));
    }
}
