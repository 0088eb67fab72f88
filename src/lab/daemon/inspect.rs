//! Inspects a lab: node states, each machine's phases, and metrics.

use anyhow::ensure;
use model::families::number_in;
use netlab::Process;

use super::addresses::main_address;
use super::request::{Measure, NodeStatus};
use super::{Daemon, Node, RunningHost, RunningNode};
use crate::page::Lane;
use crate::topology::{HostSection, MachineSection};

#[expect(clippy::cast_precision_loss, reason = "figures for people")]
fn float(number: u64) -> f64 {
    number as f64
}

impl Daemon {
    pub(super) fn measure(&self, measure: Measure, name: &str) -> anyhow::Result<f64> {
        ensure!(self.topology.kinds().contains_key(name), "the lab has no `{name}`");
        match measure {
            Measure::MegabytesIn => Ok(float(self.received(name)?) / 1e6),
            Measure::CopiesIn => self.copies_in(name),
            Measure::Boots => {
                let is_machine = self.topology.machines().iter().any(|machine| machine.name == name);
                ensure!(is_machine, "{name} is no machine, so it has no boots");
                Ok(self.history_of(name).boots.into())
            }
        }
    }

    /// Returns the bytes that a node has received since its power-on, or a switch over its uplink.
    fn received(&self, name: &str) -> anyhow::Result<u64> {
        let _settled = self.powering.lock();
        let ports = self.ports(name)?;
        ensure!(!ports.is_empty(), "{name} is off: `bootfabric lab power on {name}`");
        let mut bytes = self.node(name).map_or(0, |node| node.received_earlier);
        for port in ports {
            bytes += port.counters()?.to_node.bytes;
        }
        Ok(bytes)
    }

    /// Returns how many copies of the root a machine has received.
    /// For a switch, sums what the machines below it have received, without what they sent to each other.
    fn copies_in(&self, name: &str) -> anyhow::Result<f64> {
        let machines = self.topology.machines();
        let inside =
            machines.iter().filter(|machine| machine.name == name || self.is_below(machine.text, name));
        let inside: Vec<_> = inside.map(|machine| self.history_of(&machine.name)).collect();
        ensure!(!inside.is_empty(), "there is no machine at `{name}`");
        let is_far = |source: &&serde_json::Value| {
            let address = source["address"].as_str().and_then(|address| address.parse().ok());
            let number = address.map(|address| number_in(address).to_string());
            inside.len() == 1 || inside.iter().all(|own| Some(&own.address) != number.as_ref())
        };
        let mut copy = 0;
        let mut received = 0;
        for event in inside.iter().flat_map(|machine| &machine.roots) {
            copy = event.number("bytes").unwrap_or(0).max(copy);
            let sources = event.field("sources").and_then(serde_json::Value::as_array);
            let far = sources.into_iter().flatten().filter(is_far);
            received += far.filter_map(|source| source["bytes"].as_u64()).sum::<u64>();
        }
        ensure!(copy > 0, "no machine at `{name}` has a complete root yet");
        Ok(float(received) / float(copy))
    }

    /// Whether a machine is behind the uplink of a switch.
    fn is_below(&self, machine: &MachineSection, switch: &str) -> bool {
        self.topology.switches_from(machine.switch.get_ref()).any(|name| name == switch)
    }

    pub(super) fn inspect(&self) -> anyhow::Result<Vec<NodeStatus>> {
        let switches = self.switches.iter().map(|(name, switch)| {
            Ok(NodeStatus {
                name: name.clone(),
                kind: "switch".into(),
                switches: self.topology.uplink(name).into_iter().map(str::to_owned).collect(),
                state: "on".into(),
                namespace: switch.namespace().name().to_owned(),
                interface: "br0".into(),
                faults: self.faults_of(name),
                ..NodeStatus::default()
            })
        });
        let configuration = self.configuration();
        let _settled = self.powering.lock();
        let nodes = self.nodes.lock().clone();
        let machines = self.topology.machines();
        let nodes = nodes.into_iter().map(|(name, node)| {
            let machine = machines.iter().find(|machine| machine.name == name);
            let status = match (self.host(&name), machine) {
                (Some(host), _) => self.inspect_host(&name, host, &node)?,
                (None, Some(machine)) => self.inspect_machine(&name, machine.text, &node),
                (None, None) => NodeStatus::default(),
            };
            let address = main_address(configuration.as_deref(), status.address.clone());
            Ok(NodeStatus { faults: self.faults_of(&name), name, address, ..status })
        });
        switches.chain(nodes).collect()
    }

    pub(super) fn inspect_host(
        &self,
        name: &str,
        text: &HostSection,
        node: &Node,
    ) -> anyhow::Result<NodeStatus> {
        let written = text.address.as_ref().and_then(|addresses| addresses.get_ref().0.first().cloned());
        let mut status = NodeStatus {
            kind: "host".into(),
            switches: text.switch.get_ref().0.clone(),
            state: "off".into(),
            address: written.unwrap_or_default().split('/').next().unwrap_or_default().to_owned(),
            environment: self.environment(name)?,
            ..NodeStatus::default()
        };
        if let Some(RunningNode::Host(RunningHost { host, processes, .. })) = &node.on {
            status.state = "on".into();
            status.namespace = host.namespace().name().to_owned();
            status.interface = host.interface().to_owned();
            status.log = processes.last().map(|process| process.log_path().to_owned());
            let boot = self.watched(name);
            if !boot.address().is_empty() {
                boot.address().clone_into(&mut status.address);
            }
            let has_failed = |process: &&Process| {
                process.exit_status().is_ok_and(|status| status.is_some_and(|status| !status.success()))
            };
            if let Some(ended) = processes.iter().find(has_failed) {
                status.state = "failed".into();
                status.problem = reason_in(&ended.log_tail());
            }
        }
        Ok(status)
    }

    pub(super) fn inspect_machine(&self, name: &str, text: &MachineSection, node: &Node) -> NodeStatus {
        let mut status = NodeStatus {
            kind: "machine".into(),
            switches: vec![text.switch.get_ref().clone()],
            state: "off".into(),
            light: self.topology.is_light(text),
            ..NodeStatus::default()
        };
        if let Some(RunningNode::Machine(machine)) = &node.on {
            let boot = self.watched(name);
            if machine.is_running() {
                boot.phase().clone_into(&mut status.state);
            }
            boot.address().clone_into(&mut status.address);
            status.problem = boot.problem().map_or_default(|failure| failure.why.clone());
            let (namespace, interface) = machine.interface();
            status.namespace = namespace.name().to_owned();
            status.interface = interface.to_owned();
            status.log = machine.console_path().map(Into::into);
        }
        status
    }

    /// Returns what each machine did until now.
    pub fn lanes(&self) -> Vec<Lane> {
        let lane = |name: String, light: bool| {
            let mut parts = self.history_of(&name).parts;
            if let Some(last) = parts.last_mut() {
                last.to = self.lab.elapsed().as_secs_f64();
            }
            let console = self.machine(&name).map_or(String::new(), |machine| machine.console_tail());
            Lane { name, parts, console, light }
        };
        let machines = self.topology.machines().into_iter();
        machines.map(|machine| lane(machine.name, self.topology.is_light(machine.text))).collect()
    }
}

/// Returns the line of a `log` that says why its program has failed.
fn reason_in(log: &str) -> String {
    let lines = || log.lines().map(str::trim).filter(|line| !line.is_empty());
    let error = lines().rfind(|line| line.starts_with("error:") || line.starts_with("bootfabric:"));
    error.or_else(|| lines().next_back()).unwrap_or("its program has failed without a message").to_owned()
}
