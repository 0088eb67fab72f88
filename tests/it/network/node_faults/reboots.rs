//! A machine that reboots again and again.

use anyhow::{Context, ensure};
use serde_json::Value;

use testkit::eventually;
use testkit::site::DEADLINE;
use testkit::site::{Options, Site};

/// Waits until the node of `asked` knows when `m2` has booted, and returns its note about that machine.
fn note(site: &Site, asked: &str) -> anyhow::Result<Value> {
    let machine = &site.machines[asked];
    let address = machine.address().context("it has no address")?;
    let url = format!("http://{address}/fleet.json?machine={}", site.machines["m2"].mac);
    eventually(&format!("{asked} knows when m2 has booted"), DEADLINE, || {
        let explained: Value = serde_json::from_slice(&machine.get(&url)?)?;
        ensure!(explained["machine"]["booted"].is_i64(), "it shows {explained}");
        Ok(explained["machine"]["note"].clone())
    })
}

#[test]
fn a_machine_that_reboots_again_and_again_is_named() -> anyhow::Result<()> {
    const NOTE: &str = "rebooted again and again";
    let Some(mut site) = Site::running("reboots", &Options::default(), 2)? else { return Ok(()) };
    let mut reboots = 0;
    while note(&site, "m2")? != NOTE {
        // A run does not count if it ends before another node has its state.
        ensure!(reboots < 8, "it is not named");
        site.power_off(&["m2"])?;
        site.boot(&["m2"])?;
        reboots += 1;
    }
    ensure!(reboots >= 3, "it is named after {reboots} reboots");
    eventually("another node names it", DEADLINE, || {
        ensure!(note(&site, "m1")? == NOTE, "it does not");
        Ok(())
    })?;
    let status = site.machines["m1"].status()?;
    let shown = status.machine(site.machines["m2"].mac).context("m2 is not listed")?;
    ensure!(shown["uptime"].as_u64().is_some_and(|seconds| seconds >= 5), "{shown}");
    Ok(())
}
