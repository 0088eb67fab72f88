//! The long form of `bootfabric status`, and the end of the summary.

use std::collections::BTreeMap;

use config::configuration::names::fold;
use fabric::exchange::Route;
use fleet::feed::Changes;
use fleet::terminal::{address_lines, situation};
use fleet::{Machine, Time};
use model::text::Table;
use model::units::human_bytes;
use node::control::status::families::MainAddresses;
use node::control::status::versions::{NodeVersion, Versions};
use node::control::status::{DhcpStatus, ImageStatus, ShareStatus, Status};

/// Most nodes with another version of bootfabric that are listed by name.
const MAX_NAMED: usize = 16;
const NO_RELEASE: &str = "no release yet: `bootfabric image build` makes one";
const NOT_STARTED: &str = "this node has not started with an image yet: its log says what it waits for";
const NO_KEEPER: &str = "Warning: no other node has enough memory for its root";

/// Says that the fabric is open, or that it refuses this node.
fn admission(status: &Status) -> Option<String> {
    const OPEN: &str = "Warning: this fabric is open: everybody on the network can read its images and its configuration, \
                        and join. `bootfabric upgrade` closes it";
    if status.private {
        status.refused.as_ref().map(|refused| format!("not a member: {refused}"))
    } else {
        Some(OPEN.to_owned())
    }
}

/// Returns the end of the summary: the state of DHCP, and any problem of this node or of other nodes.
pub(super) fn brief(status: &Status, versions: &Versions) -> Vec<String> {
    let mut lines = Vec::from_iter(status.dhcp.as_ref().map(dhcp_line));
    if status.release.is_none() {
        lines.push(without_release(status).to_owned());
    } else if !status.serves_boot {
        lines.push(format!("this node does not boot machines on {}", status.interface));
    }
    lines.extend(admission(status));
    for ImageStatus { name, version, .. } in status.images.iter().filter(|image| image.lacks_keepers) {
        lines.push(format!("image {name} {version}: {NO_KEEPER}"));
    }
    lines.extend(other_versions(versions));
    lines.extend(bans(status));
    lines.push("`bootfabric status --long` has the details".to_owned());
    lines
}

/// Explains why the node has no release of its own.
fn without_release(status: &Status) -> &'static str {
    if status.images.is_empty() && status.blobs.is_empty() { NO_RELEASE } else { NOT_STARTED }
}

/// Names the nodes that run another version of the program than this one.
fn other_versions(versions: &Versions) -> Vec<String> {
    let own = versions.own.version.to_string();
    let mut others = BTreeMap::<String, Vec<&str>>::new();
    for NodeVersion { name, version } in &versions.peers {
        others.entry(version.to_string()).or_default().push(name);
    }
    others.remove(&own);
    let mut lines = Vec::new();
    for (version, names) in others {
        let nodes = if names.len() > MAX_NAMED { format!("{} nodes", names.len()) } else { fold(names) };
        lines.push(format!("bootfabric {version} on {nodes}; this node has {own}"));
    }
    lines
}

fn about_node(status: &Status, versions: &Versions, main: &MainAddresses) -> Vec<String> {
    let mut lines = vec![format!(
        "this node: {}  {}  id {}  {} {}",
        status.name,
        status.address.map_or_else(|| "no address yet".into(), |number| main.of(number).to_string()),
        status.node.short(),
        if status.serves_boot { "boots machines on" } else { "does not boot machines on" },
        status.interface,
    )];
    match &status.release {
        Some(release) => lines.push(format!(
            "started with the image {} {} (generation {})  {}",
            release.name, release.version, release.generation, release.id
        )),
        None => lines.push(without_release(status).to_owned()),
    }
    lines.extend(admission(status));
    lines.extend(status.dhcp.as_ref().map(dhcp_line));
    lines.push(format!("bootfabric {}", versions.own.version));
    lines
}

/// Returns a heading with the number of `items`, and the rows that `add` makes of them.
fn section<T>(title: &str, items: &[T], add: impl Fn(&mut Table, &T)) -> Vec<String> {
    let mut table = Table::indented();
    items.iter().for_each(|item| add(&mut table, item));
    [format!("\n{title} ({})", items.len())].into_iter().chain(table.lines()).collect()
}

/// Appends its architecture to the version of each image, if the node's `answer` has more than one.
pub(super) fn add_architectures(images: &mut [ImageStatus], answer: &serde_json::Value) {
    let arch = |number: usize| answer["images"][number]["arch"].as_str().unwrap_or_default();
    if (1..images.len()).any(|number| arch(number) != arch(0)) {
        for (number, image) in images.iter_mut().enumerate() {
            image.version = format!("{} {}", image.version, arch(number));
        }
    }
}

fn images(status: &Status) -> Vec<String> {
    section(
        "images",
        &status.images,
        |table,
         ImageStatus { name, version, machines, keepers, lacks_keepers, only_operator, copies, .. }| {
            let warning = if *lacks_keepers {
                format!(" ({NO_KEEPER})")
            } else if *only_operator {
                " (only the operator's computer has its root)".to_owned()
            } else {
                String::new()
            };
            let nodes = format!(
                "nodes that run or serve it: {machines}; others that keep it: {keepers}; copies: {copies}{warning}"
            );
            table.row(&[&format!("{name} {version}"), &nodes]);
        },
    )
}

