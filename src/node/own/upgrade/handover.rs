//! The rollout tasks that replace the node's program without a reboot: they run `node upgrade` of the other program.
//!
//! That command outlives the task, because the node stops all its tasks when it hands over.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use linux::command::Job;
use linux::cpus::unpin_child;
use linux::kexec::has_systemd;
use machine::node_program::ProgramFiles;
use model::builds::is_same_system;
use rollout::upgrade::{Failure, Outcome};
use tokio::process::Command;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::tasks::{Assignment, UpgradeWorker, failure};
use super::{SILENCE_TIMEOUT, failed_units};
use crate::own::next_boot::StoredFile;
use crate::supervisor::spawn_change;

/// The unit of the command. It differs from that of the health checks, which may begin before the command ends.
const UNIT: &str = "bootfabric-handover";
/// How long the command may run: each of the two processes waits up to 15 minutes for its downloads.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(40);

impl UpgradeWorker {
    /// Downloads the first stage with the program of the target.
    pub(super) async fn download_program(&self, assignment: &Assignment) -> Outcome {
        let target =
            assignment.target.context("its version is removed, or has not arrived").map_err(failure)?;
        let next = self.fetcher.release(target).await.map_err(failure)?;
        if !is_same_system(&self.planner.running().map_err(failure)?.release, &next.release) {
            return Err(Failure::Unable(
                "its version was built again with another system: reboot it".to_owned(),
            ));
        }
        self.fetcher.prefetch(&next.release.first_stage).await.map_err(failure)
    }

    /// Lets the program of the target take over.
    pub(super) async fn hand_over(
        &self,
        assignment: &Assignment,
        cancel: &CancellationToken,
    ) -> anyhow::Result<()> {
        let target = assignment.target.context("its version is removed")?;
        let fetch = async {
            let blob = self.fetcher.release(target).await?.release.first_stage;
            // Only the first stages of versions in use are certain to stay until the turn.
            self.fetcher.prefetch(&blob).await?;
            self.fetcher.complete(&blob).context("its first stage is missing")
        };
        let Some(first_stage) = cancel.run_until_cancelled(fetch).await else { return Ok(()) };
        let first_stage = StoredFile::of(&*first_stage?);
        let running = self.planner.running()?.id;
        let files = ProgramFiles::of(&self.options.state);
        let program = files.next.clone();
        spawn_change(move || {
            first_stage.open()?;
            files.prepare(&first_stage.path, target, running)
        })
        .await??;
        failed_units::record(&self.options.state).await.map_err(anyhow::Error::msg)?;
        self.take_over_with(&program, cancel).await
    }

    /// Lets the program take over that the node ran before its turn.
    pub(super) async fn hand_back(&self, cancel: &CancellationToken) -> anyhow::Result<()> {
        self.take_over_with(&ProgramFiles::of(&self.options.state).previous, cancel).await
    }

    /// Deletes the stored programs, except for the one that runs.
    pub(super) async fn end_handover(&self) -> anyhow::Result<()> {
        let files = ProgramFiles::of(&self.options.state);
        spawn_change(move || files.settle()).await?
    }

    /// Runs `node upgrade` of `program`. Returns only if that ends or hangs before it asks this node to hand over.
    async fn take_over_with(&self, program: &Path, cancel: &CancellationToken) -> anyhow::Result<()> {
        let state = self.options.state.display().to_string();
        let words = [program.display().to_string(), "node".into(), "upgrade".into(), "--state".into(), state];
        let stop = cancel.child_token();
        let hangs = async {
            sleep(SILENCE_TIMEOUT).await;
            stop.cancel();
            std::future::pending().await
        };
        let ended = tokio::select! {
            ended = self.run_apart(words.into(), &stop) => ended,
            never = hangs => never,
        };
        if stop.is_cancelled() {
            bail!("it did nothing for {} s", SILENCE_TIMEOUT.as_secs());
        }
        ended
    }

    /// Runs a command until it ends or `stop` is cancelled. Dropping the future lets the command continue.
    async fn run_apart(&self, words: Vec<String>, stop: &CancellationToken) -> anyhow::Result<()> {
        if has_systemd() {
            let job = Job {
                unit: UNIT.into(),
                words,
                variables: Vec::new(),
                timeout: COMMAND_TIMEOUT,
                uses_journal: true,
            };
            return Ok(self.runner().run(&job, stop).await?);
        }
        let (program, arguments) = words.split_first().context("there is no program")?;
        let mut command = Command::new(program);
        unpin_child(&mut command).args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
        let mut child = command.spawn().with_context(|| format!("cannot run {program}"))?;
        match stop.run_until_cancelled(child.wait()).await {
            Some(status) => bail!("{}", status?),
            None => Ok(child.kill().await?),
        }
    }
}
