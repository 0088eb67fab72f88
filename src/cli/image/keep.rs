//! `bootfabric image keep`: sets how many versions stay, and removes the others, also after each later build.

use anyhow::ensure;
use compact::SortedMap;
use image::versions::{self, Version};
use model::text::Table;
use model::units::human_bytes;
use operator::plan::retire::{self, Retired};
use operator::publish::Retention;
use serde::Serialize;

use super::super::output::{confirm, list, print_line, print_table};
use super::super::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The rule is signed, and holds for all operators. Versions in use always stay:
those that machines run or would boot, also with an earlier configuration of
`config log`, and the way back of a rollout. Without COUNT, the command shows
the rules.

Examples:
  bootfabric image keep all --image installer
  bootfabric image keep 10")]
pub(super) struct KeepArgs {
    /// How many of the newest versions stay, or `all`
    count: Option<Retention>,
    /// Only for this image
    #[arg(long, value_name = "NAME", requires = "count")]
    image: Option<String>,
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    target: TargetArgs,
}

/// What the rules remove. Field names are an interface.
#[derive(Debug, Default, Serialize)]
struct Removal {
    /// The versions, as `NAME@VERSION`.
    removed: Vec<String>,
    /// The groups that are gone, and whose finished rollouts end.
    rollouts: Vec<String>,
    freed: u64,
}

impl Removal {
    /// Names all of it; empty if that is nothing.
    fn names(&self) -> String {
        let rollouts = self.rollouts.iter().map(|group| format!("the rollout of the former group {group}"));
        let all: Vec<String> = rollouts.chain(self.removed.iter().cloned()).collect();
        list(all.into_iter())
    }
}

/// Runs the command.
pub(super) fn run(args: &KeepArgs) -> anyhow::Result<()> {
    let target = &args.target;
    let removal = args.count.map(|count| set(args, count)).transpose()?.unwrap_or_default();
    let fabric = target.open()?;
    let default = Retention::of(&fabric.heads, None);
    let rule = |version: Version| (version.name.clone(), Retention::of(&fabric.heads, Some(&version.name)));
    let rules: SortedMap<String, Retention> = versions::list(&fabric)?.into_iter().map(rule).collect();
    if target.common.json {
        let mut result = serde_json::to_value(removal)?;
        result["default"] = default.count().into();
        result["images"] = rules.into_iter().map(|(image, rule)| (image, rule.count())).collect();
        return target.print_json(&result);
    }
    let mut table = Table::titled(&["IMAGE", "KEEPS"]);
    for (image, rule) in &rules {
        table.row(&[image, rule]);
    }
    table.row(&[&"(any other)", &default]);
    print_table(&table)?;
    if !removal.names().is_empty() {
        print_line(&format!("{} removed, {} freed", removal.names(), human_bytes(removal.freed)))?;
    }
    Ok(())
}

fn set(args: &KeepArgs, count: Retention) -> anyhow::Result<Removal> {
    let target = &args.target;
    let operator = target.home()?.operator()?;
    let fabric = target.open()?;
    let Retired { plan, versions, rollouts } =
        retire::set_rule(&target.view(&fabric)?, &operator, count, args.image.as_deref())?;
    let mut removal = Removal { removed: versions, rollouts, freed: 0 };
    if !args.yes && !removal.names().is_empty() {
        eprintln!("This removes {} from the whole fabric.", removal.names());
        ensure!(confirm("Remove them?")?, "nothing was changed");
    }
    removal.freed = target.carry_out(&fabric, plan)?.freed;
    Ok(removal)
}

/// Applies the rules after a new version. That has succeeded, so a failure here is only a warning.
pub(super) fn after_build(target: &TargetArgs) {
    let remove = || {
        let operator = target.home()?.operator()?;
        let fabric = target.open()?;
        let Retired { plan, versions, rollouts } = retire::apply(&target.view(&fabric)?, &operator)?;
        if !plan.publication().heads.is_empty() {
            target.carry_out_own(&fabric, plan)?;
        }
        anyhow::Ok(Removal { removed: versions, rollouts, freed: 0 }.names())
    };
    match remove() {
        Ok(names) if names.is_empty() => {}
        Ok(names) => eprintln!("Removed by the rule of `image keep`: {names}."),
        Err(error) => eprintln!("Warning: the new version is signed, but no old one is removed: {error:#}"),
    }
}
