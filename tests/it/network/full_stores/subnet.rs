//! `docs/04-networking/04-racks.md`: the fabric's own subnet grows, or moves.

use anyhow::ensure;

use super::{NETWORK, ORIGIN, boot, build, fabric_of};
use testkit::first_stage::kernel_cmdline;
use testkit::link::Link;
use testkit::{TIMEOUT, eventually};

#[test]
fn the_first_subnet_is_widened_and_then_left() -> anyhow::Result<()> {
    let Some(link) = Link::new("subnet-grows")? else { return Ok(()) };
    let operator = link.operator_with_parts(NETWORK)?;
    let built = build(&operator, 1)?;
    let set = |text: &str, options: &str| {
        operator.write("cluster.toml", text);
        operator.done(&format!("config set cluster.toml --yes {options}"))?;
        anyhow::Ok(fabric_of(&operator)?.settings()?.subnet.to_string())
    };
    let origin = link.host("origin", &format!("{ORIGIN}/25"))?;
    let up = operator.up_on(&origin)?;
    assert_eq!(
        set("[subnet.\"172.19.8.0/21\"]\npools = \"172.19.9.1-172.19.15.200\"\n", "")?,
        "172.19.8.0/21"
    );
    up.kill()?;
    let up = operator.up_on(&origin)?;
    let far = link.host("far", "172.19.15.9/21")?;
    assert!(kernel_cmdline(&far, ORIGIN)?.contains("=172.19.15.9/21 "));
    let agent = boot(&operator, &far, &built)?;

    for (text, options, remedy) in [
        ("subnet.'172.19.8.0/24'.pools = '172.19.8.50-172.19.8.99'", "", "config set --subnet"),
        ("", "--subnet 192.168.64.0/20", "has no pool"),
    ] {
        let why = set(text, options).unwrap_err().to_string();
        ensure!(why.contains(remedy), "{why}");
    }
    let moved = "subnet.'192.168.64.0/20'.pools = '192.168.70.1-192.168.70.99'";
    assert_eq!(set(moved, "--subnet 192.168.64.0/20")?, "192.168.64.0/20");
    agent.kill()?;
    up.kill()?;
    origin.namespace().ip(&["address", "flush", "dev", origin.interface()])?;
    operator.up_on(&origin)?;
    let is_new = |event: &&std::sync::Arc<netlab::Event>| {
        event.is("address-taken")
            && event.text("address").is_some_and(|address| address.starts_with("192.168.70."))
    };
    eventually("an address in the new subnet", TIMEOUT, || {
        origin.events().all().iter().find(is_new).map(drop)
    })
}
