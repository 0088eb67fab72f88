//! Machines of a private fabric keep their identity across power cycles, with the operator's computer gone.

use std::cell::Cell;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use netlab::{Firmware, Hardware, Mac, MachineSpec, Uefi};
use serde_json::Value;

use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster, HostNode, MachineNode, STEP_DEADLINE};
use testkit::parts::run;
use testkit::{eventually, this_program};

const MAC: Mac = Mac([0x52, 0x54, 0, 0xd1, 0xec, 9]);
const UUID: &str = "4c4c4544-0042-4d10-8056-b4c04f4d3732";
const MEMORY_MIB: u32 = 768;
const VARIABLES: &str = "/sys/firmware/efi/efivars";

struct Bench {
    cluster: Cluster,
    origin: HostNode,
    /// A member without the operator's keys.
    keeper: HostNode,
    boots: Cell<u32>,
}

impl Bench {
    /// Creates a private fabric with the `options` of `init`.
    fn new(name: &'static str, options: &[&str]) -> anyhow::Result<Option<Self>> {
        let program = Path::new(this_program());
        let Some(cluster) = Cluster::in_test(program, name, RootKind::Busybox, Boot::Bios)? else {
            return Ok(None);
        };
        let assets = cluster.assets();
        let directory = cluster.lab().directory();
        let [home, copy, root] = ["origin.home", "keeper.home", "root.tar"].map(|name| directory.join(name));
        run(Command::new(program).args(["init", "--private"]).args(options).arg("--fabric").arg(&home));
        // The first stage writes host keys if the root has this file.
        std::fs::copy(assets.root(RootKind::Busybox)?, &root)?;
        let script = "mkdir -p usr/sbin && touch usr/sbin/sshd && tar -rf root.tar ./usr";
        run(Command::new("sh").args(["-c", script]).current_dir(directory));
        let line = Assets::kernel_cmdline("");
        assets.build(
            RootKind::Busybox,
            &root,
            &home,
            &["--version", "1", "--fast", "--no-root-modules", "--cmdline", &line],
        )?;
        run(Command::new("cp").arg("-a").arg(&home).arg(&copy));
        for key in ["keys/root.key", "keys/operator.key"] {
            std::fs::remove_file(copy.join(key))?;
        }
        let origin = cluster.start_host("origin", home, &[])?;
        let keeper = cluster.spawn_host("keeper", copy, &["--peer", &origin.node.address.to_string()])?;
        eventually("the keeper's admission", STEP_DEADLINE, || {
            origin.operate(&["member", "admit", "keeper"]).ok()
        })?;
        keeper.host.events().wait_for_name("peer-up", STEP_DEADLINE)?;
        Ok(Some(Self { keeper: keeper.started()?, cluster, origin, boots: Cell::new(0) }))
    }

    fn power_on(&self, firmware: Firmware, hardware: &Hardware) -> anyhow::Result<MachineNode> {
        self.boots.set(self.boots.get() + 1);
        let name = format!("boot{}", self.boots.get());
        let spec = MachineSpec::new(&name, firmware).memory_mib(MEMORY_MIB).mac(MAC).uuid(UUID).reboots();
        let machine =
            self.cluster.lab().machine_with(&spec.failure("[fail]"), hardware, self.cluster.switch())?;
        Ok(MachineNode { name, machine })
    }

    /// Checks that the machine is shown as waiting, with `note`, and admits it.
    fn admit(&self, machine: &MachineNode, note: &str) -> anyhow::Result<()> {
        machine.machine.console().wait_for("[wait] release", BOOT_DEADLINE)?;
        let status = self.status_with(|status| status.contains("waiting for ") && status.contains(note))?;
        ensure!(!status.contains("FAILED") && machine.machine.console().contains(note), "{status}");
        let id = machine.wait_for("not-admitted").map(|event| serde_json::json!(event)["node"].clone())?;
        let id = id.as_str().context("no id")?;
        eventually("the admission", STEP_DEADLINE, || self.origin.operate(&["member", "admit", id]).ok())?;
        Ok(())
    }

    fn status_with(&self, is_wanted: impl Fn(&str) -> bool) -> anyhow::Result<String> {
        eventually("the machine in the status", STEP_DEADLINE, || {
            let mut status = self.origin.host.command(self.cluster.program());
            status.args(["status", "--state"]).arg(self.cluster.lab().directory().join("origin.state"));
            String::from_utf8(status.output().ok()?.stdout).ok().filter(|status| is_wanted(status))
        })
    }

