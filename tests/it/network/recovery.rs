//! A fabric survives the loss of its operator's directory, and the theft of an operator key.

mod backup;
mod copies;
mod directory;
mod members;
mod restore;
mod returning;
mod revocation;
mod service;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use bootfabric::node::config::NodeConfig;
use fabric::id::ObjectId;
use fabric::trust::{KeyDir, TrustRoot};
use netlab::{Host, Lab, Process, Switch};
use operator::publish::now;
use serde_json::Value;

use testkit::link::put_version;
use testkit::operator::is_only_error;
use testkit::parts::{done, refused};
use testkit::{TIMEOUT, eventually, this_program};

/// A computer with a directory. Its commands run on its host, if it has one.
struct Computer {
    host: Option<Host>,
    directory: PathBuf,
    program: PathBuf,
}

impl Computer {
    fn alone(parent: &Path, name: &str) -> Self {
        let directory = parent.join(name);
        std::fs::create_dir_all(&directory).unwrap();
        Self { host: None, directory, program: this_program().into() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The fabric's directory.
    fn home(&self) -> PathBuf {
        self.path("fabric")
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self
            .host
            .as_ref()
            .map_or_else(|| Command::new(&self.program), |host| host.command(&self.program));
        command.args(arguments).current_dir(&self.directory);
        command.env("BOOTFABRIC_DIR", self.home()).env("BOOTFABRIC_STATE", self.path("state"));
        command
    }

    fn output(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs a command that must succeed, and returns its standard output.
    fn run(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        done(&output);
        String::from_utf8(output.stdout).unwrap()
    }

    fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.run(&[arguments, &["--json"]].concat())).unwrap()
    }

    /// Checks that a command fails with an error that contains `words`.
    #[track_caller]
    fn refuses(&self, arguments: &[&str], words: &str) {
        let error = refused(&self.output(arguments));
        assert!(error.contains(words), "{arguments:?}: {error}");
    }

    /// Waits until the JSON output of a command satisfies `is`.
    #[track_caller]
    fn wait_for(&self, arguments: &[&str], is: impl Fn(&Value) -> bool) {
        let mut last = Value::Null;
        let waited = eventually("the output", TIMEOUT, || {
            last = serde_json::from_slice(&self.output(&[arguments, &["--json"]].concat()).stdout).ok()?;
            (!is_only_error(&last) && is(&last)).then_some(())
        });
        assert!(waited.is_ok(), "{arguments:?} in {}: {last:#}", self.directory.display());
    }

    /// Creates a fabric with the versions 1, which is released, and 2 of the image `test`.
    fn init(&self, private: bool) {
        self.run(if private { &["init", "--private"] } else { &["init"] });
        for version in ["1", "2"] {
            put_version(&self.home(), version).unwrap();
        }
    }

    fn trust_root(&self) -> TrustRoot {
        KeyDir::new(self.home().join("keys")).trust_root().unwrap()
    }

    fn release(&self, version: &str) -> ObjectId {
        let versions = self.json(&["image", "ls"]);
        let found = list(&versions).iter().find(|it| it["version"] == version).unwrap();
        found["id"].as_str().unwrap().parse().unwrap()
    }

    /// Signs a configuration that contains `word`.
    fn configure(&self, word: &str) {
        std::fs::write(self.path("cluster.toml"), format!("all.files.\"/etc/motd\".text = \"{word}\"\n"))
            .unwrap();
        self.run(&["config", "set", "--yes", "cluster.toml"]);
    }

    #[track_caller]
    fn wait_configured(&self, word: &str) {
        self.wait_for(&["config", "show"], |shown| shown.to_string().contains(word));
    }

    /// Gives `other` the key `name`, as the guide describes.
    fn add_operator(&self, other: &Computer, name: &str) {
        let typed = |printed: String, computer: &Computer| {
            let printed = printed.replace("NAME", name);
            computer.run(&printed.split_whitespace().skip(1).collect::<Vec<_>>())
        };
        typed(typed(other.run(&["key", "request"]), self), other);
    }

    fn host(&self) -> &Host {
        self.host.as_ref().unwrap()
    }

    /// Starts a node with a new key, as after a reboot.
    fn up(&self, peer: &str) -> Process {
        // The time in seconds orders the memberships, and no computer reboots faster than that.
        let stopped = now();
        eventually("the next second", TIMEOUT, || (now() > stopped).then_some(())).unwrap();
        let _ = std::fs::remove_dir_all(self.path("state"));
        let host = self.host();
        let mut up =
            self.command(&["up", "--interface", host.interface(), "--name", host.name(), "--dhcp", "off"]);
        let process = host.spawn("up", up.args(["--peer", peer])).unwrap();
        self.wait_for(&["status"], |_| true);
        process
    }

    #[track_caller]
    fn wait_peers(&self, count: usize) {
        self.wait_for(&["status"], |status| list(&status["peers"]).len() == count);
    }

    /// As [`Self::wait_peers`], before a split: a node that was never connected stays listed until its entry expires.
    #[track_caller]
    fn wait_connected(&self, count: usize) {
        let connected =
            |status: &Value| list(&status["peers"]).iter().filter(|peer| peer["connected"] == true).count();
        self.wait_for(&["status"], |status| connected(status) == count);
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn copy(from: &Path, to: &Path) {
    testkit::parts::run(Command::new("cp").arg("-a").arg(from).arg(to));
}

fn stop(process: &Process) {
    process.terminate().unwrap();
    process.wait(TIMEOUT).unwrap();
}

/// A switch, and a fabric on the computer `10.77.0.1`.
struct Site {
    lab: Lab,
    switch: Switch,
    private: bool,
}

/// A machine that runs the node of the first stage.
struct Machine {
    computer: Computer,
    agent: Process,
}

impl Site {
    fn new(name: &str, private: bool) -> Option<(Self, Computer)> {
        if !netlab::ready_or_skip().unwrap() {
            return None;
        }
        let lab = Lab::new(name).unwrap();
        let site = Self { switch: lab.switch("sw0").unwrap(), lab, private };
        let ann = site.computer("ann", 1);
        ann.init(private);
        Some((site, ann))
    }

    /// Adds a computer with the address `10.77.0.NUMBER`.
    fn computer(&self, name: &str, number: u8) -> Computer {
        let host =
            self.lab.host_at(name, format!("10.77.0.{number}/22").parse().unwrap(), &self.switch).unwrap();
        Computer { host: Some(host), ..Computer::alone(self.lab.directory(), name) }
    }

    /// Starts a machine whose boot script names `release` and the node `10.77.0.PEER`. The `operator` admits it.
    fn power_on(&self, number: u8, peer: u8, release: ObjectId, operator: &Computer) -> Machine {
        let name = format!("n{number}");
        let computer = self.computer(&name, number);
        let host = computer.host();
        let stage = NodeConfig {
            address: Some(format!("10.77.0.{number}/22").parse().unwrap()),
            first_peers: vec![Ipv4Addr::new(10, 77, 0, peer)],
            release: Some(release),
            store: computer.path("store"),
            state: computer.path("state"),
            private: self.private,
            configures: false,
            ..NodeConfig::booted(&name, host.interface(), host.mac().to_string(), operator.trust_root())
        };
        stage.write(&computer.path("stage.json")).unwrap();
        let agent =
            host.spawn("agent", &mut computer.command(&["agent", "--first-stage", "stage.json"])).unwrap();
        if self.private {
            operator
                .wait_for(&["member", "ls"], |it| list(&it["waiting"]).iter().any(|it| it["name"] == *name));
            let admitted = operator.json(&["member", "admit", &name]);
            assert_ne!(admitted[0]["reach"]["confirmed"], 0, "even the first admission reaches a machine");
        }
        Machine { computer, agent }
    }

    /// Boots a machine into version 1, from the node of the `operator` at `10.77.0.PEER`.
    fn boot(&self, number: u8, peer: u8, operator: &Computer) -> Machine {
        let machine = self.power_on(number, peer, operator.release("1"), operator);
        for event in [r#""event":"blob-complete","role":"root""#, r#""event":"node-started""#] {
            machine.agent.wait_for_log(event, TIMEOUT).unwrap();
        }
        machine
    }
}
