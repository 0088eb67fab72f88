//! Nodes of the last release and of this program share one fabric. `vm::released` boots real machines with both.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::{data, last_release};
use testkit::link::{Link, Node};
use testkit::operator::{ORIGIN, Operator, PARTS, each, release_for};
use testkit::parts::run;
use testkit::this_program;

/// An operator's node, and the machines `old` and `new` with the two programs.
struct MixedVersions {
    operator: Operator,
    origin: Node,
    machines: Vec<Node>,
    _link: Link,
}

impl MixedVersions {
    /// `first` creates the fabric and runs the operator's node.
    fn start(first: &Path, old: &Path, private: bool) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new("mixed")? else { return Ok(None) };
        let operator = Operator::new(first, link.lab.directory().join("operator"))?;
        operator.make_parts()?;
        operator.done(if private { "init --private" } else { "init" })?;
        for version in 1..=2 {
            operator.done(&format!("image build --name test --version {version} {PARTS}"))?;
        }
        let origin = operator.up(&link, "origin", 1)?;
        let mut machines = Vec::new();
        for (number, name, program) in [(2, "old", old), (3, "new", Path::new(this_program()))] {
            let host = link.host(name, &format!("10.77.0.{number}/22"))?;
            machines.push(operator.boot(program, &host, number, &release_for(&host, ORIGIN)?, private)?);
            if private {
                operator.wait("member ls", |all| each(&all["waiting"]).any(|one| one["name"] == name))?;
                operator.done(&format!("member admit {name}"))?;
            }
        }
        let runs = |one: &&Value| one["version"] == "1" && one["stage"] == "running" && one["online"] == true;
        operator.wait("status", |status| each(&status["machines"]).filter(runs).count() == 2)?;
        Ok(Some(Self { operator, origin, machines, _link: link }))
    }

    /// Sets a configuration with `program`, waits until both machines apply it, and returns the messages.
    fn configure(&self, program: &Path, word: &str, more: &str) -> anyhow::Result<String> {
        fs::write(self.operator.path("next.toml"), format!("all.files.'/etc/motd'.text = '{word}'\n{more}"))?;
        let messages = self.operator.using(program).done("config set next.toml --yes")?;
        for machine in &self.machines {
            self.operator.wait_for_file(machine, "motd", Some(word))?;
        }
        Ok(messages)
    }

    /// Starts a rollout with `program`. Its machines wait for somebody else to reboot them.
    fn start_rollout(&self, program: &Path) -> anyhow::Result<()> {
        let start = "rollout start test@2 --yes --restart external --health true --wave 2 --max-down 2";
        self.operator.using(program).done(start)?;
        Ok(())
    }

    /// Waits until `program` shows that both machines have the new version, and that one waits for its reboot.
    fn wait_for_first_restart(&self, program: &Path) -> anyhow::Result<()> {
        self.operator.using(program).wait("rollout status", |all| {
            let states: Vec<_> = each(&all[0]["machines"]).map(|machine| &machine["state"]).collect();
            states.len() == 2
                && states.iter().any(|state| *state == "restarting")
                && states.iter().all(|state| *state == "restarting" || *state == "staged")
        })?;
        Ok(())
    }
}

#[test]
fn configurations_and_rollouts_pass_between_the_last_release_and_this_program() -> anyhow::Result<()> {
    let old = &*last_release()?;
    let new = Path::new(this_program());
    for (first, second, private) in [(old, old, false), (new, old, true)] {
        let Some(mixed) = MixedVersions::start(first, old, private)? else { return Ok(()) };
        if first == old {
            let why = mixed.configure(new, "early", "").unwrap_err().to_string();
            ensure!(why.contains("node upgrade"), "{why}");
        }
        for (program, word) in [(first, "first"), (second, "second")] {
            let messages = mixed.configure(program, word, "")?;
            ensure!(messages.contains("The change reached 2 machines."), "{messages}");
        }
        mixed.start_rollout(second)?;
        for program in [first, second] {
            mixed.wait_for_first_restart(program)?;
        }
    }
    Ok(())
}

/// Returns the text of 1,000 machines that are not running.
fn thousand_machines() -> String {
    let mut text =
        "[subnet.'10.78.0.0/16']\ndhcp = 'fabric'\npools = '10.78.9.1-10.78.9.9'\nrouters = '10.78.0.1'\n\
                    [group.far]\nhealth-timeout = 900\nbmc.user = 'admin'\n"
            .to_owned();
    for number in 0..1000 {
        let rack = number / 250 + 1;
        let slot = number % 250 + 1;
        text += &format!(
            "[node.n{number}]\nmac = '52:54:01:00:{rack:02x}:{slot:02x}'\naddress = '10.78.{rack}.{slot}'\ngroup = 'far'\n\
             rack = 'r{rack}'\nbmc.address = '10.79.{rack}.{slot}'\nvars.serial = 'S{number:020}'\n"
        );
    }
    text
}

