//! Refuses a root mode that the kernel cannot provide, before the root is fetched.
//!
//! The builder has checked the mode of the image, but the kernel command line of a machine may name another one.

use std::fs;

use model::kernel_features::modes::Conditions;
use model::kernel_features::{FILE, Features};

use crate::boot::Boot;
use crate::phase::PhaseError;

/// Checks the root mode of this boot against the kernel features that are recorded in the first stage.
pub(super) fn check(boot: &Boot) -> Result<(), PhaseError> {
    let read = fs::read(FILE).ok().and_then(|bytes| serde_json::from_slice::<Features>(&bytes).ok());
    let (Some(kernel), Some(mode)) = (read, boot.root_kind().in_memory()) else { return Ok(()) };
    let conditions =
        Conditions { kernel: &kernel, line: &boot.raw_line, selinux: None, has_attributes: false };
    let Some(why) = conditions.obstacle(mode) else { return Ok(()) };
    let remedy = match conditions.working().next() {
        Some(other) => format!("boot with bootfabric.root={other}, or build the image with another kernel"),
        None => "build the image with another kernel".to_owned(),
    };
    Err(PhaseError::message(format!("the root mode {mode} cannot boot, because {why}")).with_remedy(remedy))
}
