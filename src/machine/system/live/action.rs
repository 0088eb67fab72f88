//! The actions that a running system needs after a change, and how each is carried out.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use linux::command::{execute, is_installed};
use serde::{Deserialize, Serialize};

use super::{TIMEOUT, locale, systemd};
use crate::system::plan::{PARAMETERS, certificates};
use crate::system::{is_covered, mounted, mounted_at};

/// systemd's program for kernel parameters.
const SYSTEMD_SYSCTL: [&str; 2] = ["/usr/lib/systemd/systemd-sysctl", "/lib/systemd/systemd-sysctl"];

/// One step that updates the running system. The next agent reads the names of these variants after a handover.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Action {
    LoadModule(String),
    /// Sets a kernel parameter to a value.
    Parameter(String, String),
    /// Sets the kernel parameters whose names have wildcards.
    Patterns,
    Stop(String),
    StopIfDisabled(String),
    Unmount(String),
    /// Makes systemd read its units and fstab again.
    Reload,
    /// Mounts a mount point of fstab, unless it is mounted.
    Mount(String),
    /// Gives new options to a filesystem that stays mounted.
    Remount(String, String),
    /// Starts swapping to a device or a file.
    Swap(String),
    /// Sets up the entries of `scratch` that are not set up yet.
    Scratch,
    /// Starts a unit if a boot would start it.
    Start(String),
    /// Restarts a unit if it is running, or if a boot would start it.
    Restart(String),
    /// Restarts a unit if it is running.
    TryRestart(String),
    /// Compiles a locale, unless the system has it.
    Locale(String),
    /// Makes programs trust the CAs that the system has now.
    Trust,
    /// Updates the trusted CAs at boot, unless systemd has done it.
    TrustAtBoot,
}

impl Action {
    /// Returns the unit that this action may start.
    pub(super) fn started_unit(&self) -> Option<&String> {
        match self {
            Self::Start(unit) | Self::Restart(unit) | Self::TryRestart(unit) => Some(unit),
            _ => None,
        }
    }

    /// Whether this action makes an `earlier` one needless or wrong.
    pub(super) fn replaces(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Parameter(name, _), Self::Parameter(other, _))
            | (Self::Remount(name, _), Self::Remount(other, _))
            | (Self::Start(name) | Self::Restart(name), Self::Stop(other)) => name == other,
            (Self::Stop(unit) | Self::Restart(unit), _) if earlier.started_unit() == Some(unit) => true,
            _ => self == earlier,
        }
    }

    /// Runs the action. `is_automount` says whether systemd mounts the mount point on first use, and `is_background`
    /// whether `mount` may go on after it has returned (`bg` in nfs(5)).
    pub(super) async fn run(
        self,
        has_systemd: bool,
        is_automount: bool,
        is_background: bool,
    ) -> Result<(), String> {
        let run = async |words: &[&str]| execute(words, TIMEOUT).await.map_err(|failed| failed.why);
        match &self {
            Self::LoadModule(name) => run(&["modprobe", "--", name]).await,
            Self::Parameter(name, value) => set_parameter(name, value),
            Self::Patterns => match SYSTEMD_SYSCTL.iter().find(|path| Path::new(path).exists()) {
                Some(program) => run(&[program, PARAMETERS]).await,
                None => run(&["sysctl", "-q", "-p", PARAMETERS]).await,
            },
            Self::Stop(unit) => systemd::stop(unit).await,
            Self::StopIfDisabled(unit) => systemd::stop_if_disabled(unit).await,
            // Stopping the unit would also stop the services that use the filesystem.
            Self::Unmount(point) if is_mounted(point) => run(&["umount", point]).await,
            // systemd may still be waiting for the old server.
            Self::Unmount(point) if has_systemd => systemd::stop(&systemd::unit_of(point, "mount")).await,
            Self::Unmount(_) => Ok(()),
            Self::Reload => run(&["systemctl", "daemon-reload"]).await,
            Self::Remount(point, options) if is_mounted(point) => {
                run(&["mount", "-o", format!("remount,{options}").trim_end_matches(','), point]).await
            }
            Self::Mount(point) if is_mounted(point) => Ok(()),
            // This joins an attempt that the boot has begun.
            Self::Mount(point) if has_systemd => {
                let kind = if is_automount { "automount" } else { "mount" };
                systemd::start(&systemd::unit_of(&real_path(point), kind)).await
            }
            Self::Mount(point) | Self::Remount(point, _) => {
                run(&["mkdir", "-p", point]).await?;
                run(&["mount", point]).await?;
                // With `nofail`, the program succeeds if the device does not exist. It follows links (mount(8)).
                let target = tokio::fs::canonicalize(point).await.unwrap_or_default();
                if is_background || is_mounted(point) || is_mounted(&target.to_string_lossy()) {
                    return Ok(());
                }
                Err("its device does not exist: check `what`".to_owned())
            }
            Self::Swap(what) if is_swapping(what) => Ok(()),
            Self::Swap(what) if has_systemd => systemd::start(&systemd::unit_of(&device(what), "swap")).await,
            Self::Swap(what) => run(&["swapon", what]).await,
            Self::Scratch => crate::disk::scratch::attempt().await,
            Self::Start(unit) if systemd::is_wanted(unit).await => systemd::queue_job("start", unit).await,
            Self::Start(_) => Ok(()),
            Self::Restart(unit) if systemd::is_wanted(unit).await => {
                systemd::queue_job("restart", unit).await
            }
            // `try-restart` would leave a failed unit down, although this change may be the correction.
            Self::TryRestart(unit) if systemd::is_wanted(unit).await && systemd::has_failed(unit).await => {
                systemd::queue_job("restart", unit).await
            }
            Self::Restart(unit) | Self::TryRestart(unit) => systemd::queue_job("try-restart", unit).await,
            Self::Locale(name) => locale::provide(name).await,
            Self::Trust | Self::TrustAtBoot => {
                match certificates::STORES.iter().find(|store| is_installed(store.update[0])) {
                    Some(_) if has_systemd && self == Self::TrustAtBoot => {
                        systemd::start(certificates::UNIT).await
                    }
                    Some(store) => run(&store.update).await,
                    // The plan reports that.
                    None => Ok(()),
                }
            }
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LoadModule(name) => write!(f, "modprobe {name}"),
            Self::Parameter(name, _) => write!(f, "sysctl {name}"),
            Self::Patterns => f.write_str("sysctl"),
            Self::Stop(unit) | Self::StopIfDisabled(unit) => write!(f, "stop {unit}"),
            Self::Unmount(point) => write!(f, "umount {point}"),
            Self::Reload => f.write_str("systemctl daemon-reload"),
            Self::Mount(point) | Self::Remount(point, _) => write!(f, "mount {point}"),
            Self::Swap(what) => write!(f, "swapon {what}"),
            Self::Scratch => f.write_str("scratch"),
            Self::Start(unit) => write!(f, "start {unit}"),
            Self::Restart(unit) | Self::TryRestart(unit) => write!(f, "restart {unit}"),
            Self::Locale(name) => write!(f, "locale {name}"),
            Self::Trust | Self::TrustAtBoot => f.write_str("the update of trusted CAs"),
        }
    }
}

