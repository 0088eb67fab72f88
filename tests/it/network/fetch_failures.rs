//! Fetching under difficulties: blocked HTTP ports, peers that send bad chunks, kill -9. Real programs in namespaces.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use fabric::exchange::Route;
use fabric::store::{Store, StoreOptions};
use fabric::swarm::NodeKey;
use fabric::tls::TlsServer;
use model::event::Event;
use netlab::LinkShape;
use testkit::cluster::assets::RootKind;
use testkit::cluster::{Boot, Cluster, HostNode, STEP_DEADLINE, StartingNode, by_address, parse};
use testkit::operator::get;
use testkit::parts::run;
use testkit::this_program;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// Slow enough to change something during a fetch.
const SLOW_BIT: u64 = 24_000_000;
/// The port of the service for members.
const BULK: u16 = 7745;

fn cluster(name: &'static str) -> anyhow::Result<Option<Cluster>> {
    Cluster::in_test(Path::new(this_program()), name, RootKind::Busybox, Boot::Bios)
}

/// Creates an operator's directory of the same fabric without an image in its store.
pub(crate) fn empty_home(cluster: &Cluster, name: &str) -> anyhow::Result<PathBuf> {
    let home = cluster.make_home(name)?;
    let store = home.join("store");
    for directory in ["blobs", "indexes"] {
        for entry in std::fs::read_dir(store.join(directory))? {
            std::fs::remove_file(entry?.path())?;
        }
    }
    std::fs::remove_file(store.join("heads/release"))?;
    Ok(home)
}

/// Starts a node that must fetch the image from `from`.
fn fetcher(cluster: &Cluster, name: &str, from: &[Ipv4Addr]) -> anyhow::Result<StartingNode> {
    let home = empty_home(cluster, name)?;
    let peers: Vec<String> = from.iter().map(ToString::to_string).collect();
    let more: Vec<&str> = peers.iter().flat_map(|peer| ["--peer", peer]).collect();
    cluster.spawn_host(name, home, &more)
}

/// Blocks the port on which `node` serves chunks, with a verdict of nftables: `drop` or `reject with tcp reset`.
fn block_http(node: &HostNode, verdict: &str) {
    let rules = format!(
        "add table inet planes; add chain inet planes in {{ type filter hook input priority 0; }}; \
         add rule inet planes in tcp dport {BULK} {verdict}"
    );
    run(node.host.command("nft").arg(rules));
}

fn wait_for_route(node: &StartingNode, wanted: &str) -> anyhow::Result<()> {
    let is = |event: &netlab::Event| event.is("peer-route") && event.text("route") == Some(wanted);
    node.host.events().wait_for(&format!("the route {wanted}"), STEP_DEADLINE, is)?;
    Ok(())
}

/// Waits until `node` has a part of a blob.
fn wait_for_a_part(node: &StartingNode) -> anyhow::Result<()> {
    let is = |event: &netlab::Event| {
        event.is("progress")
            && event.number("bytes").is_some_and(|bytes| bytes > 1_000_000)
            && event.number("bytes") < event.number("total").map(|total| total * 3 / 4)
    };
    node.host.events().wait_for("a part of a blob", STEP_DEADLINE, is)?;
    Ok(())
}

/// Waits until the root, which comes last, is complete. Returns the role, size and sources of each blob.
fn wait_for_the_image(node: &StartingNode) -> anyhow::Result<Vec<(String, u64, Vec<model::event::Source>)>> {
    let root = |event: &netlab::Event| event.is("blob-complete") && event.text("role") == Some("root");
    node.host.events().wait_for("the root", STEP_DEADLINE, root)?;
    let mut blobs = Vec::new();
    for event in node.host.events().all().iter().filter(|event| event.is("blob-complete")) {
        if let Event::BlobComplete { role, bytes, sources, .. } = parse(event)? {
            blobs.push((role, bytes, sources));
        }
    }
    Ok(blobs)
}

/// Checks that all blobs of `node` came from `address`.
fn came_from(node: &StartingNode, address: Ipv4Addr) -> anyhow::Result<()> {
    for (role, bytes, sources) in wait_for_the_image(node)? {
        let given = by_address(&sources).get(&address).copied().unwrap_or(0);
        ensure!(given == bytes, "{role}: {given} of {bytes} bytes came from {address}");
    }
    Ok(())
}

