//! Activates the one-time boots of foreign images that an operator has signed.

use std::time::{Duration, Instant};

use config::release::find_release;
use fabric::swarm::MemberInfo;
use linux::mac::Mac;
use model::foreign::{is_local_disk, once};
use pxe::dhcp::ClientKey;
use tokio::time::sleep;

use super::status::reader::StatusReader;
use crate::content;
use crate::content::foreign::servable;
use crate::subjects::KnownRelease;

/// How long nodes may take to find a version that was not in use, and how often this one looks.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);
/// How long the keepers get to fetch such a version before the operator is warned.
const COPY_TIMEOUT: Duration = Duration::from_secs(5);

/// Activates the orders for `machines` to boot `image`. Returns whether they can boot it without this node.
///
/// # Errors
/// If no node has the image, or an order has been replaced.
pub(super) async fn activate(node: &StatusReader, image: &str, machines: &[String]) -> anyhow::Result<bool> {
    let swarm = &node.catalog.swarm;
    let began = Instant::now();
    let may_leave = if swarm.heads(|heads| is_local_disk(heads, image)) {
        node.members.get().iter().any(|member| stays(node, &member.info, machines))
    } else {
        let find = |arch| swarm.heads(|heads| find_release(heads, image, arch));
        find(None)?;
        let mut are_kept = true;
        for id in model::arch::ALL.into_iter().filter_map(|arch| find(Some(arch)).ok()) {
            let found = loop {
                match servable(&node.foreign, &node.store, &node.holders, id) {
                    Ok(found) => break found,
                    Err(_) if began.elapsed() < TIMEOUT => sleep(POLL).await,
                    Err(why) => anyhow::bail!("{why}: run `bootfabric up` on the computer that added it"),
                }
            };
            if !is_kept(node, &found.known, machines).await {
                are_kept = false;
            }
        }
        are_kept
    };
    let signed = swarm.heads(|heads| once::signed(heads, operator::publish::now()));
    let mut orders = Vec::new();
    for machine in machines {
        match signed.get(&once::head(machine)) {
            Some(order) if order.image == image => orders.push(order.id),
            _ => anyhow::bail!("another operator has just changed the next boot of {machine}: try again"),
        }
    }
    content::once::activate(swarm, &orders).await?;
    Ok(may_leave)
}

/// Whether another node that is none of the `machines` has the files of an image, or soon gets them.
async fn is_kept(node: &StatusReader, image: &KnownRelease, machines: &[String]) -> bool {
    let began = Instant::now();
    while !node.members.get().is_empty() && began.elapsed() < COPY_TIMEOUT {
        if node.holders.of_release(image).iter().any(|holder| stays(node, holder, machines)) {
            return true;
        }
        sleep(POLL).await;
    }
    false
}

/// Whether a member is none of the `machines` that are about to reboot.
fn stays(node: &StatusReader, member: &MemberInfo, machines: &[String]) -> bool {
    let settings = node.catalog.settings.get();
    let listed = settings
        .as_ref()
        .and_then(|settings| settings.configuration.name_of(member.mac.map(ClientKey::ethernet), None));
    !machines.contains(&member.name) && !machines.contains(&once::machine(listed, member.mac.map(Mac)))
}
