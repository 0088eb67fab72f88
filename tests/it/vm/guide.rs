//! A lab that follows a page of the guide: its files are the configuration, and its commands run as they are printed.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use netlab::{DiskBus, Hardware, Host, Mac, MachineSpec};

use crate::repository::packages::SOURCES;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::debian::Debian;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster, MachineNode};
use testkit::{eventually, this_program};

/// The address of the servers that the pages assume.
const SERVER: &str = "10.77.0.3/22";
/// Emulated machines need minutes for what Python and Go programs do in seconds.
pub(super) const TIMEOUT: Duration = Duration::from_secs(900);

/// Runs a command that must succeed, and returns its output.
pub(super) fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    let printed = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    ensure!(output.status.success(), "{command:?}: {printed}\n{}", String::from_utf8_lossy(&output.stderr));
    Ok(printed)
}

/// Returns the tar of the lab's Debian with these further packages.
pub(super) fn root_with(name: &str, packages: &str) -> anyhow::Result<PathBuf> {
    let mut make = Command::new(Path::new(SOURCES).join("tests/assets.sh"));
    let printed = output(make.arg("debian").env("NAME", name).env("ADD", packages))?;
    Ok(printed.strip_prefix("DEBIAN_ROOT=").context("no root")?.into())
}

/// Returns the root with container runtimes, etcd and mdadm.
pub(super) fn containers_root() -> anyhow::Result<PathBuf> {
    let packages = "containerd,runc,containernetworking-plugins,iptables,podman,docker.io,etcd-server,etcd-client,mdadm,chrony,\
                    busybox-static";
    root_with("debian-containers", packages)
}

pub(super) struct Guide {
    pub(super) lab: Debian,
    page: &'static str,
    /// The directory of the configuration.
    pub(super) directory: PathBuf,
}

impl Guide {
    /// Builds two versions of `image` from `root`, and writes the files of the `page`. Unlisted machines boot busybox,
    /// unless the image has no name.
    pub(super) fn new(
        name: &'static str,
        page: &'static str,
        image: Option<&str>,
        root: impl FnOnce(&Path) -> anyhow::Result<PathBuf>,
    ) -> anyhow::Result<Option<Self>> {
        let program = Path::new(this_program());
        let Some(cluster) = Cluster::in_test(program, name, RootKind::Busybox, Boot::Bios)? else {
            return Ok(None);
        };
        let home = cluster.lab().directory().join("origin.home");
        match image {
            Some(_) => cluster.assets().home(RootKind::Busybox, &home)?,
            None => drop(output(Command::new(program).args(["init", "--fabric"]).arg(&home))?),
        }
        let image = image.unwrap_or("debian");
        let line = Assets::kernel_cmdline("").replace("bootfabric.hash=yes ", "");
        let mut build = Command::new(program);
        build.args(["image", "build", "--name", image, "--modules", "virtio", "--fast", "--cmdline", &line]);
        build.arg("--fabric").arg(&home).arg("--kernel").arg(cluster.assets().kernel()?);
        output(build.arg("--program").arg(program).arg(root(cluster.lab().directory())?))?;
        cluster.assets().image(&home, &["release", &format!("{image}@1")])?;
        cluster.assets().image(&home, &["set", image, "--cmdline", &format!("{line} lab.release=2")])?;

        let directory = cluster.lab().directory().join("cluster");
        fs::create_dir(&directory)?;
        for [prose, block] in page.split("```").collect::<Vec<_>>().as_chunks().0 {
            // The sentence before a file ends with its name.
            if let Some(("toml" | "yaml", text)) = block.split_once('\n') {
                fs::write(directory.join(prose.rsplit('`').nth(1).context("a file has no name")?), text)?;
            }
        }
        let origin = cluster.start_host("origin", home, &[])?;
        Ok(Some(Self { lab: Debian { cluster, origin }, page, directory }))
    }

