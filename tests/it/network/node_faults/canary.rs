//! The first machine of a rollout dies before any node knows that.

use anyhow::{Context, ensure};
use serde_json::Value;

use testkit::eventually;
use testkit::site::{COMMON, DEADLINE, Goal, Listing, Options, Site, Sizes};

#[test]
fn a_rollout_waits_for_a_dead_canary_until_the_operator_skips_it() -> anyhow::Result<()> {
    let Some(mut site) = Site::new("dead-canary", &Options::default())? else { return Ok(()) };
    let names = site.add_many("m", 2, 0, Goal::Init)?;
    site.home.listed.extend(names.iter().map(|name| (name.clone(), Listing::default())));
    site.home.configure()?;
    let next = site.home.build(COMMON, Sizes::SMALL)?;
    site.operator_arrives()?;
    site.boot(&names)?;
    eventually("the operator sees both machines run", DEADLINE, || {
        let status = site.home.status()?;
        for name in &names {
            let shown = status.machine(site.machines[name].mac).context("one is not listed")?;
            ensure!(shown["online"] == true && shown["stage"] == "running", "it shows {shown}");
        }
        Ok(())
    })?;

    site.power_off(&["m1"])?;
    site.home.run(&format!("rollout start {next} --yes --restart external --patience 10"))?;
    eventually("the rollout needs the operator", DEADLINE, || {
        let rollouts: Value = serde_json::from_slice(&site.home.run("rollout log --json")?)?;
        let known = &rollouts[0];
        let canary = &known["machines"][0];
        ensure!(canary["name"] == "m1" && canary["online"] == false, "it shows {known}");
        ensure!(known["blocked"] == true && known["machines"][1]["state"] == "staged", "it shows {known}");
        Ok(())
    })?;
    ensure!(site.home.tell("rollout status").is_err(), "{}", site.home.last_output);
    ensure!(site.home.last_output.contains("`bootfabric rollout skip m1`"), "{}", site.home.last_output);
    let events = site.machines["m2"].host()?.events();
    let reboots =
        |event: &netlab::Event| event.is("rollout-step") && event.text("state") == Some("restarting");
    ensure!(!events.all().iter().any(|event| reboots(event)), "m2 has not waited");

    site.home.run("rollout skip m1")?;
    events.wait_for("its turn", DEADLINE, reboots)?;
    Ok(())
}
