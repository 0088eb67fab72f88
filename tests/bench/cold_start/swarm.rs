//! The fabric: one origin, and on each machine the agent with the configuration that PID 1 would write.

use std::io::{BufRead, BufReader};
use std::process::Child;
use std::sync::Mutex;
use std::sync::mpsc::channel;
use std::time::Instant;

use bootfabric::event::{Event, Record};
use bootfabric::home::Home;
use bootfabric::lab::spawn_up;
use bootfabric::node::config::NodeConfig;

use crate::field::{Field, Machine, PATIENCE, Run, Setup};
use crate::firmware::Booted;
use crate::measure::start;
use crate::racks;

pub(crate) fn run(setup: &Setup) -> Run {
    let field = Field::new(setup);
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
    let serves = field.server.events().wait_for_name("node-started", PATIENCE);
    serves.unwrap_or_else(|error| panic!("{error}: {}", origin.describe()));
    let agents = Mutex::new(Vec::new());
    let run = field.power_on("fabric", |machine, booted| {
        let mut agent = start_agent(setup, &field, machine, booted);
        wait_for_root(machine, &mut agent);
        agents.lock().unwrap().push(agent);
    });
    std::fs::copy(field.server.events_path(), field.logs().join("origin.events")).unwrap();
    // Ends the agents.
    drop(field);
    for mut agent in agents.into_inner().unwrap() {
        let _ = agent.wait();
    }
    run
}

fn start_agent(setup: &Setup, field: &Field<'_>, machine: &Machine<'_>, booted: &Booted) -> Child {
    let host = machine.host;
    let argument = |name: &str| booted.argument(&format!("bootfabric.{name}"));
    let state = field.scratch().join(format!("{}.state", host.name()));
    std::fs::create_dir(&state).unwrap();
    let trust_root = Home::at(Some(&setup.home)).unwrap().trust_root().unwrap();
    let config = NodeConfig {
        address: Some(argument("address").unwrap().parse().unwrap()),
        first_peers: argument("peers").unwrap().split(',').map(|peer| peer.parse().unwrap()).collect(),
        release: Some(argument("release").unwrap().parse().unwrap()),
        epoch: argument("epoch").unwrap().parse().unwrap(),
        http_port: Some(argument("http-port").map_or(80, |port| port.parse().unwrap())),
        swarm_port: Some(argument("swarm-port").map_or(7744, |port| port.parse().unwrap())),
        rack: argument("rack").unwrap_or_default().to_owned(),
        store: state.join("store"),
        state: state.clone(),
        configures: false,
        ..NodeConfig::booted(host.name(), host.interface(), argument("mac").unwrap().to_owned(), trust_root)
    };
    let path = state.join("stage.json");
    config.write(&path).unwrap();
    let log = field.logs().join(format!("{}.log", host.name()));
    start(host.command(&setup.program).args(["agent", "--first-stage"]).arg(path), &log)
}

/// Reads the events of an agent until its root is complete.
fn wait_for_root(machine: &Machine<'_>, agent: &mut Child) {
    let (sender, lines) = channel();
    let output = BufReader::new(agent.stdout.take().unwrap());
    // The agent goes on serving afterwards, and its pipe must not fill up.
    std::thread::spawn(move || output.lines().map_while(Result::ok).for_each(|line| drop(sender.send(line))));
    loop {
        let line = lines.recv_timeout(machine.deadline.saturating_duration_since(Instant::now()));
        let line = line.unwrap_or_else(|error| panic!("{} has no root: {error}", machine.host.name()));
        machine.note(&line);
        match serde_json::from_str(&line).map(|record: Record| record.event) {
            Ok(Event::BlobComplete { role, .. }) if role == "root" => return,
            Ok(Event::PhaseFailed { phase, error, .. }) => {
                eprintln!("  {}: {phase}: {error}", machine.host.name());
            }
            _ => {}
        }
    }
}
