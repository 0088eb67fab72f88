//! Cables of the lab: their rates and faults, split switches, and services that are blocked.

use std::time::Duration;

use anyhow::{bail, ensure};
use clap::ValueEnum;
use model::limits::Rate;
use netlab::{Impairment, LinkShape, Port};

use super::request::{LinkChange, Service};
use super::{Daemon, RunningNode};
use crate::machine::Machine;
use crate::topology::MachineInstance;
use crate::units::Time;

/// The faults applied to the links of a node, or to the uplink of a switch.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Cable {
    pub(super) is_down: bool,
    rate: Option<Rate>,
    faults: Impairment,
    /// The services that are blocked.
    pub(super) silent: Vec<Service>,
}

impl Cable {
    pub(super) fn change(&mut self, change: &LinkChange) {
        self.is_down = change.up.map_or(self.is_down && !change.clear, |up| !up);
        self.rate = change.rate.or(self.rate.filter(|_| !change.resets_rate));
        self.faults = change.apply_to(self.faults);
    }

    /// Updates a link whose previous state was `before`. Without a fault it has the rate `usual`.
    fn apply(&self, port: &Port, before: &Self, usual: Option<Rate>) -> anyhow::Result<()> {
        if self.rate != before.rate {
            match self.rate.or(usual) {
                Some(rate) => port.shape(shape(rate))?,
                None => port.unshape()?,
            }
        }
        if self.faults != before.faults {
            port.impair(self.faults)?;
        }
        if self.silent != before.silent {
            let ports = self.silent.iter().flat_map(|service| service.ports());
            port.silence(&ports.copied().collect::<Vec<_>>())?;
        }
        match (before.is_down, self.is_down) {
            (false, true) => port.down()?,
            (true, false) => port.up()?,
            _ => {}
        }
        Ok(())
    }

    /// Checks that the requests of machines can reach all services behind this cable.
    pub(super) fn check_services(&self) -> Result<(), String> {
        if self.faults.loss >= 1.0 {
            return Err("its link loses all frames".to_owned());
        }
        if self.faults.corrupt >= 1.0 {
            return Err("its link corrupts all frames".to_owned());
        }
        match self.silent.iter().find_map(ValueEnum::to_possible_value) {
            Some(service) => {
                Err(format!("{} is silenced: `bootfabric lab fault speak` ends that", service.get_name()))
            }
            None => Ok(()),
        }
    }

    /// Names each fault.
    fn describe(&self) -> Vec<String> {
        let Impairment { loss, duplicate, corrupt, reorder, delay, jitter } = self.faults;
        let mut faults = Vec::from_iter(self.is_down.then(|| "link down".to_owned()));
        faults.extend(self.rate.map(|rate| format!("rate {rate}")));
        for (name, part) in
            [("loss", loss), ("duplicate", duplicate), ("corrupt", corrupt), ("reorder", reorder)]
        {
            // Rounded, because the part is a binary fraction.
            faults.extend((part > 0.0).then(|| format!("{name} {}%", (part * 1e8).round() / 1e6)));
        }
        for (name, time) in [("delay", delay), ("jitter", jitter)] {
            faults.extend((!time.is_zero()).then(|| format!("{name} {time:?}")));
        }
        let services = self.silent.iter().filter_map(ValueEnum::to_possible_value);
        faults.extend(services.map(|service| format!("{} silenced", service.get_name())));
        faults
    }
}

impl Daemon {
    pub(super) fn cable(&self, name: &str) -> Cable {
        self.cables.lock().get(name).cloned().unwrap_or_default()
    }

    /// Returns the ports of a node, or the uplink of a switch. A node that is off has none.
    pub(super) fn ports(&self, name: &str) -> anyhow::Result<Vec<Port>> {
        match self.uplinks.get(name) {
            Some(port) => Ok(vec![port.clone()]),
            None if self.switches.contains_key(name) => bail!("the switch {name} has no uplink"),
            None => Ok(self.node(name)?.on.map_or_default(|on| on.ports())),
        }
    }

    /// Returns the faults of a node or switch that are in force.
    pub(super) fn faults_of(&self, name: &str) -> Vec<String> {
        let mut faults = self.cable(name).describe();
        faults.extend(self.splits.lock().get(name).map(|away| format!("split from {}", away.join(" "))));
        faults.extend(self.damaged.lock().contains_key(name).then(|| "image corrupted".to_owned()));
        faults
    }

    /// Calls [`Self::connect`] for the port of a machine.
    pub(super) fn connect_machine(&self, machine: &MachineInstance<'_>, port: &Port) -> anyhow::Result<()> {
        self.connect(&machine.name, 0, port, machine.text.switch.get_ref(), machine.text.blocked)
    }

