//! Machines with disks: installed over the network, started without a link, serving others; and a cluster that lost
//! power.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use model::event::Event;
use netlab::{Firmware, Mac};
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::debian::Debian;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster, MachineNode, STEP_DEADLINE, by_address, make_disk};
use testkit::{eventually, this_program};

/// Also the MAC address that [`HostNode::direct`] gives the number 9.
const A: Mac = Mac([0x52, 0x54, 0x00, 0xd1, 0xec, 0x09]);
const B: Mac = Mac([0x52, 0x54, 0x00, 0xd1, 0x5c, 0x0b]);

fn cluster(name: &'static str, root: RootKind, boot: Boot) -> anyhow::Result<Option<Cluster>> {
    Cluster::in_test(Path::new(this_program()), name, root, boot)
}

/// Waits until the machine runs from the root on its disk.
fn runs_from_disk(machine: &MachineNode, root: RootKind) -> anyhow::Result<()> {
    let mounted = |event: &netlab::Event| event.is("root-mounted") && event.text("mode") == Some("disk");
    machine.events().wait_for("a root on the disk", BOOT_DEADLINE, mounted)?;
    machine.wait_for("handed-over")?;
    let is_configured = machine.events().all().iter().any(|event| event.is("configured"));
    ensure!(is_configured, "the init started before the configuration was applied");
    machine.machine.console().wait_for(root.booted_text(), BOOT_DEADLINE)?;
    Ok(())
}

/// A machine installs itself, starts with its cable unplugged, and serves the image to the next machine once it is
/// plugged in again.
#[test]
#[ignore = "verify: only firmware starts an installed disk"]
fn a_uefi_machine_installs_starts_unplugged_and_seeds() -> anyhow::Result<()> {
    let root = RootKind::Busybox;
    let Some(cluster) = cluster("disk-uefi", root, Boot::Uefi)? else { return Ok(()) };
    let home = cluster.make_disk_home("origin", "bootfabric.root=disk bootfabric.disk=/dev/vda")?;
    let origin = cluster.start_host("origin", home, &[])?;
    for mac in [A, B] {
        origin.operate(&["member", "admit", &mac.to_string()])?;
    }
    let bench = Debian { cluster, origin };
    let Debian { cluster, origin } = &bench;
    let disk = |name: &str| cluster.lab().directory().join(format!("{name}.disk"));
    let log = |what: &str| bench.log(what);

    origin.configure("all.files.'/sbin/poweroff'.text = 'replaced'")?;
    let first = cluster.power_on_with_disk("a", A, &disk("a"))?;
    let Event::DiskInstalled { disk: node, millis, .. } = first.wait_for("disk-installed")? else {
        anyhow::bail!("another event");
    };
    ensure!(node == "/dev/vda", "installed on {node}");
    runs_from_disk(&first, root)?;
    let filled = first.events().all().iter().any(|event| event.is("root-filled"));
    ensure!(filled, "the root was not unpacked while it arrived");
    log(&format!("A installed itself ({millis} ms) and runs from its disk"));
    ensure!(!first.machine.console().text().contains("no boot entry"), "the firmware has refused the entry");
    let key = first.started()?.node;
    // Like a power cut: the installation itself must have written everything to the disk.
    first.machine.kill()?;
    origin.process.kill()?;

    let again = cluster.power_on_with_disk("a2", A, &disk("a"))?;
    // Before its firmware checks the link. QEMU's monitor needs a moment.
    eventually("the cable to be unplugged", STEP_DEADLINE, || again.machine.set_carrier(false).ok())?;
    runs_from_disk(&again, root)?;
    let checks = |event: &netlab::Event| event.is("progress") && event.text("role") == Some("store");
    ensure!(
        again.events().all().iter().any(|event| checks(event)),
        "the check of the store showed no progress"
    );
    log("A starts from its disk, unplugged");
    let node = again.started()?;
    ensure!(node.node == key, "the node's identity changed");
    again.machine.set_carrier(true)?;

    let second = cluster.power_on_with_disk("b", B, &disk("b"))?;
    let sources = by_address(&second.complete("root")?);
    ensure!(sources.keys().all(|address| *address == node.address), "B took its root from {sources:?}");
    second.wait_for("disk-installed")?;
    runs_from_disk(&second, root)?;
    log("B installed itself from A, plugged in again");

    let console = again.machine.console();
    console
        .send("\ncat /sbin/poweroff; until ls -l /sbin/poweroff | busybox grep '>'; do sleep 1; done\n")?;
    console.wait_for("replaced", STEP_DEADLINE)?;
    cluster
        .start_host("operator", origin.home.clone(), &["--peer", &node.address.to_string()])?
        .configure("")?;
    console.wait_for("poweroff -> ../bin/busybox", STEP_DEADLINE)?;
    log("A restored a file that the configuration had replaced before its reboot");
    Ok(())
}

