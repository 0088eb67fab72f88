//! `hardware` and `config replace`, with nodes in namespaces. `vm::hardware` checks the values.

use std::fs;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use fabric::id::NodeId;
use fabric::swarm::NodeKey;
use fabric::tls::{TlsClient, pass};
use netlab::pcap::DhcpKind;
use netlab::{Host, Namespace};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, sendto, socket};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::network::released::last_release;
use crate::repository::manual::block_with;
use testkit::link::{CLIENTS, Farm, Link, Node, PXE_CLIENT, packet, put_image};
use testkit::operator::{ORIGIN, Operator, each, get, release_for};
use testkit::{TIMEOUT, eventually, this_program};

const SERVERS: &str = "docs/guide/servers.md";
/// The hardware address of a replacement: that of client 7 of a [`Farm`].
const NEW_MAC: &str = "02:bf:00:00:00:07";

/// An operator with a running node.
struct Site {
    operator: Operator,
    origin: Node,
    link: Link,
    is_private: bool,
}

impl Site {
    fn start(is_private: bool) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new("hardware")? else { return Ok(None) };
        let operator = Operator::new(this_program(), link.lab.directory().join("operator"))?;
        operator.done(if is_private { "init --private" } else { "init" })?;
        put_image(&operator.path("home"))?;
        let origin = operator.up(&link, "origin", 1)?;
        Ok(Some(Self { operator, origin, link, is_private }))
    }

    fn host(&self, name: &str, number: u8) -> anyhow::Result<Host> {
        self.link.host(name, &format!("10.77.0.{number}/22"))
    }

    fn boot(&self, program: &Path, host: &Host, number: u8) -> anyhow::Result<Node> {
        self.operator.boot(program, host, number, &release_for(&self.origin.host, ORIGIN)?, self.is_private)
    }

    /// Boots a machine, admits it as `name` if the fabric is private, and waits until it runs under that name.
    fn join(&self, program: &Path, host: &Host, number: u8, name: &str) -> anyhow::Result<Node> {
        let node = self.boot(program, host, number)?;
        if self.is_private {
            let mac = host.mac().to_string();
            self.operator.wait("member ls", |all| each(&all["waiting"]).any(|it| it["mac"] == mac))?;
            self.operator.done(&format!("member admit {} --name {name}", host.name()))?;
        }
        self.wait_until_running(name, host)?;
        Ok(node)
    }

    fn wait_until_running(&self, name: &str, host: &Host) -> anyhow::Result<Value> {
        let mac = host.mac().to_string();
        let runs = |it: &Value| {
            it["name"] == name && it["mac"] == mac && it["stage"] == "running" && it["online"] == true
        };
        self.operator.wait("status", |status| each(&status["machines"]).any(runs))
    }

    fn wait_until_offline(&self, name: &str) -> anyhow::Result<Value> {
        let is_off = |it: &Value| it["name"] == name && it["online"] == false;
        self.operator.wait("status", |status| each(&status["machines"]).any(is_off))
    }

    /// Makes `mac` the machine n1, with the address 10.77.0.2.
    fn configure(&self, mac: &str) -> anyhow::Result<()> {
        fs::create_dir_all(self.operator.path("cluster"))?;
        fs::write(self.operator.path("cluster/nodes.toml"), n1(mac))?;
        self.operator.done("config set cluster --yes").map(drop)
    }

    /// Runs the command of [`SERVERS`] that has these `words`, and returns its output. The operator agrees to each change.
    fn follow(&self, words: &str) -> anyhow::Result<String> {
        let shown = block_with(SERVERS, words);
        let command = shown.trim().strip_prefix("sudo bootfabric ").context("another program")?;
        let command = command.replace("3c:ec:ef:0a:1b:2c", NEW_MAC).replace(" cluster", " cluster --yes");
        let output = self.operator.run(&command);
        ensure!(output.status.success(), "{command}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Returns the addresses and names of the machines in `status`, except the operator's.
    fn listed(&self) -> anyhow::Result<Vec<String>> {
        let status = self.operator.json("status")?;
        let machines = each(&status["machines"]).filter(|it| it["name"] != "origin");
        Ok(machines
            .map(|it| format!("{} {}", it["mac"].as_str().unwrap(), it["name"].as_str().unwrap()))
            .collect())
    }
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
        let mut interfaces = nix::ifaddrs::getifaddrs()?.filter(|it| it.interface_name == port);
        let address =
            interfaces.find_map(|it| it.address?.as_link_addr().copied()).context("no such port")?;
        let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
        sendto(socket.as_raw_fd(), &frame, &address, MsgFlags::empty())?;
        Ok(())
    })?
}

