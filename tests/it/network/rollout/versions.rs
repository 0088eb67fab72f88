//! Which version machines boot after rollouts, and what the commands say about that.

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::cluster::Trial;
use testkit::operator::each;
use testkit::site::DEADLINE;
use testkit::site::{COMMON, Listing, Options, Site, Sizes};
use testkit::{TIMEOUT, eventually};

impl Trial {
    /// Runs a command that must end as `succeeds` says, and print each of the `parts`.
    fn says(&self, words: &str, succeeds: bool, parts: &[&str]) -> anyhow::Result<()> {
        let output = self.operator.run(words);
        let has_succeeded = output.status.success();
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(has_succeeded == succeeds && parts.iter().all(|part| text.contains(part)), "{words}: {text}");
        Ok(())
    }

    /// Waits until the node at each of the other machines, and the operator's, gives `label` to a machine.
    fn offers(&self, name: &str, label: &str) -> anyhow::Result<()> {
        let shown = self.operator.json(&format!("image show {label}"))?;
        let mut nodes = vec![self.cluster.origin.address];
        for other in self.cluster.machines.iter().filter(|other| other.host.name() != name) {
            if self.state_of(other.host.name())?["online"] == true {
                nodes.push(other.address);
            }
        }
        for node in nodes {
            let is_offered = || {
                self.cluster.booted_by(node, &self.machine(name).host).ok().filter(|id| shown["id"] == *id)
            };
            eventually(&format!("{node} to give {label} to {name}"), TIMEOUT, is_offered)?;
        }
        Ok(())
    }

    /// Lists all machines in the configuration, with further fields for some of them.
    fn configure(&self, fields: &[(&str, &str)]) -> anyhow::Result<()> {
        let mut text = "group.some = {}\n".to_owned();
        for machine in &self.cluster.machines {
            let name = machine.host.name();
            let more = fields.iter().find(|(other, _)| *other == name).map_or("", |(_, more)| more);
            text += &format!("[node.{name}]\nmac = '{}'\n{more}\n", machine.host.mac());
        }
        self.operator.write("cluster.toml", text);
        self.operator.done("config set --yes cluster.toml").map(drop)
    }
}

#[test]
fn after_a_finished_rollout_both_commands_give_machines_that_are_off_another_version() -> anyhow::Result<()> {
    let Some(trial) = Trial::new("off", 1)? else { return Ok(()) };
    trial.start("test@2", &[])?;
    trial.says("rollout finish --yes", true, &["machines boot test 2 from now on"])?;
    trial.hang("m01")?;
    trial.says("image rm test@2", false, &["bootfabric image release test@VERSION --all"])?;
    trial.offers("m01", "test@2")?;
    let boots = trial.operator.json("explain m01")?["boots"].take();
    ensure!(boots["image"] == "test@2" && boots["reason"] == "rollout" && boots["group"] == "all", "{boots}");

    trial.says("rollout start test@1 --yes", false, &["--all-off"])?;
    trial.says(
        "rollout start test@1 --yes --all-off",
        true,
        &["no machine of all is online", "each boots test@1 next"],
    )?;
    trial.offers("m01", "test@1")?;
    trial.says("image release test@3", true, &["boot version 3 after their next reboot", "withdrawn"])?;
    trial.offers("m01", "test@3")?;
    trial.says("rollout back", false, &["withdrawn"])?;
    // A withdrawn rollout does not come before later releases.
    trial.says("image release test@2", true, &["boot version 2 after their next reboot"])?;
    trial.offers("m01", "test@2")
}

#[test]
fn commands_name_the_version_of_a_finished_rollout_even_without_a_released_one() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("said", &Options::default(), 0)? else { return Ok(()) };
    let home = &mut site.home;
    home.listed.insert("never-seen".into(), Listing::default());
    home.configure()?;
    let version = home.build(COMMON, Sizes::SMALL)?;
    home.tell(&format!("rollout start {version} --yes"))?;
    eventually("the node knows the rollout", DEADLINE, || {
        ensure!(*home.scripted("never-seen")? == version);
        Ok(())
    })?;
    home.tell("image rm node@1")?;
    for (command, words) in [
        (
            "image set node --cmdline a=1 --program init",
            "Machines still boot node@2 (the finished rollout of all).",
        ),
        ("image ls", "machines boot it (the finished rollout of all)"),
        ("explain never-seen", "Its next network boot is node@2 (the finished rollout of all)."),
        ("image rm node@2 --force", "Machines have no version of `node` to boot."),
    ] {
        home.tell(command)?;
        ensure!(home.last_output.contains(words), "{command}: {}", home.last_output);
    }
    Ok(())
}