    /// Returns the page's commands that contain `word`.
    pub(super) fn commands(&self, word: &str) -> anyhow::Result<&'static str> {
        let mut blocks =
            self.page.split("```").skip(1).step_by(2).filter_map(|block| block.strip_prefix("sh\n"));
        blocks.find(|block| block.contains(word)).with_context(|| format!("no command has `{word}`"))
    }

    /// Replaces a text in `cluster.toml`.
    pub(super) fn edit(&self, old: &str, new: &str) -> anyhow::Result<()> {
        let file = self.directory.join("cluster.toml");
        let text = fs::read_to_string(&file)?;
        ensure!(text.contains(old), "the configuration has no `{old}`");
        Ok(fs::write(file, text.replace(old, new))?)
    }

    /// Checks the configuration for a private fabric, and then makes its secrets plain files: this fabric is open.
    pub(super) fn open_secrets(&self) -> anyhow::Result<()> {
        let mut check = Command::new(self.lab.cluster.program());
        output(
            check
                .args(["config", "check", "--private"])
                .arg(&self.directory)
                .env("BOOTFABRIC_DIR", "/nonexistent"),
        )?;
        self.edit("secret =", "source =")
    }

    pub(super) fn set(&self) -> anyhow::Result<()> {
        self.lab.origin.operate(&["config", "set", "--yes", &self.directory.to_string_lossy()]).map(drop)
    }

    /// Returns the page's machine with the address 10.77.0.`number`.
    pub(super) fn spec(&self, name: &str, number: u8) -> anyhow::Result<MachineSpec> {
        let last = u8::from_str_radix(&number.to_string(), 16)?;
        Ok(self.lab.cluster.spec(name).mac(Mac([0x52, 0x54, 0, 0, 0, last])).memory_mib(2048))
    }

    /// Powers a machine on. Each of its `disks` has the name of a file, and a serial number.
    pub(super) fn power_on(&self, spec: &MachineSpec, disks: &[(&str, &str)]) -> anyhow::Result<MachineNode> {
        let cluster = &self.lab.cluster;
        let mut hardware = Hardware::default();
        for (file, serial) in disks {
            let path = cluster.lab().directory().join(format!("{file}.disk"));
            File::options().create(true).append(true).open(&path)?.set_len(6 << 30)?;
            hardware = hardware.disk(DiskBus::Virtio, &path, serial);
        }
        let machine = cluster.lab().machine_with(spec, &hardware, cluster.switch())?;
        Ok(MachineNode { name: machine.name().to_owned(), machine })
    }

    /// Waits until a machine has started all its services, and none has failed.
    pub(super) fn wait_for_boot(&self, machine: &MachineNode) -> anyhow::Result<()> {
        machine.events().wait_for_name("took-over", BOOT_DEADLINE)?;
        self.lab.sound(machine)
    }

    /// Checks what a script prints on a machine. It ends at its first failure.
    pub(super) fn expect(&self, machine: &MachineNode, script: &str, wanted: &str) -> anyhow::Result<()> {
        let printed = self.lab.ssh(machine, &format!("set -e\n{script}"))?;
        ensure!(printed == wanted, "`{script}` prints `{printed}`, not `{wanted}`");
        Ok(())
    }

    /// Waits until a rollout is done, and calls `watch` meanwhile.
    pub(super) fn follow_rollout(&self, mut watch: impl FnMut() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let mut last = String::new();
        let ended = eventually("the rollout to end", 3 * TIMEOUT, || {
            std::thread::sleep(Duration::from_secs(3));
            let status =
                match watch().and_then(|()| Ok(self.lab.origin.command(&["rollout", "status"]).output()?)) {
                    Ok(status) => status,
                    Err(error) => return Some(Err(error)),
                };
            let text = String::from_utf8_lossy(&status.stdout).into_owned();
            let without_times = text.replace(|c: char| c.is_ascii_digit(), "");
            if without_times != last {
                self.lab.log(&text);
                last = without_times;
            }
            match status.status.code() {
                Some(0) => Some(Ok(())),
                Some(1) => None,
                _ => Some(Err(anyhow::anyhow!("the rollout needs a person: {text}"))),
            }
        });
        ended?
    }

    /// Returns a host for the servers that the page assumes, with the programs of `root`.
    pub(super) fn server(&self, root: &Path) -> anyhow::Result<Server> {
        let cluster = &self.lab.cluster;
        let directory = cluster.lab().directory().join("server");
        fs::create_dir(&directory)?;
        output(
            Command::new("tar")
                .args(["--exclude=./dev/*", "--no-same-owner", "-C"])
                .arg(&directory)
                .arg("-xf")
                .arg(root),
        )?;
        let host = cluster.lab().host_at("server", SERVER.parse()?, cluster.switch())?;
        Ok(Server { host, root: directory, configuration: self.directory.clone() })
    }
}

/// A host of the lab that runs programs in a root of their own. It sees the configuration in `/mnt`.
pub(super) struct Server {
    pub(super) host: Host,
    pub(super) root: PathBuf,
    configuration: PathBuf,
}

impl Server {
    /// Returns a command that runs a script in `/mnt`, until its first failure.
    pub(super) fn command(&self, script: &str) -> Command {
        const ENTER: &str = r#"hostname server; for top in dev proc sys; do mount --rbind /$top "$1/$top"; done
            mount --bind "$2" "$1/mnt"; exec chroot "$1" env -i PATH=/usr/sbin:/usr/bin HOME=/root sh -ec "cd /mnt; $3""#;
        let mut command = self.host.command("unshare");
        command
            .args(["--mount", "--uts", "sh", "-ec", ENTER, "sh"])
            .args([&self.root, &self.configuration])
            .arg(script);
        command
    }

    pub(super) fn run(&self, script: &str) -> anyhow::Result<String> {
        output(&mut self.command(script))
    }

    /// Starts a daemon.
    pub(super) fn start(&self, name: &str, words: &str) -> anyhow::Result<netlab::Process> {
        Ok(self.host.spawn(name, &mut self.command(&format!("exec {words}")))?)
    }

    /// Waits until a script prints `wanted`.
    pub(super) fn wait(&self, script: &str, wanted: &str) -> anyhow::Result<()> {
        eventually(&format!("`{script}` to print `{wanted}`"), TIMEOUT, || {
            let printed = self.run(script)?;
            ensure!(printed == wanted, "it prints `{printed}`");
            Ok(())
        })
    }

    /// Calls one of the `functions` of a built-in drain as the machine `node` would. Returns its exit status.
    pub(super) fn call(&self, functions: &str, node: &str, call: &str) -> anyhow::Result<i32> {
        let output =
            self.command(&format!("set +e; BOOTFABRIC_NODE={node}\n{functions}\n{call}")).output()?;
        println!("{node}: {call}: {}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
        output.status.code().context("it was killed")
    }
}
