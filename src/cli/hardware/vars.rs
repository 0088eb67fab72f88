//! The measured hardware as variables of the configuration. Does no I/O.

use config::configuration::file::field;
use machine::hardware::Card;

use super::Machine;

/// The memory is rounded down to this many MiB, because equal machines differ by some pages.
const STEP: u64 = 100;

/// Returns a TOML file with the variable `hardware` of each machine that has a report.
pub(super) fn lines(machines: &[&Machine]) -> Vec<String> {
    let mut lines = vec!["# Written by `bootfabric hardware --vars`.".to_owned(), "[node]".to_owned()];
    let mut last = None;
    for Machine { name, report } in machines {
        // A machine with several boot ports is listed once for each.
        let Some(hardware) = report.hardware.as_ref().filter(|_| last != Some(name)) else { continue };
        last = Some(name);
        let processors = &hardware.processors;
        // Subtract 1 %: Slurm drains a node that has less than its `RealMemory`, and a later kernel may reserve more.
        let memory = (hardware.memory.usable >> 20) * 99 / 100 / STEP * STEP;
        // AMD's Instinct GPUs have the PCI class of accelerators.
        let is_instinct = |card: &Card| card.kind == "accelerator" && card.id.starts_with("1002:");
        let gpus = hardware.cards.iter().filter(|card| card.kind == "gpu" || is_instinct(card)).count();
        lines.push(format!(
            "{}.vars.hardware = {{ sockets = {}, cores = {}, threads = {}, memory_mib = {memory}, gpus = {gpus} }}",
            field("", name),
            processors.sockets,
            processors.cores,
            processors.threads
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_machines_get_equal_values_and_each_has_one_line() {
        let gpu = |name| Machine::example(name, |hardware| hardware.cards[0].kind = "gpu".into());
        let offline = Machine { name: "n3".into(), report: node::peers::hardware::Report::offline("") };
        let values = "vars.hardware = { sockets = 0, cores = 0, threads = 0, memory_mib = 62800, gpus = 1 }";
        let instinct = Machine::example("n10", |hardware| {
            hardware.cards[0].kind = "accelerator".into();
            hardware.cards[0].id = "1002:74a1".into();
        });
        let lines = lines(&[&gpu("n1"), &gpu("n1"), &offline, &instinct]);
        assert_eq!(lines[2..], [format!("n1.{values}"), format!("n10.{values}")]);
    }
}
