//! Publishes what an order to boot once changes in rollouts, and reports it.

use operator::orders::{self, Rejoined, SeenMachine};
use operator::publish::Signer;

use super::super::bmc_target::folded;
use super::super::marking::print_skipped;
use super::super::target::TargetArgs;

/// Lets rollouts continue without machines that have got an order.
pub(super) fn leave(target: &TargetArgs, names: &[&str]) -> anyhow::Result<()> {
    let operator = target.home()?.operator()?;
    let fabric = target.open()?;
    let mut signer = Signer::new(&fabric, &operator);
    let skipped = orders::leave_rollouts(&mut signer, &target.rollouts(&fabric)?, names)?;
    target.publish_if_changed(signer)?;
    print_skipped(&skipped);
    Ok(())
}

/// Returns machines without an order to the rollouts that have left them out because of one.
pub(super) fn rejoin(target: &TargetArgs, names: &[&str]) -> anyhow::Result<()> {
    let operator = target.home()?.operator()?;
    let fabric = target.open()?;
    if !orders::affect_rollouts(&fabric) {
        return Ok(());
    }
    let choices = fabric.choices()?;
    let fleet = target.node.machines()?;
    let mut seen = Vec::new();
    for machine in &fleet {
        let Ok(mac) = machine.id.parse() else { continue };
        let is_available = machine.up && machine.mark.is_none();
        seen.push(SeenMachine { mac, name: &machine.name, label: machine.label(), is_available });
    }

    let mut signer = Signer::new(&fabric, &operator);
    let rejoined = orders::rejoin_rollouts(&mut signer, &choices, &seen, names)?;
    target.publish_if_changed(signer)?;
    for Rejoined { group, returned, absent } in rejoined {
        if !returned.is_empty() {
            eprintln!("note: back in the rollout of {group}, with the last turns: {}", folded(&returned));
        }
        if !absent.is_empty() {
            let absent = folded(&absent);
            eprintln!(
                "note: not back in the rollout of {group}, because they are offline or marked: {absent}"
            );
        }
    }
    Ok(())
}
