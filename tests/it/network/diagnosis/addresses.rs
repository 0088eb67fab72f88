//! Machines, BMCs and devices that do not have their fixed address.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use netlab::Mac;
use serde_json::Value;

use super::{NETWORK, address, boot, host, up};
use testkit::link::Link;
use testkit::link::{Farm, mac};
use testkit::operator::Operator;
use testkit::operator::each;
use testkit::{TIMEOUT, eventually};

/// Waits until `status` lists exactly these hosts, each with its reason and its address.
fn wait_for_differences(
    operator: &Operator,
    expected: &[(&str, &str, Option<Ipv4Addr>)],
) -> anyhow::Result<()> {
    let is_expected = |status: &Value| {
        let found = each(&status["address_differences"]).map(|difference| {
            let text = |field: &str| difference[field].as_str().unwrap_or_default();
            (text("name"), text("reason"), text("observed").parse().ok())
        });
        status["address_differences"].is_array() && found.eq(expected.iter().copied())
    };
    operator.wait("status", is_expected).map(drop)
}

/// Waits until `name` has exactly these addresses in `/etc/hosts` of a machine.
fn wait_for_hosts(
    operator: &Operator,
    machine: &str,
    name: &str,
    expected: &[Ipv4Addr],
) -> anyhow::Result<()> {
    let read = || fs::read_to_string(operator.path(&format!("{machine}.etc/hosts"))).unwrap_or_default();
    let addresses = || -> Vec<Ipv4Addr> {
        let text = read();
        let lines = text.lines().filter_map(|line| line.split('#').next());
        let lines = lines.filter(|line| line.split_whitespace().any(|word| word == name));
        lines.filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect()
    };
    eventually(&format!("{name} is {expected:?}"), TIMEOUT, || (addresses() == expected).then_some(()))
        .with_context(read)
}

fn lease(farm: &Farm, client: u8) -> anyhow::Result<Ipv4Addr> {
    Ok(farm.lease(&BTreeSet::from([client]))?[&client].0.address)
}

#[test]
fn beside_a_sites_server_status_names_each_address_that_differs() -> anyhow::Result<()> {
    let Some(link) = Link::new("site-addresses")? else { return Ok(()) };
    let operator = link.operator_with_image(NETWORK)?;
    let site = host(&link, "site", 3)?;
    let mut dnsmasq = site.command("dnsmasq");
    dnsmasq.args(["--no-daemon", "--conf-file=/dev/null", "--port=0", "--no-ping", "--leasefile-ro"]);
    dnsmasq.arg("--dhcp-range=192.168.50.100,192.168.50.120");
    let s1 = host(&link, "s1", 130)?;
    let s2 = host(&link, "s2", 12)?;
    dnsmasq.arg(format!("--dhcp-host={},{}", s1.mac(), address(130)));
    dnsmasq.arg(format!("--dhcp-host={},{}", s2.mac(), address(12)));
    site.spawn("dnsmasq", &mut dnsmasq)?.wait_for_log("DHCP, IP range", TIMEOUT)?;
    let configure = |of_s1: Ipv4Addr, of_switch: Ipv4Addr| {
        operator.set_configuration(&format!(
            "node.s1 = {{mac = '{}', address = '{of_s1}'}}\nnode.s2 = {{mac = '{}', address = '192.168.50.12'}}\n\
             device.leaf = {{mac = '{}', address = '{of_switch}'}}",
            s1.mac(),
            s2.mac(),
            Mac(mac(1)),
        ))
    };
    configure(address(11), address(20))?;
    let laptop = up(&link, &operator)?;
    laptop.wait_for_stage("yielded")?;
    // Alone, this node is the one that writes the record.
    let leased = lease(&Farm::new(&link.bare_host("leaf")?)?, 1)?;
    let machine = boot(&operator, &s1, 130, false)?;
    boot(&operator, &s2, 12, false)?;

    wait_for_differences(
        &operator,
        &[("leaf", "other-server", Some(leased)), ("s1", "other-server", Some(address(130)))],
    )?;
    let detail = "has 192.168.50.130, not its fixed address 192.168.50.11";
    let remedy = "Reserve the address in that server";
    operator.wait_for_text(
        "status",
        &["needs a person", detail, remedy, "leaf does not have its fixed address"],
    )?;
    operator.wait_for_text("explain s1", &["misconfigured", detail, remedy])?;
    operator.wait_for_text("explain leaf", &[&leased.to_string(), remedy])?;
    // This node has started after the device's request.
    operator.wait_for_text("status --state s2.state", &[&format!("has {leased}, not its fixed address")])?;
    operator
        .wait_for_text("inventory", &["s1 ansible_host=192.168.50.130", "s2 ansible_host=192.168.50.12"])?;
    for machine in ["s1", "s2"] {
        wait_for_hosts(&operator, machine, "s1", &[address(130)])?;
    }

    machine.wait_for_stage("yielded")?;
    let messages = configure(address(13), address(20))?;
    ensure!(messages.contains("the other server reserves the fixed addresses of s1:"), "{messages}");
    operator.done("config status --wait")?;
    let applied = operator.json("config status")?;
    ensure!(
        each(&applied["machines"]).all(|machine| machine["state"] == "done"),
        "a reboot cannot help: {applied}"
    );
    wait_for_hosts(&operator, "s2", "s1", &[address(130)])?;

    configure(address(130), leased)?;
    wait_for_differences(&operator, &[])?;
    operator.wait_for_text("status", &["All 2 machines are up.\n"])?;
    wait_for_hosts(&operator, "s2", "s1", &[address(130)])
}

