//! `bootfabric image keep`: sets how many versions stay, and removes the others, also after each later build.

use std::collections::BTreeMap;

use image::versions::{self, Version};
use model::text::Table;
use model::units::human_bytes;
use operator::plan::retire::Retired;
use operator::publish::Retention;
use operator::request::Request;

use crate::cli::output::{print_line, print_table};
use crate::cli::session::Pending;
use crate::cli::target::TargetArgs;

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
    pub(super) yes: bool,
    #[command(flatten)]
    pub(super) target: TargetArgs,
}

impl KeepArgs {
    pub(super) fn request(&self) -> Request {
        Request::KeepVersions { rule: self.count, image: self.image.clone() }
    }
}

pub(in crate::cli) fn present(pending: &Pending<'_>, retired: &Retired) -> anyhow::Result<()> {
    let session = pending.session;
    let freed = pending.commit()?.unwrap_or_default().freed;
    let fabric = session.open()?;
    let default = Retention::of(&fabric.heads, None);
    let rule = |version: Version| (version.name.clone(), Retention::of(&fabric.heads, Some(&version.name)));
    let rules: BTreeMap<String, Retention> = versions::list(&fabric)?.into_iter().map(rule).collect();
    if session.wants_json() {
        let mut images = serde_json::Map::new();
        for (image, rule) in &rules {
            images.insert(image.clone(), serde_json::json!(rule.count()));
        }
        return session.print_json(&serde_json::json!({
            "removed": retired.versions, "rollouts": retired.rollouts, "freed": freed,
            "default": default.count(), "images": images,
        }));
    }
    let mut table = Table::titled(&["IMAGE", "KEEPS"]);
    for (image, rule) in &rules {
        table.row(&[image, rule]);
    }
    table.row(&[&"(any other)", &default]);
    print_table(&table)?;
    if let Some(names) = retired.names() {
        print_line(&format!("{names} removed, {} freed", human_bytes(freed)))?;
    }
    Ok(())
}
