//! Asks a running systemd about its units, and starts and stops them (systemctl(1)).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::time::Duration;

use linux::command::{execute, output};

use super::{TIMEOUT, Units};
use crate::system::units::DIRECTORIES;
use crate::system::units::install::{DEPENDENCIES, Name};

/// Targets that every boot reaches. They are not active yet while the machine boots.
const BOOT_TARGETS: [&str; 7] = [
    "default.target",
    "multi-user.target",
    "basic.target",
    "sysinit.target",
    "timers.target",
    "sockets.target",
    "paths.target",
];
/// Timeout for a job that the caller waits for. The timeouts of the unit itself normally end it earlier.
const JOB_TIMEOUT: Duration = Duration::from_secs(600);
/// The properties from which [`Health`] and differences are derived.
const PROPERTIES: &str = "--property=LoadState,ActiveState,SubState,Result,Job,UnitFileState,RemainAfterExit,\
                          BusName,TriggeredBy,WantedBy,RequiredBy,BoundBy,ConditionTimestampMonotonic,\
                          InactiveExitTimestampMonotonic,ActiveEnterTimestampMonotonic,\
                          ActiveExitTimestampMonotonic,ExecMainExitTimestampMonotonic";

/// The state of a unit, as far as the configuration is concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Fine,
    Starting,
    Failed,
    /// The unit has failed, and its `Restart=` starts it again.
    Restarting,
    /// The unit is enabled, but systemd has not tried to start it: a unit that it requires has failed.
    NeverStarted,
    /// systemd has no file for it, or cannot load that.
    Missing,
}

/// Whether this system has a file for a unit.
pub(super) fn has_unit(name: &str) -> bool {
    DIRECTORIES.iter().any(|directory| Path::new(directory).join(name).exists())
}

/// Returns the units that have a link to `unit`, and so pull it in when they start.
fn wanted_by(unit: &str) -> Vec<String> {
    let entries = DIRECTORIES.iter().flat_map(std::fs::read_dir).flatten().flatten();
    let with_link = entries.filter(|entry| entry.path().join(unit).is_symlink());
    let target =
        |name: &str| DEPENDENCIES.iter().find_map(|(_, suffix)| Some(name.strip_suffix(suffix)?.to_owned()));
    with_link.filter_map(|entry| target(entry.file_name().to_str()?)).collect()
}

/// Whether a unit would be running if the machine had booted with it. One that only a timer, a socket or the shutdown
/// starts is not.
pub(super) async fn is_wanted(unit: &str) -> bool {
    for target in wanted_by(unit) {
        if BOOT_TARGETS.contains(&target.as_str()) || is_active(&target).await {
            return true;
        }
    }
    false
}

pub(super) async fn has_failed(unit: &str) -> bool {
    let state = output(&["systemctl", "show", "--property=ActiveState", "--", unit], TIMEOUT).await;
    state.is_ok_and(|state| state.trim() == "ActiveState=failed")
}

async fn is_active(unit: &str) -> bool {
    execute(&["systemctl", "--quiet", "is-active", "--", unit], TIMEOUT).await.is_ok()
}

/// Whether one of these units is active.
pub(in crate::system) async fn is_any_active(units: &[&str]) -> Result<bool, String> {
    let words = [&["systemctl", "show", "--property=ActiveState", "--"], units].concat();
    let shown = output(&words, TIMEOUT).await.map_err(|failed| failed.why)?;
    Ok(shown.lines().any(|line| line == "ActiveState=active"))
}

/// Whether systemd is still starting the units of the boot.
pub async fn is_booting() -> bool {
    let state = execute(&["systemctl", "is-system-running"], TIMEOUT).await;
    state.is_err_and(|failed| ["initializing", "starting"].contains(&failed.why.as_str()))
}

/// Returns the names of all units that have failed.
///
/// # Errors
/// If `systemctl` fails.
pub async fn failed_units() -> Result<Vec<String>, String> {
    let words = ["systemctl", "list-units", "--state=failed", "--plain", "--no-legend", "--full"];
    let listed = output(&words, TIMEOUT).await.map_err(|failed| failed.why)?;
    Ok(listed.lines().filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect())
}

/// Returns what `systemctl` takes for a unit: for a template, the pattern of its instances.
fn instances(unit: &str) -> String {
    let name = Name::of(unit);
    if name.is_template() { name.with("*") } else { unit.to_owned() }
}

/// Queues a job, and does not wait for it.
pub(super) async fn queue_job(verb: &str, unit: &str) -> Result<(), String> {
    execute(&["systemctl", "--no-block", verb, "--", &instances(unit)], TIMEOUT)
        .await
        .map_err(|failed| failed.why)
}

