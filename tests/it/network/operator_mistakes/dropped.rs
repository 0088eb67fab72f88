//! A truncated file drops running machines from a fabric that answers no unknown hosts.

use std::fmt::Write;

use anyhow::{Context, ensure};
use serde_json::Value;
use testkit::operator::each;
use testkit::racks::ORIGIN;
use testkit::site::{Goal, Options, Site};
use testkit::{TIMEOUT, eventually};

use super::one_switch::SET;
use super::site::operator_of;
use super::{NEEDS_PERSON, refused_for_losing, wait_for_check, wait_until_running, warns_of};

/// Writes the file that [`SET`] reads, with the first `count` machines.
fn write_list(site: &Site, count: usize) -> anyhow::Result<()> {
    let mut text = format!("strangers = 'no'\n{}", site.racks.sections());
    for machine in site.machines.values().take(count) {
        writeln!(text, "node.{}.mac = '{}'", machine.name, machine.mac)?;
    }
    operator_of(site)?.write("cluster.toml", text);
    Ok(())
}

/// Waits until the operator's node counts this many machines that would not boot after a power failure.
fn wait_for_metric(site: &Site, count: usize) -> anyhow::Result<()> {
    let wanted = format!("bootfabric_unbootable_machines {count}");
    let metrics = || String::from_utf8(site.home.get(&format!("http://{ORIGIN}/metrics")).ok()?).ok();
    eventually(&wanted, TIMEOUT, || metrics().filter(|text| text.lines().any(|line| line == wanted)))
        .map(drop)
        .with_context(|| metrics().unwrap_or_default())
}

/// Checks that all views say that `m3` would not boot.
fn check_reported(site: &Site) -> anyhow::Result<()> {
    let operator = operator_of(site)?;
    wait_for_check(&operator, NEEDS_PERSON)?;
    let status = operator.wait("status", |status| each(&status["cold_start"]).count() == 1)?;
    let entry = &status["cold_start"][0];
    ensure!(entry["obstacle"] == "not-listed" && entry["names"] == "m3" && entry["count"] == 1, "{entry}");
    ensure!(entry["note"].as_str().is_some_and(|note| !note.is_empty()), "{entry}");

    let text = String::from_utf8(site.home.run("status")?)?;
    let section = text.split("\n\n").find(|section| section.starts_with("after a power failure"));
    ensure!(section.is_some_and(|section| section.contains("m3")), "{text}");
    for (machine, code) in [("m1", 0), ("m3", NEEDS_PERSON)] {
        let output = operator.run(&format!("status --check {machine}"));
        ensure!(output.status.code() == Some(code), "{machine}: {output:?}");
    }
    wait_for_metric(site, 1)?;
    operator.wait("explain m3", |explanation| explanation["boots"] == Value::Null).map(drop)
}

/// Waits until nothing needs a person.
fn check_content(site: &Site) -> anyhow::Result<()> {
    let operator = operator_of(site)?;
    operator.wait("status", |status| each(&status["cold_start"]).count() == 0)?;
    wait_for_check(&operator, 0)?;
    wait_for_metric(site, 0)
}

#[test]
fn machines_that_a_truncated_file_drops_are_reported_before_the_power_fails() -> anyhow::Result<()> {
    let Some(mut site) = Site::new("dropped", &Options::default())? else { return Ok(()) };
    let operator = operator_of(&site)?;
    let names = site.add_many("m", 3, 0, Goal::Init)?;
    write_list(&site, 3)?;
    operator.done(SET)?;
    site.operator_arrives()?;
    site.boot(&names)?;
    wait_until_running(&operator, 3)?;
    wait_for_check(&operator, 0)?;

    write_list(&site, 1)?;
    refused_for_losing(&operator, SET, &["m2", "m3"])?;
    write_list(&site, 2)?;
    let messages = operator.done(SET)?;
    ensure!(warns_of(&messages, "m3"), "{messages}");
    check_reported(&site)?;

    operator.done("mark off m3")?;
    check_content(&site)?;
    operator.done("mark clear m3")?;
    check_reported(&site)?;

    write_list(&site, 3)?;
    operator.done(SET)?;
    check_content(&site)?;
    operator.wait("explain m3", |explanation| explanation["boots"].is_object()).map(drop)
}

#[test]
fn a_truncated_file_is_refused_while_most_machines_are_off_after_a_power_failure() -> anyhow::Result<()> {
    let Some(mut site) = Site::new("forgotten", &Options::default())? else { return Ok(()) };
    let operator = operator_of(&site)?;
    let names = site.add_many("m", 3, 0, Goal::Init)?;
    write_list(&site, 3)?;
    operator.done(SET)?;
    site.operator_arrives()?;
    site.boot(&names)?;
    wait_until_running(&operator, 3)?;

    site.home.leave()?;
    site.power_off(&names)?;
    site.operator_arrives()?;
    site.boot(&["m1"])?;
    wait_until_running(&operator, 1)?;
    write_list(&site, 1)?;
    refused_for_losing(&operator, SET, &["m2", "m3"])
}
