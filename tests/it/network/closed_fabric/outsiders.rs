//! Goes through every route and protocol of a node as somebody who is no member.
//!
//! The routes come from `docs/10-reference/04-routes.md`. A test of the node keeps that table complete, and its "members only" true.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::swarm::NodeKey;
use netlab::{Host, Process};
use testkit::link::put_image;
use testkit::operator::{Operator, each};
use testkit::racks::ORIGIN;
use testkit::site::{DEADLINE, Goal, Listing, Options, Site};
use testkit::{eventually, this_program};

use super::{SECRET, json, set_with_secret};

/// Timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The router's address in a network that the fabric does not have.
const ROUTER: &str = "172.20.0.254/24";

/// Returns each route with whether only members get it.
fn routes() -> Vec<(&'static str, bool)> {
    let rows = include_str!("../../../../docs/10-reference/04-routes.md")
        .lines()
        .filter(|line| line.starts_with("| `/"));
    let of_row = |row: &'static str| {
        let names = row.split(" | ").next().unwrap().split('`').skip(1).step_by(2);
        names.map(move |name| (name, row.contains("members only")))
    };
    rows.flat_map(of_row).collect()
}

/// Returns the whole answer to a GET request, which comes from a port that any user can bind.
fn http(host: &Host, server: SocketAddr, target: &str) -> anyhow::Result<Vec<u8>> {
    host.run_in(|| {
        let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let request = format!("GET {target} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", server.ip());
        stream.write_all(request.as_bytes())?;
        let mut answer = Vec::new();
        // The other ports reset a connection that does not speak their protocol.
        let _ = stream.read_to_end(&mut answer);
        Ok(answer)
    })?
}

/// Returns the first packet that TFTP sends for the file `name`.
fn tftp(host: &Host, server: Ipv4Addr, name: &str) -> anyhow::Result<Vec<u8>> {
    host.run_in(|| {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.send_to(&[b"\0\x01", name.as_bytes(), b"\0octet\0"].concat(), (server, 69))?;
        let mut packet = vec![0; 2048];
        let (length, from) = socket.recv_from(&mut packet)?;
        socket.send_to(b"\0\x05\0\0enough\0", from)?;
        packet.truncate(length);
        Ok(packet)
    })?
}