/// Withdraws two rollouts while one machine checks the new version, one is drained, and one is pinned.
#[test]
fn a_release_for_all_returns_machines_to_service_and_names_the_pinned_ones() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("all", 3)? else { return Ok(()) };
    trial.configure(&[("m02", "group = 'some'"), ("m03", "image = 'test@1'")])?;
    trial.set("sick", true)?;
    let plan = trial.operator.json("rollout start test@2 --dry-run")?;
    ensure!(plan["left_out"] == json!({ "pinned": ["m03"] }), "{plan}");
    ensure!(plan["differences"]["x86_64"]["packages"] == json!({}), "{plan}");
    trial.start("test@2", &[])?;
    trial.reboot("m01")?;
    trial.reaches("m01", "checking")?;
    trial.start("test@2", &[("--group", "some")])?;
    trial.reaches("m02", "restarting")?;
    trial.logs(&["drain m01", "drain m02"])?;

    let pinned = "m03 boots test@1 (pinned in the configuration).";
    trial.says(
        "image release test@3 --all",
        true,
        &["of all is withdrawn", "of some is withdrawn", pinned],
    )?;
    trial.shows(0, "withdrawn")?;
    let mut log = trial.log();
    log.sort();
    ensure!(log == ["drain m01", "drain m02", "resume m01", "resume m02"], "{log:?}");
    // A machine reports a failure before it reboots to roll back.
    let events = trial.cluster.link.lab.timeline().events();
    ensure!(!events.iter().any(|event| event.is("rollout-step") && event.text("state") == Some("failed")));
    for (machine, label) in [("m01", "test@3"), ("m02", "test@3"), ("m03", "test@1")] {
        trial.offers(machine, label)?;
    }
    Ok(())
}

#[test]
fn a_cancelled_order_returns_a_machine_to_its_rollout() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("cancel", 3)? else { return Ok(()) };
    trial.configure(&[])?;
    let taking_part = |trial: &Trial, names: &[&str]| {
        let is_so = |rollouts: &Value| {
            let machines = each(&rollouts[0]["machines"]).filter(|machine| machine["skipped"] == false);
            machines.map(|machine| machine["name"].as_str().unwrap()).eq(names.iter().copied())
        };
        trial.operator.wait("rollout status", is_so).map(drop)
    };
    trial.operator.done("boot once local-disk m02")?;
    trial.start("test@2", &[])?;
    taking_part(&trial, &["m01", "m03"])?;
    trial.says("boot once local-disk m03", true, &["continues without m03"])?;
    taking_part(&trial, &["m01"])?;
    trial.says("boot cancel m03", true, &["back in the rollout of all"])?;
    trial.says("boot cancel m02", true, &["back in the rollout of all"])?;
    taking_part(&trial, &["m01", "m03", "m02"])?;

    // Cancelling an order does not undo the operator's own `skip`.
    trial.operator.printed("rollout skip m03")?;
    trial.operator.done("boot once local-disk m03")?;
    trial.operator.done("boot cancel m03")?;
    trial.reboot("m01")?;
    trial.reaches("m02", "restarting")?;
    taking_part(&trial, &["m01", "m02"])
}

#[test]
#[ignore = "soak: waits half a minute for an image that no node has"]
fn a_failed_order_leaves_a_machine_in_its_rollout() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("failed-order", &Options::default(), 2)? else { return Ok(()) };
    site.home.listed.insert("m2".into(), Listing::default());
    site.home.configure()?;
    site.home.add_foreign("tool", 32)?;
    let lost = site.home.add_foreign("tool", 32)?;
    let shown: Value = serde_json::from_slice(&site.home.run(&format!("image show {lost} --json"))?)?;
    let blob = shown["release"]["root"]["blob"].as_str().context("it has no files")?;
    site.home.stop()?;
    std::fs::remove_file(site.lab.directory().join("home/home/store/blobs").join(blob))?;
    site.operator_arrives()?;

    let version = site.home.build(COMMON, Sizes::SMALL)?;
    let start = format!("rollout start {version} --yes --restart external");
    eventually("both machines take part", DEADLINE, || {
        site.home.tell(&format!("{start} --dry-run"))?;
        ensure!(site.home.last_output.contains("on 2 machines"), "{}", site.home.last_output);
        Ok(())
    })?;
    site.home.tell(&start)?;
    let is_skipped = |site: &Site, expected: bool| {
        eventually("the rollout has changed", DEADLINE, || {
            let rollouts: Value = serde_json::from_slice(&site.home.run("rollout log --json")?)?;
            let mut machines = rollouts[0]["machines"].as_array().into_iter().flatten();
            ensure!(
                machines.any(|shown| shown["name"] == "m2" && shown["skipped"] == expected),
                "{rollouts}"
            );
            Ok(())
        })
    };
    is_skipped(&site, false)?;
    site.home.tell("boot once local-disk m2")?;
    is_skipped(&site, true)?;
    ensure!(site.home.tell(&format!("boot once {lost} m2")).is_err(), "{}", site.home.last_output);
    is_skipped(&site, false)
}
