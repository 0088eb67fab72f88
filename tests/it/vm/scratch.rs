//! Scratch and swap on the disks of a machine, at boot and while it runs.

use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use netlab::{DiskBus, Hardware};
use serde_json::Value;

use testkit::cluster::debian::Debian;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster, HostNode, MachineNode};
use testkit::eventually;

/// The configuration of the first boot. The unit shows what a job would find when it starts.
const FIRST: &str = r#"
strangers = "yes"
[all]
scratch.cache = {disks = ["serial:K1", "serial:K2"], mount = "/cache", keep = true}
scratch.swap = {disks = "pci:0000:00:08.0", type = "swap"}
units."job.service".text = """
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'findmnt -no FSTYPE /cache >/run/job'
[Install]
WantedBy=multi-user.target
"""
"#;
const FRESH: &str = "scratch.local = {disks = 'nvme', mount = '/scratch'}\n";
const DISKS: [(DiskBus, &str); 6] = [
    (DiskBus::Virtio, "SWAP"),
    (DiskBus::Virtio, "K1"),
    (DiskBus::Virtio, "K2"),
    (DiskBus::Nvme, "DATA"),
    (DiskBus::Nvme, "N1"),
    (DiskBus::Nvme, "N2"),
];
const DISK_BYTES: u64 = 64 << 20;

fn disk(cluster: &Cluster, serial: &str) -> anyhow::Result<PathBuf> {
    let path = cluster.lab().directory().join(format!("{serial}.disk"));
    File::options().create(true).append(true).open(&path)?.set_len(DISK_BYTES)?;
    Ok(path)
}

fn power_on(
    cluster: &Cluster,
    origin: &HostNode,
    name: &str,
    disks: impl Iterator<Item = (DiskBus, &'static str)>,
) -> anyhow::Result<MachineNode> {
    let mut hardware = Hardware::default();
    for (bus, serial) in disks {
        hardware = hardware.disk(bus, &disk(cluster, serial)?, serial);
    }
    let machine = cluster.lab().machine_with(&origin.direct(name, 9, "")?, &hardware, cluster.switch())?;
    let machine = MachineNode { name: machine.name().to_owned(), machine };
    machine.booted(cluster.root())?;
    Ok(machine)
}

/// Runs `config VERB` with a file that has this text.
fn config(origin: &HostNode, verb: &[&str], text: &str) -> anyhow::Result<String> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, text)?;
    origin.operate(&[&["config"], verb, &[file.path().to_str().context("a path")?]].concat())
}

/// Waits until `config status` shows the machine in a state, and returns its problem.
fn wait_for(origin: &HostNode, state: &str) -> anyhow::Result<String> {
    let shown = || {
        let output = origin.command(&["config", "status", "--json"]).output().map(|output| output.stdout);
        serde_json::from_slice::<Value>(&output.unwrap_or_default()).unwrap_or_default()["machines"][0]
            .clone()
    };
    let found = eventually(state, BOOT_DEADLINE, || {
        // Each question starts a process, which competes with the machine.
        std::thread::sleep(std::time::Duration::from_secs(1));
        Some(shown()).filter(|machine| machine["state"] == state)
    });
    Ok(found.with_context(|| shown().to_string())?["problem"].as_str().unwrap_or_default().to_owned())
}

#[test]
#[ignore = "soak: two boots of a Debian"]
fn stripes_and_swap_are_set_up_and_foreign_data_stays() -> anyhow::Result<()> {
    let Some(bench) = Debian::new("scratch", Boot::Bios, &[])? else { return Ok(()) };
    let Debian { cluster, origin } = &bench;
    fs::write(disk(cluster, "DATA")?, b"a thesis")?;
    let data = fs::read(disk(cluster, "DATA")?)?;
    config(origin, &["check"], &format!("{FIRST}{FRESH}"))?;
    let lacking = config(origin, &["check"], "all.scratch.a = {disks = 'all', type = 'xfs', mount = '/a'}");
    let lacking = lacking.err().context("the image has no mkfs.xfs")?.to_string();
    ensure!(lacking.contains("xfsprogs") && !lacking.contains("module"), "{lacking}");

    origin.configure(FIRST)?;
    let first = power_on(cluster, origin, "first", DISKS.into_iter())?;
    bench.sound(&first)?;
    let found = bench.ssh(&first, "cat /run/job; stat -c %a /cache; swapon --noheadings --show=NAME")?;
    ensure!(found == "ext4\n1777\n/dev/vda1", "{found}");
    wait_for(origin, "done")?;
    bench.log("the kept stripe was mounted before the first service, and swap is on");

    origin.configure(&format!("{FIRST}{FRESH}"))?;
    let problem = wait_for(origin, "failed")?;
    ensure!(problem.contains("holds data of an unknown kind") && problem.contains("erase = \""), "{problem}");
    bench.log(&problem);
    bench.log(&bench.ssh(&first, "bootfabric disks; journalctl -o cat -u bootfabric-scratch")?);
    let tables = bench.ssh(&first, "dmsetup table")?;
    ensure!(tables.matches(" striped 2 ").count() == 2, "{tables}");
    // A file that is larger than one disk.
    let write = "yes kept | head -c 70M >/cache/file && echo fresh >/scratch/file && md5sum </cache/file";
    let sum = bench.ssh(&first, write)?;

    let events = first.later_events();
    bench.ssh(&first, "systemctl restart bootfabric bootfabric-scratch")?;
    events.wait_for_name("configured", BOOT_DEADLINE)?;
    origin.configure(&format!("{FIRST}{}", FRESH.replace('}', ", count = 2}")))?;
    wait_for(origin, "needs-reboot")?;
    ensure!(bench.ssh(&first, "cat /scratch/file && sync")? == "fresh");
    bench.log("a restart of the node and a changed entry leave the files alone");
    first.machine.kill()?;

    // The disks of both stripes change places.
    let order = [0, 2, 1, 5, 4, 3].into_iter().map(|index| DISKS[index]);
    let second = power_on(cluster, origin, "second", order)?;
    bench.sound(&second)?;
    let found = bench.ssh(&second, "md5sum </cache/file; ls /scratch; swapon --noheadings --show=NAME")?;
    ensure!(found == format!("{sum}\nlost+found\n/dev/vda1"), "{found}");
    wait_for(origin, "done")?;
    second.machine.kill()?;
    ensure!(fs::read(disk(cluster, "DATA")?)? == data, "the disk with data was written to");
    Ok(())
}
