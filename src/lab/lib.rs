//! Runs a whole virtual cluster on one computer, for `bootfabric lab` and the end-to-end tests.
//!
//! | module | owns |
//! |---|---|
//! | [`sim`], [`plot`] | figures and a plot of a simulated swarm |
//! | [`cold_start`] | a simulated cluster from power-on until each machine has its root |
//! | [`topology`], [`units`] | the topology file: switches, hosts, machines |
//! | [`graph`] | a picture of it |
//! | [`daemon`] | runs the lab and handles commands |
//! | [`light`] | machines without an emulator |
//! | `machine` | a machine of either kind |
//! | [`minimal_image`] | the parts of an image for light machines |
//! | [`capacity`] | whether a lab fits this computer |
//! | [`sandbox`] | the namespaces and the directory of a lab without root |
//! | [`boot_watch`] | whether a machine is healthy, or why not |
//! | `probe` | what the lab adds to its machines to watch them |
//! | [`rehearsal`] | boots any image on BIOS and UEFI, and reports why it fails |
//! | [`verdict`] | the result of a rehearsal, for people and for CI |
//! | [`site`] | whether the fabric is a good guest on somebody else's network |
//! | [`page`] | a report: what each machine did when |
//! | `show` | the live timeline on the terminal |
//!
//! Checks use events, captures and device hashes, never log text.

pub mod boot_watch;
pub mod capacity;
pub mod cold_start;
pub mod daemon;
pub mod graph;
pub mod light;
mod machine;
pub mod minimal_image;
pub mod page;
pub mod plot;
mod probe;
pub mod rehearsal;
pub mod sandbox;
pub(crate) mod show;
pub mod sim;
pub mod site;
pub mod topology;
pub mod units;
pub mod verdict;

use std::path::Path;

use anyhow::Context;
use netlab::{Host, Process};

/// Starts `bootfabric up` in the namespace of `host`; `more` are further options.
///
/// # Errors
/// If it cannot be started.
pub fn spawn_up(
    host: &Host,
    program: &Path,
    home: &Path,
    state: &Path,
    more: &[&str],
) -> anyhow::Result<Process> {
    let mut command = host.command(program);
    command.args(["up", "--interface", host.interface(), "--name", host.name(), "--fabric"]).arg(home);
    command.arg("--state").arg(state).arg("--events").arg(host.events_path()).args(more);
    Ok(host.spawn("up", &mut command)?)
}

/// Overwrites bytes in the blob file at `path`, unnoticed by its store.
///
/// # Errors
/// If the file cannot be changed.
pub fn damage(path: &Path) -> anyhow::Result<()> {
    use std::os::unix::fs::{FileExt, PermissionsExt};
    let context = || format!("cannot damage {}", path.display());
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).with_context(context)?;
    let file = std::fs::File::options().write(true).open(path).with_context(context)?;
    let length = file.metadata().with_context(context)?.len();
    // In every tenth of the blob, so that a peer soon gets a damaged chunk.
    for tenth in 0..10 {
        file.write_all_at(&[0x55; 64], length / 10 * tenth + length / 20).with_context(context)?;
    }
    Ok(())
}