/// An installed machine whose firmware changes between BIOS and UEFI whenever its power is cut.
struct Upgraded {
    bench: Debian,
    disk: PathBuf,
    machine: MachineNode,
    cuts: u8,
}

impl Upgraded {
    fn roll_out(&self, version: u8, options: &[&str]) -> anyhow::Result<()> {
        let origin = &self.bench.origin;
        let is_known = || {
            origin
                .status()
                .ok()?
                .machines
                .iter()
                .find(|machine| machine.online && machine.stage == "running" && !machine.image.is_empty())
                .map(drop)
        };
        eventually("the machine in the status", BOOT_DEADLINE, is_known)?;
        let image = format!("busybox@{version}");
        self.bench.log(&origin.operate(&[&["rollout", "start", "--yes", &image], options].concat())?);
        Ok(())
    }

    /// Waits until the operator sees a state of the machine.
    fn reaches(&self, state: &str) -> anyhow::Result<()> {
        let status = || {
            let output = self.bench.origin.command(&["rollout", "status", "--json"]).output().ok()?;
            serde_json::from_slice::<serde_json::Value>(&output.stdout).ok()
        };
        let found = eventually(state, BOOT_DEADLINE, || {
            status().filter(|rollouts| rollouts[0]["machines"][0]["state"] == state)
        });
        found.with_context(|| format!("{:?} {}", status(), self.machine.machine.describe()))?;
        if state == "healthy" {
            let chosen =
                || self.variables().contains(&format!("chosen_release={}", self.runs()?)).then_some(());
            eventually("the disk to keep the version", STEP_DEADLINE, chosen)?;
            self.bench.origin.operate(&["rollout", "finish"])?;
        }
        Ok(())
    }

    /// Returns the release that the machine has last started.
    fn runs(&self) -> Option<String> {
        let events = self.machine.events().all();
        events.iter().rfind(|event| event.is("release-verified"))?.text("release").map(str::to_owned)
    }

    /// Returns GRUB's variables on the disk.
    fn variables(&self) -> String {
        let mut read = Command::new("grub-fstest");
        let block = read.arg(&self.disk).args(["cat", "(loop0,gpt2)/boot/grubenv"]).output().unwrap().stdout;
        String::from_utf8_lossy(&block).into_owned()
    }

    /// Whether the disk has a second version.
    fn has_spare(&self) -> bool {
        !self.variables().contains("spare_release=\n")
    }

    /// Cuts the power, and checks that the machine starts `version` while no other host answers.
    fn starts_alone(&mut self, version: u8) -> anyhow::Result<()> {
        self.machine.machine.kill()?;
        self.cuts += 1;
        let cluster = &self.bench.cluster;
        let firmware = if self.cuts % 2 == 1 { Firmware::uefi() } else { Firmware::Bios };
        let mut spec = cluster.spec(&format!("a{}", self.cuts)).mac(A).disk(&self.disk).reboots();
        spec.firmware = firmware;
        spec.failures.clear();
        self.machine = cluster.power_on_as(&spec)?;
        self.machine.machine.port().forward(false)?;
        runs_from_disk(&self.machine, RootKind::Busybox).with_context(|| self.machine.machine.describe())?;
        let Event::ReleaseVerified { version: runs, .. } = self.machine.wait_for("release-verified")? else {
            anyhow::bail!("another event");
        };
        ensure!(runs == version.to_string(), "it starts version {runs} instead of {version}");
        self.bench.log(&format!("it starts version {version} without a network"));
        self.machine.machine.port().forward(true)?;
        self.machine.wait_for("peer-up").map(drop)
    }
}

