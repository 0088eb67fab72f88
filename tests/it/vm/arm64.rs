//! arm64 machines beside x86-64 ones, in labs as users run them. `tests/arm64/prepare.sh` makes what they boot.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;

use testkit::operator::{Operator, each};
use testkit::parts::has;
use testkit::parts::run;
use testkit::{eventually, this_program};

const SOURCES: &str = env!("CARGO_MANIFEST_DIR");
const LONG: Duration = Duration::from_secs(900);
const X86: &str = "assets/debian-root.tar --kernel assets/kernel/current --modules virtio --fast";
const ARM: &str =
    "assets/arm64/debian-root.tar --arch arm64 --kernel assets/arm64/kernel --modules virtio --fast";
const BUSYBOX: &str = "assets/arm64/busybox-root --arch arm64 --modules virtio --fast --no-root-modules";

/// Returns the program for arm64.
fn program() -> PathBuf {
    let path = PathBuf::from(this_program().replace("x86_64-unknown", "aarch64-unknown"));
    assert!(path.exists(), "run tests/arm64/prepare.sh first");
    path
}

/// An operator's directory, and a lab that ends with it.
struct Site {
    name: String,
    operator: Operator,
    _directory: tempfile::TempDir,
}

impl Site {
    fn new(name: &str, init: &str) -> anyhow::Result<Self> {
        program();
        let directory = tempfile::tempdir()?;
        let operator = Operator::new(this_program(), directory.path().to_owned())?;
        symlink(model::paths::assets_directory(), operator.path("assets"))?;
        operator.done(&format!("init {init}"))?;
        Ok(Self { name: format!("{name}-{}", std::process::id()), operator, _directory: directory })
    }

    fn deploy(&self, rest: &str) -> anyhow::Result<()> {
        let start = "fabric = 'home'\nswitch.s.multicast = false\nhost.origin = {switch = 's', node = true}";
        fs::write(self.operator.path("lab.toml"), format!("name = '{}'\n{start}\n{rest}", self.name))?;
        self.output("lab deploy lab.toml --keep logs").map(drop)
    }

    fn output(&self, words: &str) -> anyhow::Result<String> {
        let output = Command::new(this_program())
            .args(shlex::split(words).unwrap())
            .current_dir(&self.operator.directory)
            .output()?;
        let printed = String::from_utf8(output.stdout)?;
        ensure!(output.status.success(), "{words}: {printed}{}", String::from_utf8_lossy(&output.stderr));
        Ok(printed)
    }

    /// Runs a command of the lab.
    fn lab(&self, words: &str) -> anyhow::Result<String> {
        println!("lab {words}");
        let (options, command) = words.split_at(words.find(" -- ").unwrap_or(words.len()));
        self.output(&format!("lab {options} --lab {}{command}", self.name))
    }

    /// Returns what all machines have printed.
    fn consoles(&self) -> String {
        let mut find = Command::new("find");
        find.arg(self.operator.path("logs")).args(["-name", "*.console", "-exec", "cat", "{}", "+"]);
        String::from_utf8_lossy(&run(&mut find).stdout).into_owned()
    }

    fn boot(&self, machine: &str) -> anyhow::Result<()> {
        self.lab(&format!("power on {machine}"))?;
        self.lab(&format!("wait healthy {machine} --within 15m")).map(drop)
    }

    /// Waits until a machine has the roots of both architectures, which it fetches last.
    fn wait_for_roots(&self, machine: &str) -> anyhow::Result<()> {
        let versions = self.operator.json("image ls")?;
        eventually("both roots", LONG, || {
            let status = self.lab(&format!("exec {machine} -- bootfabric status --json")).ok()?;
            let status: Value = serde_json::from_str(&status).ok()?;
            let holds = |size: &Value| {
                each(&status["blobs"]).any(|blob| blob["size"] == *size && blob["held"] == *size)
            };
            each(&versions).all(|version| holds(&version["release"]["root"]["size"])).then_some(())
        })
    }

    fn configure(&self, text: &str) -> anyhow::Result<()> {
        let file = self.operator.path("cluster.toml");
        fs::write(&file, text)?;
        self.lab(&format!("exec origin -- bootfabric config set --yes {}", file.display()))?;
        self.lab("exec origin --within 5m -- bootfabric config status --wait --ignore-offline").map(drop)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // Fails if the test has started no lab.
        let _ = self.lab("destroy");
    }
}

