//! Powers on the hosts of a topology, with their interfaces, fabric directories and programs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use netlab::{Host, Process};
use operator::home::Home;

use super::addresses::{add_ipv6, families_at};
use super::cables::{block, shape};
use super::{Daemon, On};
use crate::spawn_up;
use crate::topology::{HostSection, router};

impl Daemon {
    pub(super) fn start_host(&self, name: &str, text: &HostSection) -> anyhow::Result<On> {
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
        let program = self.program.parent().unwrap_or(Path::new("/")).display();
        let path = std::env::var("PATH").unwrap_or_default();
        all.insert("PATH".to_owned(), format!("{program}:{path}"));
        Ok(all)
    }
}
