//! Asks machines whether they are busy now. That changes with each job, so it is not replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use fabric::swarm::{MemberInfo, NodeKey, SwarmHandle};
use futures::{StreamExt, stream};
use linux::mac::Mac;
use model::text::Printable;
use tokio::time::{sleep, timeout};

use super::ask::get;
use crate::own;
use crate::serve::route::BUSY;

/// How long the node asks. A plan must not wait for thousands of machines.
const DEADLINE: Duration = Duration::from_secs(3);
/// How long one machine may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Most machines that are asked at once.
const AT_ONCE: usize = 128;
/// Longest answer that is passed on, in characters.
const MAX_REASON: usize = 120;

/// Returns the answers of those `machines` that give one in time: why each is busy, or an empty text.
pub(crate) async fn reasons(
    swarm: &SwarmHandle,
    key: &NodeKey,
    state: &Path,
    machines: &BTreeSet<Mac>,
) -> BTreeMap<Mac, String> {
    let ask = async |member: MemberInfo| {
        let mac = Mac(member.mac?);
        if member.node == swarm.node() {
            return Some((mac, own::busy::reason(state).await.unwrap_or_default()));
        }
        let answer = timeout(TIMEOUT, get(swarm, key, &member, BUSY)).await.ok()?.ok()??;
        Some((mac, Printable::line(&answer).to_string().chars().take(MAX_REASON).collect()))
    };
    let mut asking = Vec::new();
    for member in swarm.members().iter() {
        if member.mac.is_some_and(|mac| machines.contains(&Mac(mac))) {
            asking.push(ask(member.clone()));
        }
    }
    let answers: Vec<_> =
        stream::iter(asking).buffer_unordered(AT_ONCE).take_until(sleep(DEADLINE)).collect().await;
    answers.into_iter().flatten().collect()
}
