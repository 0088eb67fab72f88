//! Measures what the node of a booted machine costs while nothing happens.
//!
//! Each machine is a set of namespaces with a root directory of its own. Its real agent fetches a release, answers
//! DHCP, applies a configuration to that root, and hands over to a second process, as it does under systemd.
//!
//! A wake-up is a context switch. Wake-ups and CPU time are those of the threads that exist at the end. When the
//! measurement begins, the nodes still compare their clocks and test each other's ports at growing intervals. Each ARP
//! broadcast wakes every node, and namespaces send more of them than machines do, because they share one neighbour
//! table.
//!
//! `cargo bench --bench rest` needs root and `/bin/busybox`. Environment:
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `NODES` | nodes, with the operator's; up to 33 form a full mesh | 33 |
//! | `SETTLE` | seconds from the last boot to the measurement | 90 |
//! | `WINDOW` | seconds of the measurement; the rarest timers have 300 | 300 |
//! | `HAND_OVER` | 0 keeps the process that downloaded, as a root without systemd does | 1 |
//! | `BOOTFABRIC_PROGRAM` | another program to measure | |

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a benchmark stops at any error")]

mod booted;
#[allow(dead_code, reason = "what only other benchmarks take")]
mod measure;
#[allow(dead_code, reason = "what only other benchmarks take")]
mod table;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::first_stage::carry_voucher;

use fabric::store::{Store, StoreOptions};
use fabric::trust::{Arch, KeyDir, Release, RootFormat, RootMode};
use image::versions;
use model::node_options::NodeConfig;
use netlab::{Cidr, Host, Lab};
use operator::publish::{Fabric, Signer, publish};

use crate::booted::{DEADLINE, Machine, program, setting};
use crate::measure::write_noise;
use crate::table::median;

/// Size of the root. All machines store it on this computer.
const ROOT: u64 = 16 << 20;
/// The addresses for clients, which the nodes probe all the time.
const POOL: &str = "10.77.1.0-10.77.3.250";
const CONFIGURATION: &str = "all.users.ann.uid = 1001\nall.files.'/etc/motd'.text = 'at rest'\n";

fn main() {
    let nodes = setting("NODES", 33);
    let hands_over = setting("HAND_OVER", 1) != 0;
    let lab = Lab::new("rest").expect("the lab needs root");
    let switch = lab.switch("sw0").unwrap();
    let hosts: Vec<Host> = (0..nodes)
        .map(|number| lab.host_at(&format!("n{number}"), address(number), &switch).unwrap())
        .collect();
    let home = lab.directory().join("home");
    make_fabric(&home, lab.directory());
    let release = start_origin(&hosts[0], &home);
    let mut machines: Vec<Machine> = (1..nodes)
        .zip(&hosts[1..])
        .map(|(number, host)| start(host, number, lab.directory(), &home, &release))
        .collect();
    for machine in &mut machines {
        machine.boot(hands_over);
    }
    let pids: Vec<String> = machines.iter().map(|machine| machine.agent.id().to_string()).collect();
    eprintln!("all have booted; their processes: {}", pids.join(" "));

    std::thread::sleep(Duration::from_secs(setting("SETTLE", 90)));
    let before = machines.iter().map(Machine::sample).collect::<Vec<_>>();
    let began = Instant::now();
    std::thread::sleep(Duration::from_secs(setting("WINDOW", 300)));
    let after = machines.iter().map(Machine::sample).collect::<Vec<_>>();
    let seconds = began.elapsed().as_secs_f64();

    table::header(&[
        &format!("{} booted machines, over {seconds:.0} s", machines.len()),
        "median",
        "highest",
    ]);
    let row = |name: &str, of: &dyn Fn(&Sample, &Sample) -> f64| {
        let values: Vec<f64> = before.iter().zip(&after).map(|(before, after)| of(before, after)).collect();
        let highest = values.iter().copied().fold(0.0, f64::max);
        table::row(name, &[format!("{:.1}", median(&values)), format!("{highest:.1}")]);
    };
    row("neighbours", &|_, now| now.neighbours);
    row("wake-ups a second", &|old, now| (now.switches - old.switches) / seconds);
    row("CPU milliseconds a second", &|old, now| (now.cpu_nanos - old.cpu_nanos) / 1e6 / seconds);
    row("bytes a second, both directions", &|old, now| (now.bytes - old.bytes) / seconds);
    row("resident MB", &|_, now| now.resident_kib * 1024.0 / 1e6);
    row("of that anonymous", &|_, now| now.anonymous_kib * 1024.0 / 1e6);
    row("threads", &|_, now| now.threads);
    drop(lab);
    for mut machine in machines {
        let _ = machine.agent.wait();
    }
}

/// Returns the address of a node; the origin has number 0.
fn address(number: u64) -> Cidr {
    format!("10.77.0.{}/22", number + 1).parse().unwrap()
}

