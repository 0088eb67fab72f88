//! The health check of `docs/06-operations/11-health.md`, in an image and in the configuration.

use std::fs;

use anyhow::Context;
use serde_json::json;
use testkit::built_root::Site;

use crate::repository::manual::block_with;

const PAGE: &str = "docs/06-operations/11-health.md";
const CHECK: &str = "/etc/bootfabric/health.d/10-gpus";
/// The start of the example, in the only block that has it.
const EXAMPLE: &str = "[group.gpu]";
const NODE: &str = "[node.g1]\nmac = '52:54:00:00:00:11'\naddress = '10.77.0.11'\n";

/// Returns a site with the image `node@1`, whose machines have lost one of their GPUs.
fn site(name: &'static str) -> anyhow::Result<Option<Site>> {
    let Some(site) = Site::new(name, "")? else { return Ok(None) };
    site.put("usr/bin/nvidia-smi", "#!/bin/sh\ncat /cluster/gpus\n")?;
    set_gpus(&site, 7)?;
    site.build("node")?;
    Ok(Some(site))
}

fn set_gpus(site: &Site, count: usize) -> std::io::Result<()> {
    fs::write(site.cluster("gpus"), "GPU\n".repeat(count))
}

/// Returns a site whose machine `g1` is to boot `node@1`. Only `node@2` has the guide's check.
fn site_with_check_in_image(name: &'static str) -> anyhow::Result<Option<Site>> {
    let Some(site) = site(name)? else { return Ok(None) };
    let example: toml::Table = block_with(PAGE, EXAMPLE).parse()?;
    let check = example["group"]["gpu"]["files"][CHECK]["text"].as_str().context("no text")?;
    site.put(&CHECK[1..], check)?;
    site.put("etc/bootfabric/health.d/20 last", "#!/bin/sh\necho $BOOTFABRIC_NODE >>/cluster/checked\n")?;
    site.put("etc/bootfabric/health.d/README", "Notes\n")?;
    site.build("node")?;
    site.configure(NODE)?;
    site.up()?;
    Ok(Some(site))
}

#[test]
fn a_version_that_fails_its_own_check_is_rolled_back() -> anyhow::Result<()> {
    let Some(site) = site_with_check_in_image("own-check-fails")? else { return Ok(()) };
    let machine = site.boot("g1", 11)?;
    let mut steps = site.start_rollout("rollout start node@2 --patience 10s")?;
    steps.reach("restarting")?;
    let machine = site.reboot(machine)?;
    let why = steps.reach("failed")?;
    assert!(why.ends_with("`10-gpus`: 7 of 8 GPUs"), "{why}");
    assert!(!site.cluster("checked").exists(), "the checks go on after a failure");
    assert_eq!(site.reboot(machine)?.version, "node@1");
    Ok(())
}

#[test]
fn a_version_that_passes_its_own_checks_is_healthy() -> anyhow::Result<()> {
    let Some(site) = site_with_check_in_image("own-check-passes")? else { return Ok(()) };
    set_gpus(&site, 8)?;
    let machine = site.boot("g1", 11)?;
    let mut steps = site.start_rollout("rollout start node@2")?;
    steps.reach("restarting")?;
    site.reboot(machine)?;
    steps.reach("healthy")?;
    assert!(fs::read_to_string(site.cluster("checked"))?.starts_with("g1\n"));
    Ok(())
}

#[test]
fn the_configuration_of_the_guide_finds_a_missing_gpu_after_a_boot() -> anyhow::Result<()> {
    let Some(site) = site("configured-check")? else { return Ok(()) };
    site.configure(&format!("{}{NODE}group = 'gpu'\n", block_with(PAGE, EXAMPLE)))?;
    site.up()?;
    site.boot("g1", 11)?;
    let shown = site.explains("g1", |machine| machine["faults"] == json!(["health-check"]))?;
    assert_eq!(shown["detail"], "10-gpus: 7 of 8 GPUs");
    Ok(())
}

#[test]
fn a_check_without_a_mode_is_reported_and_one_from_windows_runs() -> anyhow::Result<()> {
    let Some(site) = site("check-as-saved")? else { return Ok(()) };
    let entry = format!("{NODE}health-checks = 5\n[all.files.'{CHECK}']\nsource = 'check'\n");
    site.write("check", "\u{feff}if true; then\r\necho it runs\r\nfi\r\nexit 1\r\n")?;
    site.configure(&entry)?;
    insta::assert_snapshot!("check_without_mode", site.operator.transcript("config check configuration"));
    site.up()?;
    site.boot("g1", 11)?;
    site.explains("g1", |machine| {
        machine["detail"].as_str().is_some_and(|detail| detail.contains("is not executable"))
    })?;
    site.configure(&format!("{entry}mode = '0755'"))?;
    site.explains("g1", |machine| machine["detail"] == "10-gpus: it runs").map(drop)
}
