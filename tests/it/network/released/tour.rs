//! Uses a program as an operator does, and notes its exit codes, JSON fields, routes and metrics.
//!
//! The tour leaves a fabric with images, a configuration, members and an open rollout. It skips the commands that a
//! release lacks. Add steps, but change none: the list of the last release quotes them.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, ensure};
use netlab::Host;
use serde_json::Value;

use super::data;
use super::interface::Lines;
use testkit::link::{CLIENTS, Farm, Link, Node, PXE_CLIENT};
use testkit::operator::{ORIGIN, Operator, PARTS, each, get, release_for};
use testkit::parts;

/// The id of a member that never runs.
pub(super) const MEMBER: &str = "abababababababababababababababababababababababababababababababab";

/// A tour, with the lab that holds its files.
pub(super) struct Tour {
    pub(super) operator: Operator,
    pub(super) seen: Lines,
    link: Link,
}

/// Takes the tour with a new fabric. Returns `None` where tests that need a lab are skipped.
pub(super) fn run(program: &Path, private: bool) -> anyhow::Result<Option<Tour>> {
    let Some(link) = Link::new("tour")? else { return Ok(None) };
    let operator = Operator::new(program, link.lab.directory().join("operator"))?;
    let mut tour = Tour { operator, seen: Lines::new(), link };
    tour.images(private)?;
    tour.configuration()?;
    let origin = tour.operator.up(&tour.link, "origin", 1)?;
    let client = tour.link.host("client", CLIENTS)?;
    let release = release_for(&client, ORIGIN)?;
    let machine = tour.machine(&release, private)?;
    if private {
        tour.members()?;
    } else {
        tour.services(&client, &release)?;
        tour.transfer(&client)?;
        tour.look("lab sim --nodes 4 --size 1 --json");
        tour.prerequisites()?;
    }
    for node in machine.into_iter().chain([origin]) {
        node.process.kill()?;
        node.process.wait(testkit::TIMEOUT)?;
    }
    Ok(Some(tour))
}

impl Tour {
    fn images(&mut self, private: bool) -> anyhow::Result<()> {
        self.operator.make_parts()?;
        self.step(if private { "init --name old --private --json" } else { "init --name old --json" })?;
        for (name, version) in [("spare", 1), ("test", 1), ("test", 2)] {
            fs::write(self.operator.path("root/version"), format!("{name} {version}"))?;
            self.step(&format!("image build --name {name} --version {version} {PARTS} --json"))?;
            if name == "spare" {
                self.step("image set spare --cmdline quiet --json")?;
                self.look("image rm spare --force --json");
                self.look("image rm spare --json");
            }
        }
        self.step("image ls --json")?;
        self.step("image show test --json")?;
        if self.operator.run("image show 'test#1'").status.success() {
            self.step("image show 'test#1' --json")?;
        }
        self.look("image release test@1 --json");
        self.look("image diff test@1 test@2 --json");
        self.step("store pin test --name kept --reason 'known good' --json")?;
        self.step("store pin test --name brief --json")?;
        self.step("store unpin brief --json")?;
        for command in ["limit 1GB", "ls", "verify", "gc --dry-run"] {
            self.step(&format!("store {command} --json"))?;
        }
        for wrong in ["init", "image show missing", "image ls --wrong", "status", "store unpin missing"] {
            self.note_exit(wrong);
        }
        Ok(())
    }

    /// Leaves the files of the active configuration in `written`.
    fn configuration(&mut self) -> anyhow::Result<()> {
        let copy = |from: &str, to: &str| {
            parts::run(Command::new("cp").arg("-r").arg(data(from)).arg(self.operator.path(to)));
        };
        fs::create_dir(self.operator.path("written"))?;
        copy("inputs/machines.toml", "written");
        let has_config = self.operator.help("config").is_some();
        if has_config {
            copy("inputs/cluster/.", "written");
        }
        fs::write(self.operator.path("wrong.toml"), "wrong = 1\n")?;
        for command in ["check", "set"] {
            self.step(&format!("machines {command} written/machines.toml --json"))?;
            self.look(&format!("machines {command} wrong.toml"));
        }
        self.step("machines show --json")?;
        for command in [
            "set written/machines.toml --yes",
            "check written",
            "diff written",
            "set written --yes",
            "show",
            "show n1 --why",
            "render n1",
            "log",
            "get exported",
        ] {
            self.step(&format!("config {command} --json"))?;
        }
        self.look("config check wrong.toml --json");
        self.look("config set written/machines.toml");
        Ok(())
    }

    /// Starts a machine, and a rollout that waits for its reboot. The first release has no such machines.
    fn machine(&mut self, release: &str, private: bool) -> anyhow::Result<Option<Node>> {
        if self.operator.help("rollout").is_none() {
            return Ok(None);
        }
        let host = self.link.host("m1", "10.77.0.2/22")?;
        let machine = self.operator.boot(&self.operator.program, &host, 2, release, private)?;
        if private {
            self.operator.wait("member ls", |all| each(&all["waiting"]).any(|one| one["name"] == "m1"))?;
            self.step("member ls --json")?;
            self.step("member admit m1 --json")?;
        }
        let is_ready = |one: &Value| {
            one["version"] == "1"
                && one["stage"] == "running"
                && one["online"] == true
                && one["configured"] != 0
        };
        self.operator.wait("status", |status| each(&status["machines"]).any(is_ready))?;
        self.step("config status --json")?;
        self.step("inventory --json")?;
        self.step("rollout start test@2 --yes --restart external --health true --json")?;
        let is_restarting = |all: &Value| each(&all[0]["machines"]).any(|one| one["state"] == "restarting");
        self.operator.wait("rollout status", is_restarting)?;
        self.look("rollout status --json");
        self.step("rollout hold --json")?;
        self.look("rollout status");
        self.step("rollout resume --json")?;
        self.step("rollout log --json")?;
        Ok(Some(machine))
    }

