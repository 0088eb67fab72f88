//! Delays `network-online.target` until the configured interfaces work.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use model::paths::{PROGRAM, STATE};

use super::State;
use super::observe::observe;

/// The name under which the program waits.
pub const WAITER: &str = "bootfabric-wait-for-network";
/// The name of its unit.
pub const UNIT: &str = "bootfabric-network.service";
/// Longest wait. An InfiniBand port needs its driver, and then the subnet manager.
const DEADLINE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(250);

/// Returns the text of the unit, if the configuration names any interface.
pub fn unit(state: &State) -> Option<String> {
    let is_needed = !state.awaited.is_empty() || state.links.values().any(|link| link.entry.is_some());
    is_needed.then(|| {
        format!(
            "[Unit]\n\
             Description=bootfabric: wait for the configured interfaces\n\
             DefaultDependencies=no\n\
             Before=network-online.target shutdown.target\n\
             Conflicts=shutdown.target\n\
             \n\
             [Service]\n\
             Type=oneshot\n\
             RemainAfterExit=yes\n\
             ExecStart=@{PROGRAM} {WAITER}\n"
        )
    })
}

/// Waits until the interfaces work, or the deadline is over. The system then starts without them.
pub fn wait_main() -> ExitCode {
    let began = Instant::now();
    loop {
        let missing = missing(Path::new(STATE));
        if missing.is_empty() {
            return ExitCode::SUCCESS;
        }
        if began.elapsed() >= DEADLINE {
            eprintln!("no NIC, link or address after {} s: {}", DEADLINE.as_secs(), missing.join(", "));
            return ExitCode::SUCCESS;
        }
        std::thread::sleep(POLL);
    }
}

/// Returns the names of the entries and interfaces that do not work yet.
fn missing(directory: &Path) -> Vec<String> {
    let Some(state) = State::read(directory) else { return Vec::new() };
    let observed = observe().unwrap_or_default();
    state.awaited.iter().chain(observed.unready(&state.links)).cloned().collect()
}
