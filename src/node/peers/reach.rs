//! Tests whether a neighbour can be reached as a booting machine would reach it, and tells all nodes if it cannot.
//!
//! An *obstacle* is what makes a test fail, such as a firewall or a wrong MTU. A *suspect* is a member for which a node has
//! reported one. A *second witness* is a further node that then tests the suspect.
//!
//! A stateful firewall passes the connections that a node has opened itself, so the swarm does not notice it. [`rules`] decides,
//! [`tester`] tests, and [`witnesses`] judges the reports of all nodes.
//! [`Reach`] reads `members`, `settings` and the topic of obstacles. It alone writes `obstacles`.

pub(super) mod fuzz;
pub(crate) mod probe;
mod rules;
pub(crate) mod tester;
#[cfg(test)]
mod tests;
mod witnesses;

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use fabric::id::NodeId;
use fabric::swarm::MemberInfo;
use futures::future::OptionFuture;
use tokio::time::{Instant, sleep, sleep_until};

use self::rules::{Tests, targets};
use self::tester::Tester;
use self::witnesses::{MAX_TESTED, ReachReport, Reports, Suspicion, WIDEN_AFTER};
use crate::subjects::{ActiveSettings, Member, Obstacles, Options, Reader, Shared, Writer, any_change};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::{SwarmView, Topic};
use crate::topic::{self, OBSTACLES};

/// Time before the first test of a member, or after a new configuration.
const FIRST_TEST: Duration = Duration::from_secs(5);
/// Shortest time between two looks at the members: thousands may change at once.
const PACE: Duration = Duration::from_secs(1);

/// A member that this node tests.
struct ProbeTarget {
    tests: Tests,
    due: Instant,
    /// When the last test ended.
    last: Instant,
    /// Whether this node tests it only because another node cannot reach it.
    is_second: bool,
    /// Whether the member is in this node's subnet.
    is_near: bool,
}

impl ProbeTarget {
    fn passed_before(&self, time: Instant) -> bool {
        self.tests.has_passed && self.last < time
    }
}

/// The members that a node cannot reach, and since when this node knows that.
type Suspects = BTreeMap<NodeId, (Suspicion, Instant)>;

pub(crate) struct Reach {
    pub(crate) options: Arc<Options>,
    pub(crate) swarm: Arc<dyn SwarmView>,
    pub(crate) tester: Box<dyn Tester>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) reports: Topic<Reports>,
    pub(crate) obstacles: Writer<Obstacles>,
}

impl Task for Reach {
    const NAME: &'static str = "reach";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut tested = BTreeMap::<NodeId, ProbeTarget>::new();
        let mut suspects = Suspects::new();
        let mut settings = None;
        loop {
            let members = self.members.get();
            let now = Instant::now();
            let current = self.settings.get();
            let is_new = current != settings;
            settings = current;
            let mut targets = self.targets(&members, settings.as_deref());
            let usual = targets.len();
            self.add_suspects(&mut targets, &members, &suspects, &tested, settings.as_deref());
            tested.retain(|node, _| targets.iter().any(|target| target.node == *node));
            for (number, target) in targets.into_iter().enumerate() {
                let is_second = number >= usual;
                let is_near = self.options.address.contains(&target.address);
                let due = if is_second { now } else { now + FIRST_TEST };
                let probed = tested.entry(target.node).or_insert(ProbeTarget {
                    tests: Tests::default(),
                    due,
                    last: now,
                    is_second,
                    is_near,
                });
                probed.is_second = is_second;
                if is_new {
                    probed.tests.reset_pause();
                    probed.due = probed.due.min(now + FIRST_TEST);
                }
                // A test that passed before the suspicion began says nothing about it.
                let is_stale =
                    suspects.get(&target.node).is_some_and(|(_, since)| probed.passed_before(*since));
                if probed.due <= now || is_stale {
                    let pause = probed.tests.note(self.tester.test(target).await);
                    probed.due = Instant::now() + pause;
                    probed.last = Instant::now();
                }
            }
            let reports = self.exchange_reports(verdicts(&tested, &suspects)).await?;
            let before = std::mem::take(&mut suspects);
            for (node, suspicion) in witnesses::suspicions(&reports) {
                let since = before.get(&node).map_or_else(Instant::now, |(_, since)| *since);
                suspects.insert(node, (suspicion, since));
            }
            let mut wakes: Vec<Instant> = tested.values().map(|target| target.due).collect();
            if suspects != before {
                wakes.push(Instant::now() + PACE);
            } else if suspects.values().any(|(suspicion, _)| suspicion.lacks_verdicts()) {
                wakes.push(now + WIDEN_AFTER);
            }
            let next = OptionFuture::from(wakes.into_iter().min().map(sleep_until));
            tokio::select! {
                Some(()) = next => {}
                () = any_change([&mut self.members, &mut self.settings, &mut self.reports]) => sleep(PACE).await,
            }
        }
    }
}

