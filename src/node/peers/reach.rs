//! Tests whether a neighbour can be reached as a booting machine would reach it, and tells all nodes if it cannot.
//!
//! A firewall keeps the connections that a node has opened itself, so the swarm does not notice it. [`rules`] decides,
//! [`probe`] tests. [`Reach`] reads `members`, `link`, `settings` and `obstacles_received`. It alone writes `obstacles`.

pub(crate) mod probe;
mod rules;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fabric::codec;
use fabric::id::NodeId;
use fabric::swarm::{MemberInfo, NewRecord, SwarmHandle};
use futures::future::OptionFuture;
use model::ports;
use model::version::Version;
use pxe::dhcp::arp;
use pxe::dhcp::interface::Interface;
use tokio::time::{Instant, sleep, sleep_until};

use self::rules::{Outcome, Tests, targets};
use super::own_records;
use crate::subjects::{
    ActiveSettings, Link, Member, Obstacle, Obstacles, Options, Reader, Revision, Shared, Writer, any_change,
};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::topic::OBSTACLES;

/// Name of a report in errors.
const REPORT: &str = "report of obstacles";
/// The first edition whose nodes answer a [ping](pxe::ping).
const PING_EDITION: u32 = 5;
/// Time before the first test of a member, or after a new configuration.
const FIRST_TEST: Duration = Duration::from_secs(5);
/// Shortest time between two looks at the members: thousands may change at once.
const PACE: Duration = Duration::from_secs(1);
/// Most members in a report: a node tests two.
const MAX_REPORTED: usize = 2;

/// The members that a node cannot reach.
type Report = Vec<(NodeId, Obstacle)>;

pub(crate) struct Reach {
    pub(crate) options: Arc<Options>,
    pub(crate) swarm: SwarmHandle,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) link: Reader<Link>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) received: Reader<Revision>,
    pub(crate) obstacles: Writer<Obstacles>,
}

impl Task for Reach {
    const NAME: &'static str = "reach";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let (mut tested, mut settings) = (BTreeMap::<NodeId, (Tests, Instant)>::new(), None);
        loop {
            let (members, now) = (self.members.get(), Instant::now());
            let is_new = std::mem::replace(&mut settings, self.settings.get()) != settings;
            let targets = self.targets(&members, settings.as_deref());
            tested.retain(|node, _| targets.iter().any(|it| it.node == *node));
            for target in targets {
                let (tests, due) = tested.entry(target.node).or_insert((Tests::default(), now + FIRST_TEST));
                if is_new {
                    tests.hurry();
                    *due = (*due).min(now + FIRST_TEST);
                }
                if *due <= now {
                    let pause = tests.note(self.test(target).await);
                    *due = Instant::now() + pause;
                }
            }
            let own = tested.iter().filter_map(|(node, (tests, _))| Some((*node, tests.obstacle.clone()?)));
            self.exchange_reports(own.collect()).await?;
            let next = OptionFuture::from(tested.values().map(|(_, due)| *due).min().map(sleep_until));
            tokio::select! {
                Some(()) = next => {}
                () = any_change([&mut self.members, &mut self.settings, &mut self.received]) => sleep(PACE).await,
            }
        }
    }
}

impl Reach {
    fn targets<'a>(&self, members: &'a [Member], settings: Option<&ActiveSettings>) -> Vec<&'a MemberInfo> {
        let obstacles = self.obstacles.get();
        let subnet_of = |address| Some(settings?.configuration.subnet_of(address)?.network.address());
        // A blocked node says that it boots no machines.
        let serves = |it: &MemberInfo| it.boots || obstacles.contains_key(&it.node);
        targets(
            self.options.address,
            &members.iter().map(|member| &member.info).collect::<Vec<_>>(),
            serves,
            subnet_of,
        )
    }

    async fn test(&self, target: &MemberInfo) -> Outcome {
        let at = |port| SocketAddr::from((target.address, port));
        let is_near = self.options.address.contains(&target.address);
        // A router need not pass TFTP to a rack that has nodes of its own.
        let is_pinged = is_near && Version::from_announced(&target.version).edition >= PING_EDITION;
        let (packet, swarm, tftp) = tokio::join!(
            probe::send_full_packet(at(target.http_port)),
            probe::accepts(at(target.swarm_port)),
            async { !is_pinged || probe::pongs(at(ports::TFTP)).await },
        );
        let closed = |ports: &[(u16, bool)]| {
            ports.iter().filter(|(_, is_open)| !is_open).map(|(port, _)| *port).collect()
        };
        let tcp: Vec<u16> = closed(&[(target.http_port, packet.is_some()), (target.swarm_port, swarm)]);
        let (is_silent, udp): (_, Vec<u16>) = (tcp.len() == 2, closed(&[(ports::TFTP, tftp)]));
        if tcp.is_empty() && udp.is_empty() {
            let lost = packet.filter(|packet| !packet.has_arrived);
            return lost.map_or(Outcome::Passed, |packet| Outcome::Failed(Obstacle::Mtu(packet.bytes)));
        }
        let firewall = Obstacle::Firewall { tcp, udp };
        match (is_silent, is_near) {
            (true, false) => Outcome::Silent(firewall),
            (true, true) if !self.answers_arp(target).await => Outcome::Silent(Obstacle::Isolation),
            _ => Outcome::Failed(firewall),
        }
    }

    async fn answers_arp(&self, target: &MemberInfo) -> bool {
        let Ok(interface) = Interface::find(&self.link.get().name) else { return false };
        arp::probe(&interface, target.address, arp::PROBE_TIME).await.unwrap_or(false)
    }

    /// Publishes this node's report if it has changed, and combines those of all live nodes.
    async fn exchange_reports(&self, own: Report) -> anyhow::Result<()> {
        let records = self.swarm.records(OBSTACLES).await.into_iter();
        let mut reports: BTreeMap<NodeId, Report> = records
            .filter_map(|it| Some((it.author, codec::decode_prefix(REPORT, &it.value).ok()?)))
            .collect();
        if reports.insert(self.options.node, own.clone()).unwrap_or_default() != own {
            let value = codec::encode(REPORT, &own)?;
            let record = NewRecord { topic: OBSTACLES, key: Vec::new(), value, lifetime: None };
            if let Err(error) = own_records::put(&self.swarm, self.options.mac, vec![record]).await {
                tracing::warn!(%error, "cannot publish which neighbours this node cannot reach");
            }
        }
        reports.retain(|_, report| !report.is_empty());
        let live = if reports.is_empty() { Arc::default() } else { self.swarm.members() };
        let names: HashMap<NodeId, &str> = live.iter().map(|it| (it.node, it.name.as_str())).collect();
        let mut all = Obstacles::new();
        for (author, report) in reports {
            for (target, obstacle) in report.into_iter().take(MAX_REPORTED) {
                let Some((tester, tested)) = names.get(&author).zip(names.get(&target)) else { continue };
                if obstacle == Obstacle::Isolation {
                    // A switch isolates ports from each other.
                    all.entry(author).or_insert(((*tested).to_owned(), Obstacle::Isolation));
                }
                all.insert(target, ((*tester).to_owned(), obstacle));
            }
        }
        self.obstacles.set(all);
        Ok(())
    }
}
