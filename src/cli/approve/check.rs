//! `approve --check`: says what a policy allows in this fabric, and which of its names do not exist.

use std::path::Path;

use anyhow::ensure;
use model::text::{Printable, Table};
use operator::policy::{Policy, Review};
use rollout::ALL;

use crate::cli::config;
use crate::cli::output::{print_json, print_table};
use crate::cli::target::TargetArgs;

/// Checks the `policy` of `proposer`, which was read from `path`.
pub(super) fn run(path: &Path, proposer: &str, policy: &Policy, target: &TargetArgs) -> anyhow::Result<()> {
    let fabric = target.open()?;
    target.describe(&fabric);
    let review = policy.review(&config::signed(target, &fabric, &fabric.settings()?)?, &fabric.heads);
    if target.common.json {
        print_json(&review)?;
    } else if review.errors.is_empty() {
        print_table(&summary(proposer, policy, &review))?;
    }
    for note in &review.notes {
        eprintln!("note: {}", Printable::line(note));
    }
    ensure!(review.errors.is_empty(), "{} has errors:\n  {}", path.display(), review.errors.join("\n  "));
    Ok(())
}

fn summary(proposer: &str, policy: &Policy, review: &Review) -> Table {
    let changes: Vec<String> = policy.rights.iter().map(ToString::to_string).collect();
    let images: Vec<&str> = policy.images.iter().map(String::as_str).collect();
    let machines = if policy.groups.contains(ALL) { "all, also unlisted ones" } else { &review.machines };
    let mut table = Table::default();
    for (title, value) in [
        ("proposer", proposer),
        ("changes", &changes.join(", ")),
        ("machines", machines),
        ("images", &images.join(", ")),
        ("secrets", &review.secrets.join(", ")),
        ("drain", &policy.commands.drain),
        ("health", &policy.commands.health),
        ("resume", &policy.commands.resume),
    ] {
        table.row(&[&title, &if value.is_empty() { "none" } else { value }]);
    }
    table
}
