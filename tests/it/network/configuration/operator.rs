//! An operator with a fabric and a directory `cluster`, and no running node.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;
use testkit::this_program;

/// The section of a machine `n1`.
pub const N1: &str = "[node.n1]\nmac = '52:54:00:00:00:01'\n";

pub struct Operator(tempfile::TempDir);

impl Operator {
    pub fn new() -> Self {
        Self::with(&[])
    }

    /// Creates the fabric with these `options` of `init`.
    pub fn with(options: &[&str]) -> Self {
        let operator = Self(tempfile::tempdir().unwrap());
        operator.done(&[&["init"], options].concat());
        operator
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Returns a command that runs `program` in the operator's directory.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.current_dir(self.0.path()).env("HOME", self.0.path()).env("LC_ALL", "C.UTF-8");
        command.env("BOOTFABRIC_DIR", self.path("fabric")).env("BOOTFABRIC_STATE", self.path("state"));
        command
    }

    pub fn run(&self, args: &[&str]) -> Output {
        self.command(this_program()).args(args).output().unwrap()
    }

    /// Returns the output of a command that succeeds.
    pub fn done(&self, args: &[&str]) -> String {
        succeeded(self.run(args))
    }

    /// Returns the errors of a command that fails.
    pub fn refused(&self, args: &[&str]) -> String {
        failed(self.run(args))
    }

    /// Returns the output of another program that succeeds.
    pub fn ask(&self, program: &str, args: &[&str]) -> String {
        let output = self.command(program).args(args).output();
        succeeded(output.unwrap_or_else(|error| panic!("{program}: {error}: run tests/setup.sh test")))
    }

    /// Returns the text of the file `path` that n1 gets from the configuration at `from`.
    pub fn rendered(&self, from: &str, path: &str) -> String {
        let all: Value =
            serde_json::from_str(&self.done(&["config", "render", "n1", "--from", from, "--json"])).unwrap();
        let file = all["files"].as_array().unwrap().iter().find(|file| file["path"] == path);
        file.and_then(|file| file["text"].as_str()).unwrap_or_else(|| panic!("no {path} in {all}")).to_owned()
    }
}

pub fn succeeded(output: Output) -> String {
    let [out, errors] =
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    assert!(output.status.success(), "{}\n{out}{errors}", output.status);
    out
}

pub fn failed(output: Output) -> String {
    let [out, errors] =
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    assert_eq!(output.status.code(), Some(1), "{out}{errors}");
    errors
}

/// Asserts that `text` has all `words`.
#[track_caller]
pub fn has(text: &str, words: &[&str]) {
    for word in words {
        assert!(text.contains(word), "no `{word}` in:\n{text}");
    }
}
