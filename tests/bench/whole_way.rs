//! Measures the whole way from a saved change to running machines that have the new version ready.
//!
//! The operator changes one line in a directory with the lab's Debian, and runs `image build` and `rollout start`. Each
//! machine is a namespace with the real agent. It is ready when it reports the step `staged`: it has the new version,
//! and only waits for its turn to reboot. No machine reboots here.
//!
//! The benchmark then compares each machine's kernel, first stage and root with the operator's, and reads the line from
//! its root. All machines assemble their new root on the same cores. The switch counts the bytes, with all headers and
//! messages.
//!
//! `cargo bench --bench whole_way` needs root, `tests/assets.sh kernel debian` and 4 GB in `/dev/shm`. Environment:
//!
//! | variable | meaning |
//! |---|---|
//! | `MACHINES`, `MBIT` | number of machines and rate of each link; 16 and 50 by default |
//! | `FAST` | if set, the image is built with `--fast` |
//! | `BOOTFABRIC_PROGRAM` | another program to measure |
//! | `NETLAB_KEEP` | a directory for logs and events |

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a benchmark stops at any error")]

#[allow(dead_code, reason = "what only other benchmarks take")]
mod measure;
#[allow(dead_code, reason = "what only other benchmarks take")]
mod table;

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use assets::{Assets, RootKind};
use fabric::id::ObjectId;
use fabric::store::{Store, StoreOptions};
use fabric::trust::Release;
use image::versions;
use lab::spawn_up;
use measure::succeed;
use model::node_options::NodeConfig;
use netlab::{Event, Host, Lab, LinkShape, Process, wait_until};
use operator::home::Home;
use operator::publish::Fabric;
use serde_json::Value;
use tempfile::TempDir;
use testkit::cluster::assets;
use testkit::first_stage::carry_voucher;

/// Longest time for one step of all machines.
const DEADLINE: Duration = Duration::from_secs(300);
const OPERATOR: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
/// The file in which one line changes, and its new text.
const CHANGED: &str = "etc/motd";
const TEXT: &str = "The line of the second version.\n";
/// Starts an agent as on a machine that has booted. It has its own `/etc` and `/run`, and can neither reboot this
/// computer nor start its watchdog.
const BOOTED: &str = r#"mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /etc
echo 'quiet bootfabric.release=x' >/run/cmdline; mount --bind /run/cmdline /proc/cmdline
[ ! -e /dev/watchdog ] || mount --bind /dev/null /dev/watchdog
mkdir /run/bin; : >/run/bin/reboot
echo root:x:0:0::/:/bin/sh >/etc/passwd; echo root:x:0: >/etc/group
echo 'enter /' | PATH=/run/bin:$PATH setpriv --bounding-set=-sys_boot "$@""#;

/// The operator's computer.
struct Operator {
    host: Host,
    assets: Assets,
    directory: PathBuf,
}

struct Machine {
    host: Host,
    agent: Process,
    /// The agent's store, in memory.
    store: PathBuf,
}

