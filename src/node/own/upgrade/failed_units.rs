//! The default health check after a staged configuration change or a handover: no systemd unit has newly failed.
//!
//! `systemctl is-system-running` would not do. Without a reboot, any earlier failure leaves the system `degraded`.

use std::path::Path;

use linux::kexec::has_systemd;
use machine::system::live::{failed_units, is_booting};
use model::paths::replace_file;
use rollout::booted::is_of_user;

/// File in the state directory with the units that had failed, one in each line. A reboot removes it.
const RECORD: &str = "failed-before-turn";

/// Records the units that have failed so far.
pub(super) async fn record(state: &Path) -> Result<(), String> {
    if !has_systemd() {
        return Ok(());
    }
    let text = failed_units().await?.join("\n");
    replace_file(&state.join(RECORD), text.as_bytes()).map_err(|error| format!("{error:#}"))
}

/// Fails while the system boots, or if another unit has failed that no user controls.
pub(super) async fn check(state: &Path) -> Result<(), String> {
    if !has_systemd() {
        return Ok(());
    }
    if is_booting().await {
        return Err("the system is still booting".to_owned());
    }
    let before = std::fs::read_to_string(state.join(RECORD)).unwrap_or_default();
    let counts = |unit: &String| !is_of_user(unit) && !before.lines().any(|known| known == unit);
    match failed_units().await?.into_iter().find(counts) {
        Some(unit) => Err(format!("{unit} has failed")),
        None => Ok(()),
    }
}
