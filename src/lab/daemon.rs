//! Owns a lab that a topology file describes, and handles commands until the lab is destroyed.
//!
//! | module | owns |
//! |---|---|
//! | [`request`] | requests and responses |
//! | `addresses` | IPv4 and IPv6 addresses, by the fabric's configuration |
//! | `bmcs` | the emulated BMCs of machines |
//! | `cables` | rates, faults, splits |
//! | `hosts` | the interfaces, directories and programs of hosts |
//! | `inspect` | node states and metrics |
//! | `machines` | the firmware, cards and disks of machines |
//! | `server` | answering requests on the socket |
//! | `shell` | commands in machines, over a serial port |
//! | `site` | the other computers of the site, and the watch over its leases |
//! | `wait` | waiting for the state of a host or machine |
//!
//! The daemon is the first process of its namespaces: when it exits, the kernel kills and removes everything in them.

mod addresses;
mod bmcs;
mod cables;
mod hosts;
mod inspect;
mod machines;
pub mod request;
mod server;
pub(crate) mod shell;
mod site;
mod wait;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use netlab::{Host, Lab, Machine, Port, Process, Switch};
use parking_lot::Mutex;

use crate::damage;
use crate::site::Report;
use crate::topology::{Admit, HostSection, Topology, matches};
use cables::{Cable, block, shape};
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
    commands: AtomicU64,
    /// Held while the power of nodes changes.
    powering: Mutex<()>,
    /// The network of the BMCs, if there are any.
    management: OnceLock<bmcs::Management>,
    /// What the site has seen, if there is one.
    site: Mutex<Report>,
}

/// A host or machine.
#[derive(Clone, Default)]
struct Node {
    on: Option<On>,
    /// Index of the first event since it was powered on.
    since: u64,
    /// The variables of its UEFI, which survive a power cycle.
    variables: Option<PathBuf>,
}

#[derive(Clone)]
enum On {
    Host(Host, Vec<Process>),
    Machine(Machine),
}

impl On {
    fn port(&self) -> &Port {
        match self {
            Self::Host(host, _) => host.port(),
            Self::Machine(machine) => machine.port(),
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
            commands: AtomicU64::new(1),
            powering: Mutex::default(),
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
        // Before the first node changes the directory that the others copy.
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

    fn node(&self, name: &str) -> anyhow::Result<Node> {
        self.nodes.lock().get(name).cloned().with_context(|| format!("there is no node `{name}`"))
    }

    fn switch(&self, name: &str) -> anyhow::Result<&Switch> {
        self.switches.get(name).with_context(|| format!("there is no switch `{name}`"))
    }

    fn on(&self, name: &str) -> anyhow::Result<On> {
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
            On::Machine(machine) => Ok(machine),
            On::Host(..) => bail!("{name} is a host, not a machine"),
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
            ensure!(!matching.is_empty(), "there is no `{pattern}`, only {}", known.join(", "));
            selected.extend(matching);
        }
        compact::sort(&mut selected);
        selected.dedup();
        Ok(selected)
    }

    /// Powers a node on if it is off.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(crate) fn power_on(&self, name: &str) -> anyhow::Result<()> {
        match self.node(name)?.on {
            // The machine has switched itself off.
            Some(On::Machine(machine)) if !machine.is_running() => self.power_off(name)?,
            Some(_) => return Ok(()),
            None => {}
        }
        let node = self.node(name)?;
        let since = self.lab.timeline().next_index();
        let on = match self.host(name) {
            Some(host) => self.start_host(name, host)?,
            None => self.start_machine(name, &node)?,
        };
        let cable = self.cables.lock().get(name).cloned().unwrap_or_default();
        let machines = self.topology.machines();
        let machine = machines.iter().find(|machine| machine.name == name);
        let blocked =
            machine.and_then(|it| self.topology.blocked_at(it.text.switch.get_ref(), it.text.blocked));
        let filter = machine.map(|machine| self.topology.filter_at(machine.text.switch.get_ref(), name));
        let filtered = on.port().filter(filter.unwrap_or_default()).map_err(Into::into);
        let connected =
            filtered.and_then(|()| cable.apply(on.port(), &Cable::default())).and_then(|()| match blocked {
                // The kernel refuses this for a port that is down.
                Some(time) if !cable.is_down => block(on.port(), time),
                _ => Ok(()),
            });
        if let Err(error) = connected {
            // Otherwise its name would remain in use.
            match on {
                On::Host(host, _) => {
                    let _ = host.delete();
                }
                On::Machine(machine) => {
                    let _ = machine.delete();
                }
            }
            return Err(error);
        }
        self.nodes.lock().insert(name.to_owned(), Node { on: Some(on), since, ..node });
        Ok(())
    }

