//! A visitor's laptop on the switch gets nothing that harms, until an operator accepts it.

use testkit::link::Link;
use testkit::operator::{ORIGIN, each, release_for};
use testkit::parts::has;
use testkit::{TIMEOUT, this_program};

use crate::network::foreign_images::{add_tool, script};

const N1: &str = "02:bf:00:00:00:01";
const LAPTOP: &str = "02:bf:00:00:00:09";

#[test]
fn an_unknown_laptop_gets_neither_an_installer_nor_the_order_to_erase_its_disk() -> anyhow::Result<()> {
    let Some(link) = Link::new("unknown")? else { return Ok(()) };
    let operator = link.operator_with_image("")?;
    add_tool(&operator)?;
    let set = |all: &str| operator.set_configuration(&format!("all.{all}\nnode.n1.mac = '{N1}'"));
    set("image = 'tool'")?;
    let origin = operator.up(&link, "origin", 1)?;
    let script = |mac: &str, text: &str| script(&origin.host, ORIGIN, mac, text);
    script(N1, "loading tool@1")?;
    script(LAPTOP, "# bootfabric: test 1")?;

    set("kernel-args = 'bootfabric.root=disk bootfabric.disk=serial:A bootfabric.disk-wipe=yes'")?;
    script(N1, "bootfabric.disk-wipe=yes")?;
    let harmless = script(LAPTOP, " bootfabric.installed-root=serial:A ")?;
    assert!(!harmless.contains("bootfabric.disk") && !harmless.contains("root=disk"), "{harmless}");

    has(&operator.printed(&format!("member admit {LAPTOP}"))?, &[&format!("accepted {LAPTOP}")]);
    script(LAPTOP, "bootfabric.disk-wipe=yes").map(drop)
}

#[test]
fn admitting_all_gives_no_secret_to_an_unknown_laptop() -> anyhow::Result<()> {
    let Some(link) = Link::new("unknown-waits")? else { return Ok(()) };
    let operator = link.operator_with_image("--private")?;
    let n1 = link.host("n1", "10.77.0.2/22")?;
    let laptop = link.host("laptop", "10.77.0.3/22")?;
    let hash = "users.ann.password-hash = '$6$salt$hash'";
    operator.set_configuration(&format!("node.n1 = {{mac = '{}', {hash}}}", n1.mac()))?;
    let origin = operator.up(&link, "origin", 1)?;
    let release = release_for(&origin.host, ORIGIN)?;
    let _n1 = operator.boot(this_program().as_ref(), &n1, 2, &release, true)?;
    let _laptop = operator.boot(this_program().as_ref(), &laptop, 3, &release, true)?;
    operator.wait("member ls", |members| each(&members["waiting"]).count() == 2)?;

    let admitted = operator.done_json("member admit --waiting")?;
    assert!(each(&admitted).map(|member| &member["name"]).eq(["n1"]), "{admitted}");
    has(&operator.refused("member admit --waiting")?, &["laptop is not admitted", "If it is yours"]);
    Ok(())
}

#[test]
fn status_and_explain_say_what_an_unknown_machine_does_not_get() -> anyhow::Result<()> {
    let Some(link) = Link::new("unknown-status")? else { return Ok(()) };
    let operator = link.operator_with_image("--private")?;
    operator.set_configuration("all.scratch.a = {disks = 'serial:none', mount = '/a'}")?;
    let origin = operator.up(&link, "origin", 1)?;
    let release = release_for(&origin.host, ORIGIN)?;
    let laptop = link.host("laptop", "10.77.0.3/22")?;
    let _laptop = operator.boot(this_program().as_ref(), &laptop, 3, &release, true)?;
    operator.wait_for_text("member admit --waiting", &["laptop"])?;
    laptop.events().wait_for_name("node-started", TIMEOUT)?;

    let is_unknown =
        |explanation: &serde_json::Value| explanation["causes"].to_string().contains("It is unknown");
    let explanation = operator.wait("explain laptop", is_unknown)?;
    has(&explanation.to_string(), &["`scratch`", "bootfabric member admit laptop"]);
    operator.wait_for_text("status", &["laptop: an unknown machine does not get the `scratch`"])?;
    operator.done("member admit laptop")?;
    operator.wait("explain laptop", |explanation| !is_unknown(explanation))?;
    Ok(())
}
