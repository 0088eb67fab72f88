//! Nodes that each keep a share of the root's blob: real agents in namespaces, which the test controls like PID 1 of
//! the first stage, and a machine whose memory is measured.

use std::io::{BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use fabric::trust::RootMode;
use model::event::{Event, Record};
use model::kernel_cmdline::root::{RootOptions, Seed};
use model::node_options::NodeConfig;
use netlab::Host;
use operator::home::Home;
use testkit::cluster::Boot;
use testkit::cluster::assets::Assets;
use testkit::cluster::debian::Debian;
use testkit::eventually;
use testkit::first_stage::carry_voucher;

/// Longest time from a change among the sharing nodes until their shares are adapted: half a minute until a dead
/// neighbour does not count any more, and a few reviews.
const TIMEOUT: Duration = Duration::from_secs(150);

/// Prefix length of the default subnet.
const PREFIX: u8 = 22;
/// The agent's configuration in its state directory.
const CONFIG: &str = "stage.json";
/// How the agents keep the root's blob.
const SHARE: Seed = Seed::Share { copies: 2 };
/// Longest wait for an event of one agent before the others are examined.
const PAUSE: Duration = Duration::from_secs(1);

/// A lab for agents.
struct Bench {
    debian: Debian,
    release: String,
    trust_root: String,
}

/// The agent of a first stage.
struct Agent {
    name: String,
    host: Host,
    child: Child,
    events: Receiver<Event>,
    state: PathBuf,
    share: Option<Share>,
}

/// The share that a node reports.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Share {
    blob: String,
    bytes: u64,
    held: u64,
    sharers: u32,
    lacking: u64,
}

impl Share {
    fn of(event: Event) -> Option<Self> {
        let Event::RootShared { blob, bytes, held, sharers, lacking, .. } = event else { return None };
        Some(Self { blob, bytes, held, sharers, lacking })
    }
}

impl Bench {
    fn new(name: &'static str, changes: &[&str]) -> anyhow::Result<Option<Self>> {
        let Some(debian) = Debian::new(name, Boot::Bios, changes)? else { return Ok(None) };
        let trust_root = Home::at(Some(&debian.origin.home))?.trust_root()?.to_string();
        let release = debian.origin.status()?.release.context("the origin has no release")?.id.to_string();
        Ok(Some(Self { debian, release, trust_root }))
    }

    /// Starts an agent at the address that ends with `number`, and waits until it holds the root.
    fn agent(&self, number: u8, peers: &[Ipv4Addr], seed: Seed) -> anyhow::Result<Agent> {
        let name = format!("agent{number}");
        let address = format!("10.77.0.{number}/{PREFIX}");
        let cluster = &self.debian.cluster;
        let host = cluster.lab().host_at(&name, address.parse()?, cluster.switch())?;
        let state = cluster.lab().directory().join(format!("{name}.state"));
        std::fs::create_dir_all(&state)?;
        let config = NodeConfig {
            address: Some(address.parse()?),
            first_peers: peers.to_vec(),
            release: Some(self.release.parse()?),
            http_port: Some(80),
            swarm_port: Some(7744),
            root: RootOptions { mode: Some(RootMode::Zram), seed, ..RootOptions::default() },
            store: state.join("store"),
            state: state.clone(),
            events: Some(host.events_path().into()),
            // The agent runs on this computer, and must not give it the name and the files of a machine.
            configures: false,
            ..NodeConfig::booted(&name, host.interface(), host.mac().to_string(), self.trust_root.parse()?)
        };
        carry_voucher(&self.debian.origin.home, &state, &config.mac)?;
        config.write(&state.join(CONFIG))?;
        let (child, events) = start(&host, &state, cluster.program())?;
        let mut agent = Agent { name, host, child, events, state, share: None };
        agent
            .wait("its root", |event| matches!(event, Event::BlobComplete { role, .. } if role == "root"))?;
        self.debian.log(&format!("{} holds the root", agent.name));
        Ok(agent)
    }

    /// Starts three agents that share the root.
    fn three(&self) -> anyhow::Result<Vec<Agent>> {
        let origin = self.debian.origin.node.address;
        let agents = (201..204).map(|number| self.agent(number, &[origin], SHARE));
        let mut agents = agents.collect::<anyhow::Result<Vec<_>>>()?;
        agents.iter_mut().try_for_each(Agent::share)?;
        Ok(agents)
    }
}

