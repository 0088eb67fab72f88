//! Lets an unknown machine keep the root that this fabric has installed on its disk earlier.

use std::time::{Duration, Instant};

use machine::disk::{self, DiskError};
use model::disk_name::DiskName;

use super::{POLL, own_roots};
use crate::boot::Boot;
use crate::sealed::set_line;
use crate::uevent::Uevents;

/// Adds the arguments for a root on the disk that `bootfabric.installed-root` names, if this fabric has installed one there.
///
/// Only reads the disk. With any other content, or without that disk, the machine runs from memory.
pub(super) fn use_installed_root(boot: &mut Boot, deadline: Duration) -> anyhow::Result<()> {
    let options = &boot.line.disk;
    if options.root.is_some() || options.name.is_some() {
        return Ok(());
    }
    let Some(name) = options.installed_root.clone() else { return Ok(()) };
    if !has_own_root(boot, &name.parse()?, deadline) {
        boot.console.print("this machine is unknown to the fabric, so it is not installed on its disk");
        return Ok(());
    }
    set_line(boot, format!("{} bootfabric.disk={name} bootfabric.root=disk", boot.raw_line.trim_end()))
}

/// Whether the disk `name` has a root of this fabric. Waits for the disk until `deadline`.
fn has_own_root(boot: &mut Boot, name: &DiskName, deadline: Duration) -> bool {
    let release = boot.line.release.as_ref().map_or_default(ToString::to_string);
    let earlier_builds = super::earlier_builds();
    let earlier_builds: Vec<&str> = earlier_builds.lines().collect();
    let uevents = Uevents::open();
    let began = Instant::now();
    loop {
        if let Ok(modules) = boot.modules() {
            modules.load_for_devices();
        }
        let found = match disk::installed(name, &release, &earlier_builds) {
            Ok(Some(there)) if there.root.is_some() => Ok(true),
            Ok(_) => own_roots(name).map(|slots| slots.is_some()),
            Err(error) => Err(error),
        };
        let is_absent =
            |error: &anyhow::Error| matches!(error.downcast_ref(), Some(DiskError::Absent { .. }));
        if !found.as_ref().is_err_and(is_absent) || began.elapsed() >= deadline {
            return found.unwrap_or(false);
        }
        boot.show_waiting("disk", began.elapsed(), "the disk");
        uevents.wait(POLL);
    }
}
