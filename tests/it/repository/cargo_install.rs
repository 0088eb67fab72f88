//! What the README's `cargo install` line builds compiles without this checkout.
//!
//! That line gets only the files that git tracks, reads no `.cargo/config.toml`, and has none of the features that the
//! tests add to libraries. A copy of the sources shares no compiled crate of this workspace, so `make test` checks these
//! three conditions one by one, and only the long test compiles a copy.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::repository::packages::{SOURCES, cargo_install_line};
use testkit::parts::run;

/// Copies the sources that git does not ignore to `directory/sources`.
fn export(directory: &Path) {
    let repository = directory.join("git");
    run(Command::new("git").args(["init", "--quiet", "--bare"]).arg(&repository));
    let git = || {
        let mut git = Command::new("git");
        git.arg("--git-dir").arg(&repository).args(["-C", SOURCES, "--work-tree", SOURCES]);
        git
    };
    run(git().args(["add", "--all"]));
    fs::create_dir(directory.join("sources")).unwrap();
    run(git().args(["checkout-index", "--all"]).arg(format!("--prefix={}/sources/", directory.display())));
}

/// Returns `cargo check` for the README's line, in `workspace`. A check finds the same errors as a build, in a tenth of the time.
fn check(workspace: &Path) -> Command {
    let line = cargo_install_line();
    let (options, package) = line.strip_prefix("cargo install ").unwrap().split_once(" --git URL ").unwrap();
    let options = options.replace("x86_64", std::env::consts::ARCH);
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["check", "--offline", "--package", package, "--bin", "bootfabric"]);
    cargo.args(options.split(' ')).arg("--manifest-path").arg(workspace.join("Cargo.toml"));
    // `target/TARGET/debug/bootfabric`
    cargo.arg("--target-dir").arg(Path::new(env!("CARGO_BIN_EXE_bootfabric")).ancestors().nth(3).unwrap());
    // Build scripts watch the variables that describe the package under test, and would run again.
    for (name, _) in std::env::vars() {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") || name == "OUT_DIR" {
            cargo.env_remove(name);
        }
    }
    cargo.env_remove("BOOTFABRIC_COMMIT").env_remove("CARGO_BUILD_TARGET");
    cargo
}

/// Returns the files that the crates of this workspace were compiled from. `messages` is the output of cargo in JSON.
fn inputs(messages: &str) -> Vec<PathBuf> {
    let mut inputs = Vec::new();
    for line in messages.lines() {
        let message: serde_json::Value = serde_json::from_str(line).unwrap();
        let is_ours = message["package_id"].as_str().is_some_and(|id| id.starts_with("path+"));
        if message["reason"] != "compiler-artifact" || !is_ours {
            continue;
        }
        inputs.push(message["manifest_path"].as_str().unwrap().into());
        inputs.push(message["target"]["src_path"].as_str().unwrap().into());
        // The compiler lists the inputs of `libNAME.rmeta` in `NAME.d`, each as a rule without prerequisites.
        let output = Path::new(message["filenames"][0].as_str().unwrap());
        if let Some(name) = output.file_stem().unwrap().to_str().unwrap().strip_prefix("lib") {
            let rules = fs::read_to_string(output.with_file_name(format!("{name}.d"))).unwrap();
            let files = rules.lines().filter_map(|rule| rule.strip_suffix(':'));
            inputs.extend(files.map(|file| PathBuf::from(file.replace("\\ ", " "))));
        }
    }
    inputs
}

/// Checks that nothing in cargo's configuration decides whether the code compiles.
fn check_configuration() {
    let read = |name: &str| fs::read_to_string(Path::new(SOURCES).join(name)).unwrap();
    let configuration: toml::Table = toml::from_str(&read(".cargo/config.toml")).unwrap();
    let mut keys = Vec::new();
    for (name, table) in &configuration {
        keys.extend(table.as_table().unwrap().keys().map(|key| format!("{name}.{key}")));
    }
    assert_eq!(keys, ["build.rustc-workspace-wrapper", "build.target", "env.RUST_LIB_BACKTRACE"]);
    let wrapper = read("packaging/rustc-wrapper.sh");
    assert!(!wrapper.contains("--cfg") && !wrapper.contains("export"), "{wrapper}");
}

#[test]
fn the_package_of_the_readmes_line_needs_only_tracked_files_and_its_own_features() {
    check_configuration();
    // `cargo doc` of `make check` has already checked the libraries with these features.
    let output = run(check(Path::new(SOURCES)).arg("--message-format=json").current_dir(SOURCES));
    let mut inputs = inputs(&String::from_utf8(output.stdout).unwrap());
    assert!(inputs.iter().any(|file| file.ends_with("bootfabric.service")), "included files are not listed");
    inputs.push("Cargo.lock".into());

    let directory = tempfile::tempdir_in("/tmp").unwrap();
    export(directory.path());
    let copy = directory.path().join("sources");
    inputs.retain(|file| {
        let file = file.trim_prefix(SOURCES);
        file.is_absolute() || !copy.join(file).exists()
    });
    assert!(inputs.is_empty(), "git does not track {inputs:?}");
    // Cargo also reads the manifests of the crates that it does not build.
    run(Command::new(env!("CARGO")).args(["tree", "--offline", "--locked", "--depth=0"]).current_dir(copy));
}

#[test]
#[ignore = "soak: checks every crate of the workspace again"]
fn the_package_of_the_readmes_line_compiles_without_the_checkout() {
    let directory = tempfile::tempdir_in("/tmp").unwrap();
    export(directory.path());
    run(check(&directory.path().join("sources")).current_dir(directory.path()));
}
