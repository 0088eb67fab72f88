//! Machines boot from machines that were themselves booted, step by step.
//!
//! [`relay`]: origin → A → B → C, each killed after it booted the next. [`two_seeders`] and [`dying_seeder`]: a machine
//! boots from two others. [`short_relay`] combines the first and the last of these in three boots.
//!
//! Each check that succeeds is reported as a [`Check`]; the first failure ends the scenario with an error. The tests count them.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use fabric::id::Hash;
use fabric::trust::Settings;
use netlab::{LinkShape, Mac, Port};
use pxe::dhcp::rank::rank;
use pxe::dhcp::{ClientKey, MemberId};

use super::assets::RootKind;
use super::{Cluster, HostNode, MachineNode, STEP_DEADLINE, Started, by_address, check_not_downloaded};
use crate::eventually;

/// The origin's link at first: slow enough that the root arrives after the boot blobs.
const ORIGIN_BIT: u64 = 80_000_000;
/// The origin's link while a second machine powers on, so that the root of the first is not complete by then.
const SLOW_ORIGIN_BIT: u64 = 8_000_000;
/// The links of two equal seeders. Without a limit, each sends as fast as this computer happens to emulate it.
const EQUAL_SEEDER_BIT: u64 = 20_000_000;
/// Least part of its root that a machine fetches from each of two equal seeders, per cent.
const LEAST_SHARE: u64 = 30;

/// A successful check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// What was checked.
    pub what: String,
    /// The figures.
    pub detail: String,
}

/// Receives the checks.
pub type Report<'a> = &'a mut dyn FnMut(Check);

fn check(report: Report<'_>, what: impl Into<String>, detail: impl Into<String>) {
    report(Check { what: what.into(), detail: detail.into() });
}

/// A machine that is alive after [`relay`].
pub struct Survivor {
    /// The machine.
    pub machine: MachineNode,
    /// The id and address of the machine's node.
    pub node: Started,
    /// Hash of its root.
    pub root_hash: String,
}

/// Checks that machines boot each other after the origin is gone.
///
/// The origin boots A; while A's root arrives, another machine gets its kernel from A; the origin is destroyed; A boots
/// B; A is killed; B boots C.
///
/// # Errors
/// The first check that fails.
pub fn relay(cluster: &Cluster, report: Report<'_>) -> anyhow::Result<(Survivor, Survivor)> {
    let (origin, a) = first_machine(cluster, report)?;
    destroy(&origin, report)?;
    let b = hop(cluster, "b", &a.node, &a.root_hash, report)?;
    a.machine.machine.kill()?;
    check(report, "A is killed", "");
    let c = hop(cluster, "c", &b.node, &a.root_hash, report)?;
    Ok((b, c))
}

/// As [`relay`], but the origin is destroyed while B downloads its root from the origin and from A.
///
/// # Errors
/// The first check that fails.
pub fn short_relay(cluster: &Cluster, report: Report<'_>) -> anyhow::Result<()> {
    let (origin, a) = first_machine(cluster, report)?;
    let staying = a.machine.machine.port();
    let (b, at) = begin_root(cluster, "b", [origin.host.port(), staying])?;
    // Like a machine that loses its power, the origin must not close its connections.
    origin.host.port().down()?;
    destroy(&origin, report)?;
    staying.unshape()?;
    ensure!(b.booted(cluster.root())? == a.root_hash, "B runs another root");
    check(
        report,
        "B booted although one of its two seeders died in the middle",
        format!("at {:.1} MB", megabytes(at)),
    );

    a.machine.machine.kill()?;
    check(report, "A is killed", "");
    hop(cluster, "c", &b.started()?, &a.root_hash, report).map(drop)
}

/// Starts the origin, and boots A from it.
fn first_machine(cluster: &Cluster, report: Report<'_>) -> anyhow::Result<(HostNode, Survivor)> {
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &[])?;
    origin.host.port().shape(LinkShape::rate(ORIGIN_BIT))?;
    check(report, "the origin chose its address", origin.node.address.to_string());

    let machine = cluster.power_on("a", None)?;
    let node = serve_while_fetching(cluster, &origin, &machine, report)?;
    let root_hash = machine.booted(cluster.root())?;
    check(report, "A runs its own init, and the hash of its root is correct", root_hash.clone());
    Ok((origin, Survivor { machine, node, root_hash }))
}

