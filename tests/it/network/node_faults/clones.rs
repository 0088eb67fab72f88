//! Two running machines with one MAC address, or with one node key.

use anyhow::ensure;

use super::{VISITORS, status, wait_for_recovery, wait_until_it_steps_back};
use testkit::eventually;
use testkit::site::{DEADLINE, Goal, Options, Sickness, Site, check_traffic};

#[test]
#[ignore = "soak: measures traffic at rest"]
fn two_machines_with_one_hardware_address_are_named_and_do_not_fight() -> anyhow::Result<()> {
    cloned("same-mac", Sickness::SameMac, 0)
}

#[test]
#[ignore = "soak: measures traffic at rest"]
fn two_machines_with_one_key_are_named_and_do_not_fight() -> anyhow::Result<()> {
    cloned("same-key", Sickness::SameKey, 1)
}

#[test]
fn of_two_machines_with_one_key_one_steps_back() -> anyhow::Result<()> {
    let Some(site) = with_clone("steps-back", Sickness::SameKey, 1)? else { return Ok(()) };
    // The original has the higher address.
    site.machines["m1"].host()?.events().wait_for_name("stepped-back", DEADLINE)?;
    wait_until_it_steps_back(&site, "m1")
}

fn cloned(lab: &str, sickness: Sickness, rack: usize) -> anyhow::Result<()> {
    let Some(mut site) = with_clone(lab, sickness, rack)? else { return Ok(()) };
    if matches!(sickness, Sickness::SameKey) {
        wait_until_it_steps_back(&site, "m1")?;
    }
    eventually("the other nodes rest", DEADLINE, || check_traffic(&site))?;
    site.visit(rack, VISITORS)?;
    site.heal("m1")?;
    wait_for_recovery(&mut site, "m1")
}

/// Boots a machine in `rack`, and its clone in the other one. Waits until `status` names one of them.
fn with_clone(lab: &str, sickness: Sickness, rack: usize) -> anyhow::Result<Option<Site>> {
    let Some(mut site) = Site::running(lab, &Options { racks: 2, ..Options::default() }, 0)? else {
        return Ok(None);
    };
    site.add("m1", rack, Goal::Init)?;
    site.add("other", 0, Goal::Init)?;
    site.boot(&["m1", "other"])?;
    site.make_sick("m1", sickness)?;
    let twins = ["m1", "m1-clone"].map(|name| site.machines[name].mac);
    eventually("one of the two is named", DEADLINE, || {
        let status = status(&site)?;
        // A DHCP server may also refuse the address of a second machine with the same MAC address.
        let mut faults = twins.map(|mac| status.faults(mac)).concat();
        faults.retain(|fault| *fault != "lease");
        faults.dedup();
        ensure!(faults == sickness.kinds(), "they have the faults {faults:?}");
        Ok(())
    })?;
    Ok(Some(site))
}
