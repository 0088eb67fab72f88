//! What was released keeps working: its interface, what it stored, and its nodes beside new ones.
//!
//! `tests/released/` has a directory for each release, which the released program itself has filled.
//! `docs/internals/contributing.md` says how to add one.

mod beside;
pub(crate) mod interface;
mod machines;
mod old_programs;
mod stored;
mod tour;
mod version;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

/// Returns the path of `name` in `tests/released`.
fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(name)
}

/// Returns the commits of all releases, the oldest first.
fn releases() -> Vec<String> {
    let list = fs::read_to_string(data("releases.txt")).unwrap();
    list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
}

/// Returns the program of the last release, as `make test` builds it: without optimisation.
///
/// The name of a test that calls this contains `last_release`, so that `tests/run.sh` can leave it out in a copy of the
/// sources that has no history.
pub(crate) fn last_release() -> anyhow::Result<PathBuf> {
    released_program("unoptimised/bootfabric")
}

/// Returns the program of the last release for the long tests. `make soak` builds it.
pub(crate) fn optimised_last_release() -> anyhow::Result<PathBuf> {
    released_program("bootfabric")
}

/// Returns `BOOTFABRIC_RELEASED`, or else a file that `tests/released/build.sh` keeps for the last release.
fn released_program(file: &str) -> anyhow::Result<PathBuf> {
    let commit = releases().pop().context("there is no release")?;
    let cached = || model::paths::assets_directory().join(format!("released/{commit}/{file}"));
    let named = std::env::var_os("BOOTFABRIC_RELEASED").filter(|path| !path.is_empty());
    let program = std::path::absolute(named.map_or_else(cached, PathBuf::from))?;
    ensure!(program.is_file(), "{} is missing: run `make test` or `make soak`", program.display());
    Ok(program)
}

/// Runs `tar` in `directory`.
fn tar(directory: &Path, action: &str, archive: &Path, names: &[&str]) {
    testkit::parts::run(Command::new("tar").current_dir(directory).arg(action).arg(archive).args(names));
}

/// Writes the directory of a release, and the list of its interface. `tests/released/add.sh` runs this.
#[test]
#[ignore = "tool: writes into the repository"]
fn record() -> anyhow::Result<()> {
    let variable = |name| std::env::var(name).with_context(|| format!("{name} is not set"));
    let program = last_release()?;
    let source = PathBuf::from(variable("BOOTFABRIC_RELEASED_SOURCE")?);
    let directory = data(&variable("BOOTFABRIC_RELEASED_COMMIT")?);
    fs::create_dir_all(&directory)?;
    let mut seen = interface::Lines::new();
    for (name, private) in [("open", false), ("private", true)] {
        let tour = tour::run(&program, private)?.context("this computer cannot run a lab")?;
        tar(&tour.operator.directory, "-czf", &directory.join(format!("{name}.tar.gz")), &stored::KEPT);
        if !private {
            seen.extend(interface::declared(&tour.operator, &source)?);
        }
        seen.extend(tour.seen);
    }
    Ok(fs::write(data("interface.txt"), seen.into_iter().map(|line| line + "\n").collect::<String>())?)
}