impl Agent {
    /// Kills and restarts it, as PID 1 does with an agent that has crashed.
    /// Expects the event `known`, and that the new agent fetches nothing of the root.
    fn restart(&mut self, program: &Path, known: impl Fn(&Event) -> bool) -> anyhow::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        (self.child, self.events) = start(&self.host, &self.state, program)?;
        let fetches = |event: &Event| match event {
            Event::Progress { role, .. } | Event::BlobComplete { role, .. } => role == "root",
            _ => false,
        };
        let event = self.wait("what it has left of the root", |event| known(event) || fetches(event))?;
        ensure!(known(&event), "{} fetches chunks that it had dropped: {event:?}", self.name);
        Ok(())
    }

    fn send_command(&mut self, line: &str) -> anyhow::Result<()> {
        Ok(self.child.stdin.as_mut().context("no input")?.write_all(line.as_bytes())?)
    }

    /// Lets it keep a share.
    fn share(&mut self) -> anyhow::Result<()> {
        self.send_command("share root\n")?;
        self.wait("its share", |event| matches!(event, Event::RootShared { .. })).map(drop)
    }

    fn wait(&mut self, what: &str, wanted: impl Fn(&Event) -> bool) -> anyhow::Result<Event> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let event = self.events.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            let event = event.with_context(|| format!("{} does not report {what}", self.name))?;
            self.share = Share::of(event.clone()).or(self.share.take());
            if wanted(&event) {
                return Ok(event);
            }
        }
    }

    /// Returns the share that it last reported.
    fn last_share(&mut self) -> Option<&Share> {
        while let Ok(event) = self.events.try_recv() {
            self.share = Share::of(event).or(self.share.take());
        }
        self.share.as_ref()
    }

    /// Returns the bytes that the root's blob takes in its store.
    fn used(&self) -> anyhow::Result<u64> {
        let blob = &self.share.as_ref().context("it keeps no share")?.blob;
        let partial = self.state.join("store/partial").join(format!("{blob}.data"));
        let whole = self.state.join("store/blobs").join(blob);
        Ok(std::fs::metadata(partial).or_else(|_| std::fs::metadata(whole))?.blocks() * 512)
    }
}

/// Starts the agent whose configuration is in `state`. Returns its process and its events.
fn start(host: &Host, state: &Path, program: &Path) -> anyhow::Result<(Child, Receiver<Event>)> {
    let mut command = host.command(program);
    command.args(["agent", "--first-stage"]).arg(state.join(CONFIG));
    let log = std::fs::File::options().create(true).append(true).open(state.join("log"))?;
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn()?;
    let output = child.stdout.take().context("no output")?;
    let (sender, events) = channel();
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            if let Ok(Record { event, .. }) = serde_json::from_str(&line) {
                // The receiver may be gone, but the agent's pipe must not fill.
                let _ = sender.send(event);
            }
        }
    });
    Ok((child, events))
}

impl Drop for Agent {
    fn drop(&mut self) {
        // Fails if it has ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until `agents`, which are all `sharers`, together hold exactly two copies of the root.
fn settled(agents: &mut [Agent], sharers: u32) -> anyhow::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let shares: Vec<Share> = agents.iter_mut().filter_map(|agent| agent.last_share().cloned()).collect();
        let held: u64 = shares.iter().map(|share| share.held).sum();
        let agree = shares.iter().all(|share| share.sharers == sharers && share.lacking == 0);
        if agree && shares.first().is_some_and(|share| held == 2 * share.bytes) {
            break;
        }
        ensure!(Instant::now() < deadline, "{shares:?}");
        // Waits for the next event of the first agent, then examines all again.
        let first = agents.first_mut().context("no agents")?;
        match first.events.recv_timeout(PAUSE) {
            Ok(event) => first.share = Share::of(event).or(first.share.take()),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => bail!("{} has ended", first.name),
        }
    }
    Ok(())
}

/// Returns the bytes that each agent holds.
fn kept(agents: &[Agent]) -> Vec<u64> {
    agents.iter().filter_map(|agent| Some(agent.share.as_ref()?.held)).collect()
}

/// Waits until the stores have freed the dropped chunks.
fn trimmed(agents: &[Agent]) -> anyhow::Result<()> {
    for agent in agents {
        let held = agent.share.as_ref().context("no share")?.held;
        eventually("freed space", TIMEOUT, || agent.used().ok().filter(|used| *used < held + held / 20))?;
    }
    Ok(())
}

