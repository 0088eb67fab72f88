//! Says what to do when no node runs: start one, or read why its service fails.

use std::path::Path;
use std::process::Command;

use model::paths;
use node::control::{NoNode, socket_path};
use operator::home::service;

use super::failure::Kind;

/// Returns the advice for a missing node with the state directory `state`.
pub(super) fn remedy(state: &Path) -> String {
    service_failure(&socket_path(state)).unwrap_or_else(|| "start one with `bootfabric up`".to_owned())
}

/// Replaces the advice of a [`NoNode`] if the node's service fails. Other errors stay as they are.
pub(super) fn blame_service(error: anyhow::Error) -> anyhow::Error {
    let Some(socket) = error.downcast_ref::<NoNode>().map(NoNode::socket) else { return error };
    match service_failure(socket) {
        Some(failure) => Kind::NoNode.error(format!("no node answers at {}: {failure}", socket.display())),
        None => error,
    }
}

/// Asks systemd whether the service that should listen at `socket` fails.
fn service_failure(socket: &Path) -> Option<String> {
    if socket != socket_path(&service::state()) {
        return None;
    }
    // The first stage writes that file, so it exists only on a machine that the fabric has booted.
    let unit = if Path::new(paths::CONFIG).exists() { "bootfabric" } else { "bootfabric-up" };
    let mut show = Command::new("systemctl");
    let output = show.args(["show", "--property=ActiveState,SubState,NRestarts", unit]).output().ok()?;
    let failure = failure(&String::from_utf8_lossy(&output.stdout))?;
    Some(format!("the service {unit} {failure}. `sudo journalctl -e -u {unit}` shows why"))
}

/// Describes the failure in these `properties` of a service (org.freedesktop.systemd1(5)).
fn failure(properties: &str) -> Option<&'static str> {
    let value = |name: &str| properties.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    // Since systemd 254 there is also `auto-restart-queued`.
    let awaits_restart = value("SubState")?.starts_with("auto-restart");
    let has_restarted = value("NRestarts").is_some_and(|count| count != "0");
    match value("ActiveState")? {
        "failed" => Some("has failed"),
        "activating" | "active" if awaits_restart || has_restarted => Some("keeps failing"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_service_that_fails_is_blamed() {
        for (active, sub, restarts, expected) in [
            ("activating", "auto-restart", 0, Some("keeps failing")),
            ("activating", "start-pre", 3, Some("keeps failing")),
            ("failed", "failed", 0, Some("has failed")),
            ("activating", "start", 0, None),
            ("inactive", "dead", 3, None),
        ] {
            let properties = format!("NRestarts={restarts}\nActiveState={active}\nSubState={sub}\n");
            assert_eq!(failure(&properties), expected, "{properties}");
        }
        assert_eq!(failure(""), None);
    }
}
