//! Virtual machines in routed racks, and on a tagged boot network.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use model::event::Event;
use netlab::{Mac, PortFilter};

use testkit::cluster::assets::RootKind::Busybox;
use testkit::cluster::{Boot, Cluster, MachineNode, STEP_DEADLINE, by_address, make_disk, spawn_node};
use testkit::operator::{each, get};
use testkit::racks::{ORIGIN, Racks, Relay};
use testkit::{eventually, this_program};

const OUTAGE: Duration = Duration::from_secs(300);

#[test]
#[ignore = "verify: only firmware shows that it boots through a relay"]
fn racks_boot_without_the_first_node_without_the_spine_and_after_a_power_failure() -> anyhow::Result<()> {
    let Some(cluster) = Cluster::in_test(Path::new(this_program()), "racks", Busybox, Boot::Bios)? else {
        return Ok(());
    };
    // The lab's images have the subnet 10.77.0.0/22, so the other racks lie above that.
    let lab = cluster.lab();
    let racks = Racks::with_subnets(cluster.lab(), &["10.77.0.1/22", "10.77.4.1/24", "10.77.5.1/24"])?;
    let target = Ipv4Addr::new(10, 77, 4, 5);
    let home = cluster.make_disk_home("origin", "")?;
    let origin = spawn_node(
        lab,
        &racks.switches[0],
        cluster.program(),
        "origin",
        home,
        &["--address", "10.77.0.2/22"],
    )?
    .started()?;
    origin.host.namespace().ip(&["route", "add", "default", "via", "10.77.0.1"])?;
    let installed = format!(
        "node.a = {{mac = '{}', address = '{target}', kernel-args = 'bootfabric.disk=/dev/vda'}}",
        Mac::numbered(0x901)
    );
    origin.configure(&(racks.sections() + &installed))?;
    let dnsmasq = racks.relay(Relay::Dnsmasq, &[ORIGIN, target])?;
    let disk = lab.directory().join("a.disk");
    make_disk(&disk)?;
    // Returns a machine that has booted, its address, and the nodes that sent its root.
    let boot = |name: &str, rack: usize| {
        let spec = if name.starts_with('a') {
            cluster.spec(name).mac(Mac::numbered(0x901)).disk(&disk)
        } else {
            cluster.spec(name)
        };
        let machine =
            MachineNode { name: name.to_owned(), machine: lab.machine(&spec, &racks.switches[rack])? };
        machine.machine.port().filter(PortFilter { multicast: true, dhcp_replies: false })?;
        machine.booted(Busybox)?;
        let address = machine.started()?.address;
        let sources = by_address(&machine.complete("root")?);
        anyhow::Ok((machine, address, sources.into_keys().collect::<Vec<_>>()))
    };
    let (a, address, _) = boot("a", 1)?;
    assert_eq!(address, target);
    origin.process.kill()?;
    origin.host.delete()?;
    let (b, _, sources) = boot("b", 1)?;
    assert_eq!(sources, [target]);
    dnsmasq.kill()?;
    racks.relay(Relay::Isc, &[ORIGIN, target])?;
    let (c, in_empty_rack, _) = boot("c", 2)?;

    racks.set_spine(false)?;
    let end = Instant::now() + OUTAGE;
    let (d, near, _) = boot("d", 1)?;
    let (e, far, sources) = boot("e", 2)?;
    assert_eq!(sources, [in_empty_rack]);
    std::thread::sleep(end.saturating_duration_since(Instant::now()));
    racks.set_spine(true)?;
    for address in [target, in_empty_rack, near, far] {
        eventually(&format!("{address} knows all others"), STEP_DEADLINE, || {
            let metrics = String::from_utf8(get(&racks.router, address, "/metrics").ok()?.1).ok()?;
            metrics.lines().any(|line| line == "bootfabric_peers 4").then_some(())
        })?;
    }

    [a, b, c, d, e].iter().try_for_each(|node| node.machine.kill())?;
    let (_a, address, _) = boot("a-again", 1)?;
    assert_eq!(address, target);
    let (_f, address, sources) = boot("f", 0)?;
    ensure!(sources == [target] && address.octets()[2] < 4, "{address} booted from {sources:?}");
    Ok(())
}

/// This computer's kernel need not have VLANs, so a first machine routes between the tagged network and the origin.
#[test]
#[ignore = "soak: two more boots"]
fn the_first_stage_works_on_a_tagged_network() -> anyhow::Result<()> {
    let Some(cluster) = Cluster::in_test(Path::new(this_program()), "tagged", Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &[])?;
    origin.configure(
        "[node.router]\nmac = '52:54:00:d1:ec:02'\nnetwork.tagged = {on = 'boot', vlan = 100, address = '10.90.0.1/24'}\n\
         [node.tagged]\nmac = '52:54:00:d1:ec:03'\nnetwork.bond0 = {ports = ['boot'], bond = 'active-backup'}\n",
    )?;
    origin.host.namespace().ip(&["route", "add", "10.90.0.0/24", "via", "10.77.0.2"])?;
    let router = cluster.power_on_as(&origin.direct("router", 2, "sysctl.net.ipv4.ip_forward=1")?)?;
    router.booted(Busybox)?;
    let tagged = cluster.power_on_as(&origin.direct_at(
        "tagged",
        3,
        "10.90.0.3/24",
        "bootfabric.vlan=100 bootfabric.gateway=10.90.0.1",
    )?)?;
    tagged.booted(Busybox)?;
    let set = tagged.events().wait_for_name("network-set", STEP_DEADLINE)?;
    ensure!(
        set.value["undone"] == false && each(&set.value["links"]).any(|link| link == "boot.100"),
        "{}",
        set.value
    );
    let (code, _) = get(&origin.host, Ipv4Addr::new(10, 90, 0, 3), "/boot.ipxe")?;
    assert_eq!(code, "200", "it serves on the VLAN, which has moved onto the bond");
    Ok(())
}

#[test]
#[ignore = "soak: a boot that waits half a minute"]
fn no_phase_fails_while_the_first_stage_undoes_a_wrong_network() -> anyhow::Result<()> {
    let Some(cluster) = Cluster::in_test(Path::new(this_program()), "misled", Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &[])?;
    origin.configure(
        "[node.misled]\nmac = '52:54:00:d1:ec:02'\nnetwork.wrong = {on = 'boot', vlan = 99, address = '10.77.0.0/22'}\n",
    )?;
    let machine = cluster.power_on_as(&origin.direct("misled", 2, "")?)?;
    let set = machine.wait_for("network-set")?;
    ensure!(matches!(set, Event::NetworkSet { undone: true, .. }), "{set:?}");
    machine.booted(Busybox)?;
    let failure = machine.events().all().into_iter().find(|event| event.is("phase-failed"));
    ensure!(failure.is_none(), "{failure:?}");
    Ok(())
}
