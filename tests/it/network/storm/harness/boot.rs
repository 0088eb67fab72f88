//! One boot of a machine, from DHCP to the start of its init. It runs in a thread, so that faults can strike meanwhile.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bootfabric::node::config::NodeConfig;
use fabric::trust::TrustRoot;
use model::kernel_line::Parsed;
use netlab::{EventLog, Host, Mac};

use super::agent::Agent;
use super::dhcp::{self, Lease};
use super::kernel::{Kernel, Version};
use super::{dhcpv6, ipxe};
use crate::network::racks::network::configure;

/// How long firmware takes to try again after iPXE has given up.
const RESTART: Duration = Duration::from_secs(2);
/// How often the first stage looks whether its machine is still on.
const POLL: Duration = Duration::from_secs(1);
/// Steps that a description of a boot shows.
const SHOWN_STEPS: usize = 12;

/// How far a machine boots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    /// It stops when its kernel would start. This takes little processor time.
    Kernel,
    /// It runs the agent, unless its image is a foreign one.
    Init,
}

/// What a machine needs to know of its fabric. A real one finds it in its first stage.
#[derive(Clone)]
pub(super) struct FirstStage {
    pub(super) fabric: String,
    pub(super) program: PathBuf,
    /// Whether the system is configured before its init starts, which puts the boot on trial.
    pub(super) configures_first: bool,
    pub(super) trust_root: TrustRoot,
    pub(super) private: bool,
}

/// How far a boot has come.
#[derive(Clone, Default)]
pub(crate) struct Progress {
    pub(crate) lease: Option<Lease>,
    /// The version whose kernel it has started.
    pub(crate) version: Option<Version>,
    /// The arguments of that kernel.
    pub(crate) line: String,
    /// The node that has sent it.
    pub(crate) source: Option<Ipv4Addr>,
    pub(crate) agent: Option<Agent>,
    /// Whether it has reached its [`Goal`].
    pub(crate) is_done: bool,
    /// How often it got an address, but then no kernel of its fabric.
    pub(crate) failures: u32,
    /// What has ended the boot for good.
    pub(crate) error: Option<String>,
    is_off: bool,
}

pub(super) struct Boot {
    pub(super) host: Host,
    pub(super) mac: Mac,
    pub(super) goal: Goal,
    /// Whether its firmware boots over IPv6.
    pub(super) uses_ipv6: bool,
    pub(super) stage: FirstStage,
    /// The file of its node key, if it does not make a new one.
    pub(super) key: Option<PathBuf>,
    /// The directory for the files of its agent.
    pub(super) directory: PathBuf,
    pub(super) began: Instant,
    pub(super) progress: Mutex<Progress>,
    pub(super) steps: Mutex<Vec<String>>,
}

impl Boot {
    pub(super) fn begin(self) -> Arc<Self> {
        let boot = Arc::new(self);
        let own = Arc::clone(&boot);
        std::thread::spawn(move || match own.run() {
            Ok(()) => own.progress().is_done = true,
            Err(error) => own.progress().error = Some(format!("{error:#}")),
        });
        boot
    }

    /// Cuts the power: the machine sends nothing more. The thread ends at its next step.
    pub(super) fn end(&self) -> anyhow::Result<()> {
        self.progress().is_off = true;
        self.host.port().down()?;
        Ok(self.host.delete()?)
    }

    pub(super) fn is_on(&self) -> bool {
        !self.progress().is_off
    }

