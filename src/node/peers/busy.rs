//! Finds out whether a job or a shutdown inhibitor keeps this machine from rebooting, and asks other machines the same.
//! The answer changes with each job, so it is not replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use fabric::swarm::{MemberInfo, NodeKey, SwarmHandle};
use futures::{StreamExt, stream};
use linux::inhibitors;
use linux::jobs::JobFinder;
use linux::kexec::has_systemd;
use linux::mac::Mac;
use model::text::Printable;
use tokio::time::{sleep, timeout};

use super::ask::get;
use crate::serve::route::BUSY;

/// How long the node asks. A plan must not wait for thousands of machines.
const DEADLINE: Duration = Duration::from_secs(3);
/// How long one machine may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Most machines that are asked at once.
const AT_ONCE: usize = 128;
/// Longest answer that is passed on, in characters.
const MAX_REASON: usize = 120;

/// Subdirectory of the state directory in which each entry stands for a running job.
pub(crate) const MARKERS: &str = "jobs";

/// Says why this machine is busy; `None` if it is not. `state` is the directory of its node.
pub(crate) async fn reason(state: &Path) -> Option<String> {
    let mut finder = JobFinder::new(Path::new("/proc"), &state.join(MARKERS));
    let reason = match tokio::task::spawn_blocking(move || finder.find()).await {
        Ok(Some(job)) => format!("job {job} is running"),
        Ok(None) if has_systemd() => inhibitors::blocking_shutdown().await?,
        Ok(None) => return None,
        Err(error) => format!("cannot look for jobs: {error}"),
    };
    Some(Printable::line(&reason).to_string())
}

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
            return Some((mac, reason(state).await.unwrap_or_default()));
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
