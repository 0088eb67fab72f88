//! Routed racks, and switches and firewalls as sites run them.

mod firewalls;
mod nics;

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::ensure;
use netlab::PortFilter;
use serde_json::Value;
use testkit::racks::{Machine, ORIGIN, Relay, Site, agree};

use testkit::operator::each;
use testkit::{TIMEOUT, eventually};

/// Machine 1 has a fixed address in rack 1, to which the relay forwards too.
const FIXED: &str = "node.m1 = {mac = '02:00:00:00:01:01', address = '10.77.1.5'}\n";
const TARGET: Ipv4Addr = Ipv4Addr::new(10, 77, 1, 5);

fn rack_of(address: Ipv4Addr) -> u8 {
    address.octets()[2]
}

fn racks_boot_themselves(name: &str, relay: Relay) -> anyhow::Result<()> {
    let Some(site) = Site::new(name, 3, FIXED)? else { return Ok(()) };
    site.racks.relay(relay, &[ORIGIN, TARGET])?;
    let first = site.boot(1, 1)?;
    assert_eq!((first.server, first.address(), first.config.rack.as_str()), (ORIGIN, TARGET, "10.77.1.0-24"));
    site.remove_origin()?;
    // The second is a neighbour of the first. The others have empty racks, and one of those is the first subnet.
    let others = [site.boot(2, 1)?, site.boot(3, 2)?, site.boot(4, 0)?];
    assert_eq!(
        others.each_ref().map(|offer| (offer.server, rack_of(offer.address()))),
        [1, 2, 0].map(|rack| (TARGET, rack))
    );
    let [second, third, fourth] = &others;
    agree(&[&first, second, third, fourth])?;

    let fifth = site.boot(5, 2)?;
    assert_eq!(fifth.config.first_peers[0], third.address(), "the script names the rack mate first");
    site.racks.set_spine(false)?;
    let alone = [site.boot(6, 0)?, site.boot(7, 1)?, site.boot(8, 2)?];
    assert_eq!(
        alone.each_ref().map(|offer| [offer.server, offer.address()].map(rack_of)),
        [[0; 2], [1; 2], [2; 2]]
    );
    site.racks.set_spine(true)?;
    agree(&[&first, &fifth].into_iter().chain(&others).chain(&alone).collect::<Vec<_>>())
}

#[test]
fn racks_boot_themselves_behind_dnsmasq() -> anyhow::Result<()> {
    racks_boot_themselves("racks-dnsmasq", Relay::Dnsmasq)
}

#[test]
fn racks_boot_themselves_behind_dhcrelay() -> anyhow::Result<()> {
    racks_boot_themselves("racks-dhcrelay", Relay::Isc)
}

#[test]
fn after_a_power_failure_machines_with_disks_keep_their_addresses_and_boot_all_racks() -> anyhow::Result<()> {
    let Some(site) = Site::new("racks-power", 3, FIXED)? else { return Ok(()) };
    site.racks.relay(Relay::Dnsmasq, &[ORIGIN, TARGET])?;
    let boot = |number, rack| site.boot_on(&site.cable(number, rack)?, false);
    let before = [boot(1, 1)?, boot(2, 1)?, boot(3, 0)?];
    site.remove_origin()?;
    for machine in &before {
        let known = || std::fs::read_to_string(machine.config.store.join("peers.json")).unwrap_or_default();
        eventually("it has stored its peers", TIMEOUT, || {
            (known().matches(":7744").count() == 3).then_some(())
        })?;
    }
    before.iter().try_for_each(Machine::power_off)?;

    // The router is the last to return.
    site.racks.set_spine(false)?;
    let [one, two, three] = before.each_ref().map(|machine| site.start_from_disk(machine));
    let after = [one?, two?, three?];
    for (machine, address) in after.iter().zip(before.each_ref().map(Machine::address)) {
        assert_eq!(machine.wait("its status", |_| true)?["address"], address.to_string());
        let route = machine.host.namespace().ip(&["route", "show", "default"])?;
        ensure!(route.contains(&format!("via 10.77.{}.1 ", rack_of(address))), "{route}");
    }
    let near = site.boot(4, 0)?;
    site.racks.set_spine(true)?;
    let far = site.boot(5, 2)?;
    agree(&after.iter().chain([&near, &far]).collect::<Vec<_>>())
}

#[test]
fn machines_boot_while_snooping_trusts_one_node() -> anyhow::Result<()> {
    let Some(site) = Site::new("snooping", 1, "")? else { return Ok(()) };
    for number in 1..=8 {
        let host = site.cable(number, 0)?;
        host.port().filter(PortFilter { multicast: false, dhcp_replies: true })?;
        assert_eq!(site.boot_on(&host, true)?.server, ORIGIN);
    }
    Ok(())
}

