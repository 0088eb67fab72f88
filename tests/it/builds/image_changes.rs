//! Building, releasing and removing images while a node runs.

use std::process::Output;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::network::configuration::script;
use testkit::TIMEOUT;
use testkit::link::*;
use testkit::parts;
use testkit::{eventually, this_program};

#[test]
fn images_are_built_released_and_removed_while_the_node_runs() -> anyhow::Result<()> {
    let Some(link) = Link::new("images")? else { return Ok(()) };
    let home = link.make_home("images", "10.77.0.16-10.77.0.99")?;
    let node = link.start("node1", 1, &home, &[])?;
    let client = link.host("client", "10.77.0.200/22")?;
    let own = link.lab.directory().join("node1.own");
    let attempt = |args: &[&str]| {
        let mut command = node.host.command(this_program());
        command.arg("image").args(args).arg("--fabric").arg(&own).arg("--state").arg(own.join("state"));
        command.output()
    };
    let image = |args: &[&str]| -> anyhow::Result<Output> {
        let output = attempt(args)?;
        ensure!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output)
    };
    let list =
        || -> anyhow::Result<Vec<Value>> { Ok(serde_json::from_slice(&image(&["ls", "--json"])?.stdout)?) };

    // A build makes the next version, and machines go on booting the first.
    let dir = link.lab.directory().join("parts");
    parts::make(&dir);
    std::fs::create_dir_all(dir.join("root/sbin"))?;
    std::fs::write(dir.join("root/sbin/init"), "#!/bin/sh\n")?;
    let path = |name: &str| dir.join(name).display().to_string();
    let root = path("root");
    let kernel = path("kernel");
    let loader = format!("snponly.efi={}", path("loader"));
    let build = ["build", &root, "--name", "test", "--kernel", &kernel, "--loader", &loader];
    let small = ["--modules", "virtio", "--no-shell", "--program", "/bin/busybox"];
    let built = image(&[&build[..], &small].concat())?;
    let words = String::from_utf8_lossy(&built.stderr).into_owned();
    ensure!(words.contains("still boot test@1") && words.contains("image release test@2"), "{words}");
    let versions = list()?;
    let [new, old] = &versions[..] else { anyhow::bail!("{versions:?}") };
    let booted = |version: &Value| version["booted_by"]["others"] == true;
    ensure!(new["version"] == "2" && new["complete"] == true && !booted(new) && booted(old), "{versions:?}");
    ensure!(std::fs::read_dir(own.join("store/builds"))?.count() == 0, "the build left something");

    // A release changes what machines boot, also back to the earlier version.
    for (selector, version) in [("test@2", new), ("test@1", old)] {
        image(&["release", selector])?;
        let id = version["id"].as_str().context("no id")?;
        eventually("the script names the released version", TIMEOUT, || {
            script(&client, &node, "?mac=02:bf:00:00:00:01&uuid=").ok().filter(|text| text.contains(id))
        })?;
    }
    let refused = attempt(&["rm", "test@1"])?;
    let words = String::from_utf8_lossy(&refused.stderr);
    ensure!(refused.status.code() == Some(1) && words.contains("--force"), "machines boot it: {refused:?}");
    image(&["rm", "test@2"])?;
    let mut left = old.clone();
    left["newest"] = true.into();
    ensure!(list()? == [left], "{:?}", list()?);
    Ok(())
}
