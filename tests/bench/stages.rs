//! Measures many first stages that boot at once: their real agents, each in a namespace with the configuration that PID
//! 1 would write. Compares them with as many `fetch` of a file of the same size over the same links.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};
use testkit::first_stage::carry_voucher;

use model::event::{Event, Record};
use model::node_options::NodeConfig;
use netlab::{Cidr, Host, Lab, LinkShape};
use operator::home::Home;

use crate::arena::{Case, Crowd};
use crate::cluster::assets::Assets;
use crate::crowd::{self, program};
use crate::measure::{start, write_noise};
use crate::table::{self, figure_of};

/// Longest time for all agents.
const DEADLINE: Duration = Duration::from_secs(180);

/// The result of a run.
#[derive(Debug)]
struct Run {
    /// Bytes that each agent fetched: boot blobs and root.
    size: u64,
    /// Time until the last agent had all boot blobs, divided by the time that one link needs for `size`.
    boot_blobs: f64,
    /// Like `boot_blobs`, until the last agent had the root.
    last: f64,
}

/// Runs both `runs` times, and prints a table.
pub(crate) fn report(nodes: usize, rate_bit: u64, root: u64, runs: usize) {
    let files = tempfile::tempdir().unwrap();
    let home = files.path().join("home");
    make_image(&home, files.path(), root);
    let pairs: Vec<(Run, f64)> = (0..runs)
        .map(|_| {
            let stages = run(&home, nodes, rate_bit);
            eprintln!("  {stages:?}");
            let fetches = crowd::run(Crowd { nodes, rate_bit, size: stages.size, case: Case::AtOnce });
            (stages, fetches.figures.last)
        })
        .collect();
    table::header(&["time ÷ (S/B)", "boot blobs", "root", "`fetch` of as many bytes", "ratio"]);
    table::row(
        &format!("{nodes} first stages at once"),
        &[
            figure_of(&pairs, 2, |(stages, _)| stages.boot_blobs),
            figure_of(&pairs, 2, |(stages, _)| stages.last),
            figure_of(&pairs, 2, |(_, fetches)| *fetches),
            figure_of(&pairs, 2, |(stages, fetches)| stages.last / fetches),
        ],
    );
}

/// Makes an operator's directory with an image whose root has `size` bytes that do not compress. It cannot boot.
fn make_image(home: &Path, scratch: &Path, size: u64) {
    let assets = Assets::find(Path::new(&program())).unwrap();
    let root = scratch.join("root");
    std::fs::create_dir_all(root.join("sbin")).unwrap();
    std::fs::write(root.join("sbin/init"), "#!/bin/sh\n").unwrap();
    write_noise(&root.join("noise"), size);
    succeed(Command::new(program()).args(["init", "--fabric"]).arg(home));
    let mut build = Command::new(program());
    build
        .args(["image", "build", "--name", "noise", "--version", "1", "--modules", "virtio", "--fabric"])
        .arg(home);
    build.arg("--no-root-modules").arg(&root).arg("--kernel").arg(assets.kernel().unwrap());
    succeed(&mut build);
    std::fs::remove_dir_all(root).unwrap();
}

fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// An event of an agent.
struct Received {
    node: usize,
    at: Instant,
    event: Event,
}

/// The state of an agent.
struct Agent {
    log: PathBuf,
    fetched: u64,
    boot_blobs: Option<Instant>,
    root: Option<Instant>,
}

