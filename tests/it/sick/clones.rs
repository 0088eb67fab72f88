//! Two running machines with one hardware address, or with one node key.

use anyhow::ensure;

use super::{VISITORS, status, wait_for_recovery};
use crate::storm::harness::{Options, Sickness, Site, check_traffic, eventually};

#[test]
#[ignore = "soak: measures traffic at rest"]
fn two_machines_with_one_hardware_address_are_named_and_do_not_fight() -> anyhow::Result<()> {
    cloned("same-mac", Sickness::SameMac)
}

#[test]
#[ignore = "soak: measures traffic at rest"]
fn two_machines_with_one_key_are_named_and_do_not_fight() -> anyhow::Result<()> {
    cloned("same-key", Sickness::SameKey)
}

fn cloned(lab: &str, sickness: Sickness) -> anyhow::Result<()> {
    let Some(mut site) = Site::running(lab, &Options { racks: 2, ..Options::default() }, 3)? else {
        return Ok(());
    };
    site.make_sick("m1", sickness)?;
    let twins = ["m1", "m1-clone"].map(|name| site.machines[name].mac);
    eventually("one of the two is named", || {
        let status = status(&site)?;
        ensure!(twins.iter().any(|mac| status.faults(*mac) == sickness.kinds()), "none is");
        Ok(())
    })?;
    eventually("the other nodes rest", || check_traffic(&site))?;
    site.visit(0, VISITORS)?;
    site.heal("m1")?;
    wait_for_recovery(&mut site, "m1")
}
