//! Blocking requests over plain HTTP between members and machines that are not members yet.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use fabric::swarm::NodeKey;
use fabric::trust::TrustRoot;
use linux::mac::Mac;
use model::identity::claim::{Answer, Claimant, MachineId};
use model::identity::{IDENTITY_ROUTE, Identity, ROUTE};
use serde::de::DeserializeOwned;

use crate::http::Get;

/// Timeout of a whole request.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Longest response (bytes): a sealed key has about 2 kB.
const MAX_RESPONSE: u64 = 16 << 10;

/// Requests the node key that members hand out to this listed machine. Returns the first valid answer of `peers`.
pub fn claim(
    peers: &[SocketAddr],
    trust_root: TrustRoot,
    mac: Mac,
    uuid: Option<MachineId>,
) -> Option<Answer<NodeKey>> {
    peers.iter().find_map(|peer| {
        let claimant = Claimant::new(trust_root, mac, uuid).ok()?;
        let answer = get(*peer, &claimant.route()).ok()?;
        claimant.open(answer).ok()
    })
}

/// Asks a machine that waits for admission to describe its key; `None` if it does not answer.
pub fn identity_of(machine: SocketAddr) -> Option<Identity> {
    get(machine, &format!("{ROUTE}{IDENTITY_ROUTE}")).ok().map(Identity::sanitized)
}

fn get<T: DeserializeOwned>(address: SocketAddr, route: &str) -> anyhow::Result<T> {
    let body = Get::new(address, &format!("/{route}"), MAX_RESPONSE).send_blocking(address, TIMEOUT)?;
    Ok(serde_json::from_str(&body.context("the node has no such route")?)?)
}
