//! Measures the first stage: from power-on to the hand-over, compared with the same kernel and a trivial init.
//!
//! `cargo bench --bench first_stage`. Needs root, QEMU and `tests/assets.sh`. Environment variables:
//!
//! | variable | meaning |
//! |---|---|
//! | `RUNS` | number of runs, whose medians are printed; 3 by default |
//! | `BOOTFABRIC_PROGRAM` | another program than that of this build |
//! | `ROOT` | another root mode: `zram`, `tmpfs`, or `disk` for an installation |
//! | `LINK` | upload limit of the origin, as in `40mbit` |
//!
//! QEMU loads the kernel in both cases, one after the other in the same lab. Phases that wait for the network are
//! listed apart.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a benchmark stops where it cannot go on")]

#[allow(dead_code, reason = "what only other benchmarks take")]
mod table;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use cluster::assets::RootKind;
use cluster::{BOOT_DEADLINE, Boot, Cluster, make_disk};
use netlab::{Firmware, MachineSpec};
use table::figure;
use testkit::cluster;

/// Phases that wait for the network.
const NETWORK: [&str; 4] = ["link", "release", "boot-blobs", "root"];
/// What the trivial init prints.
const TRIVIAL: &str = "the trivial init runs";
/// What the first stage prints last.
const HANDING_OVER: &str = "handing over to";
/// Memory of both machines.
const MEMORY_MIB: u32 = 768;
/// Processors of both machines.
const CPUS: u8 = 2;

fn main() -> anyhow::Result<()> {
    let runs = std::env::var("RUNS").ok().and_then(|text| text.parse().ok()).unwrap_or(3_usize);
    let program = std::env::var_os("BOOTFABRIC_PROGRAM");
    let program = program.as_ref().map_or(Path::new(env!("CARGO_BIN_EXE_bootfabric")), Path::new);
    let Some(cluster) = Cluster::in_test(program, "firststage", RootKind::Debian, Boot::Bios)? else {
        return Ok(());
    };
    let root = std::env::var("ROOT").unwrap_or_default();
    let on_disk = root == "disk";
    let home = if on_disk { cluster.make_disk_home("origin", "")? } else { cluster.make_home("origin")? };
    let trivial = trivial_initramfs(&cluster)?;
    let link = std::env::var("LINK").ok();
    let limit: Vec<&str> = link.iter().flat_map(|link| ["--upload-limit", link]).collect();
    let origin = cluster.start_host("origin", home, &limit)?;
    let root = match root.as_str() {
        "" => String::new(),
        "disk" => "bootfabric.root=disk bootfabric.disk=/dev/vda".to_owned(),
        mode => format!("bootfabric.root={mode}"),
    };
    // Tests hash the whole root; machines do that only if it was on a disk.
    let line = format!("quiet {root} bootfabric.hash=no");
    let mut direct = vec![];
    let mut staged = vec![];
    let mut local = vec![];
    let mut filled = vec![];
    let mut phases: BTreeMap<String, Vec<f64>> = BTreeMap::new();
    for run in 0..runs {
        let staged_spec = origin.direct(&format!("staged{run}"), 9, &line)?;
        let mut direct_spec = origin.direct(&format!("direct{run}"), 8, "quiet")?;
        if let Firmware::Kernel(kernel) = &mut direct_spec.firmware {
            kernel.initrd = Some(trivial.clone());
        }
        direct.push(until(&cluster, direct_spec, false, TRIVIAL)?.took);
        let Until { took, phases: millis, cores } = until(&cluster, staged_spec, on_disk, HANDING_OVER)?;
        staged.push(took);
        filled.extend(cores);
        let waited: f64 = NETWORK.iter().filter_map(|phase| millis.get(*phase)).sum();
        local.push(took - waited);
        for (phase, seconds) in millis {
            phases.entry(phase).or_default().push(seconds);
        }
    }
    let beyond: Vec<_> = local.iter().zip(&direct).map(|(local, direct)| local - direct).collect();
    table::header(&["", "seconds"]);
    table::row("kernel to a trivial init", &[figure(&direct, 2)]);
    table::row("kernel to the root's init", &[figure(&staged, 2)]);
    table::row("… without the network", &[figure(&local, 2)]);
    table::row("… beyond the trivial init", &[figure(&beyond, 2)]);
    for (phase, seconds) in phases {
        table::row(&format!("phase `{phase}`"), &[figure(&seconds, 2)]);
    }
    if let Some(most) = filled.into_iter().reduce(f64::max) {
        println!("\nOn average {most:.2} of {CPUS} processors unpacked the root.");
    }
    Ok(())
}

/// Makes an initramfs whose init is a shell script.
fn trivial_initramfs(cluster: &Cluster) -> anyhow::Result<PathBuf> {
    let tree = cluster.lab().directory().join("trivial");
    std::fs::create_dir_all(tree.join("dev"))?;
    let busybox = which("busybox").context("busybox is missing: `tests/setup.sh bench` installs it")?;
    std::fs::copy(busybox, tree.join("busybox"))?;
    let init = tree.join("init");
    std::fs::write(
        &init,
        format!(
            "#!/busybox sh\n/busybox mount -t devtmpfs dev /dev\nexec >/dev/console\necho {TRIVIAL}\nexec /busybox sleep 1000\n"
        ),
    )?;
    let archive = cluster.lab().directory().join("trivial.cpio");
    let script = format!("chmod 755 init && find . | busybox cpio -o -H newc >{}", archive.display());
    let status =
        Command::new("sh").arg("-c").arg(script).current_dir(&tree).stderr(Stdio::null()).status()?;
    anyhow::ensure!(status.success(), "cannot make the trivial initramfs");
    Ok(archive)
}

fn which(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join(program)).find(|path| path.is_file())
}

/// The measurements of a machine until it printed the expected text.
struct Until {
    /// Seconds since power-on.
    took: f64,
    /// Seconds of each phase.
    phases: BTreeMap<String, f64>,
    /// Average number of processors that unpacked the root.
    cores: Option<f64>,
}

/// Starts a machine, with an empty disk if `on_disk`, and waits for `text`.
fn until(cluster: &Cluster, spec: MachineSpec, on_disk: bool, text: &str) -> anyhow::Result<Until> {
    let mut spec = spec.memory_mib(MEMORY_MIB).cpus(CPUS);
    if on_disk {
        let disk = cluster.lab().directory().join(format!("{}.disk", spec.name));
        make_disk(&disk)?;
        spec = spec.disk(&disk);
    }
    let began = cluster.lab().elapsed();
    let machine = cluster.lab().machine(&spec, cluster.switch())?;
    let seen = machine.console().wait_for(text, BOOT_DEADLINE)?;
    let seconds = |event: &std::sync::Arc<netlab::Event>, field: &str| {
        Some(f64::from(u32::try_from(event.number(field)?).ok()?) / 1000.0)
    };
    let events = machine.events().all();
    let done = events.iter().filter(|event| event.is("phase-done"));
    let phases = done.filter_map(|event| Some((event.text("phase")?.to_owned(), seconds(event, "millis")?)));
    let phases = phases.collect();
    let filled = events.iter().find(|event| event.is("root-filled"));
    let cores = filled.and_then(|event| Some(seconds(event, "worked_millis")? / seconds(event, "millis")?));
    machine.kill()?;
    machine.delete()?;
    Ok(Until { took: (seen - began).as_secs_f64(), phases, cores })
}
