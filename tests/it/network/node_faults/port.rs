//! A running fabric moves its HTTP service to another port.

use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Context, ensure};

use crate::network::page::explain::IPXE;
use testkit::link::{CLIENTS, Farm, Link, RETRY, put_image};
use testkit::racks::ORIGIN;
use testkit::site::DEADLINE;
use testkit::site::{Goal, Options, Site};
use testkit::{TIMEOUT, eventually};

const PORT: u16 = 7780;

fn serves(site: &Site, address: Ipv4Addr, port: u16) -> anyhow::Result<()> {
    site.home.get(&format!("http://{address}:{port}/clock")).map(drop)
}

fn set_port(site: &mut Site, port: Option<u16>) -> anyhow::Result<()> {
    site.home.http_port = port;
    site.home.configure()
}

/// Boots a machine, and checks that it has got `port` and serves it.
fn boots_with(site: &mut Site, name: &str, port: u16) -> anyhow::Result<()> {
    site.add(name, 0, Goal::Init)?;
    site.boot(&[name])?;
    let line = site.machines[name].progress().line;
    ensure!(line.contains(&format!("bootfabric.http-port={PORT}")) == (port == PORT), "{line}");
    serves(site, site.machines[name].address().context("no address")?, port)
}

#[test]
fn machines_boot_while_the_port_changes() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("port", &Options::default(), 2)? else { return Ok(()) };
    let free = site.machines["m1"].address().context("no address")?;
    let taken = site.machines["m2"].address().context("no address")?;
    let other_server = site.machines["m2"].host()?.run_in(|| TcpListener::bind((taken, PORT)))??;

    let booting = site.add_many("b", 3, 0, Goal::Init)?;
    site.power_on(&booting)?;
    set_port(&mut site, Some(PORT))?;
    for name in &booting {
        let machine = &site.machines[name];
        eventually("a machine has booted", DEADLINE, || machine.check_booted())?;
        ensure!(machine.progress().failures == 0, "{}", machine.describe());
        eventually("it has the new port", DEADLINE, || {
            serves(&site, machine.address().context("no address")?, PORT)
        })?;
    }
    for address in [ORIGIN, free] {
        eventually("a node has the new port", DEADLINE, || serves(&site, address, PORT))?;
        serves(&site, address, 80)?;
    }
    serves(&site, taken, 80)?;
    drop(other_server);
    eventually("the last node has the new port", DEADLINE, || serves(&site, taken, PORT))?;
    boots_with(&mut site, "new", PORT)?;

    set_port(&mut site, None)?;
    let address = site.machines["new"].address().context("no address")?;
    eventually("a node returns to port 80", DEADLINE, || serves(&site, address, 80))?;

    for (port, why) in [(7744, "swarm"), (22, "ssh"), (0, "not a port")] {
        let refusal = set_port(&mut site, Some(port)).err().context("it was accepted")?.to_string();
        ensure!(refusal.contains("http-port") && refusal.contains(why), "{refusal}");
    }
    Ok(())
}

#[test]
fn a_fabric_that_begins_on_another_port_leaves_port_80_alone() -> anyhow::Result<()> {
    let Some(link) = Link::new("init-port")? else { return Ok(()) };
    let operator = link.operator("operator")?;
    insta::assert_snapshot!("port_of_swarm", operator.transcript("init --http-port 7744"));
    operator.done(&format!("init --http-port {PORT}"))?;
    put_image(&operator.path("home"))?;
    let host = link.host("origin", "10.77.0.1/22")?;
    let _ingress = host.run_in(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)))??;
    let _node = operator.up_on(&host)?;

    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    let offered = || {
        farm.send(1, 1, Ipv4Addr::UNSPECIFIED, IPXE).unwrap();
        farm.within(RETRY / 2).map(|offer| offer.file).find(|file| !file.is_empty())
    };
    let url = eventually("an offer with a script", TIMEOUT, offered)?;
    ensure!(url.starts_with(&format!("http://10.77.0.1:{PORT}/")), "{url}");
    host.run_in(|| std::net::TcpStream::connect(("10.77.0.1", PORT)))??;
    Ok(())
}
