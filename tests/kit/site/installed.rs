//! A machine that is installed on a disk.

use std::process::Command;

use anyhow::Context;
use model::node_options::NodeConfig;
use netlab::{Host, Process};

use super::machine::{mac_of, plug};
use super::{DEADLINE, Site};
use crate::parts::run;

impl Site {
    /// Starts the machine `name` in rack 0 from a disk with the operator's store, as `image install` writes one.
    ///
    /// It has a new key, no address and no peers. Returns when it boots others.
    pub fn start_installed(&self, name: &str) -> anyhow::Result<(Host, Process)> {
        let operator = &self.home.operator;
        let host = plug(&self.lab, &self.racks.switches[0], name, mac_of(name), self.racks.network)?;
        let config = NodeConfig { volatile: false, ..operator.config_of(&host)? };
        if !config.store.exists() {
            run(Command::new("cp").arg("-a").arg(self.home.store()).arg(&config.store));
        }
        let events = host.events().from_now();
        let process = operator.start_bare_agent(&self.home.stage.program, &host, &config)?;
        events.wait_for_name("node-started", DEADLINE).with_context(|| process.describe())?;
        Ok((host, process))
    }
}
