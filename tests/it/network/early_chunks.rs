//! Real agents in namespaces learn from an earlier machine what a boot reads, and fetch that first.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use fabric::store::{Store, StoreOptions};
use machine::lazy_root::{LazyFiles, LazyMode};
use model::event::{Event, Record};
use model::node_options::NodeConfig;
use netlab::{Host, LinkShape, Process};
use operator::home::Home;

use testkit::cluster::assets::RootKind;
use testkit::cluster::{Boot, Cluster, HostNode, STEP_DEADLINE};
use testkit::operator::Operator;
use testkit::{eventually, this_program};

/// Bits per second that the origin sends. The root takes half a minute.
const RATE: u64 = 25_000_000;

/// Adds a machine whose reader has noted the chunks `reads`. Returns the options of its node.
fn add_machine(
    cluster: &Cluster,
    origin: &HostNode,
    number: u8,
    reads: &[u32],
) -> anyhow::Result<(Host, NodeConfig)> {
    let name = format!("agent{number}");
    let address = format!("10.77.0.{number}/22");
    let host = cluster.lab().host_at(&name, address.parse()?, cluster.switch())?;
    let state = cluster.lab().directory().join(format!("{name}.state"));
    let files = LazyFiles::of(&state);
    files.create(LazyMode::IfFaster)?;
    fs::write(files.reads_file(), reads.iter().flat_map(|chunk| chunk.to_le_bytes()).collect::<Vec<_>>())?;
    let trust_root = Home::at(Some(&origin.home))?.trust_root()?;
    let config = NodeConfig {
        address: Some(address.parse()?),
        first_peers: vec![origin.node.address],
        release: Some(origin.status()?.release.context("no release")?.id),
        http_port: Some(80),
        swarm_port: Some(7744),
        store: state.join("store"),
        state,
        configures: false,
        ..NodeConfig::booted(&name, host.interface(), host.mac().to_string(), trust_root)
    };
    Ok((host, config))
}

/// Waits until the root may be mounted. Returns the part of it that has arrived, in percent.
fn wait_until_readable(agent: &Process) -> anyhow::Result<u64> {
    let ends_wait = |line: &str| match serde_json::from_str::<Record>(line).ok()?.event {
        Event::RootReadable { bytes, held, .. } => Some(Some(held * 100 / bytes)),
        Event::BlobComplete { role, .. } if role == "root" => Some(None),
        _ => None,
    };
    let percent = eventually("a readable root", STEP_DEADLINE, || {
        fs::read_to_string(agent.log_path()).ok()?.lines().find_map(ends_wait)
    });
    percent.with_context(|| agent.describe())?.context("it has waited for the whole root")
}

#[test]
fn a_crowd_can_mount_its_root_with_what_an_earlier_machine_has_read() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "early", RootKind::Debian, Boot::Bios)? else {
        return Ok(());
    };
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &[])?;
    let root = origin.status()?.blobs.into_iter().find(|blob| blob.role == "root").context("no root")?;
    let root_in = |directory: &Path| {
        let store = Store::open_reader(&directory.join("store"), StoreOptions::default())?;
        store.blob(&fabric::id::BlobId(root.blob)).context("the store has no root")
    };
    let reads: Vec<u32> =
        (0..root_in(&origin.home)?.index().count()).filter(|chunk| chunk % 100 < 8).collect();

    let operator = Operator::new(program, cluster.lab().directory().to_owned())?;
    std::os::unix::fs::symlink(&origin.home, operator.path("home"))?;
    let (host, config) = add_machine(&cluster, &origin, 2, &reads)?;
    let earlier = operator.start_agent(program, &host, &config)?;
    let published = LazyFiles::of(&config.state).reads_file();
    eventually("the boot set", STEP_DEADLINE, || (!published.exists()).then_some(()))?;
    earlier.terminate()?;
    earlier.wait(STEP_DEADLINE)?;

    origin.host.port().shape(LinkShape::rate(RATE))?;
    let mut crowd = Vec::new();
    for number in 3..7 {
        let (host, config) = add_machine(&cluster, &origin, number, &[])?;
        let state = config.state.clone();
        crowd.push((operator.start_first_stage(program, &host, config)?, state));
    }
    for (agent, state) in &crowd {
        let percent = wait_until_readable(agent)?;
        let have = root_in(state)?.have();
        ensure!(reads.iter().all(|chunk| have.has(*chunk)), "it lacks a part of the boot set");
        // In any other order, the last of these chunks comes near the end.
        ensure!(percent < 60, "{percent} % of the root came first");
        let holders = LazyFiles::of(state).holders();
        ensure!(holders.first().is_some_and(|holder| holder.address.ip() == origin.node.address));
    }
    Ok(())
}
