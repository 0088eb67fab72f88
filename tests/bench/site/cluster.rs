//! The fabric of a site: the operator's directory and node, and one machine that runs.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use fabric::trust::KeyDir;
use model::node_options::NodeConfig;
use netlab::{Host, Lab, Process, Switch, wait_until};

use crate::booted::{DEADLINE, Machine, write_root};
use crate::measure::succeed;
use crate::parts;
use crate::probe::wait_until_idle;
use crate::site::{self, CHANGED_FILE, INIT, Site};

/// The directory of the configuration.
pub(crate) const FILES: &str = "site";
/// The changed line of the first configuration.
const FIRST_NOTE: &str = "first";
/// The address of the operator's node.
pub(crate) const ORIGIN: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 2);
/// The versions of the image `node`. The first is released.
const VERSIONS: u32 = 4;
/// The programs that the checks of the site's configuration look for in the image. They do nothing.
const PROGRAMS: [&str; 5] =
    ["sbin/init", "usr/sbin/chronyd", "usr/sbin/dmsetup", "usr/sbin/mkfs.ext4", "usr/bin/mount"];
/// The options for an image that cannot boot.
const PARTS: &str = "--modules virtio_net --no-root-modules --no-shell --fast --program /bin/busybox \
                     --loader undionly.kpxe=loader --loader snponly.efi=loader";
/// Defines the command of `steps.txt` that changes one line.
const NOTE: &str = r#"note() { sed -i "/site-note/s/= .*/= '$1'/" site/cluster.toml; }"#;

/// Runs the commands of an operator.
struct Operator {
    program: PathBuf,
    directory: PathBuf,
    host: Host,
}

impl Operator {
    fn command(&self, arguments: &str) -> Command {
        let mut command = self.other(&self.program);
        command.args(arguments.split_whitespace());
        command
    }

    fn other(&self, program: &Path) -> Command {
        let mut command = self.host.command(program);
        command.current_dir(&self.directory);
        command.env("BOOTFABRIC_DIR", self.directory.join("fabric"));
        command.env("BOOTFABRIC_STATE", self.directory.join("state"));
        command.env("XDG_CACHE_HOME", self.directory.join("cache")).env_remove("RUST_BACKTRACE");
        command
    }

    fn create_fabric(&self, site: &Site) -> anyhow::Result<()> {
        succeed(self.command("init").args(INIT))?;
        parts::make(&self.directory);
        let root = self.directory.join("root");
        write_root(&root);
        for program in PROGRAMS {
            let path = root.join(program);
            fs::create_dir_all(path.parent().unwrap())?;
            fs::copy(root.join("bin/systemctl"), path)?;
        }
        fs::write(root.join("etc/chrony.conf"), "sourcedir /etc/chrony/sources.d\n")?;
        for version in 1..=VERSIONS {
            fs::write(root.join("etc/version"), version.to_string())?;
            succeed(&mut self.command(&format!(
                "image build root --name node --kernel kernel {PARTS} --version {version}"
            )))?;
        }
        site.write(&self.directory.join(FILES), FIRST_NOTE);
        let users = (0..site.machines.len() / 50)
            .map(|number| format!("all.users.user{number}.uid = {}\n", 2000 + number));
        fs::write(self.directory.join(FILES).join("users.toml"), users.collect::<String>())?;
        succeed(&mut self.command(&format!("config set --yes {FILES}")))?;
        Ok(())
    }

    /// Starts the node and waits until it serves. Returns it, and the id of the release.
    fn up(&self) -> anyhow::Result<(Process, String)> {
        let mut up = self.command(&format!("up --name operator --interface {}", self.host.interface()));
        let process = self.host.spawn("up", up.arg("--events").arg(self.host.events_path()))?;
        let verified = self.host.events().wait_for_name("release-verified", DEADLINE);
        let release =
            verified.with_context(|| process.describe())?.text("release").context("no release")?.to_owned();
        Ok((process, release))
    }
}