fn main() -> anyhow::Result<()> {
    let count = std::env::var("MACHINES").map_or(Ok(16_u8), |text| text.parse())?;
    let mbit = std::env::var("MBIT").map_or(Ok(50_u64), |text| text.parse())?;
    // Before the lab, so that the agents end before their stores are removed.
    let memory = tempfile::tempdir_in("/dev/shm")?;
    let lab = Lab::new("whole-way")?;
    let switch = lab.switch("sw0")?;
    let host = lab.host_at("operator", format!("{OPERATOR}/22").parse()?, &switch)?;
    let operator = Operator::start(host, lab.directory())?;
    let (first_id, first) = operator.release("1")?;
    let mut machines = Vec::new();
    for number in 1..=count {
        let address = Ipv4Addr::new(10, 77, 1, number);
        let host = lab.host_at(&format!("m{number}"), format!("{address}/22").parse()?, &switch)?;
        machines.push(Machine::boot(host, address, &operator, first_id, &memory)?);
    }
    for machine in &machines {
        wait_until("the first version", DEADLINE, || machine.has(&first).then_some(()))
            .with_context(|| machine.agent.describe())?;
        machine.host.port().shape(LinkShape::rate(mbit * 1_000_000))?;
    }
    operator.host.port().shape(LinkShape::rate(mbit * 1_000_000))?;
    wait_until("all machines to run", DEADLINE, || {
        (operator.running().ok()? == machines.len()).then_some(())
    })?;

    let sent_before = operator.host.port().counters()?.from_node.bytes;
    let received_before = received(&machines)?;
    fs::write(operator.directory.join("tree").join(CHANGED), TEXT)?;
    let saved = lab.elapsed();
    operator.build("2")?;
    let built = lab.elapsed();
    // The machines wait for somebody else to reboot them.
    operator.run(&["rollout", "start", "debian@2", "--yes", "--restart", "external"])?;
    let started = lab.elapsed();
    let mut ready = Vec::new();
    for machine in &machines {
        ready.push(machine.wait_until_staged()?);
    }
    let sent = operator.host.port().counters()?.from_node.bytes - sent_before;
    let received_after = received(&machines)?;

    let (_, second) = operator.release("2")?;
    for machine in &machines {
        machine.check(&second, &operator.store())?;
    }

    ready.sort();
    let root = second.root.size / 1_000_000;
    table::header(&[
        &format!("{count} machines at {mbit} Mbit/s, a root of {root} MB"),
        "seconds since the change",
    ]);
    let step = |name: &str, at: Duration| table::row(name, &[format!("{:.1}", (at - saved).as_secs_f64())]);
    step("`image build` has ended", built);
    step("`rollout start` has ended", started);
    step("the first machine is ready", *ready.first().context("no machines")?);
    step("the last machine is ready", *ready.last().context("no machines")?);

    let each: Vec<f64> = received_after.iter().zip(&received_before).map(|(new, old)| new - old).collect();
    table::header(&["on the links, until then", "kB"]);
    table::row("sent by the operator's computer", &[(sent / 1000).to_string()]);
    table::row("received by a machine", &[table::figure(&each, 0)]);
    Ok(())
}

/// Returns the kilobytes that each machine has received so far, with all headers and messages.
fn received(machines: &[Machine]) -> anyhow::Result<Vec<f64>> {
    machines.iter().map(|machine| Ok(machine.host.port().counters()?.to_node.bytes as f64 / 1000.0)).collect()
}

impl Operator {
    /// Makes a fabric with the first version, and starts its node.
    fn start(host: Host, directory: &Path) -> anyhow::Result<Self> {
        let program = std::env::var_os("BOOTFABRIC_PROGRAM");
        let program = fs::canonicalize(program.unwrap_or_else(|| env!("CARGO_BIN_EXE_bootfabric").into()))?;
        let operator = Self { host, assets: Assets::find(&program)?, directory: directory.to_owned() };
        let tree = directory.join("tree");
        fs::create_dir(&tree)?;
        succeed(
            Command::new("tar").arg("-xpf").arg(operator.assets.root(RootKind::Debian)?).arg("-C").arg(tree),
        )?;
        operator.run(&["init", "--subnet", "10.77.0.0/22", "--pool", "10.77.2.1-10.77.3.250"])?;
        operator.build("1")?;
        let node = spawn_up(&operator.host, &program, &operator.home(), &directory.join("state"), &[])?;
        operator.host.events().wait_for_name("node-started", DEADLINE).with_context(|| node.describe())?;
        Ok(operator)
    }

    fn build(&self, version: &str) -> anyhow::Result<()> {
        let mut build = self.command(&["image", "build", "tree", "--name", "debian", "--version", version]);
        if std::env::var_os("FAST").is_some() {
            build.arg("--fast");
        }
        succeed(build.arg("--kernel").arg(self.assets.kernel()?))?;
        Ok(())
    }

