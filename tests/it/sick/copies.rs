//! Images that few nodes have are found, kept and counted.

use anyhow::{Context, ensure};
use netlab::LinkShape;

use crate::racks::site::ORIGIN;
use crate::storm::harness::{Goal, Listing, Options, Site, Sizes, Version, eventually};

/// A root whose copy takes six seconds.
const LARGE: Sizes = Sizes::root(12 << 10);

/// Builds an image, and gives it to the machine `own`, which is off.
pub(super) fn add_rare(site: &mut Site, sizes: Sizes, rack: usize) -> anyhow::Result<Version> {
    let version = site.home.build("rare", sizes)?;
    site.add("own", rack, Goal::Init)?;
    site.home.listed.insert("own".into(), Listing::of("rare"));
    site.home.configure()?;
    Ok(version)
}

#[test]
#[ignore = "soak: 44 agents"]
fn a_machine_finds_a_root_that_only_the_operator_has() -> anyhow::Result<()> {
    let Some(mut site) = Site::new("rare-root", &Options { racks: 4, ..Options::default() })? else {
        return Ok(());
    };
    site.operator_arrives()?;
    for rack in 0..4 {
        let names = site.add_many(&format!("r{rack}m"), 11, rack, Goal::Init)?;
        site.boot(&names)?;
        // No machine has room to keep the root.
        names.iter().try_for_each(|name| site.machine(name).set_free_memory(30))?;
    }
    // A node that returns has all the neighbours that it wants, and dials no newcomer.
    site.home.stop()?;
    let rare = add_rare(&mut site, LARGE, 3)?;
    site.operator_arrives()?;
    for name in site.names(|machine| machine.rack == 3 && machine.is_on()) {
        eventually("its rack knows the image", || site.machines[&name].status()?.image(&rare).map(drop))?;
    }
    // Neighbours follow from the node key, which is new at each boot.
    for _ in 0..10 {
        ensure!(site.holders(&rare).is_empty(), "a machine keeps the root");
        site.boot(&["own"])?;
        site.power_off(&["own"])?;
    }
    Ok(())
}

#[test]
#[ignore = "soak: thirty boots, and copies that take seconds"]
fn keepers_keep_the_last_copies_while_a_rack_is_powered_on() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("last-copies", &Options::default(), 2)? else { return Ok(()) };
    let rare = add_rare(&mut site, LARGE, 0)?;
    let wait_for_holders = |site: &Site, count| {
        eventually(&format!("{count} machines have the root"), || {
            ensure!(site.holders(&rare).len() >= count, "fewer have it");
            Ok(())
        })
    };
    wait_for_holders(&site, 1)?;
    site.home.stop()?;
    wait_for_holders(&site, 2)?;
    // Ranks follow from the node keys. Two of ten newcomers rank first in two rounds of three.
    let mut newcomers = site.add_many("new", 10, 0, Goal::Init)?;
    for _ in 0..3 {
        site.boot(&newcomers)?;
        site.boot(&["own"])?;
        site.power_off(&["own"])?;
        wait_for_holders(&site, 2)?;
        let holders: Vec<_> = site.holders(&rare).iter().map(|machine| machine.name.clone()).collect();
        newcomers = site.names(|machine| machine.is_on() && !holders.contains(&machine.name));
        site.power_off(&newcomers)?;
    }
    Ok(())
}

#[test]
fn status_counts_only_whole_copies() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("counts", &Options::default(), 2)? else { return Ok(()) };
    // The boot blobs pass within seconds. The root would take longer than the deadline.
    site.home.node().context("no node")?.0.port().shape(LinkShape::rate(150_000))?;
    let rare = add_rare(&mut site, Sizes { kernel: 1, root: 5 << 10 }, 0)?;
    let wait_for = |site: &Site, copies: u64, only_operator: bool| {
        eventually(&format!("status counts {copies} copies"), || {
            let status = site.machines["m1"].status()?;
            let image = status.image(&rare)?;
            ensure!(image["copies"] == copies && image["only_operator"] == only_operator, "it shows {image}");
            ensure!(image["keepers"].as_u64() <= Some(copies), "it shows {image}");
            Ok(())
        })
    };
    wait_for(&site, 1, true)?;
    site.home.stop()?;
    wait_for(&site, 0, false)?;
    ensure!(site.holders(&rare).is_empty());

    site.operator_arrives()?;
    eventually("status counts the copies of machines", || {
        let holders = site.holders(&rare).len() as u64;
        let status = site.machines["m1"].status()?;
        let image = status.image(&rare)?;
        ensure!(holders > 0 && image["copies"] == holders + 1, "{holders} have it, and it shows {image}");
        ensure!(image["only_operator"] == false, "it shows {image}");
        Ok(())
    })
}

#[test]
fn an_installer_keeps_its_files_when_the_next_version_is_released() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("installer", &Options::default(), 2)? else { return Ok(()) };
    let first = site.home.add_foreign("installer", 32)?;
    let names = site.add_many("n", 12, 0, Goal::Kernel)?;
    site.home.listed.extend(names.iter().map(|name| (name.clone(), Listing::of("installer"))));
    site.home.configure()?;
    let wait_for = |site: &Site, version: &Version| {
        eventually(&format!("the machines know {version}"), || {
            ["m1", "m2"].iter().try_for_each(|name| site.machines[*name].status()?.image(version).map(drop))
        })
    };
    wait_for(&site, &first)?;
    site.boot(&names)?;
    // The operator's computer keeps all versions.
    let installing =
        site.names(|machine| names.contains(&machine.name) && machine.progress().source != Some(ORIGIN));
    ensure!(!installing.is_empty(), "the operator's node has booted all machines");

    // A node cleans its store before it fetches a version. So it has done that for the second when it has the third.
    for _ in 0..2 {
        let next = site.home.add_foreign("installer", 32)?;
        site.home.release(&next)?;
        wait_for(&site, &next)?;
    }
    for name in installing {
        let machine = &site.machines[&name];
        let answers = machine.get(machine.progress().line.trim())?;
        ensure!(answers == first.to_string().as_bytes(), "{name} has got other answers");
    }
    Ok(())
}

#[test]
fn an_installer_that_has_not_used_dhcp_keeps_its_files_too() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("static", &Options::default(), 1)? else { return Ok(()) };
    let first = site.home.add_foreign("installer", 32)?;
    site.add("n", 0, Goal::Kernel)?;
    site.home.listed.insert("n".into(), Listing::of("installer"));
    site.home.configure()?;
    let node = site.machines["m1"].address().context("m1 has no address")?;
    let script = format!("http://{node}/boot.ipxe?mac={}&arch=x86_64", site.machines["n"].mac);
    let mut answers = String::new();
    eventually("the node serves the installer", || {
        let script = String::from_utf8(site.home.get(&script)?)?;
        let url =
            script.split_whitespace().find(|word| word.starts_with("http://") && word.ends_with("/answers"));
        answers = url.with_context(|| script.clone())?.to_owned();
        Ok(())
    })?;
    site.home.get(&answers.replace("/files/answers", "/started"))?;
    // Another machine behind the same address begins to boot.
    site.home.get(&script)?;

    for _ in 0..2 {
        let next = site.home.add_foreign("installer", 32)?;
        site.home.release(&next)?;
        eventually("the node knows the next version", || {
            site.machines["m1"].status()?.image(&next).map(drop)
        })?;
    }
    ensure!(site.home.get(&answers)? == first.to_string().as_bytes(), "the installer has got other answers");
    Ok(())
}
