//! Lets a node with a store on a disk find its fabric without multicast and without `--peer`.
//!
//! [`PeerSearch`] reads `members`, `connected`, `settings` and DHCP steps. It alone writes `has_known_peers`,
//! and the file of [`KnownPeers`]. While the node has no peers, it dials the remembered addresses, the fixed addresses of
//! the configuration, and every DHCP server that it hears. These are guesses, so they are
//! [tried once](SwarmHandle::try_address) in each round, and never delay a first peer.
//! The task stores each node's *number* (its IPv4 address), and derives the IPv4 or IPv6 addresses to dial from it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use fabric::swarm::SwarmHandle;
use model::families::Families;
use operator::home::peers::{KnownPeers, address_of, spread};
use tokio::time::{sleep, timeout};

use crate::serve::dhcp_steps::DhcpSteps;
use crate::subjects::{ActiveSettings, Member, Reader, Shared, Writer};
use crate::supervisor::{OnFailure, Stops, Task};

/// Time between two dials. A live node answers within it, and a dead one delays no other.
const DIAL_PACE: Duration = Duration::from_millis(100);
/// Fixed addresses in one round; the next round takes the next ones. Each dead address costs three ARP broadcasts.
const FIXED_PER_ROUND: usize = 32;
/// First and longest pause between rounds. It doubles.
const ROUND_PAUSES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));
/// First and longest pause between writes of the file. It doubles.
const WRITE_PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(60));
/// Time in which a node gets the list of members from its first peer.
const SETTLE: Duration = Duration::from_secs(5);
/// Remembered addresses that are tried in each of the longest pauses, while their subnets have no live member.
const OTHER_SUBNETS_PER_ROUND: usize = 8;
/// Time without a first peer after which the operator gets a warning: more than a round and the timeout of a dial.
const WARN_AFTER: Duration = Duration::from_secs(20);

/// Dials a swarm's address once, as [`SwarmHandle::try_address`] does.
#[async_trait]
pub(crate) trait Dialer: Send + Sync {
    async fn try_address(&self, address: SocketAddr);
}

#[async_trait]
impl Dialer for SwarmHandle {
    async fn try_address(&self, address: SocketAddr) {
        Self::try_address(self, address).await;
    }
}

pub(crate) struct PeerSearch {
    pub(crate) swarm: Box<dyn Dialer>,
    /// This node's number, and the port of its swarm. Other nodes use the same port.
    pub(crate) own: SocketAddrV4,
    /// The kinds of addresses that this node has.
    pub(crate) families: Families,
    /// The store's directory.
    pub(crate) store: PathBuf,
    /// The sightings of other DHCP servers.
    pub(crate) other_servers: DhcpSteps,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) connected: Reader<usize>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) has_known_peers: Writer<bool>,
}

impl Task for PeerSearch {
    const NAME: &'static str = "peer-search";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let known = Writer::default();
        known.set(KnownPeers::read(&self.store).unwrap_or_else(|error| {
            tracing::warn!("{error:#}; if this node finds no peer, name one with --peer");
            KnownPeers::default()
        }));
        // An empty list counts too: `restore` writes one, because the fabric may have machines.
        self.has_known_peers.set(KnownPeers::exist_in(&self.store));
        let reader = known.reader();
        tokio::join!(self.remember(&known), self.search(&reader), self.warn_if_alone(), self.dial_servers());
        Ok(())
    }
}

impl PeerSearch {
    /// Keeps the file up to date. Never returns.
    async fn remember(&self, known: &Writer<KnownPeers>) {
        let mut members = self.members.clone();
        let mut pause = WRITE_PAUSES.0;
        loop {
            if let Some(next) = known.get().updated(self.live()) {
                known.set(next.clone());
                self.has_known_peers.set(true);
                let store = self.store.clone();
                if let Ok(Err(error)) = tokio::task::spawn_blocking(move || next.write(&store)).await {
                    tracing::warn!("{error:#}; the next `bootfabric up` may need --peer");
                }
                pause = (pause * 2).min(WRITE_PAUSES.1);
            }
            sleep(pause).await;
            members.changed().await;
        }
    }

