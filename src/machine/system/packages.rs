//! Installs the configured packages after each boot: programs, tar archives and containers.
//!
//! Each runs once per boot, and again if it changes. With systemd it is a unit, so its output is in the journal and
//! all its processes are killed on timeout.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::time::Duration;

use config::configuration::system::{Install, Package};
use linux::command::{Job, Runner};
use tokio_util::sync::CancellationToken;

/// Placeholder status for a package that is still being installed.
const RUNNING: &str = "running";
/// Default timeout in seconds.
const TIMEOUT: u32 = 600;
/// Extracts the archive `$0` into the directory `$1`. Existing directories keep their owner and mode, and links such as
/// `/bin` stay links. GNU tar and BusyBox need different options for that.
const UNPACK: &str = r#"if tar --version 2>&1 | grep -q GNU
then exec tar -xf "$0" -C "$1" --keep-directory-symlink --no-overwrite-dir
else exec tar -xf "$0" -C "$1" --no-same-owner --no-same-permissions
fi"#;

/// Installs `packages` in the order of their names. `state` is a directory that a reboot empties.
/// Returns all failures, including earlier ones: see [`forget_failures`]. `is_wanted` checks whether a
/// package is still configured, and `report` receives the first failure or the package being installed.
pub async fn install(
    packages: BTreeMap<String, Package>,
    state: &Path,
    has_systemd: bool,
    is_wanted: impl Fn(&str) -> bool,
    report: impl Fn(String),
) -> Vec<String> {
    let mut problems: Vec<String> = Vec::new();
    for (name, package) in packages {
        // The configuration may have changed while others were installed.
        if !is_wanted(&name) {
            continue;
        }
        let done = state.join(format!("{name}.done"));
        let id = format!("{}\n", id(&package));
        let known = std::fs::read_to_string(&done).unwrap_or_default();
        let result =
            known.strip_prefix(&id).or_else(|| known.strip_prefix(&format!("{}\n", format_2_id(&package))));
        let problem = match result.filter(|problem| *problem != RUNNING) {
            Some(problem) => problem.to_owned(),
            None => {
                let now = || format!("packages.{name}: it is being installed");
                report(problems.first().cloned().unwrap_or_else(now));
                let begun = std::fs::create_dir_all(state)
                    .and_then(|()| std::fs::write(&done, format!("{id}{RUNNING}")));
                let installed = match begun {
                    Ok(()) => install_one(&name, &package, state, has_systemd).await,
                    Err(error) => Err(format!("packages.{name}: {error}")),
                };
                let problem = installed.err().unwrap_or_default();
                // If this cannot be written, the package runs again after a node upgrade.
                let _ = std::fs::write(&done, format!("{id}{problem}"));
                problem
            }
        };
        problems.extend(Some(problem).filter(|problem| !problem.is_empty()));
    }
    problems
}

/// Lets the packages that have failed run again; false if there are none.
pub fn forget_failures(state: &Path) -> bool {
    let records = std::fs::read_dir(state).into_iter().flatten().flatten().map(|entry| entry.path());
    let has_failed = |path: &std::path::PathBuf| {
        let record = path
            .extension()
            .filter(|extension| *extension == "done")
            .and_then(|_| std::fs::read_to_string(path).ok());
        record.is_some_and(|text| {
            text.split_once('\n').is_some_and(|(_, result)| !["", RUNNING].contains(&result))
        })
    };
    records.filter(has_failed).filter(|path| std::fs::remove_file(path).is_ok()).count() > 0
}

/// Returns what identifies a package in the record of its installation.
fn id(package: &Package) -> blake3::Hash {
    let (kind, content) = match &package.what {
        Install::Run(program) => ("run", program.as_slice()),
        Install::Unpack(tar) => ("unpack", tar.as_slice()),
        Install::Container(image) => ("container", image.as_bytes()),
    };
    let head = format!("{kind} {}\n", package.timeout.unwrap_or(TIMEOUT));
    blake3::Hasher::new().update(head.as_bytes()).update(content).finalize()
}

/// Returns the id in a record of format 2. It depends on the compiler, so it may not match; the package then runs again.
fn format_2_id(package: &Package) -> u64 {
    let mut hasher = DefaultHasher::new();
    package.hash(&mut hasher);
    hasher.finish()
}

/// Installs a package, with its content in a temporary file in `state`.
async fn install_one(name: &str, package: &Package, state: &Path, has_systemd: bool) -> Result<(), String> {
    let runner = Runner::new(state, has_systemd);
    let file = state.join(name);
    // An earlier process of the node may have started it, and a running program cannot be overwritten.
    runner.stop(&unit(name)).await;
    prepare(&package.what, &file).map_err(|error| format!("packages.{name}: {error}"))?;
    let job = Job {
        unit: unit(name),
        words: command(name, &package.what, &file),
        variables: Vec::new(),
        timeout: Duration::from_secs(package.timeout.unwrap_or(TIMEOUT).into()),
        uses_journal: true,
    };
    let done = runner.run(&job, &CancellationToken::new()).await;
    let _ = std::fs::remove_file(file);
    let log = if has_systemd { format!(" (journalctl -u {})", job.unit) } else { String::new() };
    done.map_err(|why| format!("packages.{name} failed{log}: {why}"))
}

