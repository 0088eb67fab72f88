//! Reaches into the store and the memory of a machine's agent.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context;
use lab::light::System;
use model::paths::{STATE, STORE};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

/// The agent of one boot.
#[derive(Clone)]
pub struct Agent(pub System);

impl Agent {
    pub(super) fn state(&self) -> PathBuf {
        self.0.path(STATE)
    }

    pub fn store(&self) -> PathBuf {
        self.0.path(STORE)
    }

    pub(super) fn resize_store(&self, bytes: u64) -> anyhow::Result<()> {
        let namespace = File::open(format!("/proc/{}/ns/mnt", self.0.process().pid()))?;
        let remount = move || {
            unshare(CloneFlags::CLONE_FS)?;
            setns(namespace, CloneFlags::CLONE_NEWNS)?;
            mount(None::<&str>, STORE, None::<&str>, MsFlags::MS_REMOUNT, Some(&*format!("size={bytes}")))
        };
        Ok(std::thread::spawn(remount).join().unwrap()?)
    }

    /// Returns the bytes of memory that it has allocated. The pages of the program depend on the build, and do not count.
    pub fn used_memory(&self) -> anyhow::Result<u64> {
        // The first child of process 1.
        Ok(number_after(&self.0.path("/proc/2/status"), "RssAnon:")? << 10)
    }

    /// Returns the bytes that its machine has received.
    pub fn received(&self) -> anyhow::Result<u64> {
        number_after(&self.0.path("/proc/1/net/dev"), "eth0:")
    }
}

fn number_after(file: &Path, label: &str) -> anyhow::Result<u64> {
    let text = fs::read_to_string(file)?;
    let (_, rest) = text.split_once(label).with_context(|| format!("{} has no {label}", file.display()))?;
    Ok(rest.split_whitespace().next().unwrap_or_default().parse()?)
}
