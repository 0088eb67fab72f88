//! The phase `label`: prepares a root whose init will load an SELinux policy.
//!
//! The first stage loads no policy itself, so the system starts as it does from a disk. Until then the kernel gives
//! new files no label, but a filesystem on a device keeps those that are set by hand. A tmpfs forgets them, so the
//! node's files below `/run` get theirs from a unit ([`systemd`](crate::systemd)).

use std::path::Path;
use std::time::Duration;

use linux::root_dir::RootDir;
use linux::selinux::{self, Class, Mode, sweep};
use model::kernel_features::modes::{may_work, selinux_mode, selinux_obstacle};
use model::paths::CONTAINERS;

use crate::boot::Boot;
use crate::mounted::{RootKind, SYSROOT, UPPER, WRITTEN};
use crate::phase::PhaseError;

/// A path that no policy knows, in a directory whose programs run as unconfined services.
const ANY_PROGRAM: &str = "/usr/bin/bootfabric";

/// The labels of the node's own files.
#[derive(Debug)]
pub(crate) struct OwnLabels {
    /// The label of the program, which decides the domain of the service.
    pub(crate) program: String,
    /// The label of the state directory and all in it.
    pub(crate) state: String,
}

/// Labels the files that the boot has added to the root. Refuses a root mode in which nothing could start.
pub(crate) fn label(boot: &mut Boot, _: Duration) -> Result<String, PhaseError> {
    let root = RootDir::open(Path::new(SYSROOT))?;
    let Some(config) = root.selinux_config().filter(|_| selinux::is_in_kernel()) else {
        return Ok("SELinux is off".to_owned());
    };
    let is_enforcing = selinux_mode(config.mode, &boot.raw_line) == Mode::Enforcing;
    let in_memory = boot.root_kind().in_memory().filter(|_| !boot.is_local());
    if let Some(mode) = in_memory
        && let Some(why) = selinux_obstacle(&config, mode, boot.zram.is_some())
    {
        if is_enforcing && !may_work(&config, mode) {
            return Err(PhaseError::message(format!("the root mode {mode} cannot boot, because {why}"))
                .with_remedy("boot with bootfabric.root=zram, or with enforcing=0"));
        }
        boot.console.print(&format!("Warning: expect many denials, because {why}"));
    }
    let Some(contexts) = root.file_contexts() else {
        boot.console.print(&format!("Warning: no SELinux labels: cannot read {}", config.file_contexts()));
        return Ok("the root has no policy".to_owned());
    };
    if hides_labels() {
        let why = "this kernel cannot label files before the SELinux policy is loaded";
        if is_enforcing {
            return Err(PhaseError::message(why).with_remedy(
                "use Linux 5.9 or later, or your distribution's newest kernel, or boot with enforcing=0",
            ));
        }
        boot.console.print(&format!("Warning: {why}"));
        return Ok("nothing labelled".to_owned());
    }
    // The files of the image have their labels, and may not have arrived yet.
    let is_overlay = in_memory.is_some() && boot.root_kind() == RootKind::Overlay;
    let tops: &[&str] = if is_overlay { &[WRITTEN, CONTAINERS, UPPER] } else { &[SYSROOT] };
    let mut count = 0;
    for top in tops {
        count += sweep::label_missing(Path::new(top), &contexts, || drop(boot.turn(Duration::ZERO)))?;
    }
    Ok(format!("{count} files for SELinux"))
}

/// Whether the kernel answers with a word such as `unlabeled` in place of a label, as old ones do without a policy.
fn hides_labels() -> bool {
    xattr::get(SYSROOT, selinux::ATTRIBUTE)
        .is_ok_and(|label| label.is_some_and(|label| !label.contains(&b':')))
}

/// Whether the root's policy may deny the network to the reader, which stays in the kernel's domain.
/// The reader is the process that fetches the missing chunks of a root that is mounted early.
pub(crate) fn may_deny_reader(boot: &Boot) -> bool {
    let root = RootDir::open(Path::new(SYSROOT)).ok().filter(|_| selinux::is_in_kernel());
    let Some(config) = root.and_then(|root| root.selinux_config()) else { return false };
    selinux_mode(config.mode, &boot.raw_line) == Mode::Enforcing && !config.has_module
}

/// Returns the labels of the node's files; `None` if the booted system has no SELinux.
pub(crate) fn own_labels() -> Option<OwnLabels> {
    let root = RootDir::open(Path::new(SYSROOT)).ok().filter(|_| selinux::is_in_kernel())?;
    let contexts = root.file_contexts()?;
    Some(OwnLabels {
        program: contexts.label(ANY_PROGRAM, Class::File)?.to_owned(),
        state: contexts.label("/run", Class::Directory)?.to_owned(),
    })
}
