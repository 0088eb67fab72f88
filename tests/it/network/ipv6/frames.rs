//! Judges a capture with the display filters of tshark (wireshark-filter(4)).

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};
use netlab::Capture;

/// The frames of a capture that has ended.
pub(super) struct Frames(PathBuf);

impl Frames {
    /// Ends the capture.
    pub(super) fn of(capture: &Capture) -> anyhow::Result<Self> {
        capture.trace()?;
        ensure!(capture.stop()?.dropped == 0, "the capture lacks frames");
        Ok(Self(capture.path().to_owned()))
    }

    /// Checks that a frame matches `filter`.
    pub(super) fn some(&self, filter: &str) -> anyhow::Result<()> {
        ensure!(!self.matching(filter)?.is_empty(), "no frame has {filter}:\n{}", self.matching("!tcp")?);
        Ok(())
    }

    /// Checks that no frame does.
    pub(super) fn none(&self, filter: &str) -> anyhow::Result<()> {
        let found = self.matching(filter)?;
        ensure!(found.is_empty(), "these frames have {filter}:\n{found}");
        Ok(())
    }

    /// Returns one line for each frame that matches.
    fn matching(&self, filter: &str) -> anyhow::Result<String> {
        let mut tshark = Command::new("tshark");
        tshark.args(["-n", "-o", "udp.check_checksum:TRUE", "-Y", filter, "-r"]).arg(&self.0);
        let output = tshark.output().context("cannot run tshark: run tests/setup.sh test")?;
        ensure!(output.status.success(), "{filter}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}
