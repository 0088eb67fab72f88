//! Checks that the image which this machine has started by Secure Boot is one that the signed heads and settings permit.
//! Any peer can serve any signed image to any machine. The image identifies its release by a hash, the *seal*.
//!
//! Before this check, the node applies nothing to the machine. Afterwards PID 1 stops the node, and starts either the next
//! kernel, or another node with the completed kernel command line.

use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::id::{Hash, ObjectId};
use fabric::trust::{Head, Release, SignedSettings};
use linux::efi::Variables;
use model::event::Event;
use model::kernel_cmdline::sealed;
use model::secure_boot::{seal, signed_image_of};

use super::firmware::is_revoked;
use super::next_boot::BootPlanner;
use crate::supervisor::spawn_change;

/// How often the node looks whether the signed data are complete. Nothing announces that a peer has nothing newer.
const POLL: Duration = Duration::from_millis(50);

impl BootPlanner {
    /// Waits until a peer has sent all that it knows, and returns the releases that this machine may run.
    pub(super) async fn permitted(&self) -> Vec<ObjectId> {
        loop {
            if self.fetcher.swarm.has_caught_up().await
                && self.has_signed_settings()
                && let Ok(Ok(releases)) = self.catalog.read(|choice| choice.own_releases(self.options.mac))
            {
                return releases;
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Whether the active settings are those that the heads name. A store on a disk starts with older ones.
    fn has_signed_settings(&self) -> bool {
        let signed = self.fetcher.swarm.heads(|heads| heads.object(Head::CONFIG));
        let signed = signed.and_then(|id| self.fetcher.store.object(&id));
        let signed = signed
            .and_then(|bytes| SignedSettings::decode(&bytes).ok()?.verify(&self.options.trust_root).ok());
        self.catalog.settings.get().is_some_and(|active| Some(&active.signed) == signed.as_ref())
    }

    /// Refuses a release whose signed image the firmware would refuse. kexec itself does not ask the firmware, and a
    /// hostile peer can replay heads from before the revocation.
    pub(super) fn check_not_revoked(&self, release: &Release) -> anyhow::Result<()> {
        let Release { name, version, .. } = release;
        let image = self.fetcher.swarm.heads(|heads| signed_image_of(heads, release));
        let image = image
            .with_context(|| format!("the record of the signed image of {name}@{version} has not arrived"))?;
        ensure!(!image.revoked, "{name}@{version} is revoked");
        if let Some(variables) = Variables::of_this_machine() {
            ensure!(!is_revoked(&variables, image.sha256)?, "{name}@{version} is revoked");
        }
        Ok(())
    }

    /// Decides what this machine runs, if it has started the image with the seal `runs`. Loads another kernel if needed.
    /// `arguments` are those that its configuration gives it.
    pub(super) async fn check_sealed(
        &self,
        runs: Hash,
        permitted: &[ObjectId],
        arguments: &str,
    ) -> anyhow::Result<Event> {
        let mut releases = Vec::new();
        for id in permitted {
            releases.push(self.fetcher.release(*id).await?);
        }
        let running = releases.iter().find(|known| seal(&known.release) == runs);
        let known = running.or(releases.first()).context("no release is meant for this machine")?;
        let booted = sealed::booted(&self.options.state)?;
        let line = self.line_with(known.id, &known.release, &booted, arguments)?;
        let kexec =
            running.is_none() || sealed::needs_kexec(arguments) || sealed::is_replaced(&self.options.state);
        let image = format!("{}@{}", known.release.name, known.release.version);
        if kexec {
            let next = self.fetch(known, line.clone()).await?;
            let state = self.options.state.clone();
            let loaded = spawn_change(move || next.load(&state)).await?;
            loaded.with_context(|| format!("cannot start {image} by kexec"))?;
        }
        Ok(Event::BootChecked { image, line, runs: running.is_some(), kexec })
    }
}