/// Waits until `explain` has this word for a machine.
fn wait_for_gap(site: &Site, machine: &str, gap: &str) -> anyhow::Result<Value> {
    eventually(gap, 3 * TIMEOUT, || {
        let explained = site.operator.json(&format!("explain {machine}"))?;
        ensure!(explained["gap"] == gap, "{explained}");
        Ok(explained)
    })
}

#[test]
#[ignore = "soak: waits for the timers of probes; a unit test covers it in paused time"]
fn a_node_behind_a_firewall_is_named_and_one_witness_does_not_take_it_out_of_service() -> anyhow::Result<()> {
    let Some(site) = Site::new("firewalled", 1, "")? else { return Ok(()) };
    let machine = site.boot(1, 0)?;
    let nft = |rules: &str| machine.host.command("nft").arg(rules).status();
    let chain = "add table inet f; add chain inet f i { type filter hook input priority 0; policy drop; }";
    ensure!(
        nft(&format!(
            "{chain}; add rule inet f i ct state established accept; add rule inet f i tcp dport 80 accept"
        ))?
        .success()
    );
    let explained = wait_for_gap(&site, "m1", "firewall")?;
    let own = "its own firewall blocks 67/udp, 69/udp, 4011/udp, 7744/tcp on eth0";
    assert_eq!(explained["machine"]["detail"], own);
    // Now its own probes pass, as with a filter in the switch.
    ensure!(nft("add rule inet f i ip ttl 0 accept")?.success());
    let is_reported =
        |explained: &Value| explained["machine"]["detail"] == "origin cannot reach 7744/tcp, 69/udp";
    eventually("the report", 3 * TIMEOUT, || site.operator.json("explain m1").ok().filter(is_reported))?;
    let status = String::from_utf8(site.operator.run("status").stdout)?;
    ensure!(status.contains("m1 could not boot others because of a firewall"), "{status}");
    let is_named =
        |status: &Value| each(&status["machines"]).any(|machine| machine["faults"][0] == "blocked");
    let knowing = machine.wait("it knows of the report", is_named)?;
    assert_eq!(knowing["serves_boot"], true);
    ensure!(nft("flush ruleset")?.success());
    site.operator.wait("status", |status| !is_named(status))?;
    ensure!(machine.host.events().wait_for_name("stepped-back", Duration::ZERO).is_err());
    Ok(())
}

#[test]
fn opening_the_ports_is_not_advised_if_the_configuration_does_it_already() -> anyhow::Result<()> {
    let Some(site) = Site::new("opened-in-vain", 1, "all.agent.open-ports = true")? else { return Ok(()) };
    let machine = site.boot(1, 0)?;
    let rules = "table inet f { chain i { type filter hook input priority 0; udp dport 69 drop; }; }";
    ensure!(machine.host.command("nft").arg(rules).status()?.success());
    let explained = wait_for_gap(&site, "m1", "firewall")?.to_string();
    ensure!(explained.contains("sudo nft ") && !explained.contains("open-ports"), "{explained}");
    Ok(())
}

#[test]
fn a_node_that_two_others_cannot_reach_steps_back_until_they_can() -> anyhow::Result<()> {
    let Some(site) = Site::new("two-witnesses", 1, "")? else { return Ok(()) };
    let machine = site.boot(1, 0)?;
    let _witness = site.boot(2, 0)?;
    let nft = |rules: &str| machine.host.command("nft").arg(rules).status();
    let chain = "add table inet f; add chain inet f i { type filter hook input priority 0; }";
    let rules = "add rule inet f i tcp dport 80 reject with tcp reset; add rule inet f i udp dport 69 drop";
    ensure!(nft(&format!("{chain}; {rules}"))?.success());
    let event = machine.host.events().wait_for_name("stepped-back", 3 * TIMEOUT)?;
    assert_eq!(event.value["faults"][0], "blocked");
    assert_eq!(event.value["reason"], "m2 and origin cannot reach 80/tcp, 69/udp");
    wait_for_gap(&site, "m1", "firewall")?;
    let status = String::from_utf8(site.operator.run("status").stdout)?;
    ensure!(status.contains("m1 could not boot others because of a firewall"), "{status}");
    let serving = |status: &Value| each(&status["peers"]).filter(|peer| peer["serves_boot"] == true).count();
    site.operator.wait("status", |status| serving(status) == 1)?;
    ensure!(nft("flush ruleset")?.success());
    machine.host.events().wait_for_name("serves-again", 3 * TIMEOUT)?;
    site.operator.wait("status", |status| serving(status) == 2)?;
    Ok(())
}

