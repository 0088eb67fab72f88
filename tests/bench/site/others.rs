//! Stands for the machines of a site that do not run: one member that signs a rollout, and writes all their states.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use fabric::codec;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::store::{Store, StoreOptions};
use fabric::swarm::{FabricTag, MemberInfo, NewRecord, NodeKey, Succession, Swarm, SwarmConfig, SwarmHandle};
use fabric::trust::{Head, KeyDir, SignedHead};
use netlab::wait_until;
use rollout::status::RolloutStatus;
use rollout::{ALL, HEAD, RestartBy, Rollout, State, Step};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use crate::booted::DEADLINE;
use crate::cluster::{Cluster, ORIGIN};
use crate::site::Machine;

const NAME: &str = "others";
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 3);
const SWARM_PORT: u16 = 7744;
/// The topic of the states of machines.
const STATES: u8 = 2;
const ROLLOUT: u32 = 7;
/// The steps of one boot. Another member than the machine cannot say that it is healthy.
const BOOT: [State; 4] = [State::Draining, State::Restarting, State::Starting, State::Checking];
const BOOTS_PER_SECOND: u32 = 3;

pub(crate) struct Others {
    swarm: SwarmHandle,
    machines: Vec<Machine>,
    /// The number of steps so far.
    steps: usize,
    runtime: Runtime,
}

impl Others {
    /// Joins the fabric, and returns when the real machine waits for its turn and knows all states.
    pub(crate) fn join(cluster: &Cluster) -> anyhow::Result<Self> {
        let mut machines = cluster.site.machines.clone();
        machines.retain(|machine| machine.name != cluster.listed.name);
        let rollout = Rollout {
            id: ROLLOUT,
            number: 1000,
            image: "node".into(),
            from: "1".into(),
            to: "2".into(),
            machines: machines.iter().chain([&cluster.listed]).map(|machine| machine.mac).collect(),
            canary: 1,
            wave: 1,
            max_down: 1,
            patience: 3600,
            restart: RestartBy::External,
            ..Rollout::default()
        };
        let store = Store::open(&cluster.path(NAME), StoreOptions::default())?;
        let object = store.put_object(&rollout.encode()?)?;

        let operator = KeyDir::new(cluster.path("fabric/keys")).operator()?;
        let sign =
            |name, target| SignedHead::sign(&operator, &Head { name, generation: 1, target: Some(target) });
        let key = NodeKey::generate();
        let mut heads = Heads::new(operator.trust_root());
        heads.merge(sign(Head::member(NAME), key.node_id().0)?.bytes())?;
        heads.merge(sign(format!("{HEAD}{ALL}"), object.0)?.bytes())?;
        let config = SwarmConfig {
            key,
            fabric: FabricTag::of(operator.trust_root().as_bytes()),
            heads,
            listen: vec![(ADDRESS, SWARM_PORT).into()],
            first_peers: vec![(ORIGIN, SWARM_PORT).into(), (cluster.listed.address, SWARM_PORT).into()],
            mdns: false,
            me: MemberInfo::new(NAME, ADDRESS),
            objects: Arc::new(store),
            shutdown: CancellationToken::new(),
        };
        let host = cluster.lab.host_at(NAME, format!("{ADDRESS}/16").parse()?, &cluster.switch)?;
        // The threads of the runtime inherit the host's network.
        let (runtime, swarm) = host.run_in(|| {
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            let (swarm, mut events) = runtime.block_on(Swarm::start_private(config, 0))?;
            runtime.spawn(async move { while events.recv().await.is_some() {} });
            anyhow::Ok((runtime, swarm))
        })??;
        let states = machines.iter().map(|machine| record(machine, 1, State::Staged));
        runtime.block_on(swarm.put_replaceable(states.collect::<Result<_, _>>()?))?;

        let others = Self { swarm, machines, steps: 0, runtime };
        let mut waiting: Vec<&Machine> = others.machines.iter().collect();
        waiting.push(&cluster.listed);
        wait_for(cluster, &waiting, State::Staged)?;
        Ok(others)
    }

    /// Reboots one machine after the other.
    pub(crate) fn reboot_for(&mut self, time: Duration) -> anyhow::Result<()> {
        let pause = Duration::from_secs(1) / BOOTS_PER_SECOND / BOOT.len() as u32;
        let began = Instant::now();
        let mut next = began;
        while next < began + time {
            let (machine, state) = self.step(self.steps);
            let record = record(machine, self.steps as u64 + 2, state)?;
            self.runtime.block_on(self.swarm.put_replaceable(vec![record]))?;
            self.steps += 1;
            next += pause;
            std::thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        Ok(())
    }

    /// Checks that the real machine has received the last step.
    pub(crate) fn check_arrival(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let (machine, state) = self.step(self.steps.checked_sub(1).context("WINDOW is 0")?);
        wait_for(cluster, &[machine], state)
    }

    fn step(&self, number: usize) -> (&Machine, State) {
        (&self.machines[number / BOOT.len() % self.machines.len()], BOOT[number % BOOT.len()])
    }
}

/// Returns a state with the fields that all releases read, in their order.
fn record(machine: &Machine, change: u64, state: State) -> anyhow::Result<(NewRecord, Succession)> {
    let system = ("node", "1", None::<ObjectId>);
    // The stage, the failure, the spare memory, the configuration, its problem, and whether a reboot is needed.
    let condition = ("running", "", 0_u32, 0_u64, "", false);
    let step = Step { rollout: ROLLOUT, state, ..Step::default() };
    let value =
        codec::encode("state", &(change, &machine.name, Some(machine.address), system, condition, step))?;
    Ok((
        NewRecord { topic: STATES, key: machine.mac.to_vec(), value, lifetime: None },
        Succession::Counter(change),
    ))
}

/// Waits until the node of the real machine reports all these `machines` in this `state`.
fn wait_for(cluster: &Cluster, machines: &[&Machine], state: State) -> anyhow::Result<()> {
    let directory = cluster.machine.root.join("run/bootfabric");
    let has_arrived = || {
        // Its exit status says that the rollout is not over.
        let output = cluster.command("rollout status --json --state").arg(&directory).output().ok()?;
        let rollouts: Vec<RolloutStatus> = serde_json::from_slice(&output.stdout).ok()?;
        let known = &rollouts.iter().find(|known| known.rollout.id == ROLLOUT)?.machines;
        let in_state: BTreeSet<&str> = known
            .iter()
            .filter(|machine| machine.state == state)
            .map(|machine| machine.name.as_str())
            .collect();
        machines.iter().all(|machine| in_state.contains(machine.name.as_str())).then_some(())
    };
    wait_until("the steps of the machines", DEADLINE, has_arrived).with_context(|| cluster.machine.log())
}