#[test]
#[ignore = "verify: only a machine boots arm64"]
fn each_architecture_boots_the_other_and_both_take_a_change_and_a_rollout() -> anyhow::Result<()> {
    let site = Site::new("mixed", "")?;
    [X86, ARM]
        .iter()
        .try_for_each(|parts| site.operator.done(&format!("image build --name os {parts}")).map(drop))?;
    site.deploy(
        "defaults.memory = '2G'\nmachine.pc = {switch = 's', on = false, count = 2}\n\
         machine.arm = {switch = 's', on = false, arch = 'arm64', address = '10.77.0.20', disks = ['nvme:1G:S1', 'virtio:1G:S2']}",
    )?;
    for (server, machine) in [("origin", "pc1"), ("pc1", "arm"), ("arm", "pc2")] {
        site.boot(machine)?;
        if machine != "pc2" {
            site.wait_for_roots(machine)?;
            site.lab(&format!("power off {server}"))?;
        }
    }
    has(&site.lab("exec arm -- bootfabric status")?, &["os 1 aarch64", "os 1 x86_64"]);

    // Only the operator's computer can sign. Without multicast it finds the machines by that fixed address.
    site.lab("power on origin")?;
    site.lab("exec origin --within 5m -- sh -c 'bootfabric status | grep \"arm .*running\"'")?;
    fs::write(site.operator.path("greeting.j2"), "hello {{ inventory_hostname }}")?;
    site.configure(
        "all.files.'/etc/greeting'.template = 'greeting.j2'\n[node.arm.scratch]\n\
         local = {disks = 'nvme', mount = '/scratch'}\nswap = {disks = 'serial:S2', type = 'swap'}",
    )?;
    has(&site.lab("exec pc2 -- cat /etc/greeting")?, &["hello pc2"]);
    has(
        &site.lab("exec arm -- cat /etc/greeting /proc/mounts /proc/swaps")?,
        &["hello arm", "/scratch ext4", "/dev/vda"],
    );
    has(&site.lab("exec origin -- bootfabric hardware arm --json")?, &["\"S1\"", "virtio-pci", "QEMU"]);

    let rollout = "exec origin -- bootfabric rollout start os@2 --yes --soak 0 --patience 15m";
    site.lab("exec origin -- bootfabric image set os --cmdline 'console=ttyS0 second'")?;
    has(
        &site.lab(rollout).unwrap_err().to_string(),
        &["os@2 does not exist for aarch64, the architecture of arm"],
    );
    site.lab("exec origin -- bootfabric image set os/arm64 --cmdline 'console=ttyAMA0 second'")?;
    site.lab(rollout)?;
    site.lab("exec origin --within 20m -- bootfabric rollout status")?;
    for machine in ["arm", "pc2"] {
        site.lab(&format!("exec {machine} --within 2m -- grep -w second /proc/cmdline"))?;
    }
    has(&site.lab("exec origin -- bootfabric status")?, &["os 2 aarch64", "os 2 x86_64"]);
    Ok(())
}