#[test]
fn machines_report_their_switch_ports_and_one_that_is_off_is_named() -> anyhow::Result<()> {
    let Some(site) = Site::start(false)? else { return Ok(()) };
    let operator = &site.operator;
    let hosts = [site.host("m1", 2)?, site.host("m2", 3)?];
    let nodes = [
        site.join(Path::new(this_program()), &hosts[0], 2, "m1")?,
        site.join(Path::new(this_program()), &hosts[1], 3, "m2")?,
    ];
    let all = eventually("the switch is known", TIMEOUT, || {
        announce(site.link.switch.namespace(), hosts[0].port().interface(), "=cmd|\x1b[2J").unwrap();
        operator.json("hardware").ok().filter(|all| all[0]["hardware"]["ports"][0]["switch_port"] == "1/0/7")
    })?;
    ensure!(all[1]["name"] == "m2" && all[1]["hardware"]["ports"][0]["switch"] == "", "{all}");
    ensure!(all[1]["hardware"]["ports"][0]["mac"] == hosts[1].mac().to_string() && all[2].is_null(), "{all}");
    let shown = |words: &str| String::from_utf8(operator.run(words).stdout).unwrap();
    let text = shown("hardware m[1-2]");
    let csv = shown("hardware m1 --csv");
    ensure!(text.contains("  =cmd| [2J 1/0/7\n") && text.contains("\nm[1-2] (2 machines)\n"), "{text}");
    ensure!(csv.ends_with(",'=cmd| [2J,'1/0/7,\n"), "{csv}");

    // Any node passes the question on.
    let (_, page) =
        get(&site.origin.host, nodes[1].address, &format!("/hardware.json?mac={}", hosts[0].mac()))?;
    let page: Value = serde_json::from_slice(&page)?;
    ensure!(
        each(&page["lines"]).any(|line| line[0] == "port" && line[1].to_string().contains("1/0/7")),
        "{page}"
    );

    site.configure("52:54:00:00:00:99")?;
    operator.wait("status", |status| each(&status["machines"]).any(|it| it["name"] == "n1"))?;
    let output = operator.run("hardware");
    let text = String::from_utf8(output.stdout)?;
    let errors = String::from_utf8(output.stderr)?;
    ensure!(output.status.code() == Some(1) && errors.starts_with("n1: offline"), "{errors}");
    ensure!(text.contains("m[1-2] (2 machines)"), "{text}");
    ensure!(operator.done("hardware m3").is_err_and(|error| error.to_string().contains("`m3`")));
    Ok(())
}