    /// Cuts the power of a node.
    ///
    /// # Errors
    /// If it cannot be removed.
    pub(crate) fn power_off(&self, name: &str) -> anyhow::Result<()> {
        let node = self.node(name)?;
        let Some(on) = node.on else { return Ok(()) };
        let mut variables = node.variables;
        match on {
            On::Host(host, _) => host.delete()?,
            On::Machine(machine) => {
                machine.delete()?;
                variables = Some(machine.variables().to_owned()).filter(|file| file.exists());
            }
        }
        self.nodes.lock().insert(name.to_owned(), Node { on: None, variables, ..node });
        Ok(())
    }

    fn power(&self, action: Power, names: &[String]) -> anyhow::Result<()> {
        let _one_at_a_time = self.powering.lock();
        for name in self.select(names, false)? {
            match action {
                Power::On => self.power_on(&name)?,
                Power::Off => self.power_off(&name)?,
                Power::Cycle => {
                    self.power_off(&name)?;
                    self.power_on(&name)?;
                }
                Power::Hang => self.machine(&name)?.pause()?,
                Power::Resume => self.machine(&name)?.resume()?,
            }
        }
        Ok(())
    }

    /// Corrupts the root that a host serves. The file is first replaced by a copy: the real fabric may share it.
    fn corrupt(&self, names: &[String]) -> anyhow::Result<()> {
        let _one_at_a_time = self.powering.lock();
        for name in self.select(names, false)? {
            ensure!(
                self.host(&name).is_some_and(|host| host.node),
                "{name} is not a host with `node = true`"
            );
            self.power_off(&name)?;
            let blobs = self.home_of(&name)?.join("store/blobs");
            // Choose the root that a machine loaded last, else the largest blob.
            let events = self.lab.timeline().events();
            let roots = events.iter().filter(|event| event.text("role") == Some("root"));
            let named = roots.filter_map(|event| event.text("blob").filter(|blob| !blob.contains('/')));
            let mut loaded = named.map(|blob| blobs.join(blob));
            let loaded = loaded.rfind(|blob| blob.exists());
            let files = std::fs::read_dir(&blobs)?.flatten();
            let sizes = files.filter_map(|file| Some((file.metadata().ok()?.len(), file.path())));
            let largest = sizes.max().map(|(_, blob)| blob);
            let root = loaded.or(largest).context("it has no image")?;
            // Restore an intact copy: the root may be damaged already, and a node does not start with a damaged one.
            let blob = root.file_name().unwrap_or_default().display();
            let whole = self.lab.directory().join(format!("{name}.{blob}.whole"));
            if !whole.exists() {
                std::fs::copy(&root, &whole)?;
            }
            let copy = root.with_extension("copy");
            std::fs::copy(&whole, &copy)?;
            std::fs::rename(&copy, &root)?;
            self.power_on(&name)?;
            // A node checks its store when it starts, so damage the file only afterwards.
            self.wait_until_serving(&name, self.topology.patience())?;
            damage(&root)?;
        }
        Ok(())
    }

    /// Runs a `bootfabric` command on the first host that is a node, which has the operator's key.
    ///
    /// # Errors
    /// If the command fails, with its output.
    pub(crate) fn operate(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let (name, _) = self.topology.host.iter().find(|(_, host)| host.node).context("no host is a node")?;
        let On::Host(host, _) = self.on(name.get_ref())? else { bail!("{name:?} is not a host") };
        let mut command = host.command(&self.program);
        let output = command.args(arguments).envs(self.environment(name.get_ref())?).output()?;
        ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Admits every machine that asks to join a private fabric, for the lifetime of the lab, unless the topology leaves
    /// that to the operator.
    pub fn admit_all(self: &Arc<Self>) {
        if self.topology.admit == Admit::Operator {
            return;
        }
        let daemon = Arc::clone(self);
        let mut events = self.lab.timeline().subscribe();
        std::thread::spawn(move || {
            loop {
                let event = events.next_within(Duration::from_secs(3600));
                if event.is_some_and(|event| event.is("member-waiting"))
                    && let Err(error) = daemon.operate(&["member", "admit", "--waiting"])
                {
                    tracing::warn!(?error, "a machine cannot be admitted");
                }
            }
        });
    }
}
