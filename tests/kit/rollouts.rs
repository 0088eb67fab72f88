//! Machines on one switch whose firmware and kernel take no time, and which a test reboots in a rollout.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use model::node_options::NodeConfig;
use netlab::{Event, Host, Port, Process, Subscription};

use crate::first_stage::carry_voucher;
use crate::link::{Link, Node, POOL, RETRY, put_version};
use crate::operator::{Operator, each};
use crate::{TIMEOUT, eventually, this_program};

/// Starts a rollout in which the test reboots the machines.
pub const START: &str = "rollout start test@2 --yes --restart external";
/// Timeout of the whole rollout.
pub const ROLLOUT: Duration = Duration::from_secs(240);
/// Starts a node as if this were a machine that the fabric has booted. Its system is this one, without `/etc` and `/run`.
/// It can neither reboot this computer nor start its watchdog. Empty files mask the mounts for this computer's
/// container runtimes, whose units would say that systemd runs. The variable `WATCHDOG` may name a file that is its watchdog.
///
/// Unlike the machine of [`Operator::start_agent`], this one has programs for a rollout's commands, and no mock of systemd.
const BOOTED: &str = r#"mount -t tmpfs tmpfs /run && mount -t tmpfs tmpfs /etc && mount --bind "$1" /proc/cmdline || exit 1
[ ! -e /dev/watchdog ] || mount --bind /dev/null /dev/watchdog || exit 1
if [ -n "$WATCHDOG" ]; then
    mkdir /run/dev && cp -a /dev/null /run/dev && ln -s "$WATCHDOG" /run/dev/watchdog && mount --bind /run/dev /dev || exit 1
fi
mkdir /run/bin && : >/run/bin/reboot || exit 1
export PATH=/run/bin:$PATH
shift
echo root:x:0:0::/:/bin/sh >/etc/passwd
echo root:x:0: >/etc/group
mkdir -p /etc/systemd/system
for store in containers containerd docker; do : >/etc/systemd/system/var-lib-$store.mount; done
echo "enter /" | setpriv --bounding-set=-sys_boot "$@""#;

/// A machine whose firmware and kernel take no time.
pub struct Machine {
    pub host: Host,
    pub address: Ipv4Addr,
    pub agent: Process,
    pub release: String,
}

impl Machine {
    /// Reads a file of its system; empty if there is none.
    pub fn read(&self, path: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/root{path}", self.agent.pid())).unwrap_or_default()
    }
}

/// Machines that run version 1, and an operator's node with version 2.
pub struct Cluster {
    pub link: Link,
    pub home: PathBuf,
    pub origin: Node,
    /// Works in the lab's directory.
    pub operator: Operator,
    pub machines: Vec<Machine>,
    /// Environment variables for commands on the machines.
    environment: Vec<(&'static str, PathBuf)>,
    private: bool,
    /// The program that machines boot with.
    pub program: PathBuf,
}

impl Cluster {
    pub fn new(
        name: &'static str,
        count: u8,
        environment: impl FnOnce(&Link) -> Vec<(&'static str, PathBuf)>,
    ) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(name)? else { return Ok(None) };
        let environment = environment(&link);
        Self::start(link, count, environment, false, this_program().as_ref()).map(Some)
    }