#[test]
#[ignore = "soak: a silent neighbour is reported after a minute"]
fn port_isolation_is_named() -> anyhow::Result<()> {
    let Some(site) = Site::new("isolated", 1, "")? else { return Ok(()) };
    for number in 1..=2 {
        let host = site.cable(number, 0)?;
        let port = host.port().interface();
        site.racks.switches[0].namespace().ip(&[
            "link",
            "set",
            port,
            "type",
            "bridge_slave",
            "isolated",
            "on",
        ])?;
        site.boot_on(&host, true)?;
    }
    ["m1", "m2"].into_iter().try_for_each(|name| wait_for_gap(&site, name, "isolation").map(drop))
}

/// Boots two machines whose NICs send frames, as on a wire, to switch ports with this MTU.
fn on_ports_with_mtu(site: &Site, mtu: &str) -> anyhow::Result<[Machine; 2]> {
    let [one, two] = [1, 2].map(|number| {
        let host = site.cable(number, 0)?;
        host.namespace().ip(&["link", "set", host.interface(), "gso_max_segs", "1"])?;
        site.racks.switches[0].namespace().ip(&["link", "set", host.port().interface(), "mtu", mtu])?;
        site.boot_on(&host, true)
    });
    let machines = [one?, two?];
    site.operator.wait("status", |status| {
        each(&status["machines"]).filter(|machine| machine["configured"] != 0).count() == 2
    })?;
    Ok(machines)
}

#[test]
fn a_larger_mtu_is_undone_if_the_switch_drops_its_frames() -> anyhow::Result<()> {
    for (name, of_switch, is_undone) in [("small-frames", "1500", true), ("jumbo-frames", "9000", false)] {
        let Some(site) = Site::new(name, 1, "")? else { return Ok(()) };
        let machines = on_ports_with_mtu(&site, of_switch)?;
        site.configure("all.network.fabric = {ports = 'boot', mtu = 9000}")?;
        for machine in &machines {
            let set = machine.host.events().wait_for_name("network-set", TIMEOUT)?;
            assert_eq!(set.value["undone"], is_undone, "{name}");
            let link = machine.host.namespace().ip(&["link", "show", machine.host.interface()])?;
            ensure!(link.contains(&format!("mtu {of_switch} ")), "{link}");
        }
        let says = |machine: &Value| {
            machine["config_problem"].as_str().is_some_and(|why| why.contains("jumbo frames"))
        };
        site.operator.wait("status", |status| each(&status["machines"]).any(says) == is_undone)?;
    }
    Ok(())
}

#[test]
#[ignore = "verify: waits for the timers of probes, which have tests in paused time"]
fn a_port_that_drops_full_frames_is_named() -> anyhow::Result<()> {
    let Some(site) = Site::new("wrong-mtu", 1, "")? else { return Ok(()) };
    let machines = on_ports_with_mtu(&site, "1500")?;
    for Machine { host, .. } in &machines {
        host.namespace().ip(&["link", "set", host.interface(), "mtu", "9000"])?;
    }
    let tested = machines.iter().max_by_key(|machine| machine.address()).unwrap();
    wait_for_gap(&site, tested.host.name(), "mtu").map(drop)
}

#[test]
fn mistakes_in_subnets_are_named_with_their_remedies() -> anyhow::Result<()> {
    let Some(site) = Site::new("subnets", 2, "")? else { return Ok(()) };
    let mistakes = [
        "subnet.'10.77.0.0/25'.pools = '10.77.0.20-10.77.0.29'",
        "subnet.'10.88.0.0/24'.pools = '10.88.0.9-10.88.0.99'",
        "subnet.'10.77.0.0/24'.routers = '10.78.0.1'",
        "node.a = {mac = '02:00:00:00:00:01', address = '10.99.0.1'}",
    ];
    let checks = mistakes.map(|text| {
        site.operator.write("wrong.toml", text);
        site.operator.transcript("config check wrong.toml")
    });
    insta::assert_snapshot!(checks.concat());
    std::fs::write(site.operator.path("cluster.toml"), "subnet.'10.77.0.0/24'.routers = '10.77.0.1'")?;
    site.operator.done("config set --yes cluster.toml")?;
    site.racks.relay(Relay::Dnsmasq, &[ORIGIN])?;
    let host = site.cable(1, 1)?;
    let firmware = "udhcpc -fB -T 1 -t 60 -s /bin/true -V PXEClient:Arch:00000 -i eth0";
    host.spawn("firmware", host.command("busybox").args(firmware.split(' ')))?;
    let explained = wait_for_gap(&site, "02:00:00:00:01:01", "offer")?;
    assert_eq!(explained["machine"]["detail"], "no subnet is configured for its relay 10.77.1.1");
    Ok(())
}
