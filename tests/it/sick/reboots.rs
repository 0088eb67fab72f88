//! A machine that reboots again and again.

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::storm::harness::{Options, Site, eventually};

/// Waits until another node knows that `m2` is up, and shows this note for it.
fn wait_for_note(site: &Site, note: Option<&str>) -> anyhow::Result<()> {
    let other = &site.machines["m1"];
    let url = format!("http://{}/fleet.json?machine=m2", other.address().context("m1 has no address")?);
    eventually(&format!("m2 has the note {note:?}"), || {
        let explained: Value = serde_json::from_slice(&other.get(&url)?)?;
        let machine = &explained["machine"];
        ensure!(machine["booted"].is_i64() && machine["note"].as_str() == note, "it is shown as {machine}");
        Ok(())
    })
}

#[test]
fn a_machine_is_named_after_its_third_reboot() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("reboots", &Options::default(), 2)? else { return Ok(()) };
    for _ in 0..3 {
        wait_for_note(&site, None)?;
        site.power_off(&["m2"])?;
        site.boot(&["m2"])?;
    }
    wait_for_note(&site, Some("rebooted again and again"))?;
    let status = site.machines["m1"].status()?;
    let shown = status.machine(site.machines["m2"].mac).context("m2 is not listed")?;
    ensure!(shown["uptime"].as_u64().is_some_and(|seconds| seconds >= 5), "{shown}");
    Ok(())
}
