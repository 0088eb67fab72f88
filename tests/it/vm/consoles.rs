//! A server with awkward hardware boots with the default kernel command line, and its owner sees what happens.
//!
//! It has no `ttyS0`, and its firmware names the second serial port. Of its four NICs one has no driver, one lacks its
//! firmware, one leads to another network, and the right one has another address than the firmware reported.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Child, Stdio};

use anyhow::{Context, bail, ensure};
use netlab::Firmware;

use crate::network::factory_keys::unpacked;
use testkit::cluster::assets::RootKind;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster};
use testkit::parts::run;
use testkit::{eventually, this_program};

/// The address with which the firmware has booted.
const FIRMWARE_MAC: &str = "52:54:00:d1:ec:09";

/// Runs QEMU behind a bridge, with the second serial port on standard input and output.
const MACHINE: &str = "\
    ip link add br0 up type bridge; ip tuntap add dev vm mode tap
    ip link set vm master br0 up; ip link set eth0 master br0 up
    exec qemu-system-x86_64 -accel tcg -m 768 -nodefaults -display none -no-reboot -device VGA \
    -acpitable sig=SPCR,rev=2,data=spcr -chardev stdio,id=bmc -device isa-serial,index=1,chardev=bmc \
    -netdev hubport,id=a,hubid=1 -device ne2k_pci,netdev=a,romfile= \
    -netdev hubport,id=b,hubid=2 -device i82551,netdev=b,romfile=,mac=52:54:00:00:00:0b \
    -netdev hubport,id=c,hubid=3 -device virtio-net-pci,netdev=c,romfile=,mac=52:54:00:00:00:0c \
    -netdev tap,id=d,ifname=vm,script=no,downscript=no -device virtio-net-pci,netdev=d,romfile=,mac=52:54:00:00:00:0d \
    -kernel \"$0\" -initrd \"$1\" -append \"$2\"";

/// Ends QEMU.
struct Qemu(Child);

impl Drop for Qemu {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns an SPCR table without its header of 36 bytes: a 16550 at the I/O port 0x2f8, at 57600 baud.
fn spcr() -> Vec<u8> {
    let mut table = vec![0; 80];
    table[40..46].copy_from_slice(&[1, 8, 0, 1, 0xf8, 0x02]);
    table[58] = 6;
    table.split_off(36)
}

#[test]
#[ignore = "soak: downloads Debian's general kernel, and boots a machine of its own"]
fn a_server_with_awkward_cards_reports_on_its_screen_and_to_its_bmc_and_boots() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "consoles", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let directory = cluster.lab().directory();
    let home = directory.join("origin.home");
    let operate = |words: &str| {
        let mut command = std::process::Command::new(program);
        command.args(words.split(' ')).arg("--fabric").arg(&home);
        command
    };
    run(&mut operate("init --subnet 172.20.8.0/24 --pool 172.20.8.100-172.20.8.199"));
    run(operate("image build --name os --fast --no-root-modules --modules virtio,e100")
        .arg(cluster.assets().root(RootKind::Busybox)?)
        .arg("--kernel")
        .arg(unpacked("trixie", &["linux-image-amd64"])));
    let origin = cluster.start_host("origin", home.clone(), &[])?;
    // On a busy computer the kernel's check of the emulated timer fails.
    let more = "no_timer_check bootfabric.shell=yes bootfabric.break=hand-over site.token=hunter2";
    let Firmware::Kernel(boot) = origin.direct_at("a", 9, "172.20.8.9/24", more)?.firmware else {
        bail!("no kernel");
    };
    fs::write(directory.join("spcr"), spcr())?;
    let log = directory.join("bmc.log");
    let host = cluster.lab().host("server", cluster.switch())?;
    let mut command = host.command("sh");
    command.args(["-ec", MACHINE]).arg(&boot.kernel).args(&boot.initrd).arg(&boot.command_line);
    let mut qemu =
        Qemu(command.current_dir(directory).stdin(Stdio::piped()).stdout(File::create(&log)?).spawn()?);
    let mut keys = qemu.0.stdin.take().context("no input")?;
    let read = || String::from_utf8_lossy(&fs::read(&log).unwrap_or_default()).into_owned();
    // Returns the text between `from` and the next prompt.
    let section = |from: &str| {
        let found = || Some(read().split_once(from)?.1.split_once("first stage# ")?.0.to_owned());
        let text = eventually(from, BOOT_DEADLINE, found).with_context(read)?;
        println!("{from}{text}");
        anyhow::Ok(text)
    };
    let has = |text: &str, parts: &[&str]| {
        for part in parts {
            ensure!(text.matches(part).count() == 1, "`{part}` is not exactly once in:\n{text}");
        }
        Ok(())
    };

    let failure = section(": first stage")?;
    has(&failure, &["[ ok ] mounts", "[ ok ] modules", "[fail] link", "what to do:", "site.token=..."])?;
    has(
        &failure,
        &["Linux 6.", "machine  QEMU", "52:54:00:00:00:0b  e100 8086:1209", "10ec:8029  no driver"],
    )?;
    // The screen has a shell of its own. The quotes keep the echo from matching.
    writeln!(
        keys,
        "echo SCR''EEN; stty speed; until grep -q 'stage#' /dev/vcs1; do sleep 1; done; tr '#' % </dev/vcs1"
    )?;
    has(&section("SCREEN")?, &["57600", "[fail] link", "what to do:", "first stage% "])?;

    writeln!(keys, "echo LEA''VING; exit")?;
    let rest = section("LEAVING")?;
    has(
        &rest,
        &["e100/d102e_ucode.bin", "firmware-intel-misc", "instead of 52:54:00:00:00:0d", "[ ok ] root"],
    )?;
    writeln!(keys, "echo STA''TE; cat /sys/class/net/eth*/address; tr '#' % </dev/vcs1")?;
    has(&section("STATE")?, &["00:00:0b\r", "00:00:0c\r", &format!("\n{FIRMWARE_MAC}"), "[ ok ] label"])?;
    writeln!(keys, "exit")?;
    eventually("the machine hands over", BOOT_DEADLINE, || read().contains("handing over to").then_some(()))?;
    eventually("the fabric knows the machine by the firmware's address", BOOT_DEADLINE, || {
        origin.status().ok()?.machines.into_iter().find(|machine| machine.mac == FIRMWARE_MAC)
    })
    .with_context(read)?;
    ensure!(!read().contains("hunter2"), "{}", read());
    Ok(())
}
