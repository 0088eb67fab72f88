//! Finds the image's own health checks, and says how they run.

use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use machine::system::distribution;
pub(crate) use model::health_checks::DIRECTORY;
use model::health_checks::{is_data, is_ignored};
use tokio::sync::Mutex;

use crate::subjects::ActiveSettings;

/// How long a check may run by default.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Locked while checks run. A check that tests a device may fail beside a copy of itself.
pub(crate) static RUNNING: Mutex<()> = Mutex::const_new(());

/// Returns how long one check may run on this machine.
pub(crate) fn timeout(settings: Option<&ActiveSettings>) -> Duration {
    let os = distribution(Path::new("/"));
    settings
        .and_then(|settings| settings.configuration.health_timeout(settings.own_name.as_deref(), &os))
        .unwrap_or(TIMEOUT)
}

/// Returns the command that runs a check: through the shell, which also runs a script without `#!`.
pub(crate) fn words(path: &str) -> Vec<String> {
    ["sh", "-c", "\"$0\"", path].map(str::to_owned).to_vec()
}

/// Returns the paths of the executable files in `directory`, by name.
///
/// # Errors
/// If the directory cannot be read, a check lacks its permission, or a link its target. A check that is skipped would
/// let a bad version pass.
pub(crate) fn programs(directory: &Path) -> Result<Vec<String>, String> {
    let describe = |error: std::io::Error| format!("{}: {error}", directory.display());
    let entries = match std::fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(describe(error)),
    };
    let mut programs = Vec::new();
    for entry in entries {
        let entry = entry.map_err(describe)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = entry.path();
        if is_ignored(&name) {
            continue;
        }
        let shown = path.display().to_string();
        match std::fs::metadata(&path).map_err(|error| format!("{shown}: {error}"))? {
            other if !other.is_file() => {}
            file if file.permissions().mode() & 0o111 != 0 => programs.push(shown),
            _ if is_data(&name) => {}
            _ => return Err(format!("{shown} is not executable: give it the mode 0755, or move it")),
        }
    }
    programs.sort();
    Ok(programs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_programs_are_checks() {
        let directory = tempfile::tempdir().unwrap();
        let put = |name: &str, text: &str, mode| {
            fabric::whole_file::replace(&directory.path().join(name), text.as_bytes(), mode).unwrap();
        };
        for name in
            ["20 gpu; x.sh", "10-disk", "README", "10-disk~", "10-disk.dpkg-old", ".hidden", "notes.md"]
        {
            put(name, "#!/bin/sh\n", 0o755);
        }
        put("limits.conf", "disk=90\n", 0o644);
        std::fs::create_dir(directory.path().join("lib")).unwrap();
        let expected =
            ["10-disk", "20 gpu; x.sh"].map(|name| directory.path().join(name).display().to_string());
        assert_eq!(programs(directory.path()).unwrap(), expected);
        for text in ["#!/bin/sh\n", "true\n", "\x7fELF"] {
            put("30-forgotten", text, 0o644);
            assert!(programs(directory.path()).unwrap_err().contains("30-forgotten is not executable"));
        }
        assert_eq!(programs(&directory.path().join("none")), Ok(Vec::new()));
        assert!(programs(&directory.path().join("10-disk")).is_err(), "a file is no directory of checks");
    }
}
