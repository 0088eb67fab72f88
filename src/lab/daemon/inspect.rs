//! Inspects a lab: node states, each machine's phases, and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::ensure;
use model::families::number_in;
use netlab::Process;

use super::addresses::main_address;
use super::request::{Measure, NodeStatus};
use super::{Daemon, Node, On};
use crate::boot_watch::{BootWatch, console_tail};
use crate::page::{Lane, Part};
use crate::topology::{HostSection, MachineSection};

impl Daemon {
    pub(super) fn measure(&self, measure: Measure, name: &str) -> anyhow::Result<f64> {
        #[expect(clippy::cast_precision_loss, reason = "figures for people")]
        let float = |number: u64| number as f64;
        let events = self.lab.timeline().events();
        let received = || anyhow::Ok(float(self.port(name)?.counters()?.to_node.bytes));
        Ok(match measure {
            Measure::MegabytesIn => received()? / 1e6,
            Measure::CopiesIn => {
                let machines = self.topology.machines();
                let inside = machines
                    .iter()
                    .filter(|machine| machine.name == name || self.is_below(machine.text, name));
                let inside: BTreeMap<&str, String> = inside
                    .map(|machine| {
                        (machine.name.as_str(), self.watched(&machine.name, 0).address().to_owned())
                    })
                    .collect();
                ensure!(!inside.is_empty(), "there is no machine at `{name}`");
                let is_ours = |event: &&Arc<netlab::Event>| {
                    event.text("role") == Some("root") && inside.contains_key(event.node.as_str())
                };
                let mut copy = 0;
                let mut received = 0;
                for event in events.iter().filter(|event| event.is("blob-complete")).filter(is_ours) {
                    copy = event.number("bytes").unwrap_or(0).max(copy);
                    let sources = event.field("sources").and_then(serde_json::Value::as_array);
                    let is_far = |source: &&serde_json::Value| {
                        let address = source["address"].as_str().and_then(|it| it.parse().ok());
                        let number = address.map(|address| number_in(address).to_string());
                        inside.len() == 1 || inside.values().all(|own| Some(own) != number.as_ref())
                    };
                    let far = sources.into_iter().flatten().filter(is_far);
                    received += far.filter_map(|source| source["bytes"].as_u64()).sum::<u64>();
                }
                ensure!(copy > 0, "no machine at `{name}` has a complete root yet");
                float(received) / float(copy)
            }
            Measure::Boots => {
                let starts = |event: &&Arc<netlab::Event>| event.node == name && event.is("handed-over");
                float(events.iter().filter(starts).count() as u64)
            }
        })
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
                ..NodeStatus::default()
            })
        });
        let configuration = self.configuration();
        let nodes = self.nodes.lock().clone();
        let machines = self.topology.machines();
        let nodes = nodes.into_iter().map(|(name, node)| {
            let machine = machines.iter().find(|machine| machine.name == name);
            let status = match (self.host(&name), machine) {
                (Some(host), _) => self.inspect_host(&name, host, &node)?,
                (None, Some(machine)) => self.inspect_machine(&name, machine.text, &node),
                (None, None) => NodeStatus::default(),
            };
            let address = main_address(configuration.as_ref(), status.address.clone());
            Ok(NodeStatus { name, address, ..status })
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
        if let Some(On::Host(host, processes)) = &node.on {
            status.state = "on".into();
            status.namespace = host.namespace().name().to_owned();
            status.interface = host.interface().to_owned();
            status.log = processes.last().map(|process| process.log_path().to_owned());
            let boot = self.watched(name, node.since);
            if !boot.address().is_empty() {
                boot.address().clone_into(&mut status.address);
            }
            let has_failed = |process: &&Process| {
                process.exit_status().is_ok_and(|status| status.is_some_and(|status| !status.success()))
            };
            if let Some(ended) = processes.iter().find(has_failed) {
                status.state = "failed".into();
                status.problem = ended.log_tail().trim().lines().last().unwrap_or_default().to_owned();
            }
        }
        Ok(status)
    }

    pub(super) fn inspect_machine(&self, name: &str, text: &MachineSection, node: &Node) -> NodeStatus {
        let mut status = NodeStatus {
            kind: "machine".into(),
            switches: vec![text.switch.get_ref().clone()],
            state: "off".into(),
            ..NodeStatus::default()
        };
        if let Some(On::Machine(machine)) = &node.on {
            let boot = self.watched(name, node.since);
            if machine.is_running() {
                boot.phase().clone_into(&mut status.state);
            }
            boot.address().clone_into(&mut status.address);
            status.problem = boot.problem().map(|failure| failure.why.clone()).unwrap_or_default();
            status.namespace = machine.namespace().name().to_owned();
            status.interface = "br0".into();
            status.log = text.serial.then(|| machine.console().transcript_path().to_owned());
        }
        status
    }

    pub(super) fn watched(&self, name: &str, since: u64) -> BootWatch {
        let mut boot = BootWatch::new(false);
        let events = self.lab.timeline().since(since);
        events.iter().filter(|event| event.node == name).for_each(|event| boot.handle_event(event));
        boot
    }

    /// Returns what each machine did until now.
    pub fn lanes(&self) -> Vec<Lane> {
        let events = self.lab.timeline().events();
        let now = self.lab.elapsed().as_secs_f64();
        let lane = |name: String| {
            let mut boot = BootWatch::new(false);
            let mut parts = Vec::<Part>::new();
            for event in events.iter().filter(|event| event.node == name) {
                boot.handle_event(event);
                if parts.last().is_none_or(|part| part.what != boot.phase()) {
                    let at = event.at.as_secs_f64();
                    parts.iter_mut().rev().take(1).for_each(|part| part.to = at);
                    parts.push(Part { what: boot.phase().to_owned(), from: at, to: now });
                }
            }
            let console = self.machine(&name).map_or(String::new(), |machine| console_tail(&machine));
            Lane { name, parts, console }
        };
        self.topology.machines().into_iter().map(|machine| lane(machine.name)).collect()
    }
}
