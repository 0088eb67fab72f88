//! The wait loop of all commands: follows the node's change feed, and tests a condition after each change.

use std::time::{Duration, Instant};

use fleet::feed::Changes;
use node::control::fleet::Query;

use super::args::NodeArgs;

/// Longest time between two polls, in seconds. Timeouts, and some facts of the node, are not in the feed.
const TICK: u64 = 1;
/// How long the node may be unreachable. It restarts in an upgrade, and after a change of IPv4 or IPv6.
const RESTART: Duration = Duration::from_secs(5);
/// Pause before a node that does not answer is asked again.
const RETRY: Duration = Duration::from_millis(250);
/// How long a node needs to find its peers again.
const REJOIN: Duration = Duration::from_secs(10);

/// The state of the fabric that a waiting command polls.
pub(in crate::cli) struct Watch {
    /// All machines, and the overview.
    pub(super) fleet: Changes,
    began: Instant,
    /// When this computer's node was first and last seen to be cut off or unreachable; `None` once it has recovered.
    outage: Option<(Instant, Instant)>,
}

impl Watch {
    /// Returns how long the command has waited.
    pub(super) fn waited(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns for how long this computer's node has been unable to tell which machines are offline.
    pub(super) fn outage(&self) -> Option<Duration> {
        self.outage.map(|(first, _)| first.elapsed())
    }

    /// Whether this computer's node is cut off right now.
    pub(super) fn is_cut_off(&self) -> bool {
        self.fleet.overview.as_ref().is_some_and(|overview| overview.cut_off)
    }

    fn note_outage(&mut self, is_out: bool) {
        let now = Instant::now();
        if is_out {
            self.outage = Some((self.outage.map_or(now, |(first, _)| first), now));
        }
        self.outage.take_if(|(_, last)| last.elapsed() >= REJOIN);
    }
}

/// Calls `poll` after each change and each second, until it returns a result or fails.
///
/// # Errors
/// The error of `poll`, or that of a node that stays unreachable.
pub(super) fn until<T>(
    node: &NodeArgs,
    mut poll: impl FnMut(&Watch) -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    let mut watch = Watch { fleet: next(node, None)?, began, outage: None };
    let mut was_cut_off = false;
    let mut has_restarted = false;
    loop {
        watch.note_outage(watch.is_cut_off() || has_restarted);
        if let Some(result) = poll(&watch)? {
            return Ok(result);
        }
        if watch.is_cut_off() && !was_cut_off {
            eprintln!("This computer's node reaches no other node: check its link. The command waits.");
        }
        was_cut_off = watch.is_cut_off();
        let changes = next(node, Some(&watch.fleet))?;
        has_restarted = !changes.cursor.follows(watch.fleet.cursor);
        watch.fleet.apply(changes);
    }
}

/// Returns the changes after the `known` ones, or the whole state without `known`. Retries while the node restarts.
pub(super) fn next(node: &NodeArgs, known: Option<&Changes>) -> anyhow::Result<Changes> {
    let query = Query::Changes { since: known.map(|known| known.cursor), wait: TICK };
    let mut failed_at = None;
    loop {
        match node.ask_fleet(query.clone()) {
            Err(_) if failed_at.get_or_insert_with(Instant::now).elapsed() < RESTART => {
                std::thread::sleep(RETRY);
            }
            answer => return answer,
        }
    }
}
