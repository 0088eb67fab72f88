//! Nodes that are slow, revoked or have lost their port, and a cable to another fabric.

use anyhow::ensure;

use super::{VISITORS, status, wait_for_faults, wait_for_recovery, wait_until_it_steps_back};
use testkit::eventually;
use testkit::site::DEADLINE;
use testkit::site::{COMMON, Goal, Listing, Machine, Options, Sickness, Site, Sizes};

#[test]
fn a_node_whose_port_80_is_taken_answers_no_machine() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("port-taken", &Options::default(), 2)? else { return Ok(()) };
    site.make_sick("m1", Sickness::PortTaken)?;
    wait_for_faults(&site, "m1", &["port-taken"])?;
    wait_until_it_steps_back(&site, "m1")?;
    site.visit(0, VISITORS)?;
    site.heal("m1")?;
    wait_for_recovery(&mut site, "m1")
}

#[test]
fn a_node_whose_replies_go_into_a_vpn_steps_back() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("vpn", &Options::default(), 2)? else { return Ok(()) };
    site.make_sick("m1", Sickness::Vpn)?;
    wait_for_faults(&site, "m1", &["network"])?;
    wait_until_it_steps_back(&site, "m1")?;
    site.visit(0, VISITORS)?;
    site.heal("m1")?;
    wait_for_recovery(&mut site, "m1")
}

#[test]
#[ignore = "soak: waits a minute for a node's tests of its speed"]
fn a_slow_node_is_named_and_is_no_first_source() -> anyhow::Result<()> {
    // The slow node needs 16 s for this kernel, which is time enough to find its fault.
    let options = Options { common: Sizes { kernel: 1 << 10, root: 64 }, ..Options::default() };
    let Some(mut site) = Site::running("slow", &options, 2)? else { return Ok(()) };
    site.make_sick("m1", Sickness::Slow)?;
    // One machine after the other, so that none waits for its turn at a fast node.
    let boot_one = |site: &mut Site| {
        let name = format!("n{}", site.machines.len());
        site.add(&name, 0, Goal::Kernel)?;
        site.boot(&[&name])?;
        anyhow::Ok(site.machines[&name].progress().source)
    };
    let mac = site.machines["m1"].mac;
    eventually("the node is named", DEADLINE, || {
        boot_one(&mut site)?;
        ensure!(status(&site)?.faults(mac) == ["slow"], "it is not");
        Ok(())
    })?;
    wait_until_it_steps_back(&site, "m1")?;
    for _ in 0..VISITORS / 2 {
        ensure!(boot_one(&mut site)? != site.machines["m1"].address(), "the slow node has sent a kernel");
    }
    site.heal("m1")?;
    wait_for_recovery(&mut site, "m1")
}

#[test]
fn a_revoked_node_boots_no_machine_until_it_is_admitted_again() -> anyhow::Result<()> {
    let options = Options { private: true, ..Options::default() };
    let Some(mut site) = Site::running("revoked", &options, 3)? else { return Ok(()) };
    let installer = site.home.add_foreign("installer", 32)?;
    let names = site.add_many("n", VISITORS, 0, Goal::Kernel)?;
    site.home.listed.extend(names.iter().map(|name| (name.clone(), Listing::default())));
    site.home.configure()?;
    let ordered = &names[..VISITORS / 2];
    site.home.order(ordered, "installer")?;
    let keeper = eventually("a machine keeps the installer", DEADLINE, || {
        let holders = site.holders(&installer);
        ensure!(!holders.is_empty(), "none does");
        Ok(holders[0].name.clone())
    })?;

    site.make_sick(&keeper, Sickness::Revoked)?;
    wait_for_faults(&site, &keeper, &["revoked"])?;
    wait_until_it_steps_back(&site, &keeper)?;
    site.home.cancel(ordered)?;
    let next = site.home.build(COMMON, Sizes::SMALL)?;
    site.home.release(&next)?;
    for name in site.names(Machine::is_healthy) {
        eventually("a member has the next version", DEADLINE, || {
            site.machines[&name].status()?.image(&next).map(drop)
        })?;
    }
    site.boot(&names)?;

    site.heal(&keeper)?;
    wait_for_recovery(&mut site, &keeper)
}

#[test]
#[ignore = "soak: two fabrics answer machines for a minute"]
fn a_cable_to_another_fabric_is_named_and_ends_no_dhcp() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("two-fabrics", &Options::default(), 3)? else { return Ok(()) };
    site.join_other_fabric()?;
    let wait_until_shown = |site: &Site, is_shown: bool| {
        eventually(&format!("it is {is_shown} that status names another fabric"), DEADLINE, || {
            ensure!(status(site)?.shows("other-fabric") == is_shown, "it is not");
            Ok(())
        })
    };
    wait_until_shown(&site, true)?;
    site.leave_other_fabric()?;
    for name in site.names(Machine::is_healthy) {
        let dhcp = &site.machines[&name].status()?.0["dhcp"];
        ensure!(dhcp["gives_addresses"] == true, "{name} has yielded: {dhcp}");
    }
    site.visit(0, VISITORS)?;
    site.check_other_fabric()?;
    wait_until_shown(&site, false)
}
