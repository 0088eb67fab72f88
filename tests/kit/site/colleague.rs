//! A second computer that signs for the fabric: that of a colleague, or of a CI job.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, ensure};
use netlab::{Host, Process};
use serde_json::Value;

use super::machine::{mac_of, plug};
use super::{DEADLINE, Site, Version};
use crate::eventually;
use crate::operator::{Operator, PARTS, each};
use crate::parts::run;

/// The address of the colleague's computer, in the rack of the first operator.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 9);

pub struct Colleague {
    pub operator: Operator,
    name: String,
    node: Option<(Host, Process)>,
}

impl Colleague {
    /// Copies the directory of the first operator. The copy gets the key `name`, and knows nothing that comes later.
    pub fn copy(site: &Site, name: &str) -> anyhow::Result<Self> {
        let first = &site.home.operator;
        let operator = Operator::new(&first.program, site.lab.directory().join(name))?;
        operator.make_parts()?;
        site.home.run(&format!("backup {}", operator.path("backup").display()))?;
        operator.done("restore backup")?;
        operator.done(&format!("key replace {name}"))?;
        // A backup lacks the addresses of the other nodes, and the switches pass no multicast.
        run(Command::new("cp").arg(first.path("home/store/peers.json")).arg(operator.path("home/store")));
        Ok(Self { operator, name: name.to_owned(), node: None })
    }

    /// Builds something else under the name of `version`.
    pub fn build(&self, version: &Version) -> anyhow::Result<()> {
        fs::write(self.operator.path("root/built"), format!("{:?}", std::time::SystemTime::now()))?;
        let Version { image, number } = version;
        self.operator.done(&format!("image build --name {image} --version {number} --fast {PARTS}")).map(drop)
    }

    /// Plugs the computer in, and runs `up` until it has a peer.
    pub fn arrive(&mut self, site: &Site) -> anyhow::Result<()> {
        let host =
            plug(&site.lab, &site.racks.switches[0], &self.name, mac_of(&self.name), site.racks.network)?;
        site.racks.network.configure(&host, format!("{ADDRESS}/22").parse()?)?;
        let process = self.operator.up_on(&host)?;
        self.node = Some((host, process));
        self.wait("status", |status| each(&status["peers"]).any(|peer| peer["connected"] == true))
    }

    /// Cuts the computer off, or connects it again. Its link stays up.
    pub fn set_connected(&self, is_connected: bool) -> anyhow::Result<()> {
        let (host, _) = self.node.as_ref().context("the colleague is away")?;
        Ok(host.port().forward(is_connected)?)
    }

    /// Repeats a command until its JSON is as `wanted`.
    pub fn wait(&self, words: &str, wanted: impl Fn(&Value) -> bool) -> anyhow::Result<()> {
        eventually(&format!("`{words}` on {} is right", self.name), DEADLINE, || {
            let json = self.operator.json(words)?;
            ensure!(wanted(&json), "it is {json}");
            Ok(())
        })
    }

    /// Ends `up`, and unplugs the computer.
    pub fn leave(self) -> anyhow::Result<()> {
        let (host, process) = self.node.context("the colleague is away")?;
        process.terminate()?;
        process.wait(DEADLINE)?;
        Ok(host.delete()?)
    }
}
