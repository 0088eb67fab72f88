//! `bootfabric upgrade` in a running cluster of light machines.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use netlab::Process;
use serde_json::{Value, json};
use testkit::operator::each;
use testkit::parts::{failed, json_of};
use testkit::site::{COMMON, DEADLINE, Goal, Listing, Machine, Options, Site, Sizes, other_build};
use testkit::{eventually, this_program};

use super::released::last_release;

/// A static program that is no bootfabric.
const BROKEN: &str = "/bin/busybox";

/// Returns a site with `count` running machines, whose version `node@2` has the program under test.
fn site_of(name: &str, count: usize) -> anyhow::Result<Option<Site>> {
    let Some(mut site) = Site::new(name, &Options::default())? else { return Ok(None) };
    site.home.add_shell()?;
    let version = site.home.build(COMMON, Sizes::SMALL)?;
    site.home.release(&version)?;
    site.home.run("upgrade --yes")?;
    let names = site.add_many("m", count, 0, Goal::Init)?;
    site.home.listed.extend(names.iter().map(|name| (name.clone(), Listing::default())));
    site.home.configure()?;
    site.operator_arrives()?;
    site.boot_fast(&names)?;
    wait_until_running(&site)?;
    Ok(Some(site))
}

fn wait_until_running(site: &Site) -> anyhow::Result<()> {
    eventually("the operator's node knows all machines", DEADLINE, || {
        let status = site.home.status()?;
        for machine in site.machines.values().filter(|machine| machine.is_on()) {
            let shown = status.machine(machine.mac).context("one is missing")?;
            ensure!(shown["online"] == true && shown["stage"] == "running", "{shown}");
        }
        Ok(())
    })
}

fn json(site: &Site, words: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(&site.home.run(&format!("{words} --json"))?)?)
}

/// Returns the id of each version that `image ls` lists.
fn builds(site: &Site) -> anyhow::Result<BTreeMap<String, String>> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    Ok(each(&json(site, "image ls")?)
        .map(|version| (text(&version["version"]), text(&version["id"])))
        .collect())
}

fn start_jobs(site: &Site) -> anyhow::Result<BTreeMap<String, Process>> {
    site.machines.values().map(|machine| Ok((machine.name.clone(), machine.start_job()?))).collect()
}

fn ended(jobs: &BTreeMap<String, Process>) -> Vec<&str> {
    jobs.iter().filter(|(_, job)| !job.is_running()).map(|(name, _)| name.as_str()).collect()
}

/// Returns the machines whose nodes run `program`. A first stage has only the part of its file that is loaded.
fn running(site: &Site, program: &Path) -> Vec<String> {
    let file = fs::read(program).unwrap();
    // The header says whether the rest of the file follows.
    let is_same = |runs: Vec<u8>| runs.len() > 4096 && file.get(4096..runs.len()) == Some(&runs[4096..]);
    site.names(|machine| machine.node_program().is_ok_and(is_same))
}

#[test]
fn twelve_machines_get_a_second_build_with_one_reboot_and_return_without_any() -> anyhow::Result<()> {
    let Some(mut site) = site_of("upgrade", 12)? else { return Ok(()) };
    let first = builds(&site)?;
    let second = other_build(&site.home.path("second"))?;
    let jobs = start_jobs(&site)?;
    site.home.install(&second);
    site.home.upgrade_node()?;

    // No machine that keeps running may be drained or resumed.
    let command = site
        .home
        .start("upgrade --yes --json --canary m7 --drain ': >/run/drained' --resume ': >/run/resumed'")?;
    site.add("bare", 0, Goal::Kernel)?;
    let mut boots = 0;
    let output = site.with_reboots(command, |_| {
        boots += 1;
        second.clone()
    })?;

    let done = json_of(&output);
    assert_eq!((&done["versions"], &done["reboots"]), (&json!(["node@1", "node@2"]), &json!(["m7"])));
    assert_eq!((ended(&jobs), boots), (vec!["m7"], 1));
    assert_eq!(running(&site, &second).len(), 12);
    let commanded = |machine: &Machine| {
        ["/run/drained", "/run/resumed"]
            .iter()
            .any(|file| machine.agent().is_ok_and(|agent| agent.0.path(file).exists()))
    };
    assert_eq!(site.names(commanded), ["m7"]);
    let new = builds(&site)?;
    assert!(new.keys().eq(first.keys()) && new["2"] != first["2"], "{new:?}");
    assert_eq!(site.machines["m7"].booted_release().as_ref(), Some(&new["2"]));
    let status = site.home.status()?;
    assert!(
        status.machines().filter(|shown| shown["image"] == COMMON).all(|shown| shown["release"] == new["2"])
    );
    site.home.run("status --check")?;
    assert_eq!(json(&site, "upgrade")?["versions"], json!([]));

    // Machines boot from the nodes while those hand over.
    let mut back = site.home.start("rollout back --wait")?;
    while back.try_wait()?.is_none() {
        site.boot_fast(&["bare"])?;
        assert_eq!(site.machines["bare"].progress().failures, 0);
        site.power_off(&["bare"])?;
    }
    let output = back.wait_with_output()?;
    assert!(output.status.success(), "{output:?}");
    assert!(site.machines["bare"].boots > 1);
    assert_eq!(running(&site, Path::new(this_program())).len(), 12);
    assert_eq!((builds(&site)?, ended(&jobs)), (first, vec!["m7"]));
    Ok(())
}