#[test]
#[ignore = "soak: four boots of arm64"]
fn every_root_mode_works_with_pages_of_16_kib() -> anyhow::Result<()> {
    let site = Site::new("pages", "")?;
    let modes = [
        ("overlay", "--root-mode overlay", "/upper tmpfs"),
        ("zram", "--root-mode zram", "/dev/zram"),
        ("tmpfs", "--root-mode tmpfs", " / tmpfs"),
        ("cached", "--cmdline 'console=ttyAMA0 bootfabric.root-cache=64M bootfabric.lazy=yes'", "nbd0"),
    ];
    let mut machines = "defaults = {arch = 'arm64', memory = '3G'}\n".to_owned();
    for (name, options, _) in modes {
        site.operator
            .done(&format!("image build --name {name} {BUSYBOX} --kernel assets/arm64/trixie {options}"))?;
        let firmware = if name == "tmpfs" { "uefi-http" } else { "uefi" };
        machines += &format!(
            "machine.{name} = {{switch = 's', on = false, image = '{name}@1', firmware = '{firmware}'}}\n"
        );
    }
    site.deploy(&machines)?;
    for (name, _, mounted) in modes {
        site.boot(name)?;
        let facts = site.lab(&format!("exec {name} -- cat /proc/mounts /proc/partitions"))?;
        has(&facts, &[mounted]);
        has(&site.lab(&format!("exec {name} -- grep -m1 KernelPageSize /proc/self/smaps"))?, &[" 16 kB"]);
        if name == "zram" {
            has(&site.lab("exec zram -- stat -fc %S /")?, &["16384"]);
        }
        let copy =
            "cp /bin/busybox /copy && sync && echo 3 >/proc/sys/vm/drop_caches && cmp /bin/busybox /copy";
        site.lab(&format!("exec {name} -- sh -c '{copy}'"))?;
        site.lab(&format!("power off {name}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "soak: four boots of arm64"]
fn a_tpm_or_a_variable_keeps_the_identity_across_a_power_failure() -> anyhow::Result<()> {
    let site = Site::new("lasting", "--private --keep-identity always")?;
    site.operator.done(&format!("image build --name os {BUSYBOX} --kernel assets/arm64/kernel"))?;
    site.deploy(
        "admit = 'operator'\ndefaults.arch = 'arm64'\nmachine.tpm = {switch = 's', on = false, tpm = true}\n\
         machine.variable = {switch = 's', on = false, display = true, disks = ['sata:1G']}",
    )?;
    for name in ["tpm", "variable"] {
        site.lab(&format!("power on {name}"))?;
        site.lab(&format!("exec origin --within 15m -- bootfabric member admit {name}"))?;
        site.lab(&format!("wait healthy {name} --within 15m"))?;
        site.lab(&format!("power off {name}"))?;
        site.boot(name)?;
        let all: Value = serde_json::from_str(&site.lab("exec origin -- bootfabric member ls --json")?)?;
        assert!(
            each(&all["members"]).any(|member| member["name"] == name && member["source"] == name),
            "{all}"
        );
        site.lab(&format!("power off {name}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "soak: two boots of arm64 firmware"]
fn the_console_of_a_machine_without_a_release_says_so() -> anyhow::Result<()> {
    let site = Site::new("without", "")?;
    site.operator.done("image build --name os assets/busybox-root.tar --kernel assets/kernel/current --modules virtio --fast")?;
    site.deploy("machine.arm = {switch = 's', arch = 'arm64'}")?;
    let why = "the image `os` does not exist for aarch64";
    let shows = |text: &str| {
        eventually(text, LONG, || site.consoles().contains(text).then_some(()))?;
        site.lab(&format!("exec origin --within 1m -- sh -c 'bootfabric explain arm | grep \"$0\"' '{why}'"))
    };
    shows("bootfabric-has-no-image-for-arm64.efi")?;
    let build = format!("{} image build --name other {BUSYBOX} --kernel assets/arm64/kernel", this_program());
    site.lab(&format!("exec origin -- sh -c 'cd {} && {build}'", site.operator.directory.display()))?;
    site.lab("power cycle arm")?;
    shows(why).map(drop)
}

#[test]
#[ignore = "soak: installs Debian in an emulator, and boots it twice"]
fn the_recipe_of_the_guide_works_on_arm64_with_one_option() -> anyhow::Result<()> {
    let site = Site::new("recipe", "")?;
    let mut build = Command::new(format!("{SOURCES}/tests/arm64/emulated.sh"));
    build.args([
        this_program(),
        "image",
        "build",
        &format!("{SOURCES}/docs/examples/lab/base.toml"),
        "--arch",
        "arm64",
    ]);
    run(build.args(["--name", "node", "--fast", "--fabric", "home"]).current_dir(&site.operator.directory));
    let verdict =
        site.output("lab try node --fabric home --patience 900 --health 'uname -m | grep aarch64'")?;
    has(&verdict, &["with this computer gone", "node works on ARM64."]);
    Ok(())
}

#[test]
#[ignore = "soak: needs the program for arm64"]
fn the_program_works_with_emulated_pages_of_64_kib_and_is_packed_for_arm64() -> anyhow::Result<()> {
    let site = Site::new("packed", "")?;
    fs::write(site.operator.path("big.toml"), "[node.'n[00001-20000]']\n")?;
    let mut emulator = Command::new(site.operator.path("assets/arm64/emulator/qemu-aarch64-static"));
    emulator.args(["-p", "65536"]).arg(program()).args(["config", "check", "big.toml", "--fabric", "home"]);
    run(emulator.current_dir(&site.operator.directory));

    // The program for this computer may name another commit, so the emulator writes the manual pages.
    let script =
        "printf '#!/bin/sh\\nexec %s %s \"$@\"' $PWD/assets/arm64/emulator/*static $1 >native; chmod +x native
        make -C $0 packages ARCH=arm64 PROGRAM=$1 NATIVE=$PWD/native PACKAGES=$PWD/out MAINTAINER='A <a@example.org>'
        dpkg-deb --field out/*.deb; rpm -qp --qf 'rpm for %{ARCH}' out/*.rpm
        tar -xOf out/*-aarch64.tar.gz --wildcards '*/bin/bootfabric' | cmp - $1
        make -C $0 install ARCH=arm64 BUILT=${1%/*} PREFIX=$PWD/usr; install -D $2 usr/bin/bootfabric";
    let mut shell = Command::new("sh");
    let output = run(shell
        .args(["-ec", script, SOURCES])
        .arg(program())
        .arg(this_program())
        .current_dir(&site.operator.directory));
    has(&String::from_utf8(output.stdout)?, &["Architecture: arm64", "rpm for aarch64"]);
    let installed = site.operator.using(site.operator.path("usr/bin/bootfabric"));
    let built = installed.json(&format!("image build --name os {BUSYBOX} --kernel assets/arm64/kernel"))?;
    has(&built.to_string(), &["aarch64", "ipxe-arm64.efi", "emergency shell"]);
    crate::builds::arm64::refuses_a_cut_kernel(&installed, "arm64/kernel", BUSYBOX);
    Ok(())
}
