//! One switch with an operator's node, and machines that have their address already. A test chooses when they boot.

use netlab::Host;
use testkit::link::{Link, Node};
use testkit::operator::{ORIGIN, Operator, PARTS, release_for};

use super::{program, wait_until_running};

/// How a job with a key sets the configuration.
pub(super) const SET: &str = "config set cluster.toml --yes --no-undo";
/// The last number in the address of the first machine. The pool begins later.
pub(super) const FIRST: u8 = 5;

pub(super) struct OneSwitch {
    pub(super) operator: Operator,
    /// The machines `m1`, `m2` and so on.
    pub(super) hosts: Vec<Host>,
    link: Link,
}

impl OneSwitch {
    /// Makes a fabric with `node@1`, `node@2` and `count` machines, and starts `up`. `options` are those of `init`.
    pub(super) fn new(lab: &'static str, options: &str, count: u8) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(lab)? else { return Ok(None) };
        let operator = Operator::new(program()?, link.lab.directory().join("operator"))?;
        operator.make_parts()?;
        operator.done(&format!("init {options}"))?;
        for version in 1..=2 {
            operator.write("root/version", version.to_string());
            operator.done(&format!("image build --name node --fast {PARTS}"))?;
        }
        let mut hosts = Vec::new();
        for place in 0..count {
            hosts.push(link.host(&format!("m{}", place + 1), &format!("10.77.0.{}/22", FIRST + place))?);
        }
        operator.up(&link, "origin", 1)?;
        Ok(Some(Self { operator, hosts, link }))
    }

    /// Makes a fabric whose listed machine `m1` runs `node@1`.
    pub(super) fn running(lab: &'static str) -> anyhow::Result<Option<Self>> {
        let Some(switch) = Self::new(lab, "", 1)? else { return Ok(None) };
        switch.write(&switch.listing());
        switch.operator.done(SET)?;
        switch.start(0, &release_for(&switch.hosts[0], ORIGIN)?, false)?;
        wait_until_running(&switch.operator, 1)?;
        Ok(Some(switch))
    }

    /// Returns a configuration that lists all machines.
    pub(super) fn listing(&self) -> String {
        self.hosts.iter().map(|host| format!("node.{}.mac = '{}'\n", host.name(), host.mac())).collect()
    }

    /// Writes the file that [`SET`] reads.
    pub(super) fn write(&self, text: &str) {
        self.operator.write("cluster.toml", text);
    }

    /// Starts the node of the machine at this `place` of the list, whose kernel command line names `release`.
    pub(super) fn start(&self, place: u8, release: &str, is_private: bool) -> anyhow::Result<Node> {
        let host = &self.hosts[usize::from(place)];
        self.operator.boot(&self.operator.program, host, FIRST + place, release, is_private)
    }
}
