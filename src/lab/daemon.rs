//! Owns a lab that a topology file describes, and handles commands until the lab is destroyed.
//!
//! | module | owns |
//! |---|---|
//! | [`request`] | requests and responses |
//! | `addresses` | IPv4 and IPv6 addresses, by the fabric's configuration |
//! | `bmcs` | the emulated BMCs of machines |
//! | `cables` | rates, faults, splits |
//! | `inspect` | node states and metrics |
//! | `machines` | the firmware, cards and disks of machines |
//! | `shell` | commands in machines, over a serial port |
//! | `site` | the other computers of the site, and the watch over its leases |
//!
//! The daemon is the first process of its namespaces: when it exits, the kernel kills and removes everything in them.

mod addresses;
mod bmcs;
mod cables;
mod inspect;
mod machines;
pub mod request;
pub(crate) mod shell;
mod site;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use netlab::{Host, Lab, Machine, Port, Process, Switch, wait_until};
use operator::home::Home;
use parking_lot::Mutex;

use crate::boot_watch::{Failure, watch};
use crate::show::Show;
use crate::site::Report;
use crate::topology::{Admit, HostSection, Topology, matches, router};
use crate::{damage, spawn_up};
use addresses::{add_ipv6, families_at};
use cables::{Cable, block, shape};
use request::{Answer, Executed, Power, Request, Service, State, send};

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
        selected.sort();
        selected.dedup();
        Ok(selected)
    }

    /// Powers a node on if it is off.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(crate) fn power_on(&self, name: &str) -> anyhow::Result<()> {
        match self.node(name)?.on {
            // It has switched itself off.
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
                On::Host(host, _) => drop(host.delete()),
                On::Machine(machine) => drop(machine.delete()),
            }
            return Err(error);
        }
        self.nodes.lock().insert(name.to_owned(), Node { on: Some(on), since, ..node });
        Ok(())
    }

    fn start_host(&self, name: &str, text: &HostSection) -> anyhow::Result<On> {
        let switches = &text.switch.get_ref().0;
        let addresses = text.address.as_ref().map_or(&[][..], |addresses| &addresses.get_ref().0);
        let host = self.lab.host(name, self.switch(switches.first().context("no switch is given")?)?)?;
        let started = self.set_up_host(&host, name, text, addresses);
        // Otherwise its name would remain in use.
        let processes = started.inspect_err(|_| drop(host.delete()))?;
        Ok(On::Host(host, processes))
    }

    /// Connects a new host and starts its programs.
    fn set_up_host(
        &self,
        host: &Host,
        name: &str,
        text: &HostSection,
        addresses: &[String],
    ) -> anyhow::Result<Vec<Process>> {
        let is_router = self.topology.router.is_some() && name == router::ROUTER;
        let keeps_mac = is_router || self.topology.is_site_host(name);
        let configuration = self.configuration();
        let mut options: Vec<&str> = text.options.iter().map(String::as_str).collect();
        for (number, above) in text.switch.get_ref().0.iter().enumerate() {
            let interface = format!("eth{number}");
            let port =
                if number > 0 { host.connect(self.switch(above)?, &interface)? } else { host.port().clone() };
            port.filter(self.topology.filter_at(above, name))?;
            if let Some(time) = self.topology.blocked_at(above, text.blocked) {
                block(&port, time)?;
            }
            if let Some(address) = addresses.get(number) {
                if let Some(mac) = router::mac_at(address).filter(|_| keeps_mac) {
                    host.namespace().ip(&["link", "set", &interface, "address", &mac])?;
                }
                let families = families_at(configuration.as_ref(), address);
                // A node adds its IPv6 address by itself. Without IPv4 it takes the written address as its number.
                if !text.node || number > 0 {
                    add_ipv6(host, &interface, address, families)?;
                } else if !families.has_ipv4() {
                    if !options.iter().any(|option| option.starts_with("--address")) {
                        options.extend(["--address", address.as_str()]);
                    }
                    continue;
                }
                host.namespace().ip(&["address", "add", address, "dev", &interface])?;
                let gateway =
                    self.topology.gateway_at(above).or(self.topology.site_gateway(name, above, address));
                if let Some(router) = gateway.filter(|_| number == 0) {
                    host.namespace().ip(&["route", "add", "default", "via", &router.to_string()])?;
                }
            }
        }
        // The cables of the lab's router have the rates of the switches.
        if let Some(rate) = text.link.or(self.topology.defaults.link).filter(|_| !is_router) {
            host.port().shape(shape(rate))?;
        }
        self.connect_to_bmcs(host)?;
        let mut processes = Vec::new();
        if text.node {
            let home = self.home_of(name)?;
            processes.push(spawn_up(host, &self.program, &home, &self.state_of(name), &options)?);
        }
        if let Some(run) = &text.run {
            let run = match &configuration {
                Some(configuration) if is_router => self.topology.router_with_ipv6(run, configuration),
                _ => run.clone(),
            };
            let mut command = host.command("sh");
            command.args(["-c", run.as_str()]).envs(self.environment(name)?);
            processes.push(host.spawn("run", &mut command)?);
        }
        Ok(processes)
    }

    /// Returns the fabric directory of a host. The first node uses the lab's own directory; the others get a copy.
    fn home_of(&self, name: &str) -> anyhow::Result<PathBuf> {
        let first = self.topology.host.iter().find(|(_, host)| host.node);
        if first.is_some_and(|(first, _)| first.get_ref() == name) {
            return Ok(self.home.clone());
        }
        // Outside of the directory that `--keep` preserves, because it contains keys.
        let own = self.home.with_file_name(format!("{name}.fabric"));
        if !own.exists() {
            Home::at(Some(&self.home))?.copy_to(&own)?;
        }
        Ok(own)
    }

    fn state_of(&self, name: &str) -> PathBuf {
        self.lab.directory().join(format!("{name}.state"))
    }

    /// Returns the environment variables that commands on a host need to find its node.
    fn environment(&self, name: &str) -> anyhow::Result<BTreeMap<String, String>> {
        let is_node = self.host(name).is_some_and(|host| host.node);
        // Always set the directory, so that commands never use this computer's real fabric.
        let home = if is_node { self.home_of(name)? } else { self.home.clone() };
        let text = |path: PathBuf| path.to_string_lossy().into_owned();
        let mut all = BTreeMap::from([
            ("BOOTFABRIC_DIR".to_owned(), text(home)),
            ("BOOTFABRIC_STATE".to_owned(), text(self.state_of(name))),
            ("BOOTFABRIC_IN_LAB".to_owned(), "1".to_owned()),
        ]);
        let program = self.program.parent().unwrap_or(Path::new("/")).display();
        let path = std::env::var("PATH").unwrap_or_default();
        all.insert("PATH".to_owned(), format!("{program}:{path}"));
        Ok(all)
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

    /// Waits up to `within` for a machine to become healthy. Gives up early if it retries a step for `retry_timeout`.
    /// `rollout_from` is the index of the first event to consider, if a rollout reboots it.
    ///
    /// # Errors
    /// If it is off. The inner error is the reason why it is not healthy.
    pub(crate) fn wait_until_healthy(
        &self,
        name: &str,
        rollout_from: Option<u64>,
        within: Duration,
        retry_timeout: Duration,
    ) -> anyhow::Result<Result<(), Failure>> {
        let machine = self.machine(name)?;
        let since = self.node(name)?.since;
        let from = rollout_from.unwrap_or(since);
        Ok(watch(self.lab.timeline(), &machine, from, rollout_from.is_some(), within, retry_timeout))
    }

    /// Waits until a node boots others.
    ///
    /// # Errors
    /// If it does not, or is off.
    pub(crate) fn wait_until_serving(&self, name: &str, within: Duration) -> anyhow::Result<()> {
        self.wait_for(State::Serving, name, within)
    }

    fn wait(self: &Arc<Self>, state: State, names: &[String], within: Duration) -> anyhow::Result<()> {
        let names = self.select(names, false)?;
        // In threads, so that the first failure ends the wait.
        let (done, results) = std::sync::mpsc::channel();
        for name in &names {
            let daemon = Arc::clone(self);
            let name = name.clone();
            let done = done.clone();
            std::thread::spawn(move || done.send(daemon.wait_for(state, &name, within)));
        }
        drop(done);
        for _ in &names {
            results.recv().context("a waiting thread exited")??;
        }
        Ok(())
    }

    fn wait_for(&self, state: State, name: &str, within: Duration) -> anyhow::Result<()> {
        let what = format!("{name} to be {state:?}").to_lowercase();
        match (state, self.node(name)?.on) {
            (State::Off, None) => {}
            (State::Off, Some(On::Machine(machine))) => drop(machine.wait_for_end(within)?),
            (State::Off, Some(On::Host(..))) => {
                wait_until(&what, within, || self.node(name).ok()?.on.is_none().then_some(()))?;
            }
            (State::Healthy, Some(On::Machine(_))) => {
                if let Err(failure) = self.wait_until_healthy(name, None, within, within)? {
                    let remedy = Some(failure.remedy).filter(|remedy| !remedy.is_empty());
                    let remedy = remedy.map_or(String::new(), |remedy| format!("\n  → {remedy}"));
                    let console = failure.console.replace('\n', "\n  | ");
                    bail!("{name}: {}: {}{remedy}\n  | {console}", failure.phase, failure.why);
                }
            }
            (State::Serving | State::Healthy, Some(on)) => {
                let since = self.node(name)?.since;
                let is_node = |event: &netlab::Event| {
                    event.index >= since && event.node == name && event.is("node-started")
                };
                match &on {
                    // Other hosts are ready as soon as they are on.
                    On::Host(..) if !self.host(name).is_some_and(|host| host.node) => {}
                    On::Host(_, processes) => wait_until(&what, within, || {
                        if self.lab.timeline().events().iter().any(|event| is_node(event)) {
                            return Some(Ok(()));
                        }
                        let ended = processes.iter().find(|process| !process.is_running())?;
                        Some(Err(anyhow!("{name}: {}", ended.describe())))
                    })??,
                    On::Machine(_) => drop(self.lab.timeline().wait_for(&what, within, is_node)?),
                }
            }
            (_, None) => bail!("{name} is off: `bootfabric lab power on {name}`"),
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

    fn execute(&self, name: &str, command: &str, within: Duration) -> anyhow::Result<Executed> {
        let id = self.commands.fetch_add(1, Ordering::Relaxed);
        shell::execute(&self.machine(name)?, id, command, within)
    }

    fn handle(self: &Arc<Self>, request: &Request) -> anyhow::Result<serde_json::Value> {
        let done = serde_json::Value::Null;
        match request {
            Request::Inspect => return Ok(serde_json::to_value(self.inspect()?)?),
            Request::Power(action, names) => self.power(*action, names)?,
            Request::Link(names, change) => self.change_cables(names, true, |cable| {
                cable.is_down = change.up.map_or(cable.is_down, |up| !up);
                cable.rate = change.rate.or(cable.rate);
                cable.faults = change.apply_to(cable.faults);
            })?,
            Request::Split(switch, away) => self.split(switch, away)?,
            Request::Heal(switch) => self.switch(switch)?.heal()?,
            Request::Silence(names, services) => {
                let ports = services.iter().flat_map(|service: &Service| service.ports()).copied();
                let ports: Vec<u16> = ports.collect();
                self.change_cables(names, false, |cable| cable.silent.clone_from(&ports))?;
            }
            Request::Corrupt(names) => self.corrupt(names)?,
            Request::Wait(state, names, within) => self.wait(*state, names, Duration::from_secs(*within))?,
            Request::Execute(name, command, within) => {
                let executed = self.execute(name, command, Duration::from_secs(*within))?;
                return Ok(serde_json::to_value(executed)?);
            }
            Request::Type(name, text) => self.machine(name)?.console().send(text)?,
            Request::Measure(measure, name) => return Ok(self.measure(*measure, name)?.into()),
            Request::Screen(name, with_scrolled) => {
                let screen = self.machine(name)?.screen()?;
                let scrolled = if *with_scrolled { screen.scrolled } else { String::new() };
                return Ok((scrolled + &screen.visible).into());
            }
            Request::Site => return Ok(serde_json::to_value(self.site_report()?)?),
            Request::Lanes => return Ok(serde_json::to_value(self.lanes())?),
            Request::Destroy => {}
        }
        Ok(done)
    }

    /// Serves requests until one destroys the lab, then exits with `status`.
    ///
    /// # Errors
    /// If the socket fails.
    pub fn serve(self: &Arc<Self>, listener: &UnixListener, status: i32) -> anyhow::Result<()> {
        for stream in listener.incoming() {
            let daemon = Arc::clone(self);
            let stream = stream?;
            std::thread::spawn(move || {
                // Fails if the client has exited or sent an invalid request.
                let _ = daemon.answer(&stream, status);
            });
        }
        Ok(())
    }

    fn answer(self: &Arc<Self>, stream: &UnixStream, status: i32) -> anyhow::Result<()> {
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line)?;
        let request: Request = serde_json::from_str(&line)?;
        if matches!(request, Request::Wait(..)) {
            let nodes = self.inspect().unwrap_or_default();
            for node in nodes.iter().filter(|node| node.kind == "host" && node.state == "failed") {
                send(stream, &Answer::Message(format!("{} does not work: {}", node.name, node.problem)))?;
            }
        }
        let show = matches!(request, Request::Wait(..)).then(|| {
            let stream = stream.try_clone();
            Show::since(self.lab.timeline(), self.lab.timeline().next_index(), move |line| {
                // The request continues even if the client disconnects.
                let _ = stream.as_ref().map(|stream| send(stream, &Answer::Message(line.to_owned())));
            })
        });
        let answer = self.handle(&request);
        drop(show);
        let answer = answer.map_or_else(|error| Answer::Failed(format!("{error:#}")), Answer::Done);
        send(stream, &answer)?;
        if request == Request::Destroy {
            // The kernel kills everything else in the namespaces.
            std::process::exit(status);
        }
        Ok(())
    }
}