    pub(super) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap()
    }

    pub(super) fn note(&self, step: impl AsRef<str>) {
        let seconds = self.began.elapsed().as_secs_f32();
        self.steps.lock().unwrap().push(format!("  {seconds:5.1} s  {}", step.as_ref()));
    }

    /// Returns its last steps, and the end of its agent's log.
    pub(super) fn describe(&self) -> String {
        let steps = self.steps.lock().unwrap().clone();
        let mut lines = steps[steps.len().saturating_sub(SHOWN_STEPS)..].to_vec();
        let progress = self.progress().clone();
        lines.extend(progress.error);
        lines.extend(progress.agent.map(|agent| agent.process.describe()));
        lines.join("\n")
    }

    fn run(&self) -> anyhow::Result<()> {
        let (version, line) = loop {
            ensure!(self.is_on(), "the machine is off");
            if let Some(started) = self.firmware()? {
                break started;
            }
            std::thread::sleep(RESTART);
        };
        self.note(format!("the kernel of {version} starts"));
        let is_foreign = !line.contains("bootfabric.release=");
        if self.goal == Goal::Kernel || is_foreign { Ok(()) } else { self.first_stage(&version, &line) }
    }

    /// Makes one attempt to load a kernel. Returns its version and its arguments.
    fn firmware(&self) -> anyhow::Result<Option<(Version, String)>> {
        let ask = if self.uses_ipv6 { dhcpv6::lease } else { dhcp::lease };
        let Some(lease) = ask(&self.host, self.mac)? else {
            self.note("no address");
            return Ok(None);
        };
        self.note(format!("{} from {}", lease.address, lease.server));
        self.progress().lease = Some(lease.clone());
        if let Some(started) = ipxe::run(self, &lease)? {
            let kernel = Kernel::read(&started.kernel).context("the kernel is damaged")?;
            if kernel.fabric == self.stage.fabric {
                let mut progress = self.progress();
                progress.version = Some(kernel.version.clone());
                progress.line.clone_from(&started.line);
                progress.source = Some(started.source);
                return Ok(Some((kernel.version, started.line)));
            }
        }
        self.note("no kernel of its fabric has started");
        self.progress().failures += 1;
        Ok(None)
    }

    /// Does what PID 1 does, apart from mounting the root.
    fn first_stage(&self, version: &Version, line: &str) -> anyhow::Result<()> {
        let events = self.host.events().from_now();
        let agent = self.start_agent(line)?;
        let release = self.wait_for(&events, |event| event.is("release-verified"))?;
        let named =
            format!("{}@{}", release.text("name").unwrap_or(""), release.text("version").unwrap_or(""));
        ensure!(named == version.to_string(), "the kernel of {version} has got the release {named}");
        self.wait_for(&events, |event| event.is("blob-complete") && event.text("role") == Some("root"))?;
        self.note("the root is complete");
        if self.stage.configures_first {
            agent.configure()?;
            self.wait_for(&events, |event| event.is("configured"))?;
        }
        agent.enter()?;
        self.wait_for(&events, |event| event.is("entered"))?;
        Ok(())
    }

    fn start_agent(&self, text: &str) -> anyhow::Result<Agent> {
        let line = Parsed::read(text).line;
        let families = line.families();
        if families.prefix().is_some() {
            // Firmware has configured only one family.
            configure(&self.host, families, line.address.context("the kernel line has no address")?)?;
        }
        let name = line.name.as_deref().unwrap_or(self.host.name());
        let config = NodeConfig {
            address: line.address,
            families,
            first_peers: line.peers,
            first_peers6: line.peers6,
            release: line.release,
            epoch: line.epoch,
            rack: line.rack,
            http_port: Some(line.http_port),
            swarm_port: Some(line.swarm_port),
            private: self.stage.private,
            ..NodeConfig::booted(name, self.host.interface(), self.mac.to_string(), self.stage.trust_root)
        };
        // The lock keeps the power on until the lab knows the process.
        let mut progress = self.progress();
        ensure!(!progress.is_off, "the machine is off");
        let key = self.key.as_deref();
        let agent = Agent::start(&self.host, &self.stage.program, &self.directory, config, text, key)?;
        progress.agent = Some(agent.clone());
        Ok(agent)
    }

    /// Waits for an event of the agent for as long as the machine is on.
    fn wait_for(
        &self,
        events: &EventLog,
        wanted: impl Fn(&netlab::Event) -> bool,
    ) -> anyhow::Result<Arc<netlab::Event>> {
        loop {
            if let Ok(event) = events.wait_for("an event", POLL, &wanted) {
                return Ok(event);
            }
            ensure!(self.is_on(), "the machine is off");
        }
    }
}