#[test]
#[ignore = "verify: only firmware and GRUB choose between the two versions of a disk"]
fn an_installed_machine_takes_six_rollouts_and_starts_alone_after_each() -> anyhow::Result<()> {
    const LINE: &str = "bootfabric.root=disk bootfabric.disk=/dev/vda";
    const FIRMWARE: &[&str] = &["--restart", "firmware"];
    let Some(cluster) = cluster("six-rollouts", RootKind::Busybox, Boot::Bios)? else { return Ok(()) };
    let home = cluster.make_disk_home("origin", LINE)?;
    for version in 3..=8 {
        let line = Assets::kernel_cmdline(&format!(
            "{LINE} {}",
            if version == 5 { "panic=1 rdinit=/none" } else { "" }
        ));
        cluster.assets().image(&home, &["set", "busybox", "--cmdline", &line])?;
    }
    let origin = cluster.start_host("origin", home, &[])?;
    origin.operate(&["member", "admit", &A.to_string()])?;
    let disk = cluster.lab().directory().join("a.disk");
    make_disk(&disk)?;
    let machine = cluster.power_on_as(&cluster.spec("a").mac(A).disk(&disk).reboots())?;
    runs_from_disk(&machine, RootKind::Busybox)?;
    let mut upgraded = Upgraded { bench: Debian { cluster, origin }, disk, machine, cuts: 0 };

    for (version, options, state, starts) in
        [(3, &[][..], "healthy", 3), (4, FIRMWARE, "healthy", 4), (5, FIRMWARE, "returned", 4)]
    {
        upgraded.roll_out(version, options)?;
        upgraded.reaches(state)?;
        let has_panicked = upgraded.machine.machine.console().contains("Kernel panic");
        ensure!(has_panicked == (version == 5), "version {version}: {}", upgraded.machine.machine.describe());
        upgraded.starts_alone(starts)?;
    }

    // The power fails during the trial.
    upgraded.roll_out(6, &["--restart", "firmware", "--health", "false"])?;
    upgraded.reaches("checking")?;
    upgraded.starts_alone(4)?;
    upgraded.reaches("returned")?;

    // It fails while the disk is written.
    std::thread::scope(|scope| {
        let start = scope.spawn(|| upgraded.roll_out(7, &[]));
        eventually("the spare slot to be written", BOOT_DEADLINE, || (!upgraded.has_spare()).then_some(()))?;
        upgraded.machine.machine.kill()?;
        start.join().unwrap()
    })?;
    ensure!(!upgraded.has_spare(), "the power was cut too late");
    upgraded.starts_alone(4)?;
    upgraded.reaches("healthy")?;
    upgraded.starts_alone(7)?;

    // The machine is off during the rollout, and then boots from the network.
    upgraded.machine.machine.kill()?;
    let origin = &upgraded.bench.origin;
    eventually("the machine to be off", BOOT_DEADLINE, || {
        origin.status().ok().filter(|status| status.peers.is_empty())
    })?;
    origin.operate(&["rollout", "start", "busybox@8", "--yes", "--all-off"])?;
    upgraded.machine =
        upgraded.bench.cluster.power_on_as(&origin.direct("late", 9, "")?.disk(&upgraded.disk))?;
    runs_from_disk(&upgraded.machine, RootKind::Busybox)?;
    let Event::ReleaseVerified { release, .. } = upgraded.machine.wait_for("release-verified")? else {
        anyhow::bail!("another event");
    };
    let is_chosen =
        |event: &netlab::Event| event.is("disk-versions") && event.text("chosen") == Some(&release);
    upgraded.machine.events().wait_for("the end of its probation", BOOT_DEADLINE, is_chosen)?;
    upgraded.starts_alone(8)
}

