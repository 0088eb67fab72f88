//! Says which files are health checks: all in their directory, except notes, backups and data files.

/// Programs that must all succeed on a healthy machine.
pub const DIRECTORY: &str = "/etc/bootfabric/health.d";
/// Endings of notes, and of the copies that editors and package managers leave.
const IGNORED: [&str; 10] =
    ["~", ".md", ".txt", ".bak", ".orig", ".swp", ".disabled", ".rpmnew", ".rpmorig", ".rpmsave"];
/// Endings of the files that checks read.
const DATA: [&str; 9] = [".cfg", ".conf", ".csv", ".env", ".ini", ".json", ".toml", ".yaml", ".yml"];

/// Whether a file with this name never runs.
#[must_use]
pub fn is_ignored(name: &str) -> bool {
    let name = name.to_lowercase();
    name.starts_with('.')
        || name.starts_with("readme")
        || name.contains(".dpkg-")
        || IGNORED.iter().any(|ending| name.ends_with(ending))
}

/// Whether a file with this name is no check, unless it is executable.
#[must_use]
pub fn is_data(name: &str) -> bool {
    DATA.iter().any(|ending| name.ends_with(ending))
}

/// Whether the file at this absolute path is a check, whatever its mode.
#[must_use]
pub fn must_be_executable(path: &str) -> bool {
    path.rsplit_once('/')
        .is_some_and(|(directory, name)| directory == DIRECTORY && !is_ignored(name) && !is_data(name))
}