/// Returns the file of a kernel parameter. If the first separator is a dot, a slash stands for a dot (sysctl.d(5)).
pub(super) fn parameter_file(name: &str) -> PathBuf {
    let name = name.trim_start_matches('-');
    let has_dots = name.matches(['.', '/']).next() == Some(".");
    let swapped = || name.split('.').map(|part| part.replace('/', ".")).collect::<PathBuf>();
    Path::new("/proc/sys").join(if has_dots { swapped() } else { name.into() })
}

/// Sets a kernel parameter. `systemd-sysctl` would not report a misspelt name, and many images lack `sysctl`.
fn set_parameter(name: &str, value: &str) -> Result<(), String> {
    let file = std::fs::OpenOptions::new().write(true).open(parameter_file(name));
    match file.and_then(|mut file| file.write_all(format!("{}\n", value.trim()).as_bytes())) {
        Err(_) if name.starts_with('-') => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Err("the kernel has no such parameter: correct the name, or add its module to `modules`"
                .to_owned())
        }
        Err(error) => Err(error.to_string()),
        Ok(()) if name.starts_with('-') => Ok(()),
        Ok(()) => check_huge_pages(&parameter_file(name), value),
    }
}

/// Reads a number of huge pages back. The kernel accepts any, and reserves as many as it can.
fn check_huge_pages(file: &Path, wanted: &str) -> Result<(), String> {
    if file.ends_with("nr_hugepages")
        && let Ok(wanted) = wanted.trim().parse::<u64>()
        && let Ok(found) = std::fs::read_to_string(file).unwrap_or_default().trim().parse::<u64>()
        && found < wanted
    {
        return Err(format!(
            "the kernel has reserved only {found}: ask for fewer, or set hugepages= in `kernel-args`"
        ));
    }
    Ok(())
}

fn is_mounted(point: &str) -> bool {
    mounted_at(&BTreeSet::from([point.to_owned()])).is_ok_and(|mounted| mounted.contains(point))
}

/// Follows the links in a mount point, as systemd does before it names the unit.
fn real_path(point: &str) -> String {
    let is_on_root = mounted().is_ok_and(|mounted| !is_covered(point, &mounted));
    let real = if is_on_root { std::fs::canonicalize(point).ok() } else { None };
    real.and_then(|path| path.into_os_string().into_string().ok()).unwrap_or_else(|| point.to_owned())
}

/// Returns the path of a device that fstab names by a tag, such as `LABEL=swap`.
fn device(what: &str) -> String {
    match what.split_once('=').filter(|_| !what.starts_with('/')) {
        Some((tag, value)) => format!("/dev/disk/by-{}/{value}", tag.to_lowercase()),
        None => what.to_owned(),
    }
}

pub(super) fn is_swapping(what: &str) -> bool {
    let path = std::fs::canonicalize(device(what));
    let swaps = std::fs::read_to_string("/proc/swaps");
    let swaps = swaps.unwrap_or_default();
    path.is_ok_and(|path| swaps.lines().any(|line| line.split_whitespace().next() == path.to_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_few_huge_pages_are_reported() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("nr_hugepages");
        std::fs::write(&file, "100\n").unwrap();
        assert_eq!(check_huge_pages(&file, "100"), Ok(()));
        assert!(check_huge_pages(&file, "101").unwrap_err().contains("only 100"));
    }
}
