//! `image rm` of a version that something still needs.

use std::fs;

use anyhow::{Context, ensure};
use model::node_options::NodeConfig;
use testkit::first_stage::with_line;
use testkit::operator::each;
use testkit::parts::has;
use testkit::site::{COMMON, Colleague, DEADLINE, Goal, Listing, Sizes};
use testkit::{TIMEOUT, eventually};

use super::site::{
    MACHINE, boots, operator_of, power_fails, running, take_turn, update, wait_for_step, with_machine,
};
use super::{wait_until_running, warns_of};

#[test]
fn the_cluster_starts_after_the_old_version_of_a_rollout_is_removed() -> anyhow::Result<()> {
    let Some(mut site) = running("old-removed")? else { return Ok(()) };
    let second = update(&mut site)?;
    let messages = operator_of(&site)?.done("image rm node@1")?;
    power_fails(&mut site)?;
    boots(&mut site, &second)?;
    ensure!(warns_of(&messages, "way back"), "{messages}");
    Ok(())
}

#[test]
fn a_colleagues_removal_does_not_defeat_the_way_back() -> anyhow::Result<()> {
    let Some(mut site) = running("removed-apart")? else { return Ok(()) };
    let operator = operator_of(&site)?;
    let first = site.home.released(COMMON);
    update(&mut site)?;
    eventually("the operator's node has saved its peers", DEADLINE, || {
        Ok(fs::metadata(site.home.store().join("peers.json"))?)
    })?;
    let mut colleague = Colleague::copy(&site, "bob")?;
    colleague.operator.done("image rm node@1")?;
    operator.done("rollout back")?;
    wait_for_step(&site, &first, "restarting")?;

    colleague.arrive(&site)?;
    operator.wait("log", |log| each(log).any(|entry| entry["command"] == "image rm"))?;
    operator.wait("conflict ls", |all| each(all).count() == 1).context("the removal is no conflict")?;
    take_turn(&mut site, &first)
}

#[test]
fn a_version_is_not_removed_while_a_machine_boots_it() -> anyhow::Result<()> {
    let Some(mut site) = with_machine("removed-booting", Listing::default(), Goal::Kernel)? else {
        return Ok(());
    };
    let operator = operator_of(&site)?;
    let second = site.home.build(COMMON, Sizes::SMALL)?;
    operator.done("image release node@2")?;
    boots(&mut site, &second)?;
    operator.wait("status", |status| {
        each(&status["machines"]).any(|machine| machine["name"] == MACHINE && machine["version"] == "2")
    })?;

    operator.done("image release node@1")?;
    has(&operator.refused("image rm node@2")?, &[MACHINE, "--force"]);

    // The kernel that it has loaded starts.
    let machine = &site.machines[MACHINE];
    let host = machine.host()?;
    let config = NodeConfig { mac: machine.mac.to_string(), ..operator.config_of(host)? };
    operator.start_agent(&operator.program, host, &with_line(config, &machine.progress().line))?;
    let has_root = |event: &netlab::Event| event.is("blob-complete") && event.text("role") == Some("root");
    host.events().wait_for("its root", TIMEOUT, has_root)?;
    wait_until_running(&operator, 1)
}
