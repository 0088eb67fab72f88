//! The packages in a minimal Debian 12 with systemd: installed, used, upgraded during a download, and removed.
//!
//! The operator's computer is a virtual machine whose initramfs is the whole system. The fabric has no part in its boot.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use netlab::{DirectKernel, Firmware, Host, MachineSpec};

use crate::repository::packages::{SOURCES, make_packages, program};
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster, MachineNode, STEP_DEADLINE};
use testkit::parts::run;

/// The address of the operator's computer, in the fabric's subnet.
const ADDRESS: &str = "10.77.0.2";
/// Size of the download: far more than the buffers of a connection hold.
const DOWNLOAD: usize = 48 << 20;
const STATE: &str = "systemctl is-enabled bootfabric-up || true; systemctl is-active bootfabric-up || true";
const MAIN_PROCESS: &str = "systemctl show -P MainPID bootfabric-up";

/// Makes the system's initramfs in `$PWD`, from the root `$1`, the kernel `$2` and the root `$3` of the bare machines.
const INITRAMFS: &str = r#"
    tar -xf "$1" -C root --keep-directory-symlink
    cp -a "$2/lib/modules" root/usr/lib/
    cp "$2"/boot/* root/boot/
    cp "$2"/boot/vmlinuz-* vmlinuz
    cp "$3" root/root/busybox.tar
    printf '[Match]\nName=eth0\n[Network]\nAddress=%s/22\nLinkLocalAddressing=no\n' "$4" >root/etc/systemd/network/lab.network
    ln -s sbin/init root/init
    cd root && find . | cpio --quiet -o -H newc >../initramfs
"#;

/// The operator's computer, and a host beside it.
struct Computer {
    cluster: Cluster,
    machine: MachineNode,
    client: Host,
}

impl Computer {
    /// Boots it, with the packages of the versions 1 and 2 in root's home directory.
    fn boot(cluster: Cluster) -> anyhow::Result<Self> {
        let mut root = Command::new(Path::new(SOURCES).join("tests/assets.sh"));
        root.arg("debian").env("NAME", "debian-operator").env("ADD", "ipxe,rpm");
        let root = String::from_utf8(run(&mut root).stdout)?;
        let root = PathBuf::from(root.trim().strip_prefix("DEBIAN_ROOT=").context("no root")?);
        let work = tempfile::tempdir_in(cluster.lab().directory())?;
        for version in ["1", "2"] {
            make_packages(&work.path().join("root/root").join(version), version);
        }
        let assets = cluster.assets();
        let mut pack = Command::new("sh");
        pack.args(["-ec", INITRAMFS, "sh"]).args([root, assets.kernel()?, assets.root(RootKind::Busybox)?]);
        run(pack.arg(ADDRESS).current_dir(work.path()));

        let line = Assets::kernel_cmdline("systemd.wants=systemd-networkd.service");
        let kernel = DirectKernel::new(&work.path().join("vmlinuz"), &work.path().join("initramfs"), &line);
        let machine =
            cluster.power_on_as(&MachineSpec::new("computer", Firmware::Kernel(kernel)).memory_mib(2560))?;
        machine.machine.console().wait_for(RootKind::Debian.booted_text(), BOOT_DEADLINE)?;
        let client = cluster.lab().host_at("client", "10.77.0.3/22".parse()?, cluster.switch())?;
        Ok(Self { cluster, machine, client })
    }

    /// Runs `script` as root until its first failure, and returns what it prints.
    fn run(&self, script: &str) -> anyhow::Result<String> {
        let mut ssh = self.client.command("timeout");
        ssh.arg(BOOT_DEADLINE.as_secs().to_string()).args(["ssh", "-F", "none"]);
        for option in [
            "StrictHostKeyChecking=no",
            "UserKnownHostsFile=/dev/null",
            "PreferredAuthentications=none",
            "LogLevel=ERROR",
            "ConnectionAttempts=100",
        ] {
            ssh.args(["-o", option]);
        }
        let output =
            ssh.arg(format!("root@{ADDRESS}")).arg(format!("set -e; exec 2>&1\n{script}")).output()?;
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned();
        println!("{:5} s  $ {script}\n{printed}", self.cluster.lab().elapsed().as_secs());
        ensure!(output.status.success(), "`{script}`: {printed}\n{}", self.machine.machine.console().tail());
        Ok(printed)
    }

    fn expect(&self, script: &str, wanted: &str) -> anyhow::Result<()> {
        let printed = self.run(script)?;
        ensure!(printed == wanted, "`{script}` prints `{printed}`, not `{wanted}`");
        Ok(())
    }

    fn wait(&self, condition: &str) -> anyhow::Result<()> {
        self.run(&format!("until {{ {condition}; }} >/dev/null 2>&1; do sleep 1; done")).map(drop)
    }

    /// Returns the node's id, once it boots machines.
    fn node(&self) -> anyhow::Result<String> {
        self.wait("bootfabric status --json | grep -q '\"serves_boot\": true'")?;
        self.run("bootfabric status --json | grep '^  \"node\"'")
    }

    /// Checks that the process runs the installed file, and not the one that was there before.
    fn runs_the_new_file(&self, process: &str) -> anyhow::Result<()> {
        self.expect(&format!("readlink /proc/{process}/exe"), "/usr/bin/bootfabric")
    }

    /// Runs `upgrade` during a download, which stays slow until the new program serves.
    fn upgrade(&self, upgrade: &str) -> anyhow::Result<()> {
        let node = self.node()?;
        let process = self.run(MAIN_PROCESS)?;
        self.run(": >/var/log/events")?;
        let mut stream = self.client.run_in(|| TcpStream::connect((ADDRESS, 80)))??;
        stream.set_read_timeout(Some(STEP_DEADLINE))?;
        write!(stream, "GET /large HTTP/1.1\r\nHost: {ADDRESS}\r\nConnection: close\r\n\r\n")?;
        stream.peek(&mut [0])?;
        let hurries = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let download = scope.spawn(|| {
                let mut all = Vec::new();
                while (&stream).take(16 << 10).read_to_end(&mut all)? > 0 {
                    if !hurries.load(Ordering::Relaxed) {
                        std::thread::sleep(Duration::from_millis(125));
                    }
                }
                anyhow::Ok(all)
            });
            let upgrade = scope.spawn(|| self.run(upgrade));
            let meanwhile = self.wait("grep -q took-over /var/log/events").and_then(|()| {
                run(self.client.command("curl").args(["-sSf", &format!("http://{ADDRESS}/boot.ipxe")]));
                self.expect("systemctl is-active bootfabric-up", "reloading")?;
                ensure!(!download.is_finished() && !upgrade.is_finished(), "the upgrade met no download");
                Ok(())
            });
            hurries.store(true, Ordering::Relaxed);
            let download = download.join().unwrap()?;
            let upgrade = upgrade.join().unwrap()?;
            ensure!(!upgrade.contains("Warning"), "{upgrade}");
            let body = download.windows(4).position(|bytes| bytes == b"\r\n\r\n").context("no answer")? + 4;
            ensure!(
                download[body..] == vec![0; DOWNLOAD],
                "the download has {} bytes",
                download.len() - body
            );
            meanwhile
        })?;
        self.expect(STATE, "enabled\nactive")?;
        self.expect(MAIN_PROCESS, &process)?;
        self.runs_the_new_file(&process)?;
        ensure!(self.node()? == node, "the node's identity changed");
        self.expect("cat /sys/fs/cgroup/system.slice/bootfabric-up.service/cgroup.procs", &process)
    }

    /// Runs `remove`, and checks that only the fabric's directory is left, with all its files.
    fn remove(&self, remove: &str) -> anyhow::Result<()> {
        let fabric = "cd /var/lib/bootfabric; cat keys/* | md5sum; ls store/blobs | md5sum";
        let before = self.run(fabric)?;
        let process = self.run(MAIN_PROCESS)?;
        self.run(remove)?;
        self.expect(fabric, &before)?;
        self.run(&format!("test ! -e /proc/{process}"))?;
        self.expect("find /usr /etc -name '*bootfabric*' ! -name '*.rpmsave'", "")?;
        self.expect("systemctl list-units --all --no-legend 'bootfabric*'", "")
    }

    /// Sets the service up as the guide says, with an editor that writes CRLF and a byte order mark.
    fn enable(&self) -> anyhow::Result<()> {
        self.run(
            "sed -i 's/^INTERFACE=/&eth0/; s|^OPTIONS=|&\"--files /srv --events /var/log/events\"|' \
             /etc/default/bootfabric
             sed -i '1s/^/\\xef\\xbb\\xbf/; s/$/\\r/' /etc/default/bootfabric; systemctl enable --now bootfabric-up",
        )?;
        self.node().map(drop)
    }
}

#[test]
#[ignore = "soak: builds a root, and takes ten minutes"]
fn a_package_is_installed_boots_a_machine_is_upgraded_during_a_download_and_is_removed() -> anyhow::Result<()>
{
    let Some(cluster) = Cluster::in_test(&program(), "package", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let computer = Computer::boot(cluster)?;
    let result = deb(&computer).and_then(|()| rpm(&computer));
    if result.is_err() {
        computer.run("journalctl -u bootfabric-up -n 60 --no-pager")?;
    }
    result
}

fn deb(computer: &Computer) -> anyhow::Result<()> {
    computer.run("dpkg -i 1/*.deb; systemctl preset bootfabric-up; test ! -e /run/bootfabric")?;
    computer.expect(STATE, "disabled\ninactive")?;
    let warnings = computer.run("systemd-analyze verify --man=no bootfabric-up.service")?;
    ensure!(!warnings.contains("bootfabric"), "{warnings}");
    computer.run("if systemctl start bootfabric-up; then false; fi; systemctl stop bootfabric-up")?;
    computer.wait("journalctl -t sh | grep -q 'Set INTERFACE in /etc/default/bootfabric'")?;

    computer.run(&format!(
        "bootfabric init; truncate -s {DOWNLOAD} /srv/large; mkdir -p kernel/lib
         cp -al /boot kernel; cp -al /lib/modules kernel/lib
         bootfabric image build busybox.tar --name small --kernel kernel --modules virtio --no-root-modules --fast --cmdline '{}'",
        Assets::kernel_cmdline("")
    ))?;
    computer.enable()?;

    // The new program cannot start, because a directory is gone: the old one goes on.
    let process = computer.run(MAIN_PROCESS)?;
    let failed = computer.run("mv /srv /moved; dpkg -i 1/*.deb; mv /moved /srv")?;
    ensure!(failed.contains("Warning: the node is not upgraded"), "{failed}");
    computer.expect(MAIN_PROCESS, &process)?;
    computer.upgrade("dpkg -i 2/*.deb")?;

    // The upgraded node boots a machine, and still says so in the journal.
    let bare = computer.cluster.power_on_with("bare", None, 768)?;
    bare.booted(RootKind::Busybox)?;
    bare.machine.kill()?;
    let journal = computer.run("journalctl --sync; journalctl -t bootfabric --all -o cat")?;
    ensure!(journal.contains("loaded kernel") && journal.contains("Error: the handover failed"), "{journal}");
    ensure!(!journal.contains('\x1b') && !journal.contains("bootfabric_node"), "{journal}");

    let node = computer.node()?;
    // systemd still watches the process.
    let process = computer.run(MAIN_PROCESS)?;
    computer.run(&format!("kill -KILL {process}"))?;
    computer.wait(&format!("{MAIN_PROCESS} | grep -vx -e 0 -e {process}"))?;
    ensure!(computer.node()? == node, "the node's identity changed");

    // An upgrade also reaches a node that a person has started, and does not start the service.
    computer.run("systemctl stop bootfabric-up")?;
    let process = computer.run("bootfabric up --interface eth0 >up.log 2>&1 </dev/null & echo $!")?;
    computer.node()?;
    computer.run("dpkg -i 2/*.deb")?;
    computer.runs_the_new_file(&process)?;
    computer.expect(STATE, "enabled\ninactive")?;
    computer.run(&format!("kill {process}"))?;
    computer.wait(&format!("test ! -e /proc/{process}"))?;

    computer.run("systemctl start bootfabric-up")?;
    computer.node()?;
    computer.remove("dpkg --remove bootfabric; grep eth0 /etc/default/bootfabric; dpkg --purge bootfabric")
}

/// Debian's rpm runs the same scripts as any other. Its database lacks `/bin/sh`.
fn rpm(computer: &Computer) -> anyhow::Result<()> {
    computer.run("rpm --install --nodeps 1/*.rpm")?;
    computer.expect(STATE, "disabled\ninactive")?;
    computer.enable()?;
    computer.upgrade("rpm --upgrade --nodeps 2/*.rpm")?;
    computer.remove("rpm --erase bootfabric")
}
