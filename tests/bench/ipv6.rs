//! Measures a UEFI boot with only IPv6, compared with one over IPv4: by PXE and by HTTP boot, step by step.
//!
//! `cargo bench --bench ipv6`. Needs root, QEMU and `tests/assets.sh`. One machine boots at a time, from one node on a
//! switch without a router. `RUNS` is the number of rounds, whose medians are printed; 1 by default.
//!
//! For IPv6, the configuration has `ipv4 = false`. The emulated firmware needs a pause of 3 s before HTTP boot over
//! IPv6, which the times include.

#[allow(dead_code, reason = "what only other benchmarks take")]
mod table;

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use cluster::assets::RootKind;
use cluster::{BOOT_DEADLINE, Boot, Cluster, HostNode};
use netlab::{Firmware, MachineSpec, Uefi, UefiBoot};
use testkit::cluster;

/// The images of the tests have this subnet.
const WITHOUT_IPV4: &str = "ipv4 = false\nsubnet.'10.77.0.0/22'.ipv6 = 'fd65::/64'\n";
/// The downloads that end the steps before init, as the event `boot-stage` names them.
const STAGES: [&str; 3] = ["loader", "script", "first-stage"];
/// Memory of each machine.
const MEMORY_MIB: u32 = 768;

fn main() -> anyhow::Result<()> {
    let program =
        std::env::var("BOOTFABRIC_PROGRAM").unwrap_or_else(|_| env!("CARGO_BIN_EXE_bootfabric").into());
    let runs = std::env::var("RUNS").ok().and_then(|text| text.parse().ok()).unwrap_or(1_usize);
    let (ipv4, ipv4_origin) = start(Path::new(&program), "ipv4", false)?;
    let (ipv6, ipv6_origin) = start(Path::new(&program), "ipv6", true)?;
    table::header(&[
        "seconds from power-on until",
        "firmware has iPXE",
        "iPXE has its script",
        "kernel loaded",
        "init starts",
    ]);
    for (way, over_ipv4, over_ipv6) in
        [("PXE", UefiBoot::PxeV4, UefiBoot::PxeV6), ("HTTP boot", UefiBoot::HttpV4, UefiBoot::HttpV6)]
    {
        let mut ipv4_runs = Vec::new();
        let mut ipv6_runs = Vec::new();
        for _ in 0..runs {
            ipv4_runs.push(measure(&ipv4, &ipv4_origin, over_ipv4)?);
            ipv6_runs.push(measure(&ipv6, &ipv6_origin, over_ipv6)?);
        }
        for (family, runs) in [("IPv4", ipv4_runs), ("IPv6", ipv6_runs)] {
            let cells = (0..=STAGES.len()).map(|step| table::figure_of(&runs, 1, |run| run[step]));
            table::row(&format!("{way} over {family}"), &cells.collect::<Vec<_>>());
        }
    }
    Ok(())
}

/// Makes a lab with one node.
fn start(program: &Path, name: &'static str, is_ipv6: bool) -> anyhow::Result<(Cluster, HostNode)> {
    let cluster = Cluster::in_test(program, name, RootKind::Busybox, Boot::Uefi)?.context("no lab")?;
    let home = cluster.make_home("origin")?;
    if is_ipv6 {
        let file = home.with_file_name("cluster.toml");
        std::fs::write(&file, WITHOUT_IPV4)?;
        let mut set = Command::new(program);
        set.args(["config", "set", "--yes"]).arg(&file).arg("--fabric").arg(&home);
        let output = set.arg("--state").arg(home.join("no-node")).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    let origin = cluster.start_host("origin", home, &[])?;
    Ok((cluster, origin))
}

/// Boots a new machine. Returns the seconds from its power-on to each of [`STAGES`], and to its init.
fn measure(cluster: &Cluster, origin: &HostNode, boot: UefiBoot) -> anyhow::Result<Vec<f64>> {
    let served = origin.host.events().from_now();
    let began = cluster.lab().elapsed();
    let firmware = Firmware::Uefi(Uefi { boot, ..Uefi::default() });
    let node = cluster.power_on_as(&MachineSpec::new("machine", firmware).memory_mib(MEMORY_MIB))?;
    let init =
        node.events().wait_for_name("handed-over", BOOT_DEADLINE).with_context(|| node.machine.describe())?;
    node.machine.delete()?;
    let events = served.all();
    let mut times = Vec::new();
    for stage in STAGES {
        let last = events.iter().rfind(|event| event.is("boot-stage") && event.text("stage") == Some(stage));
        times.push(last.with_context(|| format!("{boot:?}: the node reports no stage `{stage}`"))?.at);
    }
    times.push(init.at);
    Ok(times.iter().map(|at| at.saturating_sub(began).as_secs_f64()).collect())
}
