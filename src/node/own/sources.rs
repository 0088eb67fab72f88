//! Notes how much of this machine's root has arrived, and from which nodes. The machine's state carries that to all nodes.
//!
//! [`RootSources`] reads the [reports](RootReport) of the download, `members` and `phase`. It alone writes `fetched`.
//! Every change of that state reaches every node, so a download causes at most three progress updates, and a fast one none.

use std::cmp::Reverse;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fabric::exchange::ExchangeHandle;
use model::event;
use tokio::sync::broadcast::Receiver;

use crate::content::fetch::RootReport;
use crate::subjects::{Fetched, Member, Phase, Reader, Writer};
use crate::supervisor::{OnFailure, Stops, Task};

/// Percent from one report to the next.
const STEP: u8 = 25;
/// Shortest time before a report.
const PACE: Duration = Duration::from_secs(5);

pub(crate) struct RootSources {
    pub(crate) reports: Receiver<RootReport>,
    pub(crate) exchange: ExchangeHandle,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) phase: Reader<Phase>,
    pub(crate) fetched: Writer<Fetched>,
}

impl Task for RootSources {
    const NAME: &'static str = "root-sources";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut reported = None;
        while let Some(report) = event::next(&mut self.reports).await {
            match report {
                RootReport::Progress { bytes, total } if bytes < total => {
                    let is_due = reported.get_or_insert_with(Instant::now).elapsed() >= PACE;
                    if is_due && percent(bytes, total) >= self.fetched.get().percent.saturating_add(STEP) {
                        reported = Some(Instant::now());
                        let sent = self.sent().await;
                        self.fetched.set(shares(bytes, total, sent));
                    }
                }
                RootReport::Progress { .. } => {}
                RootReport::Complete { total, reused, sent } => {
                    let fetched = shares(total.saturating_sub(reused), total, sent);
                    // In the first stage, notify nobody: the next state follows within seconds, and includes this.
                    self.fetched.modify(|known| {
                        *known = Fetched { percent: 100, ..fetched };
                        self.phase.get() != Phase::FirstStage
                    });
                }
            }
        }
        // Nothing can download a root any more.
        Ok(())
    }
}

impl RootSources {
    /// Returns the bytes that each neighbour has sent. A few of them belong to the boot blobs.
    async fn sent(&self) -> Vec<(Option<Ipv4Addr>, u64)> {
        let peers = self.exchange.report().await.map_or_default(|report| report.peers);
        let members = self.members.get();
        let address = |node| Some(members.iter().find(|member| member.info.node == node)?.info.address);
        peers.into_iter().map(|(node, bytes)| (address(node), bytes)).collect()
    }
}

/// Returns `part` in percent of `whole`, rounded.
pub(super) fn percent(part: u64, whole: u64) -> u8 {
    let percent = (u128::from(part) * 100 + u128::from(whole / 2)).checked_div(whole.into());
    percent.and_then(|percent| percent.min(100).try_into().ok()).unwrap_or(0)
}

/// Divides the `bytes` that have arrived of a root of `total` bytes among the senders, as much as each has `sent`.
fn shares(bytes: u64, total: u64, mut sent: Vec<(Option<Ipv4Addr>, u64)>) -> Fetched {
    let all: u64 = sent.iter().map(|(_, bytes)| bytes).sum();
    sent.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let share = |part: u64| {
        let scaled = (u128::from(part) * u128::from(bytes)).checked_div(all.into()).unwrap_or(0);
        percent(scaled.try_into().unwrap_or(total), total)
    };
    let sources = sent.into_iter().filter_map(|(address, part)| Some((address?, share(part))));
    let sources = sources.filter(|(_, percent)| *percent > 0).take(Fetched::MAX_SOURCES).collect();
    Fetched { percent: percent(bytes, total), sources }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_senders_get_their_parts_of_the_whole_root() {
        let node = |last: u8| Ipv4Addr::new(10, 77, 0, last);
        let sent = vec![(Some(node(1)), 100), (None, 100), (Some(node(2)), 600), (Some(node(3)), 0)];
        assert_eq!(
            shares(400, 1000, sent),
            Fetched { percent: 40, sources: vec![(node(2), 30), (node(1), 5)] }
        );
        let many = (1..=20).map(|last| (Some(node(last)), 50)).collect();
        assert_eq!(shares(1000, 1000, many).sources.len(), Fetched::MAX_SOURCES);
        assert_eq!(shares(0, 0, vec![(Some(node(1)), 0)]), Fetched::default());
    }
}
