//! Describes what a proposer without a key may change.
//!
//! A policy first refuses the requests that it can never allow. The [judge](crate::judge) checks the plans of all other requests.
//! In a configuration, it refuses each section and each file that it does not name.

mod requests;
mod review;

use std::collections::BTreeSet;
use std::fmt;

use config::configuration::names::fold;
use config::configuration::{Configuration, confined};
use model::names::split;
use rollout::operator::Amount;
use rollout::status::{RolloutMachine, RolloutStatus};
use rollout::{ALL, Action, State};

pub use self::review::Review;
use crate::loaded::LoadedConfig;
use crate::request::Commands;

/// The ends of the messages that refuse a configuration.
const NEEDS_INVENTORY: &str = "which needs \"inventory\" in `changes`. If an operator has changed that, add the change to your files first";
const IS_OUTSIDE: &str = "outside of the policy's `groups`: `bootfabric config diff` lists the changes";
pub(crate) const IS_WITHHELD: &str = "which is not in the policy's `secrets`";

/// A kind of change. The names in a policy's file are an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    /// Add a version of an image.
    Build,
    /// Release a version, without a rollout.
    Release,
    /// Start, pause, finish and take back the rollout of an image.
    Rollout,
    /// Change the settings of machines.
    Config,
    /// Change which machines exist, their groups, addresses and BMCs, and the networks.
    Inventory,
    /// Set and clear marks.
    Mark,
    /// Switch machines through their BMCs.
    Power,
    /// Reboot machines.
    Reboot,
}

impl TryFrom<String> for Right {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        use Right::{Build, Config, Inventory, Mark, Power, Reboot, Release, Rollout};
        let all = [Build, Release, Rollout, Config, Inventory, Mark, Power, Reboot];
        all.into_iter().find(|right| right.to_string() == name).ok_or_else(|| {
            let names = all.map(|right| right.to_string()).join(", ");
            format!("`{}` is no kind of change: choose from {names}", name.escape_debug())
        })
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// What one proposer may change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// The kinds of change.
    pub rights: BTreeSet<Right>,
    /// The groups whose machines the proposer may change. `all` includes unlisted machines.
    pub groups: BTreeSet<String>,
    /// The images that the proposer may build, and give to those machines.
    pub images: BTreeSet<String>,
    /// The secrets that the proposer may give to those machines. A name that ends with `*` matches by prefix.
    pub secrets: BTreeSet<String>,
    /// Fewest canaries of a rollout.
    pub canary: u32,
    /// Shortest soak time, in seconds.
    pub soak: u32,
    /// Most machines that are down at once; `None` for as many as the configuration allows.
    pub max_down: Option<Amount>,
    /// The shell commands of machines to which the configuration gives none. A proposal may name no others.
    pub commands: Commands,
}

/// Why a policy refuses a change.
#[derive(Debug, thiserror::Error)]
#[error("the policy does not allow this: {0}. Change the proposal, or ask an operator to approve it")]
pub struct Forbidden(pub String);

/// Fails with [`Forbidden`] unless a rule `holds`.
pub(crate) fn require(holds: bool, why: impl FnOnce() -> String) -> anyhow::Result<()> {
    if holds { Ok(()) } else { Err(Forbidden(why()).into()) }
}

/// Whether `name` is `pattern`, or begins with what that has before a final `*`.
fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start))
}

impl Policy {
    /// Whether it covers the machine with this name; `None` is an unlisted one.
    #[must_use]
    pub fn covers(&self, configuration: &Configuration, machine: Option<&str>) -> bool {
        self.groups.contains(ALL)
            || configuration.groups_of(machine).iter().any(|group| self.groups.contains(group))
    }

    /// Whether the proposer may use the secret `name`.
    #[must_use]
    pub fn has_secret(&self, name: &str) -> bool {
        self.secrets.iter().any(|pattern| matches(pattern, name))
    }

    /// Refuses a kind of change that it does not name.
    ///
    /// # Errors
    /// [`Forbidden`], as for all other checks.
    pub fn check_right(&self, right: Right) -> anyhow::Result<()> {
        require(self.rights.contains(&right), || format!("its `changes` lack \"{right}\""))
    }

