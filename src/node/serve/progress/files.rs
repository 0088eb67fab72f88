//! Derives the stage and the failures of a boot from the files that the machine requests.

use std::time::Instant;

use fabric::id::ObjectId;
use fleet::facts::{BootStage, Failure, FailureKind, LastStep};

use super::{NEW_BOOT, reach};
use crate::serve::probes::is_probe;
use crate::serve::route::{Foreign, Route};
use crate::serve::shim;
use crate::serve::step::{Ending, Transfer};
use crate::subjects::boots::{Boot, BootProgress};

/// The step for a file that belongs to no boot stage.
const FILE: &str = "file";

/// Records a request for a file.
pub(super) fn record_file(boot: &mut Boot, transfer: &Transfer, now: Instant) {
    let name = transfer.name.as_str();
    note_missing(&mut boot.progress, transfer);
    match Route::of(name) {
        Route::Foreign(release, request) => record_foreign_request(boot, release, request, transfer),
        // The shim and the GRUB of a foreign image request its files under plain names.
        Route::File(_) if boot.progress.stage == BootStage::Foreign => {
            FILE.clone_into(&mut boot.step);
        }
        Route::File(_) if stage_of(name).is_none() && !transfer.has_failed() => {
            // A request long after the last step comes from a system on the machine's disk.
            let is_in_boot = now.saturating_duration_since(boot.last) < NEW_BOOT;
            record_own_file(boot, name, is_in_boot && transfer.has_loaded());
        }
        route => {
            if route == Route::Script && boot.progress.stage == BootStage::Foreign {
                boot.began = now;
                boot.has_kernel = false;
                boot.progress.release = None;
            }
            record_transfer(boot, transfer);
        }
    }
    boot.bytes += transfer.bytes;
}

/// Records a transfer, and the stage to which its file belongs.
fn record_transfer(boot: &mut Boot, transfer: &Transfer) {
    let Transfer { name, status, .. } = transfer;
    let stage = stage_of(name);
    let shown = stage.map_or(FILE, BootStage::name);
    let failed = transfer.has_failed();
    if stage == Some(BootStage::Kernel) && !failed {
        boot.has_kernel = true;
    }
    if boot.has_kernel {
        boot.progress.is_firmware = false;
    }
    boot.step = match stage {
        // The machine still runs its script, which asks again.
        Some(_) if transfer.ending == Ending::Busy => BootStage::Script.name().to_owned(),
        None if failed => format!("{shown}: {status}: {name}"),
        Some(_) if failed => format!("{shown}: {status}"),
        _ => shown.to_owned(),
    };
    if stage == Some(BootStage::Kernel) && transfer.ending == Ending::Busy {
        // When many machines boot at once, most requests end like this, so it is no failure.
        reach(&mut boot.progress, BootStage::Script, None);
        boot.progress.last = Some(LastStep::File);
    } else if let Some(stage) = stage {
        reach(&mut boot.progress, stage, transfer_failure(stage, transfer));
        boot.progress.last = Some(LastStep::File);
        boot.progress.release = release_of(name).or(boot.progress.release);
    }
}

/// Records the transfer of a file of `up --files` that belongs to no stage.
///
/// The first such file is the operator's own loader or script. A further one means that the machine boots another system.
/// The stage advances only if the transfer `counts`: it has sent content, and is part of the current boot.
fn record_own_file(boot: &mut Boot, name: &str, counts: bool) {
    FILE.clone_into(&mut boot.step);
    if !counts || is_probe(name) || boot.progress.failure.is_some() {
        return;
    }
    let stage = match boot.progress.stage {
        BootStage::Dhcp => BootStage::Loader,
        BootStage::Loader | BootStage::Script => BootStage::Foreign,
        _ => return,
    };
    stage.name().clone_into(&mut boot.step);
    reach(&mut boot.progress, stage, None);
    boot.progress.last = Some(LastStep::File);
    if stage == BootStage::Foreign {
        boot.has_kernel = true;
        boot.progress.release = None;
        boot.progress.ends_failures = true;
    }
}

