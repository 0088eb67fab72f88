//! Nodes of the oldest release that the manual allows share a fabric with this program.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use super::beside::{Mixed, upgrade_and_use_later_fields};
use super::build_release;
use testkit::link::{CLIENTS, Node};
use testkit::operator::{ORIGIN, each, get, release_for};
use testkit::{TIMEOUT, this_program};

/// Builds the oldest release whose nodes can still join, unless the cache has it, and returns its program.
fn oldest_release() -> anyhow::Result<PathBuf> {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/guide/upgrades.md"))?;
    let (before, _) = page.split_once(" and later can still join").context("the promise is gone")?;
    let release = before.rsplit(' ').next().unwrap();
    let (_, row) = page.split_once(&format!("\n| {release} | `")).context("the release has no commit")?;
    build_release(row.split('`').next().unwrap())
}

/// Waits until a machine has its root, and returns the addresses of the nodes that have sent it.
fn sources_of_root(machine: &Node) -> anyhow::Result<Vec<String>> {
    let is_root = |event: &netlab::Event| event.is("blob-complete") && event.text("role") == Some("root");
    let event = machine.host.events().wait_for("the root", TIMEOUT, is_root)?;
    let sources = each(event.field("sources").context("no sources")?);
    Ok(sources.filter_map(|source| source["address"].as_str()).map(str::to_owned).collect())
}

/// Checks that the node at `address` gives a bare machine the same release and files as the operator's node.
fn serves_boot(client: &netlab::Host, address: Ipv4Addr) -> anyhow::Result<()> {
    let release = release_for(client, ORIGIN)?;
    ensure!(release_for(client, address)? == release, "{address} boots another release");
    for file in ["kernel", "first-stage"] {
        let path = format!("/boot/{release}/{file}");
        let (status, body) = get(client, address, &path)?;
        ensure!(status == "200", "{address} answers {status} for {path}");
        ensure!(body == get(client, ORIGIN, &path)?.1, "{address} sends another {file}");
    }
    Ok(())
}

/// Runs a machine of each program in a fabric whose operator has the program `first`.
fn share_a_fabric(first: &Path, old: &Path, private: bool) -> anyhow::Result<()> {
    let Some(mixed) = Mixed::start(first, old, private)? else { return Ok(()) };
    // One machine has another program than both other nodes, so its root comes from the other release.
    for machine in &mixed.machines {
        let sources = sources_of_root(machine)?;
        ensure!(!sources.is_empty(), "no node has sent {} its root", machine.host.name());
    }
    if !private {
        let client = mixed.link.host("client", CLIENTS)?;
        for machine in &mixed.machines {
            serves_boot(&client, machine.address)?;
        }
    }

    mixed.configure(first, "first", "")?;
    mixed.configure(Path::new(this_program()), "second", "")?;
    mixed.start_rollout(Path::new(this_program()))?;
    mixed.wait_for_first_restart(Path::new(this_program()))
}

#[test]
#[ignore = "soak: builds the oldest release that the manual allows"]
fn soak_the_oldest_release_shares_images_configurations_and_rollouts() -> anyhow::Result<()> {
    let old = &*oldest_release()?;
    for private in [false, true] {
        for first in [Path::new(this_program()), old] {
            share_a_fabric(first, old, private)
                .with_context(|| format!("the operator runs {}, private: {private}", first.display()))?;
        }
    }
    upgrade_and_use_later_fields(old)
}