    /// Refuses an image that it does not name.
    pub fn check_image(&self, image: &str) -> anyhow::Result<()> {
        require(self.images.contains(image), || format!("its `images` lack \"{image}\""))
    }

    /// Refuses `machines` outside of its groups.
    pub fn check_machines<'a>(
        &self,
        configuration: &Configuration,
        machines: impl IntoIterator<Item = &'a str>,
    ) -> anyhow::Result<()> {
        let others = fold(machines.into_iter().filter(|name| !self.covers(configuration, Some(name))));
        require(others.is_empty(), || {
            let is_empty = |group: &&String| configuration.members(group).is_empty();
            let hint = self
                .groups
                .iter()
                .find(is_empty)
                .map(|group| format!(", and no machine is in a group `{group}`"));
            format!("its `groups` do not have {others}{}", hint.unwrap_or_default())
        })
    }

    /// Judges the switching of `machines` through their BMCs.
    pub(crate) fn check_switching<'a>(
        &self,
        configuration: &Configuration,
        machines: impl IntoIterator<Item = &'a str>,
    ) -> anyhow::Result<()> {
        self.check_right(Right::Power)?;
        self.check_machines(configuration, machines)
    }

    /// Judges a change of the configuration. Both sides are as [`Access::open`](crate::secrecy::Access::open) returns them for this policy.
    pub fn check_configuration(&self, old: &LoadedConfig, new: &LoadedConfig) -> anyhow::Result<()> {
        self.check_right(Right::Config)?;
        let before = &*old.configuration;
        let after = &*new.configuration;
        let groups = Some(&self.groups).filter(|groups| !groups.contains(ALL));
        let has_inventory = groups.is_none() && self.rights.contains(&Right::Inventory);
        let refuse = |found: Option<String>, why: &str| {
            require(found.is_none(), || format!("it changes {}, {why}", found.unwrap_or_default()))
        };
        if !has_inventory {
            refuse(confined::of_inventory(before, after), NEEDS_INVENTORY)?;
        }
        refuse(confined::of_others(before, after, &self.others(before)), IS_OUTSIDE)?;
        let secret = confined::of_secrets(before, after).into_iter().find(|name| !self.has_secret(name));
        refuse(secret.map(|name| format!("who gets {name}")), IS_WITHHELD)?;
        if !has_inventory {
            let section = confined::of_sections([&old.files, &new.files], before, groups)?;
            refuse(section, if groups.is_some() { IS_OUTSIDE } else { NEEDS_INVENTORY })?;
        }
        refuse(groups.and_then(|groups| confined::of_files(before, after, groups)), IS_OUTSIDE)
    }

    /// Judges the field `image`. No wave tries a new value, so it is like a release.
    pub(crate) fn check_images(
        &self,
        old: &Configuration,
        new: &Configuration,
        default: Option<&str>,
    ) -> anyhow::Result<()> {
        for machine in new.names().map(Some).chain([None]) {
            let image = new.image_of(machine).or(default);
            if image != old.image_of(machine).or(default) {
                image.map_or(Ok(()), |image| self.check_image(split(image).0))?;
                if machine.is_none_or(|name| old.lists(name)) {
                    self.check_right(Right::Release)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the machines that it does not cover.
    pub(crate) fn others<'a>(&self, configuration: &'a Configuration) -> Vec<Option<&'a str>> {
        let all = configuration.names().map(Some).chain([None]);
        all.filter(|machine| !self.covers(configuration, *machine)).collect()
    }
}

/// Whether a proposer may let the rollout `known` continue without `machine`.
///
/// A machine that has failed or is down must block the next one. It may be skipped only if it has not come back from a reboot
/// or a finished rollout, and no other machine waits for a turn.
pub(crate) fn may_skip(known: &RolloutStatus, machine: &RolloutMachine) -> bool {
    if !machine.is_down() && !machine.unhealthy && machine.state != State::Returned {
        return true;
    }
    let waits = |other: &RolloutMachine| known.is_pending(other) && !other.is_down() && !other.unhealthy;
    let is_ending = known.rollout.is_reboot() || known.rollout.action == Action::Finished;
    is_ending && known.is_stuck(machine) && !known.machines.iter().any(waits)
}
