//! Nodes whose store is full or damaged.

use anyhow::ensure;

use super::{VISITORS, status, wait_for_faults, wait_for_recovery, wait_until_it_steps_back};
use testkit::eventually;
use testkit::site::DEADLINE;
use testkit::site::{COMMON, Goal, Options, Sickness, Site, Sizes};

#[test]
fn a_node_with_a_full_store_holds_no_machine_back() -> anyhow::Result<()> {
    lacks_room("full", Sickness::FullStore)
}

#[test]
fn a_node_without_memory_holds_no_machine_back() -> anyhow::Result<()> {
    lacks_room("no-memory", Sickness::NoMemory)
}

fn lacks_room(lab: &str, sickness: Sickness) -> anyhow::Result<()> {
    let Some(mut site) = Site::running(lab, &Options::default(), 3)? else { return Ok(()) };
    site.make_sick("m1", sickness)?;
    let next = site.home.build(COMMON, Sizes::SMALL)?;
    site.home.release(&next)?;
    wait_for_faults(&site, "m1", sickness.kinds())?;
    wait_until_it_steps_back(&site, "m1")?;
    site.visit(0, VISITORS)?;
    site.heal("m1")?;
    wait_for_recovery(&mut site, "m1")
}

#[test]
fn two_damaged_roots_boot_a_machine_and_are_repaired() -> anyhow::Result<()> {
    let options = Options { common: Sizes::root(6 << 10), ..Options::default() };
    let Some(mut site) = Site::running("damaged", &options, 2)? else { return Ok(()) };
    site.home.stop()?;
    site.make_sick("m1", Sickness::Damaged(200_000))?;
    site.make_sick("m2", Sickness::Damaged(700_000))?;
    site.add("new", 0, Goal::Init)?;
    site.boot(&["new"])?;

    // The machine has asked for some of the twelve damaged chunks, but perhaps at only one of the nodes.
    let version = site.home.released(COMMON);
    eventually("a node has repaired its root, and is named", DEADLINE, || {
        let status = status(&site)?;
        let holders = site.holders(&version);
        ensure!(holders.len() > 1, "both roots are damaged");
        ensure!(holders.iter().any(|machine| status.faults(machine.mac) == ["repaired"]), "none is named");
        Ok(())
    })
}

#[test]
fn a_node_that_finds_one_root_damaged_stops_claiming_its_other_damaged_roots() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("all-damaged", &Options::default(), 1)? else { return Ok(()) };
    let rare = super::copies::add_rare(&mut site, Sizes::SMALL, 0)?;
    let wait_for_copies = |site: &Site, count: usize| {
        eventually(&format!("status counts {count} copies"), DEADLINE, || {
            let status = site.machines["m1"].status()?;
            ensure!(status.image(&rare)?["copies"] == count, "it shows {}", status.image(&rare)?);
            Ok(())
        })
    };
    wait_for_copies(&site, 2)?;
    site.home.stop()?;
    wait_for_copies(&site, 1)?;
    site.make_sick("m1", Sickness::Damaged(1000))?;
    site.add("new", 0, Goal::Init)?;
    site.power_on(&["new"])?;
    wait_for_copies(&site, 0)
}
