//! Two examples of `docs/01-getting-started/04-lab.md` run as they are printed. `crate::repository::manual` checks the files of all of them.

use std::fs;
use std::process::Command;

use crate::repository::manual::files;
use testkit::parts::done;
use testkit::this_program;

fn run(example: &str) {
    let directory = tempfile::tempdir_in("/tmp").unwrap();
    for file in files("docs/examples/lab", "*") {
        fs::copy(&file, directory.path().join(file.file_name().unwrap())).unwrap();
    }
    let script = format!("{example}.steps");
    let topology = format!("{example}.toml");
    let mut run = Command::new(this_program());
    run.args(["lab", "run", &script, "--deploy", &topology]).current_dir(directory.path());
    done(&run.output().unwrap());
}

#[test]
#[ignore = "soak: the first example that a user runs; it boots several Debians at once"]
fn one_switch() {
    run("one-switch");
}

#[test]
#[ignore = "soak: only machines show how many copies cross the spine; six Debians run at once"]
fn two_racks() {
    run("two-racks");
}