#[test]
fn the_last_release_takes_a_thousand_machines_from_this_program() -> anyhow::Result<()> {
    let new = Path::new(this_program());
    let Some(mixed) = MixedVersions::start(new, &last_release()?, true)? else { return Ok(()) };
    mixed.configure(new, "first", &thousand_machines())?;
    mixed.configure(new, "second", &thousand_machines())?;
    let hosts = fs::read_to_string(mixed.operator.path("old.etc/hosts"))?;
    ensure!(hosts.contains("10.78.4.250\tn999"), "{hosts}");
    Ok(())
}

#[test]
fn among_new_nodes_a_machine_receives_only_what_has_changed() -> anyhow::Result<()> {
    let new = Path::new(this_program());
    let Some(mixed) = MixedVersions::start(new, new, false)? else { return Ok(()) };
    let machine = &mixed.machines[0];
    // A node that doubts its speed has the machine download a sample over HTTP, which is no part of a change.
    let counter = "table inet count { chain input { type filter hook input priority 0; \
                   tcp sport 80 accept; iifname != lo counter; }; }";
    run(machine.host.command("nft").arg(counter));
    let received = || {
        let table = run(machine.host.command("nft").args(["--json", "list", "table", "inet", "count"]));
        let table: Value = serde_json::from_slice(&table.stdout)?;
        let mut statements = each(&table["nftables"]).flat_map(|object| each(&object["rule"]["expr"]));
        let bytes = statements.find_map(|statement| statement["counter"]["bytes"].as_u64());
        anyhow::Ok(usize::try_from(bytes.context("no counter")?)?)
    };
    // Comments count towards the size of the files, and cost no time.
    let text = thousand_machines() + &(0..100_000).map(|line| format!("# {line}\n")).collect::<String>();
    mixed.configure(new, "first", &text)?;
    let before = received()?;
    ensure!(before > text.len(), "the counter has missed the first configuration: {before} bytes");
    mixed.configure(new, "second", &text)?;
    let bytes = received()? - before;
    ensure!(bytes < text.len() / 5, "the machine has received {bytes} bytes for one line of {}", text.len());
    Ok(())
}

#[test]
fn a_node_that_is_upgraded_from_the_last_release_shows_all_versions() -> anyhow::Result<()> {
    let old = &*last_release()?;
    let new = Path::new(this_program());
    let Some(mixed) = MixedVersions::start(old, old, false)? else { return Ok(()) };
    let operator = mixed.operator.using(new);
    let before = operator.json("status")?;

    let mut upgrade = mixed.origin.host.command(new);
    run(upgrade.args(["node", "upgrade", "--state"]).arg(operator.path("state")));
    ensure!(
        fs::read_link(format!("/proc/{}/exe", mixed.origin.process.pid()))? == new,
        "the old program runs"
    );
    let after = operator
        .wait("status", |status| each(&status["peers"]).count() == 2 && status["serves_boot"] == true)?;
    ensure!(after["node"] == before["node"], "the node's identity changed");
    let peer = |name: &str| each(&after["peers"]).find(|peer| peer["name"] == name).context("no such peer");
    ensure!(peer("old")?["version"] == before["version"], "{after}");
    for field in ["version", "commit", "edition"] {
        ensure!(peer("new")?[field] == after[field], "{field}: {after}");
    }
    mixed.configure(new, "later", "all.groups.hpc.gid = 2000\n")?;
    Ok(())
}

/// The released program judges what this one signs for it.
#[test]
fn the_last_release_accepts_a_configuration_of_this_program() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let new = Operator::new(this_program(), directory.path().to_owned())?;
    let old = new.using(last_release()?);
    old.done("init")?;
    fs::copy(data("inputs/later.toml"), new.path("later.toml"))?;
    new.done("config set later.toml --yes")?;
    old.done("config get exported")?;
    old.done("config check exported")?;
    let machines = new.json("inventory")?;
    ensure!(old.json("inventory")? == machines, "the old program sees other machines than {machines}");
    // An export with the old program loses nothing.
    ensure!(new.json("config set exported --yes")?["set"] == false, "the configuration has changed");
    Ok(())
}
