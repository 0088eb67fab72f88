//! Building, releasing and removing images while a node runs.

use anyhow::{Context, ensure};
use serde_json::Value;
use testkit::link::*;
use testkit::operator::Operator;
use testkit::parts::{self, has};
use testkit::{TIMEOUT, eventually, this_program};

use crate::network::configuration::script;

#[test]
fn images_are_built_released_and_removed_while_the_node_runs() -> anyhow::Result<()> {
    let Some(link) = Link::new("images")? else { return Ok(()) };
    let home = link.make_home("images", "10.77.0.16-10.77.0.99")?;
    let node = link.start("node1", 1, &home, &[])?;
    let client = link.host("client", "10.77.0.200/22")?;
    let operator = Operator::new(this_program(), link.lab.directory().to_owned())?;
    let image = |words: &str| format!("image {words} --fabric node1.own --state node1.own/state");
    let list = || anyhow::Ok(serde_json::from_value::<Vec<Value>>(operator.done_json(&image("ls"))?)?);

    // A build makes the next version, and machines go on booting the first.
    parts::make(&operator.directory);
    operator.write("root/sbin/init", "#!/bin/sh\n");
    let build = "build root --name test --kernel kernel --loader snponly.efi=loader --modules virtio --no-shell --program /bin/busybox";
    has(&operator.done(&image(build))?, &["still boot test@1", "image release test@2"]);
    let versions = list()?;
    let [new, old] = &versions[..] else { anyhow::bail!("{versions:?}") };
    let booted = |version: &Value| version["booted_by"]["others"] == true;
    ensure!(new["version"] == "2" && new["complete"] == true && !booted(new) && booted(old), "{versions:?}");
    ensure!(
        std::fs::read_dir(operator.path("node1.own/store/builds"))?.count() == 0,
        "the build left something"
    );

    // A release changes what machines boot, also back to the earlier version.
    for (selector, version) in [("test@2", new), ("test@1", old)] {
        operator.done(&image(&format!("release {selector}")))?;
        let id = version["id"].as_str().context("no id")?;
        eventually("the script names the released version", TIMEOUT, || {
            script(&client, &node, "?mac=02:bf:00:00:00:01&uuid=").ok().filter(|text| text.contains(id))
        })?;
    }
    has(&operator.refused(&image("rm test@1"))?, &["--force"]);
    operator.done(&image("rm test@2"))?;
    let mut left = old.clone();
    left["newest"] = true.into();
    ensure!(list()? == [left], "{:?}", list()?);
    Ok(())
}
