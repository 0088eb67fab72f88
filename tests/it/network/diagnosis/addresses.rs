//! Machines, BMCs and devices that do not have their fixed address.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use netlab::Mac;
use serde_json::Value;

use super::{Office, address};
use testkit::link::{Farm, mac};
use testkit::operator::each;
use testkit::{TIMEOUT, eventually, this_program};

impl Office {
    /// Waits until `status` lists exactly these hosts, each with its reason and its address.
    fn wait_for_differences(&self, expected: &[(&str, &str, Option<Ipv4Addr>)]) -> anyhow::Result<()> {
        let is_expected = |status: &Value| {
            let found = each(&status["address_differences"]).map(|it| {
                let text = |field: &str| it[field].as_str().unwrap_or_default();
                (text("name"), text("reason"), text("observed").parse().ok())
            });
            status["address_differences"].is_array() && found.eq(expected.iter().copied())
        };
        self.operator.wait("status", is_expected).map(drop)
    }

    /// Waits until a command prints all of `texts`.
    fn wait_for_text(&self, words: &str, texts: &[&str]) -> anyhow::Result<()> {
        let has_all = |shown: String| texts.iter().all(|text| shown.contains(text)).then_some(());
        eventually(&format!("{words} says {texts:?}"), TIMEOUT, || has_all(self.text(words)))
            .with_context(|| self.text(words))
    }

    /// Waits until `name` has exactly these addresses in `/etc/hosts` of a machine.
    fn wait_for_hosts(&self, machine: &str, name: &str, expected: &[Ipv4Addr]) -> anyhow::Result<()> {
        let read =
            || fs::read_to_string(self.operator.path(&format!("{machine}.etc/hosts"))).unwrap_or_default();
        let addresses = || -> Vec<Ipv4Addr> {
            let text = read();
            let lines = text.lines().filter_map(|line| line.split('#').next());
            let lines = lines.filter(|line| line.split_whitespace().any(|word| word == name));
            lines.filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect()
        };
        eventually(&format!("{name} is {expected:?}"), TIMEOUT, || (addresses() == expected).then_some(()))
            .with_context(read)
    }
}

fn lease(farm: &Farm, client: u8) -> anyhow::Result<Ipv4Addr> {
    Ok(farm.lease(&BTreeSet::from([client]))?[&client].0.address)
}

#[test]
fn beside_a_sites_server_status_names_each_address_that_differs() -> anyhow::Result<()> {
    let Some(office) = Office::new("site-addresses", false)? else { return Ok(()) };
    let site = office.host("site", 3)?;
    let mut dnsmasq = site.command("dnsmasq");
    dnsmasq.args(["--no-daemon", "--conf-file=/dev/null", "--port=0", "--no-ping", "--leasefile-ro"]);
    dnsmasq.arg("--dhcp-range=192.168.50.100,192.168.50.120");
    let s1 = office.host("s1", 130)?;
    let s2 = office.host("s2", 12)?;
    dnsmasq.arg(format!("--dhcp-host={},{}", s1.mac(), address(130)));
    dnsmasq.arg(format!("--dhcp-host={},{}", s2.mac(), address(12)));
    site.spawn("dnsmasq", &mut dnsmasq)?.wait_for_log("DHCP, IP range", TIMEOUT)?;
    let configure = |of_s1: Ipv4Addr, of_switch: Ipv4Addr| {
        office.configure(&format!(
            "node.s1 = {{mac = '{}', address = '{of_s1}'}}\nnode.s2 = {{mac = '{}', address = '192.168.50.12'}}\n\
             device.leaf = {{mac = '{}', address = '{of_switch}'}}",
            s1.mac(),
            s2.mac(),
            Mac(mac(1)),
        ))
    };
    configure(address(11), address(20))?;
    let laptop = office.up()?;
    laptop.wait_for_stage("yielded")?;
    // Alone, this node is the one that writes the record.
    let leased = lease(&Farm::new(&office.link.lab.host("leaf", &office.link.switch)?)?, 1)?;
    let machine = office.boot(this_program(), &s1, 130)?;
    office.boot(this_program(), &s2, 12)?;

    office.wait_for_differences(&[
        ("leaf", "other-server", Some(leased)),
        ("s1", "other-server", Some(address(130))),
    ])?;
    let detail = "has 192.168.50.130, not its fixed address 192.168.50.11";
    let remedy = "Reserve the address in that server";
    office.wait_for_text(
        "status",
        &["needs a person", detail, remedy, "leaf does not have its fixed address"],
    )?;
    office.wait_for_text("explain s1", &["misconfigured", detail, remedy])?;
    office.wait_for_text("explain leaf", &[&leased.to_string(), remedy])?;
    // This node has started after the device's request.
    office.wait_for_text("status --state s2.state", &[&format!("has {leased}, not its fixed address")])?;
    office
        .wait_for_text("inventory", &["s1 ansible_host=192.168.50.130", "s2 ansible_host=192.168.50.12"])?;
    for machine in ["s1", "s2"] {
        office.wait_for_hosts(machine, "s1", &[address(130)])?;
    }

    machine.wait_for_stage("yielded")?;
    let said = configure(address(13), address(20))?;
    ensure!(said.contains("the other server reserves the fixed addresses of s1:"), "{said}");
    office.operator.done("config status --wait")?;
    let applied = office.operator.json("config status")?;
    ensure!(each(&applied["machines"]).all(|it| it["state"] == "done"), "a reboot cannot help: {applied}");
    office.wait_for_hosts("s2", "s1", &[address(130)])?;

    configure(address(130), leased)?;
    office.wait_for_differences(&[])?;
    office.wait_for_text("status", &["All 2 machines are up.\n"])?;
    office.wait_for_hosts("s2", "s1", &[address(130)])
}