#[test]
fn a_program_that_fails_stops_at_the_first_machine_that_gets_it() -> anyhow::Result<()> {
    let Some(mut site) = site_of("bad-upgrade", 4)? else { return Ok(()) };
    let own = PathBuf::from(this_program());
    let first = builds(&site)?;
    let jobs = start_jobs(&site)?;

    // The first stage fails, and the firmware's next request gets the old one.
    let command = site.home.start(&format!("upgrade --yes --canary m1 --program {BROKEN}"))?;
    let mut programs = [BROKEN.into(), own.clone()].into_iter();
    failed(&site.with_reboots(command, |_| programs.next().unwrap())?);
    assert_eq!(site.machines["m1"].booted_release().as_ref(), Some(&first["2"]));
    assert_eq!((builds(&site)?, ended(&jobs), site.machines["m1"].boots), (first.clone(), vec!["m1"], 3));
    site.home.run("rollout back --wait")?;
    assert!(
        site.home.tell("rollout status").is_err() && site.home.last_output.contains("there is no rollout")
    );

    // The canary passes, and the program fails on the next machine before it takes over.
    let command = site.home.start(&format!("upgrade --yes --canary m1 --max-down 3 --program {BROKEN}"))?;
    failed(&site.with_reboots(command, |_| own.clone())?);
    let states = |site: &Site| {
        let all = json(site, "rollout status --group @reboot").or_else(|_| json(site, "rollout log"))?;
        let handover =
            each(&all).find(|known| known["group"] == "@reboot").context("there is no handover")?;
        let mut states: Vec<String> =
            each(&handover["machines"]).map(|machine| machine["state"].to_string()).collect();
        states.sort();
        anyhow::Ok(states.join(" ").replace('"', ""))
    };
    assert_eq!(states(&site)?, "returned staged staged");
    assert_eq!(running(&site, &own).len(), 4);

    // A good program replaces it. A node that is not healthy with that returns to the one that it had.
    let second = other_build(&site.home.path("second"))?;
    for name in ["m2", "m3", "m4"] {
        fs::write(site.machines[name].agent()?.0.path("/run/sick"), "")?;
    }
    let words = format!(
        "upgrade --yes --canary m1 --program {} --health '[ ! -e /run/sick ]' --patience 10",
        second.display()
    );
    let command = site.home.start(&words)?;
    failed(&site.with_reboots(command, |_| second.clone())?);
    assert_eq!(states(&site)?, "returned staged staged");
    assert_eq!((running(&site, &second), running(&site, &own).len()), (vec!["m1".to_owned()], 3));

    // The same command continues, without another reboot.
    for name in ["m2", "m3", "m4"] {
        fs::remove_file(site.machines[name].agent()?.0.path("/run/sick"))?;
    }
    site.home.run(&words)?;
    assert_eq!((running(&site, &second).len(), ended(&jobs)), (4, vec!["m1"]));

    site.power_off(&["m4"])?;
    eventually("the plan names a machine that is down", DEADLINE, || {
        site.home.tell("upgrade --dry-run")?;
        ensure!(
            site.home.last_output.contains("m4 get the new program at their next boot"),
            "{}",
            site.home.last_output
        );
        Ok(())
    })?;
    Ok(())
}

