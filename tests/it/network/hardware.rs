//! `hardware` and `config replace`, with nodes in namespaces. `vm::hardware` checks the values.

use std::fs;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::time::Instant;

use anyhow::{Context, ensure};
use fabric::id::NodeId;
use fabric::swarm::NodeKey;
use fabric::tls::{TlsClient, pass};
use netlab::pcap::DhcpKind;
use netlab::{Host, Namespace};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, sendto, socket};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::repository::manual::block_with;
use testkit::link::{CLIENTS, Farm, Link, Node, PXE_CLIENT, packet};
use testkit::operator::{ORIGIN, Operator, each, get, release_for};
use testkit::{TIMEOUT, eventually};

const SERVERS: &str = "docs/06-operations/06-servers.md";
/// The MAC address of a replacement: that of client 7 of a [`Farm`].
const NEW_MAC: &str = "02:bf:00:00:00:07";

fn host(link: &Link, name: &str, number: u8) -> anyhow::Result<Host> {
    link.host(name, &format!("10.77.0.{number}/22"))
}

/// Boots a machine with the operator's program, admits it as `name` if the fabric is `private`, and waits until it runs
/// under that name.
fn join(operator: &Operator, host: &Host, number: u8, name: &str, private: bool) -> anyhow::Result<Node> {
    let release = operator.json("image ls")?[0]["id"].take();
    let node =
        operator.boot(&operator.program, host, number, release.as_str().context("no image")?, private)?;
    if private {
        let mac = host.mac().to_string();
        operator.wait("member ls", |all| each(&all["waiting"]).any(|machine| machine["mac"] == mac))?;
        operator.done(&format!("member admit {} --name {name}", host.name()))?;
    }
    wait_until_running(operator, name, host)?;
    Ok(node)
}

fn wait_until_running(operator: &Operator, name: &str, host: &Host) -> anyhow::Result<()> {
    operator.wait_until_listed(
        &json!({"name": name, "mac": host.mac().to_string(), "stage": "running", "online": true}),
    )
}

/// Makes `mac` the machine n1, with the address 10.77.0.2.
fn configure(operator: &Operator, mac: &str) -> anyhow::Result<()> {
    operator.write("cluster/nodes.toml", n1(mac));
    operator.done("config set cluster --yes").map(drop)
}

/// Runs the command of [`SERVERS`] that has these `words`, and returns its output. The operator agrees to each change.
fn follow(operator: &Operator, words: &str) -> anyhow::Result<String> {
    let shown = block_with(SERVERS, words);
    let command = shown.trim().strip_prefix("sudo bootfabric ").context("another program")?;
    operator.printed(&command.replace("3c:ec:ef:0a:1b:2c", NEW_MAC).replace(" cluster", " cluster --yes"))
}

/// Returns the MAC addresses and names of the machines in `status`, except the operator's.
fn listed(operator: &Operator) -> anyhow::Result<Value> {
    let status = operator.json("status")?;
    let machines = each(&status["machines"]).filter(|machine| machine["name"] != "origin");
    Ok(machines.map(|machine| json!([machine["mac"], machine["name"]])).collect())
}

fn n1(mac: &str) -> String {
    format!("[node.n1] # top of the rack\nmac = \"{mac}\"\naddress = '10.77.0.2'\n")
}

/// Sends an LLDP frame from a `port` in the namespace of a switch that calls itself `name`.
pub(crate) fn announce(switch: &Namespace, port: &str, name: &str) -> anyhow::Result<()> {
    let mut frame = b"\x01\x80\xc2\0\0\x0e\x02\0\0\0\0\x09\x88\xcc".to_vec();
    let fields: [(u8, &[u8]); 5] =
        [(1, b"\x04\x02\0\0\0\0\x09"), (2, b"\x051/0/7"), (3, b"\x02\x58"), (5, name.as_bytes()), (0, b"")];
    for (kind, value) in fields {
        frame.extend([kind << 1, u8::try_from(value.len())?].iter().chain(value));
    }
    switch.run(|| {
        let mut interfaces = nix::ifaddrs::getifaddrs()?.filter(|interface| interface.interface_name == port);
        let address = interfaces
            .find_map(|interface| interface.address?.as_link_addr().copied())
            .context("no such port")?;
        let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
        sendto(socket.as_raw_fd(), &frame, &address, MsgFlags::empty())?;
        Ok(())
    })?
}