/// Returns the status line with which the members' service of the origin answers the node with `key`.
fn ask_as(site: &Site, key: &NodeKey, path: &str) -> anyhow::Result<String> {
    let origin: NodeId = site.operator.json("status")?["node"].as_str().context("no id")?.parse()?;
    let pass = pass::sign(key, origin).context("no pass")?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: h\r\nAuthorization: Bearer {pass}\r\n\r\n");
    site.origin.host.run_in(|| {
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
    let Some(site) = Site::start(true)? else { return Ok(()) };
    let operator = &site.operator;
    let old = site.host("old", 2)?;
    let new = site.host("new", 3)?;
    site.configure(&old.mac().to_string())?;
    let node = site.join(Path::new(this_program()), &old, 2, "n1")?;
    let key = NodeKey::load_or_create(&operator.path("old.state/node.key"))?;
    ensure!(operator.json("hardware n1")?[0]["hardware"]["ports"][0]["mac"] == old.mac().to_string());
    ensure!(get(&new, node.address, "/hardware.json")?.0 == "403");
    ensure!(ask_as(&site, &key, "/hardware.json")? == "HTTP/1.1 200");
    ensure!(ask_as(&site, &key, "/blob/0")? == "HTTP/1.1 404", "a member's pass also opens blobs");
    ensure!(ask_as(&site, &NodeKey::generate(), "/blob/0")? == "HTTP/1.1 403");
    ensure!(ask_as(&site, &NodeKey::generate(), "/hardware.json")? == "HTTP/1.1 403");

    let replace =
        format!("config replace n1 {} cluster --yes", new.mac().to_string().to_uppercase().replace(':', "-"));
    ensure!(operator.done(&replace).is_err_and(|error| error.to_string().contains("switch it off first")));
    node.process.kill()?;
    site.wait_until_offline("n1")?;
    let _node = site.boot(Path::new(this_program()), &new, 3)?;
    let messages = operator.done(&replace)?;
    ensure!(messages.contains("revoked n1") && messages.contains("admitted n1"), "{messages}");
    site.wait_until_running("n1", &new)?;
    ensure!(site.listed()? == [format!("{} n1", new.mac())], "{:?}", site.listed());
    ensure!(fs::read_to_string(operator.path("cluster/nodes.toml"))? == n1(&new.mac().to_string()));
    ensure!(ask_as(&site, &key, "/hardware.json")? == "HTTP/1.1 403", "the old machine is still a member");
    ensure!(ask_as(&site, &key, "/blob/0")? == "HTTP/1.1 403", "the old machine still gets blobs");
    // A second run changes nothing.
    let messages = operator.done(&replace)?;
    ensure!(!messages.contains("revoked") && !messages.contains("admitted"), "{messages}");
    Ok(())
}

#[test]
fn the_replacement_of_a_listed_machine_gets_another_key() -> anyhow::Result<()> {
    const UUID: &str = "4c4c4544-0042-4d10-8056-b4c04f4d373";
    let Some(site) = Site::start(true)? else { return Ok(()) };
    let operator = &site.operator;
    let text = |last: u8| {
        format!("admit = 'listed'\nnode.n1 = {{mac = \"52:54:00:00:00:0{last}\", uuid = \"{UUID}{last}\"}}")
    };
    fs::write(operator.path("listed.toml"), text(1))?;
    operator.done("config set listed.toml --yes")?;
    let key = || -> anyhow::Result<String> {
        let all = operator.json("member ls")?;
        let member = each(&all["members"]).find(|it| it["name"] == "n1.listed");
        member.and_then(|it| it["node"].as_str()).map(str::to_owned).with_context(|| all.to_string())
    };
    let old = key()?;
    operator
        .done(&format!("config replace n1 52:54:00:00:00:02 listed.toml --uuid {UUID}2 --yes --timeout 0"))?;
    ensure!(key()? != old && fs::read_to_string(operator.path("listed.toml"))? == text(2));
    Ok(())
}

#[test]
fn a_replaced_machine_leaves_the_status_and_its_address_to_the_new_one() -> anyhow::Result<()> {
    let Some(site) = Site::start(false)? else { return Ok(()) };
    let old = site.host("old", 7)?;
    let section = |mac: &str| block_with(SERVERS, "[node.n07]").replace("3c:ec:ef:0a:1b:07", mac);
    fs::create_dir(site.operator.path("cluster"))?;
    fs::write(site.operator.path("cluster/nodes.toml"), section(&old.mac().to_string()))?;
    site.follow("config set")?;
    let node = site.join(Path::new(this_program()), &old, 7, "n07")?;
    ensure!(site.follow("bootfabric status")?.contains("n07"));
    node.process.kill()?;
    old.port().down()?;
    site.wait_until_offline("n07")?;
    site.follow("config replace")?;
    site.operator.wait("status", |status| each(&status["machines"]).any(|it| it["mac"] == NEW_MAC))?;
    ensure!(site.listed()? == [format!("{NEW_MAC} n07")], "{:?}", site.listed());

    let farm = Farm::new(&site.link.host("clients", CLIENTS)?)?;
    let offer = eventually("an offer", TIMEOUT, || {
        farm.socket.send_to(&packet(7, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT), "255.255.255.255:67").unwrap();
        farm.next(Instant::now() + testkit::link::RETRY)
            .filter(|it| it.kind == DhcpKind::Offer && it.xid & 0xff == 7)
    })?;
    ensure!(offer.yiaddr == Ipv4Addr::new(10, 77, 0, 7), "{}", offer.yiaddr);

    // An address that another machine has is refused, and the file stays as it was.
    fs::write(site.operator.path("cluster/more.toml"), "node.n2.mac = '52:54:00:00:00:02'")?;
    let refused = site.operator.done("config replace n07 52:54:00:00:00:02 cluster --yes");
    ensure!(refused.is_err_and(|error| error.to_string().contains("occurs twice")));
    // So is a replacement that would set other changes with it.
    let refused = site.operator.done("config replace n07 52:54:00:00:00:03 cluster --yes");
    ensure!(refused.is_err_and(|error| error.to_string().contains("would change too")));
    ensure!(fs::read_to_string(site.operator.path("cluster/nodes.toml"))? == section(NEW_MAC));
    Ok(())
}

#[test]
fn a_node_of_the_last_release_is_reported_and_is_no_error() -> anyhow::Result<()> {
    for is_private in [false, true] {
        let Some(site) = Site::start(is_private)? else { return Ok(()) };
        let _old = site.join(&last_release()?, &site.host("old", 2)?, 2, "old")?;
        let _new = site.join(Path::new(this_program()), &site.host("new", 3)?, 3, "new")?;
        let all = site.operator.json("hardware")?;
        let is_too_old = all[1]["state"] == "too-old";
        // Nodes report their hardware from the third edition on.
        let status = site.operator.json("status")?;
        let edition =
            each(&status["peers"]).find(|peer| peer["name"] == "old").and_then(|it| it["edition"].as_u64());
        ensure!(all[0]["state"] == "reported" && is_too_old == (edition < Some(3)), "{all}");
        ensure!(site.operator.done("hardware")?.starts_with("old: its node is too old") == is_too_old);
    }
    Ok(())
}
