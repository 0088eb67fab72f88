//! An operator's laptop: a virtual machine with Debian 13, NetworkManager and ufw, whose initramfs is the whole system.
//!
//! `eth0` is its uplink, where a router gives it a default route and a name server. The test logs in from that router.
//! `eth1` is on the switch of the bare machines. Both have NetworkManager's default wired profile.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use image::progress::Silent;
use image::recipe::{self, Recipe};
use netlab::{DirectKernel, Firmware, Host, Machine, MachineSpec, Process};
use serde_json::json;

use crate::vm::guide::output;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::debian::SSH_OPTIONS;
use testkit::cluster::{BOOT_DEADLINE, Cluster, STEP_DEADLINE, make_disk};

/// The router and name server of the uplink.
const ROUTER: &str = "192.168.1.1";
/// The laptop's address on the uplink.
const ADDRESS: &str = "192.168.1.5";
/// A name that only the router knows, and its address, to which only the default route leads.
const OUTSIDE_NAME: &str = "outside.test";
const OUTSIDE_ADDRESS: &str = "203.0.113.1";

const RECIPE: &str = r#"
suite = "trixie"
packages = ["systemd-sysv", "udev", "dbus", "iproute2", "kmod", "openssh-server", "sudo",
            "network-manager", "ufw", "mmdebstrap", "ipxe"]
kernel = "linux-image-cloud-amd64"
commands = ["useradd --create-home --shell /bin/bash --password '' you"]
files = [
    { path = "/etc/hostname", content = "laptop\n" },
    { path = "/etc/hosts", content = "127.0.0.1 localhost\n127.0.1.1 laptop\n" },
    { path = "/etc/sudoers.d/you", content = "you ALL=(ALL) NOPASSWD: ALL\n", mode = "0440" },
    { path = "/etc/ssh/sshd_config.d/lab.conf", content = "PermitEmptyPasswords yes\n" },
]
"#;

/// Writes `vmlinuz` and `initramfs` to the directory `system`, from the root `$1` and the kernel `$2`.
const PACK: &str = r#"
    mkdir root system
    tar --numeric-owner -xf "$1" -C root
    cp "$2"/boot/vmlinuz-* system/vmlinuz
    cp -a "$2/usr/lib/modules" root/usr/lib/
    depmod -b root "$(ls root/usr/lib/modules)"
    ssh-keygen -A -f root
    : >root/etc/machine-id
    ln -s sbin/init root/init
    cd root && find . | cpio --quiet -o -H newc >../system/initramfs
"#;

/// Prints each change of a route, and the resolver's settings once a second.
const WATCH: &str = "ip monitor route & while sleep 1; do echo resolver: $(</etc/resolv.conf); done";

/// Returns the directory with the laptop's kernel and initramfs, which are made once.
fn system() -> anyhow::Result<PathBuf> {
    let assets = model::paths::assets_directory();
    let inputs = blake3::hash(format!("{RECIPE}{PACK}").as_bytes()).to_hex();
    let directory = std::path::absolute(assets.join(format!("laptop-{}", &inputs[..16])))?;
    let lock = File::create(assets.join("laptop.lock"))?;
    lock.lock()?;
    if !directory.exists() {
        let work = tempfile::tempdir_in(&assets)?;
        let file = work.path().join("laptop.toml");
        fs::write(&file, RECIPE)?;
        let made = recipe::make(&Recipe::open(&file)?, work.path(), &Silent)?;
        let mut pack = Command::new("sh");
        pack.args(["-ec", PACK, "sh"]).arg(made.root).arg(made.kernel.context("no kernel")?);
        output(pack.current_dir(work.path()))?;
        fs::rename(work.path().join("system"), &directory)?;
    }
    Ok(directory)
}

/// Starts the router of the uplink. It forwards neither packets nor queries.
fn start_router(router: &Host) -> anyhow::Result<()> {
    router.namespace().ip(&["address", "add", OUTSIDE_ADDRESS, "dev", "lo"])?;
    let mut dnsmasq = router.command("dnsmasq");
    dnsmasq.args(["--keep-in-foreground", "--log-facility=-", "--conf-file=/dev/null", "--pid-file="]);
    dnsmasq.args(["--no-resolv", "--no-hosts", "--no-ping", "--leasefile-ro"]);
    dnsmasq.arg(format!("--dhcp-range={ADDRESS},{ADDRESS},12h"));
    dnsmasq.arg(format!("--host-record={OUTSIDE_NAME},{OUTSIDE_ADDRESS}"));
    Ok(router.spawn("dnsmasq", &mut dnsmasq)?.wait_for_log("DHCP, IP range", STEP_DEADLINE)?)
}

pub(super) struct Laptop<'a> {
    cluster: &'a Cluster,
    machine: Machine,
    router: Host,
    /// The file of its `/dev/vda`, which carries tar archives. ssh is too slow for an image under emulation.
    disk: PathBuf,
}

