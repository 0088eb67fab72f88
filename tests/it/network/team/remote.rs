//! `docs/04-networking/08-remote.md`: an operator behind a router, NAT or a tunnel.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, ensure};
use netlab::{Host, Switch};

use super::{Team, alone, build, colleague, refused};
use crate::repository::manual::block_with;
use testkit::link::{Farm, Link, PXE_CLIENT, RETRY};
use testkit::operator::{Operator, each};
use testkit::parts::has;
use testkit::parts::run;
use testkit::{TIMEOUT, eventually};

/// The machine that the guide names, and the one that the tests have.
const PEERS: (&str, &str) = ("10.77.0.23", "10.77.0.11");
const GATEWAY: &str = "192.168.178.1";
const LAPTOP: &str = "192.168.178.20";
/// Hides all other networks behind the router's address on the machines' switch.
const NAT: &str = "add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }; \
                   add rule ip nat out oifname eth0 masquerade";

/// A colleague's computer in a network without DHCP, whose router also reaches the machine `m1`.
struct RemoteNetwork {
    bob: Operator,
    laptop: Host,
    gateway: Host,
    switch: Switch,
    team: Team,
}

fn ip(host: &Host, words: &str) -> anyhow::Result<String> {
    Ok(host.namespace().ip(&Vec::from_iter(words.split(' ')))?)
}

/// Whether a node answers the firmware of a computer.
fn is_answered(farm: &Farm, client: u8) -> anyhow::Result<bool> {
    farm.send(client, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT)?;
    Ok(farm.within(RETRY).any(|reply| reply.xid == u32::from(client)))
}

impl RemoteNetwork {
    fn new(name: &'static str) -> anyhow::Result<Option<Self>> {
        let Some(team) = Team::with_machines(name, 1)? else { return Ok(None) };
        let bob = colleague(&team.ann, "bob")?;
        team.origin.process.kill()?;
        let switch = team.link.lab.switch("house")?;
        let gateway = team.link.host("gateway", "10.77.0.5/22")?;
        gateway.connect(&switch, "eth1")?;
        ip(&gateway, &format!("address add {GATEWAY}/24 dev eth1"))?;
        gateway.run_in(|| fs::write("/proc/sys/net/ipv4/ip_forward", "1"))??;
        run(gateway.command("nft").arg(NAT));
        let laptop = team.link.lab.host_at("laptop", format!("{LAPTOP}/24").parse()?, &switch)?;
        Ok(Some(Self { bob, laptop, gateway, switch, team }))
    }

    /// Leads the laptop's route to the machines through `tun0`.
    fn start_tunnel(&self) -> anyhow::Result<()> {
        for (host, number, other) in [(&self.gateway, 1, LAPTOP), (&self.laptop, 2, GATEWAY)] {
            ip(host, "tuntap add tun0 mode tun")?;
            ip(host, &format!("address add 172.30.0.{number}/24 dev tun0"))?;
            ip(host, "link set tun0 mtu 1420 up")?;
            let mut end = host.command("python3");
            host.spawn("tunnel", end.args(["-c", include_str!("tunnel.py"), other]))?
                .wait_for_log("ready", TIMEOUT)?;
        }
        ip(&self.laptop, "route add 10.77.0.0/22 via 172.30.0.1").map(drop)
    }

    fn wait_for_machine(&self) -> anyhow::Result<()> {
        let is_online = |machine: &serde_json::Value| machine["name"] == "m1" && machine["online"] == true;
        self.bob.wait("status", |status| each(&status["machines"]).any(is_online)).map(drop)
    }
}