fn destroy(origin: &HostNode, report: Report<'_>) -> anyhow::Result<()> {
    origin.process.kill()?;
    origin.host.delete()?;
    ensure!(!origin.host.namespace().exists(), "the origin's namespace is still there");
    check(report, "the origin is killed and its namespace deleted", "");
    Ok(())
}

/// Whether the root of `machine` is complete.
fn has_root(machine: &MachineNode) -> bool {
    machine.events().all().iter().any(|event| event.is("blob-complete") && event.text("role") == Some("root"))
}

/// Boots a machine while `from` is the only node.
fn hop(
    cluster: &Cluster,
    name: &str,
    from: &Started,
    hash: &str,
    report: Report<'_>,
) -> anyhow::Result<Survivor> {
    let machine = cluster.power_on(name, None)?;
    let node = machine.started()?;
    let sources = by_address(&machine.complete("root")?);
    ensure!(sources.keys().all(|address| *address == from.address), "{name} took its root from {sources:?}");
    let root_hash = machine.booted(cluster.root())?;
    ensure!(root_hash == hash, "{name} runs another root: {root_hash}");
    let bytes = crossed(cluster, from.address, node.address)?;
    check(
        report,
        format!("{} booted entirely from {}", name.to_uppercase(), from.address),
        format!("{:.1} MB over TCP, same root hash", megabytes(bytes)),
    );
    Ok(Survivor { machine, node, root_hash })
}

/// Waits until A has the boot blobs, slows its root down, and powers on a machine that must get its kernel from A.
fn serve_while_fetching(
    cluster: &Cluster,
    origin: &HostNode,
    a: &MachineNode,
    report: Report<'_>,
) -> anyhow::Result<Started> {
    let a_node = a.started()?;
    a.wait_for("boot-blobs-held")?;
    check_not_downloaded(a.events(), &["first-stage"])?;
    origin.host.port().shape(LinkShape::rate(SLOW_ORIGIN_BIT))?;
    // On a busy machine A may be so slow that its standby, the origin, answers. That is right but not tested here.
    nft(origin, SILENCE_DHCP)?;
    let mac = mac_answered_by(&a_node, &[&origin.node, &a_node])?;
    let early = cluster.power_on("early", Some(mac))?;
    let served = |event: &netlab::Event| {
        event.is("file-served")
            && event.text("name").is_some_and(|name| name.ends_with("/kernel"))
            && event.text("status") == Some("200")
    };
    let event = a.events().wait_for("A served a kernel", STEP_DEADLINE, served)?;
    let bytes = event.number("bytes").context("no byte count")?;
    ensure!(!has_root(a), "A's root was complete before the early machine had its kernel");
    let client: Ipv4Addr =
        event.text("client").and_then(|text| text.split(':').next()?.parse().ok()).context("no client")?;
    let crossed = eventually("the kernel in the capture", STEP_DEADLINE, || {
        crossed(cluster, a_node.address, client).ok().filter(|crossed| *crossed >= bytes)
    })?;
    early.machine.kill()?;
    nft(origin, "delete table inet lab")?;
    origin.host.port().unshape()?;
    check(
        report,
        "A served a kernel while its own root was arriving",
        format!("{:.1} MB from {} to {client}", megabytes(crossed), a_node.address),
    );
    Ok(a_node)
}

/// Rules that drop all DHCP answers of a node.
const SILENCE_DHCP: &str = "add table inet lab; add chain inet lab out { type filter hook output priority 0; }; \
                            add rule inet lab out udp sport 67 drop";

