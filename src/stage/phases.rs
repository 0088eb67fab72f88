//! All phases of the first stage, in order.

use std::time::Duration;

use linux::{file_head, module_index};
use model::kernel_cmdline::{self, Parsed};
use model::paths::STATE;

use crate::boot::Boot;
use crate::modules::Modules;
use crate::mount_point::is_mount_point;
use crate::mounted::{SYSROOT, UPPER};
use crate::phase::{Phase, PhaseError, Retry};
use crate::{
    adapt, agent_phases, disk, firmware, hand_over, hash, identity, lazy_root, link, mounts, root, sealed,
    selinux, soft_reboot,
};

/// For work on the machine itself, where a failure seldom goes away by itself.
const LOCAL: Retry = Retry { first: Duration::from_secs(2), most: Duration::from_secs(60) };

/// For work that needs others: a cable, a switch, a peer that is about to start.
const REMOTE: Retry = Retry { first: Duration::from_secs(1), most: Duration::from_secs(15) };

/// The file with the names of modules that are always loaded, one per line.
const ALWAYS: &str = "/etc/bootfabric/modules";

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// All phases, in order.
pub(crate) const PHASES: &[Phase<Boot>] = &[
    Phase {
        name: "mounts",
        deadline: seconds(10),
        retry: LOCAL,
        remedy: "build the image with a kernel that contains devtmpfs, proc, sysfs and tmpfs",
        run: mounts::mounts,
    },
    Phase {
        name: "kernel-line",
        deadline: seconds(10),
        retry: LOCAL,
        remedy: "correct the kernel arguments of the image (`bootfabric image set`), or of the boot menu",
        run: kernel_cmdline,
    },
    Phase {
        name: "modules",
        deadline: seconds(30),
        retry: LOCAL,
        remedy: "build the image again: its kernel and its first stage must be of the same version",
        run: modules,
    },
    Phase {
        name: "firmware",
        deadline: seconds(30),
        retry: LOCAL,
        remedy: "check the firmware's settings (docs/07-security/05-secure-boot.md)",
        run: firmware::firmware,
    },
    Phase {
        name: "disk",
        deadline: seconds(30),
        retry: LOCAL,
        remedy: "check the disk, and bootfabric.disk on the kernel command line (docs/05-storage/05-disks.md)",
        run: disk::disk,
    },
    Phase {
        name: "link",
        deadline: linux::interface::SLOWEST_LINK,
        retry: REMOTE,
        remedy: "check the NIC, the cable and the switch port",
        run: link,
    },
    Phase {
        name: "address",
        deadline: seconds(5),
        retry: REMOTE,
        remedy: "check bootfabric.address and bootfabric.gateway on the kernel command line",
        run: link::address,
    },
    Phase {
        name: "identity",
        deadline: seconds(30),
        retry: LOCAL,
        remedy: "build the image again, so that the first stage carries the fabric's trust root",
        run: identity::identity,
    },
    Phase {
        name: "agent",
        deadline: seconds(10),
        retry: LOCAL,
        remedy: "build the image again, so that the first stage carries the fabric's trust root",
        run: agent_phases::agent,
    },
    Phase {
        name: "release",
        deadline: seconds(60),
        retry: REMOTE,
        remedy: "check that a node with this release is on the same switch (run `bootfabric status` there)",
        run: agent_phases::release,
    },
    Phase {
        name: "partition",
        deadline: seconds(600),
        retry: LOCAL,
        remedy: "check the disk (docs/05-storage/05-disks.md); details are in /run/bootfabric/install.log",
        run: disk::install::partition,
    },
    Phase {
        name: "memory",
        // First the agent waits up to 30 s for the settings. If it undoes a network change, the switch port may be blocked.
        deadline: seconds(90),
        retry: LOCAL,
        remedy: "give the machine more memory, or build a smaller image",
        run: agent_phases::memory,
    },
    Phase {
        name: "drivers",
        deadline: seconds(30),
        retry: LOCAL,
        remedy: "build the image again: its kernel and its first stage must be of the same version",
        run: root::drivers::finish,
    },
    Phase {
        name: "boot-blobs",
        deadline: seconds(60),
        retry: REMOTE,
        remedy: "check that a node with this image is on the same switch (run `bootfabric status` there)",
        run: agent_phases::boot_blobs,
    },
    Phase {
        name: "empty-root",
        deadline: seconds(60),
        retry: REMOTE,
        remedy: "give the machine more memory, or boot with bootfabric.root=overlay, which needs less",
        run: root::empty_root,
    },
    Phase {
        name: "root",
        deadline: seconds(60),
        retry: REMOTE,
        remedy: "check that a node with this image is on the same switch (run `bootfabric status` there)",
        run: root::download,
    },
    Phase {
        name: "mount",
        deadline: seconds(15),
        retry: LOCAL,
        remedy: "build the image again with the modules loop, squashfs and overlay",
        run: root::mount,
    },
    Phase {
        name: "whole-root",
        deadline: seconds(60),
        retry: REMOTE,
        remedy: "check that a node with this image is on the same switch (run `bootfabric status` there)",
        run: lazy_root::whole_root,
    },
    Phase {
        name: "hash",
        deadline: seconds(60),
        retry: LOCAL,
        remedy: "the root was intact when it arrived and is damaged now: test the memory and the disk of this machine",
        run: hash::hash,
    },
    Phase {
        name: "unpack",
        deadline: seconds(30),
        retry: LOCAL,
        remedy: "give the machine more memory, or boot with bootfabric.root=overlay, which needs less",
        run: root::unpack,
    },
    Phase {
        name: "adapt",
        deadline: seconds(30),
        retry: LOCAL,
        remedy: "build the image again from a root that can start a machine",
        run: adapt::adapt,
    },
    Phase {
        name: "configure",
        deadline: seconds(30),
        retry: LOCAL,
        remedy: "check the configuration (`bootfabric config status`)",
        run: configure,
    },
    Phase {
        name: "install",
        deadline: seconds(600),
        retry: LOCAL,
        remedy: "check the disk (docs/05-storage/05-disks.md); details are in /run/bootfabric/install.log",
        run: disk::install::install,
    },
    Phase {
        name: "label",
        deadline: seconds(60),
        retry: LOCAL,
        remedy: "build the image again, or boot with enforcing=0 (docs/02-images/06-enterprise-linux.md)",
        run: selinux::label,
    },
    Phase {
        name: "hand-over",
        deadline: seconds(30),
        retry: LOCAL,
        remedy: "the agent did not enter the root; its log is /run/bootfabric/agent.log",
        run: hand_over::hand_over,
    },
];

