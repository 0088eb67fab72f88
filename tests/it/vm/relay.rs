//! The main job on real firmware: machines boot from machines that were themselves booted.
//!
//! Each test is one lab with several virtual machines; see `testkit::cluster::scenario` for what is expected where.

use std::path::Path;

use testkit::cluster::assets::RootKind;
use testkit::cluster::scenario::{self, Check};
use testkit::cluster::{Boot, Cluster};
use testkit::this_program;

fn cluster(name: &'static str, root: RootKind, boot: Boot) -> anyhow::Result<Option<Cluster>> {
    Cluster::in_test(Path::new(this_program()), name, root, boot)
}

/// Runs `steps` of the main job and counts their checks.
fn job(
    name: &'static str,
    root: RootKind,
    boot: Boot,
    checks: usize,
    steps: impl FnOnce(&Cluster, scenario::Report<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let Some(cluster) = cluster(name, root, boot)? else { return Ok(()) };
    let mut seen = 0;
    let mut report = |check: Check| {
        seen += 1;
        println!("{:7.1} s  {} ({})", cluster.lab().elapsed().as_secs_f64(), check.what, check.detail);
    };
    steps(&cluster, &mut report)?;
    assert_eq!(seen, checks, "every expectation is checked");
    Ok(())
}

fn whole_job(cluster: &Cluster, report: scenario::Report<'_>) -> anyhow::Result<()> {
    let (b, c) = scenario::relay(cluster, report)?;
    scenario::two_seeders(cluster, &b, &c, report)?;
    scenario::dying_seeder(cluster, &b, &c, report)
}

/// [`secure_boot`](super::secure_boot) boots a UEFI machine in each run, and `make verify` boots Debian.
#[test]
fn bios_machines_boot_from_each_other() -> anyhow::Result<()> {
    job("bios", RootKind::Busybox, Boot::Bios, 7, scenario::short_relay)
}

#[test]
#[ignore = "soak: four boots of a Debian with UEFI"]
fn uefi_machines_boot_debian_from_each_other() -> anyhow::Result<()> {
    job("uefi-deb", RootKind::Debian, Boot::Uefi, 9, whole_job)
}