fn blocked_from_the_start(name: &'static str, verdict: &str) -> anyhow::Result<()> {
    let Some(cluster) = cluster(name)? else { return Ok(()) };
    let one = cluster.start_host("one", cluster.make_home("one")?, &[])?;
    block_http(&one, verdict);
    let two = fetcher(&cluster, "two", &[one.node.address])?;
    wait_for_route(&two, "swarm")?;
    came_from(&two, one.node.address)?;
    let status = two.status()?;
    ensure!(status.peers.iter().all(|peer| peer.route == Some(Route::Swarm)), "{:?}", status.peers);
    ensure!(status.blobs.iter().all(|blob| blob.held == blob.size), "{:?}", status.blobs);
    Ok(())
}

#[test]
fn a_peer_whose_http_port_drops_packets_is_reached_over_the_swarm() -> anyhow::Result<()> {
    blocked_from_the_start("dropped", "drop")
}

#[test]
fn a_peer_whose_http_port_refuses_connections_is_reached_over_the_swarm() -> anyhow::Result<()> {
    blocked_from_the_start("rejected", "reject with tcp reset")
}

#[test]
fn requests_leave_http_while_the_port_is_blocked_and_return_later() -> anyhow::Result<()> {
    let Some(cluster) = cluster("detour")? else { return Ok(()) };
    let one = cluster.start_host("one", cluster.make_home("one")?, &[])?;
    one.host.port().shape(LinkShape::rate(SLOW_BIT))?;
    let two = fetcher(&cluster, "two", &[one.node.address])?;
    wait_for_a_part(&two)?;
    block_http(&one, "drop");
    wait_for_route(&two, "swarm")?;
    run(one.host.command("nft").arg("delete table inet planes"));
    wait_for_route(&two, "http")?;
    one.host.port().unshape()?;
    came_from(&two, one.node.address)?;
    ensure!(two.status()?.peers.iter().all(|peer| peer.route == Some(Route::Http)));
    Ok(())
}

#[test]
fn a_killed_node_fetches_only_missing_chunks() -> anyhow::Result<()> {
    let Some(cluster) = cluster("resumed")? else { return Ok(()) };
    let one = cluster.start_host("one", cluster.make_home("one")?, &[])?;
    one.host.port().shape(LinkShape::rate(SLOW_BIT))?;
    let mut two = fetcher(&cluster, "two", &[one.node.address])?;
    wait_for_a_part(&two)?;
    two.process.kill()?;
    one.host.port().unshape()?;
    let total: u64 = one.status()?.blobs.iter().map(|blob| blob.size).sum();
    let kept = Store::open(&two.home.join("store"), StoreOptions::default())?.blobs();
    let held: u64 = kept.iter().map(|blob| blob.held_bytes).sum();
    ensure!(held >= 1_000_000 && held < total, "{held} of {total} bytes were stored");
    let peer = one.node.address.to_string();
    two.restart(&["--peer", &peer])?;
    let mut blobs = wait_for_the_image(&two)?;
    // A small blob may have been complete before the kill.
    blobs.retain(|(_, size, _)| !kept.iter().any(|blob| blob.held_bytes == *size));
    let fetched: u64 = blobs.iter().flat_map(|(.., sources)| sources).map(|source| source.bytes).sum();
    ensure!(fetched <= total - held, "{fetched} bytes were fetched, {} were missing", total - held);
    let status = two.status()?;
    ensure!(status.blobs.iter().all(|blob| blob.held == blob.size), "{:?}", status.blobs);
    let fetched: u64 = status.peers.iter().map(|peer| peer.fetched).sum();
    ensure!(fetched <= total - held, "the status reports {fetched} fetched bytes");
    // Kernels are paced by this counter, so it must include the chunks that members get.
    let metrics = String::from_utf8(get(&one.host, one.node.address, "/metrics")?.1)?;
    let sent = metrics.lines().find_map(|line| line.strip_prefix("bootfabric_http_sent_bytes_total "));
    ensure!(sent.context("no counter")?.parse::<f64>()? > 1e6, "{metrics}");
    Ok(())
}

