//! The daemon's requests and responses: one JSON document per line, over a Unix socket.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use model::limits::Rate;
use netlab::Impairment;
use serde::{Deserialize, Serialize};

/// A request. A node here is any host or machine of the lab, and its name may contain the wildcard `*`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Return the state of all nodes and switches: a list of [`NodeStatus`].
    Inspect,
    /// Switch nodes on or off.
    Power(Power, Vec<String>),
    /// Change the cables of nodes, or the uplinks of switches.
    Link(Vec<String>, LinkChange),
    /// Partition a switch (first field): cut the listed nodes and switches off from its other ports.
    Split(String, Vec<String>),
    /// Join the halves of a switch again, or restore the image of a host.
    Heal(String),
    /// Block these services on nodes, and unblock the rest.
    Silence(Vec<String>, Vec<Service>),
    /// Corrupt the images that hosts serve.
    Corrupt(Vec<String>),
    /// Wait until all nodes are in this state, with a timeout in seconds.
    Wait(State, Vec<String>, u64),
    /// Run a shell command in a machine, with a timeout in seconds: [`Executed`].
    Execute(String, String, u64),
    /// Type on a machine's console.
    Type(String, String),
    /// Return a metric for a node or a switch.
    Measure(Measure, String),
    /// Return the text on a machine's screen, and if `true` also the lines that have scrolled off it.
    Screen(String, bool),
    /// Return what the site has seen: a [`Report`](crate::site::Report).
    Site,
    /// Return what each machine did: a list of [`Lane`](crate::page::Lane).
    Lanes,
    /// Destroy the lab.
    Destroy,
}

/// A part of the answer to a request: any number of [`Answer::Message`]s, then `Done` or `Failed`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// A progress message.
    Message(String),
    /// The request is done.
    Done(serde_json::Value),
    /// The request failed.
    Failed(String),
}

/// A power action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Power {
    /// Switch on.
    On,
    /// Cut the power.
    Off,
    /// Cut the power and switch on again.
    Cycle,
    /// Stop a machine's processors, as if it hung.
    Hang,
    /// Resume a hung machine.
    Resume,
}

/// A state to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The system has booted, and the health command succeeds.
    Healthy,
    /// The node boots others.
    Serving,
    /// It is off.
    Off,
}

/// Services that can be blocked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Service {
    /// Addresses and boot files: UDP ports 67 and 4011.
    Dhcp,
    /// UDP port 69.
    Tftp,
    /// TCP port 80.
    Http,
}

impl Service {
    /// Returns its ports.
    #[must_use]
    pub(crate) fn ports(self) -> &'static [u16] {
        match self {
            Self::Dhcp => &[67, 4011],
            Self::Tftp => &[69],
            Self::Http => &[80],
        }
    }
}

/// A metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Measure {
    /// Megabytes that arrived over its cable or uplink.
    MegabytesIn,
    /// Copies of the root that arrived from elsewhere.
    CopiesIn,
    /// Number of times that a machine has booted its system.
    Boots,
}

/// A change to a link. `None` fields are left unchanged.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LinkChange {
    /// Whether the link is connected.
    pub up: Option<bool>,
    /// The link's rate in each direction.
    pub rate: Option<Rate>,
    /// Whether the link gets the rate of the topology file back.
    #[serde(default)]
    pub resets_rate: bool,
    /// Whether to clear earlier faults first.
    pub clear: bool,
    /// See [`Impairment`].
    pub loss: Option<f64>,
    /// See [`Impairment`].
    pub duplicate: Option<f64>,
    /// See [`Impairment`].
    pub corrupt: Option<f64>,
    /// See [`Impairment`].
    pub reorder: Option<f64>,
    /// See [`Impairment`].
    pub delay: Option<Duration>,
    /// See [`Impairment`].
    pub jitter: Option<Duration>,
}

impl LinkChange {
    /// Applies this change to the faults in `before` and returns the result.
    #[must_use]
    pub(crate) fn apply_to(&self, before: Impairment) -> Impairment {
        let before = if self.clear { Impairment::default() } else { before };
        Impairment {
            loss: self.loss.unwrap_or(before.loss),
            duplicate: self.duplicate.unwrap_or(before.duplicate),
            corrupt: self.corrupt.unwrap_or(before.corrupt),
            reorder: self.reorder.unwrap_or(before.reorder),
            delay: self.delay.unwrap_or(before.delay),
            jitter: self.jitter.unwrap_or(before.jitter),
        }
    }
}

/// The state of a node or switch.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The name of the node or switch.
    pub name: String,
    /// `switch`, `host` or `machine`.
    pub kind: String,
    /// The switches that it is connected to; for a switch, its uplink.
    pub switches: Vec<String>,
    /// `off`, `on`, `hung`, `healthy` or `failed` at its last check, or its current phase.
    pub state: String,
    /// The node's address; empty if that is not known.
    pub address: String,
    /// What is wrong with the node; empty if nothing is.
    pub problem: String,
    /// Network namespace through which its frames pass; empty if it is off.
    pub namespace: String,
    /// The node's interface in `namespace`.
    pub interface: String,
    /// Environment variables for commands on a host.
    pub environment: BTreeMap<String, String>,
    /// The output of its console or its programs.
    pub log: Option<PathBuf>,
    /// The faults that the lab has injected, and that are in force.
    #[serde(default)]
    pub faults: Vec<String>,
    /// Whether it is a light machine.
    #[serde(default)]
    pub light: bool,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Executed {
    /// The command's exit status.
    pub status: i32,
    /// What the command printed.
    pub output: String,
    /// Whether the output was truncated at the lab's size limit.
    #[serde(default)]
    pub is_cut: bool,
}

/// Sends a request or an answer.
pub fn send(mut stream: impl Write, message: &impl Serialize) -> io::Result<()> {
    stream.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}
