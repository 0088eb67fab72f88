//! A machine without a disk. Each boot has a new network namespace, so nothing of the last one remains.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, ensure};
use fabric::trust::TrustRoot;
use lab::light::{self, Progress, Spec, http};
use model::node_options::NodeConfig;
use netlab::{Cidr, Host, Lab, LinkShape, Mac, Process, Switch};

use super::agent::Agent;
use super::kernel::{Kernel, Version};
use super::sickness::CLONE;
use super::{DEADLINE, Goal, Home, Sickness, Status};
use crate::network::{Network, add_address};
use crate::this_program;

/// The memory of each machine, which also limits its store.
pub(super) const MEMORY_MIB: u64 = 1024;
/// The free memory of a machine that has just booted.
pub const PLENTY_MIB: u64 = 900;
/// Bits per second of each cable. A root of a few megabytes then takes seconds, as a real one does.
pub(super) const LINK_RATE: u64 = 16_000_000;

/// What a machine needs to know of its fabric. A real one finds it in its first stage.
pub(super) struct FirstStage {
    pub(super) fabric: String,
    pub(super) program: PathBuf,
    pub(super) trust_root: TrustRoot,
    pub(super) private: bool,
}

/// A machine from its power-on.
struct Boot {
    machine: light::Machine,
    /// The program of its agent.
    program: PathBuf,
    /// The version whose kernel it has started.
    version: Arc<OnceLock<Version>>,
}

pub struct Machine {
    pub name: String,
    pub mac: Mac,
    pub rack: usize,
    pub goal: Goal,
    /// How often it was powered on.
    pub boots: u32,
    pub sickness: Option<Sickness>,
    pub is_paused: bool,
    pub free_mib: u64,
    /// The name of the machine that has the same MAC address or key.
    pub twin: Option<String>,
    /// The program of its next boot only, in place of the fabric's.
    pub next_program: Option<PathBuf>,
    /// Whether its next boot is on trial.
    pub configures_first: bool,
    /// The file of the node key that it has at each boot, as from a TPM.
    pub(super) key: Option<PathBuf>,
    /// The web server that has taken its port 80.
    pub(super) web_server: Option<Process>,
    boot: Option<Boot>,
}

/// Plugs a host into a switch that passes multicast only if the `network` needs it.
pub(super) fn plug(
    lab: &Lab,
    switch: &Switch,
    name: &str,
    mac: Mac,
    network: Network,
) -> anyhow::Result<Host> {
    let host = lab.host_with_mac(name, mac, switch)?;
    host.port().filter(network.filter())?;
    host.port().shape(LinkShape::rate(LINK_RATE))?;
    if network != Network::Ipv4 {
        // The link-local address of the kernel works only after duplicate detection.
        host.namespace().ip(&["-6", "address", "flush", "dev", host.interface()])?;
        add_address(&host, host.interface(), Cidr::new(pxe::ra::link_local(mac.0).into(), 64)?)?;
    }
    Ok(host)
}

/// Returns the MAC address of the computer `name`.
pub(super) fn mac_of(name: &str) -> Mac {
    let [a, b, c, d, e, ..] = *blake3::hash(name.as_bytes()).as_bytes();
    Mac([2, a, b, c, d, e])
}

impl Machine {
    pub(super) fn new(name: &str, rack: usize, goal: Goal) -> Self {
        Self {
            name: name.into(),
            mac: mac_of(name),
            rack,
            goal,
            boots: 0,
            sickness: None,
            is_paused: false,
            free_mib: PLENTY_MIB,
            twin: None,
            next_program: None,
            configures_first: false,
            key: None,
            web_server: None,
            boot: None,
        }
    }

    /// Makes the host for its next boot. This fails while it is on.
    pub(super) fn plug(&self, lab: &Lab, switch: &Switch, network: Network) -> anyhow::Result<Host> {
        plug(lab, switch, &self.name, self.mac, network)
    }