/// The port of the service that answers for the liar. A real node with a damaged store would repair it.
const LIARS_PORT: u16 = 8080;

/// Answers each request for a range with zeros.
async fn send_zeros(tls: Arc<TlsServer>, stream: TcpStream) -> anyhow::Result<()> {
    let (reader, mut writer) = tokio::io::split(tls.accept(stream).await?);
    let mut lines = BufReader::new(reader).lines();
    while let Some(line) = lines.next_line().await? {
        let Some(range) = line.strip_prefix("Range: bytes=") else { continue };
        let (first, last) = range.split_once('-').context("no range")?;
        let length = last.parse::<usize>()? + 1 - first.parse::<usize>()?;
        let fields = format!("Content-Length: {length}\r\nContent-Range: bytes {range}/*\r\n");
        writer.write_all(format!("HTTP/1.1 206 Partial Content\r\n{fields}\r\n").as_bytes()).await?;
        writer.write_all(&vec![0; length]).await?;
        writer.flush().await?;
    }
    Ok(())
}

#[test]
fn a_peer_that_sends_bad_chunks_is_disconnected_and_listed_with_proof() -> anyhow::Result<()> {
    let Some(cluster) = cluster("liar")? else { return Ok(()) };
    let one = cluster.start_host("one", cluster.make_home("one")?, &[])?;
    let peer = one.node.address.to_string();
    let mut liar = cluster.spawn_host("liar", cluster.make_home("liar")?, &["--peer", &peer])?;
    let event = liar.host.events().wait_for_name("node-started", STEP_DEADLINE)?;
    let Event::NodeStarted { node: liars_key, address, .. } = parse(&event)? else {
        anyhow::bail!("{event}")
    };
    let listener = liar.host.run_in(|| std::net::TcpListener::bind((address, LIARS_PORT)))??;
    listener.set_nonblocking(true)?;
    let tls = Arc::new(TlsServer::new(&NodeKey::load_or_create(&liar.state.join("node.key"))?)?);
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.spawn(async move {
        let listener = TcpListener::from_std(listener).unwrap();
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(send_zeros(Arc::clone(&tls), stream));
        }
    });
    let redirect = format!(
        "add table ip lies; add chain ip lies in {{ type nat hook prerouting priority -100; }}; \
         add rule ip lies in tcp dport {BULK} redirect to :{LIARS_PORT}"
    );
    run(liar.host.command("nft").arg(redirect));
    // The honest node is slow, so that the peer with bad chunks gets many requests.
    one.host.port().shape(LinkShape::rate(SLOW_BIT))?;
    let two = fetcher(&cluster, "two", &[address, one.node.address])?;
    let event = two.host.events().wait_for_name("bad-chunk", STEP_DEADLINE)?;
    let Event::BadChunk { node, expected, got, .. } = parse(&event)? else { anyhow::bail!("{event}") };
    ensure!(node == liars_key && expected != got && expected.len() == 64, "{event}");
    one.host.port().unshape()?;
    wait_for_the_image(&two)?;
    let is_liar = |event: &netlab::Event| event.text("node") == Some(&liars_key);
    two.host.events().wait_for("the end of the connection", STEP_DEADLINE, |event| {
        event.is("peer-down") && is_liar(event)
    })?;
    // It restarts with the same key and connects to the other node, but not to this one.
    let later = two.host.events().from_now();
    let at_one = one.host.events().from_now();
    liar.process.kill()?;
    liar.restart(&["--peer", &peer, "--peer", &two.status()?.address.context("no address")?.to_string()])?;
    at_one.wait_for("the liar to connect", STEP_DEADLINE, |event| event.is("peer-up") && is_liar(event))?;
    ensure!(!later.all().iter().any(|event| event.is("peer-up") && is_liar(event)), "a banned peer is back");
    let bans = two.status()?.bans;
    let [ban] = bans.as_slice() else { anyhow::bail!("{bans:?}") };
    ensure!(ban.node.to_string() == liars_key, "{ban:?}");
    let proof = ban.proof.context("the ban has no proof")?;
    ensure!((proof.expected.to_string(), proof.got.to_string()) == (expected, got), "{ban:?}");
    Ok(())
}
