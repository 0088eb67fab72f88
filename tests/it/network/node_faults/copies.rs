//! Images that few nodes have are found, kept and counted.

use anyhow::{Context, ensure};
use netlab::LinkShape;

use testkit::eventually;
use testkit::operator::each;
use testkit::parts::run;
use testkit::racks::ORIGIN;
use testkit::site::DEADLINE;
use testkit::site::{Goal, Listing, Options, Site, Sizes, Version};

/// A root whose copy takes two seconds.
const LARGE: Sizes = Sizes::root(4 << 10);
/// Free memory that is enough for a node's reserve and for boot blobs, but not for a [`LARGE`] root.
const ROOM_FOR_KERNELS_MIB: u64 = 26;

/// Builds an image, and gives it to the machine `own`, which is off.
pub(super) fn add_rare(site: &mut Site, sizes: Sizes, rack: usize) -> anyhow::Result<Version> {
    let version = site.home.build("rare", sizes)?;
    site.add("own", rack, Goal::Init)?;
    site.home.listed.insert("own".into(), Listing::of("rare"));
    site.home.configure()?;
    Ok(version)
}

/// Returns the names of the machines that have the whole root of a version.
fn holders(site: &Site, version: &Version) -> Vec<String> {
    site.holders(version).iter().map(|machine| machine.name.clone()).collect()
}

/// In a large fabric, most nodes are no neighbours. Here a firewall leaves the operator's node only one.
#[test]
fn a_machine_finds_a_root_that_none_of_its_neighbours_has() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("rare-root", &Options::default(), 1)? else { return Ok(()) };
    site.machine("m1").set_free_memory(ROOM_FOR_KERNELS_MIB)?;
    let neighbour = site.machines["m1"].address().context("m1 has no address")?;
    let rules = format!(
        "add table ip few; add chain ip few in {{ type filter hook input priority 0; }}; \
         add rule ip few in ip saddr {neighbour} accept; \
         add rule ip few in tcp dport 7744 reject with tcp reset; \
         add rule ip few in tcp sport 7744 drop"
    );
    let (operator, _) = site.home.node().context("the operator is away")?;
    run(operator.command("nft").arg(rules));
    let rare = add_rare(&mut site, LARGE, 0)?;
    eventually("the neighbour knows the image", DEADLINE, || {
        site.machines["m1"].status()?.image(&rare).map(drop)
    })?;

    site.boot(&["own"])?;
    assert_eq!(holders(&site, &rare), ["own"]);
    let status = site.machines["own"].status()?;
    let peers = each(&status.0["peers"]).filter(|peer| peer["connected"] == true);
    let addresses: Vec<_> = peers.filter_map(|peer| peer["address"].as_str()).collect();
    assert_eq!(addresses, [neighbour.to_string()]);
    Ok(())
}

#[test]
#[ignore = "soak: waits for the timers of keepers; a unit test covers it in paused time"]
fn keepers_delete_their_copies_only_when_two_new_keepers_have_the_root() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("new-keepers", &Options::default(), 2)? else { return Ok(()) };
    let rare = add_rare(&mut site, LARGE, 0)?;
    eventually("both machines keep the root", DEADLINE, || {
        ensure!(holders(&site, &rare) == ["m1", "m2"], "they do not");
        Ok(())
    })?;
    site.home.stop()?;
    let wait_for_holders = |site: &Site, expected: &[&str]| {
        let found = eventually(&format!("{expected:?} have the root"), DEADLINE, || {
            // The old keepers are read first, so a copy that moves meanwhile is counted.
            let found = holders(site, &rare);
            // Waiting does not mend a loss.
            ensure!(found == expected || found.len() < 2, "{found:?} have it");
            Ok(found)
        })?;
        ensure!(found == expected, "only {found:?} have the root");
        Ok(())
    };

    // Both now want other machines to take over.
    site.machine("m1").set_free_memory(ROOM_FOR_KERNELS_MIB)?;
    site.machine("m2").set_free_memory(ROOM_FOR_KERNELS_MIB)?;
    site.add_many("new", 2, 0, Goal::Init)?;
    site.boot(&["new1"])?;
    wait_for_holders(&site, &["m1", "m2", "new1"])?;
    site.boot(&["new2"])?;
    wait_for_holders(&site, &["new1", "new2"])?;
    site.boot(&["own"])
}

#[test]
fn status_counts_only_whole_copies() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("counts", &Options::default(), 2)? else { return Ok(()) };
    // The boot blobs pass within seconds. The root would take longer than the deadline.
    site.home.node().context("no node")?.0.port().shape(LinkShape::rate(150_000))?;
    let rare = add_rare(&mut site, Sizes { kernel: 1, root: 5 << 10 }, 0)?;
    let wait_for = |site: &Site, copies: u64, only_operator: bool| {
        eventually(&format!("status counts {copies} copies"), DEADLINE, || {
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
    eventually("status counts the copies of machines", DEADLINE, || {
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
        eventually(&format!("the machines know {version}"), DEADLINE, || {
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
    eventually("the node serves the installer", DEADLINE, || {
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
        eventually("the node knows the next version", DEADLINE, || {
            site.machines["m1"].status()?.image(&next).map(drop)
        })?;
    }
    ensure!(site.home.get(&answers)? == first.to_string().as_bytes(), "the installer has got other answers");
    Ok(())
}