fn bans(status: &Status) -> Vec<String> {
    if status.bans.is_empty() {
        return Vec::new();
    }
    section("banned", &status.bans, |table, ban| {
        table.row(&[&ban.name.as_deref().unwrap_or("(offline)"), &ban.node.0.short(), &ban.why]);
        if let Some(proof) = &ban.proof {
            table.note(format!("it sent {} instead of {}", proof.got, proof.expected));
        }
    })
}

/// Returns a line for each machine, peer, blob, lease and boot.
pub(super) fn lines(
    status: &Status,
    versions: &Versions,
    main: &MainAddresses,
    fleet: &Changes,
    machines: &[&Machine],
) -> Vec<String> {
    let mut lines = about_node(status, versions, main);
    lines.extend(section("machines", machines, |table, machine| add_machine(table, machine, fleet.now)));
    lines.extend(fleet.overview.iter().flat_map(address_lines));
    lines.extend(images(status));
    let peers: Vec<_> = status.peers.iter().zip(&versions.peers).collect();
    lines.extend(section("peers", &peers, |table, (peer, NodeVersion { version, .. })| {
        let sent = human_bytes(peer.fetched);
        let boots = if peer.serves_boot { "boots others" } else { "does not boot others" };
        let rack = if peer.rack.is_empty() { String::new() } else { format!(", rack {}", peer.rack) };
        let route =
            if peer.route == Some(Route::Swarm) { " (over the swarm: its HTTP port is blocked)" } else { "" };
        let state = format!("{boots}, sent us {sent}{rack}{route}, bootfabric {version}");
        table.row(&[&peer.name, &main.of(peer.address), &peer.node.0.short(), &state]);
    }));
    lines.extend(bans(status));
    lines.extend(section("blobs", &status.blobs, |table, blob| {
        let share = (blob.held * 100).checked_div(blob.size).unwrap_or(100);
        table.row(&[&blob.role, &human_bytes(blob.size), &format!("{share} %"), &blob.blob]);
        if let Some(share) = &blob.share {
            table.note(share_line(share));
        }
    }));
    lines.extend(section("leases", &status.leases, |table, lease| {
        table.row(&[&main.of(lease.address), &lease.client, &lease.state]);
    }));
    if let Some(dhcp) = status.dhcp.as_ref().filter(|dhcp| !dhcp.conflicts.is_empty()) {
        lines.extend(section("addresses with two holders", &dhcp.conflicts, |table, conflict| {
            table.row(&[&main.of(conflict.address), &conflict.clients.join(", ")]);
        }));
    }
    lines.extend(section("boots", &status.boots, |table, boot| {
        let address = boot.address.map_or_else(String::new, |number| main.of(number).to_string());
        let sent = format!("{} in {} s, {} s ago", human_bytes(boot.bytes), boot.seconds, boot.idle_seconds);
        table.row(&[&boot.mac, &address, &boot.class, &boot.stage, &sent]);
    }));
    lines
}

/// Adds the row of a machine: its address, its image, its state with any detail, and its mark.
fn add_machine(table: &mut Table, machine: &Machine, now: Time) {
    let address = machine.main_address().map_or_default(|address| address.to_string());
    let mut parts = vec![situation(machine, now)];
    parts.extend((!machine.detail.is_empty()).then(|| format!(": {}", machine.detail)));
    parts.extend(machine.behind.then(|| ", behind".to_owned()));
    parts.extend(machine.mark.as_ref().map(|mark| format!(", marked {}", mark.kind.word())));
    table.row(&[&machine.label(), &address, &machine.image, &parts.concat()]);
}

/// Describes whether the node gives addresses, and how many are in use.
fn dhcp_line(dhcp: &DhcpStatus) -> String {
    let DhcpStatus { gives_addresses, reason, pool_size, pool_held, pool_full, .. } = dhcp;
    if !gives_addresses {
        return format!("DHCP: boot files only, because {reason}");
    }
    let refused = match pool_full {
        0 => String::new(),
        count => format!("; {count} requests went unanswered because the pool was full"),
    };
    format!("DHCP: {pool_held} of {pool_size} addresses of this subnet are in use{refused}")
}

/// Describes the share that the node keeps of a blob.
fn share_line(share: &ShareStatus) -> String {
    let ShareStatus { sharers, copies, lacking, no_room } = *share;
    let mut line = match sharers {
        1 => "the whole blob, until other nodes keep a share".to_owned(),
        _ => format!("its share: {sharers} nodes keep {copies} copies of each chunk"),
    };
    if lacking > 0 {
        line.push_str(&format!(", {} missing", human_bytes(lacking)));
    }
    if no_room > 0 {
        line.push_str(&format!(", no memory for {} of it", human_bytes(no_room)));
    }
    line
}
