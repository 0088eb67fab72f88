//! Owns a lab that a topology file describes, and handles commands until the lab is destroyed.
//!
//! | module | owns |
//! |---|---|
//! | [`request`] | requests and responses |
//! | `addresses` | IPv4 and IPv6 addresses, by the fabric's configuration |
//! | `bmcs` | the emulated BMCs of machines |
//! | `cables` | rates, faults, splits |
//! | `corrupt` | damaged images on hosts |
//! | `history` | what each node has done, from the events |
//! | `hosts` | the interfaces, directories and programs of hosts |
//! | `inspect` | node states and metrics |
//! | `light` | light machines, and their reboots |
//! | `machines` | the firmware, NICs and disks of emulated machines |
//! | `server` | answering requests on the socket |
//! | `shell` | commands in machines, over a serial port |
//! | `site` | the other computers of the site, and the watch over its leases |
//! | `wait` | waiting for the state of a host or machine |
//!
//! In the daemon's modules, a node is any host or machine of the topology. A host is a network namespace that runs programs,
//! such as `bootfabric up` if it has `node = true`. A site is a simulated existing network with its own DHCP server.
//!
//! The daemon is the first process of its namespaces: when it exits, the kernel kills and removes everything in them.

mod addresses;
mod bmcs;
mod cables;
mod corrupt;
mod history;
mod hosts;
mod inspect;
mod light;
mod machines;
pub mod request;
mod server;
pub(crate) mod shell;
mod site;
mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use netlab::{Host, Lab, Port, Process, Switch};
use parking_lot::{Mutex, ReentrantMutex};

use crate::machine::Machine;
use crate::site::Report;
use crate::topology::{Admit, HostSection, Topology, matches};
use cables::{Cable, shape};
use history::History;
use request::Power;

/// A lab.
pub struct Daemon {
    lab: Lab,
    topology: Topology,
    /// The program that nodes run.
    program: PathBuf,
    /// The operator's directory with the images.
    home: PathBuf,
    switches: BTreeMap<String, Switch>,
    /// The uplink of each switch.
    uplinks: BTreeMap<String, Port>,
    nodes: Mutex<BTreeMap<String, Node>>,
    /// Link faults by node or switch. They persist across power cycles.
    cables: Mutex<BTreeMap<String, Cable>>,
    /// The nodes and switches that each split switch has cut off.
    splits: Mutex<BTreeMap<String, Vec<String>>>,
    /// The blobs that `fault corrupt` has damaged, by host.
    damaged: Mutex<BTreeMap<String, BTreeSet<PathBuf>>>,
    history: Mutex<History>,
    /// The id of the next shell command that is sent to a machine.
    commands: AtomicU64,
    /// Held while the power or the cables of nodes change.
    powering: ReentrantMutex<()>,
    /// The network of the BMCs, if there are any.
    management: OnceLock<bmcs::ManagementNetwork>,
    /// What the site has seen, if there is one.
    site: Mutex<Report>,
}

/// A host or machine.
#[derive(Clone, Default)]
struct Node {
    on: Option<RunningNode>,
    /// Index of the first event since it was powered on.
    since: u64,
    /// The variables of its UEFI, which survive a power cycle.
    variables: Option<PathBuf>,
    /// The bytes that a light machine has received before its last reboot.
    received_earlier: u64,
}

#[derive(Clone)]
enum RunningNode {
    Host(RunningHost),
    Machine(Machine),
}

#[derive(Clone)]
struct RunningHost {
    host: Host,
    /// One for each of its switches.
    ports: Vec<Port>,
    processes: Vec<Process>,
}

impl RunningNode {
    fn ports(&self) -> Vec<Port> {
        match self {
            Self::Host(running) => running.ports.clone(),
            Self::Machine(machine) => vec![machine.port().clone()],
        }
    }

    fn power_off(&self) -> anyhow::Result<()> {
        match self {
            Self::Host(running) => Ok(running.host.delete()?),
            Self::Machine(machine) => machine.power_off(),
        }
    }
}

