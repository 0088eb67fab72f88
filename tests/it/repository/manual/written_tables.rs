//! Runs a copy of `tests/bench/run.sh` with a mock program, and checks what it writes to `docs/internals/benchmarks.md`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use testkit::parts::run;

use super::root;

const PAGE: &str = "docs/internals/benchmarks.md";
/// The only section that runs nothing but the program.
const SECTION: &str = "simulation";
/// A program whose simulation fails if it has the argument `$FAILS_WITH`.
const PROGRAM: &str = r#"#!/bin/sh
case " $* " in
    " --version ") echo "bootfabric 9.9.9 (abc1234)" ;;
    *" ${FAILS_WITH:-nothing} "*) exit 1 ;;
    *) echo '{"fabric": {"last_kernel": 1, "last": 3}, "central": {"last_kernel": 2, "last": 4}}' ;;
esac
"#;

/// Returns the output of the script, and the page afterwards.
fn bench(variables: &[(&str, &str)]) -> (Output, String) {
    let copy = tempfile::tempdir().unwrap();
    let mut cp = Command::new("cp");
    run(cp
        .current_dir(root())
        .args(["-r", "--parents", "tests/bench", "pxe/benches", PAGE])
        .arg(copy.path()));
    let program = copy.path().join("release/bootfabric");
    fs::create_dir(copy.path().join("release")).unwrap();
    fs::write(&program, PROGRAM).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();

    let mut script = Command::new(copy.path().join("tests/bench/run.sh"));
    script.arg(program).arg(SECTION).env_clear().env("HOME", copy.path());
    script.env("PATH", std::env::var_os("PATH").unwrap()).envs(variables.iter().copied());
    let output = script.output().unwrap();
    (output, fs::read_to_string(copy.path().join(PAGE)).unwrap())
}

fn committed_page() -> String {
    fs::read_to_string(root().join(PAGE)).unwrap()
}

/// Splits a page into the text before the block of a section, the block, and the text after it.
fn parts<'a>(page: &'a str, section: &str) -> [&'a str; 3] {
    let (before, rest) = page.split_once(&format!("<!-- begin {section} -->\n")).expect(section);
    let (block, after) = rest.split_once(&format!("<!-- end {section} -->\n")).expect(section);
    [before, block, after]
}

#[test]
fn a_benchmark_replaces_its_tables_and_names_the_build() {
    let (output, page) = bench(&[]);
    assert!(output.status.success(), "{output:?}");
    let [before, block, after] = parts(&page, SECTION);
    let committed = committed_page();
    let [old_before, old_block, old_after] = parts(&committed, SECTION);
    assert_eq!([before, after], [old_before, old_after]);
    assert!(block.lines().take(3).eq(old_block.lines().take(3)), "the header has changed: {block}");
    assert_eq!(block.matches("` | 1.0 | 2.0 | 3.0 | 4.0 |\n").count(), 3, "{block}");
    let line = "|\n\nMeasured with commit `abc1234`: a release build of 0 MB.\n\n";
    assert!(block.ends_with(line), "{block}");
}

#[test]
fn a_benchmark_that_fails_or_has_another_scenario_leaves_the_page_alone() {
    for (variable, value, succeeds) in [("FAILS_WITH", "1gbit", false), ("RACKS", "4", true)] {
        let (output, page) = bench(&[(variable, value)]);
        assert_eq!(output.status.success(), succeeds, "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("stays as it is"), "{output:?}");
        assert!(page == committed_page(), "{variable} has changed the page");
    }
}

#[test]
fn the_usual_variables_of_a_developer_are_no_other_scenario() {
    let (output, page) = bench(&[("RUST_BACKTRACE", "1"), ("XDG_CACHE_HOME", "/var/cache")]);
    assert!(page.contains("commit `abc1234`"), "{output:?}");
}

#[test]
fn each_benchmark_has_a_block_that_names_a_commit() {
    let script = fs::read_to_string(root().join("tests/bench/run.sh")).unwrap();
    let list = script.lines().find_map(|line| line.strip_prefix("with_tables=(")).unwrap();
    let page = committed_page();
    for section in list.trim_end_matches(')').split(' ') {
        let [_, block, _] = parts(&page, section);
        let last_line = block.trim_end().lines().last().unwrap();
        assert!(last_line.contains(" commit `"), "{section}: {last_line}");
    }
}
