//! Turns the network faults that nodes report into causes (with remedies) of a machine's problem.
//! These causes are observed, so they come before all guessed ones.

use crate::advice::Cause;
use crate::assess::Finding;
use crate::facts::{Condition, Facts, MachineStatus, Obstacle};

/// Most nodes that an explanation names.
const MAX_NODES: usize = 3;

/// Returns the cause and the remedy that the node of a machine reports.
fn reported(machine: &MachineStatus) -> Option<(&str, &str)> {
    machine.faults().find_map(|fault| Some((fault.detail.as_str(), fault.remedy.as_deref()?)))
}

/// Returns the fault of a machine's own node.
pub(crate) fn own(machine: &MachineStatus) -> Option<Cause> {
    let (cause, remedy) = reported(machine)?;
    Some(Cause { cause: format!("Its node cannot serve machines: {cause}."), remedy: remedy.to_owned() })
}

/// Returns the faults of the nodes that would boot or see `machine`. Empty if `machine` is running.
///
/// The faults of this node, and of the node that has answered the machine, always count.
/// The faults of other nodes count only if no healthy node boots machines.
pub(crate) fn of_servers(finding: &Finding<'_>, machine: &MachineStatus, facts: &Facts) -> Vec<Cause> {
    let needs_server = matches!(
        finding,
        Finding::Unseen | Finding::Down | Finding::Booting(..) | Finding::Failed(_) | Finding::RootMissing
    );
    if !needs_server {
        return Vec::new();
    }
    let others = facts.machines.iter().filter(|other| other.online && other.id != machine.id);
    let has_healthy =
        others.clone().any(|other| !other.has(&Condition::NotServing) && reported(other).is_none());
    let mut causes = Vec::new();
    for node in others.filter(|other| !has_healthy || other.has_name(&facts.node) || has_seen(other, machine))
    {
        if let Some((cause, remedy)) = reported(node) {
            let name = node.label();
            causes.push(Cause {
                cause: format!("The node {name} cannot serve machines: {cause}."),
                remedy: format!("On {name}: {remedy}"),
            });
        }
    }
    causes.truncate(MAX_NODES);
    causes
}

/// Returns the firewall that neighbours have found on the node that has answered a booting machine.
pub(crate) fn firewall_of_server(
    finding: &Finding<'_>,
    machine: &MachineStatus,
    facts: &Facts,
) -> Option<Cause> {
    if !matches!(finding, Finding::Booting(..) | Finding::Failed(_)) {
        return None;
    }
    let node = facts.machines.iter().find(|other| other.online && has_seen(other, machine))?;
    let (Obstacle::Firewall { .. }, found) = node.obstacle()? else { return None };
    let name = node.label();
    Some(Cause {
        cause: format!("The node {name} has answered it, and a firewall blocks that node: {found}."),
        remedy: format!(
            "Open these ports on {name}, and reset the machine. `agent.open-ports = true` opens them on all machines."
        ),
    })
}

/// Whether `node` has seen the last step of the boot of `machine`.
fn has_seen(node: &MachineStatus, machine: &MachineStatus) -> bool {
    machine.seen_by.as_ref() == Some(&node.id)
}