/// The machine streams the image to the disk, so the image may be larger than memory. After a power cut during the
/// installation the machine installs again.
#[test]
#[ignore = "soak: a machine with less memory than its image installs twice"]
fn an_image_larger_than_memory_is_installed_after_a_power_cut() -> anyhow::Result<()> {
    const NOISE_MIB: u64 = 176;
    const MEMORY_MIB: u32 = 176;
    let Some(cluster) = cluster("disk-large", RootKind::Busybox, Boot::Bios)? else { return Ok(()) };
    let line = "bootfabric.root=disk bootfabric.disk=/dev/vda";
    let home = cluster.make_disk_home("origin", line)?;
    let directory = cluster.lab().directory();
    let mut noise = File::create(directory.join("noise"))?;
    std::io::copy(&mut File::open("/dev/urandom")?.take(NOISE_MIB << 20), &mut noise)?;
    drop(noise);
    let tar = directory.join("large.tar");
    std::fs::copy(cluster.assets().root(RootKind::Busybox)?, &tar)?;
    let mut append = Command::new("tar");
    append.arg("--append").arg("--file").arg(&tar).arg("--directory").arg(directory).arg("noise");
    ensure!(append.status()?.success(), "tar failed");
    let line = Assets::kernel_cmdline(line);
    let more = ["--version", "large", "--fast", "--disk", "--cmdline", &line];
    cluster.assets().build(RootKind::Busybox, &tar, &home, &more)?;
    cluster.assets().image(&home, &["release", "busybox@large"])?;
    let origin = cluster.start_host("origin", home, &[])?;

    let disk = directory.join("large.disk");
    make_disk(&disk)?;
    // In so little memory the first stage fits only with the arguments that every boot script has.
    let power_on = |name: &str| -> anyhow::Result<MachineNode> {
        cluster.power_on_as(
            &origin.direct(name, 9, model::kernel_cmdline::ALWAYS)?.memory_mib(MEMORY_MIB).disk(&disk),
        )
    };
    let cut = power_on("cut")?;
    let arrives = |event: &netlab::Event| {
        event.is("progress") && event.text("role") == Some("root") && event.number("bytes") > Some(0)
    };
    cut.events().wait_for("some of the root", BOOT_DEADLINE, arrives)?;
    cut.machine.kill()?;

    let machine = power_on("large")?;
    let bytes: u64 = machine.complete("root")?.iter().map(|source| source.bytes).sum();
    ensure!(bytes > u64::from(MEMORY_MIB) << 20, "{bytes} bytes are not more than memory");
    machine.wait_for("disk-installed")?;
    runs_from_disk(&machine, RootKind::Busybox)
}

/// The whole cluster lost power. The first machine that comes back has a store on its disk, and seeds the next.
#[test]
#[ignore = "verify: only a machine starts from its disk"]
fn after_a_blackout_the_first_machine_with_a_store_seeds_the_rest() -> anyhow::Result<()> {
    let Some(cluster) = cluster("blackout", RootKind::Busybox, Boot::Bios)? else { return Ok(()) };
    let home = cluster.make_disk_home("operator", "")?;
    let disk = cluster.lab().directory().join("kept.disk");
    install(cluster.program(), &home, &disk)?;
    let first = cluster.power_on_with_disk("a", A, &disk)?;
    first.booted(cluster.root())?;
    let node = first.started()?;
    // Power it on only now: under emulation its firmware gives up after a minute without an answer.
    let bare = cluster.power_on("bare", Some(B))?;
    let sources = by_address(&bare.complete("root")?);
    ensure!(sources.keys().eq([&node.address]), "the bare machine took its root from {sources:?}");
    bare.booted(cluster.root())?;
    Ok(())
}

/// Installs kernel, loader and store of the image on a file, as an operator does on a disk.
pub(super) fn install(program: &Path, home: &Path, file: &Path) -> anyhow::Result<()> {
    File::create(file)?.set_len(1 << 30)?;
    let made = Command::new("losetup").args(["--find", "--show"]).arg(file).output()?;
    ensure!(made.status.success(), "no loop device: {}", String::from_utf8_lossy(&made.stderr));
    let device = String::from_utf8(made.stdout)?.trim().to_owned();
    let mut install = Command::new(program);
    install.args(["image", "install", "busybox", "--no-root", "--disk", &device, "--fabric"]).arg(home);
    let done = install.output().context("cannot run the program");
    ensure!(Command::new("losetup").args(["--detach", &device]).status()?.success(), "detaching {device}");
    let done = done?;
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    Ok(())
}