/// Starts a unit and waits for it.
pub(super) async fn start(unit: &str) -> Result<(), String> {
    let started = execute(&["systemctl", "start", "--", unit], JOB_TIMEOUT).await;
    // In this case `systemctl` does not print the reason.
    started.map_err(|failed| match failed.why.contains("journalctl") {
        true => format!("see `journalctl -u {unit}`"),
        false => failed.why,
    })
}

/// Stops a unit and waits for it. An earlier failure of the unit then does not make the system degraded.
pub(super) async fn stop(unit: &str) -> Result<(), String> {
    let unit = instances(unit);
    let stopped = execute(&["systemctl", "stop", "--", &unit], JOB_TIMEOUT).await;
    // Both commands fail for a unit that is not loaded.
    let _ = execute(&["systemctl", "reset-failed", "--", &unit], TIMEOUT).await;
    if stopped.is_err() && is_active(&unit).await { stopped.map_err(|failed| failed.why) } else { Ok(()) }
}

/// Stops a unit if it is disabled or masked.
pub(super) async fn stop_if_disabled(unit: &str) -> Result<(), String> {
    let state = output(&["systemctl", "show", "--property=UnitFileState", "--", unit], TIMEOUT).await;
    let is_disabled =
        state.is_ok_and(|state| ["=disabled", "=masked"].iter().any(|suffix| state.trim().ends_with(suffix)));
    if is_disabled { stop(unit).await } else { Ok(()) }
}

/// What systemd says about units.
#[derive(Debug, Default)]
pub(super) struct Checked {
    pub(super) health: BTreeMap<String, Health>,
    /// The drift of configured units, such as "is stopped".
    pub(super) differences: BTreeMap<String, &'static str>,
}

/// Returns the health of the `watched` units, and how the `configured` ones differ.
pub(super) async fn check(watched: BTreeSet<String>, configured: Units) -> Result<Checked, String> {
    let off = configured.off.iter().filter(|unit| !Name::of(unit).is_template());
    let units: BTreeSet<&String> = watched.iter().chain(off).collect();
    let words =
        ["systemctl", "show", PROPERTIES, "--"].into_iter().chain(units.iter().map(|unit| unit.as_str()));
    let shown = output(&words.collect::<Vec<_>>(), TIMEOUT).await.map_err(|failed| failed.why)?;
    let mut checked = Checked::default();
    for (unit, properties) in units.into_iter().zip(shown.split("\n\n")) {
        let is_enabled = || wanted_by(unit).iter().any(|target| BOOT_TARGETS.contains(&target.as_str()));
        if watched.contains(unit) {
            checked.health.insert(unit.clone(), health(properties, is_enabled));
        }
        let is_off = configured.off.contains(unit);
        if is_off || configured.on.contains(unit) {
            checked
                .differences
                .extend(difference(properties, is_off, is_enabled).map(|found| (unit.clone(), found)));
        }
    }
    Ok(checked)
}

/// Returns a function that looks up a property in the output of `systemctl show`. A missing one is empty.
fn lookup<'a>(properties: &'a str) -> impl Fn(&str) -> &'a str {
    let properties: HashMap<&str, &str> =
        properties.lines().filter_map(|line| line.split_once('=')).collect();
    move |name| properties.get(name).copied().unwrap_or_default()
}

/// Describes the drift of a configured unit. A start or stop that systemd or the unit itself has caused is no drift.
fn difference(properties: &str, is_off: bool, is_enabled: impl FnOnce() -> bool) -> Option<&'static str> {
    let value = lookup(properties);
    let time = |name: &str| value(&format!("{name}TimestampMonotonic")).parse::<u64>().unwrap_or(0);
    let starts_on_demand = !value("TriggeredBy").is_empty();
    // Another program may have started it through D-Bus.
    let has_bus_name = !value("BusName").is_empty();
    let is_pulled_in = ["WantedBy", "RequiredBy", "BoundBy"].iter().any(|name| !value(name).is_empty());
    // After `systemctl stop`, the unit leaves the active state before its main process ends.
    let has_ended_itself =
        value("RemainAfterExit") == "no" && (1..=time("ActiveExit")).contains(&time("ExecMainExit"));
    match (is_off, value("ActiveState")) {
        _ if !value("Job").is_empty() => None,
        (true, _) if value("UnitFileState") == "enabled" => Some("is enabled"),
        (true, "active") if !starts_on_demand && !is_pulled_in && !has_bus_name => Some("is running"),
        (false, _) if value("LoadState") == "masked" => Some("is masked"),
        (false, "inactive")
            if time("ActiveEnter") > 0 && !has_ended_itself && !starts_on_demand && is_enabled() =>
        {
            Some("is stopped")
        }
        _ => None,
    }
}

