//! `--version` names the commit.

use std::path::Path;
use std::process::Command;

use testkit::parts::run;
use testkit::this_program;

#[test]
fn the_version_names_a_commit_of_this_repository() {
    let text = String::from_utf8(run(Command::new(this_program()).arg("--version")).stdout).unwrap();
    let rest = text.trim_end().strip_prefix(concat!("bootfabric ", env!("CARGO_PKG_VERSION"))).expect(&text);
    let source = Path::new(env!("CARGO_MANIFEST_DIR"));
    let git_knows = |commit: &str| {
        let found = Command::new("git").current_dir(source).args(["cat-file", "commit", commit]).output();
        source.join(".git").exists() && found.is_ok_and(|found| found.status.success())
    };
    if git_knows("HEAD") {
        let commit = rest.strip_prefix(" (").and_then(|rest| rest.strip_suffix(')')).expect(&text);
        assert!(git_knows(commit.trim_end_matches("-dirty")), "{text}");
    }
}
