//! `boot once --cycle`.

use testkit::link::{Link, put_image};
use testkit::operator::Operator;
use testkit::parts::has;

use crate::commands::power::mock::{self, Mock, PASSWORD, Tls, Vendor};
use crate::commands::power::{LONG_TIMEOUT, configure, store};

#[test]
fn a_machine_is_cycled_into_its_one_boot_and_a_failure_says_what_remains() -> anyhow::Result<()> {
    let Some(link) = Link::new("cycle")? else { return Ok(()) };
    let operator = Operator::with_fabric("");
    let (key, _) = mock::key(&operator, Tls::Usual);
    let mocks = [(); 2].map(|()| Mock::start(Vendor::Plain, &key, true));
    let macs = "node.n1.mac = '02:00:00:00:00:01'\nnode.n2.mac = '02:00:00:00:00:02'";
    configure(&operator, mocks.iter().map(|mock| mock.port), macs);
    store(&operator, "n1", PASSWORD);
    store(&operator, "n2", "wrong");
    put_image(&operator.path("home"))?;
    let _node = link.start("origin", 1, &operator.path("home"), &[])?;
    let state = format!("--state={}", link.lab.directory().join("origin.own/state").display());
    let cycle = |name| format!("boot once local-disk {name} --cycle {LONG_TIMEOUT} {state}");

    has(&operator.printed(&cycle("n1"))?, &["is local-disk", "n1: switched off and on"]);
    assert_eq!(mocks[0].state().did, ["off", "on:pxe"]);
    has(&operator.refused(&cycle("n2"))?, &["the next boot is still local-disk"]);
    assert!(mocks[1].state().did.is_empty());
    Ok(())
}
