//! Light machines: the real node in namespaces, behind an imitation of firmware, iPXE and the first stage.
//!
//! | module | owns |
//! |---|---|
//! | `boot` | one boot, in a thread of the lab's process |
//! | [`dhcp`], `dhcpv6`, [`http`], [`ipxe`] | what a NIC's iPXE does |
//! | `system` | the namespaces that take the place of a kernel, seen from outside |
//! | [`init`] | process 1 in them |
//!
//! A `Machine` lasts from one power-on until its power is cut. Each boot gets a new `Host`, which is a network namespace
//! with a cable, so nothing of the previous boot remains.

mod boot;
pub mod dhcp;
mod dhcpv6;
pub mod http;
pub mod init;
pub mod ipxe;
mod system;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use model::node_options::NodeConfig;
use netlab::Host;
use nix::sys::signal::Signal;

use self::boot::Boot;
pub use self::boot::Progress;
pub use self::system::System;

/// What a light machine does not prove, in one sentence.
pub const LIMITS: &str = "Light machines start no firmware, kernel or init, so they prove nothing about drivers, disks or services.";

/// Decides whether a machine can start a kernel. An error ends the boot.
pub type KernelCheck = Box<dyn Fn(&[u8]) -> anyhow::Result<bool> + Send + Sync>;

/// How far a machine boots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// The machine stops when its kernel would start. This takes little processor time.
    Kernel,
    /// The machine runs a node, and stops when the root's init would start.
    Init,
}

/// What a machine is made of.
pub struct Spec {
    /// The program with the hidden command `lab machine`, which is process 1.
    pub init: PathBuf,
    /// The program of its node.
    pub program: PathBuf,
    /// The node's configuration, without what the kernel command line adds.
    pub node: NodeConfig,
    /// The directory in which all machines of the lab share their unpacked roots.
    pub roots: PathBuf,
    /// The memory that it reports.
    pub memory_mib: u64,
    /// Whether its firmware boots over IPv6.
    pub uses_ipv6: bool,
    /// How far it boots.
    pub goal: Goal,
    /// Whether the system is configured before its init would start, as on a real machine. That puts the boot on trial.
    pub configures_first: bool,
    /// The file of its node key, if it does not make a new one.
    pub key: Option<PathBuf>,
    /// Which kernels it starts.
    pub accepts: KernelCheck,
}

impl Spec {
    /// Describes a machine that runs `program` as process 1 and as its node, and boots over IPv4.
    #[must_use]
    pub fn new(program: &Path, node: NodeConfig, roots: &Path, memory_mib: u64) -> Self {
        Self {
            init: program.to_owned(),
            program: program.to_owned(),
            node,
            roots: roots.to_owned(),
            memory_mib,
            uses_ipv6: false,
            goal: Goal::Init,
            configures_first: true,
            key: None,
            accepts: Box::new(|_| Ok(true)),
        }
    }
}

/// A light machine that has been powered on. Clones are handles to the same machine.
#[derive(Clone)]
pub struct Machine(Arc<Boot>);

impl Machine {
    /// Begins a boot on `host`, and returns at once.
    ///
    /// # Errors
    /// If its console or its thread cannot be made.
    pub fn power_on(host: Host, spec: Spec) -> anyhow::Result<Self> {
        Boot::begin(host, spec).map(Self)
    }

    /// Cuts the power: the machine sends nothing more, and its host is deleted.
    ///
    /// # Errors
    /// If the host cannot be removed.
    pub fn power_off(&self) -> anyhow::Result<()> {
        self.0.end()
    }

    /// Stops or continues all its programs. The kernel still answers for its addresses.
    ///
    /// # Errors
    /// If its processes cannot be listed.
    pub fn set_paused(&self, is_paused: bool) -> anyhow::Result<()> {
        self.0.set_paused(is_paused);
        Ok(self.host().namespace().signal_all(if is_paused { Signal::SIGSTOP } else { Signal::SIGCONT })?)
    }

    /// Returns its network namespace and cable.
    #[must_use]
    pub fn host(&self) -> &Host {
        &self.0.host
    }

    /// Returns how far its boot has come.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.0.progress()
    }

    /// Returns the namespaces and processes that take the place of the machine's kernel.
    ///
    /// # Errors
    /// If the boot has not started them yet.
    pub fn system(&self) -> anyhow::Result<System> {
        self.progress().system.with_context(|| format!("{} has not started its system", self.host().name()))
    }

    /// Whether it has neither failed nor switched itself off.
    #[must_use]
    pub fn is_running(&self) -> bool {
        let progress = self.progress();
        progress.error.is_none() && progress.system.is_none_or(|system| system.process().is_running())
    }

    /// Returns the file with the messages of its firmware, its first stage and its node.
    #[must_use]
    pub fn console_path(&self) -> &Path {
        &self.0.console
    }

    /// Returns the last lines of that file.
    #[must_use]
    pub fn console_tail(&self) -> String {
        const LINES: usize = 20;
        let bytes = std::fs::read(self.console_path()).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let mut lines: Vec<&str> = text.lines().rev().take(LINES).collect();
        lines.reverse();
        lines.join("\n")
    }
}
