//! Several nodes on one switch, each a real program in a namespace of its own; clients from Debian's packages.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use netlab::pcap::DhcpKind;
use testkit::cluster::assets::RootKind;
use testkit::cluster::{Boot, Cluster, HostNode, STEP_DEADLINE};
use testkit::link::{CLIENTS, Farm, Link, POOL, udhcpc};
use testkit::{eventually, this_program};

/// Longer than any standby waits before it answers.
const SILENCE: Duration = Duration::from_secs(2);

fn cluster(name: &'static str) -> anyhow::Result<Option<Cluster>> {
    Cluster::in_test(Path::new(this_program()), name, RootKind::Busybox, Boot::Bios)
}

fn two_nodes(cluster: &Cluster) -> anyhow::Result<(HostNode, HostNode)> {
    let one = cluster.start_host("one", cluster.make_home("one")?, &[])?;
    let peer = one.node.address.to_string();
    let two = cluster.start_host("two", cluster.make_home("two")?, &["--peer", &peer])?;
    eventually("both nodes see each other", STEP_DEADLINE, || {
        let sees = |node: &HostNode| {
            node.status().is_ok_and(|status| status.peers.iter().any(|peer| peer.serves_boot))
        };
        (sees(&one) && sees(&two)).then_some(())
    })
    .with_context(|| format!("{:?}\n{:?}", one.status(), two.status()))?;
    Ok((one, two))
}

#[test]
fn d7_two_nodes_answer_a_discover_once() -> anyhow::Result<()> {
    let Some(cluster) = cluster("once")? else { return Ok(()) };
    let (one, two) = two_nodes(&cluster)?;
    assert_ne!(one.node.address, two.node.address);
    // Enough clients for each node to be the responder of some.
    for number in 0..6 {
        let client = cluster.lab().host(&format!("client{number}"), cluster.switch())?;
        udhcpc(&client)?;
        let count = |kind| -> anyhow::Result<usize> {
            let trace = cluster.capture().trace()?;
            Ok(trace.dhcp_of(client.mac()).filter(|message| message.kind == kind).count())
        };
        assert_eq!((count(DhcpKind::Offer)?, count(DhcpKind::Ack)?), (count(DhcpKind::Discover)?, 1));
    }
    // No standby answers late.
    let offers = || {
        cluster.capture().trace().map(|trace| trace.dhcp.iter().filter(|m| m.kind == DhcpKind::Offer).count())
    };
    let before = offers()?;
    let late = eventually("a late offer", SILENCE, || offers().ok().filter(|now| *now != before));
    assert!(late.is_err(), "a standby answered late");
    Ok(())
}

#[test]
fn a_standby_answers_the_clients_of_a_dead_node() -> anyhow::Result<()> {
    let Some(cluster) = cluster("standby")? else { return Ok(()) };
    let (one, two) = two_nodes(&cluster)?;
    one.process.kill()?;
    one.host.delete()?;
    for number in 0..4 {
        let client = cluster.lab().host(&format!("client{number}"), cluster.switch())?;
        udhcpc(&client)?;
        let trace = cluster.capture().trace()?;
        let servers: Vec<_> = trace.dhcp_of(client.mac()).filter_map(|message| message.server_id()).collect();
        assert!(servers.iter().all(|server| *server == two.node.address), "{servers:?}");
    }
    Ok(())
}

#[test]
fn events_ends_when_its_reader_is_gone() -> anyhow::Result<()> {
    let Some(link) = Link::new("piped")? else { return Ok(()) };
    let node = link.start("node", 1, &link.make_home("home", POOL)?, &[])?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    let mut pipeline = node.host.command("sh");
    pipeline.args(["-c", r#""$0" events --state "$1" | head -n 1"#, this_program()]);
    let pipeline = node.host.spawn("events", pipeline.arg(link.lab.directory().join("node.own/state")))?;
    for client in 1..=100 {
        farm.lease(&[client].into())?;
        if let Ok(status) = pipeline.wait(Duration::from_millis(200)) {
            ensure!(
                status.success() && pipeline.log_tail().contains(r#""event":"#),
                "{}",
                pipeline.describe()
            );
            return Ok(());
        }
    }
    anyhow::bail!("`events` is still running")
}

#[test]
fn a_damaged_store_is_an_error_at_the_start() -> anyhow::Result<()> {
    let Some(cluster) = cluster("rotten")? else { return Ok(()) };
    let home = cluster.make_home("origin")?;
    for blob in std::fs::read_dir(home.join("store/blobs"))? {
        lab::damage(&blob?.path())?;
    }
    let up = cluster.spawn_host("origin", home, &[])?.process;
    assert_eq!(up.wait(STEP_DEADLINE)?.code(), Some(1));
    let text = std::fs::read_to_string(up.log_path())?;
    assert!(text.contains("damaged") && text.contains("--peer"), "{text}");
    Ok(())
}
