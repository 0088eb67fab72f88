//! Rollouts over many real nodes in namespaces: with network partitions, with the operator's computer offline, and with
//! the jobs of a workload manager.

mod commands;
mod machines;
mod operator;
mod released;
mod trial;
mod versions;
mod watchdog;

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

use testkit::TIMEOUT;
use testkit::link::*;
use testkit::operator::{Operator, each};
use testkit::{eventually, this_program};

/// Starts a rollout in which the test reboots the machines.
const START: &str = "rollout start test@2 --yes --restart external";
/// Timeout of the whole rollout.
const ROLLOUT: Duration = Duration::from_secs(240);
/// Longer than a machine takes to see that it is its turn.
const SILENCE: Duration = Duration::from_secs(7);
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
pub(crate) struct Machine {
    pub(crate) host: Host,
    address: Ipv4Addr,
    pub(crate) agent: Process,
    release: String,
}

impl Machine {
    /// Reads a file of its system; empty if there is none.
    pub(crate) fn read(&self, path: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/root{path}", self.agent.pid())).unwrap_or_default()
    }
}

/// Machines that run version 1, and an operator's node with version 2.
pub(crate) struct Cluster {
    pub(crate) link: Link,
    pub(crate) home: PathBuf,
    pub(crate) origin: Node,
    /// Works in the lab's directory.
    pub(crate) operator: Operator,
    pub(crate) machines: Vec<Machine>,
    /// Environment variables for commands on the machines.
    environment: Vec<(&'static str, PathBuf)>,
    private: bool,
    /// The program that machines boot with.
    program: PathBuf,
}

impl Cluster {
    pub(crate) fn new(
        name: &'static str,
        count: u8,
        environment: impl FnOnce(&Link) -> Vec<(&'static str, PathBuf)>,
    ) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(name)? else { return Ok(None) };
        let environment = environment(&link);
        Self::start(link, count, environment, false, this_program().as_ref()).map(Some)
    }

