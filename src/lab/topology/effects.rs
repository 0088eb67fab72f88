//! Finds the fields of a topology file that would have no effect, and machines that no server could reach.

use std::collections::BTreeSet;

use super::Topology;
use super::check::Mistakes;
use crate::probe::{fits, health_command};

impl Topology {
    pub(super) fn check_effects(&self, mistakes: &mut Mistakes) {
        for (name, switch) in &self.switch {
            if switch.rate.is_some() && switch.uplink.is_none() && switch.subnet.is_none() {
                let why =
                    "this is the rate of an uplink: add `uplink`, or set `link` on its hosts and machines";
                mistakes.add(name.span(), &format!("switch.{}.rate", name.get_ref()), why.to_owned());
            }
        }
        for (name, _) in self.host.iter().filter(|(_, host)| !host.node && !host.options.is_empty()) {
            let why = "these are options of `bootfabric up`: add `node = true`, or remove them";
            mistakes.add(name.span(), &format!("host.{}.options", name.get_ref()), why.to_owned());
        }
        if !fits(&health_command(&self.health)) {
            mistakes.add(
                0..0,
                "health",
                "the command is too long: put it into a file of the image".to_owned(),
            );
        }
        self.check_fabric_is_used(mistakes);
    }

    /// Refuses what needs a fabric, in a lab that gets none.
    fn check_fabric_is_used(&self, mistakes: &mut Mistakes) {
        if self.fabric.is_some() || self.host.values().any(|host| host.node) {
            return;
        }
        let needs_node = [
            ("[image]", !self.image.is_empty()),
            ("`init`", !self.init.is_empty()),
            ("`config`", self.config.is_some()),
            ("a light machine", self.machine.values().any(|machine| self.is_light(machine))),
        ];
        if let Some((what, _)) = needs_node.into_iter().find(|(_, is_there)| *is_there) {
            let at = self.host.keys().chain(self.machine.keys()).next().map_or(0..0, toml::Spanned::span);
            mistakes.add(
                at,
                "host",
                format!("{what} needs a host that runs `bootfabric up`: give one `node = true`"),
            );
        }
    }

    /// Refuses a switch with machines from which no cable leads to a host, if other switches have hosts.
    pub(super) fn check_connections(&self, mistakes: &mut Mistakes) {
        let with_hosts = self.host.values().flat_map(|host| &host.switch.get_ref().0);
        let served: BTreeSet<&str> = with_hosts.map(|switch| self.top_of(switch)).collect();
        let tops: BTreeSet<&str> =
            self.machine.values().map(|machine| self.top_of(machine.switch.get_ref())).collect();
        for top in tops.difference(&served).filter(|top| !served.is_empty() && !self.is_in_site(top)) {
            if let Some((name, switch)) = self.switch.get_key_value(*top)
                && switch.subnet.is_none()
                && switch.uplink.is_none()
            {
                let why = "its machines can reach no host: add `uplink`, or `subnet` and [router]";
                mistakes.add(name.span(), &format!("switch.{top}"), why.to_owned());
            }
        }
    }
}