    /// Waits until the machine runs with a key from `source`. Returns its node and its SSH host keys.
    fn identity(&self, machine: &MachineNode, source: &str) -> anyhow::Result<(String, String)> {
        machine.machine.console().wait_for(RootKind::Busybox.booted_text(), BOOT_DEADLINE)?;
        let node = eventually("the machine in `member ls`", STEP_DEADLINE, || {
            let listed: Value =
                serde_json::from_str(&self.keeper.operate(&["member", "ls", "--json"]).ok()?).ok()?;
            let is_meant = |member: &&Value| member["live"] == true && member["source"] == source;
            listed["members"].as_array()?.iter().find(is_meant)?["node"].as_str().map(str::to_owned)
        })?;
        let keys = shell(machine, "cat /etc/ssh/*.pub")?;
        ensure!(keys.starts_with("ssh-ed25519 ") && keys.lines().count() == 1, "{keys}");
        Ok((node, keys))
    }

    fn tpm(&self) -> PathBuf {
        self.cluster.lab().directory().join("tpm")
    }
}

/// Runs a command on the console, and returns its output.
fn shell(machine: &MachineNode, command: &str) -> anyhow::Result<String> {
    let console = machine.machine.console();
    console.send(&format!("\nbusybox dmesg -n 1; echo BEG''IN; {command}; echo EN''DED\n"))?;
    console.wait_for("ENDED", STEP_DEADLINE)?;
    let text = console.text();
    let output = text.rsplit_once("BEGIN").and_then(|(_, output)| output.split_once("ENDED"));
    Ok(output.context("no output")?.0.trim().to_owned())
}

/// Cuts the power, and returns the firmware for the next boot.
fn uefi_after(machine: &MachineNode) -> anyhow::Result<Firmware> {
    machine.machine.kill()?;
    Ok(Firmware::Uefi(Uefi { variables: machine.machine.variables().into(), ..Uefi::default() }))
}

#[test]
#[ignore = "verify: only a machine has a TPM that outlasts a power cycle"]
fn a_tpm_keeps_the_identity_across_power_cycles_and_kexec() -> anyhow::Result<()> {
    let Some(bench) = Bench::new("id-tpm", &["--keep-identity", "always"])? else { return Ok(()) };
    let hardware = Hardware::default().tpm(&bench.tpm());
    let mut machine = bench.power_on(Firmware::Bios, &hardware)?;
    bench.admit(&machine, "waits to be admitted")?;
    let first = bench.identity(&machine, "tpm")?;
    let lock = shell(&machine, "cat /sys/class/tpm/tpm0/pcr-sha256/15")?;
    ensure!(lock.len() == 64 && lock != "0".repeat(64), "PCR 15 is {lock}");
    bench.origin.host.delete()?;
    for _ in 0..2 {
        machine.machine.kill()?;
        machine = bench.power_on(Firmware::Bios, &hardware)?;
        assert_eq!(bench.identity(&machine, "tpm")?, first);
    }
    machine.machine.console().send("bootfabric node kexec\n")?;
    machine.machine.console().wait_for("key from the TPM", BOOT_DEADLINE)?;
    assert_eq!(bench.identity(&machine, "tpm")?, first);
    Ok(())
}

#[test]
#[ignore = "soak: three boots with UEFI"]
fn a_variable_keeps_the_identity_across_power_cycles() -> anyhow::Result<()> {
    let Some(bench) = Bench::new("id-variable", &[])? else { return Ok(()) };
    bench.origin.operate(&["member", "keep-identity", "always"])?;
    let mut machine = bench.power_on(Firmware::uefi(), &Hardware::default())?;
    bench.admit(&machine, "waits to be admitted")?;
    let first = bench.identity(&machine, "variable")?;
    bench.origin.host.delete()?;
    for _ in 0..2 {
        machine = bench.power_on(uefi_after(&machine)?, &Hardware::default())?;
        assert_eq!(bench.identity(&machine, "variable")?, first);
        assert_eq!(shell(&machine, &format!("busybox stat -c %a {VARIABLES}/Bootfabric*"))?, "600");
    }
    Ok(())
}

#[test]
#[ignore = "soak: three boots"]
fn the_list_admits_a_machine_after_each_power_cycle() -> anyhow::Result<()> {
    let Some(bench) = Bench::new("id-list", &[])? else { return Ok(()) };
    let boot = || bench.power_on(bench.keeper.direct("n1", 9, "")?.firmware, &Hardware::default());
    // The first boot is under way when the operator lists the machine.
    let mut machine = boot()?;
    machine.machine.console().wait_for("[wait] release", BOOT_DEADLINE)?;
    bench.origin.configure(&format!("admit = 'listed'\nnode.n1 = {{mac = '{MAC}', uuid = '{UUID}'}}\n"))?;
    let first = bench.identity(&machine, "list")?;
    let listed: Value = serde_json::from_str(&bench.keeper.operate(&["member", "ls", "--json"])?)?;
    assert_eq!(listed["waiting"], serde_json::json!([]));
    bench.origin.host.delete()?;
    for _ in 0..2 {
        machine.machine.kill()?;
        machine = boot()?;
        assert_eq!(bench.identity(&machine, "list")?, first);
    }
    Ok(())
}

