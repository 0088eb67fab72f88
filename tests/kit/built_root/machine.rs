//! Boots a machine: unpacks the root of the version that its boot script names, and starts the real agent in it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use fabric::swarm::NodeKey;
use fabric::trust::KeyDir;
use model::node_options::NodeConfig;
use netlab::{Host, Process, Subscription};
use serde_json::Value;

use super::Site;
use crate::first_stage::carry_voucher;
use crate::operator::{ORIGIN, each, get};
use crate::parts::run;
use crate::{TIMEOUT, eventually, this_program};

/// Makes the current directory a root, with the program `$1`, the file of events `$2` and the shared directory `$3`.
/// Then it runs the other arguments. The kernel command line ends with the variable `ARGUMENTS`, and the agent reads `COMMANDS`.
const MOUNT: &str = r#"mkdir -p cluster run/bootfabric/bin
touch dev/null run/events run/bootfabric/bin/bootfabric "$2"
mount -t proc proc proc; mount -t sysfs -o ro sysfs sys; mount --bind /dev/null dev/null
mount --bind "$1" run/bootfabric/bin/bootfabric; mount --bind "$2" run/events; mount --bind "$3" cluster
echo quiet bootfabric.release=x $ARGUMENTS >run/cmdline; mount --bind run/cmdline proc/cmdline
cat /proc/sys/kernel/random/uuid >run/boot_id; mount --bind run/boot_id proc/sys/kernel/random/boot_id
printf "$COMMANDS" >run/commands
shift 3; exec "$@" <run/commands"#;
/// Starts a program that cannot reboot this computer, load modules or set the clock.
const RESTRICTED: [&str; 3] =
    ["setpriv", "--inh-caps=-all", "--bounding-set=-sys_boot,-sys_module,-sys_time"];
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

pub struct Machine {
    pub host: Host,
    pub address: Ipv4Addr,
    pub root: PathBuf,
    /// The version that it runs, such as `node@1`.
    pub version: String,
    agent: Process,
}

/// What a boot script gives to a machine.
struct Offer {
    version: String,
    release: String,
    /// The kernel arguments that begin with `test.`. The machine gets no others.
    arguments: String,
}

/// Returns the MAC address that the guides give the machine at 10.77.0.`NUMBER`.
fn mac_of(address: Ipv4Addr) -> String {
    format!("52:54:00:00:00:{}", address.octets()[3])
}

impl Site {
    /// Boots the machine at 10.77.0.`number`, and waits until it is configured. A private fabric admits it first.
    pub fn boot(&self, name: &str, number: u8) -> anyhow::Result<Machine> {
        let (host, address) = self.plug(name, number)?;
        self.boot_on(host, address)
    }

    /// Boots a host that is [plugged in](Self::plug) already, and waits until it is configured.
    pub fn boot_on(&self, host: Host, address: Ipv4Addr) -> anyhow::Result<Machine> {
        let name = &host.name().to_owned();
        let node = NodeKey::load_or_create(&self.key_of(&host))?.node_id();
        if self.is_private {
            self.run(&format!("member admit {node} --name {name}"))?;
        }
        let machine = self.start(host, address)?;
        self.explains(name, |machine| machine["up"] == true && machine["state"] != "booting")?;
        Ok(machine)
    }

    /// Reboots a machine as soon as the operator's node gives it another version.
    pub fn reboot(&self, machine: Machine) -> anyhow::Result<Machine> {
        let offered = || self.offered(&machine.host, machine.address).ok();
        eventually("another version", TIMEOUT, || {
            offered().filter(|offer| offer.version != machine.version)
        })?;
        self.reset(machine)
    }

    /// Reboots a machine as soon as its node has asked systemd for that.
    pub fn reboot_when_asked(&self, machine: Machine) -> anyhow::Result<Machine> {
        machine.wait_for_shutdown()?;
        self.reset(machine)
    }

    /// Reboots a machine at once.
    pub fn reset(&self, machine: Machine) -> anyhow::Result<Machine> {
        let Machine { host, address, agent, .. } = machine;
        agent.kill()?;
        self.explains(host.name(), |machine| machine["up"] != true)?;
        self.start(host, address)
    }

    /// Starts the machine at 10.77.0.`number` with a key that nobody has admitted, and waits until it is configured.
    pub fn boot_unadmitted(&self, name: &str, number: u8) -> anyhow::Result<Machine> {
        let (host, address) = self.plug(name, number)?;
        NodeKey::load_or_create(&self.key_of(&host))?;
        self.start(host, address)
    }

