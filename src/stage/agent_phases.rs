//! The phases in which the agent works and PID 1 waits: `agent`, `release`, `memory`, `boot-blobs`, `configure`.

use std::path::Path;
use std::time::Duration;

use machine::lazy_root::LazyMode;
use model::node_options::NodeConfig;
use model::paths::{CONFIG, STATE};

use crate::agent_view::{AgentView, Configured};
use crate::agent_wait::until;
use crate::boot::{Boot, FROM_DISK};
use crate::mounted::{RootKind, SYSROOT};
use crate::phase::{Host, PhaseError};
use crate::{lazy_root, link, sealed, trust_root};

/// Exists if the fabric is private. It is part of the image.
const PRIVATE: &str = "/etc/bootfabric/private";

/// Writes the configuration of the agent and starts it.
pub(crate) fn agent(boot: &mut Boot, _: Duration) -> Result<String, PhaseError> {
    if boot.nic.is_none() {
        return Ok("not started without a network interface".to_owned());
    }
    let config = config(boot)?;
    config.write(Path::new(CONFIG))?;
    if !boot.agent.is_running() {
        lazy_root::prepare(boot)?;
        boot.view.restart();
        boot.agent.start(boot.now())?;
    }
    Ok(match config.peers().as_slice() {
        [] => "looking for peers on the link".to_owned(),
        [first] => format!("first peer {first}"),
        [first, others @ ..] => format!("first peer {first} and {} more", others.len()),
    })
}

fn config(boot: &Boot) -> Result<NodeConfig, PhaseError> {
    let line = &boot.line;
    // With a store on a disk the agent finds the release and an address itself.
    let stored = boot.disks.store;
    if line.release.is_none() && !stored && !sealed::is_unchecked(boot) {
        return Err(PhaseError::message("the kernel command line names no release").with_remedy(
            "boot through the fabric's boot script, or add bootfabric.release=ID to the kernel command line",
        ));
    }
    if line.address.is_none() && !stored {
        return Err(PhaseError::message("the kernel command line names no address"));
    }
    let nic = boot.nic()?;
    let booted = NodeConfig::booted(boot.name(), &nic.name, nic.mac.to_string(), trust_root::read()?);
    Ok(NodeConfig {
        volatile: !stored,
        awaits_disk: boot.awaits_disk(),
        private: is_private(),
        ..booted.with_line(line)
    })
}

/// Whether the image belongs to a private fabric.
pub(crate) fn is_private() -> bool {
    Path::new(PRIVATE).exists()
}

/// Waits until the agent has found the release and verified its signature.
pub(crate) fn release(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    if boot.is_local() {
        return Ok(FROM_DISK.to_owned());
    }
    // The signed Secure Boot image has a generic kernel command line, which a first agent must complete: see `sealed`.
    while sealed::is_unchecked(boot) {
        if sealed::needs_lease(boot) {
            link::address(boot, deadline)?;
            machine::identity::set_mac(Path::new(STATE), boot.nic()?.mac.to_string())?;
            agent(boot, deadline)?;
        }
        if let Err(error) = sealed::check(boot, deadline) {
            if !boot.view.has_met_node {
                link::give_up_nic(boot)?;
            }
            return Err(error);
        }
        link::set_name(boot)?;
        agent(boot, deadline)?;
    }
    link::stand_in::end(boot);
    until(boot, deadline, |view| view.release.clone())
}

/// Waits until the agent has compared the memory that the root needs with the available memory.
pub(crate) fn memory(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    if boot.is_local() || boot.disks.store {
        return Ok("the store is on a disk".to_owned());
    }
    let kind = boot.root_kind();
    if kind != RootKind::Overlay && matches!(lazy_root::files().mode(), Some(LazyMode::Cache(_))) {
        boot.console
            .print(&format!("Warning: bootfabric.root-cache has no effect with the root mode {kind}"));
    }
    let memory = until(boot, deadline, |view| view.memory)?;
    let figures = format!("{} MiB needed, {} MiB available", memory.needed_mib, memory.available_mib);
    if memory.needed_mib > memory.available_mib {
        return Err(PhaseError::message(format!("too little memory for this root: {figures}")));
    }
    Ok(figures)
}

/// Waits for the blobs that other machines need to boot, unless the agent fetches the root first.
pub(crate) fn boot_blobs(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    if boot.is_local() {
        return Ok(FROM_DISK.to_owned());
    }
    until(boot, deadline, AgentView::boot_blobs_text)
}

/// Has the agent apply the configuration to the root. The boot continues even if that fails.
pub(crate) fn configure(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    boot.view.configured = None;
    let requested = boot.agent.configure(SYSROOT).map_err(PhaseError::from);
    match requested.and_then(|()| until(boot, deadline, |view| view.configured.clone())) {
        Ok(Configured { changed, problems }) => {
            for problem in &problems {
                boot.console.print(&format!("Warning: {problem}"));
            }
            Ok(format!("{changed} files"))
        }
        Err(error) => {
            boot.console.print(&format!("Warning: {}", error.chain()));
            Ok("left to the node of the booted system".to_owned())
        }
    }
}
