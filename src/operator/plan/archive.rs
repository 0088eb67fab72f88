//! Moves the heads that are of no use any more into archives, after a command that has signed a change.

use fabric::heads::Heads;
use model::version::PREVIOUS_EDITION;

use crate::obsolete;
use crate::plan::old_programs;
use crate::plan::{CommitAction, Decided, Outcome, Plan, Planner};
use crate::publish::{Fabric, Publication};
use crate::view::{ClusterView, View};

/// Minimum number of dead heads for an archive. Each command verifies every head and every archive.
const ENOUGH: usize = 256;
/// With this many dead heads, commands say why they cannot archive them.
const TOO_MANY: usize = 2048;
/// Whether `fabric` has enough dead (obsolete) heads for an archive. This check is cheaper than building a `View`.
///
/// # Errors
/// If the configuration cannot be read.
pub fn is_due(fabric: &Fabric, now: Option<u64>) -> anyhow::Result<bool> {
    if fabric.heads.signed().count() < ENOUGH {
        return Ok(false);
    }
    Ok(obsolete::dead(&fabric.heads, &*fabric.configuration(&fabric.settings()?)?, now).len() >= ENOUGH)
}

/// Plans the archives of the dead heads, if all nodes can read them.
pub(super) fn archive(planner: &Planner<'_>) -> Decided {
    let view = planner.view;
    let now = view.moment.seconds;
    let dead = obsolete::dead(&view.fabric.heads, view.configuration()?, now);
    if let Some(remedy) = obstacle(view) {
        anyhow::ensure!(dead.len() < TOO_MANY, remedy);
        return Ok((Plan::nothing(), Outcome::Plain));
    }
    let archives = Heads::archive(planner.key()?, dead, now)?;
    let publication =
        Publication { heads: archives.into_iter().map(Vec::from).collect(), ..Publication::default() };
    Ok((
        Plan::on_purpose(view, publication).with_commit_action(CommitAction::Rule).unless_empty(),
        Outcome::Plain,
    ))
}

/// Says what to do if a node may be too old for archives. Such a node would restore withdrawn heads.
fn obstacle(view: &View<'_>) -> Option<String> {
    if matches!(view.cluster_view, ClusterView::CutOff | ClusterView::NoNode) {
        return Some("sign a change beside a node that has peers".to_owned());
    }
    let old = old_programs::older_than(PREVIOUS_EDITION, view, view.choices().ok())?;
    Some(format!("run `bootfabric upgrade`, because of {old}"))
}