#[test]
fn machines_report_their_switch_ports_and_one_that_is_off_is_named() -> anyhow::Result<()> {
    let Some(link) = Link::new("hardware")? else { return Ok(()) };
    let operator = link.operator_with_image("")?;
    let origin = operator.up(&link, "origin", 1)?;
    let hosts = [host(&link, "m1", 2)?, host(&link, "m2", 3)?];
    let nodes = [join(&operator, &hosts[0], 2, "m1", false)?, join(&operator, &hosts[1], 3, "m2", false)?];
    let all = eventually("the switch is known", TIMEOUT, || {
        announce(link.switch.namespace(), hosts[0].port().interface(), "=cmd|\x1b[2J").unwrap();
        operator.json("hardware").ok().filter(|all| all[0]["hardware"]["ports"][0]["switch_port"] == "1/0/7")
    })?;
    ensure!(all[1]["name"] == "m2" && all[1]["hardware"]["ports"][0]["switch"] == "", "{all}");
    ensure!(all[1]["hardware"]["ports"][0]["mac"] == hosts[1].mac().to_string() && all[2].is_null(), "{all}");
    let text = operator.shown("hardware m[1-2]");
    let csv = operator.shown("hardware m1 --csv");
    ensure!(text.contains("  =cmd| [2J 1/0/7\n") && text.contains("\nm[1-2] (2 machines)\n"), "{text}");
    ensure!(csv.ends_with(",'=cmd| [2J,'1/0/7,\n"), "{csv}");

    // Any node passes the question on.
    let asked = operator.json("hardware m1 --state m2.state --fabric none")?;
    ensure!(asked[0]["hardware"]["ports"][0]["switch_port"] == "1/0/7", "{asked}");
    ensure!(
        get(&origin.host, nodes[1].address, &format!("/hardware.json?mac={}", hosts[0].mac()))?.0 == "403"
    );

    configure(&operator, "52:54:00:00:00:99")?;
    operator.wait_until_listed(&json!({"name": "n1"}))?;
    let output = operator.run("hardware");
    let text = String::from_utf8(output.stdout)?;
    let errors = String::from_utf8(output.stderr)?;
    ensure!(output.status.code() == Some(1) && errors.starts_with("n1: offline"), "{errors}");
    ensure!(text.contains("m[1-2] (2 machines)"), "{text}");
    ensure!(operator.refused("hardware m3")?.contains("`m3`"));

    nodes[0].process.kill()?;
    operator.wait_until_listed(&json!({"name": "m1", "online": false}))?;
    let reported = operator.refused("hardware m1")?;
    ensure!(reported.contains("m1: offline: this is what it reported"), "{reported}");
    ensure!(String::from_utf8(operator.run("hardware m1").stdout)?.contains("1/0/7"));
    Ok(())
}

/// Returns the status line with which the members' service of the origin answers the node with `key`.
fn ask_as(operator: &Operator, host: &Host, key: &NodeKey, path: &str) -> anyhow::Result<String> {
    let origin: NodeId = operator.json("status")?["node"].as_str().context("no id")?.parse()?;
    let pass = pass::sign(key, origin).context("no pass")?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: h\r\nAuthorization: Bearer {pass}\r\n\r\n");
    host.run_in(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let stream = tokio::net::TcpStream::connect((ORIGIN, 7745)).await?;
            let mut stream = TlsClient::for_node(origin)?.connect(stream).await?;
            stream.write_all(request.as_bytes()).await?;
            let mut line = [0; 12];
            stream.read_exact(&mut line).await?;
            anyhow::Ok(String::from_utf8_lossy(&line).into_owned())
        })
    })?
}

#[test]
fn in_a_private_fabric_one_command_replaces_a_member_and_only_members_see_hardware() -> anyhow::Result<()> {
    let Some(link) = Link::new("hardware")? else { return Ok(()) };
    let operator = link.operator_with_image("--private")?;
    let origin = operator.up(&link, "origin", 1)?;
    let old = host(&link, "old", 2)?;
    let new = host(&link, "new", 3)?;
    configure(&operator, &old.mac().to_string())?;
    let node = join(&operator, &old, 2, "n1", true)?;
    let key = NodeKey::load_or_create(&operator.path("old.state/node.key"))?;
    ensure!(operator.json("hardware n1")?[0]["hardware"]["ports"][0]["mac"] == old.mac().to_string());
    ensure!(get(&new, node.address, "/hardware.json")?.0 == "403");
    let ask = |key: &NodeKey, path: &str| ask_as(&operator, &origin.host, key, path);
    ensure!(ask(&key, "/hardware.json")? == "HTTP/1.1 200");
    ensure!(ask(&key, "/blob/0")? == "HTTP/1.1 404", "a member's pass also opens blobs");
    ensure!(ask(&NodeKey::generate(), "/blob/0")? == "HTTP/1.1 403");
    ensure!(ask(&NodeKey::generate(), "/hardware.json")? == "HTTP/1.1 403");

    let replace =
        format!("config replace n1 {} cluster --yes", new.mac().to_string().to_uppercase().replace(':', "-"));
    ensure!(operator.refused(&replace)?.contains("switch it off first"));
    node.process.kill()?;
    operator.wait_until_listed(&json!({"name": "n1", "online": false}))?;
    let _node = operator.boot(&operator.program, &new, 3, &release_for(&origin.host, ORIGIN)?, true)?;
    let messages = operator.done(&replace)?;
    ensure!(messages.contains("revoked n1") && messages.contains("admitted n1"), "{messages}");
    // The configuration and the memberships are one change, so an interruption cannot come between them.
    let log = operator.json("log")?;
    let changes =
        log.as_array().context("no list")?.iter().filter(|entry| entry["command"] == "config replace");
    let signed: Vec<_> = changes.filter_map(|entry| entry["what"].as_str()).collect();
    ensure!(signed.iter().any(|what| what.starts_with("configuration ") && what.contains("n1")), "{log}");
    wait_until_running(&operator, "n1", &new)?;
    assert_eq!(listed(&operator)?, json!([[new.mac().to_string(), "n1"]]));
    ensure!(fs::read_to_string(operator.path("cluster/nodes.toml"))? == n1(&new.mac().to_string()));
    ensure!(ask(&key, "/hardware.json")? == "HTTP/1.1 403", "the old machine is still a member");
    ensure!(ask(&key, "/blob/0")? == "HTTP/1.1 403", "the old machine still gets blobs");
    // A second run changes nothing.
    let messages = operator.done(&replace)?;
    ensure!(!messages.contains("revoked") && !messages.contains("admitted"), "{messages}");
    Ok(())
}

