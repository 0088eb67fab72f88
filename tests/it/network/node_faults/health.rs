//! Machines whose health checks fail outside of rollouts.

use std::fs;

use anyhow::ensure;

use super::wait_for_faults;
use testkit::eventually;
use testkit::site::DEADLINE;
use testkit::site::{Options, Site};

/// The check counts its runs in the file `runs`, and fails until there is a file `cured`.
const CONFIGURATION: &str = r#"
[all]
health-checks = 5
[all.files."/etc/bootfabric/health.d/10-disk"]
mode = "0755"
text = '''cd /run; echo >>runs; echo "\"$BOOTFABRIC_NODE\" run $(wc -l <runs)"; [ -e cured ]'''
"#;

#[test]
fn a_failed_health_check_needs_a_person_until_it_passes() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("health", &Options::default(), 1)? else { return Ok(()) };
    let machine = &site.machines["m1"];
    let directory = machine.agent()?.0.path("/run");
    // The image has no programs.
    fs::copy("/bin/busybox", directory.join("lab/sh"))?;
    let configuration = site.lab.directory().join("health.toml");
    fs::write(&configuration, format!("node.m1.mac = '{}'{CONFIGURATION}", machine.mac))?;
    site.home.run(&format!("config set --yes {}", configuration.display()))?;
    wait_for_faults(&site, "m1", &["health-check"])?;

    eventually("the check has run again", DEADLINE, || {
        ensure!(fs::read(directory.join("runs"))?.len() > 1, "it has run once");
        Ok(())
    })?;
    let shown = String::from_utf8(site.home.run("status")?)?;
    ensure!(shown.contains("needs a person") && shown.contains("10-disk: \"m1\" run 1"), "{shown}");
    ensure!(machine.status()?.0["serves_boot"] == true, "it has stepped back");
    let url = format!("http://{}/metrics", machine.address().unwrap());
    let metrics = String::from_utf8(machine.get(&url)?)?;
    for sample in
        [r#"bootfabric_health_check_failed{check="10-disk",line=""} 1"#, r#"{kind="health-check"} 1"#]
    {
        ensure!(metrics.contains(sample), "{metrics}");
    }

    fs::write(directory.join("cured"), "")?;
    wait_for_faults(&site, "m1", &[])?;
    site.power_off(&["m1"])
}
