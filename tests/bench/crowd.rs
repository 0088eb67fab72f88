//! A flash crowd of `seed` and `fetch`, in turn with another program.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use netlab::Host;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::arena::{Arena, Crowd, DEADLINE, Figures};
use crate::counts::{self, Counts, Perf};
use crate::measure::{BusyTime, Usage, signal, start, usage};
use crate::rivals::Rival;

/// The port of the swarm; HTTP has the next one.
const PORT: u16 = 7000;
/// Time between two samples of the links.
const SAMPLE: Duration = Duration::from_millis(100);

/// The results of one run.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) figures: Figures,
    /// Highest memory use of a node in MiB.
    pub(crate) memory: f64,
    /// For each MiB delivered.
    pub(crate) counts: Counts,
}

/// The runs of one crowd.
pub(crate) struct Results {
    pub(crate) crowd: Crowd,
    pub(crate) ours: Vec<Run>,
    pub(crate) theirs: Vec<(Rival, Vec<Figures>)>,
}

/// Runs a crowd `runs` times, in turn with `rivals`.
pub(crate) fn measure(crowd: Crowd, rivals: &[Rival], runs: usize) -> Results {
    let mut ours = Vec::new();
    let mut theirs: Vec<_> = rivals.iter().map(|rival| (*rival, Vec::new())).collect();
    for _ in 0..runs {
        let arena = Arena::new(crowd);
        ours.push(run_in(&arena));
        for (rival, figures) in &mut theirs {
            arena.clear();
            figures.push(rival.run(&arena));
        }
    }
    Results { crowd, ours, theirs }
}

enum Report {
    Progress { node: usize, bytes: u64 },
    Done { node: usize, at: Instant },
    FirstCopyOut,
}

struct Node {
    host: Host,
    child: Child,
    done: Option<Instant>,
    bytes: u64,
    memory: f64,
}

/// Runs a crowd once.
pub(crate) fn run(crowd: Crowd) -> Run {
    run_in(&Arena::new(crowd))
}

fn run_in(arena: &Arena) -> Run {
    let crowd = arena.crowd;
    let hosts = &arena.hosts;
    let keeps = std::env::var_os("KEEP").is_some();
    let (sender, reports) = channel();
    let listen = |number| ["--listen".to_owned(), format!("{}:{PORT}", Arena::address(number))];
    let mut command = hosts[0].command(program());
    let mut seeder =
        start(command.arg("seed").arg(arena.file(0)).args(listen(0)).arg("--json"), &arena.log("n0.log"));
    let mut lines = BufReader::new(seeder.stdout.take().unwrap()).lines();
    let first: Value = serde_json::from_str(&lines.next().expect("a ticket").unwrap()).unwrap();
    let ticket = first["ticket"].as_str().unwrap().to_owned();
    let relay = sender.clone();
    std::thread::spawn(move || {
        for line in lines.map_while(Result::ok) {
            if line.contains("\"first-copy-out\"") {
                let _ = relay.send(Report::FirstCopyOut);
            }
        }
    });
    let before = arena.begin();
    let busy = BusyTime::start();
    let sampling = std::env::var_os("WIRE").map(|_| sample(hosts.clone(), &arena.log("wire")));
    let join = |number: usize| {
        let mut command = hosts[number].command(program());
        command.args(["fetch", &ticket, "--json", "--seed-after"]).args(listen(number));
        let mut child =
            start(command.arg("-o").arg(arena.file(number)), &arena.log(&format!("n{number}.log")));
        let events = keeps.then(|| arena.log(&format!("n{number}.events")));
        follow(number, child.stdout.take().unwrap(), sender.clone(), events);
        Node { host: hosts[number].clone(), child, done: None, bytes: 0, memory: 0.0 }
    };
    let begun = Instant::now();
    let start_of = |number: usize| begun + arena.delay_of(number);
    let mut nodes: Vec<Node> =
        (1..=crowd.nodes).filter(|number| start_of(*number) == begun).map(join).collect();
    let perf = Perf::attach(nodes.iter().map(|node| node.child.id()).chain([seeder.id()]));
    let mut seeder_usage = Usage::default();
    let mut killed = false;
    let deadline = begun + DEADLINE;
    while nodes.len() < crowd.nodes || nodes.iter().any(|node| node.done.is_none()) {
        let now = Instant::now();
        assert!(now < deadline, "not done in time: {}", states(&nodes));
        let next = nodes.len() + 1;
        let due = if next <= crowd.nodes { start_of(next) } else { deadline };
        if due <= now {
            nodes.push(join(next));
            continue;
        }
        let Ok(report) = reports.recv_timeout(due - now) else { continue };
        match report {
            Report::Progress { node, bytes } => {
                let node = &mut nodes[node - 1];
                node.bytes = bytes;
                node.memory = node.memory.max(usage(node.child.id()).anonymous_mib);
            }
            Report::Done { node, at } => {
                nodes[node - 1].done = Some(at);
                nodes[node - 1].bytes = crowd.size;
            }
            Report::FirstCopyOut if crowd.case.kills_seeder() => {
                assert!(
                    nodes.iter().all(|node| node.done.is_none()),
                    "the seeder was killed too late to matter"
                );
                seeder_usage = usage(seeder.id());
                seeder.kill().unwrap();
                killed = true;
            }
            Report::FirstCopyOut => {}
        }
    }
    assert_eq!(killed, crowd.case.kills_seeder(), "the kill must have happened");
    if !killed {
        seeder_usage = usage(seeder.id());
    }
    drop(sampling);
    let cpu = busy.finish();
    let traced = perf.map_or_default(Perf::finish);
    let all = nodes.iter().map(|node| (&node.host, &node.child)).chain([(&hosts[0], &seeder)]);
    let counts = all.flat_map(|(host, child)| counts::of_node(host, child.id(), PORT)).chain(traced);
    let took: Vec<Duration> =
        (1..).zip(&nodes).map(|(number, node)| node.done.unwrap() - start_of(number)).collect();
    let run = Run {
        counts: counts::total(counts, arena.delivered_mib()),
        figures: arena.figures(before, &took, cpu),
        memory: nodes.iter().map(|node| node.memory).chain([seeder_usage.anonymous_mib]).fold(0.0, f64::max),
    };
    let mut children: Vec<Child> = nodes.into_iter().map(|node| node.child).collect();
    children.push(seeder);
    children.iter().for_each(|child| signal(child, Signal::SIGTERM));
    for mut child in children {
        let _ = child.wait();
    }
    eprintln!("  bootfabric {:.2?}", run.figures);
    run
}

