//! Attacks on real nodes by members that have no operator key.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::Bytes;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::store::{Store, StoreOptions};
use fabric::swarm::{
    FabricTag, MAX_RECORDS, MAX_VALUE, MemberInfo, NewRecord, NodeKey, ObjectSource, Swarm, SwarmConfig,
    SwarmHandle,
};
use netlab::{Cidr, Host};
use operator::home::Home;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::{Boot, Cluster, HostNode, STEP_DEADLINE};
use testkit::operator::get;
use testkit::{eventually, this_program};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

/// Port of the swarm.
const SWARM: u16 = 7744;
/// Identities of each rogue.
const IDENTITIES: usize = 2;
/// Records that each identity sends: together more than a node's table holds.
const JUNK: usize = MAX_RECORDS / 3;
/// Records that it sends at once.
const BATCH: usize = 320;
/// Memory that a node may need for tables full of junk.
const MOST_MORE_MIB: u64 = 100;

/// A machine with several identities, which take part in the swarm but serve nothing.
struct Rogue {
    runtime: Runtime,
    swarms: Vec<SwarmHandle>,
}

struct EmptySource;

impl ObjectSource for EmptySource {
    fn object(&self, _: &ObjectId) -> Option<Bytes> {
        None
    }
}

impl Rogue {
    /// Starts one that spreads `heads`.
    fn start(
        host: &Host,
        keys: Vec<NodeKey>,
        fabric: FabricTag,
        heads: &Heads,
        peers: &[SocketAddr],
    ) -> anyhow::Result<Self> {
        host.run_in(|| {
            // Its threads are started here and so belong to the namespace.
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            let mut swarms = Vec::new();
            for (number, key) in keys.into_iter().enumerate() {
                let claims = MemberInfo {
                    boots: true,
                    http_port: 80,
                    spare_mib: 1 << 20,
                    ..MemberInfo::new(format!("{}-{number}", host.name()), Ipv4Addr::UNSPECIFIED)
                };
                let config = SwarmConfig {
                    key,
                    fabric,
                    heads: heads.clone(),
                    listen: vec![(Ipv4Addr::UNSPECIFIED, SWARM + number as u16).into()],
                    first_peers: peers.to_vec(),
                    mdns: false,
                    me: claims,
                    objects: Arc::new(EmptySource),
                    shutdown: CancellationToken::new(),
                };
                let (swarm, mut events) = runtime.block_on(Swarm::start_private(config, 0))?;
                runtime.spawn(async move { while events.recv().await.is_some() {} });
                swarms.push(swarm);
            }
            Ok(Self { runtime, swarms })
        })?
    }

    /// Sends junk records until it has sent [`JUNK`].
    fn flood(&self) {
        let flood = |swarm: &SwarmHandle| {
            let swarm = swarm.clone();
            self.runtime.spawn(async move {
                for first in (0..JUNK).step_by(BATCH) {
                    let record = |number: usize| NewRecord {
                        topic: (number % 3) as u8,
                        key: number.to_be_bytes().to_vec(),
                        value: vec![7; MAX_VALUE],
                        lifetime: None,
                    };
                    // A node may ban it meanwhile.
                    let _ = swarm.put_records((first..first + BATCH).map(record).collect()).await;
                }
            })
        };
        let floods: Vec<_> = self.swarms.iter().map(flood).collect();
        for flood in floods {
            self.runtime.block_on(flood).unwrap();
        }
    }
}

/// Returns the image that a node hands out to machines.
fn handed_out(node: &HostNode) -> anyhow::Result<String> {
    let (status, script) = get(&node.host, node.node.address, "/boot.ipxe")?;
    ensure!(status == "200", "the status is {status}");
    let script = String::from_utf8(script)?;
    let title = script.lines().find_map(|line| line.strip_prefix("# bootfabric: ")).unwrap_or(&script);
    Ok(title.to_owned())
}

fn resident_mib(node: &HostNode) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.process.pid()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? / 1024)
}

#[test]
fn members_cannot_mislead_delay_or_exhaust_nodes() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "hostile", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let one = cluster.start_host("one", cluster.make_home("one")?, &[])?;
    let first = one.node.address.to_string();
    let two = cluster.start_host("two", cluster.make_home("two")?, &["--peer", &first])?;
    let peers = [&one, &two].map(|node| (node.node.address, SWARM).into());
    let fabric = FabricTag::of(Home::at(Some(&one.home))?.trust_root()?.as_bytes());
    let host = |name: &str, last: u8| {
        let address = Cidr::new_assert(Ipv4Addr::new(10, 77, 0, last).into(), 22);
        cluster.lab().host_at(name, address, cluster.switch())
    };

    let admitted = |name: &str| {
        let keys = Vec::from_iter(std::iter::repeat_with(NodeKey::generate).take(IDENTITIES));
        for (number, key) in keys.iter().enumerate() {
            one.operate(&[
                "member",
                "admit",
                &key.node_id().to_string(),
                "--name",
                &format!("{name}-{number}"),
            ])?;
        }
        anyhow::Ok(keys)
    };
    let rogues = [(host("left", 2)?, admitted("left")?), (host("right", 3)?, admitted("right")?)];
    // They replay the heads from before the operator releases version 2.
    let store = Store::open_reader(&one.home.join("store"), StoreOptions::default())?;
    let old = Heads::of(Home::at(Some(&one.home))?.trust_root()?, &store.signed_heads()?);
    let line = Assets::kernel_cmdline("lab.release=2");
    one.operate(&["image", "set", "busybox", "--cmdline", &line])?;
    one.operate(&["image", "release", "busybox@2"])?;

    let before = [resident_mib(&one)?, resident_mib(&two)?];
    let mut started = Vec::new();
    for (host, keys) in &rogues {
        started.push(Rogue::start(host, keys.clone(), fabric, &old, &peers)?);
    }
    started.iter().for_each(Rogue::flood);
    // A new node asks them first.
    let home = crate::network::fetch_failures::empty_home(&cluster, "three")?;
    let known = ["--peer", "10.77.0.2", "--peer", "10.77.0.3", "--peer", &first];
    let three = cluster.start_host("three", home, &known)?;
    for node in [&one, &two, &three] {
        eventually("version 2", STEP_DEADLINE, || {
            let title = handed_out(node)?;
            ensure!(title.starts_with("busybox 2 "), "{}: {title}", node.host.name());
            Ok(())
        })?;
    }
    for (node, before) in [&one, &two].into_iter().zip(before) {
        let now = resident_mib(node)?;
        println!("{}: {before} MiB before, {now} MiB with junk", node.host.name());
        ensure!(now <= before + MOST_MORE_MIB, "{} uses {now} MiB, {before} before", node.host.name());
    }
    Ok(())
}
