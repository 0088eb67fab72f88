//! `up` says when the operator may stop it.

use anyhow::{Context, ensure};
use netlab::LinkShape;
use nix::sys::signal::Signal;
use testkit::{TIMEOUT, eventually};

use crate::network::serving::{Laptop, boot};

#[test]
fn up_warns_at_its_end_until_a_machine_has_all_of_the_image() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::with_root("leaving", 16 << 10)? else { return Ok(()) };
    let node = laptop.up("--address 10.77.0.1/22")?;
    let host = laptop.link.host("m1", "10.77.0.11/22")?;
    // The root would take four minutes.
    host.port().shape(LinkShape::rate(500_000))?;
    let machine = laptop.start_machine(&host, 11)?;
    let reason = "only this computer has all of the image base 1";
    node.wait_for_log(&format!("keep this node running: {reason}"), TIMEOUT)?;
    node.signal(Signal::SIGINT)?;
    ensure!(node.wait(TIMEOUT)?.success());
    ensure!(node.log_tail().contains(&format!("still needs this node: {reason}")), "{}", node.describe());

    host.port().unshape()?;
    let node = laptop.up("--address 10.77.0.1/22")?;
    node.wait_for_log("no longer needs this node", 2 * TIMEOUT)
        .with_context(|| machine.process.describe())?;
    node.signal(Signal::SIGINT)?;
    node.wait(TIMEOUT)?;
    ensure!(!node.log_tail().contains("still needs"), "{}", node.describe());
    let server = eventually("the machine boots others", TIMEOUT, || boot(&laptop.client).ok())?;
    assert_eq!(server, machine.address);
    Ok(())
}

#[test]
fn an_address_with_a_label_stays_when_up_ends() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("label")? else { return Ok(()) };
    laptop.run("ip address add 10.77.0.1/22 dev eth0 label eth0:1")?;
    let node = laptop.up("--address 10.77.0.1/22")?;
    laptop.wait_until_it_serves()?;
    node.signal(Signal::SIGINT)?;
    node.wait(TIMEOUT)?;
    ensure!(laptop.addresses()?.contains(&"10.77.0.1/22".to_owned()), "{:?}", laptop.addresses());
    Ok(())
}