    /// Reboots a machine with its own key, but with the MAC address and the address of the one at 10.77.0.`number`.
    pub fn reset_as(&self, machine: Machine, number: u8) -> anyhow::Result<Machine> {
        let Machine { host, agent, .. } = machine;
        agent.kill()?;
        let address = Ipv4Addr::new(10, 77, 0, number);
        host.namespace().ip(&["link", "set", host.interface(), "address", &mac_of(address)])?;
        host.namespace().ip(&["address", "flush", "dev", host.interface()])?;
        host.namespace().ip(&["address", "add", &format!("{address}/21"), "dev", host.interface()])?;
        self.start(host, address)
    }

    /// Connects the host of the machine at 10.77.0.`number` to the switch.
    pub fn plug(&self, name: &str, number: u8) -> anyhow::Result<(Host, Ipv4Addr)> {
        let address = Ipv4Addr::new(10, 77, 0, number);
        let host = self.link.host(name, &format!("{address}/21"))?;
        host.namespace().ip(&["link", "set", host.interface(), "address", &mac_of(address)])?;
        Ok((host, address))
    }

    /// Returns the file of the node key that a machine has at each boot, as from a TPM.
    fn key_of(&self, host: &Host) -> PathBuf {
        self.operator.path(&format!("{}.key", host.name()))
    }

    /// Returns what a machine's boot script gives it.
    fn offered(&self, host: &Host, address: Ipv4Addr) -> anyhow::Result<Offer> {
        let (_, script) = get(host, ORIGIN, &format!("/boot.ipxe?mac={}", mac_of(address)))?;
        let script = String::from_utf8(script)?;
        let arguments: BTreeSet<&str> =
            script.split_whitespace().filter(|word| word.starts_with("test.")).collect();
        let id = script.split_whitespace().find_map(|word| word.strip_prefix("bootfabric.release="));
        let id = id.context("the script names no release")?;
        let versions: Value = serde_json::from_str(&self.run("image ls --json")?)?;
        let found = each(&versions).find(|version| version["id"] == id).context("an unknown release")?;
        let text = |field: &str| found[field].as_str().unwrap_or_default();
        Ok(Offer {
            version: format!("{}@{}", text("name"), text("version")),
            release: id.to_owned(),
            arguments: Vec::from_iter(arguments).join(" "),
        })
    }

    fn unpack(&self, version: &str, root: &Path) -> anyhow::Result<()> {
        self.run(&format!("image export {version} --blob root -o root.squashfs"))?;
        let squashfs = self.operator.path("root.squashfs");
        run(Command::new("unsquashfs").arg("-d").arg(root).arg(&squashfs));
        Ok(fs::remove_file(squashfs)?)
    }

    fn start(&self, host: Host, address: Ipv4Addr) -> anyhow::Result<Machine> {
        let Offer { version, release, arguments } =
            eventually("a boot script", TIMEOUT, || self.offered(&host, address).ok())?;
        let root = tempfile::tempdir_in(self.link.lab.directory())?.keep().join("root");
        self.unpack(&version, &root)?;
        let state = root.join("run/bootfabric");
        fs::create_dir(&state)?;
        fs::create_dir_all(root.join("run/systemd/system"))?;
        if self.configures_first {
            // The agent then waits for systemd's socket.
            fs::write(root.join("run/systemd/private"), "")?;
        }
        fs::copy(self.key_of(&host), state.join("node.key"))?;
        let trust_root = KeyDir::new(self.operator.path("home/keys")).trust_root()?;
        let config = NodeConfig {
            address: Some(format!("{address}/21").parse()?),
            first_peers: vec![ORIGIN],
            release: Some(release.parse()?),
            http_port: Some(80),
            swarm_port: Some(7744),
            events: Some("/run/events".into()),
            private: self.is_private,
            ..NodeConfig::booted(host.name(), host.interface(), mac_of(address), trust_root)
        };
        carry_voucher(&self.operator.path("home"), &state, &config.mac)?;
        config.write(&state.join("stage.json"))?;

        let events = host.events().from_now();
        let mut command = host.command("unshare");
        command.args(["--mount", "--uts", "sh", "-ec", MOUNT, "sh", this_program()]).current_dir(&root);
        command.arg(host.events_path()).arg(self.cluster("")).args(RESTRICTED).args(["chroot", "."]);
        command.args([model::paths::PROGRAM, "agent", "--first-stage", model::paths::CONFIG]);
        command
            .env("COMMANDS", if self.configures_first { "configure /\\nenter /\\n" } else { "enter /\\n" });
        let agent = host.spawn("agent", command.env("PATH", PATH).env("ARGUMENTS", arguments))?;
        events.wait_for_name("configured", TIMEOUT).with_context(|| agent.describe())?;
        Ok(Machine { host, address, root, version, agent })
    }

