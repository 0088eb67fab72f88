//! The texts that say what an unknown machine does not get until an operator lists or accepts it.

use config::configuration::names::fold_within;
use operator::cold_start::Withheld;

use crate::advice::{Cause, command_name};
use crate::facts::MachineStatus;

/// The note of such a machine while it runs.
pub(crate) const NOTE: &str = "unknown machine";

/// Longest list of names, in bytes.
const NAMES: usize = 60;

/// Names the unknown `machines` that have not left, with what they do not get and the remedy; `None` if there are none.
pub(crate) fn summary(machines: &[MachineStatus]) -> Option<String> {
    let is_present = |machine: &&MachineStatus| machine.online || !machine.is_running();
    let unknown: Vec<_> =
        machines.iter().filter(is_present).filter(|machine| machine.withheld().is_some()).collect();
    // The same things are withheld from all unlisted machines, so the first one stands for all.
    let withheld = Withheld::list(unknown.first()?.withheld()?);
    let labels: Vec<&str> = unknown.iter().map(|machine| machine.label()).collect();
    Some(format!(
        "{}: an unknown machine does not get {withheld}. If it is yours, list it with its `mac`, or run \
         `bootfabric member admit NAME`",
        fold_within(&labels, &[], NAMES)
    ))
}

/// Returns the cause for `explain`; `None` if nothing is withheld from the machine.
pub(crate) fn cause(machine: &MachineStatus) -> Option<Cause> {
    let cause = format!(
        "It is unknown: the configuration does not list it, and no operator has accepted it. So it does not get {}.",
        Withheld::list(machine.withheld()?)
    );
    let name = command_name(machine.label(), &machine.id);
    let remedy = format!(
        "If it is yours, list it with its `mac`, or run `bootfabric member admit {name}`. Then reboot it."
    );
    Some(Cause { cause, remedy })
}