/// Reads the kernel command line and opens the event device.
fn kernel_cmdline(boot: &mut Boot, _: Duration) -> Result<String, PhaseError> {
    let bytes = file_head::read("/proc/cmdline", kernel_cmdline::MAX_LINE as u64)?;
    boot.raw_line = String::from_utf8_lossy(&bytes).into_owned();
    if soft_reboot::has_happened() {
        boot.raw_line = kernel_cmdline::sealed::booted(STATE.as_ref())?;
    }
    sealed::restore_line(boot)?;
    let Parsed { line, errors, unknown } = Parsed::read(&boot.raw_line);
    boot.line = line;
    match &boot.line.events {
        None => boot.events.close(),
        Some(device) => {
            if let Err(error) = boot.events.open(device) {
                boot.console.print(&format!("Warning: cannot write events to {}: {error}", device.display()));
                boot.events.close();
            }
        }
    }
    for key in &unknown {
        boot.console.print(&format!("Warning: unknown key `{key}` on the kernel command line"));
    }
    match errors.into_iter().next() {
        Some(error) => Err(error.into()),
        None => Ok(String::new()),
    }
}

/// Waits for the link, while the modules of the root begin to load.
fn link(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    root::drivers::begin(boot);
    link::link(boot, deadline)
}

/// Applies the configuration, and makes the stores for containers that it has planned.
fn configure(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    let note = agent_phases::configure(boot, deadline)?;
    if is_mount_point(UPPER.as_ref()) {
        for error in machine::container_stores::prepare(SYSROOT.as_ref(), "/".as_ref()) {
            boot.console.print(&format!("Warning: {error:#}"));
        }
    }
    Ok(note)
}

/// Loads the modules that every image needs, then those for the devices of this machine.
fn modules(boot: &mut Boot, _: Duration) -> Result<String, PhaseError> {
    let mut modules = Modules::open(&boot.raw_line)?;
    let always = module_index::read(ALWAYS.as_ref())?;
    for name in always.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        // The driver may be built into the kernel without being listed. If not, the phase that needs it fails.
        if let Err(error) = modules.load(name) {
            boot.console.print(&format!("Warning: {error:#}"));
        }
    }
    modules.load_for_devices();
    // The driver of a serial port may be a module.
    boot.console.find_terminals(&boot.raw_line);
    let note = if modules.is_empty() {
        "none in the image".to_owned()
    } else {
        format!("{} loaded", modules.count())
    };
    boot.modules = Some(modules);
    Ok(note)
}