    /// Applies the switch's settings and the current faults to the newly created `port` of the node `name`.
    ///
    /// `number` is the port's index in the node. `blocked` is the node's own spanning-tree delay, if the topology sets one.
    pub(super) fn connect(
        &self,
        name: &str,
        number: usize,
        port: &Port,
        switch: &str,
        blocked: Option<Time>,
    ) -> anyhow::Result<()> {
        port.filter(self.topology.filter_at(switch, name))?;
        if self.splits.lock().get(switch).is_some_and(|away| away.iter().any(|other| other == name)) {
            self.switch(switch)?.isolate(port)?;
        }
        let cable = self.cable(name);
        cable.apply(port, &Cable::default(), self.usual_rate(name, number))?;
        match self.topology.blocked_at(switch, blocked) {
            // The kernel refuses to block a port that is down.
            Some(time) if !cable.is_down => block(port, time),
            _ => Ok(()),
        }
    }

    /// Returns the rate that the topology file gives to the port `number` of a node, or to an uplink.
    fn usual_rate(&self, name: &str, number: usize) -> Option<Rate> {
        self.topology.rate_of(name).filter(|_| number == 0)
    }

    /// Changes the cables of nodes, and uplinks if `with_switches`. A node that is off gets the change at its power-on.
    pub(super) fn change_cables(
        &self,
        names: &[String],
        with_switches: bool,
        change: impl Fn(&mut Cable),
    ) -> anyhow::Result<()> {
        let _one_at_a_time = self.powering.lock();
        for name in self.select(names, with_switches)? {
            let before = self.cable(&name);
            let mut cable = before.clone();
            change(&mut cable);
            let Impairment { reorder, delay, jitter, .. } = cable.faults;
            ensure!(
                reorder == 0.0 || !(delay + jitter).is_zero(),
                "reordering requires a delay: add `--delay 5ms`"
            );
            for (number, port) in self.ports(&name)?.iter().enumerate() {
                cable.apply(port, &before, self.usual_rate(&name, number))?;
            }
            self.cables.lock().insert(name.clone(), cable.clone());
            if let Ok(RunningNode::Machine(Machine::Emulated(machine))) = self.on(&name)
                && machine.is_running()
                && cable.is_down != before.is_down
            {
                machine.set_all_carriers(!cable.is_down)?;
            }
            self.block_if_hung(&name)?;
        }
        Ok(())
    }

    /// Blocks the port of a light machine that hangs. Each change of its link or its bridge lets the port forward again.
    fn block_if_hung(&self, name: &str) -> anyhow::Result<()> {
        if let Ok(RunningNode::Machine(Machine::Light(machine))) = self.on(name)
            && self.watched(name).is_hung()
            && !self.cable(name).is_down
        {
            machine.host().port().forward(false)?;
        }
        Ok(())
    }

    /// Partitions the switch `name`: cuts the nodes and switches in `away` off from its other ports.
    pub(super) fn split(&self, name: &str, away: &[String]) -> anyhow::Result<()> {
        let _one_at_a_time = self.powering.lock();
        let switch = self.switch(name)?;
        ensure!(!self.splits.lock().contains_key(name), "{name} is split already: `lab fault heal {name}`");
        let away = self.select(away, true)?;
        let mut ports = Vec::new();
        for other in &away {
            ensure!(
                self.topology.is_plugged_into(other, name),
                "{other} is not plugged into {name}: split the switch that it is plugged into, or cut its link"
            );
            ports.extend(self.ports(other)?.into_iter().filter(|port| port.belongs_to(switch)));
        }
        switch.split(&ports.iter().collect::<Vec<_>>())?;
        self.splits.lock().insert(name.to_owned(), away.clone());
        away.iter().try_for_each(|other| self.block_if_hung(other))
    }

    /// Joins the halves of a switch, or restores the image of a host.
    pub(super) fn heal(&self, name: &str) -> anyhow::Result<()> {
        let is_split = self.splits.lock().contains_key(name);
        let is_damaged = self.damaged.lock().contains_key(name);
        if !is_split
            && !is_damaged
            && let Some((switch, _)) =
                self.splits.lock().iter().find(|(_, away)| away.iter().any(|other| other == name))
        {
            bail!("{name} is cut off by the split of {switch}: `lab fault heal {switch}`");
        }
        if self.host(name).is_some() {
            return self.restore(name);
        }
        let _one_at_a_time = self.powering.lock();
        self.switch(name)?.heal()?;
        let away = self.splits.lock().remove(name).unwrap_or_default();
        away.iter().try_for_each(|other| self.block_if_hung(other))
    }
}

pub(super) fn shape(rate: Rate) -> LinkShape {
    LinkShape::rate(rate.bytes_per_second().saturating_mul(8))
}

/// Blocks a switch port for some time, as spanning tree does after the link comes up.
fn block(port: &Port, time: Duration) -> anyhow::Result<()> {
    port.forward(false)?;
    let port = port.clone();
    std::thread::spawn(move || {
        std::thread::sleep(time);
        // The machine may be off by now.
        let _ = port.forward(true);
    });
    Ok(())
}
