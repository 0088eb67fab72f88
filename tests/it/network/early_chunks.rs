//! Real agents in namespaces learn from an earlier machine what a boot reads, and fetch that first.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};

use anyhow::{Context, bail, ensure};
use bootfabric::event::{Event, Record};
use bootfabric::home::Home;
use bootfabric::node::config::NodeConfig;
use fabric::store::{Store, StoreOptions};
use machine::lazy_root::{LazyFiles, LazyMode};
use netlab::LinkShape;

use testkit::cluster::assets::RootKind;
use testkit::cluster::{Boot, Cluster, HostNode, STEP_DEADLINE};
use testkit::{eventually, this_program};

/// Gives an agent its own name, `/etc` and `/run`: after `enter` it configures the system that it sees.
const APART: [&str; 6] = [
    "--mount",
    "--uts",
    "sh",
    "-ec",
    "mount -t tmpfs tmpfs /etc; mount -t tmpfs tmpfs /run; exec \"$@\"",
    "sh",
];
/// Bits per second that the origin sends. The root takes half a minute.
const RATE: u64 = 25_000_000;

struct Agent {
    child: Child,
    events: Receiver<Event>,
    state: PathBuf,
}

impl Agent {
    /// Starts the agent of a first stage, whose reader has noted the chunks `reads`.
    fn start(cluster: &Cluster, origin: &HostNode, number: u8, reads: &[u32]) -> anyhow::Result<Self> {
        let name = format!("agent{number}");
        let address = format!("10.77.0.{number}/22");
        let host = cluster.lab().host_at(&name, address.parse()?, cluster.switch())?;
        let state = cluster.lab().directory().join(format!("{name}.state"));
        let files = LazyFiles::of(&state);
        files.create(LazyMode::IfFaster)?;
        fs::write(
            files.reads_file(),
            reads.iter().flat_map(|chunk| chunk.to_le_bytes()).collect::<Vec<_>>(),
        )?;
        let trust_root = Home::at(Some(&origin.home))?.trust_root()?;
        let config = NodeConfig {
            address: Some(address.parse()?),
            first_peers: vec![origin.node.address],
            release: Some(origin.status()?.release.context("no release")?.id),
            http_port: Some(80),
            swarm_port: Some(7744),
            store: state.join("store"),
            state: state.clone(),
            configures: false,
            ..NodeConfig::booted(&name, host.interface(), host.mac().to_string(), trust_root)
        };
        config.write(&state.join("stage.json"))?;
        let mut command = host.command("unshare");
        command.args(APART).arg(cluster.program());
        command.args(["agent", "--first-stage"]).arg(state.join("stage.json"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        let (sender, events) = channel();
        let records =
            lines.map_while(Result::ok).filter_map(|line| serde_json::from_str::<Record>(&line).ok());
        std::thread::spawn(move || records.for_each(|record| _ = sender.send(record.event)));
        Ok(Self { child, events, state })
    }

    /// Waits until the root may be mounted. Returns the part of it that has arrived, in percent.
    fn readable(&self) -> anyhow::Result<u64> {
        loop {
            match self.events.recv_timeout(STEP_DEADLINE)? {
                Event::RootReadable { bytes, held, .. } => return Ok(held * 100 / bytes),
                Event::BlobComplete { role, .. } if role == "root" => {
                    bail!("it has waited for the whole root")
                }
                _ => {}
            }
        }
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[test]
fn a_crowd_can_mount_its_root_with_what_an_earlier_machine_has_read() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "early", RootKind::Debian, Boot::Bios)? else {
        return Ok(());
    };
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &[])?;
    let root = origin.status()?.blobs.into_iter().find(|blob| blob.role == "root").context("no root")?;
    let root_in = |directory: &Path| {
        let store = Store::open_reader(&directory.join("store"), StoreOptions::default())?;
        store.blob(&fabric::id::BlobId(root.blob)).context("the store has no root")
    };
    let reads: Vec<u32> =
        (0..root_in(&origin.home)?.index().count()).filter(|chunk| chunk % 100 < 8).collect();

    let mut earlier = Agent::start(&cluster, &origin, 2, &reads)?;
    earlier.child.stdin.as_mut().context("no input")?.write_all(b"enter /\n")?;
    let published = LazyFiles::of(&earlier.state).reads_file();
    eventually("the boot set", STEP_DEADLINE, || (!published.exists()).then_some(()))?;
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(earlier.child.id().cast_signed()),
        nix::sys::signal::SIGTERM,
    )?;
    earlier.child.wait()?;

    origin.host.port().shape(LinkShape::rate(RATE))?;
    let crowd = (3..7)
        .map(|number| Agent::start(&cluster, &origin, number, &[]))
        .collect::<anyhow::Result<Vec<_>>>()?;
    for agent in &crowd {
        let percent = agent.readable()?;
        let have = root_in(&agent.state)?.have();
        ensure!(reads.iter().all(|chunk| have.has(*chunk)), "it lacks a part of the boot set");
        // In any other order, the last of these chunks comes near the end.
        ensure!(percent < 60, "{percent} % of the root came first");
        let holders = LazyFiles::of(&agent.state).holders();
        ensure!(holders.first().is_some_and(|holder| holder.address.ip() == origin.node.address));
    }
    Ok(())
}