    /// Dials whenever the node is alone. Never returns.
    async fn search(&self, known: &Reader<KnownPeers>) {
        loop {
            let earlier = known.get();
            tokio::select! {
                biased;
                () = self.connected.until(|peers| *peers > 0) => {}
                () = self.dial_in_rounds(&earlier) => {}
            }
            // The first peer may be as cut off as this node was: a machine that has just booted from it.
            sleep(SETTLE).await;
            let live = self.live();
            self.dial(earlier.addresses().iter().copied().filter(|at| !live.contains(at)).collect()).await;
            tokio::select! {
                () = self.connected.until(|peers| *peers == 0) => {}
                () = self.dial_other_subnets(&earlier) => {}
            }
        }
    }

    /// Warns if the node finds none of its earlier peers after its start. Peers that leave later may just be rebooting.
    async fn warn_if_alone(&self) {
        let found = self.connected.until(|peers| *peers > 0);
        if self.has_known_peers.get() && timeout(WARN_AFTER, found).await.is_err() {
            tracing::warn!(
                "this node has not found its earlier peers: if machines are running, check the link, or name one with --peer"
            );
        }
    }

    /// Dials the remembered addresses of subnets without a live member. Never returns.
    /// After a power failure each rack may start before the router does, and then no member knows of the other racks.
    async fn dial_other_subnets(&self, known: &KnownPeers) {
        let mut members = self.members.clone();
        let mut pause = ROUND_PAUSES.0;
        let mut next = 0;
        loop {
            let settings = self.settings.known().await;
            let subnet_of = |at: &SocketAddrV4| Some(settings.configuration.subnet_of(*at.ip())?.network);
            let live: BTreeSet<_> = self.live().iter().chain([&self.own]).filter_map(subnet_of).collect();
            let lost = known
                .addresses()
                .iter()
                .filter(|at| subnet_of(at).is_some_and(|subnet| !live.contains(&subnet)));
            let lost: Vec<_> = lost.copied().collect();
            if lost.is_empty() {
                members.changed().await;
            } else {
                let round =
                    lost.iter().cycle().skip(next % lost.len()).take(OTHER_SUBNETS_PER_ROUND.min(lost.len()));
                self.dial(round.copied().collect()).await;
            }
            sleep(pause).await;
            pause = (pause * 2).min(ROUND_PAUSES.1);
            next += OTHER_SUBNETS_PER_ROUND;
        }
    }

    async fn dial_in_rounds(&self, known: &KnownPeers) {
        let mut pause = ROUND_PAUSES.0;
        let mut next = 0;
        loop {
            let mut fixed = self.fixed();
            fixed.retain(|at| !known.addresses().contains(at));
            if next >= fixed.len() {
                next = 0;
            }
            let fixed = fixed.into_iter().skip(next).take(FIXED_PER_ROUND);
            self.dial(known.addresses().iter().copied().chain(fixed).collect()).await;
            sleep(pause).await;
            pause = (pause * 2).min(ROUND_PAUSES.1);
            next += FIXED_PER_ROUND;
        }
    }

    /// Dials the DHCP servers that the node reports while it is alone: they may be nodes of its own fabric. Never returns.
    async fn dial_servers(&self) {
        loop {
            if let Some(server) = self.other_servers.next().await.address
                && self.connected.get() == 0
            {
                self.dial(vec![SocketAddrV4::new(server, self.own.port())]).await;
            }
        }
    }

    async fn dial(&self, addresses: Vec<SocketAddrV4>) {
        for at in addresses.into_iter().filter(|at| *at != self.own) {
            let settings = self.settings.get();
            let theirs =
                settings.map_or(self.families, |settings| settings.configuration.families_at(*at.ip()));
            for address in reachable(self.families, theirs, *at.ip()) {
                self.swarm.try_address((address, at.port()).into()).await;
                sleep(DIAL_PACE).await;
            }
        }
    }

    fn live(&self) -> BTreeSet<SocketAddrV4> {
        self.members.get().iter().filter_map(|member| address_of(&member.info)).collect()
    }

    /// Returns the fixed addresses of the configuration, with the swarm's port.
    fn fixed(&self) -> Vec<SocketAddrV4> {
        let Some(settings) = self.settings.get() else { return Vec::new() };
        let addresses =
            settings.configuration.names().flat_map(|name| settings.configuration.addresses_of(name));
        spread(addresses.map(|address| SocketAddrV4::new(*address, self.own.port())))
    }
}