fn output(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Makes an operator's directory with a configuration, and with a release that cannot boot.
fn make_fabric(home: &Path, scratch: &Path) {
    output(
        Command::new(program())
            .args(["init", "--subnet", "10.77.0.0/22", "--pool", POOL, "--fabric"])
            .arg(home),
    );
    let file = scratch.join("cluster.toml");
    fs::write(&file, CONFIGURATION).unwrap();
    let mut set = Command::new(program());
    output(
        set.args(["config", "set", "--yes", "--fabric"])
            .arg(home)
            .arg("--state")
            .arg(home.join("state"))
            .arg(file),
    );

    let store = Store::open(&home.join("store"), StoreOptions::default()).unwrap();
    write_noise(&scratch.join("noise"), ROOT);
    let mut release = Release {
        name: "noise".into(),
        version: "1".into(),
        generation: 1,
        arch: Arch::X86_64,
        kernel: store.add_bytes(b"a kernel").unwrap(),
        kernel_version: "6".into(),
        first_stage: store.add_bytes(b"a first stage").unwrap(),
        root: store.add_bytes(&fs::read(scratch.join("noise")).unwrap()).unwrap(),
        root_format: RootFormat::Squashfs,
        loaders: vec![],
        cmdline: "quiet".into(),
        root_mode: RootMode::Overlay,
        memory_needed_mib: 1,
    };
    let operator = KeyDir::new(home.join("keys")).operator().unwrap();
    let fabric = Fabric::of(store, operator.trust_root()).unwrap();
    let mut signer = Signer::new(&fabric, &operator);
    versions::add(&mut signer, &mut release).unwrap();
    publish(&fabric.store, fabric.trust_root, &signer.publication).unwrap();
}

/// Starts the operator's node and waits until it serves. Returns the id of the release.
fn start_origin(host: &Host, home: &Path) -> String {
    let mut up = host.command(program());
    up.args(["up", "--interface", host.interface(), "--name", host.name(), "--fabric"]).arg(home);
    up.arg("--state").arg(home.join("state")).arg("--events").arg(host.events_path());
    let process = host.spawn("up", &mut up).unwrap();
    let verified = host.events().wait_for_name("release-verified", DEADLINE);
    let verified = verified.unwrap_or_else(|error| panic!("{error}: {}", process.describe()));
    verified.text("release").unwrap().to_owned()
}

/// The counters of a machine at one moment.
struct Sample {
    neighbours: f64,
    /// Context switches of the threads that exist.
    switches: f64,
    cpu_nanos: f64,
    bytes: f64,
    resident_kib: f64,
    anonymous_kib: f64,
    threads: f64,
}

/// Starts the agent of the machine with this `number`.
fn start(host: &Host, number: u64, directory: &Path, home: &Path, release: &str) -> Machine {
    let trust_root = KeyDir::new(home.join("keys")).trust_root().unwrap();
    let config = NodeConfig {
        address: Some(address(number).to_string().parse().unwrap()),
        first_peers: vec!["10.77.0.1".parse().unwrap()],
        release: Some(release.parse().unwrap()),
        private: true,
        ..NodeConfig::booted(host.name(), host.interface(), host.mac().to_string(), trust_root)
    };
    let state = directory.join(format!("{}.root/run/bootfabric", host.name()));
    carry_voucher(home, &state, &config.mac).unwrap();
    Machine::start(host, &program(), directory, config)
}

impl Machine {
    /// Reads the counters from the kernel, which wakes no thread of the node.
    fn sample(&self) -> Sample {
        let process = PathBuf::from(format!("/proc/{}", self.agent.id()));
        let read = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
        let word =
            |text: &str, at: usize| text.split_whitespace().nth(at).map_or(0.0, |word| word.parse().unwrap());
        let field = |text: &str, name: &str| text.split_once(name).map_or(0.0, |(_, rest)| word(rest, 0));
        let mut switches = 0.0;
        let mut cpu_nanos = 0.0;
        for thread in fs::read_dir(process.join("task")).unwrap().flatten() {
            let status = read(thread.path().join("status"));
            switches +=
                field(&status, "\nvoluntary_ctxt_switches:") + field(&status, "nonvoluntary_ctxt_switches:");
            cpu_nanos += word(&read(thread.path().join("schedstat")), 0);
        }
        let status = read(process.join("status"));
        let devices = read(process.join("net/dev"));
        assert!(status.contains("VmRSS:"), "the node has ended: {}", self.log());
        let (_, link) = devices.split_once(&format!("{}:", self.host.interface())).unwrap();
        // Established connections with the swarm's port, 7744, at either end.
        let is_peer = |line: &&str| line.contains(":1E40 ") && line.split_whitespace().nth(3) == Some("01");
        Sample {
            neighbours: read(process.join("net/tcp")).lines().filter(is_peer).count() as f64,
            switches,
            cpu_nanos,
            bytes: word(link, 0) + word(link, 8),
            resident_kib: field(&status, "VmRSS:"),
            anonymous_kib: field(&status, "RssAnon:"),
            threads: field(&status, "Threads:"),
        }
    }
}
