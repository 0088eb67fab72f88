//! Removing versions, never with `--force`. No version that a machine must boot may go.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::network::storm::checks::versions::check_listings;
use crate::network::storm::world::World;
use testkit::operator::each;
use testkit::site::{COMMON, Home, Version};

/// Returns the versions that a machine must boot next.
fn needed(home: &Home) -> BTreeSet<Version> {
    let mut versions = BTreeSet::from([home.common()]);
    for name in home.listed.keys() {
        versions.extend([home.configured(name), home.chosen(name)]);
    }
    versions
}

fn remaining(home: &Home) -> Vec<Version> {
    home.built.keys().filter(|version| !home.removed.contains(version)).cloned().collect()
}

/// Tries to remove a version. It is mostly one that no machine needs, and often a released one that a rollout has replaced.
pub(super) fn remove(world: &mut World) -> anyhow::Result<bool> {
    let home = &world.site.home;
    let needed = needed(home);
    let mut versions = remaining(home);
    let released = home.released(COMMON);
    if versions.contains(&released) && !needed.contains(&released) && world.dice.one_in(2) {
        versions = vec![released];
    } else if !world.dice.one_in(4) {
        versions.retain(|version| !needed.contains(version));
    }
    if !home.is_here() || versions.is_empty() {
        return Ok(false);
    }
    let version = world.dice.pick(&versions);
    let is_removed = world.site.home.remove(&version)?;
    world.note(format!("the operator {} {version}", if is_removed { "removes" } else { "may not remove" }));
    ensure!(!is_removed || !needed.contains(&version), "machines need {version}");
    check_listings(world)?;
    Ok(true)
}

/// Keeps only the newest versions of each image. Then it lifts the rule, so that later builds remove nothing.
pub(super) fn keep(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() {
        return Ok(false);
    }
    let count = 1 + world.dice.below(2);
    let home = &mut world.site.home;
    let output = match home.run(&format!("image keep {count} --yes --json")) {
        Ok(output) => output,
        // The operator's node is cut off, or has just returned.
        Err(error) if error.to_string().contains("only a node with peers knows") => return Ok(false),
        Err(error) => return Err(error),
    };
    home.run("image keep all")?;
    let result: Value = serde_json::from_slice(&output)?;
    let needed = needed(home);
    for label in each(&result["removed"]) {
        let version = remaining(home).into_iter().find(|version| *label == version.to_string());
        let version = version.with_context(|| format!("{label} is removed, but did not exist"))?;
        ensure!(!needed.contains(&version), "{version} is removed, but machines need it");
        home.removed.insert(version);
    }
    world.note(format!("the operator keeps {count} of each image, which removes {}", result["removed"]));
    check_listings(world)?;
    Ok(true)
}