    fn members(&mut self) -> anyhow::Result<()> {
        self.step(&format!("member admit {MEMBER} --name kept --json"))?;
        self.step(&format!("member admit {} --name revoked --json", MEMBER.replace('b', "c")))?;
        self.step("member revoke revoked --json")?;
        self.step("member ls --json")?;
        self.step("status --json")
    }

    fn services(&mut self, client: &Host, release: &str) -> anyhow::Result<()> {
        let farm = Farm::new(client)?;
        self.operator.wait("status", |status| {
            let is_offered = each(&status["boots"]).any(|boot| boot["address"].is_string());
            // The machine's node answers about half of the clients.
            (1..=32).all(|n| farm.send(n, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT).is_ok()) && is_offered
        })?;
        self.step("status --json")?;
        let status = self.operator.json("status")?;
        let blob = status["blobs"][0]["blob"].as_str().context("no blob")?;
        for route in [
            "/boot.ipxe",
            "/boot/RELEASE/kernel",
            "/boot/RELEASE/first-stage",
            "/blob/BLOB",
            "/undionly.kpxe",
            "/snponly.efi",
            "/report/mount/",
            "/status",
            "/targets.json",
            "/metrics",
        ] {
            let (code, body) = get(client, ORIGIN, &route.replace("RELEASE", release).replace("BLOB", blob))?;
            if code != "200" {
                continue;
            }
            self.seen.insert(format!("route {route}"));
            if route == "/metrics" {
                self.note_metrics(&String::from_utf8(body)?);
            } else if let Ok(json) = serde_json::from_slice(&body) {
                self.note_fields(&format!("json {route} "), &json);
            }
        }
        Ok(())
    }

    /// Notes the first event of `seed` and the last of `fetch`: the others depend on time.
    fn transfer(&mut self, host: &Host) -> anyhow::Result<()> {
        let command = |name| {
            let mut command = host.command(&self.operator.program);
            command.current_dir(&self.operator.directory).args([name, "--json"]);
            command
        };
        let mut seed = command("seed").arg("loader").stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let mut lines = BufReader::new(seed.stdout.take().context("no output")?).lines();
        let first =
            lines.next().and_then(|line| serde_json::from_str::<Value>(&line.ok()?).ok()).unwrap_or_default();
        let fetched =
            command("fetch").args([first["ticket"].as_str().unwrap_or_default(), "-o", "fetched"]).output();
        seed.kill()?;
        seed.wait()?;
        let fetched = fetched?;
        ensure!(fetched.status.success(), "{first}: {fetched:?}");
        let last: Value =
            serde_json::from_str(String::from_utf8(fetched.stdout)?.lines().last().unwrap_or(""))?;
        for (command, event) in [("seed", first), ("fetch", last)] {
            self.note_fields(&format!("json {command} {} ", event["event"]), &event);
        }
        Ok(())
    }

    /// Runs a command that must succeed if the program has it.
    fn step(&mut self, words: &str) -> anyhow::Result<()> {
        self.look(words).map_or(Ok(()), |failure| Err(anyhow::anyhow!("{words}: {failure}")))
    }

    /// Runs a command if the program has it. Returns its message if it fails.
    fn look(&mut self, words: &str) -> Option<String> {
        self.operator.help(words)?;
        self.note_exit(words)
    }

    /// Runs `lab check` with only the programs that every lab needs, so that it lists others as missing on any computer.
    fn prerequisites(&mut self) -> anyhow::Result<()> {
        let tools = tempfile::tempdir()?;
        let link = "ln -s $(command -v unshare sh mount ip tc tcpdump nft qemu-system-x86_64) .";
        parts::run(Command::new("bash").args(["-c", link]).current_dir(&tools));
        let words = "lab check --json";
        let mut command = Command::new(&self.operator.program);
        command.args(words.split(' ')).env("PATH", tools.path()).env("NETLAB_ACCEL", "tcg");
        self.note_output(words, &command.output()?);
        Ok(())
    }

    fn note_exit(&mut self, words: &str) -> Option<String> {
        let output = self.operator.run(words);
        self.note_output(words, &output)
    }

    fn note_output(&mut self, words: &str, output: &Output) -> Option<String> {
        let short = words.replace(PARTS, "PARTS").replace(MEMBER, "ID");
        self.seen.insert(format!("exit {} {short}", output.status.code().unwrap_or(-1)));
        if let Ok(json) = serde_json::from_slice(&output.stdout) {
            let command = words.split(' ').take(2).take_while(|word| !word.starts_with('-'));
            self.note_fields(&format!("json {} ", command.collect::<Vec<_>>().join(" ")), &json);
        }
        (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Notes the path and the type of each value in `json`.
    fn note_fields(&mut self, path: &str, json: &Value) {
        let kind = match json {
            Value::Object(fields) => {
                fields.iter().for_each(|(name, value)| self.note_fields(&format!("{path}.{name}"), value));
                return;
            }
            Value::Array(all) => {
                all.iter().for_each(|value| self.note_fields(&format!("{path}[]"), value));
                "list"
            }
            Value::Null => "any",
            Value::Bool(_) => "bool",
            Value::Number(_) => "number",
            Value::String(_) => "string",
        };
        self.seen.insert(format!("{path} {kind}"));
    }

    /// Notes the type of each metric, and each of its series.
    fn note_metrics(&mut self, text: &str) {
        let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        let series = text.lines().filter_map(|line| Some(line.rsplit_once(' ')?.0));
        let own = types.chain(series).filter(|line| line.starts_with("bootfabric_"));
        self.seen.extend(own.map(|line| format!("metric {line}")));
    }
}
