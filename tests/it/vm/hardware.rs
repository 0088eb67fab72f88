//! The inventory of a virtual machine agrees with the arguments of its QEMU.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, ensure};
use netlab::{DiskBus, Hardware};
use serde_json::{Value, json};

use crate::network::hardware::announce;
use testkit::cluster::assets::RootKind;
use testkit::cluster::{Boot, Cluster, MachineNode, STEP_DEADLINE};
use testkit::operator::each;
use testkit::{eventually, this_program};

const UUID: &str = "4c4c4544-0042-4d10-8056-b4c04f4d3732";

#[test]
#[ignore = "soak: boots a machine of its own"]
fn the_inventory_agrees_with_the_arguments_of_qemu() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "inventory", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &[])?;
    let mut disks = Hardware::default();
    for (bus, serial, mib) in [(DiskBus::Nvme, "N-0001", 64_u64), (DiskBus::Virtio, "V-0002", 32)] {
        let path = cluster.lab().directory().join(serial);
        File::create(&path)?.set_len(mib << 20)?;
        disks = disks.disk(bus, &path, serial);
    }
    let spec = origin.direct("a", 9, "")?.memory_mib(768).cpus(2).nics(2).uuid(UUID);
    let machine = cluster.lab().machine_with(&spec, &disks, cluster.switch())?;
    let machine = MachineNode { name: machine.name().to_owned(), machine };
    machine.booted(cluster.root())?;

    let all = eventually("the machine knows its switch", STEP_DEADLINE, || {
        // A tap is behind a bridge of its own, and no bridge forwards LLDP.
        announce(machine.machine.namespace(), "tap0", "sw1").unwrap();
        // Each question starts a process, which competes with the machine.
        std::thread::sleep(std::time::Duration::from_secs(1));
        let all: Value = serde_json::from_str(&origin.operate(&["hardware", "--json"]).ok()?).ok()?;
        Some(all).filter(|all| all[0]["hardware"]["ports"][0]["switch"] == "sw1")
    });
    let shown = origin.operate(&["hardware"])?;
    println!("{shown}");
    let all = all?;
    let hardware = &all[0]["hardware"];
    let column = |list: &Value, field: &str| each(list).map(|entry| entry[field].clone()).collect::<Value>();
    let mac = spec.mac.context("no address")?.to_string();
    for (found, expected) in [
        (
            json!([hardware["vendor"], hardware["uuid"], hardware["bmc"], hardware["bmc_problem"]]),
            json!(["QEMU", UUID, null, ""]),
        ),
        (
            json!([hardware["firmware_type"], hardware["secure_boot"], hardware["tpm"]]),
            json!(["BIOS", "", ""]),
        ),
        (json!([hardware["processors"]["cores"], hardware["processors"]["threads"]]), json!([2, 2])),
        (column(&hardware["memory"]["modules"], "size"), json!([768 << 20])),
        (column(&hardware["disks"], "serial"), json!(["N-0001", "V-0002"])),
        (column(&hardware["disks"], "size"), json!([64 << 20, 32 << 20])),
        (column(&hardware["disks"], "controller"), json!(["0000:00:08.0", "0000:00:09.0"])),
        (column(&hardware["ports"], "mac"), json!([mac, mac.replace(":d1:", ":d0:")])),
        (column(&hardware["ports"], "switch_port"), json!(["1/0/7", ""])),
        (column(&hardware["cards"], "kind"), json!(["network", "storage", "storage", "network", "storage"])),
        (
            json!([hardware["ports"][1]["card"], hardware["cards"][3]["id"]]),
            json!(["0000:00:11.0", "1af4:1000"]),
        ),
    ] {
        ensure!(found == expected, "{found} is not {expected} in {hardware}");
    }
    ensure!(shown.contains("Q35") && shown.contains("\n  firmware "), "{shown}");
    Ok(())
}
