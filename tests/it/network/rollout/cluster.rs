//! A cluster whose rollouts record their commands, and whose machines a test can hang, reset and restart.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use netlab::{Process, Subscription};
use serde_json::Value;

use super::{Cluster, Machine};
use testkit::link::Link;
use testkit::operator::{Operator, each};
use testkit::this_program;
use testkit::{TIMEOUT, eventually};

/// Commands that write to the file `log`. While the file `busy` exists, the drain waits. While `sick` exists, the health
/// check fails.
const HOOKS: [(&str, &str); 3] = [
    ("--drain", r#"echo "drain $BOOTFABRIC_NODE" >>DIR/log; while [ -e DIR/busy ]; do sleep 0.1; done"#),
    ("--resume", r#"echo "resume $BOOTFABRIC_NODE" >>DIR/log"#),
    ("--health", "! test -e DIR/sick"),
];

pub(super) struct Trial {
    pub(super) cluster: Cluster,
    pub(super) operator: Operator,
    events: Subscription,
    /// The release that machines run at first.
    pub(super) first: String,
}

impl Trial {
    pub(super) fn new(name: &'static str, count: u8) -> anyhow::Result<Option<Self>> {
        Self::with_program(name, count, this_program().as_ref())
    }

    pub(super) fn with_program(
        name: &'static str,
        count: u8,
        program: &Path,
    ) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(name)? else { return Ok(None) };
        // The last release knows no vouchers.
        let is_private = program != Path::new(this_program());
        Ok(Some(Self::of(Cluster::start(link, count, Vec::new(), is_private, program)?)))
    }

    pub(super) fn of(cluster: Cluster) -> Self {
        let events = cluster.link.lab.timeline().subscribe_from(0);
        let first = cluster.machines[0].release.clone();
        Self { operator: cluster.operator.clone(), cluster, events, first }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.operator.path(name)
    }

    /// Creates or removes a file that the commands look for.
    pub(super) fn set(&self, name: &str, exists: bool) -> std::io::Result<()> {
        if exists { fs::write(self.path(name), "") } else { fs::remove_file(self.path(name)) }
    }

    /// Returns the lines that the commands have written.
    pub(super) fn log(&self) -> Vec<String> {
        fs::read_to_string(self.path("log")).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    /// Waits until the commands have written exactly these lines.
    pub(super) fn logs(&self, lines: &[&str]) -> anyhow::Result<()> {
        let written = eventually("the commands to run", TIMEOUT, || (self.log() == lines).then_some(()));
        written.with_context(|| format!("{:?} instead of {lines:?}", self.log()))
    }

    /// Returns the words that start a rollout. `options` replace the defaults, and `DIR` in them is the lab's directory.
    pub(super) fn words(&self, version: &str, options: &[(&str, &str)]) -> String {
        let is_replaced = |name: &&str| options.iter().any(|(other, _)| other == name);
        let defaults =
            HOOKS.into_iter().chain([("--restart", "external")]).filter(|(name, _)| !is_replaced(name));
        let directory = self.cluster.link.lab.directory().to_string_lossy();
        let options = defaults.chain(options.iter().copied());
        let options = options.map(|(name, value)| format!("{name}={}", value.replace("DIR", &directory)));
        let options: Vec<String> = options.collect();
        format!(
            "rollout start {version} --yes {}",
            shlex::try_join(options.iter().map(String::as_str)).unwrap()
        )
    }

    pub(super) fn start(&self, version: &str, options: &[(&str, &str)]) -> anyhow::Result<String> {
        self.operator.printed(&self.words(version, options))
    }

    /// Returns somebody who types commands on a machine.
    pub(super) fn on(&self, name: &str) -> Operator {
        self.operator.on_machine(&self.machine(name).host)
    }

    /// Waits for the next time that a machine reports this state, and returns its reason.
    pub(super) fn reaches(&mut self, name: &str, state: &str) -> anyhow::Result<String> {
        loop {
            let event = self.events.next_within(TIMEOUT);
            let event = event.with_context(|| format!("{name} is not {state}: {:?}", self.status()))?;
            if event.is("rollout-step") && event.node == name && event.text("state") == Some(state) {
                return Ok(event.text("why").unwrap_or_default().to_owned());
            }
        }
    }

    /// Returns the exit status and the text of `rollout status`.
    pub(super) fn status(&self) -> (Option<i32>, String) {
        let output = self.operator.run("rollout status");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Waits until `rollout status` has this exit status and contains `text`.
    pub(super) fn shows(&self, code: i32, text: &str) -> anyhow::Result<()> {
        self.operator.wait_for_output("rollout status", code, &[text]).map(drop)
    }

    /// Returns what `status --json` says about a machine.
    pub(super) fn state_of(&self, name: &str) -> anyhow::Result<Value> {
        let status = self.operator.done_json("status")?;
        each(&status["machines"]).find(|machine| machine["name"] == name).cloned().context("no such machine")
    }

    pub(super) fn machine(&self, name: &str) -> &Machine {
        self.cluster.machines.iter().find(|machine| machine.host.name() == name).unwrap()
    }

    /// Returns the release that the operator's node gives to a machine now.
    pub(super) fn offered(&self, name: &str) -> anyhow::Result<String> {
        self.cluster.booted_by(self.cluster.origin.address, &self.machine(name).host)
    }

    /// Lets a machine hang: its node ends without a word, and the operator's node notices.
    pub(super) fn hang(&self, name: &str) -> anyhow::Result<()> {
        self.machine(name).agent.kill()?;
        let socket = self.path(&format!("{name}.state/control.sock"));
        let is_gone = || {
            UnixStream::connect(&socket).is_err()
                && self.state_of(name).is_ok_and(|machine| machine["online"] == false)
        };
        eventually("the node to be gone", TIMEOUT, || is_gone().then_some(()))
    }

    /// Boots a machine that hangs from the operator's node.
    pub(super) fn reset(&mut self, name: &str) -> anyhow::Result<()> {
        let release = self.offered(name)?;
        let machine = self.machine(name);
        // A real machine forgets what it has mounted. The files may not exist.
        for record in ["configuring", "lasting"] {
            let _ = fs::remove_file(self.path(&format!("{name}.state/{record}")));
        }
        let agent =
            self.cluster.boot(&machine.host, machine.address, &release, vec![self.cluster.origin.address])?;
        let machine = self.cluster.machines.iter_mut().find(|machine| machine.host.name() == name).unwrap();
        machine.agent = agent;
        machine.release = release;
        Ok(())
    }

    /// Waits until a machine asks for its reboot, and boots it into the version that it is then given.
    pub(super) fn reboot(&mut self, name: &str) -> anyhow::Result<()> {
        self.reaches(name, "restarting")?;
        let knows = || self.cluster.knows_as_restarting(&self.machine(name).host, name).then_some(());
        eventually("the step to be signed", TIMEOUT, knows)?;
        let is_other = || self.offered(name).ok().filter(|release| *release != self.machine(name).release);
        eventually("another version to be offered", TIMEOUT, is_other)?;
        self.hang(name)?;
        self.reset(name)
    }

    /// Returns a command that sees a machine's files.
    pub(super) fn inside(&self, name: &str) -> Command {
        let machine = self.machine(name);
        let mut command = machine.host.command("nsenter");
        command.args(["--mount", "--uts", "--target", &machine.agent.pid().to_string()]);
        command.args(["setpriv", "--bounding-set=-sys_boot,-sys_module,-sys_time"]);
        command
    }

    /// Runs a shell command that sees a machine's files.
    pub(super) fn shell(&self, name: &str, script: &str) -> anyhow::Result<()> {
        let output = self.inside(name).args(["sh", "-ec", script]).current_dir("/").output()?;
        ensure!(output.status.success(), "{script}: {output:?}");
        Ok(())
    }

    /// Lets a new process of this program take over a machine's node.
    pub(super) fn restart_node(&mut self, name: &str) -> anyhow::Result<()> {
        let mut command = self.inside(name);
        command.args([this_program(), "agent", "--take-over"]).arg(self.path(&format!("{name}.state")));
        let machine = self.cluster.machines.iter_mut().find(|machine| machine.host.name() == name).unwrap();
        let successor: Process = machine.host.spawn("successor", &mut command)?;
        machine.agent.wait(TIMEOUT).with_context(|| successor.describe())?;
        machine.agent = successor;
        Ok(())
    }
}
