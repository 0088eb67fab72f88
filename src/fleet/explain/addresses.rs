//! Explains why a machine or a device does not have its fixed address.

use super::Explanation;
use crate::assess::Finding;
use crate::facts::{Difference, MachineStatus};
use crate::{Machine, Time};

/// The value of `Explanation::gap` for a host that does not have its fixed address.
pub(super) const GAP: &str = "address";

/// Adds a cause to the explanation if the machine lacks its fixed address, whatever else is wrong.
pub(super) fn add_cause(explanation: &mut Explanation, differences: &[Difference]) {
    let Machine { id, name, detail, .. } = &explanation.machine;
    let is_its =
        |host: &&Difference| !host.device && (host.mac == *id || host.mac.is_empty() && host.name == *name);
    let Some(difference) = differences.iter().find(is_its) else { return };
    let mut cause = difference.cause.clone();
    if *detail != difference.detail {
        cause.cause = format!("{} ({name}: {}.)", cause.cause, difference.detail);
    }
    explanation.causes.push(cause);
}

/// Explains the device `name`, if it has one of these `differences`.
pub(super) fn explain_device(differences: &[Difference], name: &str, now: Time) -> Option<Explanation> {
    let difference = differences.iter().find(|host| host.device && host.name == name)?;
    let facts = MachineStatus {
        id: if difference.mac.is_empty() { name.to_owned() } else { difference.mac.clone() },
        name: Some(name.to_owned()),
        address: difference.observed,
        ..MachineStatus::default()
    };
    Some(Explanation {
        now,
        machine: Machine::new(&facts, &Finding::OtherAddress(difference), now),
        gap: GAP.to_owned(),
        reached: "It is a device, and runs no node. Only DHCP shows its address.".to_owned(),
        reached_at: None,
        causes: vec![difference.cause.clone()],
        commands: Vec::new(),
        sources: Vec::new(),
        log: None,
        differences: Vec::new(),
        boots: None,
    })
}