/// Returns the unit in which a package is installed.
fn unit(name: &str) -> String {
    format!("bootfabric-package-{name}")
}

fn prepare(what: &Install, file: &Path) -> std::io::Result<()> {
    let (content, mode) = match what {
        Install::Run(program) => (program, 0o700),
        Install::Unpack(tar) => (tar, 0o600),
        Install::Container(_) => return Ok(()),
    };
    fabric::whole_file::replace(file, content, mode)
}

fn command(name: &str, what: &Install, file: &Path) -> Vec<String> {
    let file = file.display().to_string();
    let words: &[&str] = match what {
        Install::Run(_) => &[&file],
        Install::Unpack(_) => &["sh", "-c", UNPACK, &file, "/"],
        // If `INVOCATION_ID` were set, podman would leave the container in this unit, which exits immediately.
        Install::Container(image) => &[
            "env",
            "-u",
            "INVOCATION_ID",
            "podman",
            "run",
            "--detach",
            "--replace",
            "--network=host",
            "--name",
            name,
            image,
        ],
    };
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(text: &str, timeout: u32) -> Package {
        Package { what: Install::Run(format!("#!/bin/sh\n{text}\n").into_bytes()), timeout: Some(timeout) }
    }

    #[tokio::test]
    async fn packages_run_once_in_order_and_a_hanging_one_ends() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        let say = |word: &str| format!("echo {word} >>{}", log.display());
        let mut packages = BTreeMap::from([
            ("20-b".to_owned(), program(&say("b"), 9)),
            ("10-a".to_owned(), program(&say("a"), 9)),
            ("30-bad".to_owned(), program("echo no >&2; exit 3", 9)),
            ("40-hangs".to_owned(), program("exec sleep 600", 0)),
        ]);
        let state = directory.path().join("state");
        let reports = std::cell::RefCell::new(Vec::new());
        let report = |report| reports.borrow_mut().push(report);
        let problems = install(packages.clone(), &state, false, |_| true, report).await;
        assert_eq!(problems.len(), 2, "{problems:?}");
        let expected =
            ["10-a", "20-b", "30-bad"].map(|name| format!("packages.{name}: it is being installed"));
        assert_eq!((&reports.borrow()[..3], &reports.borrow()[3]), (&expected[..], &problems[0]));
        assert!(problems[0].contains("30-bad") && problems[0].ends_with("no"), "{problems:?}");
        assert!(problems[1].contains("40-hangs"), "{problems:?}");
        packages.insert("20-b".to_owned(), program(&say("c"), 9));
        assert_eq!(
            install(packages.clone(), &state, false, |_| true, drop).await,
            problems,
            "earlier failures are still reported"
        );
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "a\nb\nc\n");

        assert!(forget_failures(&state) && !forget_failures(&state));
        assert_eq!([state.join("10-a.done").exists(), state.join("30-bad.done").exists()], [true, false]);

        // The node exited while it was installing the first package.
        let done = state.join("10-a.done");
        let text = std::fs::read_to_string(&done).unwrap();
        std::fs::write(&done, format!("{text}{RUNNING}")).unwrap();
        let first = packages.into_iter().take(1).collect();
        assert_eq!(install(first, &state, false, |_| true, drop).await, [""; 0]);
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "a\nb\nc\na\n");
    }

    #[tokio::test]
    async fn a_package_with_a_record_of_format_2_does_not_run_again() {
        let directory = tempfile::tempdir().unwrap();
        let package = program("exit 1", 9);
        std::fs::write(directory.path().join("a.done"), format!("{}\n", format_2_id(&package))).unwrap();
        let problems =
            install([("a".to_owned(), package)].into(), directory.path(), false, |_| true, drop).await;
        assert_eq!(problems, [""; 0]);
    }

    #[tokio::test]
    async fn a_timeout_kills_the_children_of_a_script() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("lock");
        let packages =
            [("hangs".to_owned(), program(&format!("flock {} sleep 60; true", lock.display()), 2))];
        let problems = install(packages.into(), directory.path(), false, |_| true, drop).await;
        assert!(problems[0].contains("timed out"), "{problems:?}");
        let released =
            std::process::Command::new("flock").args(["--wait", "20"]).arg(lock).arg("true").status();
        assert!(released.unwrap().success(), "a child still holds the lock");
    }

    #[test]
    fn an_archive_keeps_the_links_and_directories_of_the_root() {
        const SCRIPT: &str = r#"mkdir -p archive/bin root/usr/bin tools && ln -s usr/bin root/bin && chmod 755 root
            echo 'echo installed' >archive/bin/tool && chmod 700 archive archive/bin/tool
            tar -C archive -cf tool.tar .
            ln -s "$(command -v "$1")" tools/tar
            PATH=$PWD/tools:$PATH sh -c "$0" tool.tar root
            root/usr/bin/tool; readlink root/bin; stat -c %a root"#;
        for tar in ["tar", "busybox"] {
            let directory = tempfile::tempdir().unwrap();
            let mut shell = std::process::Command::new("sh");
            let output = shell.args(["-ec", SCRIPT, UNPACK, tar]).current_dir(&directory).output().unwrap();
            assert_eq!(output.stdout, b"installed\nusr/bin\n755\n", "{tar}: {output:?}");
        }
    }
}