/// Derives a unit's health from the output of `systemctl show`.
fn health(properties: &str, is_enabled: impl FnOnce() -> bool) -> Health {
    let value = lookup(properties);
    let is_untried =
        value("ConditionTimestampMonotonic") == "0" && value("InactiveExitTimestampMonotonic") == "0";
    match (value("ActiveState"), value("Job")) {
        _ if value("SubState").starts_with("auto-restart") && value("Result") != "success" => {
            Health::Restarting
        }
        (_, job) if !job.is_empty() => Health::Starting,
        ("failed", _) => Health::Failed,
        ("inactive", _) if is_untried && value("LoadState") == "loaded" && is_enabled() => {
            Health::NeverStarted
        }
        ("inactive", _) if matches!(value("LoadState"), "not-found" | "bad-setting" | "error") => {
            Health::Missing
        }
        _ => Health::Fine,
    }
}

/// Returns the name of the unit for a mount point or a device (systemd-escape(1), `--path`).
pub(in crate::system) fn unit_of(path: &str, kind: &str) -> String {
    let escape = |(index, byte): (usize, u8)| match byte {
        b'/' => "-".to_owned(),
        b'.' if index > 0 => ".".to_owned(),
        b':' | b'_' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    format!("{}.{kind}", path.trim_matches('/').bytes().enumerate().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_become_the_names_that_systemd_gives_them() {
        for path in [
            "/scratch",
            "/srv/a-b/c.d",
            "/.hidden/.x",
            "/data disk/é",
            "/dev/disk/by-path/pci-0:1_2",
            "/a\\b@",
        ] {
            let mut escape = std::process::Command::new("systemd-escape");
            let expected = escape.args(["--path", "--suffix=mount", path]).output().unwrap().stdout;
            assert_eq!(unit_of(path, "mount"), String::from_utf8(expected).unwrap().trim_end());
        }
    }

    #[test]
    fn only_what_somebody_has_done_to_a_unit_is_a_difference() {
        let inactive = |entered: u8, left: u8, ended: u8, more: &str| {
            format!(
                "ActiveState=inactive\nRemainAfterExit=no\nActiveEnterTimestampMonotonic={entered}\n\
                 ActiveExitTimestampMonotonic={left}\nExecMainExitTimestampMonotonic={ended}\n{more}"
            )
        };
        for (properties, is_off, expected) in [
            (inactive(1, 5, 6, ""), false, Some("is stopped")),
            (inactive(2, 5, 1, "RemainAfterExit=yes"), false, Some("is stopped")),
            (inactive(1, 6, 5, ""), false, None),
            (inactive(0, 0, 5, ""), false, None),
            (inactive(1, 5, 6, "TriggeredBy=ssh.socket"), false, None),
            (inactive(1, 5, 6, "Job=7"), false, None),
            (inactive(0, 0, 0, "LoadState=masked"), false, Some("is masked")),
            (inactive(1, 5, 6, ""), true, None),
            (inactive(0, 0, 0, "UnitFileState=enabled"), true, Some("is enabled")),
            ("ActiveState=active".to_owned(), true, Some("is running")),
            ("ActiveState=active\nWantedBy=nfs-client.target".to_owned(), true, None),
        ] {
            assert_eq!(difference(&properties, is_off, || true), expected, "{properties}");
        }
    }

    #[test]
    fn a_unit_that_has_ended_or_is_not_enabled_is_fine() {
        let shown = |active: &str, sub: &str, job: &str, time: u8| {
            format!(
                "LoadState=loaded\nActiveState={active}\nSubState={sub}\nInactiveExitTimestampMonotonic={time}\nJob={job}\nConditionTimestampMonotonic={time}"
            )
        };
        for (properties, is_enabled, expected) in [
            (shown("inactive", "dead", "", 7), true, Health::Fine),
            (shown("inactive", "dead", "", 0), false, Health::Fine),
            (shown("inactive", "dead", "", 0), true, Health::NeverStarted),
            (shown("inactive", "dead", "91", 0), true, Health::Starting),
            (shown("activating", "auto-restart", "", 7) + "\nResult=success", true, Health::Fine),
            (shown("inactive", "dead", "", 0).replace("=loaded", "=not-found"), false, Health::Missing),
            (shown("failed", "failed", "", 7), false, Health::Failed),
            (shown("activating", "auto-restart", "", 7), true, Health::Restarting),
        ] {
            assert_eq!(health(&properties, || is_enabled), expected, "{properties}");
        }
    }
}
