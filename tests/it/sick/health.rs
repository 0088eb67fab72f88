//! Machines whose health checks fail outside of rollouts.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

use anyhow::ensure;

use super::wait_for_faults;
use crate::storm::harness::{Options, Site, eventually};

/// Counts its runs in the file `runs`, and fails while there is a file `sick`.
const CHECK: &str =
    r#"cd /etc/bootfabric; echo >>runs; echo "\"$BOOTFABRIC_NODE\" run $(wc -l <runs)"; [ ! -e sick ]"#;

#[test]
fn a_failed_health_check_needs_a_person_until_it_passes() -> anyhow::Result<()> {
    let Some(mut site) = Site::running("health", &Options::default(), 1)? else { return Ok(()) };
    let machine = &site.machines["m1"];
    let root = PathBuf::from(format!("/proc/{}/root", machine.agent()?.process.pid()));
    let directory = root.join("etc/bootfabric");
    let check = directory.join("health.d/10-disk");
    fs::create_dir_all(directory.join("health.d"))?;
    fs::write(&check, format!("PATH=/usr/bin:/bin; {CHECK}"))?;
    fs::set_permissions(&check, fs::Permissions::from_mode(0o755))?;
    fs::write(directory.join("sick"), "")?;
    symlink("/bin", root.join("run/bin"))?;
    let configuration = site.lab.directory().join("health.toml");
    fs::write(&configuration, format!("all.health-checks = 5\nnode.m1.mac = '{}'", machine.mac))?;
    site.home.run(&format!("config set --yes {}", configuration.display()))?;
    wait_for_faults(&site, "m1", &["health-check"])?;

    eventually("the check has run again", || {
        ensure!(fs::read(directory.join("runs"))?.len() > 1, "it has run once");
        Ok(())
    })?;
    let shown = String::from_utf8(site.home.run("status")?)?;
    ensure!(shown.contains("needs a person") && shown.contains("10-disk: \"m1\" run 1"), "{shown}");
    ensure!(machine.status()?.0["serves_boot"] == true, "it has stepped back");
    let url = format!("http://{}/metrics", machine.address().unwrap());
    let metrics = String::from_utf8(machine.get(&url)?)?;
    for sample in [
        r#"bootfabric_health_check_failed{check="10-disk",line="\"m1\" run 1"} 1"#,
        r#"{kind="health-check"} 1"#,
    ] {
        ensure!(metrics.contains(sample), "{metrics}");
    }

    fs::remove_file(directory.join("sick"))?;
    wait_for_faults(&site, "m1", &[])?;
    site.power_off(&["m1"])
}