    fn release(&self, version: &str) -> anyhow::Result<(ObjectId, Release)> {
        let home = Home::at(Some(&self.home()))?;
        let store = Store::open_reader(&self.store(), StoreOptions::default())?;
        let all = versions::list(&Fabric::of(store, home.trust_root()?)?)?;
        let found =
            all.into_iter().find(|candidate| candidate.version == version).context("no such version")?;
        Ok((found.id, found.release.context("no release")?))
    }

    /// Returns how many machines `status` shows as running. A rollout leaves out the others.
    fn running(&self) -> anyhow::Result<usize> {
        let status: Value = serde_json::from_str(&self.run(&["status", "--json"])?)?;
        let machines = status["machines"].as_array().context("no machines")?;
        let runs = |machine: &&Value| {
            machine["version"] == "1" && machine["stage"] == "running" && machine["online"] == true
        };
        Ok(machines.iter().filter(runs).count())
    }

    fn run(&self, arguments: &[&str]) -> anyhow::Result<String> {
        succeed(&mut self.command(arguments))
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.host.command(self.assets.program());
        command.env("BOOTFABRIC_DIR", self.home()).env("BOOTFABRIC_STATE", self.directory.join("state"));
        command.current_dir(&self.directory).args(arguments);
        command
    }

    fn home(&self) -> PathBuf {
        self.directory.join("home")
    }

    fn store(&self) -> PathBuf {
        self.home().join("store")
    }
}

impl Machine {
    /// Starts the agent of a machine that boots `release` from the operator's node.
    fn boot(
        host: Host,
        address: Ipv4Addr,
        operator: &Operator,
        release: ObjectId,
        memory: &TempDir,
    ) -> anyhow::Result<Self> {
        let state = memory.path().join(host.name());
        fs::create_dir(&state)?;
        let trust_root = Home::at(Some(&operator.home()))?.trust_root()?;
        let config = NodeConfig {
            address: Some(format!("{address}/22").parse()?),
            first_peers: vec![OPERATOR],
            release: Some(release),
            http_port: Some(80),
            swarm_port: Some(7744),
            store: state.join("store"),
            state,
            events: Some(host.events_path().into()),
            private: true,
            ..NodeConfig::booted(host.name(), host.interface(), host.mac().to_string(), trust_root)
        };
        carry_voucher(&operator.home(), &config.state, &config.mac)?;
        let file = config.state.join("stage.json");
        config.write(&file)?;
        let mut command = host.command("unshare");
        command.args(["--mount", "--uts", "sh", "-ec", BOOTED, "sh"]).arg(operator.assets.program());
        let agent = host.spawn("agent", command.args(["agent", "--first-stage"]).arg(file))?;
        Ok(Self { host, agent, store: config.store })
    }

    /// Returns the time at which it has reported that it is ready.
    fn wait_until_staged(&self) -> anyhow::Result<Duration> {
        let is_staged = |event: &Event| event.is("rollout-step") && event.text("state") == Some("staged");
        let staged = self.host.events().wait_for("the step `staged`", DEADLINE, is_staged);
        Ok(staged.with_context(|| self.agent.describe())?.at)
    }

    /// Whether its store has all that a boot of `release` needs.
    fn has(&self, release: &Release) -> bool {
        files_of(release, &self.store).iter().all(|file| file.exists())
    }

    /// Checks that it has the same files of `release` as the store `original`, and that the root has the change.
    fn check(&self, release: &Release, original: &Path) -> anyhow::Result<()> {
        let own = files_of(release, &self.store);
        for (file, original) in own.iter().zip(files_of(release, original)) {
            succeed(Command::new("cmp").arg(file).arg(original))?;
        }
        let [.., root] = own;
        let text = succeed(Command::new("unsquashfs").arg("-cat").arg(root).arg(CHANGED))?;
        ensure!(text == TEXT, "{} has {text:?} in {CHANGED}", self.host.name());
        Ok(())
    }
}

/// Returns the paths that the kernel, the first stage and the root have in a store once they are complete.
fn files_of(release: &Release, store: &Path) -> [PathBuf; 3] {
    [&release.kernel, &release.first_stage, &release.root].map(|part| {
        let [_partial, complete] = Store::blob_files(store, &part.blob);
        complete
    })
}
