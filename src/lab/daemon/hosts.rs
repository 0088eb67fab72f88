//! Powers on the hosts of a topology, with their interfaces, fabric directories and programs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use fabric::id::Hash;
use netlab::{Host, Mac};
use operator::home::Home;

use super::addresses::{add_ipv6, families_at};
use super::cables::shape;
use super::{Daemon, RunningHost};
use crate::spawn_up;
use crate::topology::light::LIGHT_MACHINES;
use crate::topology::twin::IN_TWIN;
use crate::topology::{HostSection, router};

/// Returns the MAC address of an interface of a host. It outlasts a power cycle, as ARP caches expect.
pub(super) fn host_mac(host: &str, interface: &str) -> Mac {
    let [a, b, c, d, ..] = *Hash::of(format!("{host} {interface}").as_bytes()).as_bytes();
    Mac([0x02, 0x48, a, b, c, d])
}

impl Daemon {
    pub(super) fn start_host(&self, name: &str, text: &HostSection) -> anyhow::Result<RunningHost> {
        let switches = &text.switch.get_ref().0;
        let addresses = text.address.as_ref().map_or(&[][..], |addresses| &addresses.get_ref().0);
        let switch = self.switch(switches.first().context("no switch is given")?)?;
        let host = self.lab.host_with_mac(name, host_mac(name, "eth0"), switch)?;
        // Delete the host after a failure, or its name would remain in use.
        self.set_up_host(&host, name, text, addresses).inspect_err(|_| drop(host.delete()))
    }

    /// Connects a new host and starts its programs.
    fn set_up_host(
        &self,
        host: &Host,
        name: &str,
        text: &HostSection,
        addresses: &[String],
    ) -> anyhow::Result<RunningHost> {
        let is_router = self.topology.router.is_some() && name == router::ROUTER;
        let mut ports = Vec::new();
        let configuration = self.configuration();
        let mut options: Vec<&str> = text.options.iter().map(String::as_str).collect();
        for (number, above) in text.switch.get_ref().0.iter().enumerate() {
            let interface = format!("eth{number}");
            let port = match number {
                0 => host.port().clone(),
                _ => host.connect_with_mac(self.switch(above)?, &interface, host_mac(name, &interface))?,
            };
            ports.push(port);
            if let Some(address) = addresses.get(number) {
                let families = families_at(configuration.as_deref(), address);
                // `bootfabric up` adds its IPv6 address by itself. Without IPv4, it derives that from `--address`.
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
        if let Some(rate) = self.topology.rate_of(name) {
            host.port().shape(shape(rate))?;
        }
        for (number, (port, switch)) in ports.iter().zip(&text.switch.get_ref().0).enumerate() {
            self.connect(name, number, port, switch, text.blocked)?;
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
        Ok(RunningHost { host: host.clone(), ports, processes })
    }

    /// Returns the fabric directory of a host. The first node uses the lab's own directory; the others get a copy.
    pub(super) fn home_of(&self, name: &str) -> anyhow::Result<PathBuf> {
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
    pub(super) fn environment(&self, name: &str) -> anyhow::Result<BTreeMap<String, String>> {
        let is_node = self.host(name).is_some_and(|host| host.node);
        // Always set the directory, so that commands never use this computer's real fabric.
        let home = if is_node { self.home_of(name)? } else { self.home.clone() };
        let text = |path: PathBuf| path.to_string_lossy().into_owned();
        let mut all = BTreeMap::from([
            ("BOOTFABRIC_DIR".to_owned(), text(home)),
            ("BOOTFABRIC_STATE".to_owned(), text(self.state_of(name))),
            ("BOOTFABRIC_IN_LAB".to_owned(), "1".to_owned()),
        ]);
        if self.topology.is_twin() {
            all.insert(IN_TWIN.to_owned(), "1".to_owned());
        }
        if let Some(which) = self.topology.light_machines() {
            all.insert(LIGHT_MACHINES.to_owned(), which.to_owned());
        }
        let program = self.program.parent().unwrap_or(Path::new("/")).display();
        let path = std::env::var("PATH").unwrap_or_default();
        all.insert("PATH".to_owned(), format!("{program}:{path}"));
        Ok(all)
    }
}
