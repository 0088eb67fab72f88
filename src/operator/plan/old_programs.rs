//! Refuses a change that an older release of bootfabric, which is still in use, may not understand.
//!
//! A release works beside the previous one, and has no code for any older one. Building and rolling out images,
//! restoring, and revoking are never refused here: an upgrade or an emergency needs them.

use std::collections::{BTreeSet, HashSet};

use anyhow::{bail, ensure};
use config::configuration::stored::first_set;
use model::foreign;
use model::version::{EDITION, PREVIOUS_EDITION, VOUCHER_EDITION};

use crate::cold_start::ColdStart;
use crate::plan::{Outcome, Plan, list};
use crate::request::Request;
use crate::rollouts::Choices;
use crate::view::View;

/// The fields of the configuration that the previous release lacks, such as `group.*.users.*.uid`.
///
/// A node refuses a whole configuration for one unknown field. Each release empties this list.
const NEW_FIELDS: &[&str] = &[
    "all.drain",
    "all.drain-timeout",
    "all.resume",
    "all.health",
    "all.soak",
    "all.max-down",
    "group.*.drain",
    "group.*.drain-timeout",
    "group.*.resume",
    "group.*.health",
    "group.*.soak",
    "group.*.max-down",
    "node.*.drain",
    "node.*.drain-timeout",
    "node.*.resume",
    "node.*.health",
    "node.*.soak",
    "node.*.max-down",
    "group.*.nodes",
    "all.locale",
    "os.*.locale",
    "group.*.locale",
    "node.*.locale",
    "all.may-differ",
    "os.*.may-differ",
    "group.*.may-differ",
    "node.*.may-differ",
];

/// Whether all programs in use must understand what `request` signs.
pub(super) fn concerns(request: &Request) -> bool {
    matches!(
        request,
        Request::SetConfig(_)
            | Request::ReplaceMachine(_)
            | Request::UndoConfig(_)
            | Request::Reboot(_)
            | Request::BootOnce { .. }
            | Request::EnableSecureBoot(_)
    )
}

/// Refuses a `plan` if a program that is in use after it is too old.
pub(super) fn check(view: &View<'_>, plan: &Plan, outcome: &Outcome) -> anyhow::Result<()> {
    let choices = plan.after.as_ref().or(view.choices().ok());
    let configured = match outcome {
        Outcome::Configured(configured) => Some(&**configured),
        Outcome::Replaced(replacement) => Some(&replacement.configured),
        _ => None,
    };
    if let Some(configured) = configured {
        // The files equal the active configuration, so the command changes nothing.
        if configured.replaced.is_none() {
            return Ok(());
        }
        if let Some(field) = first_set(&configured.config.files, NEW_FIELDS)
            && let Some(old) = older_than(EDITION, view, choices)
        {
            bail!(
                "nothing was changed, because `{field}` is too new for {old}: run `bootfabric upgrade` first"
            );
        }
    }
    if let Some(old) = older_than(PREVIOUS_EDITION, view, choices) {
        bail!(
            "nothing was changed, because this command is too new for {old}: run `bootfabric upgrade` first"
        );
    }
    Ok(())
}

/// Refuses a `plan` after which members vouch, if it gives machines a version whose program knows no vouchers.
///
/// Such a machine could not join, so this also concerns rollouts and releases.
pub(super) fn check_vouchers(view: &View<'_>, plan: &Plan) -> anyhow::Result<()> {
    let Some(after) = plan.after.as_ref().filter(|after| after.heads.admission_id().is_some()) else {
        return Ok(());
    };
    let Some(old) = older_than(VOUCHER_EDITION, view, Some(after)) else { return Ok(()) };
    // If the fabric was in this state before the plan, allow the plan: an operator must be able to correct the state.
    let was_so = view.fabric.heads.admission_id().is_some()
        && older_than(VOUCHER_EDITION, view, view.choices().ok()).is_some();
    ensure!(
        was_so,
        "nothing was changed, because members vouch for machines, and {old} cannot join that way: run `bootfabric upgrade`. \
         Once that has closed the fabric, there is no way back to the old program"
    );
    Ok(())
}

/// Names the running nodes, and the versions in use by `choices`, whose program is older than an `edition`.
///
/// A version whose first stage is not in this store does not count.
pub(super) fn older_than(edition: u32, view: &View<'_>, choices: Option<&Choices<'_>>) -> Option<String> {
    let mut seen = HashSet::new();
    let mut versions = BTreeSet::new();
    for need in choices.map_or_default(|choices| ColdStart::of(choices).needs(view.moment.seconds)) {
        if need.why.is_use()
            && seen.insert(need.release)
            && let Ok(Some(release)) = view.fabric.release(need.release)
            && !foreign::is_release(&release)
            && view.lookups.edition(&release).is_some_and(|own| own < edition)
        {
            versions.insert(need.label);
        }
    }
    let mut places = Vec::new();
    if let Some(nodes) = view.node.as_ref().and_then(|node| node.older_than(edition)) {
        places.push(format!("on {nodes}"));
    }
    if !versions.is_empty() {
        places.push(format!("in {}", list(versions.into_iter())));
    }
    (!places.is_empty()).then(|| format!("the old bootfabric {}", places.join(" and ")))
}
