//! Reads and writes the signed rollouts, for all commands that change them.

use std::collections::{BTreeMap, BTreeSet};

use node::control::Request;
use operator::publish::{Fabric, Signer};
use rollout::status::{Details, RolloutMachine, RolloutStatus};
use rollout::{HEAD, Knowledge, Progress, Reports, Rollout};

use super::super::target::TargetArgs;

/// Adds the rollout of a group to a publication.
pub(in crate::cli) fn sign(signer: &mut Signer<'_>, group: &str, rollout: &Rollout) -> anyhow::Result<()> {
    let object = signer.object(&rollout.encode()?);
    signer.head(format!("{HEAD}{group}"), Some(object.0))
}

/// Returns the signed rollouts with the progress that this machine's node knows. Without a node, no machine has begun.
pub(in crate::cli) fn statuses(target: &TargetArgs, fabric: &Fabric) -> Vec<RolloutStatus> {
    let seen: Vec<RolloutStatus> =
        target.ask_node(fabric, &Request::Rollouts).ok().flatten().unwrap_or_default();
    let mut statuses = Vec::new();
    for (group, rollout) in fabric.rollouts() {
        let nothing = Knowledge { rollouts: &[], reports: &Reports::new(), online: &BTreeSet::new() };
        let mut status =
            RolloutStatus::new(group, &Progress::new(&rollout, false, nothing), |_| Details::default());
        if let Some(seen) = seen.iter().find(|it| it.group == status.group && it.rollout.id == rollout.id) {
            add_progress(&mut status, seen);
        }
        statuses.push(status);
    }
    statuses
}

/// Copies the progress from `seen`. That may be of an earlier revision, which lists and skips other machines.
fn add_progress(status: &mut RolloutStatus, seen: &RolloutStatus) {
    status.held_by_member = seen.held_by_member;
    status.blocked = seen.blocked;
    let listed = seen.rollout.machines.iter().zip(seen.machines.iter().enumerate());
    let by_mac: BTreeMap<_, _> = listed.collect();
    for (mac, machine) in status.rollout.machines.iter().zip(&mut status.machines) {
        if let Some((number, known)) = by_mac.get(mac).copied() {
            let is_taken_over = known.skipped && !seen.rollout.is_skipped(number);
            *machine = RolloutMachine { skipped: machine.skipped || is_taken_over, ..known.clone() };
        }
    }
}
