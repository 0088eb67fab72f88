//! Powers on light machines, and does for them what an emulator would: it reboots them and stops their network.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use model::node_options::NodeConfig;
use netlab::Host;
use operator::home::Home;
use serde_json::json;

use super::cables::shape;
use super::wait::health_event;
use super::{Daemon, RunningNode};
use crate::boot_watch::HEALTH;
use crate::light::init::RESET;
use crate::light::{self, Spec};
use crate::machine::Machine;
use crate::probe::HEALTH_LIMIT;
use crate::topology::MachineInstance;
use crate::topology::families::BootOver;

/// The unpacked roots, in the lab's own `/run`. They vanish with the lab, whatever their permissions are.
const ROOTS: &str = "/run/roots";
/// Pause between two attempts of the first health check.
const RETRY: Duration = Duration::from_secs(1);

impl Daemon {
    pub(super) fn start_light(&self, machine: &MachineInstance<'_>) -> anyhow::Result<light::Machine> {
        let MachineInstance { name, mac, text } = machine;
        let host = self.lab.host_with_mac(name, *mac, self.switch(text.switch.get_ref())?)?;
        let start = || {
            if let Some(rate) = self.topology.rate_of(name) {
                host.port().shape(shape(rate))?;
            }
            self.connect_machine(machine, host.port())?;
            let spec = self.spec_of(machine, &host)?;
            self.lab
                .timeline()
                .note(name, json!({"event": "power-on", "firmware": "light", "mac": mac.to_string()}));
            light::Machine::power_on(host.clone(), spec)
        };
        // Delete the host after a failure, or its name would remain in use.
        start().inspect_err(|_| drop(host.delete()))
    }

    fn spec_of(&self, machine: &MachineInstance<'_>, host: &Host) -> anyhow::Result<Spec> {
        let fabric = self.fabric()?;
        let settings = fabric.settings()?;
        let configuration = fabric.configuration(&settings)?;
        let trust_root = Home::at(Some(&self.home))?.trust_root()?;
        let node = NodeConfig {
            private: settings.private,
            light: true,
            ..NodeConfig::booted(&machine.name, host.interface(), machine.mac.to_string(), trust_root)
        };
        let memory_mib = self.topology.memory_of(machine.text).into();
        Ok(Spec {
            uses_ipv6: self.topology.boot_over(machine.text, Some(&configuration))? == BootOver::Ipv6,
            ..Spec::new(&self.program, node, Path::new(ROOTS), memory_mib)
        })
    }

    /// Stops or continues a light machine. Its port stops too, or the real kernel would answer for it.
    pub(super) fn pause_light(
        &self,
        name: &str,
        machine: &light::Machine,
        is_paused: bool,
    ) -> anyhow::Result<()> {
        machine.set_paused(is_paused)?;
        self.lab.timeline().note(name, json!({"event": if is_paused { "pause" } else { "resume" }}));
        // The kernel refuses to change the forwarding state of a port that is down.
        if !self.cable(name).is_down {
            machine.host().port().forward(!is_paused)?;
        }
        Ok(())
    }

    /// Follows the events for the lifetime of the lab. It checks each light machine after its boot, and reboots it on request.
    pub fn follow_events(self: &Arc<Self>) {
        let daemon = Arc::clone(self);
        let mut events = self.lab.timeline().subscribe();
        std::thread::spawn(move || {
            loop {
                let Some(event) = events.next_within(Duration::from_secs(3600)) else { continue };
                daemon.history.lock().catch_up(daemon.lab.timeline());
                if !event.is("handed-over") && !event.is(RESET) {
                    continue;
                }
                let daemon = Arc::clone(&daemon);
                std::thread::spawn(move || {
                    let Some(machine) = daemon.light_machine_of(&event) else { return };
                    if !event.is(RESET) {
                        daemon.check_first_health(&machine, &event);
                    } else if let Err(error) = daemon.reboot_light(&machine, &event) {
                        tracing::warn!(?error, "{} cannot reboot", event.node);
                    }
                });
            }
        });
    }

    /// Returns the light machine that has written `event`, unless it has lost its power since.
    fn light_machine_of(&self, event: &netlab::Event) -> Option<Machine> {
        let node = self.node(&event.node).ok().filter(|node| node.since <= event.index)?;
        match node.on? {
            RunningNode::Machine(machine @ Machine::Light(_)) => Some(machine),
            _ => None,
        }
    }

    /// Runs the health check after the event `booted`, with retries, as the lab's script does in an emulated machine.
    fn check_first_health(&self, machine: &Machine, booted: &netlab::Event) {
        let began = Instant::now();
        let mut result = self.check_health(machine);
        while result.is_err() && began.elapsed().as_secs() < HEALTH_LIMIT && machine.is_running() {
            std::thread::sleep(RETRY);
            result = self.check_health(machine);
        }
        let _settled = self.powering.lock();
        if self.light_machine_of(booted).is_some() {
            self.lab.timeline().note(&booted.node, health_event(HEALTH, &result));
        }
    }

    fn reboot_light(&self, machine: &Machine, request: &netlab::Event) -> anyhow::Result<()> {
        let _one_at_a_time = self.powering.lock();
        if self.light_machine_of(request).is_none() {
            return Ok(());
        }
        let name = &request.node;
        let received = self.node(name)?.received_earlier + machine.port().counters()?.to_node.bytes;
        self.power_off(name)?;
        self.nodes.lock().entry(name.clone()).or_default().received_earlier = received;
        self.power_on(name)
    }
}