fn run(home: &Path, nodes: usize, rate_bit: u64) -> Run {
    let lab = Lab::new("stages").expect("the lab needs root");
    let switch = lab.switch("sw0").unwrap();
    let files = tempfile::tempdir().unwrap();
    let hosts: Vec<Host> = (0..=nodes)
        .map(|number| {
            let host = lab.host_at(&format!("n{number}"), address(number), &switch).unwrap();
            host.port().shape(LinkShape::rate(rate_bit)).unwrap();
            host
        })
        .collect();
    let release = start_origin(&hosts[0], home, &files.path().join("origin"));
    let keep = std::env::var_os("KEEP").map(PathBuf::from);
    let logs = keep.as_deref().unwrap_or(files.path());
    let trust_root = Home::at(Some(home)).unwrap().trust_root().unwrap();
    let configs: Vec<PathBuf> = (1..=nodes)
        .map(|number| {
            let state = files.path().join(format!("n{number}"));
            std::fs::create_dir(&state).unwrap();
            let config = NodeConfig {
                address: Some(address(number).to_string().parse().unwrap()),
                first_peers: vec!["10.77.0.1".parse().unwrap()],
                release: Some(release.parse().unwrap()),
                http_port: Some(80),
                swarm_port: Some(7744),
                store: state.join("store"),
                state: state.clone(),
                configures: false,
                private: true,
                ..NodeConfig::booted(
                    hosts[number].name(),
                    hosts[number].interface(),
                    hosts[number].mac().to_string(),
                    trust_root,
                )
            };
            carry_voucher(home, &state, &config.mac).unwrap();
            let path = state.join("stage.json");
            config.write(&path).unwrap();
            path
        })
        .collect();
    let (sender, receiver) = channel();
    let started = Instant::now();
    let mut agents = Vec::new();
    let mut children = Vec::new();
    for (node, (host, config)) in hosts[1..].iter().zip(&configs).enumerate() {
        let log = logs.join(format!("stage{}.log", node + 1));
        let mut command = host.command(program());
        let mut child = start(command.args(["agent", "--first-stage"]).arg(config), &log);
        let events = keep.as_ref().map(|keep| keep.join(format!("stage{}.events", node + 1)));
        follow(node, child.stdout.take().unwrap(), sender.clone(), events);
        children.push(child);
        agents.push(Agent { log, fetched: 0, boot_blobs: None, root: None });
    }
    // The channel closes when all agents have ended.
    drop(sender);
    while agents.iter().any(|agent| agent.root.is_none()) {
        let wait = (started + DEADLINE).saturating_duration_since(Instant::now());
        let Received { node, at, event } =
            receiver.recv_timeout(wait).unwrap_or_else(|_| panic!("not all are done:\n{}", states(&agents)));
        let agent = &mut agents[node];
        match event {
            Event::PhaseFailed { phase, error, .. } => eprintln!("  n{}: {phase}: {error}", node + 1),
            Event::BootBlobsHeld { .. } => agent.boot_blobs = Some(at),
            Event::BlobComplete { role, sources, .. } => {
                agent.fetched += sources.iter().map(|source| source.bytes).sum::<u64>();
                if role == "root" {
                    agent.root = Some(at);
                }
            }
            _ => {}
        }
    }
    let size = agents[0].fetched;
    assert!(
        agents.iter().all(|agent| agent.fetched == size),
        "not all fetched the same:\n{}",
        states(&agents)
    );
    drop(lab);
    for mut child in children {
        let _ = child.wait();
    }
    let bound = size as f64 * 8.0 / rate_bit as f64;
    let last = |of: fn(&Agent) -> Option<Instant>| {
        agents.iter().filter_map(of).max().unwrap().duration_since(started).as_secs_f64() / bound
    };
    Run { size, boot_blobs: last(|agent| agent.boot_blobs), last: last(|agent| agent.root) }
}

/// Starts the node with the image and waits until it serves. Returns the id of the release.
fn start_origin(host: &Host, home: &Path, state: &Path) -> String {
    let mut up = host.command(program());
    up.args(["up", "--interface", host.interface(), "--name", host.name(), "--fabric"]).arg(home);
    up.arg("--state").arg(state).arg("--events").arg(host.events_path());
    let process = host.spawn("up", &mut up).unwrap();
    let serves = host.events().wait_for_name("node-started", DEADLINE);
    serves.unwrap_or_else(|error| panic!("{error}: {}", process.describe()));
    let verified = host.events().wait_for_name("release-verified", DEADLINE).unwrap();
    verified.text("release").unwrap().to_owned()
}

/// Returns the address of a node; the origin has number 0.
fn address(number: usize) -> Cidr {
    format!("10.77.0.{}/24", number + 1).parse().unwrap()
}

fn states(agents: &[Agent]) -> String {
    let state = |(number, agent): (usize, &Agent)| {
        let words = std::fs::read_to_string(&agent.log).unwrap_or_default();
        let last = words.lines().last().unwrap_or_default();
        format!("n{}: {} bytes, root {}: {last}", number + 1, agent.fetched, agent.root.is_some())
    };
    agents.iter().enumerate().map(state).collect::<Vec<_>>().join("\n")
}

/// Forwards the events of an agent, and writes them to the file `keep`.
fn follow(node: usize, output: impl Read + Send + 'static, sender: Sender<Received>, keep: Option<PathBuf>) {
    let mut keep = keep.map(|path| std::fs::File::create(path).unwrap());
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            if let Some(file) = &mut keep {
                writeln!(file, "{line}").unwrap();
            }
            let Ok(Record { event, .. }) = serde_json::from_str(&line) else { continue };
            // The measurement may be over. The agent continues, and its pipe must not fill up.
            let _ = sender.send(Received { node, at: Instant::now(), event });
        }
    });
}