    /// Begins its boot on `host`, and returns at once.
    pub(super) fn power_on(&mut self, host: Host, home: &Home, uses_ipv6: bool) -> anyhow::Result<()> {
        self.boots += 1;
        let FirstStage { fabric, program, trust_root, private } = &home.stage;
        let program = self.next_program.take().unwrap_or_else(|| program.clone());
        let version = Arc::new(OnceLock::new());
        let started = Arc::clone(&version);
        let fabric = fabric.clone();
        let accepts = move |file: &[u8]| {
            let kernel = Kernel::read(file).context("the kernel is damaged")?;
            Ok(kernel.fabric == fabric && started.set(kernel.version).is_ok())
        };
        let booted = NodeConfig::booted(&self.name, host.interface(), self.mac.to_string(), *trust_root);
        let node = NodeConfig { private: *private, ..booted };
        let spec = Spec {
            init: this_program().into(),
            uses_ipv6,
            goal: self.goal,
            configures_first: std::mem::take(&mut self.configures_first),
            key: self.key.clone(),
            accepts: Box::new(accepts),
            ..Spec::new(&program, node, &home.operator.path("unpacked"), MEMORY_MIB)
        };
        self.boot = Some(Boot { machine: light::Machine::power_on(host, spec)?, program, version });
        Ok(())
    }

    /// Cuts its power. Only a revocation outlasts that.
    pub(super) fn power_off(&mut self) -> anyhow::Result<()> {
        self.sickness = self.sickness.filter(|sickness| *sickness == Sickness::Revoked);
        self.is_paused = false;
        self.free_mib = PLENTY_MIB;
        self.web_server = None;
        self.boot.take().map_or(Ok(()), |boot| boot.machine.power_off())
    }

    /// Stops or continues its agent. Its kernel goes on accepting connections.
    pub fn set_paused(&mut self, is_paused: bool) -> anyhow::Result<()> {
        self.is_paused = is_paused;
        self.boot()?.machine.set_paused(is_paused)
    }

    pub fn set_free_memory(&mut self, mib: u64) -> anyhow::Result<()> {
        self.free_mib = mib;
        self.agent()?.0.set_free_memory(mib)
    }

    pub fn is_on(&self) -> bool {
        self.boot.is_some()
    }

    /// Whether it is off, and not revoked.
    pub fn can_power_on(&self) -> bool {
        !self.is_on() && self.sickness.is_none()
    }

    pub fn is_clone(&self) -> bool {
        self.name.ends_with(CLONE)
    }

    /// Whether it has booted, and has a node.
    pub fn is_running(&self) -> bool {
        let progress = self.progress();
        progress.is_done && progress.system.is_some()
    }

    pub fn is_healthy(&self) -> bool {
        self.is_running() && self.sickness.is_none() && !self.is_paused
    }

    pub fn progress(&self) -> Progress {
        self.boot.as_ref().map_or_default(|boot| boot.machine.progress())
    }

    /// Returns the version whose kernel it has started.
    pub fn version(&self) -> Option<Version> {
        self.boot.as_ref()?.version.get().cloned()
    }

    fn boot(&self) -> anyhow::Result<&Boot> {
        self.boot.as_ref().with_context(|| format!("{} is off", self.name))
    }

    pub fn address(&self) -> Option<Ipv4Addr> {
        Some(self.progress().lease?.address.addr())
    }

    pub fn host(&self) -> anyhow::Result<&Host> {
        Ok(self.boot()?.machine.host())
    }

    pub fn agent(&self) -> anyhow::Result<Agent> {
        self.boot()?.machine.system().map(Agent)
    }

    /// Downloads a file, as an installer does.
    pub fn get(&self, url: &str) -> anyhow::Result<Vec<u8>> {
        http::get(self.host()?, url, DEADLINE).with_context(|| format!("{} cannot get {url}", self.name))
    }

    /// Runs `status` on it.
    pub fn status(&self) -> anyhow::Result<Status> {
        let program = &self.boot()?.program;
        Status::ask(program, &self.agent()?.state()).with_context(|| format!("status on {}", self.name))
    }

    /// Fails with its last steps unless it has reached its goal.
    pub fn check_booted(&self) -> anyhow::Result<()> {
        ensure!(self.progress().is_done, "{} has not booted:\n{}", self.name, self.describe());
        Ok(())
    }

    pub fn describe(&self) -> String {
        self.boot.as_ref().map_or_else(|| "it is off".to_owned(), |boot| boot.machine.console_tail())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // This ends its thread. The lab removes whatever stays.
        let _ = self.power_off();
    }
}