/// Gives the TPM with this state an owner password.
fn set_owner_password(state: &Path) -> anyhow::Result<()> {
    /// `TPM2_HierarchyChangeAuth` of the owner, from the empty password to `pw`.
    const COMMAND: &str = "80020000001f00000129400000010000000940000009000001000000027077";
    std::fs::create_dir_all(state)?;
    let mut swtpm = Command::new("swtpm");
    swtpm.args(["socket", "--tpm2", "--flags", "not-need-init,startup-clear", "--tpmstate", "dir=."]);
    let mut swtpm = swtpm.args(["--server", "type=unixio,path=socket"]).current_dir(state).spawn()?;
    let mut response = [0xff; 10];
    let mut change = || -> anyhow::Result<()> {
        let mut tpm = eventually("swtpm", STEP_DEADLINE, || UnixStream::connect(state.join("socket")).ok())?;
        tpm.write_all(&hex::decode(COMMAND)?)?;
        Ok(tpm.read_exact(&mut response)?)
    };
    let changed = change();
    swtpm.kill().and_then(|()| swtpm.wait())?;
    changed?;
    ensure!(response.ends_with(&[0; 4]), "{response:?}");
    Ok(())
}

/// Fills a variable store of OVMF, but for less than Linux leaves free. A guest would take minutes to write that much.
fn fill(path: &Path) -> anyhow::Result<()> {
    /// Where the store's header and its first variable begin, the size of a variable's header, and the bytes to leave.
    const STORE: usize = 72;
    const FIRST: usize = 100;
    const HEADER: usize = 60;
    const FREE: usize = 4096;
    let mut file = std::fs::read(path)?;
    let number = |at: usize| u32::from_le_bytes(file[at..at + 4].try_into().unwrap()) as usize;
    let end = STORE + number(STORE + 16);
    let mut at = FIRST;
    let mut store = file[..FIRST].to_vec();
    // Deleted variables go, or the firmware would reclaim their space.
    while file[at..].starts_with(&[0xaa, 0x55]) {
        let next = (at + HEADER + number(at + 36) + number(at + 40)).next_multiple_of(4);
        store.extend(file[at..next].iter().filter(|_| file[at + 2] == 0x3f));
        at = next;
    }
    while let Some(room) = (end - FREE).checked_sub(store.len() + HEADER + 4).filter(|room| *room >= 4) {
        // A valid, non-volatile variable `F`. Its position is its vendor.
        let size = room.min(8000) / 4 * 4;
        let vendor = (store.len() as u128).to_le_bytes();
        store.extend([&[0xaa, 0x55, 0x3f, 0, 7][..], &[0; 31], &[4, 0, 0, 0]].concat());
        store.extend([&u32::try_from(size)?.to_le_bytes()[..], &vendor, b"F\0\0\0", &vec![1; size]].concat());
    }
    store.resize(end, 0xff);
    file[..end].copy_from_slice(&store);
    Ok(std::fs::write(path, file)?)
}

#[test]
#[ignore = "soak: two boots with UEFI"]
fn a_machine_reports_a_tpm_with_a_password_or_a_full_variable_store_and_boots() -> anyhow::Result<()> {
    let Some(bench) = Bench::new("id-faults", &["--keep-identity", "always"])? else { return Ok(()) };
    let boots_with = |machine: &MachineNode, problem: &str| -> anyhow::Result<()> {
        bench.admit(machine, problem)?;
        machine.machine.console().wait_for(RootKind::Busybox.booted_text(), BOOT_DEADLINE)?;
        bench.status_with(|status| status.contains(problem) && !status.contains("waiting for ")).map(drop)
    };
    set_owner_password(&bench.tpm())?;
    let first = bench.power_on(Firmware::uefi(), &Hardware::default().tpm(&bench.tpm()))?;
    boots_with(&first, "the TPM has an owner password")?;
    let firmware = uefi_after(&first)?;
    fill(first.machine.variables())?;
    let second = bench.power_on(firmware, &Hardware::default())?;
    boots_with(&second, "the UEFI variable store is full")
}
