//! Marks after a power failure of the whole cluster.

use std::fs;

use anyhow::{Context, ensure};
use serde_json::Value;

use testkit::eventually;
use testkit::operator::each;
use testkit::racks::ORIGIN;
use testkit::site::DEADLINE;
use testkit::site::{Goal, Listing, Options, Site};

/// Makes a site whose machines `ended` and `stays` are marked as off. `ended` and `other` can be powered on.
fn marked(lab: &str) -> anyhow::Result<Option<Site>> {
    let Some(mut site) = Site::new(lab, &Options::default())? else { return Ok(None) };
    for name in ["ended", "stays", "other"] {
        site.home.listed.insert(name.to_owned(), Listing::default());
        site.add(name, 0, Goal::Init)?;
    }
    site.home.configure()?;
    site.operator_arrives()?;
    site.home.run("mark off ended,stays")?;
    wait_for_marks(&site, None, &["ended", "stays"])?;
    Ok(Some(site))
}

/// Waits until the node of a machine, or the operator's, shows exactly these machines as marked.
fn wait_for_marks(site: &Site, asked: Option<&str>, expected: &[&str]) -> anyhow::Result<()> {
    eventually(&format!("{asked:?} shows marks for {expected:?}"), DEADLINE, || {
        let address = match asked {
            Some(name) => site.machines[name].address().context("it has no address")?,
            None => ORIGIN,
        };
        let fleet: Value = serde_json::from_slice(&site.home.get(&format!("http://{address}/fleet.json"))?)?;
        let marked = each(&fleet["machines"]).filter(|machine| !machine["mark"].is_null());
        let mut marked: Vec<&str> = marked.filter_map(|machine| machine["name"].as_str()).collect();
        marked.sort_unstable();
        ensure!(marked == expected, "it shows {marked:?}");
        Ok(())
    })
}

#[test]
fn a_power_failure_keeps_the_marks_that_have_not_ended_and_no_others() -> anyhow::Result<()> {
    let Some(mut site) = marked("marks")? else { return Ok(()) };
    site.boot(&["ended"])?;
    let file = site.home.store().join("marks.json");
    eventually("the operator's node has saved the end", DEADLINE, || {
        ensure!(fs::read_to_string(&file)?.contains(r#""ended":{"ended""#), "it has not");
        Ok(())
    })?;
    site.home.leave()?;
    site.power_off(&["ended"])?;

    site.operator_arrives()?;
    wait_for_marks(&site, None, &["stays"])?;
    let long = String::from_utf8(site.home.run("status --long")?)?;
    ensure!(long.matches(", marked off").count() == 1, "{long}");
    site.boot(&["other"])?;
    wait_for_marks(&site, Some("other"), &["stays"])
}

#[test]
fn a_mark_that_has_ended_in_the_absence_of_the_operator_does_not_return() -> anyhow::Result<()> {
    let Some(mut site) = marked("unwatched")? else { return Ok(()) };
    site.boot(&["other"])?;
    eventually("the operator's node knows where to return", DEADLINE, || {
        Ok(fs::metadata(site.home.store().join("peers.json"))?)
    })?;
    site.home.stop()?;
    site.operator_arrives()?;
    wait_for_marks(&site, None, &["ended", "stays"])?;

    site.home.stop()?;
    site.boot(&["ended"])?;
    site.power_off(&["ended", "other"])?;
    site.operator_arrives()?;
    site.boot(&["other"])?;
    wait_for_marks(&site, None, &[])?;
    wait_for_marks(&site, Some("other"), &[])
}