#[test]
fn with_the_fabrics_leases_status_names_a_bmc_and_a_device() -> anyhow::Result<()> {
    let Some(office) = Office::new("device-addresses", false)? else { return Ok(()) };
    let m1 = office.host("m1", 201)?;
    let m2 = office.host("m2", 202)?;
    let machines = format!("node.m1.mac = '{}'\nnode.m2.mac = '{}'\n", m1.mac(), m2.mac());
    let bmc = format!(
        "subnet.'172.20.9.0/24'.pools = '172.20.9.200-172.20.9.210'\n\
         node.m1.bmc = {{mac = '{}', address = '172.20.9.11', user = 'admin'}}\n",
        Mac(mac(1))
    );
    let pdu = |last| format!("device.pdu = {{mac = '{}', address = '{}'}}\n", Mac(mac(2)), address(last));
    office.configure(&format!("{machines}{bmc}"))?;
    office.up()?;
    office.boot(this_program(), &m1, 201)?;
    office.boot(this_program(), &m2, 202)?;
    let farm = Farm::new(&office.link.lab.host("devices", &office.link.switch)?)?;
    let of_bmc = ("m1-bmc", "other-subnet", Some(lease(&farm, 1)?));
    office.wait_for_differences(&[of_bmc])?;
    office.wait_for_text("status", &["m1-bmc", "not its fixed address 172.20.9.11", "VLAN"])?;

    office.configure(&format!("{machines}{bmc}{}", pdu(202)))?;
    office.wait_for_differences(&[of_bmc, ("pdu", "taken", None)])?;
    let of_pdu = lease(&farm, 2)?;
    office.wait_for_differences(&[of_bmc, ("pdu", "taken", Some(of_pdu))])?;
    office.wait_for_text("status", &["its fixed address 192.168.50.202 is in use by m2"])?;
    office.operator.done("config status --wait")?;
    for machine in ["m1", "m2"] {
        office.wait_for_hosts(machine, "m2", &[address(202)])?;
        office.wait_for_hosts(machine, "pdu", &[])?;
    }

    office.configure(&format!("{machines}{}", pdu(20)))?;
    office.wait_for_differences(&[("pdu", "earlier-lease", Some(of_pdu))])?;
    office.operator.done("config status --wait")?;
    ensure!(lease(&farm, 2)? == address(20), "the remedy does not help");
    office.wait_for_differences(&[])?;
    office.wait_for_hosts("m1", "pdu", &[address(20)])?;
    office.wait_for_hosts("m1", "m2", &[address(202)])
}