/// Follows `docs/06-operations/14-upgrades.md` for a cluster with a finished rollout and a pinned machine.
fn from_the_last_release(name: &str, private: bool) -> anyhow::Result<()> {
    let options = Options { private, program: Some(last_release()?), ..Options::default() };
    let Some(mut site) = Site::new(name, &options)? else { return Ok(()) };
    site.home.add_shell()?;
    fs::create_dir(site.home.path("root/etc/munge"))?;
    fs::write(site.home.path("root/etc/munge/munge.key"), "chestnut")?;
    for _ in 0..2 {
        site.home.build(COMMON, Sizes::SMALL)?;
    }
    let names = site.add_many("m", 3, 0, Goal::Init)?;
    site.home.listed.extend(names.iter().map(|name| (name.clone(), Listing::default())));
    site.home.listed.insert("m3".into(), Listing { number: Some(2), ..Listing::of(COMMON) });
    site.home.configure()?;
    site.operator_arrives()?;
    site.home.run("rollout start node@3 --yes --all-off")?;
    site.boot_fast(&names)?;
    wait_until_running(&site)?;
    let old = builds(&site)?;

    let own = PathBuf::from(this_program());
    site.home.install(&own);
    ensure!(
        site.home.tell("upgrade --yes").is_err() && site.home.last_output.contains("node upgrade"),
        "{}",
        site.home.last_output
    );
    site.home.upgrade_node()?;
    wait_until_running(&site)?;
    site.home.tell("status")?;
    ensure!(site.home.last_output.contains("bootfabric upgrade"), "{}", site.home.last_output);
    assert_eq!(site.home.last_output.contains("this fabric is open"), !private, "{}", site.home.last_output);
    let is_refused = site.home.tell("upgrade --yes").is_err();
    ensure!(
        is_refused && site.home.last_output.contains("do not wait for jobs"),
        "{}",
        site.home.last_output
    );
    let command = site.home.start("upgrade --yes --json --allow ending-jobs")?;
    let done = json_of(&site.with_reboots(command, |_| own.clone())?);

    assert_eq!(each(&done["reboots"]).count(), 3, "{done}");
    let new = builds(&site)?;
    assert!(new.keys().eq(old.keys()) && new.iter().all(|(version, id)| *id != old[version]), "{new:?}");
    for (name, version) in [("m1", "3"), ("m2", "3"), ("m3", "2")] {
        let machine = &site.machines[name];
        assert_eq!((machine.booted_release().as_ref(), machine.boots), (Some(&new[version]), 2), "{name}");
    }
    site.home.tell("status --check")?;
    ensure!(!site.home.last_output.contains("bootfabric upgrade"), "{}", site.home.last_output);
    assert_eq!(done["closed"], !private);
    if !private {
        assert_eq!(done["public_secrets"], json!(["/etc/munge/munge.key in the image node"]));
        is_closed_and_boots_unattended(&mut site, &own)?;
    }
    let back = json(&site, "rollout back --group all")?;
    assert_eq!((&back["rollout"]["from"], &back["rollout"]["to"]), (&json!("3"), &json!("1")));
    Ok(())
}

/// Checks a fabric that `upgrade` has closed. Its first stages were built while it was open.
fn is_closed_and_boots_unattended(site: &mut Site, program: &Path) -> anyhow::Result<()> {
    for machine in site.machines.values() {
        let address = machine.address().context("no address")?;
        let refusal = site.home.get(&format!("http://{address}/status")).unwrap_err();
        assert!(format!("{refusal:#}").contains("403"), "{refusal:#}");
    }
    assert!(site.home.tell("rollout back --group @reboot").is_err(), "{}", site.home.last_output);
    assert!(site.home.last_output.contains("no way back to the old program"), "{}", site.home.last_output);
    site.home.stop()?;
    site.power_off(&["m1"])?;
    site.machine("m1").next_program = Some(program.to_owned());
    site.power_on(&["m1"])?;
    eventually("a boot without the operator", DEADLINE, || site.machines["m1"].check_booted())?;
    site.operator_arrives()?;
    wait_until_running(site)
}

#[test]
fn an_open_cluster_of_the_last_release_reboots_into_this_one() -> anyhow::Result<()> {
    from_the_last_release("up-open", false)
}

#[test]
fn a_private_cluster_of_the_last_release_reboots_into_this_one() -> anyhow::Result<()> {
    from_the_last_release("up-private", true)
}

#[test]
fn a_pinned_machine_is_the_canary_and_a_power_failure_during_its_trial_brings_the_old_program_back()
-> anyhow::Result<()> {
    let Some(mut site) = site_of("pinned", 2)? else { return Ok(()) };
    site.home
        .listed
        .values_mut()
        .for_each(|listing| *listing = Listing { number: Some(2), ..Listing::of(COMMON) });
    site.home.configure()?;
    let first = builds(&site)?;
    let second = other_build(&site.home.path("second"))?;
    let words = format!("upgrade --yes --canary m2 --program {}", second.display());

    let mut command = site.home.start(&format!("{words} --health '/bin/busybox sleep 8'"))?;
    let events = site.machines["m2"].host()?.events();
    events.wait_for_name("reset", DEADLINE)?;
    site.power_off(&["m2"])?;
    site.boot_fast(&["m2"])?;
    assert_ne!(site.machines["m2"].booted_release().as_ref(), Some(&first["2"]));
    command.kill()?;
    command.wait()?;
    site.home.leave()?;
    site.power_off(&["m1", "m2"])?;

    site.operator_arrives()?;
    site.boot_fast(&["m1", "m2"])?;
    site.home.tell("upgrade --dry-run")?;
    assert!(
        site.home.last_output.contains("unfinished upgrade to another program"),
        "{}",
        site.home.last_output
    );
    assert_eq!(site.names(|machine| machine.booted_release().as_ref() == Some(&first["2"])), ["m1", "m2"]);
    // The trial begins again by itself.
    site.machines["m2"].host()?.events().wait_for_name("reset", DEADLINE)?;
    let command = site.home.start(&words)?;
    let output = site.with_reboots(command, |_| second.clone())?;
    assert!(output.status.success(), "{output:?}");
    assert_eq!(running(&site, &second), ["m1", "m2"]);
    Ok(())
}
