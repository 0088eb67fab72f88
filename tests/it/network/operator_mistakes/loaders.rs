//! The configuration names a loader that no node has.

use anyhow::ensure;

use super::one_switch::SET;
use super::site::{MACHINE, operator_of, power_fails, running};
use super::{NEEDS_PERSON, refused_as_harm, wait_for_check};

#[test]
fn a_mistyped_loader_is_refused_reported_and_explained() -> anyhow::Result<()> {
    let Some(mut site) = running("mistyped-loader")? else { return Ok(()) };
    let operator = operator_of(&site)?;
    wait_for_check(&operator, 0)?;
    let loaders = "all.loaders = {bios-ipxe = 'http:mistyped.ipxe', uefi-ipxe = 'http:mistyped.ipxe'}";
    let mac = site.machines[MACHINE].mac;
    let text = format!("{loaders}\n{}node.{MACHINE}.mac = '{mac}'", site.racks.sections());
    operator.write("cluster.toml", text);
    let message = refused_as_harm(&operator, SET)?;
    ensure!(message.contains("no node has the loader `mistyped.ipxe`"), "{message}");

    operator.done(&format!("{SET} --allow unbootable"))?;
    wait_for_check(&operator, NEEDS_PERSON)?;
    operator.wait("status", |status| status["cold_start"][0]["obstacle"] == "no-loader")?;

    power_fails(&mut site)?;
    site.power_on(&[MACHINE])?;
    let has_asked = |explanation: &serde_json::Value| explanation["machine"]["stage"].is_string();
    let causes = operator.wait(&format!("explain {MACHINE}"), has_asked)?["causes"].to_string();
    ensure!(causes.contains("`mistyped.ipxe`") && !causes.contains("firewall"), "{causes}");
    Ok(())
}
