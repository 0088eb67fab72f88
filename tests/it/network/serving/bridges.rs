//! Another program moves the NIC of a booted machine into a bridge, as libvirt and OVN-Kubernetes do.

use anyhow::{Context, ensure};

use crate::network::serving::{Laptop, boot};
use testkit::operator::each;
use testkit::{TIMEOUT, eventually};

#[test]
fn a_machine_follows_its_address_to_a_bridge_and_boots_others_there() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("bridged")? else { return Ok(()) };
    let node = laptop.up("--address 10.77.0.1/22")?;
    let host = laptop.link.host("m1", "10.77.0.11/22")?;
    let ip = |words: &str| host.namespace().ip(&Vec::from_iter(words.split(' ')));
    ip("route add default via 10.77.0.1")?;
    let machine = laptop.start_machine(&host, 11)?;
    laptop.host.events().wait_for_name("not-needed", TIMEOUT).with_context(|| machine.process.describe())?;

    // The node restores the address between two steps of the other program.
    ip("-4 address flush dev eth0")?;
    let has_route = |words: &str| ip("route").ok().filter(|routes| routes.contains(words));
    eventually("the node restores its route", TIMEOUT, || has_route("default via 10.77.0.1 dev eth0"))?;
    ip(&format!("link add br0 address {} up type bridge", host.mac()))?;
    ip("link set eth0 master br0")?;
    let reported = host.events().wait_for_name("cannot-serve", TIMEOUT)?;
    assert_eq!(reported.text("cause"), Some("the interface eth0 is a port of br0"));
    ip("address add 10.77.0.11/22 dev br0")?;
    let routes = eventually("the routes move", TIMEOUT, || has_route("default via 10.77.0.1 dev br0"))
        .with_context(|| machine.process.describe())?;
    ensure!(!routes.contains("eth0"), "{routes}");

    laptop.operator.wait("status", |status| {
        let is_fine = |shown: &serde_json::Value| shown["online"] == true && shown["state"] == "running";
        each(&status["machines"]).any(is_fine) && status["needs_person"] == false
    })?;
    node.terminate()?;
    node.wait(TIMEOUT)?;
    let server = eventually("the machine boots others", TIMEOUT, || boot(&laptop.client).ok())?;
    assert_eq!(server, machine.address);
    Ok(())
}