    fn start(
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
    fn start_from(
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
    pub(crate) fn operate(&self, arguments: &[&str]) -> anyhow::Result<String> {
        self.operator.printed(&arguments.join(" "))
    }

    /// Starts a rollout of version 2 and returns a tracker of its progress.
    pub(crate) fn start_rollout(&self, max_down: usize, more: &str) -> anyhow::Result<Progress> {
        let timeline = self.link.lab.timeline();
        let events = timeline.subscribe_from(timeline.next_index());
        self.operator.done(&format!("{START} --health true --max-down {max_down} {more}"))?;
        Ok(Progress { max_down, events, down: BTreeSet::new(), healthy: BTreeSet::new() })
    }

    /// Returns the release that the node at `from` lets a machine boot.
    fn booted_by(&self, from: Ipv4Addr, host: &Host) -> anyhow::Result<String> {
        let mut stream = host.run_in(|| TcpStream::connect_timeout(&(from, 80).into(), RETRY))??;
        let mac = host.mac();
        write!(stream, "GET /boot.ipxe?mac={mac}&uuid= HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")?;
        let mut script = String::new();
        stream.read_to_string(&mut script)?;
        let release = script.split_whitespace().find_map(|word| word.strip_prefix("bootfabric.release="));
        release.map(str::to_owned).with_context(|| format!("{from} names no release: {script}"))
    }

    /// Starts the node of a machine that boots `release` from `peers`.
    fn boot(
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
        stage.write(&file("stage"))?;
        std::fs::write(file("cmdline"), "quiet bootfabric.release=x\n")?;
        let mut agent = host.command("unshare");
        agent.envs(self.environment.iter().map(|(name, value)| (name, value)));
        agent.args(["--mount", "--uts", "sh", "-c", BOOTED, "sh"]).arg(file("cmdline"));
        agent.arg(&self.program).args(["agent", "--first-stage"]).arg(file("stage"));
        Ok(host.spawn("agent", &mut agent)?)
    }

    /// Restarts a machine, which then boots from another one.
    pub(crate) fn restart(&mut self, name: &str) -> anyhow::Result<()> {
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
    fn knows_as_restarting(&self, host: &Host, name: &str) -> bool {
        self.shown_by(host).iter().any(|machine| machine["name"] == name && machine["state"] == "restarting")
    }

    /// Returns the machines that `rollout status` shows on `host`.
    fn shown_by(&self, host: &Host) -> Vec<serde_json::Value> {
        let rollouts = self.operator.on_machine(host).json("rollout status").unwrap_or_default();
        rollouts[0]["machines"].as_array().cloned().unwrap_or_default()
    }

    fn half(&self, of: impl Fn(usize) -> bool) -> Vec<&Port> {
        let half = self.machines.iter().enumerate().filter(|(number, _)| of(*number));
        half.map(|(_, machine)| machine.host.port()).collect()
    }
}

/// The rollout states that the machines have reported.
pub(crate) struct Progress {
    max_down: usize,
    events: Subscription,
    down: BTreeSet<String>,
    pub(crate) healthy: BTreeSet<String>,
}

impl Progress {
    /// Reboots machines in turn until `count` are healthy or there is no progress for `silence`.
    /// Fails if more machines are down than allowed.
    pub(crate) fn follow(
        &mut self,
        cluster: &mut Cluster,
        count: usize,
        silence: Duration,
    ) -> anyhow::Result<()> {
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

/// Waits until a machine reports this state, and returns its name.
fn next_node(steps: &mut Subscription, state: &str) -> anyhow::Result<String> {
    loop {
        let event = steps.next_within(ROLLOUT).with_context(|| format!("no machine is {state}"))?;
        if event.is("rollout-step") && event.text("state") == Some(state) {
            return Ok(event.node.clone());
        }
    }
}

/// Takes `count` machines through a rollout and two splits.
/// The rollout pauses during a split, because each side sees too many machines as down.
fn through_two_splits(name: &'static str, count: u8) -> anyhow::Result<()> {
    let Some(mut cluster) = Cluster::new(name, count, |_| Vec::new())? else { return Ok(()) };
    let count = usize::from(count);
    let timeline = cluster.link.lab.timeline().clone();
    // All machines fetch the version, but the drain command postpones their reboot.
    let mut steps = timeline.subscribe_from(timeline.next_index());
    cluster.start_rollout(1, "--drain 'exit 75'")?;
    let mut staged = BTreeSet::new();
    while staged.len() < count {
        staged.insert(next_node(&mut steps, "staged")?);
    }
    let began = Instant::now();
    let mut steps = timeline.subscribe_from(timeline.next_index());
    // Allow few machines down at once, so that the nodes detect a split before the rollout ends.
    let mut progress = cluster.start_rollout(count / 16, "--wave 50% --patience 60")?;
    let first = next_node(&mut steps, "restarting")?;
    println!("{first} restarts {:.2} s after `rollout start`", began.elapsed().as_secs_f64());
    cluster.origin.process.kill()?;

    for (healthy, is_even) in [(count / 5, true), (count / 2, false)] {
        progress.follow(&mut cluster, healthy, ROLLOUT)?;
        ensure!(progress.healthy.len() >= healthy, "only {} are healthy", progress.healthy.len());
        let is_away = |number: usize| if is_even { number.is_multiple_of(2) } else { number < count / 2 };
        cluster.link.switch.split(&cluster.half(is_away))?;
        progress.follow(&mut cluster, count, SILENCE)?;
        println!("{:.1} s: split, {} are healthy", began.elapsed().as_secs_f64(), progress.healthy.len());
        ensure!(progress.healthy.len() < count, "the rollout went on without half of the machines");
        cluster.link.switch.heal()?;
    }
    progress.follow(&mut cluster, count, ROLLOUT)?;
    println!("{:.1} s: {} are healthy", began.elapsed().as_secs_f64(), progress.healthy.len());
    ensure!(progress.healthy.len() == count, "only {:?} are healthy", progress.healthy);
    Ok(())
}

#[test]
fn machines_take_their_turns_through_two_splits() -> anyhow::Result<()> {
    through_two_splits("rollout16", 16)
}

#[test]
#[ignore = "soak: the same with 64 machines takes up to half an hour"]
fn soak_sixty_four_machines_take_their_turns_through_two_splits() -> anyhow::Result<()> {
    through_two_splits("rollout64", 64)
}

#[test]
fn other_nodes_learn_that_a_member_has_paused_a_rollout() -> anyhow::Result<()> {
    let Some(link) = Link::new("paused")? else { return Ok(()) };
    let cluster = Cluster::start(link, 2, Vec::new(), true, this_program().as_ref())?;
    let one = &cluster.machines[0].host;
    let other = &cluster.machines[1].host;
    let shows = |host: &Host, field: &str, text: &str| {
        let has = |machine: &serde_json::Value| machine[field].as_str().is_some_and(|all| all.contains(text));
        eventually(text, TIMEOUT, || cluster.shown_by(host).iter().any(has).then_some(()))
            .with_context(|| format!("{:?}", cluster.shown_by(host)))
    };
    // Nobody restarts the first machine, so no later step wakes the nodes.
    cluster.start_rollout(1, "")?;
    for host in [one, other] {
        shows(host, "state", "restarting")?;
        shows(host, "state", "staged")?;
    }
    let timeline = cluster.link.lab.timeline();
    let mut events = timeline.subscribe_from(timeline.next_index());
    eventually("the nodes to be idle", TIMEOUT, || events.next_within(RETRY).is_none().then_some(()))?;
    let hold = cluster.operator.on_machine(one).done("rollout hold")?;
    ensure!(hold.contains("The change reached "), "{hold}");
    shows(other, "why", "until the rollout is resumed")?;
    let status = cluster.operator.on_machine(other).run("rollout status");
    let is_shown = String::from_utf8_lossy(&status.stdout).contains("ON HOLD");
    ensure!(is_shown && status.status.code() == Some(2), "{status:?}");
    Ok(())
}

#[test]
fn the_exit_status_that_postpones_a_drain_fails_a_health_check() -> anyhow::Result<()> {
    let Some(mut cluster) = Cluster::new("unhealthy", 3, |_| Vec::new())? else { return Ok(()) };
    let timeline = cluster.link.lab.timeline();
    let mut steps = timeline.subscribe_from(timeline.next_index());
    cluster.operator.done(&format!("{START} --health 'exit 75' --patience 10"))?;
    cluster.restart(&next_node(&mut steps, "restarting")?)?;
    loop {
        let step = steps.next_within(TIMEOUT).context("the health check does not end")?;
        match step.text("state").filter(|_| step.is("rollout-step")) {
            Some("healthy") => anyhow::bail!("{step}"),
            Some("failed") => return Ok(()),
            _ => {}
        }
    }
}