impl Daemon {
    /// Creates the lab and its switches. `home` is an operator's directory with the images, and `keep` a directory in
    /// which consoles and events are preserved.
    ///
    /// # Errors
    /// If the lab cannot be made.
    pub fn new(topology: Topology, program: &Path, home: &Path, keep: Option<&Path>) -> anyhow::Result<Self> {
        let lab = Lab::keeping(topology.name(), keep)?;
        let mut switches = BTreeMap::new();
        for (name, text) in &topology.switch {
            let switch = lab.switch(name.get_ref())?;
            if text.ipv4 == Some(false) {
                switch.drop_ipv4()?;
            }
            switches.insert(name.get_ref().clone(), switch);
        }
        let mut uplinks = BTreeMap::new();
        for (name, text) in &topology.switch {
            let above = text.uplink.as_ref().and_then(|above| switches.get(above.get_ref()));
            if let (Some(above), Some(switch)) = (above, switches.get(name.get_ref())) {
                let port = above.connect(switch)?;
                if let Some(rate) = text.rate {
                    port.shape(shape(rate))?;
                }
                uplinks.insert(name.get_ref().clone(), port);
            }
        }
        let hosts = topology.host.keys().map(|name| name.get_ref().clone());
        let machines = topology.machines().into_iter().map(|machine| machine.name);
        let nodes = hosts.chain(machines).map(|name| (name, Node::default())).collect();
        Ok(Self {
            lab,
            program: program.to_owned(),
            home: home.to_owned(),
            switches,
            uplinks,
            nodes: Mutex::new(nodes),
            cables: Mutex::default(),
            splits: Mutex::default(),
            damaged: Mutex::default(),
            history: Mutex::default(),
            commands: AtomicU64::new(1),
            powering: ReentrantMutex::default(),
            management: OnceLock::new(),
            site: Mutex::default(),
            topology,
        })
    }

    /// Returns the lab.
    pub(crate) fn lab(&self) -> &Lab {
        &self.lab
    }

    /// Powers on the nodes that are initially on: hosts first, because the machines need them.
    ///
    /// # Errors
    /// If one of them cannot be started.
    pub fn power_on_all(&self) -> anyhow::Result<()> {
        // Copy the fabric's directory for the other hosts now, before the first `bootfabric up` changes it.
        for (name, _) in self.topology.host.iter().filter(|(_, host)| host.node) {
            self.home_of(name.get_ref())?;
        }
        for (name, _) in self.topology.host.iter().filter(|(_, host)| host.on) {
            self.power_on(name.get_ref()).with_context(|| format!("host {}", name.get_ref()))?;
        }
        for machine in self.topology.machines().into_iter().filter(|machine| machine.text.on) {
            self.power_on(&machine.name)?;
        }
        Ok(())
    }

    /// Returns a node, but not in the middle of a power cycle.
    fn node(&self, name: &str) -> anyhow::Result<Node> {
        let _settled = self.powering.lock();
        self.nodes.lock().get(name).cloned().with_context(|| format!("there is no node `{name}`"))
    }

    fn switch(&self, name: &str) -> anyhow::Result<&Switch> {
        self.switches.get(name).with_context(|| format!("there is no switch `{name}`"))
    }

    fn on(&self, name: &str) -> anyhow::Result<RunningNode> {
        self.node(name)?.on.with_context(|| format!("{name} is off: `bootfabric lab power on {name}`"))
    }

    fn host(&self, name: &str) -> Option<&HostSection> {
        self.topology.host.get(name)
    }

    /// Returns a machine that is on.
    ///
    /// # Errors
    /// If it is off, or a host.
    pub(crate) fn machine(&self, name: &str) -> anyhow::Result<Machine> {
        match self.on(name)? {
            RunningNode::Machine(machine) => Ok(machine),
            RunningNode::Host(..) => bail!("{name} is a host, not a machine"),
        }
    }

    /// Returns an emulated machine that is on.
    ///
    /// # Errors
    /// If it is off, light, or a host.
    pub(crate) fn emulated(&self, name: &str) -> anyhow::Result<netlab::Machine> {
        match self.machine(name)? {
            Machine::Emulated(machine) => Ok(machine),
            Machine::Light(_) => {
                bail!("{name} is a light machine, which has no screen or keyboard: use `lab exec`")
            }
        }
    }

    /// Returns the names that match `patterns`, where `*` is a wildcard.
    fn select(&self, patterns: &[String], with_switches: bool) -> anyhow::Result<Vec<String>> {
        let mut known: Vec<String> = self.nodes.lock().keys().cloned().collect();
        if with_switches {
            known.extend(self.uplinks.keys().cloned());
        }
        let mut selected: Vec<String> = Vec::new();
        for pattern in patterns {
            let matching: Vec<_> = known.iter().filter(|name| matches(pattern, name)).cloned().collect();
            if matching.is_empty() && self.switches.contains_key(pattern) {
                let remedy = if with_switches { "it has no uplink" } else { "name hosts or machines" };
                bail!("`{pattern}` is a switch: {remedy}");
            }
            ensure!(!matching.is_empty(), "there is no `{pattern}`, only {}", known.join(", "));
            selected.extend(matching);
        }
        selected.sort();
        selected.dedup();
        Ok(selected)
    }

