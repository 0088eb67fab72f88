//! `docs/07-security/03-keys.md`: two operators and a CI job never undo each other.

mod conflicts;
mod cut_off;
mod harms;
mod isolation;
mod keys;
mod pipeline;
mod proposals;
mod reboot;
mod remote;
mod replacement;
mod scripts;
mod secrecy;
mod simulation;
mod through_ssh;
mod undo;
mod waves;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use netlab::Host;
use serde_json::Value;

use testkit::link::{Link, Node};
use testkit::operator::{ORIGIN, Operator, PARTS, each, release_for};
use testkit::parts::run;
use testkit::{TIMEOUT, eventually, this_program};

/// Starts a rollout in which a machine that takes its turn waits for a reboot.
const START: &str = "rollout start --yes --restart external --health true";

/// The first operator with a running node, and the machines `m1`, `m2` and so on, which run `node@1`.
struct Team {
    ann: Operator,
    origin: Node,
    machines: Vec<Node>,
    link: Link,
}

impl Team {
    /// Starts one machine for each of the `programs`.
    fn new(name: &'static str, programs: &[&Path]) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(name)? else { return Ok(None) };
        let ann = alone(&link.lab.directory().join("ann"), "")?;
        let mut hosts = Vec::new();
        for number in 1..=programs.len() {
            hosts.push(link.host(&format!("m{number}"), &format!("10.77.0.{}/22", 10 + number))?);
        }
        let listed = hosts.iter().map(|host| format!("node.{}.mac = '{}'\n", host.name(), host.mac()));
        fs::write(ann.path("machines.toml"), listed.collect::<String>())?;
        ann.done("config set machines.toml --yes")?;
        let origin = ann.up(&link, "ann", 1)?;
        let mut machines = Vec::new();
        for ((host, program), number) in hosts.iter().zip(programs).zip(11..) {
            machines.push(ann.boot(program, host, number, &release_for(host, ORIGIN)?, false)?);
        }
        let runs = |machine: &&Value| {
            machine["version"] == "1" && machine["stage"] == "running" && machine["online"] == true
        };
        ann.wait("status", |status| each(&status["machines"]).filter(runs).count() == programs.len())?;
        Ok(Some(Self { ann, origin, machines, link }))
    }

    fn with_machines(name: &'static str, count: usize) -> anyhow::Result<Option<Self>> {
        Self::new(name, &vec![Path::new(this_program()); count])
    }

    /// Starts the node of `bob`, and waits until it sees all machines.
    fn join(&self, bob: &Operator) -> anyhow::Result<Node> {
        let node = bob.up(&self.link, "bob", 2)?;
        let is_online = |machine: &&Value| machine["version"] == "1" && machine["online"] == true;
        bob.wait("status", |status| {
            each(&status["machines"]).filter(is_online).count() == self.machines.len()
        })?;
        Ok(node)
    }

    /// Waits until the JSON of a command on a machine is as `wanted`.
    fn wait_on(&self, machine: &Node, words: &str, wanted: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        self.ann.on_machine(&machine.host).wait(words, wanted).with_context(|| machine.host.name().to_owned())
    }

    /// Waits until every node gives `host` the `release`.
    fn wait_until_all_give(&self, host: &Host, release: &str) -> anyhow::Result<()> {
        for node in self.machines.iter().chain([&self.origin]) {
            let gives = || release_for(host, node.address).ok().filter(|given| given == release);
            eventually(&format!("{} gives {release}", node.host.name()), TIMEOUT, gives)?;
        }
        Ok(())
    }
}

/// Returns an operator with a new fabric that has `node@1`. `options` are those of `init`.
fn alone(directory: &Path, options: &str) -> anyhow::Result<Operator> {
    let operator = Operator::new(this_program(), directory.to_owned())?;
    operator.make_parts()?;
    operator.done(&format!("init {options}"))?;
    build(&operator)?;
    Ok(operator)
}

/// Returns an operator with a copy of the directory of `from`.
fn copy(from: &Operator, name: &str) -> anyhow::Result<Operator> {
    let copy = Operator::new(this_program(), from.directory.with_file_name(name))?;
    copy.make_parts()?;
    run(Command::new("cp").arg("-a").arg(from.path("home")).arg(&copy.directory));
    Ok(copy)
}

/// Returns an operator with a key of their own, who knows what `from` knows now.
fn colleague(from: &Operator, name: &str) -> anyhow::Result<Operator> {
    let colleague = copy(from, name)?;
    colleague.done(&format!("key replace {name}"))?;
    Ok(colleague)
}

/// Builds the next version of `node`, which differs from all other builds. Returns the id of its release.
fn build(operator: &Operator) -> anyhow::Result<String> {
    let ids = || {
        anyhow::Ok(each(&operator.json("image ls")?).map(|version| text(&version["id"])).collect::<Vec<_>>())
    };
    let before = ids()?;
    fs::write(operator.path("root/built"), format!("{:?}", std::time::SystemTime::now()))?;
    operator.done(&format!("image build --name node --fast {PARTS}"))?;
    ids()?.into_iter().find(|id| !before.contains(id)).context("there is no new version")
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Runs a command with `--json` that must fail with this `kind`, and returns its message.
fn refused(operator: &Operator, words: &str, kind: &str) -> anyhow::Result<String> {
    let output = operator.run(&format!("{words} --json"));
    let json: Value =
        serde_json::from_slice(&output.stdout).with_context(|| format!("{words}: {output:?}"))?;
    ensure!(!output.status.success() && json["error"]["kind"] == kind, "{words}: {json}");
    Ok(text(&json["error"]["message"]))
}

/// Waits until `operator` knows of exactly one conflict, and returns it.
fn the_conflict(operator: &Operator) -> anyhow::Result<Value> {
    Ok(operator.wait("conflict ls", |all| each(all).count() == 1)?[0].take())
}

/// Returns the id of the change that the key `name` has in a conflict.
fn change_by(conflict: &Value, name: &str) -> anyhow::Result<String> {
    let sides = [&conflict["in_force"], &conflict["lost"]];
    let side = sides.into_iter().find(|side| side["operator"] == name);
    side.map(|side| text(&side["id"])).with_context(|| format!("{name} has no change in {conflict}"))
}
