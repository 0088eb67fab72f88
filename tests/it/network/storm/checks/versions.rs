//! Whatever a command says about the version of a machine, the boot script of the operator's node does.

use anyhow::{Context, ensure};
use config::configuration::names;
use serde_json::Value;

use crate::network::storm::world::{MEMBERS, PLAIN, World};
use testkit::eventually;
use testkit::operator::each;
use testkit::site::DEADLINE;
use testkit::site::{COMMON, Home};

/// A machine that the configuration does not list.
const UNLISTED: &str = "stranger";

/// A statement that each of the `machines` boots one of the `versions`.
#[derive(Debug)]
struct Claim {
    machines: Vec<String>,
    versions: Vec<String>,
}

pub(super) fn check(world: &mut World) -> anyhow::Result<()> {
    if !world.site.home.is_here() {
        return Ok(());
    }
    check_listings(world)?;
    let version = world.site.home.configured(PLAIN);
    ensure!(!world.site.home.remove(&version)?, "`image rm` has removed {version}");
    Ok(())
}

/// Checks `image ls` and `explain`.
pub(in crate::network::storm) fn check_listings(world: &World) -> anyhow::Result<()> {
    if !world.checks_versions {
        return Ok(());
    }
    let home = &world.site.home;
    let listing: Value = serde_json::from_slice(&home.run("image ls --json")?)?;
    for name in home.listed.keys().map(String::as_str).chain([UNLISTED]) {
        let is_meant = |entry: &Value| {
            each(&entry["machines"]).any(|other| other == name)
                || name == UNLISTED && entry["unlisted"] == true
        };
        let booted = each(&listing).filter(|version| each(&version["boots"]).any(is_meant));
        let label = |entry: &Value| {
            format!("{}@{}", entry["name"].as_str().unwrap(), entry["version"].as_str().unwrap())
        };
        let claim = Claim { machines: vec![name.into()], versions: booted.map(label).collect() };
        is_true(home, &claim).context("`image ls` is wrong")?;
    }
    // The entry of a machine with a twin may describe either of the two.
    let member = Some(MEMBERS[0]).filter(|name| world.site.machines[*name].is_healthy());
    for name in world.bare.iter().map(String::as_str).chain(member) {
        eventually("`explain` is true", DEADLINE, || {
            let explained: Value = serde_json::from_slice(&home.run(&format!("explain {name} --json"))?)?;
            let version = home.scripted(name)?.to_string();
            ensure!(explained["boots"]["image"] == version, "{name} gets {version}: {}", explained["boots"]);
            Ok(())
        })?;
    }
    Ok(())
}

/// Checks what the operator's last command has printed.
pub(in crate::network::storm) fn check_last_output(world: &World) -> anyhow::Result<()> {
    let home = &world.site.home;
    if !world.checks_versions || !home.is_here() {
        return Ok(());
    }
    let claims: Vec<Claim> = home.last_output.lines().filter_map(|line| claim(home, line)).collect();
    ensure!(!claims.is_empty(), "the command names no version that machines boot:\n{}", home.last_output);
    for claim in &claims {
        is_true(home, claim).with_context(|| format!("the command has printed:\n{}", home.last_output))?;
    }
    Ok(())
}

fn is_true(home: &Home, claim: &Claim) -> anyhow::Result<()> {
    eventually(&format!("{claim:?} is true"), DEADLINE, || {
        // An order is for one boot, and only `explain` tells of it.
        for name in claim.machines.iter().filter(|name| !home.orders.contains_key(*name)) {
            let version = home.scripted(name)?.to_string();
            ensure!(claim.versions.contains(&version), "{name} gets {version}");
        }
        Ok(())
    })
}

/// Reads a line that says what machines boot.
fn claim(home: &Home, line: &str) -> Option<Claim> {
    let of_group = |group: &str, image: &str, number: &str| Claim {
        machines: machines_of(home, image, group.trim_end_matches(':')),
        versions: vec![format!("{image}@{number}")],
    };
    let words: Vec<&str> = line.split(' ').map(|word| word.trim_matches(['`', '.'])).collect();
    match words.as_slice() {
        ["machines", "of", "the", "image", image, "boot", "version", number, ..] => {
            Some(of_group("all", image, number))
        }
        ["Machines", "will", "use", label, ..] => {
            label.split_once('@').map(|(image, number)| of_group("all", image, number))
        }
        [group, "machines", "boot", image, number, "from", "now", "on"]
        | [group, "all", "machines", "return", "to", image, number] => Some(of_group(group, image, number)),
        ["No", "machine", "boots", "the", "image", image, ..] => {
            Some(Claim { machines: machines_of(home, image, "all"), versions: Vec::new() })
        }
        _ => sentence(home, &words),
    }
}

/// Reads `n[1-2] and unlisted machines still boot node@1 or node@2 (REASON)`.
fn sentence(home: &Home, words: &[&str]) -> Option<Claim> {
    let verb = words.iter().position(|word| matches!(*word, "boot" | "boots"))?;
    let reason = words.iter().position(|word| word.starts_with('('))?;
    let versions: Vec<String> =
        words.get(verb + 1..reason)?.iter().step_by(2).map(|word| (*word).to_owned()).collect();
    let (image, _) = versions.first()?.split_once('@')?;
    let mut machines = match words[0] {
        "Machines" => machines_of(home, image, "all"),
        "unlisted" => Vec::new(),
        ranges => names::typed(ranges).ok()?,
    };
    if words.contains(&"unlisted") {
        machines.push(UNLISTED.into());
    }
    Some(Claim { machines, versions })
}

/// Returns the machines of `group` to which the configuration gives `image`.
fn machines_of(home: &Home, image: &str, group: &str) -> Vec<String> {
    let mut machines = Vec::new();
    for (name, listing) in &home.listed {
        if listing.image.as_deref().unwrap_or(COMMON) == image && listing.is_in(group) {
            machines.push(name.clone());
        }
    }
    if image == COMMON && group == "all" {
        machines.push(UNLISTED.into());
    }
    machines
}
