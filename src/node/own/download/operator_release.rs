//! Lets an operator's node change its release when machines no longer boot that one.
//!
//! A node never deletes its own release, so it would otherwise keep and serve a removed version until it ends.

use std::future::pending;
use std::time::Duration;

use fabric::id::ObjectId;
use model::builds;
use operator::publish::{booted, protect_release};
use tokio::time::sleep;

use super::{Download, REMEDY_FULL};
use crate::content::choice::Choice;
use crate::content::fetch::Role;
use crate::subjects::{Downloaded, KnownRelease, ReleaseMap, Shared, any_change};

/// How long changes are batched.
const COLLECT: Duration = Duration::from_millis(200);

impl Download {
    /// Fetches the blobs of `first`, and then follows the operators' choices. Never returns.
    pub(super) async fn follow_choices(&self, first: Shared<KnownRelease>) -> anyhow::Result<()> {
        let mut next = self.next_release(first.id, self.blobs(&first.release)).await;
        let mut own = first;
        loop {
            let change = || async {
                // Only a removal deletes a version from an operator's computer.
                protect_release(&self.fetcher.store, own.id)?;
                self.adopt(next).await
            };
            own = self.until_done("release", REMEDY_FULL, change).await;
            let root = async {
                self.downloaded.set(Downloaded::BootBlobs);
                self.blob(&own.release.root, Role::Root).await;
                self.downloaded.set(Downloaded::Root);
            };
            next = self.next_release(own.id, root).await;
        }
    }

    /// Runs `download`, and waits for the release that replaces `own`. That ends an unfinished download.
    async fn next_release(&self, own: ObjectId, download: impl Future<Output = ()>) -> ObjectId {
        let download = async {
            download.await;
            pending().await
        };
        tokio::select! {
            biased;
            never = download => never,
            next = self.wait_for_replacement(own) => next,
        }
    }

    async fn wait_for_replacement(&self, own: ObjectId) -> ObjectId {
        let mut catalog = self.catalog.clone();
        let mut held = self.fetcher.releases.held.clone();
        // This node reports each root that it has completed.
        let mut reports = self.fetcher.holders.reports.clone();
        loop {
            let rollouts = catalog.rollouts.get();
            let releases = held.get();
            let mut whole = releases.clone();
            whole.retain(|_, known| self.fetcher.complete(&known.release.root).is_some());
            if let Ok(Some(next)) = catalog.read(|choice| replacement(choice, own, &releases, &whole)) {
                return next;
            }
            sleep(COLLECT).await;
            tokio::select! {
                () = catalog.plans_changed(&rollouts) => {}
                () = any_change([&mut held, &mut reports]) => {}
            }
        }
    }
}

/// Returns a release that machines boot, if they do not boot `own`.
///
/// Prefers the `whole` releases, whose roots are complete here. Falls back to a `held` one, whose root must still be
/// downloaded, only if `own` was removed.
fn replacement(choice: Choice<'_>, own: ObjectId, held: &ReleaseMap, whole: &ReleaseMap) -> Option<ObjectId> {
    let booted = booted_releases(choice);
    if booted.contains(&own) {
        return None;
    }
    let among = |releases: &ReleaseMap| booted.iter().copied().find(|id| releases.contains_key(id));
    let is_signed = builds::releases(choice.heads).any(|id| id == own);
    if is_signed { among(whole) } else { among(whole).or_else(|| among(held)) }
}

/// Returns the releases that machines boot; none while a rollout has not arrived.
pub(super) fn booted_releases(choice: Choice<'_>) -> Vec<ObjectId> {
    let heads = choice.heads.below(rollout::HEAD);
    let mut scopes = heads.filter_map(|known| rollout::Scope::of_head(&known.head.name));
    if !scopes.all(|scope| choice.has_rollout(&scope)) {
        return Vec::new();
    }
    booted(&choice.chooser(), &choice.settings.configuration).collect()
}
