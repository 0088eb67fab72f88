//! Reads the file of `approve --policy`.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use config::configuration::rules::{MaxDown, Seconds};
use config::configuration::{OneOrMany, saved};
use operator::author::Approver;
use operator::decisions::MAX_PROPOSER;
use operator::policy::{Policy, Right};
use operator::proposal::plain_name;
use operator::request::Commands;
use rollout::ALL;
use serde::Deserialize;
use serde::de::{Deserializer, Error};

use crate::cli::rollout::commands::check_syntax;

/// The file as it is written. Field names are an interface.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct PolicyFile {
    name: String,
    changes: OneOrMany<Right>,
    groups: Option<OneOrMany<String>>,
    images: Option<OneOrMany<String>>,
    secrets: Option<OneOrMany<String>>,
    #[serde(default, deserialize_with = "count")]
    canary: Option<u32>,
    soak: Option<Seconds>,
    max_down: Option<MaxDown>,
    drain: Option<String>,
    health: Option<String>,
    resume: Option<String>,
}

/// Reads a number or a string as the text of an option.
fn text<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    match toml::Value::deserialize(from)? {
        toml::Value::String(text) => Ok(text),
        toml::Value::Integer(number) => Ok(number.to_string()),
        _ => Err(Error::custom("write a number or a string")),
    }
}

fn count<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u32>, D::Error> {
    let count = text(from)?.trim().parse().ok().filter(|count| *count > 0);
    count.map(Some).ok_or_else(|| Error::custom("use a number of machines, at least 1"))
}

/// Reads the policy file at `path`. Returns an `Approver::Policy` for the proposer that the file names.
pub(super) fn read(path: &Path) -> anyhow::Result<Approver> {
    let text = saved::read(path)?;
    let written = toml::from_str(&text).map_err(|error| {
        let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        anyhow::anyhow!("{}:{line}: {}", path.display(), saved::toml_error(&text, &error))
    })?;
    approver(written).with_context(|| path.display().to_string())
}

fn approver(written: PolicyFile) -> anyhow::Result<Approver> {
    let PolicyFile { name, changes, groups, images, secrets, canary, soak, max_down, drain, health, resume } =
        written;
    ensure!(
        !name.is_empty() && name == plain_name(&name),
        "name: use 1 to {MAX_PROPOSER} letters, digits, `.`, `_`, `-` and `@`"
    );
    let names = |list: Option<OneOrMany<String>>| list.into_iter().flat_map(|list| list.0);
    let policy = Policy {
        rights: changes.0.into_iter().collect(),
        groups: names(groups).map(|group| group.trim_start_matches('@').to_owned()).collect(),
        images: names(images).collect(),
        secrets: names(secrets).collect(),
        canary: canary.unwrap_or(1),
        soak: soak.map_or(0, |soak| soak.0),
        max_down: max_down.map(|most| most.0),
        commands: Commands {
            drain: drain.unwrap_or_default(),
            health: health.unwrap_or_default(),
            resume: resume.unwrap_or_default(),
        },
    };
    let has = |right| policy.rights.contains(&right);
    ensure!(
        !policy.groups.is_empty() || policy.rights.iter().all(|right| *right == Right::Build),
        "groups: name the groups whose machines it may change, or \"{ALL}\""
    );
    ensure!(
        !policy.images.is_empty() || ![Right::Build, Right::Release, Right::Rollout].into_iter().any(has),
        "images: name the images that it may build, release or roll out"
    );
    if let Some(image) = policy.images.iter().find(|image| image.contains(['@', '*'])) {
        bail!("images: write the whole name of each image and no version, not `{}`", image.escape_debug());
    }
    ensure!(
        !has(Right::Inventory) || has(Right::Config) && policy.groups.contains(ALL),
        "changes: \"inventory\" concerns all machines, so it needs \"config\" and groups = [\"{ALL}\"]"
    );
    for (option, command) in policy.commands.named() {
        check_syntax(option, command)?;
    }
    Ok(Approver::Policy { proposer: name, policy: Box::new(policy) })
}