#[test]
fn a_replacement_revokes_old_hardware_that_no_node_remembers_under_its_earlier_name() -> anyhow::Result<()> {
    let Some(link) = Link::new("hardware")? else { return Ok(()) };
    let operator = link.operator_with_image("--private")?;
    operator.up(&link, "origin", 1)?;
    operator.done(&format!("member admit {} --name node-525400000001", NodeKey::generate().node_id()))?;
    configure(&operator, "52:54:00:00:00:01")?;
    let messages = operator.refused("config replace n1 52:54:00:00:00:02 cluster --yes --timeout 0")?;
    ensure!(messages.contains("revoked node-525400000001"), "{messages}");
    ensure!(messages.contains("has not asked to be admitted"), "{messages}");
    Ok(())
}

#[test]
fn the_replacement_of_a_listed_machine_gets_another_key() -> anyhow::Result<()> {
    const UUID: &str = "4c4c4544-0042-4d10-8056-b4c04f4d373";
    let Some(link) = Link::new("hardware")? else { return Ok(()) };
    let operator = link.operator_with_image("--private")?;
    operator.up(&link, "origin", 1)?;
    let text = |last: u8| {
        format!("admit = 'listed'\nnode.n1 = {{mac = \"52:54:00:00:00:0{last}\", uuid = \"{UUID}{last}\"}}")
    };
    operator.write("listed.toml", text(1));
    operator.done("config set listed.toml --yes")?;
    let key = || -> anyhow::Result<String> {
        let all = operator.json("member ls")?;
        let member = each(&all["members"]).find(|member| member["name"] == "n1.listed");
        member.and_then(|member| member["node"].as_str()).map(str::to_owned).with_context(|| all.to_string())
    };
    let old = key()?;
    operator
        .done(&format!("config replace n1 52:54:00:00:00:02 listed.toml --uuid {UUID}2 --yes --timeout 0"))?;
    ensure!(key()? != old && fs::read_to_string(operator.path("listed.toml"))? == text(2));
    Ok(())
}

#[test]
fn a_replaced_machine_leaves_the_status_and_its_address_to_the_new_one() -> anyhow::Result<()> {
    let Some(link) = Link::new("hardware")? else { return Ok(()) };
    let operator = link.operator_with_image("")?;
    operator.up(&link, "origin", 1)?;
    let old = host(&link, "old", 7)?;
    let section = |mac: &str| block_with(SERVERS, "[node.n07]").replace("3c:ec:ef:0a:1b:07", mac);
    operator.write("cluster/nodes.toml", section(&old.mac().to_string()));
    follow(&operator, "config set")?;
    let node = join(&operator, &old, 7, "n07", false)?;
    ensure!(follow(&operator, "bootfabric status")?.contains("n07"));
    node.process.kill()?;
    old.port().down()?;
    operator.wait_until_listed(&json!({"name": "n07", "online": false}))?;
    follow(&operator, "config replace")?;
    operator.wait_until_listed(&json!({"mac": NEW_MAC}))?;
    assert_eq!(listed(&operator)?, json!([[NEW_MAC, "n07"]]));

    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    let offer = eventually("an offer", TIMEOUT, || {
        farm.socket.send_to(&packet(7, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT), "255.255.255.255:67").unwrap();
        farm.next(Instant::now() + testkit::link::RETRY)
            .filter(|reply| reply.kind == DhcpKind::Offer && reply.xid & 0xff == 7)
    })?;
    ensure!(offer.yiaddr == Ipv4Addr::new(10, 77, 0, 7), "{}", offer.yiaddr);

    // An address that another machine has is refused, and the file stays as it was.
    operator.write("cluster/more.toml", "node.n2.mac = '52:54:00:00:00:02'");
    ensure!(operator.refused("config replace n07 52:54:00:00:00:02 cluster --yes")?.contains("occurs twice"));
    // So is a replacement that would set other changes with it.
    ensure!(
        operator.refused("config replace n07 52:54:00:00:00:03 cluster --yes")?.contains("would change too")
    );
    ensure!(fs::read_to_string(operator.path("cluster/nodes.toml"))? == section(NEW_MAC));
    Ok(())
}