pub(crate) struct Cluster {
    pub(crate) site: Site,
    /// The machine that runs, and its entry in the site.
    pub(crate) machine: Machine,
    pub(crate) listed: site::Machine,
    /// The operator's node.
    pub(crate) node: Process,
    pub(crate) switch: Switch,
    operator: Operator,
    pub(crate) lab: Lab,
}

impl Cluster {
    /// Creates the fabric with `program`, and returns when the machine has applied the first configuration.
    pub(crate) fn start(program: &Path, site: Site) -> anyhow::Result<Self> {
        let lab = Lab::new("site").context("the lab needs root")?;
        let switch = lab.switch("sw0")?;
        let host = lab.host_at("operator", format!("{ORIGIN}/16").parse()?, &switch)?;
        let operator =
            Operator { program: program.to_owned(), directory: lab.directory().join("work"), host };
        fs::create_dir(&operator.directory)?;
        fs::create_dir(operator.directory.join("bin"))?;
        std::os::unix::fs::symlink(program, operator.directory.join("bin/bootfabric"))?;
        operator.create_fabric(&site)?;
        let (node, release) = operator.up()?;

        let listed = site.machines.iter().find(|machine| !machine.has_gpus).context("no machine")?.clone();
        let address = format!("{}/16", listed.address);
        let host = lab.host_at(&listed.name, address.parse()?, &switch)?;
        succeed(host.command("ip").args(["link", "set", host.interface(), "address", &listed.mac_text()]))?;
        let trust_root = KeyDir::new(operator.directory.join("fabric/keys")).trust_root()?;
        let config = NodeConfig {
            address: Some(address.parse()?),
            first_peers: vec![ORIGIN],
            release: Some(release.parse()?),
            private: true,
            ..NodeConfig::booted(&listed.name, host.interface(), listed.mac_text(), trust_root)
        };
        let mut machine = Machine::start(&host, program, lab.directory(), config);
        let admit = || succeed(&mut operator.command("member admit --waiting")).ok();
        wait_until("a waiting machine", DEADLINE, admit).with_context(|| machine.log())?;
        machine.boot(true);
        let cluster = Self { site, machine, listed, node, switch, operator, lab };
        cluster.wait_for_note(FIRST_NOTE)?;
        Ok(cluster)
    }

    /// Returns a command of the operator. `arguments` are separated by spaces.
    pub(crate) fn command(&self, arguments: &str) -> Command {
        self.operator.command(arguments)
    }

    /// Returns a line of `steps.txt` as a command of the operator.
    pub(crate) fn shell(&self, line: &str) -> Command {
        let mut shell = self.operator.other(Path::new("timeout"));
        shell.args(["30", "sh", "-c"]).arg(format!("PATH=$PWD/bin:$PATH; {NOTE}; {line}"));
        let mut others = self.site.machines.iter().filter(|machine| machine.name != self.listed.name);
        shell.env("ONE", &self.listed.name).env("OFF", &others.next().unwrap().name).env("PARTS", PARTS);
        shell.env("NODE", ORIGIN.to_string()).env("COUNT", self.site.machines.len().to_string());
        shell
    }

    /// Returns a path in the operator's working directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.operator.directory.join(name)
    }

    pub(crate) fn write_site(&self, note: &str) {
        self.site.write(&self.path(FILES), note);
    }

    /// Waits until the machine has applied the configuration with this `note`, and checks its `slurm.conf`.
    pub(crate) fn wait_for_note(&self, note: &str) -> anyhow::Result<()> {
        let read = |path: &str| fs::read_to_string(self.machine.root.join(path.trim_start_matches('/')));
        let has_note = || read(CHANGED_FILE).ok().filter(|text| text == note);
        wait_until("the configuration", DEADLINE, has_note).with_context(|| self.machine.log())?;
        wait_until_idle(&self.machine)?;
        let listed = read("/etc/slurm/slurm.conf")?.matches("NodeName=").count();
        ensure!(listed == self.site.machines.len(), "slurm.conf lists {listed} machines");
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let _ = self.machine.agent.kill();
        let _ = self.machine.agent.wait();
    }
}