#[test]
fn agents_keep_two_copies_while_nodes_join_and_leave() -> anyhow::Result<()> {
    let Some(bench) = Bench::new("shares", &[])? else { return Ok(()) };
    let mut agents = bench.three()?;
    let peers = [Ipv4Addr::new(10, 77, 0, 201)];
    let mut fourth = bench.agent(204, &peers, SHARE)?;
    fourth.share()?;
    agents.push(fourth);
    settled(&mut agents, 4)?;
    trimmed(&agents)?;
    bench.debian.log(&format!("four keep {:?} bytes", kept(&agents)));

    // No node holds the whole root, and a new one still gets it.
    bench.debian.origin.process.kill()?;
    drop(bench.agent(205, &peers, SHARE)?);

    // One agent is killed: the others fetch its chunks.
    drop(agents.pop());
    settled(&mut agents, 3)?;
    bench.debian.log(&format!("three keep {:?} bytes", kept(&agents)));

    // An agent that restarts does not fetch dropped chunks again, whether it dropped all or a part.
    let before = kept(&agents);
    let program = bench.debian.cluster.program();
    let died = agents.last_mut().context("no agents")?;
    died.restart(program, |event| matches!(event, Event::RootShared { .. }))?;
    settled(&mut agents, 3)?;
    ensure!(before == kept(&agents), "{before:?} before, {:?} after", kept(&agents));
    let dropped = |event: &Event| matches!(event, Event::RootDropped { .. });
    let mut leech = bench.agent(206, &peers, Seed::None)?;
    leech.send_command("drop root\n")?;
    leech.wait("that it has dropped the root", dropped)?;
    leech.restart(program, dropped)?;
    drop(leech);
    bench.debian.log("restarted agents hold the same chunks");

    // The agent of the booted system takes over: it keeps the same share and fetches nothing.
    let old = agents.remove(0);
    let before = kept(&agents);
    let mut command = old.host.command(bench.debian.cluster.program());
    let successor = old.host.spawn("successor", command.args(["agent", "--take-over"]).arg(&old.state))?;
    let events = old.host.events();
    let took_over = events.wait_for_name("took-over", TIMEOUT).with_context(|| successor.describe())?;
    ensure!(took_over.number("fetched") == Some(0), "{:?}", took_over.value);
    let again = |event: &netlab::Event| event.is("root-shared") && event.number("sharers") == Some(3);
    let share = events.wait_for("its share", TIMEOUT, again)?;
    let held = old.share.as_ref().context("no share")?.held;
    ensure!((share.number("held"), share.number("lacking")) == (Some(held), Some(0)), "{:?}", share.value);
    agents.iter_mut().for_each(|agent| drop(agent.last_share().cloned()));
    ensure!(before == kept(&agents), "{before:?} before, {:?} after", kept(&agents));
    Ok(())
}

/// Returns the MiB of memory that the fourth sharing machine uses, with its root in `mode`.
fn fourth_of_four(name: &'static str, mode: &str) -> anyhow::Result<Option<u64>> {
    let line = Assets::kernel_cmdline("bootfabric.seed=share");
    let Some(bench) = Bench::new(name, &["--root-mode", mode, "--cmdline", &line])? else { return Ok(None) };
    let agents = bench.three()?;
    let machine =
        bench.debian.cluster.power_on_as(&bench.debian.cluster.spec("a").memory_mib(1024).cpus(2))?;
    machine.booted(bench.debian.cluster.root())?;
    bench.debian.log("booted");
    // About a half, after a review or two.
    let down = |event: &netlab::Event| {
        let held = event.number("held").unwrap_or(u64::MAX);
        let bytes = event.number("bytes").unwrap_or(0);
        event.is("root-shared") && event.number("sharers") == Some(4) && held < bytes / 3 * 2
    };
    let share = machine.events().wait_for("its share", TIMEOUT, down)?;
    bench.debian.sound(&machine)?;
    // The node frees the memory some seconds after the event. Until then the blob is whole, and not in `partial`.
    let room = format!(
        "for n in $(seq 60); do [ \"$(du -k /run/bootfabric/store/partial/{}.data | cut -f1)\" -lt {} ] && exit; sleep 1; done; false",
        share.value["blob"].as_str().context("the event names no blob")?,
        share.number("held").unwrap_or(0) / 1000
    );
    bench.debian.ssh(&machine, &room)?;
    let used = bench.debian.used_mib(&machine)?;
    let status = bench.debian.ssh(&machine, "bootfabric status; du -sm /run/bootfabric/store")?;
    bench.debian.log(&format!("{mode}: {used} MiB used; {:?}\n{status}", share.value));
    drop(agents);
    Ok(Some(used))
}

#[test]
#[ignore = "bench: the memory of two root modes"]
fn zram_with_a_share_takes_a_third_less_memory_than_tmpfs() -> anyhow::Result<()> {
    let (Some(zram), Some(tmpfs)) = (fourth_of_four("zram4", "zram")?, fourth_of_four("tmpfs4", "tmpfs")?)
    else {
        return Ok(());
    };
    println!("zram {zram} MiB, tmpfs {tmpfs} MiB");
    ensure!(zram * 3 <= tmpfs * 2, "zram takes {zram} MiB, tmpfs {tmpfs}");
    Ok(())
}
