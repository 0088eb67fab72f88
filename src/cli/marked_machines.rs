//! Finds the machines that are marked as off or in repair, and warns of their failures.

use config::configuration::names::fold;
use model::text::Printable;
use operator::marks::MarkedMachines;

use super::args::NodeArgs;
use super::target::TargetArgs;

/// Asks the node for the marks.
pub(super) fn ask(node: &NodeArgs) -> anyhow::Result<MarkedMachines> {
    let machines = node.machines()?;
    Ok(machines
        .iter()
        .filter_map(|machine| Some((machine.name.as_str(), machine.mark.as_ref()?.kind)))
        .collect())
}

/// Finds the marks of `names` for a command that needs no node.
pub(super) fn find(target: &TargetArgs, names: &[String]) -> anyhow::Result<MarkedMachines> {
    let fabric = target.open()?;
    if target.status(&fabric)?.is_some() {
        return ask(&target.node);
    }
    Ok(MarkedMachines::without_node(&fabric.heads, names))
}

/// Counts the `failing` machines that are not `marked`, and names the marked ones in a warning.
///
/// `problem` continues the sentence "these machines …", as in "did not report their hardware".
pub(super) fn count_failures<'a>(
    marked: &MarkedMachines,
    failing: impl IntoIterator<Item = &'a str>,
    problem: &str,
) -> usize {
    let (excused, others): (Vec<_>, Vec<_>) = failing.into_iter().partition(|name| marked.contains(name));
    if !excused.is_empty() {
        eprintln!(
            "Warning: these machines {problem}, but are marked as off or in repair: {}",
            Printable::line(&fold(excused))
        );
    }
    others.len()
}
