//! Builds the command lines of a recipe's three `mmdebstrap` runs, and parses their messages.
//! `ask` queries the apt repositories, `install` installs the packages, and `customize` applies files and commands.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use linux::tool::{MMDEBSTRAP, SETPRIV, ToolError};
use model::arch;

use super::{Recipe, credentials, hooks};
use crate::progress::{Progress, Step};

/// The file in the scratch directory with the installed system.
pub(super) const SYSTEM: &str = "system.tar";

/// Variables that `mmdebstrap` inherits.
const INHERITED_ENV: [&str; 3] = ["http_proxy", "https_proxy", "no_proxy"];

/// Keeps the signals and the mounts of `mmdebstrap` away from the caller.
const SUPERVISE: &str = include_str!("supervise.sh");

/// Lines of a failed run that an error repeats.
const LAST_LINES: usize = 12;

/// The parts of the clean-up that wait until the recipe's commands have run.
const LATER_CLEANUP: [&str; 4] = ["cleanup/apt/lists", "cleanup/reproducible", "cleanup/run", "cleanup/tmp"];

/// The beginnings of messages of `mmdebstrap`, and the steps that they announce.
type Steps = [(&'static str, Step)];

/// The steps of [`install`].
pub(super) const INSTALL_STEPS: &Steps = &[
    ("running apt-get update", Step::PackageLists),
    ("downloading packages", Step::Packages),
    ("extracting archives", Step::Install),
    ("installing", Step::Install),
];

/// The steps of [`customize`].
pub(super) const CUSTOMIZE_STEPS: &Steps =
    &[("running --setup-hook", Step::Customize), ("creating tarball", Step::PackUp)];

/// What the repositories of a recipe offer, as `archive-state.sh` prints it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Archive {
    /// Hashes that change with any package of any repository.
    pub(super) hashes: Vec<String>,
    /// When the newest suite was published, in seconds since 1970. No package is newer.
    pub(super) published: Option<u64>,
}

impl Archive {
    /// Records a `line` that `archive-state.sh` printed. Returns `false` for any other line.
    fn read(&mut self, line: &str) -> bool {
        let is_number = |word: &str| word.chars().all(|digit| digit.is_ascii_hexdigit());
        match line.split_once(' ').filter(|(_, value)| is_number(value)) {
            Some(("archive", hash)) => self.hashes.push(hash.to_owned()),
            Some(("published", seconds)) => self.published = self.published.max(seconds.parse().ok()),
            _ => return false,
        }
        true
    }
}

/// Returns the command that asks for the state of the archive, and installs nothing.
pub(super) fn ask(recipe: &Recipe, scratch: &Path, mirrors: &[String]) -> Result<Command, ToolError> {
    let mut command = common(recipe)?;
    command.args(["--variant=custom", "--format=null", "--skip=update", "--skip=cleanup"]);
    add_hooks(&mut command, "setup", &hooks::setup(scratch));
    add_hooks(&mut command, "setup", &[hooks::archive_state("fetch")]);
    command.arg("--").args([&recipe.suite, "/dev/null"]).args(mirrors);
    Ok(command)
}

/// Returns the command that installs the packages, and writes [`SYSTEM`] and the kernel's packages to `scratch`.
pub(super) fn install(recipe: &Recipe, scratch: &Path, mirrors: &[String]) -> Result<Command, ToolError> {
    let mut command = common(recipe)?;
    command.arg(format!("--variant={}", recipe.variant)).arg("--format=tar");
    command.args(recipe.packages.iter().map(|package| format!("--include={}", recipe.package(package))));
    command.args(LATER_CLEANUP.map(|part| format!("--skip={part}")));
    add_hooks(&mut command, "setup", &hooks::setup(scratch));
    add_hooks(&mut command, "extract", &[hooks::archive_state("read")]);
    add_hooks(&mut command, "customize", &hooks::install(recipe, scratch));
    command.arg("--").arg(&recipe.suite).arg(scratch.join(SYSTEM)).args(mirrors);
    Ok(command)
}

/// Returns the command that reads the installed system from its input, changes it, and writes the tar `root`.
pub(super) fn customize(
    recipe: &Recipe,
    scratch: &Path,
    mirrors: &[String],
    root: &Path,
) -> Result<Command, ToolError> {
    let mut command = common(recipe)?;
    // Commands get dpkg's own start-stop-daemon, as after any installation of dpkg.
    command.args(["--variant=custom", "--format=tar", "--skip=update", "--skip=chroot/start-stop-daemon"]);
    add_hooks(&mut command, "setup", &hooks::restore(scratch));
    add_hooks(&mut command, "customize", &hooks::customize(recipe, scratch));
    command.arg("--").arg(&recipe.suite).arg(root).args(mirrors);
    Ok(command)
}

/// Returns the command with the options of every run.
fn common(recipe: &Recipe) -> Result<Command, ToolError> {
    let mut command = MMDEBSTRAP.command()?;
    command.envs(INHERITED_ENV.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    let mode = if nix::unistd::geteuid().is_root() { "root" } else { "unshare" };
    command.arg(format!("--mode={mode}")).arg(format!("--architectures={}", arch::debian(recipe.arch)));
    if !recipe.components.is_empty() {
        command.arg(format!("--components={}", recipe.components.join(",")));
    }
    if let Some(keyring) = &recipe.keyring {
        command.arg(option("--keyring=", keyring));
    }
    Ok(command)
}

fn add_hooks(command: &mut Command, kind: &str, hooks: &[String]) {
    command.args(hooks.iter().map(|hook| format!("--{kind}-hook={hook}")));
}

fn option(name: &str, value: &Path) -> std::ffi::OsString {
    let mut option = std::ffi::OsString::from(name);
    option.push(value);
    option
}

/// Returns a command that runs `inner` under [`SUPERVISE`].
fn supervised(inner: &Command) -> Result<Command, ToolError> {
    let mut command = SETPRIV.command()?;
    command.args(["--pdeathsig", "TERM", "setsid", "sh", "-c", SUPERVISE, "supervise"]);
    command.arg(inner.get_program()).args(inner.get_args());
    command.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
    Ok(command)
}

/// Runs `command` with this `input`, and reports its steps to `progress`. Returns what its hooks said about the archive.
pub(super) fn run(
    command: &Command,
    input: Stdio,
    steps: &Steps,
    progress: &dyn Progress,
) -> Result<Archive, ToolError> {
    let mut command = supervised(command)?;
    command.stdin(input).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|source| MMDEBSTRAP.io(source))?;
    let mut last = std::collections::VecDeque::new();
    let mut step = None;
    let mut in_hook = false;
    let mut archive = Archive::default();
    let mut in_announcement = false;
    if let Some(stderr) = child.stderr.take() {
        for line in BufReader::new(stderr).split(b'\n').map_while(Result::ok) {
            let line = credentials::hidden(&String::from_utf8_lossy(&line));
            if archive.read(&line) {
                continue;
            }
            let next = step_of(&line, steps);
            if next.is_some() && next != step {
                step = next;
                progress.begin(step.unwrap_or(Step::PackageLists), None);
            }
            // Skips the announcement of a hook: mmdebstrap prints the whole script, and then `' exec` and the root's path.
            if in_announcement || line.starts_with("I: running --") && line.contains("-hook in shell: ") {
                in_announcement = !line.contains("' exec /");
                continue;
            }
            // mmdebstrap prints a failed hook in full. Omits the built-in hooks, which the user did not write.
            let is_message = line.starts_with("I: ") || line.starts_with("E: ");
            in_hook = line.starts_with("E: command failed: sh -c") || (in_hook && !is_message);
            if in_hook || line.starts_with("I: ") {
                continue;
            }
            last.push_back(line);
            if last.len() > LAST_LINES {
                last.pop_front();
            }
        }
    }
    progress.end();
    let status = child.wait().map_err(|source| MMDEBSTRAP.io(source))?;
    if status.success() {
        return Ok(archive);
    }
    let stderr = last.make_contiguous().join("\n").trim().to_owned();
    Err(ToolError::Failed { name: MMDEBSTRAP.name(), status, stderr })
}

/// Returns the step that a message of `mmdebstrap` announces.
fn step_of(line: &str, steps: &Steps) -> Option<Step> {
    let line = line.strip_prefix("I: ")?;
    steps.iter().find(|(words, _)| line.starts_with(words)).map(|(_, step)| *step)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn mmdebstrap_gets_keyring_and_components() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ubuntu.gpg"), "keys").unwrap();
        let text = "suite = 'noble'\nkeyring = 'ubuntu.gpg'\ncomponents = ['main', 'universe']\npackages = ['htop', 'vim']";
        let recipe = Recipe::parse(text, dir.path()).unwrap();
        // mmdebstrap knows Ubuntu's mirrors, so none are given.
        let command = install(&recipe, Path::new("/out"), &[]).unwrap();
        let given: Vec<_> = command.get_args().map(|arg| arg.to_string_lossy().into_owned()).collect();
        let keyring = format!("--keyring={}/ubuntu.gpg", dir.path().display());
        let known = ["--architectures=amd64", "--components=main,universe", &keyring, "--variant=minbase"];
        assert_eq!(given[1..5], known);
        assert_eq!(given[5..8], ["--format=tar", "--include=htop", "--include=vim"]);
        assert_eq!(given[given.len() - 3..], ["--", "noble", "/out/system.tar"]);
    }
}
