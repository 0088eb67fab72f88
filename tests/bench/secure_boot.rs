//! Measures a UEFI boot with Secure Boot, compared with the same image through iPXE: from power-on to the
//! root's init.
//!
//! With Secure Boot the firmware loads one signed image, which contains the program, by TFTP.
//!
//! `cargo bench --bench secure_boot`. Needs root, QEMU and `tests/assets.sh`. No kexec is needed in either
//! boot.

#[allow(dead_code, reason = "what only other benchmarks take")]
mod table;

use std::path::Path;
use std::time::Instant;

use anyhow::Context;
use cluster::assets::RootKind;
use cluster::{Boot, Cluster};
use netlab::{Firmware, MachineSpec, Uefi};
use testkit::cluster;

fn main() -> anyhow::Result<()> {
    let program =
        std::env::var("BOOTFABRIC_PROGRAM").unwrap_or_else(|_| env!("CARGO_BIN_EXE_bootfabric").into());
    let cluster =
        Cluster::in_test(Path::new(&program), "secure", RootKind::Busybox, Boot::Uefi)?.context("no lab")?;
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &[])?;
    let boot = |name: &str, uefi| {
        let began = Instant::now();
        let machine = cluster.power_on_as(&MachineSpec::new(name, Firmware::Uefi(uefi)).memory_mib(768))?;
        machine.handed_over()?;
        let seconds = began.elapsed().as_secs_f64();
        machine.machine.delete()?;
        anyhow::Ok(seconds)
    };
    let plain = boot("plain", Uefi::default())?;
    let keys = cluster.lab().directory().join("keys");
    for command in [
        &["secure-boot", "init"][..],
        &["secure-boot", "export", &keys.display().to_string()],
        &["secure-boot", "sign", "busybox"],
        &["image", "release", "busybox"],
    ] {
        origin.operate(command)?;
    }
    let signed = boot("signed", Uefi::with_keys(&keys, &keys.join("variables"))?)?;
    table::header(&["UEFI", "through iPXE", "with Secure Boot", "ratio"]);
    let cells = [format!("{plain:.1}"), format!("{signed:.1}"), format!("{:.2}", signed / plain)];
    table::row("seconds from power-on to init", &cells);
    Ok(())
}
