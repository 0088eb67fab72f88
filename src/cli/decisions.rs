//! `bootfabric log`: who decided what and when.

use model::text::Table;
use operator::decisions::Reader;
use operator::home::proposers::Refusal;

use super::output::{print_json, print_table};
use super::target::{TargetArgs, warn_of_conflicts};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
It lists at least the last 50 commands of each key and of each policy, and all
older decisions that are still in force. Each command that signs takes a
--message for this list.")]
pub(crate) struct Args {
    /// List only the newest N
    #[arg(short, long, value_name = "N")]
    number: Option<usize>,
    /// List the proposals that this computer has refused
    #[arg(long)]
    refused: bool,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    if args.refused {
        return refusals(args);
    }
    let fabric = args.target.open()?;
    let mut decisions = Reader::new(&fabric.heads, &fabric.store, fabric.trust_root).all();
    decisions.truncate(args.number.unwrap_or(usize::MAX));
    if args.target.common.json {
        return print_json(&decisions);
    }
    let mut table = Table::titled(&["ID", "TIME", "OPERATOR", "CHANGE"]);
    for decision in &decisions {
        let time = decision.signed_at.as_deref().unwrap_or("unknown");
        let lost = if decision.lost { "LOST: " } else { "" };
        table.row(&[&decision.id, &time, &decision.parties(), &format!("{lost}{}", decision.line())]);
    }
    print_table(&table)?;
    warn_of_conflicts(&fabric);
    if args.target.home().and_then(|home| home.refusals()).is_ok_and(|all| !all.is_empty()) {
        eprintln!("note: `bootfabric log --refused` lists the proposals that this computer has refused");
    }
    Ok(())
}

fn refusals(args: &Args) -> anyhow::Result<()> {
    let mut refusals = args.target.home()?.refusals()?;
    refusals.truncate(args.number.unwrap_or(usize::MAX));
    if args.target.common.json {
        return print_json(&refusals);
    }
    let mut table = Table::titled(&["TIME", "PROPOSER", "COMMAND", "WHY"]);
    for Refusal { refused_at, proposer, command, message, why, .. } in &refusals {
        let message = if message.is_empty() { String::new() } else { format!(" \"{message}\"") };
        table.row(&[
            &refused_at.as_deref().unwrap_or("unknown"),
            proposer,
            &format!("{command}{message}"),
            why,
        ]);
    }
    print_table(&table)
}