/// Remembers the last file that a machine has missed, until it finds one of that name, perhaps in another directory.
fn note_missing(progress: &mut BootProgress, transfer: &Transfer) {
    let name = match Route::of(&transfer.name) {
        Route::File(name) | Route::Foreign(_, Foreign::File(name)) => name,
        Route::Script => return progress.missing.clear(),
        _ => return,
    };
    if transfer.ending == Ending::Missing {
        name.clone_into(&mut progress.missing);
    } else if !transfer.has_failed() && name.rsplit('/').next() == progress.missing.rsplit('/').next() {
        progress.missing.clear();
    }
}

/// Returns the failure of a transfer for `stage`.
fn transfer_failure(stage: BootStage, transfer: &Transfer) -> Option<Failure> {
    let kind = match transfer.ending {
        Ending::Complete | Ending::Probe => return None,
        Ending::Busy => FailureKind::Busy,
        Ending::Missing | Ending::Refused => FailureKind::Refused,
        Ending::Broken => FailureKind::Broken,
    };
    Some(Failure::new(kind, stage.name(), &transfer.status))
}

/// Records a request about a foreign `release`. Files that the system itself fetches, or misses, change nothing.
fn record_foreign_request(boot: &mut Boot, release: ObjectId, request: Foreign<'_>, transfer: &Transfer) {
    let (stage, failure) = match (request, transfer.has_failed()) {
        (Foreign::Started, false) => (BootStage::Foreign, None),
        (Foreign::Failed(failure), _) => {
            let failure = Failure::new(FailureKind::Broken, BootStage::Foreign.name(), failure.text());
            (BootStage::Foreign, Some(failure))
        }
        (Foreign::File(_), true) if boot.progress.stage == BootStage::Script => {
            (BootStage::Kernel, transfer_failure(BootStage::Kernel, transfer))
        }
        _ => return FILE.clone_into(&mut boot.step),
    };
    reach_foreign(boot, release, stage, failure);
}

/// Records that the boot of a foreign `release` has reached `stage`, and its `failure` if any.
pub(super) fn reach_foreign(boot: &mut Boot, release: ObjectId, stage: BootStage, failure: Option<Failure>) {
    boot.step = match &failure {
        None => stage.name().to_owned(),
        Some(failure) if failure.is_delay() => BootStage::Script.name().to_owned(),
        Some(failure) => failure.to_string(),
    };
    boot.has_kernel = true;
    let progress = &mut boot.progress;
    progress.stage = stage;
    progress.last = Some(LastStep::File);
    progress.is_firmware = false;
    progress.failure = failure;
    progress.ends_failures = true;
    progress.release = Some(release);
}

/// Returns the release to which the file `boot/RELEASE/FILE` belongs.
fn release_of(name: &str) -> Option<ObjectId> {
    name.strip_prefix("boot/")?.split('/').next()?.parse().ok()
}

/// Returns the boot stage to which the file `name` belongs.
pub(super) fn stage_of(name: &str) -> Option<BootStage> {
    match Route::of(name) {
        Route::Report => return Some(BootStage::FirstStage),
        Route::Script => return Some(BootStage::Script),
        Route::Foreign(..) => return None,
        _ => {}
    }
    match name.rsplit('/').next().unwrap_or_default() {
        "boot.ipxe" | shim::CONFIGURATION => Some(BootStage::Script),
        "kernel" | "boot.efi" if release_of(name).is_some() => Some(BootStage::Kernel),
        "first-stage" if release_of(name).is_some() => Some(BootStage::FirstStage),
        _ if shim::is_boot_entry(name) => Some(BootStage::Loader),
        file if [".efi", "pxe", ".0"].iter().any(|end| file.ends_with(end)) => Some(BootStage::Loader),
        _ => None,
    }
}
