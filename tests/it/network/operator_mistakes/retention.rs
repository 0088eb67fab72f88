//! What the rule of `image keep` removes, and what it leaves for the right files.

use anyhow::ensure;
use serde_json::json;

use super::site::{boots, list, operator_of, power_fails, running, update, with_machine};
use testkit::operator::each;
use testkit::site::{COMMON, Goal, Listing, Sizes};

#[test]
fn the_first_version_retires_after_two_rollouts_although_it_is_released() -> anyhow::Result<()> {
    let Some(mut site) = running("retires")? else { return Ok(()) };
    let operator = operator_of(&site)?;
    update(&mut site)?;
    let third = update(&mut site)?;

    let kept = operator.json("image keep 1 --yes")?;
    ensure!(kept["removed"] == json!(["node@1"]), "`image keep` does not remove exactly node@1: {kept}");
    let versions = operator.json("image ls")?;
    ensure!(each(&versions).map(|version| &version["version"]).eq(["3", "2"]), "{versions}");
    operator.wait("status", |status| each(&status["images"]).map(|image| &image["version"]).eq(["3"]))?;

    power_fails(&mut site)?;
    boots(&mut site, &third)
}

#[test]
fn a_group_that_wrong_files_have_dropped_gets_its_version_back() -> anyhow::Result<()> {
    let right = Listing { group: Some("compute".into()), ..Listing::default() };
    let Some(mut site) = with_machine("group-dropped", right.clone(), Goal::Kernel)? else { return Ok(()) };
    let second = site.home.build(COMMON, Sizes::SMALL)?;
    // No machine runs, so the rollout is finished at once.
    site.home.run("rollout start node@2 --group compute --yes --all-off")?;
    site.home.run("image keep 1 --yes")?;

    list(&mut site, Listing::default())?;
    site.home.build(COMMON, Sizes::SMALL)?;
    list(&mut site, right)?;
    boots(&mut site, &second)
}

#[test]
fn a_pin_that_wrong_files_have_dropped_gets_its_version_back() -> anyhow::Result<()> {
    let Some(mut site) = with_machine("pin-dropped", Listing::default(), Goal::Kernel)? else {
        return Ok(());
    };
    let second = site.home.build(COMMON, Sizes::SMALL)?;
    let right = Listing { number: Some(second.number), ..Listing::default() };
    list(&mut site, right.clone())?;
    site.home.run("image keep 1 --yes")?;

    list(&mut site, Listing::default())?;
    site.home.build(COMMON, Sizes::SMALL)?;
    list(&mut site, right)?;
    boots(&mut site, &second)
}