/// Changes the firewall of `node`.
fn nft(node: &HostNode, commands: &str) -> anyhow::Result<()> {
    let output = node.host.command("nft").arg(commands).output().context("cannot run nft")?;
    ensure!(output.status.success(), "nft failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// Boots a machine from two seeders, and checks that it fetches a part of its root from each.
///
/// # Errors
/// If it does not boot, or fetches too little from one of them.
pub fn two_seeders(
    cluster: &Cluster,
    one: &Survivor,
    other: &Survivor,
    report: Report<'_>,
) -> anyhow::Result<()> {
    for seeder in [one, other] {
        seeder.machine.machine.port().shape(LinkShape::rate(EQUAL_SEEDER_BIT))?;
    }
    let d = cluster.power_on("d", None)?;
    let sources = by_address(&d.complete("root")?);
    for seeder in [one, other] {
        seeder.machine.machine.port().unshape()?;
    }
    let total: u64 = sources.values().sum();
    let share = |node: &Started| sources.get(&node.address).copied().unwrap_or(0) * 100 / total.max(1);
    let shares = (share(&one.node), share(&other.node));
    ensure!(
        shares.0 >= LEAST_SHARE && shares.1 >= LEAST_SHARE,
        "D fetched {} % and {} %",
        shares.0,
        shares.1
    );
    ensure!(d.handed_over()? == one.root_hash, "D runs another root");
    d.machine.kill()?;
    check(
        report,
        "D booted from two machines at once",
        format!("{} % and {} % of its root", shares.0, shares.1),
    );
    Ok(())
}

/// Boots a machine from two seeders, one of which dies during the download.
///
/// # Errors
/// If it does not boot, or its root was complete before.
pub fn dying_seeder(
    cluster: &Cluster,
    dying: &Survivor,
    staying: &Survivor,
    report: Report<'_>,
) -> anyhow::Result<()> {
    let (d, at) = begin_root(cluster, "d2", [dying, staying].map(|seeder| seeder.machine.machine.port()))?;
    dying.machine.machine.kill()?;
    staying.machine.machine.port().unshape()?;
    ensure!(d.handed_over()? == staying.root_hash, "D runs another root");
    d.machine.kill()?;
    check(
        report,
        "D booted although one of its two seeders died in the middle",
        format!("at {:.1} MB", megabytes(at)),
    );
    Ok(())
}

/// Boots a machine from two slow seeders until it has a part of its root. Returns the machine and the bytes of that part.
fn begin_root(cluster: &Cluster, name: &str, seeders: [&Port; 2]) -> anyhow::Result<(MachineNode, u64)> {
    let machine = cluster.power_on(name, None)?;
    // The loader keeps a processor busy while it waits for its files, so it gets them at full speed.
    machine.machine.console().wait_for("Linux version", super::BOOT_DEADLINE)?;
    // Slow enough that the test can kill a seeder in the middle of the download.
    let rate = if cluster.root() == RootKind::Busybox { 10_000_000 } else { 40_000_000 };
    for port in seeders {
        port.shape(LinkShape::rate(rate))?;
    }
    let halfway = |event: &netlab::Event| {
        event.is("progress")
            && event.text("role") == Some("root")
            && event.number("bytes") >= event.number("total").map(|total| total / 4)
    };
    let event = machine.events().wait_for("a part of the root", super::BOOT_DEADLINE, halfway)?;
    let at = event.number("bytes").unwrap_or(0);
    ensure!(
        event.number("total").is_some_and(|total| at < total),
        "the root was complete before the seeder died"
    );
    Ok((machine, at))
}

/// Finds a MAC address whose DHCP requests `responder` answers while all of `nodes` are alive.
///
/// # Errors
/// If a node's id is malformed, or no address fits.
pub fn mac_answered_by(responder: &Started, nodes: &[&Started]) -> anyhow::Result<Mac> {
    let member = |node: &Started| -> anyhow::Result<MemberId> {
        let hash: Hash = node.node.parse()?;
        Ok(MemberId::new(*hash.as_bytes()))
    };
    let members = nodes.iter().map(|node| member(node)).collect::<anyhow::Result<Vec<_>>>()?;
    let wanted = member(responder)?;
    // Lab fabrics use the default settings of `init`.
    let pool_size = Settings::default_for_bare_switch("lab").pool_size();
    (0..=255u8)
        .map(|last| [0x52, 0x54, 0x00, 0xea, 0x51, last])
        .find(|mac| rank(&members, &ClientKey::ethernet(*mac), pool_size).first() == Some(&wanted))
        .map(Mac)
        .context("no MAC address is answered by that node")
}

/// Returns the bytes of TCP payload from one address to another.
fn crossed(cluster: &Cluster, from: Ipv4Addr, to: Ipv4Addr) -> anyhow::Result<u64> {
    Ok(cluster.capture().trace()?.tcp_payload(from, to))
}

#[expect(clippy::cast_precision_loss, reason = "shown with one digit")]
fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

/// Returns the file of the root's blob in the store of a node.
///
/// # Errors
/// If the node has no root.
pub fn root_blob(node: &HostNode) -> anyhow::Result<PathBuf> {
    let status = node.status()?;
    let root = status.blobs.iter().find(|blob| blob.role == "root").context("the node has no root")?;
    Ok(node.home.join("store/blobs").join(root.blob.to_string()))
}
