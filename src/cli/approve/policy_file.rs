//! The file of `approve --policy`: what it allows, and the options that it gives to a proposal's command.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use config::configuration::{OneOrMany, saved};
use operator::decisions::MAX_PROPOSER;
use operator::policy::{Forbidden, Policy, Right};
use operator::proposal::{Attachment, Proposal, plain_name};
use rollout::ALL;
use rollout::operator::Amount;
use serde::Deserialize;
use serde::de::{Deserializer, Error};

use super::has_option;
use crate::cli::propose::{self, CONFIG_SET, Class, IMAGE_BUILD};
use crate::cli::rollout::commands::check_syntax;
use crate::cli::rollout::seconds;

/// The file as it is written. Field names are an interface.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Written {
    name: String,
    changes: OneOrMany<Right>,
    groups: Option<OneOrMany<String>>,
    images: Option<OneOrMany<String>>,
    secrets: Option<OneOrMany<String>>,
    #[serde(default, deserialize_with = "count")]
    canary: Option<u32>,
    #[serde(default, deserialize_with = "time")]
    soak: u32,
    #[serde(default, deserialize_with = "amount")]
    max_down: Option<Amount>,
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

fn time<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    seconds(&text(from)?).map_err(Error::custom)
}

fn amount<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Amount>, D::Error> {
    text(from)?.parse().map(Some).map_err(|_| Error::custom("use a count of at least 1, or 1% to 100%"))
}

/// A checked file.
pub(super) struct PolicyFile {
    /// The proposer's name in the log.
    pub(super) name: String,
    pub(super) policy: Policy,
    /// The options `--drain`, `--health` and `--resume` that it has.
    hooks: Vec<(&'static str, String)>,
}

impl PolicyFile {
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let text = saved::read(path)?;
        let written = toml::from_str(&text).map_err(|error| {
            let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or_default();
            let line = before.matches('\n').count() + 1;
            anyhow::anyhow!("{}:{line}: {}", path.display(), saved::toml_error(&text, &error))
        })?;
        Self::of(written).with_context(|| path.display().to_string())
    }

    fn of(written: Written) -> anyhow::Result<Self> {
        let Written { name, changes, groups, images, secrets, canary, soak, max_down, drain, health, resume } =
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
            soak,
            max_down: max_down.unwrap_or(Amount::Count(1)),
            drains: drain.is_some(),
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
            bail!(
                "images: write the whole name of each image and no version, not `{}`",
                image.escape_debug()
            );
        }
        ensure!(
            !has(Right::Inventory) || has(Right::Config) && policy.groups.contains(ALL),
            "changes: \"inventory\" concerns all machines, so it needs \"config\" and groups = [\"{ALL}\"]"
        );
        let mut hooks = Vec::new();
        for (option, command) in [("drain", drain), ("health", health), ("resume", resume)] {
            if let Some(command) = command {
                check_syntax(option, &command)?;
                hooks.push((option, command));
            }
        }
        Ok(Self { name, policy, hooks })
    }

    /// Refuses a proposal that it can never allow, before its command reads or prints anything. Then adds its own options.
    pub(super) fn prepare(&self, proposal: &mut Proposal) -> anyhow::Result<()> {
        self.check_command(proposal)?;
        for (name, value) in &proposal.options {
            let is_own =
                self.hooks.iter().any(|(option, command)| option == name && Some(command) == value.as_ref());
            match propose::class_of(name) {
                Some(Class::Plain) => {}
                Some(Class::Hook) if is_own => {}
                Some(Class::Hook) => {
                    bail!(Forbidden(format!("leave out --{name}, which is up to the policy")))
                }
                _ => bail!(Forbidden(format!("only a person can approve --{name}"))),
            }
        }
        let mut supplied = Vec::new();
        let command = proposal.command.as_str();
        if [CONFIG_SET, "rollout start", "reboot"].contains(&command) {
            supplied.clone_from(&self.hooks);
        }
        // These options also let a configuration go in waves.
        if [CONFIG_SET, "rollout start"].contains(&command) {
            supplied.push(("canary", self.policy.canary.to_string()));
            supplied.push(("soak", self.policy.soak.to_string()));
        }
        supplied.retain(|(name, _)| !has_option(proposal, name));
        proposal.options.extend(supplied.into_iter().map(|(name, value)| (name.to_owned(), Some(value))));
        Ok(())
    }

    fn check_command(&self, Proposal { command, attachment, .. }: &Proposal) -> anyhow::Result<()> {
        let policy = &self.policy;
        let has = |right: &Right| policy.rights.contains(right);
        policy.check_right(match command.as_str() {
            IMAGE_BUILD => Right::Build,
            "image release" => Right::Release,
            "rollout start" => Right::Rollout,
            // These also apply to a reboot and to the waves of a configuration.
            "rollout back" | "rollout finish" | "rollout hold" => {
                [Right::Reboot, Right::Config].into_iter().find(has).unwrap_or(Right::Rollout)
            }
            CONFIG_SET => Right::Config,
            "mark clear" | "mark off" | "mark repair" => Right::Mark,
            "power cycle" | "power off" | "power on" => Right::Power,
            "reboot" => Right::Reboot,
            _ => bail!(Forbidden(format!("only a person can approve `{command}`"))),
        })?;
        match attachment {
            Some(Attachment::Image { release, .. }) => policy.check_image(&release.name),
            _ => Ok(()),
        }
    }
}