/// Asks `server` for a voucher for the machine `mac`, from the TCP `port` of `host`. Returns the answer.
fn ask_for_voucher(host: &Host, port: u16, server: Ipv4Addr, mac: &str) -> anyhow::Result<String> {
    let url = format!("http://{server}/member/voucher/{mac}/{}", NodeKey::generate().node_id());
    let ports = format!("{port}-{}", port + 50);
    let output =
        host.command("curl").args(["-sS", "--noproxy", "*", "--local-port", &ports, &url]).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Starts `up` with the directory of `operator` on `host`, with the fabric's first node as its peer.
fn join(operator: &Operator, host: &Host) -> anyhow::Result<Process> {
    let mut up = operator.command_on(host, &format!("up --interface eth0 --dhcp off --peer {ORIGIN}"));
    Ok(host.spawn("up", up.args(["--name", host.name(), "--events"]).arg(host.events_path()))?)
}

#[test]
fn a_user_a_host_behind_a_router_and_another_fabric_read_nothing_and_cannot_join() -> anyhow::Result<()> {
    let Some(mut site) = Site::new("outsiders", &Options::default())? else { return Ok(()) };
    site.add("m1", 0, Goal::Init)?;
    site.home.listed.insert("m1".into(), Listing::default());
    set_with_secret(&mut site, "", "")?;
    site.operator_arrives()?;
    site.boot_fast(&["m1"])?;
    let outside = site.racks.add_without_relay(&site.lab, ROUTER.parse()?)?;
    let routed = site.lab.host_at("routed", "172.20.0.9/24".parse()?, &outside)?;
    routed.namespace().ip(&["route", "add", "default", "via", "172.20.0.254"])?;
    let neighbour = site.lab.host_at("neighbour", "10.77.0.9/22".parse()?, &site.racks.switches[0])?;
    let keyless = site.lab.host_at("keyless", "10.77.0.10/22".parse()?, &site.racks.switches[0])?;

    // One computer has its own fabric, and one has the public key of this one.
    let other = Operator::new(this_program(), site.lab.directory().join("other"))?;
    other.done("init")?;
    put_image(&other.path("home"))?;
    let guest = Operator::new(this_program(), site.lab.directory().join("guest"))?;
    guest.write("home/keys/root.pub", fs::read(site.home.path("home/keys/root.pub"))?);
    let _nodes = [join(&other, &neighbour)?, join(&guest, &keyless)?];

    let shown = json(&site, "image show node")?;
    let release = shown["id"].as_str().context("no release")?;
    let root = shown["release"]["root"]["blob"].as_str().context("no root")?;
    let content = fs::read(site.home.store().join("blobs").join(root))?;
    let hidden = [&content[..64], &content[content.len() / 2..][..32], SECRET.as_bytes()];
    let machine = &site.machines["m1"];
    let address = machine.address().context("no address")?;
    let mac = machine.mac.to_string();
    let plain_mac = mac.replace(':', "");

    let mut targets: Vec<(String, bool)> = Vec::new();
    for (route, is_for_members) in routes() {
        let mac = if route.starts_with("/member/") { &plain_mac } else { &mac };
        targets.push((
            route.replace("RELEASE", release).replace("BLOB", root).replace("MAC", mac),
            is_for_members,
        ));
    }
    assert!(targets.iter().filter(|(_, is_for_members)| *is_for_members).count() >= 5);
    let guesses = [
        format!("/boot/{release}/root"),
        format!("/boot/{release}/files/root"),
        format!("/boot.ipxe?mac={mac}"),
        format!("/fleet.json?machine={mac}"),
        format!("/{root}"),
        format!("/blobs/{root}"),
    ];
    targets.extend(guesses.map(|target| (target, false)));

    for (host, server) in [(machine.host()?, address), (&routed, ORIGIN), (&neighbour, address)] {
        for (target, is_for_members) in &targets {
            let over_http = http(host, (server, 80).into(), target)?;
            let over_tftp = tftp(host, server, target)?;
            let place = format!("{} asks {server} for {target}", host.name());
            for answer in [&over_http, &over_tftp] {
                assert!(!hidden.iter().any(|part| contains(answer, part)), "{place}");
            }
            let are_refusals = over_http.starts_with(b"HTTP/1.1 403") && over_tftp.starts_with(b"\0\x05");
            assert!(!is_for_members || are_refusals, "{place}");
        }
        for port in [7744, 7745] {
            let answer = http(host, (server, port).into(), &format!("/blob/{root}"))?;
            assert!(!answer.starts_with(b"HTTP") && !contains(&answer, hidden[0]), "port {port}");
        }
        let page = http(host, (server, 80).into(), "/fleet.txt")?;
        assert!(page.starts_with(b"HTTP/1.1 200"), "the page is public");
        let hardware = http(host, (server, 80).into(), &format!("/fleet.json?hardware={mac}"))?;
        assert!(contains(&hardware, br#""lines":[]"#), "{}", String::from_utf8_lossy(&hardware));
    }

    // A container can bind a low port, and root can on any host.
    for (host, port, mac, refusal) in [
        (machine.host()?, 40_000, plain_mac.as_str(), "user-port"),
        (machine.host()?, 600, &plain_mac, "running"),
        (&routed, 600, &plain_mac, "other-address"),
        (&neighbour, 600, &plain_mac, "other-address"),
        (&neighbour, 600, &neighbour.mac().to_string().replace(':', ""), "no-pxe-request"),
    ] {
        assert_eq!(ask_for_voucher(host, port, ORIGIN, mac)?, format!(r#"{{"refused":"{refusal}"}}"#));
    }

    keyless.events().wait_for_name("not-admitted", DEADLINE)?;
    assert!(!guest.run("config get got").status.success() && !guest.path("got").exists());
    eventually("the operator to see who waits", DEADLINE, || {
        let members = json(&site, "member ls")?;
        ensure!(each(&members["waiting"]).map(|waiting| &waiting["name"]).eq(["keyless"]), "{members}");
        Ok(())
    })?;
    assert_eq!(each(&site.home.status()?.0["peers"]).count(), 1);
    assert_eq!(each(&other.json("status")?["peers"]).count(), 0);
    Ok(())
}
