//! The default health check: the system has booted, and no systemd unit has failed, except units that any user can make fail.

/// The beginnings of the names of units that any user can make fail.
const UNITS_OF_USERS: [&str; 4] = ["user@", "user-runtime-dir@", "session-", "systemd-coredump@"];
/// What the check is called in messages.
pub const NAME: &str = "systemctl is-system-running";

/// Whether the failure of `unit` says nothing about the system.
#[must_use]
pub fn is_of_user(unit: &str) -> bool {
    UNITS_OF_USERS.iter().any(|start| unit.starts_with(start))
}

/// Returns the check as a shell command, for a machine with systemd.
#[must_use]
pub fn command() -> String {
    let of_users = UNITS_OF_USERS.join("|");
    format!(
        "{NAME} || {{ [ \"$({NAME})\" = degraded ] && systemctl list-units --state=failed --plain --no-legend --full | \
         {{ failed=$(cat); [ -n \"$failed\" ] && ! printf '%s\\n' \"$failed\" | grep -qvE '^({of_users})'; }}; }}"
    )
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn only_the_units_of_users_may_have_failed() {
        let systemctl = "systemctl() { case $1 in is-*) echo $STATE; [ $STATE = running ] ;; *) printf \"$FAILED\" ;; esac; }";
        for (state, failed, is_healthy) in [
            ("running", "", true),
            ("starting", "user@1001.service loaded failed\n", false),
            ("degraded", "user@1001.service loaded failed\nsession-4.scope loaded failed\n", true),
            ("degraded", "user@1001.service loaded failed\nslurmd.service loaded failed\n", false),
            ("degraded", "", false),
        ] {
            let mut shell = Command::new("sh");
            shell
                .args(["-c", &format!("{systemctl}\n{}", command())])
                .env("STATE", state)
                .env("FAILED", failed);
            let output = shell.output().unwrap();
            assert_eq!(output.status.success(), is_healthy, "{state}: {failed}");
            assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), state);
        }
    }
}
