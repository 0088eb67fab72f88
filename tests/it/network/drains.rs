//! `--drain ceph` and `--drain kubernetes` with the files and commands of their guides, in a private fabric.
//!
//! Scripts imitate `ceph` and `kubectl`. `vm::ceph` and `vm::kubernetes` run the real programs.

mod ceph;
mod kubernetes;

use std::fs;

use serde_json::Value;

use crate::repository::manual::block_with;
use testkit::built_root::{Machine, Site};
use testkit::{TIMEOUT, eventually};

/// The exit status of a drain that is to be tried again later.
const BUSY: i32 = 75;

/// Returns the words after `bootfabric` with which a `page` starts its rollout.
fn rollout_of(page: &str) -> String {
    let command = block_with(page, "bootfabric rollout start");
    command.trim().strip_prefix("sudo bootfabric ").unwrap().to_owned()
}

/// Writes files of the imitated cluster. Each appears whole.
fn set(site: &Site, files: &[(&str, &str)]) {
    for (name, text) in files {
        let path = site.cluster(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(site.cluster("next"), text).unwrap();
        fs::rename(site.cluster("next"), path).unwrap();
    }
}

/// Writes a file of a running machine.
fn put(machine: &Machine, path: &str, text: &str) {
    let path = machine.root.join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn remove(site: &Site, name: &str) {
    fs::remove_file(site.cluster(name)).unwrap();
}

/// Returns the sorted names in a directory of the imitated cluster.
fn names(site: &Site, directory: &str) -> Vec<String> {
    let entries = fs::read_dir(site.cluster(directory)).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Waits until the imitated program has got a call with `words` twice more. So a command that makes it has been repeated.
fn wait_for_repeat(site: &Site, words: &str) -> anyhow::Result<()> {
    let count = || fs::read_to_string(site.cluster("calls")).unwrap_or_default().matches(words).count();
    let before = count();
    eventually(words, TIMEOUT, || (count() >= before + 2).then_some(()))
}

/// The commands that `rollout start` signs, and a machine that runs them.
struct Commands<'a> {
    rollout: Value,
    machine: &'a Machine,
    /// The name of the machine.
    node: &'a str,
}

impl<'a> Commands<'a> {
    fn of(site: &Site, machine: &'a Machine, words: &str) -> anyhow::Result<Self> {
        let mut plan: Value = serde_json::from_str(&site.run(&format!("{words} --dry-run --json"))?)?;
        Ok(Self { rollout: plan["rollout"].take(), machine, node: machine.host.name() })
    }

    /// Returns the same commands on a machine with another name.
    fn on(&self, node: &'a str) -> Self {
        Self { rollout: self.rollout.clone(), machine: self.machine, node }
    }

    /// Checks the exit status of the command `drain`, `health` or `resume`.
    #[track_caller]
    fn ends(&self, command: &str, code: i32) {
        self.says(command, code, "");
    }

    /// Also checks that the part of its output which the operator sees has these `words`.
    #[track_caller]
    fn says(&self, command: &str, code: i32, words: &str) {
        let script = format!("exec 2>&1\n{}", self.rollout[command].as_str().unwrap());
        let timeout = self.rollout["drain_timeout"].as_u64().or(self.rollout["patience"].as_u64()).unwrap();
        let mut shell = self.machine.shell(&script);
        shell.env("BOOTFABRIC_NODE", self.node).env("BOOTFABRIC_TIMEOUT", timeout.to_string());
        let output = shell.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{command} on {}: {output:?}", self.node);
        let printed = String::from_utf8_lossy(&output.stdout);
        let seen: String = printed.lines().next_back().unwrap_or_default().chars().take(110).collect();
        assert!(seen.contains(words), "{command} on {} does not say `{words}`: {printed}", self.node);
    }
}