#[test]
fn an_operator_behind_a_tunnel_and_nat_commands_the_fabric() -> anyhow::Result<()> {
    let Some(house) = RemoteNetwork::new("tunnel")? else { return Ok(()) };
    let RemoteNetwork { bob, laptop, team, .. } = &house;
    house.start_tunnel()?;
    let refusal = bob.command_on(laptop, "up --interface tun0").output()?;
    insta::assert_snapshot!(
        "tunnel",
        testkit::transcript::of("up --interface tun0", &refusal, &bob.directory)
    );

    let line = block_with("docs/04-networking/08-remote.md", "--dhcp off").replace(PEERS.0, PEERS.1);
    let (_, options) = line.split_once("bootfabric up ").context("the guide has no `up`")?;
    let _node =
        bob.up_with_options(laptop, &options.lines().next().unwrap_or_default().replace("wg0", "tun0"))?;
    house.wait_for_machine()?;

    let machines = fs::read_to_string(team.ann.path("machines.toml"))?;
    fs::write(bob.path("cluster.toml"), machines + "all.files.'/etc/motd'.text = 'from afar'")?;
    bob.done("config set cluster.toml --yes")?;
    bob.done("config status --wait")?;
    team.ann.wait_for_file(&team.machines[0], "motd", Some("from afar"))?;
    let release = build(bob)?;
    bob.done("image release node@2")?;
    let farm = Farm::new(&team.link.host("clients", testkit::link::CLIENTS)?)?;
    let gives = || testkit::operator::release_for(&house.gateway, team.machines[0].address).ok();
    eventually("the machine boots others with the new version", TIMEOUT, || {
        gives().filter(|given| *given == release)
    })?;

    bob.done("dhcp stop")?;
    ensure!(!is_answered(&farm, 1)?);
    assert_eq!(bob.json("dhcp resume")?["answering"][0], "m1");
    farm.lease(&[2].into())?;
    has(&refused(bob, "dhcp resume", "failed")?, &["is signed", "cannot see the result"]);
    for words in ["status --check", "explain m1", "hardware", "report -o report.md"] {
        bob.done(words)?;
    }
    Ok(())
}

#[test]
fn up_boots_nobody_on_a_foreign_link_unless_no_machine_answers() -> anyhow::Result<()> {
    let Some(house) = RemoteNetwork::new("foreign-link")? else { return Ok(()) };
    let RemoteNetwork { bob, laptop, team, .. } = &house;
    ip(laptop, &format!("route add default via {GATEWAY}"))?;
    let neighbour = team.link.lab.host_at("neighbour", "192.168.178.30/24".parse()?, &house.switch)?;
    let farm = Farm::new(&neighbour)?;
    // The second start knows the machine from the first.
    for (client, peer) in [(1, format!("--peer {}", PEERS.1)), (2, String::new())] {
        let node = bob.up_with_options(laptop, &format!("--interface eth0 {peer}"))?;
        house.wait_for_machine()?;
        ensure!(!is_answered(&farm, client)? && !ip(laptop, "-4 address")?.contains("10.77."));
        node.wait_for_log("answers no DHCP, as with", TIMEOUT)?;
        let known = || fs::read_to_string(bob.path("home/store/peers.json")).unwrap_or_default();
        eventually("a known peer", TIMEOUT, || known().contains(PEERS.1).then_some(()))?;
        node.kill()?;
    }

    // Two NICs: the machine answers through the router, but it is also on the link of the named one.
    laptop.connect(&team.link.switch, "eth1")?;
    ip(laptop, "address add 172.16.0.9/24 dev eth1")?;
    let node = bob.up_with_options(laptop, "--interface eth1")?;
    has(&ip(laptop, "-4 address show eth1")?, &["10.77."]);
    node.terminate()?;
    node.wait(TIMEOUT)?;

    team.machines[0].process.kill()?;
    let _node = bob.up_with_options(laptop, &format!("--interface eth0 --peer {}", PEERS.1))?;
    farm.lease(&[3].into()).map(drop)
}

#[test]
fn commands_in_another_directory_reach_a_node_with_a_relative_fabric() -> anyhow::Result<()> {
    let Some(link) = Link::new("relative")? else { return Ok(()) };
    let ann = alone(&link.lab.directory().join("ann"), "")?;
    let host = link.host("ann", "10.77.0.1/22")?;
    let _node = ann.up_with_options(&host, "--interface eth0")?;
    let checkout = ann.path("checkout");
    fs::create_dir(&checkout)?;
    fs::write(checkout.join("cluster.toml"), "all.files.'/etc/motd'.text = 'x'")?;
    let elsewhere = |mut command: Command, words: &str| {
        command.args(words.split(' ')).current_dir(&checkout).env("BOOTFABRIC_DIR", ann.path("home"));
        run(command.env("BOOTFABRIC_STATE", "../state"));
    };
    elsewhere(Command::new(&ann.program), "config set cluster.toml --yes");
    elsewhere(host.command(&ann.program), "node upgrade");
    elsewhere(Command::new(&ann.program), "config undo --yes");
    assert_eq!(fs::read_dir(&checkout)?.count(), 1, "a command has made files in its directory");
    Ok(())
}