/// Logs the bytes of each host ten times a second, until the returned sender is dropped.
///
/// The format is `MILLISECONDS SENT/RECEIVED …`.
fn sample(hosts: Vec<Host>, file: &Path) -> Sender<()> {
    let mut file = std::fs::File::create(file).unwrap();
    let (running, over) = channel::<()>();
    let begun = Instant::now();
    std::thread::spawn(move || {
        while over.recv_timeout(SAMPLE) == Err(RecvTimeoutError::Timeout) {
            let of = |host: &Host| {
                let counters = host.port().counters().unwrap();
                format!(" {}/{}", counters.from_node.bytes, counters.to_node.bytes)
            };
            let bytes: String = hosts.iter().map(of).collect();
            writeln!(file, "{}{bytes}", begun.elapsed().as_millis()).unwrap();
        }
    });
    running
}

fn states(nodes: &[Node]) -> String {
    let state = |(number, node): (usize, &Node)| format!("{}: {} bytes", number + 1, node.bytes);
    nodes.iter().enumerate().map(state).collect::<Vec<_>>().join(", ")
}

/// Reads the events of a fetching node, and logs them to `keep`.
fn follow(node: usize, output: impl Read + Send + 'static, sender: Sender<Report>, keep: Option<PathBuf>) {
    let mut keep = keep.map(|path| std::fs::File::create(path).unwrap());
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            if let Some(file) = &mut keep {
                writeln!(file, "{line}").unwrap();
            }
            let Ok(event) = serde_json::from_str::<Value>(&line) else { continue };
            let report = match event["event"].as_str() {
                Some("progress") => Report::Progress { node, bytes: event["bytes"].as_u64().unwrap_or(0) },
                Some("done") => Report::Done { node, at: Instant::now() },
                _ => continue,
            };
            if sender.send(report).is_err() {
                return;
            }
        }
    });
}

/// Returns the program to measure: that of this build, or `BOOTFABRIC_PROGRAM`.
pub(crate) fn program() -> String {
    std::env::var("BOOTFABRIC_PROGRAM").unwrap_or_else(|_| env!("CARGO_BIN_EXE_bootfabric").to_owned())
}