/// Returns what this node reports: obstacles, and the suspects that have passed its test.
fn verdicts(tested: &BTreeMap<NodeId, ProbeTarget>, suspects: &Suspects) -> Vec<ReachReport> {
    let mut verdicts = Vec::new();
    for (target, ProbeTarget { tests, is_second, is_near, .. }) in tested {
        if tests.obstacle.is_some() || tests.has_passed && suspects.contains_key(target) {
            let only_confirms = *is_second && !is_near;
            verdicts.push(ReachReport { target: *target, obstacle: tests.obstacle.clone(), only_confirms });
        }
    }
    verdicts
}

impl Reach {
    fn targets<'a>(&self, members: &'a [Member], settings: Option<&ActiveSettings>) -> Vec<&'a MemberInfo> {
        let obstacles = self.obstacles.get();
        let subnet_of = |address| Some(settings?.configuration.subnet_of(address)?.network.address());
        // A blocked node says that it boots no machines.
        let serves = |info: &MemberInfo| info.boots || obstacles.contains_key(&info.node);
        targets(
            self.options.address,
            &members.iter().map(|member| &member.info).collect::<Vec<_>>(),
            serves,
            subnet_of,
        )
    }

    /// Adds the suspects for which this node is a second witness. It stays one until the suspicion ends.
    fn add_suspects<'a>(
        &self,
        targets: &mut Vec<&'a MemberInfo>,
        members: &'a [Member],
        suspects: &Suspects,
        tested: &BTreeMap<NodeId, ProbeTarget>,
        settings: Option<&ActiveSettings>,
    ) {
        if suspects.is_empty() {
            return;
        }
        let own = self.options.address;
        let subnet_of = |address| Some(settings?.configuration.subnet_of(address)?.network.address());
        let mut all: Vec<Ipv4Addr> = members.iter().map(|member| member.info.address).collect();
        all.sort();
        let near: Vec<Ipv4Addr> = all.iter().copied().filter(|address| own.contains(address)).collect();
        let mut sizes = HashMap::<Option<Ipv4Addr>, usize>::new();
        for address in &all {
            *sizes.entry(subnet_of(*address)).or_default() += 1;
        }
        let mut asked = Vec::new();
        for Member { info, .. } in members {
            let Some((suspicion, since)) = suspects.get(&info.node) else { continue };
            let is_near = own.contains(&info.address);
            let rank = if is_near {
                witnesses::between(&near, own.addr(), info.address)
            } else {
                // The other nodes of the suspect's subnet come first.
                let mates = sizes.get(&subnet_of(info.address)).map_or(0, |size| size - 1);
                mates + witnesses::between(&all, own.addr(), info.address)
            };
            let has_begun = tested.contains_key(&info.node);
            let is_usual = targets.iter().any(|target| target.node == info.node);
            if !is_usual && (has_begun || witnesses::is_asked(suspicion, rank, is_near, since.elapsed())) {
                asked.push((rank, info));
            }
        }
        asked.sort_by_key(|(rank, _)| *rank);
        targets.extend(asked.into_iter().map(|(_, info)| info));
        targets.truncate(MAX_TESTED);
    }

    /// Publishes this node's report if it has changed. Returns the reports of all live nodes, and sets `obstacles` from them.
    async fn exchange_reports(&self, own: Vec<ReachReport>) -> anyhow::Result<Reports> {
        let mut reports = self.reports.read().await;
        let had_verdicts = reports.insert(self.options.node, own.clone()).is_some_and(|old| !old.is_empty());
        reports.retain(|_, verdicts| !verdicts.is_empty());
        let live = if reports.is_empty() { Arc::default() } else { self.swarm.members() };
        let names: HashMap<NodeId, &str> = live.iter().map(|info| (info.node, info.name.as_str())).collect();
        reports.retain(|author, _| names.contains_key(author));
        let obstacles = witnesses::obstacles(&reports, &names);

        let value = witnesses::encode(&own)?;
        if (had_verdicts || !own.is_empty()) && !self.is_published(&value).await {
            let record = topic::record(OBSTACLES, Vec::new(), value);
            if let Err(error) = self.reports.write_about_node(self.options.mac, vec![record]).await {
                tracing::warn!(%error, "cannot publish which neighbours this node cannot reach");
            }
        }
        self.obstacles.set(obstacles);
        Ok(reports)
    }

    async fn is_published(&self, value: &[u8]) -> bool {
        self.reports
            .records()
            .await
            .iter()
            .any(|record| record.author == self.options.node && record.value == value)
    }
}