    /// Starts a rollout with these words of `bootfabric`. The test reboots its machines.
    pub fn start_rollout(&self, words: &str) -> anyhow::Result<Steps> {
        let timeline = self.link.lab.timeline();
        let steps = Steps(timeline.subscribe_from(timeline.next_index()));
        self.run(&format!("{words} --yes --restart external"))?;
        Ok(steps)
    }
}

/// The states that machines report in a rollout.
pub struct Steps(Subscription);

impl Steps {
    /// Waits for the next report of a state, and returns its reason. Fails if a machine becomes healthy before.
    pub fn reach(&mut self, state: &str) -> anyhow::Result<String> {
        let mut seen = Vec::new();
        loop {
            let event = self.0.next_within(TIMEOUT).with_context(|| format!("not {state}: {seen:?}"))?;
            if !event.is("rollout-step") {
                continue;
            }
            if event.text("state") == Some(state) {
                return Ok(event.text("why").unwrap_or_default().to_owned());
            }
            seen.push(event.to_string());
            ensure!(event.text("state") != Some("healthy"), "not {state}: {seen:?}");
        }
    }
}

impl Machine {
    pub fn boot_id(&self) -> anyhow::Result<String> {
        Ok(fs::read_to_string(self.root.join("run/boot_id"))?.trim().to_owned())
    }

    /// Whether its node has asked systemd for a reboot.
    pub fn is_shutting_down(&self) -> bool {
        self.root.join("run/shutdown").exists()
    }

    /// Waits until its node asks for that.
    pub fn wait_for_shutdown(&self) -> anyhow::Result<()> {
        let asked = eventually("a shutdown", 3 * TIMEOUT, || self.is_shutting_down().then_some(()));
        asked.with_context(|| self.agent.describe())
    }

    /// Lets a new process take over its node, as its service does.
    pub fn restart_node(&mut self) -> anyhow::Result<()> {
        let script = format!("exec {} agent --take-over /run/bootfabric", model::paths::PROGRAM);
        let successor = self.host.spawn("successor", &mut self.shell(&script))?;
        self.agent.wait(TIMEOUT).with_context(|| successor.describe())?;
        self.agent = successor;
        Ok(())
    }

    /// Kills its node, runs `meanwhile`, and starts a new one as its service does.
    pub fn crash_node(&mut self, meanwhile: impl FnOnce(&Self)) -> anyhow::Result<()> {
        // The successor must enter the namespaces while the old node has them.
        let waiting = self.root.join("run/waiting");
        let script = format!(
            ": >/run/waiting; while [ -e /run/waiting ]; do sleep 0.1; done; exec {} agent --take-over /run/bootfabric",
            model::paths::PROGRAM
        );
        let successor = self.host.spawn("successor", &mut self.shell(&script))?;
        eventually("the successor", TIMEOUT, || waiting.exists().then_some(()))?;
        std::mem::replace(&mut self.agent, successor).kill()?;
        meanwhile(self);
        Ok(fs::remove_file(waiting)?)
    }

    /// Returns the end of its node's log.
    pub fn describe(&self) -> String {
        self.agent.describe()
    }

    /// Cuts its power.
    pub fn power_off(self) -> anyhow::Result<()> {
        Ok(self.agent.kill().map(drop)?)
    }

    /// Returns a command that runs a script on it.
    pub fn shell(&self, script: &str) -> Command {
        let mut command = self.host.command("nsenter");
        command.args(["--mount", "--uts", "--target", &self.agent.pid().to_string()]).args(RESTRICTED);
        command.arg("chroot").arg(&self.root).args(["sh", "-c", script]).env_clear().env("PATH", PATH);
        command
    }

    /// Waits until the configuration has written a unit, and returns its settings.
    pub fn unit(&self, name: &str) -> anyhow::Result<BTreeMap<String, String>> {
        let read = |top: &str| fs::read_to_string(self.root.join(top).join("systemd/system").join(name)).ok();
        let text = eventually(name, TIMEOUT, || read("etc").or_else(|| read("run")))?;
        let settings = text.lines().filter_map(|line| line.split_once('='));
        Ok(settings.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }
}
