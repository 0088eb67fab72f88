//! The examples of `docs/guide/lab.md` run as they are printed.

use std::fs;
use std::process::Command;

use crate::manual::files;
use crate::parts::done;

const GUIDE: &str = "docs/guide/lab";

fn run(test: &str) {
    let directory = tempfile::tempdir_in("/tmp").unwrap();
    for file in files(GUIDE, "*") {
        fs::copy(&file, directory.path().join(file.file_name().unwrap())).unwrap();
    }
    let [script, topology] = ["steps", "toml"].map(|ending| format!("{}.{ending}", test.replace('_', "-")));
    let mut run = Command::new(env!("CARGO_BIN_EXE_bootfabric"));
    run.args(["lab", "run", &script, "--deploy", &topology]).current_dir(directory.path());
    done(&run.output().unwrap());
}

macro_rules! examples {
    ($($name:ident),*) => {
        $(
            #[test]
            #[ignore = "soak: up to six Debians at once"]
            fn $name() {
                run(stringify!($name));
            }
        )*

        #[test]
        fn each_example_has_a_test() {
            assert_eq!(files(GUIDE, "steps").len(), [$(stringify!($name)),*].len());
        }
    };
}

examples!(bad_release, blackout, one_switch, private, relay, site, two_racks);