    pub fn start(
        link: Link,
        count: u8,
        environment: Vec<(&'static str, PathBuf)>,
        private: bool,
        program: &Path,
    ) -> anyhow::Result<Self> {
        let mut init = vec!["--pool", POOL];
        init.extend(private.then_some("--private"));
        let home = link.make_home_with("cluster", &init)?;
        put_version(&home, "2")?;
        put_version(&home, "3")?;
        Self::start_from(home, link, count, environment, private, program)
    }

    /// Starts the nodes of the fabric whose operator has the directory `home`.
    pub fn start_from(
        home: PathBuf,
        link: Link,
        count: u8,
        environment: Vec<(&'static str, PathBuf)>,
        private: bool,
        program: &Path,
    ) -> anyhow::Result<Self> {
        let origin = link.start("origin", 250, &home, &[])?;
        let operator =
            Operator::new(this_program(), link.lab.directory().to_owned())?.working_at(&origin.host)?;
        symlink("origin.own", operator.path("home"))?;
        symlink("origin.own/state", operator.path("state"))?;
        operator.done("image release test@1")?;
        let machines = Vec::new();
        let program = program.to_owned();
        let mut cluster = Self { link, home, origin, operator, machines, environment, private, program };
        for number in 1..=count {
            let address = Ipv4Addr::new(10, 77, 0, number);
            let host = cluster.link.host(&format!("m{number:02}"), &format!("{address}/22"))?;
            let release = cluster.booted_by(cluster.origin.address, &host)?;
            let agent = cluster.boot(&host, address, &release, vec![cluster.origin.address])?;
            if private {
                cluster.operator.wait_for_text("member admit --waiting", &[host.name()])?;
            }
            cluster.machines.push(Machine { host, address, agent, release });
        }
        // A rollout excludes machines that are offline when it starts.
        let runs = |machine: &&serde_json::Value| {
            machine["version"] == "1" && machine["stage"] == "running" && machine["online"] == true
        };
        eventually("all machines run version 1", ROLLOUT, || {
            let running = each(&cluster.operator.done_json("status")?["machines"]).filter(runs).count();
            ensure!(running == usize::from(count), "{running} of {count} do");
            Ok(())
        })?;
        Ok(cluster)
    }

    /// Runs a command of the operator.
    pub fn operate(&self, arguments: &[&str]) -> anyhow::Result<String> {
        self.operator.printed(&arguments.join(" "))
    }

    /// Starts a rollout of version 2 and returns a tracker of its progress.
    pub fn start_rollout(&self, max_down: usize, more: &str) -> anyhow::Result<Progress> {
        let timeline = self.link.lab.timeline();
        let events = timeline.subscribe_from(timeline.next_index());
        self.operator.done(&format!("{START} --health true --max-down {max_down} {more}"))?;
        Ok(Progress { max_down, events, down: BTreeSet::new(), healthy: BTreeSet::new() })
    }

    /// Returns the release that the node at `from` lets a machine boot.
    pub fn booted_by(&self, from: Ipv4Addr, host: &Host) -> anyhow::Result<String> {
        let mut stream = host.run_in(|| TcpStream::connect_timeout(&(from, 80).into(), RETRY))??;
        let mac = host.mac();
        write!(stream, "GET /boot.ipxe?mac={mac}&uuid= HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")?;
        let mut script = String::new();
        stream.read_to_string(&mut script)?;
        let release = script.split_whitespace().find_map(|word| word.strip_prefix("bootfabric.release="));
        release.map(str::to_owned).with_context(|| format!("{from} names no release: {script}"))
    }

    /// Starts the node of a machine that boots `release` from `peers`.
    pub fn boot(
        &self,
        host: &Host,
        address: Ipv4Addr,
        release: &str,
        peers: Vec<Ipv4Addr>,
    ) -> anyhow::Result<Process> {
        let file = |name: &str| self.link.lab.directory().join(format!("{}.{name}", host.name()));
        let stage = NodeConfig {
            address: Some(format!("{address}/22").parse()?),
            first_peers: peers,
            release: Some(release.parse()?),
            private: self.private,
            ..self.operator.config_of(host)?
        };
        carry_voucher(&self.home, &stage.state, &stage.mac)?;
        stage.write(&file("stage"))?;
        std::fs::write(file("cmdline"), "quiet bootfabric.release=x\n")?;
        let mut agent = host.command("unshare");
        agent.envs(self.environment.iter().map(|(name, value)| (name, value)));
        agent.args(["--mount", "--uts", "sh", "-c", BOOTED, "sh"]).arg(file("cmdline"));
        agent.arg(&self.program).args(["agent", "--first-stage"]).arg(file("stage"));
        Ok(host.spawn("agent", &mut agent)?)
    }

    /// Restarts a machine, which then boots from another one.
    pub fn restart(&mut self, name: &str) -> anyhow::Result<()> {
        let number =
            self.machines.iter().position(|machine| machine.host.name() == name).context("no machine")?;
        let machine = &self.machines[number];
        // Choose peers so that some are on this machine's side of either split.
        let near = |step: usize| self.machines[(number + step) % self.machines.len()].address;
        let peers = vec![near(2), near(self.machines.len() - 2), near(self.machines.len() / 2), near(1)];
        let host = machine.host.clone();
        let address = machine.address;
        // Keep the machine running until a peer knows that it is rebooting.
        let release = eventually("others know that it restarts", TIMEOUT, || {
            let neighbours = self.machines.iter().filter(|other| peers.contains(&other.address));
            let notified = neighbours.filter(|other| self.knows_as_restarting(&other.host, name));
            let mut known = notified.filter_map(|other| self.booted_by(other.address, &host).ok());
            known.find(|release| *release != machine.release)
        })?;
        machine.agent.kill()?;
        // The control socket accepts connections until the process exits.
        let socket = self.link.lab.directory().join(format!("{name}.state/control.sock"));
        eventually("the old node to be gone", TIMEOUT, || {
            UnixStream::connect(&socket).is_err().then_some(())
        })?;
        let agent = self.boot(&host, address, &release, peers)?;
        let machine = &mut self.machines[number];
        machine.agent = agent;
        machine.release = release;
        Ok(())
    }

    /// Whether the node on `host` knows that the machine `name` is rebooting.
    pub fn knows_as_restarting(&self, host: &Host, name: &str) -> bool {
        self.shown_by(host).iter().any(|machine| machine["name"] == name && machine["state"] == "restarting")
    }

    /// Returns the machines that `rollout status` shows on `host`.
    pub fn shown_by(&self, host: &Host) -> Vec<serde_json::Value> {
        let rollouts = self.operator.on_machine(host).json("rollout status").unwrap_or_default();
        rollouts[0]["machines"].as_array().cloned().unwrap_or_default()
    }

    /// Returns the switch ports of the machines whose index is one `of` those.
    pub fn half(&self, of: impl Fn(usize) -> bool) -> Vec<&Port> {
        let half = self.machines.iter().enumerate().filter(|(number, _)| of(*number));
        half.map(|(_, machine)| machine.host.port()).collect()
    }
}

/// The rollout states that the machines have reported.
pub struct Progress {
    max_down: usize,
    events: Subscription,
    down: BTreeSet<String>,
    pub healthy: BTreeSet<String>,
}

impl Progress {
    /// Reboots machines in turn until `count` are healthy or there is no progress for `silence`.
    /// Fails if more machines are down than allowed.
    pub fn follow(&mut self, cluster: &mut Cluster, count: usize, silence: Duration) -> anyhow::Result<()> {
        let mut quiet_since = Instant::now();
        while self.healthy.len() < count && quiet_since.elapsed() < silence {
            let Some(event) = self.events.next_within(silence) else { return Ok(()) };
            if event.is("rollout-step") {
                quiet_since = Instant::now();
                self.see(cluster, &event)?;
            }
        }
        Ok(())
    }

    fn see(&mut self, cluster: &mut Cluster, event: &Arc<Event>) -> anyhow::Result<()> {
        match event.text("state").unwrap_or_default() {
            "draining" => {
                self.down.insert(event.node.clone());
                ensure!(self.down.len() <= self.max_down, "{:?} are down at once", self.down);
            }
            // A busy machine is back in service.
            "staged" => self.down.retain(|name| *name != event.node),
            "restarting" => cluster.restart(&event.node)?,
            "healthy" => {
                self.down.remove(&event.node);
                self.healthy.insert(event.node.clone());
            }
            "failed" | "returned" | "unable" => anyhow::bail!("{event}"),
            _ => {}
        }
        Ok(())
    }
}