    /// Powers a node on if it is off.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(crate) fn power_on(&self, name: &str) -> anyhow::Result<()> {
        let _one_at_a_time = self.powering.lock();
        match self.node(name)?.on {
            // The machine has switched itself off.
            Some(RunningNode::Machine(machine)) if !machine.is_running() => self.power_off(name)?,
            Some(_) => return Ok(()),
            None => {}
        }
        let node = self.node(name)?;
        let since = self.lab.timeline().next_index();
        let on = match self.host(name) {
            Some(host) => RunningNode::Host(self.start_host(name, host)?),
            None => RunningNode::Machine(self.start_machine(name, &node)?),
        };
        self.nodes.lock().insert(name.to_owned(), Node { on: Some(on), since, ..node });
        Ok(())
    }

    /// Cuts the power of a node.
    ///
    /// # Errors
    /// If it cannot be removed.
    pub(crate) fn power_off(&self, name: &str) -> anyhow::Result<()> {
        let _one_at_a_time = self.powering.lock();
        let node = self.node(name)?;
        let Some(on) = node.on else { return Ok(()) };
        on.power_off()?;
        let variables = match on {
            RunningNode::Machine(Machine::Emulated(machine)) => {
                Some(machine.variables().to_owned()).filter(|file| file.exists())
            }
            _ => None,
        };
        self.nodes.lock().insert(name.to_owned(), Node { on: None, variables, received_earlier: 0, ..node });
        Ok(())
    }

    fn power(&self, action: Power, names: &[String]) -> anyhow::Result<()> {
        let _one_at_a_time = self.powering.lock();
        let names = self.select(names, false)?;
        if matches!(action, Power::Off | Power::Cycle) {
            // All lose their power before the first one returns, as in a power failure.
            names.iter().try_for_each(|name| self.power_off(name))?;
        }
        for name in &names {
            match action {
                Power::Off => {}
                Power::On | Power::Cycle => self.power_on(name)?,
                Power::Hang | Power::Resume => self.set_hung(name, action == Power::Hang)?,
            }
        }
        Ok(())
    }

    fn set_hung(&self, name: &str, is_hung: bool) -> anyhow::Result<()> {
        match self.machine(name)? {
            Machine::Emulated(machine) if is_hung => Ok(machine.pause()?),
            Machine::Emulated(machine) => Ok(machine.resume()?),
            Machine::Light(machine) => self.pause_light(name, &machine, is_hung),
        }
    }

    /// Runs a `bootfabric` command on the first host that is a node, which has the operator's key.
    ///
    /// # Errors
    /// If the command fails, with its output.
    pub(crate) fn operate(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let (name, _) = self.topology.host.iter().find(|(_, host)| host.node).context("no host is a node")?;
        let RunningNode::Host(RunningHost { host, .. }) = self.on(name.get_ref())? else {
            bail!("{name:?} is not a host")
        };
        let mut command = host.command(&self.program);
        let output = command.args(arguments).envs(self.environment(name.get_ref())?).output()?;
        ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Admits every machine that asks to join, for the lifetime of the lab, unless the topology leaves
    /// that to the operator.
    pub fn admit_all(self: &Arc<Self>) {
        if self.topology.admit == Admit::Operator {
            return;
        }
        let daemon = Arc::clone(self);
        let mut events = self.lab.timeline().subscribe();
        std::thread::spawn(move || {
            let mut seen = std::collections::BTreeSet::new();
            loop {
                let event = events.next_within(Duration::from_secs(3600));
                let Some(event) = event.filter(|event| event.is("member-waiting")) else { continue };
                // `--waiting` skips unknown machines, so admit those by id. Do that only once, so that a revoked one stays out.
                let unlisted = event.text("name").filter(|name| name.starts_with("node-"));
                let is_new = unlisted.is_some_and(|name| seen.insert(name.to_owned()));
                let which = event.text("node").filter(|_| is_new).unwrap_or("--waiting");
                if let Err(error) = daemon.operate(&["member", "admit", which]) {
                    tracing::warn!(?error, "a machine cannot be admitted");
                }
            }
        });
    }
}