impl<'a> Laptop<'a> {
    /// Boots the laptop without a cable in `eth1`, and enables ufw. The only rule admits the test's login on the uplink.
    pub(super) fn boot(cluster: &'a Cluster) -> anyhow::Result<Self> {
        let system = system()?;
        let lab = cluster.lab();
        let uplink = lab.switch("uplink")?;
        let router = lab.host_at("router", format!("{ROUTER}/24").parse()?, &uplink)?;
        start_router(&router)?;

        let disk = lab.directory().join("transfer.disk");
        make_disk(&disk)?;
        let line = Assets::kernel_cmdline("");
        let kernel = DirectKernel::new(&system.join("vmlinuz"), &system.join("initramfs"), &line);
        let spec = MachineSpec::new("laptop", Firmware::Kernel(kernel)).memory_mib(4096).nics(2).disk(&disk);
        let machine = lab.machine(&spec, &uplink)?;
        machine.move_nic(1, cluster.switch())?;
        let laptop = Self { cluster, machine, router, disk };
        laptop.machine.console().wait_for("Linux version", BOOT_DEADLINE)?;
        laptop.set_cable(false)?;
        laptop.machine.console().wait_for(RootKind::Debian.booted_text(), BOOT_DEADLINE)?;
        laptop.run("sudo ufw allow in on eth0 to any port 22 proto tcp; sudo ufw --force enable")?;
        Ok(laptop)
    }

    /// Plugs the cable of `eth1` in, or pulls it.
    pub(super) fn set_cable(&self, is_plugged: bool) -> anyhow::Result<()> {
        self.machine.monitor("set_link", &json!({"name": "n1", "up": is_plugged}))?;
        Ok(())
    }

    /// Returns the arguments of ssh that run `script` as the user, until its first failure.
    fn login(&self, script: &str) -> Vec<String> {
        println!("{:5} s  $ {}", self.cluster.lab().elapsed().as_secs(), script.trim());
        // The first value of an option counts. A busy laptop is slow to answer, and it never reboots.
        let mut arguments = ["-F", "none", "-oServerAliveInterval=0"].map(str::to_owned).to_vec();
        arguments.extend(SSH_OPTIONS.map(|option| format!("-o{option}")));
        arguments.push(format!("you@{ADDRESS}"));
        arguments.push(format!("set -e; exec 2>&1\n{script}"));
        arguments
    }

    /// Runs `script`, which must succeed, and returns its output and its messages.
    pub(super) fn run(&self, script: &str) -> anyhow::Result<String> {
        let mut ssh = self.router.command("timeout");
        ssh.arg(BOOT_DEADLINE.as_secs().to_string()).arg("ssh").args(self.login(script));
        let printed = output(&mut ssh)?;
        println!("{printed}");
        Ok(printed)
    }

    /// Starts `script` in a shell of its own.
    pub(super) fn start(&self, name: &str, script: &str) -> anyhow::Result<Process> {
        Ok(self.router.spawn(name, self.router.command("ssh").args(self.login(script)))?)
    }

    /// Copies the files of the test's directory `from` into the laptop's directory `to`.
    pub(super) fn upload(&self, from: &Path, to: &str) -> anyhow::Result<()> {
        let disk = File::options().write(true).open(&self.disk)?;
        output(Command::new("tar").args(["-c", "."]).current_dir(from).stdout(disk))?;
        self.run(&format!("sudo tar -b 2048 -xf /dev/vda --no-overwrite-dir -C {to}")).map(drop)
    }

    /// Copies the laptop's directory `from` to the test's new directory `to`.
    pub(super) fn download(&self, from: &str, to: &Path) -> anyhow::Result<()> {
        self.run(&format!("sudo tar -cf /dev/vda -C {from} .; sudo sync /dev/vda"))?;
        fs::create_dir(to)?;
        output(Command::new("tar").arg("-xf").arg(&self.disk).current_dir(to)).map(drop)
    }

    /// Runs `steps`, and checks that the laptop has the default route and the name server of its uplink all the time.
    pub(super) fn stays_online(&self, steps: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let check = format!(": </dev/tcp/{OUTSIDE_NAME}/53; ip route show default");
        let route = self.run(&check)?;
        ensure!(route.starts_with(&format!("default via {ROUTER} dev eth0 ")), "{route}");
        let watch = self.start("watch", WATCH)?;
        watch.wait_for_log("resolver:", STEP_DEADLINE)?;

        steps()?;

        ensure!(self.run(&check)? == route, "the default route has changed");
        ensure!(watch.is_running(), "{}", watch.describe());
        watch.kill()?;
        let log = fs::read_to_string(watch.log_path())?;
        ensure!(log.contains(" dev eth1 "), "`ip monitor` has missed the routes of the node:\n{log}");
        let resolver = format!("resolver: # Generated by NetworkManager nameserver {ROUTER}");
        for line in log.lines() {
            let is_harmless =
                if line.starts_with("resolver:") { line == resolver } else { !line.contains("default") };
            ensure!(is_harmless, "the laptop's network has changed: {line}");
        }
        Ok(())
    }
}