#[test]
fn with_the_fabrics_leases_status_names_a_bmc_and_a_device() -> anyhow::Result<()> {
    let Some(link) = Link::new("device-addresses")? else { return Ok(()) };
    let operator = link.operator_with_image(NETWORK)?;
    let m1 = host(&link, "m1", 201)?;
    let m2 = host(&link, "m2", 202)?;
    let machines = format!("node.m1.mac = '{}'\nnode.m2.mac = '{}'\n", m1.mac(), m2.mac());
    let bmc = format!(
        "subnet.'172.20.9.0/24'.pools = '172.20.9.200-172.20.9.210'\n\
         node.m1.bmc = {{mac = '{}', address = '172.20.9.11', user = 'admin'}}\n",
        Mac(mac(1))
    );
    let pdu = |last| format!("device.pdu = {{mac = '{}', address = '{}'}}\n", Mac(mac(2)), address(last));
    operator.set_configuration(&format!("{machines}{bmc}"))?;
    up(&link, &operator)?;
    boot(&operator, &m1, 201, false)?;
    boot(&operator, &m2, 202, false)?;
    let farm = Farm::new(&link.bare_host("devices")?)?;
    let of_bmc = ("m1-bmc", "other-subnet", Some(lease(&farm, 1)?));
    wait_for_differences(&operator, &[of_bmc])?;
    operator.wait_for_text("status", &["m1-bmc", "not its fixed address 172.20.9.11", "VLAN"])?;

    operator.set_configuration(&format!("{machines}{bmc}{}", pdu(202)))?;
    wait_for_differences(&operator, &[of_bmc, ("pdu", "taken", None)])?;
    let of_pdu = lease(&farm, 2)?;
    wait_for_differences(&operator, &[of_bmc, ("pdu", "taken", Some(of_pdu))])?;
    operator.wait_for_text("status", &["its fixed address 192.168.50.202 is in use by m2"])?;
    operator.done("config status --wait")?;
    for machine in ["m1", "m2"] {
        wait_for_hosts(&operator, machine, "m2", &[address(202)])?;
        wait_for_hosts(&operator, machine, "pdu", &[])?;
    }

    operator.set_configuration(&format!("{machines}{}", pdu(20)))?;
    wait_for_differences(&operator, &[("pdu", "earlier-lease", Some(of_pdu))])?;
    operator.done("config status --wait")?;
    ensure!(lease(&farm, 2)? == address(20), "the remedy does not help");
    wait_for_differences(&operator, &[])?;
    wait_for_hosts(&operator, "m1", "pdu", &[address(20)])?;
    wait_for_hosts(&operator, "m1", "m2", &[address(202)])
}