/// Returns the addresses of the node with this `number` that a node with the families `own` can dial.
///
/// If both have both families, that includes IPv6: the fabric may have dropped IPv4 while this node was away.
fn reachable(own: Families, theirs: Families, number: Ipv4Addr) -> Vec<IpAddr> {
    let mut addresses = theirs.addresses(number);
    addresses.retain(|address| if address.is_ipv4() { own.has_ipv4() } else { own.prefix().is_some() });
    addresses
}

#[cfg(test)]
mod tests {
    use model::event::Events;
    use pxe::dhcp::lease::Holder;
    use pxe::dhcp::{BootEvent, Stage};

    use super::*;
    use crate::serve::step::Step;
    use crate::serve::steps::Steps;
    use crate::tables::memory::{MemoryNode, MemorySwarm, becomes, stays};
    use crate::transfer::copies::tests::node;

    /// Records the addresses, and dials none.
    #[async_trait]
    impl Dialer for Writer<Vec<SocketAddr>> {
        async fn try_address(&self, address: SocketAddr) {
            self.update(|dialled| dialled.push(address));
        }
    }

    fn swarm_of(number: u8) -> SocketAddrV4 {
        SocketAddrV4::new(Ipv4Addr::new(10, 77, 0, number), 7744)
    }

    /// Starts a node that searches. Returns it, and the addresses that it dials.
    fn start(
        swarm: &MemorySwarm,
        store: &std::path::Path,
        steps: &Steps,
    ) -> (MemoryNode, Reader<Vec<SocketAddr>>) {
        let mut node = swarm.join(node(1, 0));
        let dialer = Writer::<Vec<SocketAddr>>::default();
        let dialled = dialer.reader();
        node.spawn(PeerSearch {
            swarm: Box::new(dialer),
            own: swarm_of(1),
            families: Families::Ipv4,
            store: store.to_owned(),
            other_servers: steps.subscribe(&[Stage::OtherServer]),
            members: node.members.clone(),
            connected: node.connected.clone(),
            settings: Writer::default().reader(),
            has_known_peers: Writer::default(),
        });
        (node, dialled)
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_dials_its_earlier_peers_ever_more_seldom_until_it_has_one() {
        let store = tempfile::tempdir().unwrap();
        KnownPeers::default().updated([swarm_of(2)]).unwrap().write(store.path()).unwrap();
        let swarm = MemorySwarm::new();
        let (_node, dialled) = start(&swarm, store.path(), &Steps::new(Events::new(), Writer::default()));
        // The rounds begin after 0, 2, 6, 14, 30, 60 and 90 seconds.
        assert!(stays(&dialled, 100, |dialled| dialled.len() <= 7).await);
        assert_eq!(dialled.get(), [SocketAddr::from(swarm_of(2)); 7]);

        let peer = swarm.join(fabric::swarm::MemberInfo { swarm_port: 7744, ..node(2, 0) });
        assert!(stays(&dialled, 3600, |dialled| dialled.len() == 7).await);
        drop(peer);
        assert!(becomes(&dialled, 1, |dialled| dialled.len() == 8).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_dials_another_dhcp_server_only_while_it_is_alone() {
        let store = tempfile::tempdir().unwrap();
        let swarm = MemorySwarm::new();
        let steps = Steps::new(Events::new(), Writer::default());
        let (_node, dialled) = start(&swarm, store.path(), &steps);
        let see_server = |number| {
            let server = *swarm_of(number).ip();
            let seen = BootEvent::new(Stage::OtherServer, Holder::Foreign(server));
            steps.send(Step::Dhcp(BootEvent { address: Some(server), ..seen }));
        };
        let expected = [SocketAddr::from(swarm_of(8))];
        see_server(8);
        assert!(becomes(&dialled, 1, |dialled| *dialled == expected).await);

        let _peer = swarm.join(node(2, 0));
        see_server(9);
        assert!(stays(&dialled, 60, |dialled| *dialled == expected).await);
    }

    #[test]
    fn a_node_dials_each_family_that_both_have() {
        let near = "fd12::/64".parse().unwrap();
        let far = "fd13::/64".parse().unwrap();
        for (own, theirs, expected) in [
            (Families::Ipv4, Families::Both(far), "172.20.0.9"),
            (Families::Both(near), Families::Both(far), "172.20.0.9 fd13::ac14:9"),
            (Families::Ipv6(near), Families::Both(far), "fd13::ac14:9"),
            (Families::Ipv6(near), Families::Ipv4, ""),
        ] {
            let found = reachable(own, theirs, Ipv4Addr::new(172, 20, 0, 9));
            assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
