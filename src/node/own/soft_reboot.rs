//! Decides whether this machine can change to another release by systemd's soft reboot, which keeps the kernel, and prepares it.

use std::path::Path;

use anyhow::{Context, ensure};
use fabric::id::ObjectId;
use fabric::trust::Release;
use machine::lazy_root::LazyFiles;
use machine::soft_reboot::obstacles::{self, Blobs};
use machine::soft_reboot::{self, Next};
use model::event::{Event, Events};
use model::kernel_cmdline::{Parsed, sealed};
use parking_lot::Mutex;

use super::next_boot::{BootPlanner, NextBoot, StoredFile};
use super::system::{LOADED_MODULES, REBOOT_REQUIRED};
use crate::subjects::{KnownRelease, Options};
use crate::supervisor::spawn_change;

/// Compares another release with the running one. That can take minutes, so it remembers the last result.
pub(crate) struct Comparison {
    events: Events,
    /// The release, and the difference that rules out a soft reboot.
    last: Mutex<Option<(ObjectId, Result<(), String>)>>,
}

impl Comparison {
    pub(crate) fn new(events: Events) -> Self {
        Self { events, last: Mutex::default() }
    }

    /// Checks that the files of `new` allow a soft reboot.
    pub(super) async fn check(&self, planner: &BootPlanner, new: &KnownRelease) -> anyhow::Result<()> {
        let blobs = Blobs::find(&planner.fetcher.store, &planner.running()?.release, &new.release)?;
        let last = self.last.lock().clone();
        if let Some((_, result)) = last.filter(|(release, _)| *release == new.id) {
            return result.map_err(anyhow::Error::msg);
        }
        let result =
            tokio::task::spawn_blocking(move || blobs.check()).await?.map_err(|error| format!("{error:#}"));
        *self.last.lock() = Some((new.id, result.clone()));
        let why = result.clone().err().unwrap_or_default();
        self.events.emit(Event::VersionsCompared { version: new.release.version.clone(), why });
        result.map_err(anyhow::Error::msg)
    }
}

impl BootPlanner {
    /// Checks those conditions for a soft reboot into `release` that need none of its blobs.
    pub(super) fn check_soft(&self, release: &Release) -> anyhow::Result<()> {
        obstacles::check_system()?;
        let booted = Parsed::read(&sealed::booted(&self.options.state)?).line;
        ensure!(booted.disk.root.is_none(), "the root is on a disk");
        obstacles::check_releases(&self.running()?.release, release)
    }

    /// Makes `next` the target of a soft reboot, with the encoded `step` in a rollout.
    ///
    /// # Errors
    /// With the reason why this machine needs a full reboot.
    pub(super) async fn prepare_soft(
        &self,
        next: NextBoot,
        step: Vec<u8>,
        comparison: &Comparison,
    ) -> anyhow::Result<()> {
        let new = self.fetcher.release(next.release).await?;
        let state = self.options.state.clone();
        self.check_soft(&new.release)?;
        obstacles::check_lines(&sealed::booted(&state)?, &next.line)?;
        ensure!(!Path::new(REBOOT_REQUIRED).exists(), "{REBOOT_REQUIRED} exists");
        ensure!(!LazyFiles::of(&state).is_mounted(), "the running root is not complete in memory");
        comparison.check(self, &new).await?;
        let root = self.fetcher.complete(&new.release.root).context("the new root is not complete")?;
        let next = NextBoot { root: Some(StoredFile::of(&root)), ..next };
        let links_blobs = self.options.role.stores_in_memory();
        spawn_change(move || {
            next.first_stage.open()?;
            let key = Options::key_file(&state);
            let carried = next.carried(&key, Some(&step));
            soft_reboot::prepare(
                &state,
                &Next { carried, line: &next.line, links_blobs, kernel_state_files: &[LOADED_MODULES] },
            )
        })
        .await?
    }
}
