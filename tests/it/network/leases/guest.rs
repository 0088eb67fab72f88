//! A site's server refuses an address, appears late, or keeps the lease of a replaced NIC.

use std::fs;

use anyhow::{Context, ensure};
use netlab::{Host, Process};
use serde_json::{Value, json};

use super::{GuestNetwork, ORIGIN, SERVER};
use testkit::operator::get;
use testkit::site_servers::{kea, kea_leases};
use testkit::{TIMEOUT, eventually};

const SAME_SUBNET: &str = "--subnet 172.20.0.0/16 --pool 172.20.8.100-172.20.8.200";

/// Returns the settings of a Kea that names a router and a name server. `more` are further fields of its subnet.
fn settings(more: &Value) -> Value {
    let mut subnet = json!({
        "id": 1,
        "subnet": "172.20.0.0/16",
        "pools": [{"pool": "172.20.8.100-172.20.8.200"}],
        "option-data": [{"name": "routers", "data": "172.20.0.254"}, {"name": "domain-name-servers", "data": "172.20.0.53"}],
    });
    for (name, value) in more.as_object().into_iter().flatten() {
        subnet[name] = value.clone();
    }
    json!({"subnet4": [subnet]})
}

#[test]
fn a_machine_leaves_the_sites_pool_for_boot_loaders_even_before_it_gets_another_address() -> anyhow::Result<()>
{
    let Some(network) = GuestNetwork::new("lease-pxe-pool", SAME_SUBNET)? else { return Ok(()) };
    network.operator.set_configuration("subnet.'172.20.0.0/16'.dhcp = 'site'")?;
    let pools = [
        json!({"pool": "172.20.7.1-172.20.7.1", "client-class": "pxe"}),
        json!({"pool": "172.20.8.1-172.20.8.1", "client-class": "others"}),
    ];
    let start = |pools: &[Value]| {
        let mut settings = settings(&json!({"pools": pools}));
        settings["authoritative"] = true.into();
        settings["client-classes"] = json!([
            {"name": "pxe", "test": "substring(option[60].hex,0,9) == 'PXEClient'"},
            {"name": "others", "test": "not member('pxe')"},
        ]);
        kea(&network.site, settings)
    };
    let server = start(&pools[..1])?;
    let _up = network.operator.up_on(&network.origin)?;
    let machine = network.network_boot(&network.link.bare_host("m1")?, true)?;
    assert_eq!(machine.address(), "172.20.7.1");
    let has_left = || (!machine.ip("-4 address").contains("172.20.7.1")).then_some(());
    eventually("the machine gives the address up", TIMEOUT, has_left)?;

    server.kill()?;
    let _server = start(&pools)?;
    network.wait_for_status("172.20.8.1", &[]).with_context(|| machine.process.describe())?;
    network.wait_for_resolver(&machine, "nameserver 172.20.0.53\n")
}

/// Boots a machine from nodes that have this `subnet` section. Then starts Kea, which the next machine finds.
fn with_late_kea(
    name: &'static str,
    subnet: &str,
) -> anyhow::Result<Option<(super::LeaseHolder, [Process; 2], GuestNetwork)>> {
    let Some(network) = GuestNetwork::new(name, SAME_SUBNET)? else { return Ok(None) };
    network.operator.set_configuration(&format!("[subnet.'172.20.0.0/16']\n{subnet}"))?;
    let up = network.operator.up_on(&network.origin)?;
    let machine = network.network_boot(&network.link.bare_host("m1")?, true)?;
    machine.wait_for_any_lease(ORIGIN)?;
    let server = kea(&network.site, settings(&json!({})))?;
    // The node of the machine looks for servers when its link returns.
    machine.host.port().down()?;
    machine.host.port().up()?;
    Ok(Some((machine, [up, server], network)))
}

#[test]
fn when_the_nodes_yield_their_machines_get_the_sites_router_at_once() -> anyhow::Result<()> {
    let Some((machine, _running, network)) = with_late_kea("lease-yield", "")? else { return Ok(()) };
    machine.wait_for_ip("route", "default via 172.20.0.254")?;
    network.wait_for_resolver(&machine, "nameserver 172.20.0.53\n")
}

#[test]
fn another_server_changes_no_route_or_name_server_in_a_subnet_with_routers() -> anyhow::Result<()> {
    let Some((machine, _running, network)) = with_late_kea("lease-routers", "routers = '172.20.0.250'")?
    else {
        return Ok(());
    };
    machine.wait_for_any_lease(SERVER)?;
    // The machine applies a lease before a later configuration.
    network.operator.set_configuration(
        "subnet.'172.20.0.0/16'.routers = '172.20.0.250'\nall.files.'/etc/motd'.text = 'later'",
    )?;
    network.operator.done("config status --wait")?;
    let routes = machine.ip("route");
    ensure!(routes.contains("default via 172.20.0.250") && !routes.contains("172.20.0.254"), "{routes}");
    let resolver = fs::read_to_string(network.operator.path("m1.etc/resolv.conf")).unwrap_or_default();
    ensure!(!resolver.contains("172.20.0.53"), "{resolver}");
    Ok(())
}

#[test]
fn a_spare_boots_as_itself_and_the_operator_learns_of_the_old_lease() -> anyhow::Result<()> {
    let Some(network) = GuestNetwork::new("lease-spare", SAME_SUBNET)? else { return Ok(()) };
    let old = network.link.bare_host("old")?;
    let spare = network.link.bare_host("spare")?;
    let reserve = |host: &Host| {
        let reservation = json!({"hw-address": host.mac().to_string(), "ip-address": "172.20.0.11"});
        kea(&network.site, settings(&json!({"reservations": [reservation]})))
    };
    network.operator.set_configuration(&format!(
        "subnet.'172.20.0.0/16'.dhcp = 'site'\n[node.s1]\nmac = '{}'\naddress = '172.20.0.11'\n",
        old.mac()
    ))?;
    let server = reserve(&old)?;
    let _up = network.operator.up_on(&network.origin)?;
    let machine = network.network_boot(&old, true)?;
    network.wait_for_status("172.20.0.11", &[])?;
    machine.power_off()?;
    network.operator.wait("status", |status| status["peers"] == json!([]))?;

    let messages = network.operator.done(&format!("config replace s1 {} cluster.toml --yes", spare.mac()))?;
    ensure!(messages.contains(&format!("holds 172.20.0.11 for {}", old.mac())), "{messages}");
    server.kill()?;
    fs::remove_file(kea_leases(&network.site)?)?;
    let _server = reserve(&spare)?;
    let lease = lab::light::dhcp::lease(&spare)?.context("the spare gets no address")?;
    assert_eq!(lease.address.to_string(), "172.20.0.11/16");
    let script = String::from_utf8(get(&spare, ORIGIN, "/boot.ipxe")?.1)?;
    ensure!(script.contains("boot.ipxe?mac="), "the node takes the spare for the old NIC:\n{script}");
    Ok(())
}
