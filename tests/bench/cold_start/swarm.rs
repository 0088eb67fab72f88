//! The fabric: one origin, and on each machine the agent with the configuration that PID 1 would write.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::channel;
use std::time::Instant;
use testkit::first_stage::carry_voucher;

use lab::spawn_up;
use machine::lazy_root::{LazyFiles, LazyMode};
use model::event::{Event, Record};
use model::kernel_cmdline::Parsed;
use model::node_options::NodeConfig;
use netlab::Host;
use operator::home::Home;

use crate::field::{Machine, Run, SERVER, Setup, TIMEOUT, Testbed};
use crate::{boot_set, racks};

/// Gives an agent its own name, `/etc` and `/run`: after `enter` it configures the system that it sees.
const APART: [&str; 6] = [
    "--mount",
    "--uts",
    "sh",
    "-ec",
    "mount -t tmpfs tmpfs /etc; mount -t tmpfs tmpfs /run; exec \"$@\"",
    "sh",
];
/// The address of the machine that has booted before.
const EARLIER: &str = "10.77.0.9/22";

pub(crate) fn run(setup: &Setup) -> Run {
    let field = Testbed::new(setup);
    // An origin remembers leases and peers, so each run has its own.
    let home = field.scratch().join("home");
    Home::at(Some(&setup.home)).unwrap().copy_to(&home).unwrap();
    if setup.racks > 0 {
        let file = field.scratch().join("cluster.toml");
        std::fs::write(&file, racks::configuration(setup)).unwrap();
        let mut set = field.server.command(&setup.program);
        set.args(["config", "set", "--yes", "--fabric"])
            .arg(&home)
            .arg("--state")
            .arg(field.scratch().join("origin"));
        let output = set.arg(file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let origin =
        spawn_up(&field.server, &setup.program, &home, &field.scratch().join("origin"), &[]).unwrap();
    let serves = field.server.events().wait_for_name("node-started", TIMEOUT);
    serves.unwrap_or_else(|error| panic!("{error}: {}", origin.describe()));
    if setup.has_boot_set {
        let host = field.host_at("earlier", EARLIER);
        let release = Some(setup.release_id);
        let peers = vec![SERVER.parse().unwrap()];
        let config = NodeConfig {
            address: Some(EARLIER.parse().unwrap()),
            first_peers: peers,
            release,
            ..usual(setup, &field, &host)
        };
        boot_set::publish(setup, &LazyFiles::of(&config.state), || {
            start_agent(setup, &field, &host, &config)
        });
    }
    let agents = Mutex::new(Vec::new());
    let run = field.power_on("fabric", |machine, booted| {
        let line = Parsed::read(&booted.line).line;
        // The benchmark reads the events from the agent's output.
        let config = NodeConfig { events: None, ..usual(setup, &field, machine.host).with_line(&line) };
        std::fs::create_dir(config.state.join("carried")).unwrap();
        for (name, content) in booted.kept() {
            std::fs::write(config.state.join("carried").join(name), content).unwrap();
        }
        if setup.is_lazy {
            LazyFiles::of(&config.state).create(LazyMode::IfFaster).unwrap();
        }
        let mut agent = start_agent(setup, &field, machine.host, &config);
        let readable = wait_for_root(machine, &mut agent);
        agents.lock().unwrap().push(agent);
        readable
    });
    std::fs::copy(field.server.events_path(), field.logs().join("origin.events")).unwrap();
    // Ends the agents.
    drop(field);
    for mut agent in agents.into_inner().unwrap() {
        let _ = agent.wait();
    }
    run
}

/// Returns the part of an agent's configuration that does not come from the kernel command line.
fn usual(setup: &Setup, field: &Testbed<'_>, host: &Host) -> NodeConfig {
    let state = field.scratch().join(format!("{}.state", host.name()));
    std::fs::create_dir(&state).unwrap();
    let trust_root = Home::at(Some(&setup.home)).unwrap().trust_root().unwrap();
    NodeConfig {
        http_port: Some(80),
        swarm_port: Some(7744),
        store: state.join("store"),
        state,
        configures: false,
        private: true,
        ..NodeConfig::booted(host.name(), host.interface(), host.mac().to_string(), trust_root)
    }
}

fn start_agent(setup: &Setup, field: &Testbed<'_>, host: &Host, config: &NodeConfig) -> Child {
    carry_voucher(&setup.home, &config.state, &config.mac).unwrap();
    let path = config.state.join("stage.json");
    config.write(&path).unwrap();
    let log = File::create(field.logs().join(format!("{}.log", host.name()))).unwrap();
    let mut agent = host.command("unshare");
    agent.args(APART).arg(&setup.program);
    agent.args(["agent", "--first-stage"]).arg(path).stdin(Stdio::piped()).stdout(Stdio::piped());
    agent.stderr(log).spawn().unwrap()
}

/// Reads the events of an agent until its root is complete. Returns when that could be mounted, if it was earlier.
fn wait_for_root(machine: &Machine<'_>, agent: &mut Child) -> Option<Instant> {
    let (sender, lines) = channel();
    let output = BufReader::new(agent.stdout.take().unwrap());
    // The agent goes on serving afterwards, and its pipe must not fill up.
    std::thread::spawn(move || output.lines().map_while(Result::ok).for_each(|line| drop(sender.send(line))));
    let mut readable = None;
    loop {
        let line = lines.recv_timeout(machine.deadline.saturating_duration_since(Instant::now()));
        let line = line.unwrap_or_else(|error| panic!("{} has no root: {error}", machine.host.name()));
        machine.note(&line);
        match serde_json::from_str(&line).map(|record: Record| record.event) {
            Ok(Event::BlobComplete { role, .. }) if role == "root" => return readable,
            Ok(Event::RootReadable { .. }) => readable = Some(Instant::now()),
            Ok(Event::PhaseFailed { phase, error, .. }) => {
                eprintln!("  {}: {phase}: {error}", machine.host.name());
            }
            _ => {}
        }
    }
}
