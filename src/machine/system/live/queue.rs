//! Decides which action runs when, and retries those that fail. Does no I/O.
//!
//! Actions run at the same time, except where one needs the result of another. An action that only benefits from another
//! waits for it no longer than [`GRACE`], so that a server that is offline delays nothing else.

use std::time::{Duration, Instant};

use super::Action;
use crate::system::plan::is_below;

/// How long an action waits for others that should come first but are not required.
const GRACE: Duration = Duration::from_secs(5);
/// Shortest and longest pause before a retry.
const PAUSES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

/// Returns the pause after something has failed this many times in a row.
pub fn retry_pause(failures: u32) -> Duration {
    PAUSES.0.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(PAUSES.1)
}

/// Identifies an action in the queue.
pub(super) type Id = u64;

#[derive(Debug)]
struct Entry {
    id: Id,
    action: Action,
    added: Instant,
    /// When the action may start; `None` while it runs.
    due: Option<Instant>,
    failures: u32,
    /// Why the action failed the last time.
    error: Option<String>,
    /// Whether the action waits for [`Queue::retry_all`].
    is_parked: bool,
    /// Whether an attempt has ended, even one before [`Queue::retry_all`].
    was_tried: bool,
}

/// The actions that have not succeeded yet.
#[derive(Debug, Default)]
pub(super) struct Queue {
    entries: Vec<Entry>,
    next_id: Id,
}

/// How an action depends on another.
enum Need {
    Nothing,
    /// The action waits for the other's first attempt, at most for [`GRACE`].
    Briefly,
    /// The action waits for the other's first attempt.
    Attempt,
    Success,
}

fn need(action: &Action, other: &Action) -> Need {
    use Action::{
        LoadModule, Mount, Parameter, Patterns, Reload, Remount, Stop, StopIfDisabled, Swap, Unmount,
    };
    match (action, other) {
        // Some kernel parameters and filesystems exist only with their module.
        (Parameter(..) | Patterns | Mount(_), LoadModule(_)) => Need::Briefly,
        // `daemon-reload` makes systemd forget a unit whose file is gone.
        (Reload, Stop(_)) => Need::Briefly,
        (Mount(_) | Swap(_) | StopIfDisabled(_), Reload) => Need::Attempt,
        // The service may use the filesystem.
        (Unmount(_), Stop(_) | StopIfDisabled(_)) => Need::Attempt,
        (Unmount(point), Unmount(inner)) if is_below(inner, point) => Need::Attempt,
        (Mount(point), Unmount(outer) | Mount(outer)) if is_below(point, outer) => Need::Success,
        (Action::Trust, Action::TrustAtBoot) => Need::Attempt,
        (action, Action::Scratch | Action::Trust | Action::Locale(_)) if action.started_unit().is_some() => {
            Need::Attempt
        }
        (action, Reload) if action.started_unit().is_some() => Need::Success,
        (
            action,
            LoadModule(_) | Parameter(..) | Patterns | Stop(_) | Unmount(_) | Mount(_) | Remount(..),
        ) if action.started_unit().is_some() => Need::Briefly,
        _ => Need::Nothing,
    }
}

impl Queue {
    /// Adds an action, and drops those that it replaces.
    pub(super) fn add(&mut self, action: Action, now: Instant) {
        self.entries.retain(|entry| !action.replaces(&entry.action));
        self.next_id += 1;
        self.entries.push(Entry {
            id: self.next_id,
            action,
            added: now,
            due: Some(now),
            failures: 0,
            error: None,
            is_parked: false,
            was_tried: false,
        });
    }

    /// Drops the actions for which `keep` returns false. Its second argument says whether the action has failed.
    pub(super) fn retain(&mut self, keep: impl Fn(&Action, bool) -> bool) {
        self.entries.retain(|entry| keep(&entry.action, entry.error.is_some()));
    }

    /// Forgets all failures, and retries those actions at once.
    pub(super) fn retry_all(&mut self, now: Instant) {
        for entry in &mut self.entries {
            entry.error = None;
            entry.failures = 0;
            entry.due = entry.due.and(Some(now));
            entry.is_parked = false;
        }
    }

    /// Stops retrying the failed actions for which `is_meant` returns true, until [`Queue::retry_all`].
    pub(super) fn park(&mut self, is_meant: impl Fn(&Action) -> bool) {
        for entry in &mut self.entries {
            entry.is_parked |= entry.error.is_some() && is_meant(&entry.action);
        }
    }

    /// Returns the actions to start now.
    pub(super) fn start(&mut self, now: Instant) -> Vec<(Id, Action)> {
        let is_due = |entry: &&Entry| self.due(entry).is_some_and(|due| due <= now);
        let due: Vec<_> =
            self.entries.iter().filter(is_due).map(|entry| (entry.id, entry.action.clone())).collect();
        for entry in self.entries.iter_mut().filter(|entry| due.iter().any(|(id, _)| *id == entry.id)) {
            entry.due = None;
        }
        due
    }

    /// Returns when an entry may start; `None` if it runs, or has to wait for another to end.
    fn due(&self, entry: &Entry) -> Option<Instant> {
        let mut others = self.entries.iter().filter(|other| other.id != entry.id);
        others.try_fold(entry.due.filter(|_| !entry.is_parked)?, |due, other| {
            match (need(&entry.action, &other.action), &other.error) {
                (Need::Success, _) | (Need::Attempt, None) => None,
                (Need::Briefly, None) => Some(due.max(other.added + GRACE)),
                _ => Some(due),
            }
        })
    }

    /// Returns when to call [`Queue::start`] again, if no action ends before.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.entries.iter().filter_map(|entry| self.due(entry)).min()
    }

    /// Records the result of an action. Returns the action if it has succeeded.
    pub(super) fn end(&mut self, id: Id, result: Result<(), String>, now: Instant) -> Option<Action> {
        let index = self.entries.iter().position(|entry| entry.id == id)?;
        let Err(error) = result else { return Some(self.entries.remove(index).action) };
        let entry = self.entries.get_mut(index)?;
        entry.failures += 1;
        entry.was_tried = true;
        entry.error = Some(error);
        entry.due = Some(now + retry_pause(entry.failures));
        None
    }

    pub(super) fn contains(&self, id: Id) -> bool {
        self.entries.iter().any(|entry| entry.id == id)
    }

    /// Returns the mount points whose first attempt has not ended, except below one that has failed.
    pub(super) fn first_mounts(&self) -> impl Iterator<Item = &str> {
        let is_blocked = |entry: &Entry| {
            let blocks = |other: &Entry| matches!(need(&entry.action, &other.action), Need::Success);
            self.entries.iter().any(|other| other.was_tried && blocks(other))
        };
        self.entries.iter().filter_map(move |entry| match &entry.action {
            Action::Mount(point) if !entry.was_tried && !is_blocked(entry) => Some(point.as_str()),
            _ => None,
        })
    }

    /// Whether an action is tried again if it fails.
    pub(super) fn retries(&self, action: &Action) -> bool {
        self.entries.iter().any(|entry| entry.action == *action && !entry.is_parked)
    }

    /// Returns each action, with its last error if it has failed.
    pub(super) fn actions(&self) -> impl Iterator<Item = (&Action, Option<&str>)> {
        self.entries.iter().map(|entry| (&entry.action, entry.error.as_deref()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(actions: &[Action], now: Instant) -> Queue {
        let mut queue = Queue::default();
        actions.iter().for_each(|action| queue.add(action.clone(), now));
        queue
    }

    fn started(queue: &mut Queue, now: Instant) -> Vec<Id> {
        queue.start(now).into_iter().map(|(id, _)| id).collect()
    }

    #[test]
    fn a_parked_action_waits_for_the_next_configuration() {
        let now = Instant::now();
        let mut queue = queue(&[Action::Mount("/a".into())], now);
        assert_eq!(started(&mut queue, now), [1]);
        queue.end(1, Err("no disk".into()), now);
        queue.park(|_| true);
        assert_eq!(queue.deadline(), None);
        queue.retry_all(now);
        assert_eq!(started(&mut queue, now), [1]);
    }

    #[test]
    fn a_mount_that_hangs_delays_services_briefly_and_later_changes_not_at_all() {
        let now = Instant::now();
        let mount = |point: &str| Action::Mount(point.into());
        let start = Action::Start("a.service".into());
        let mut queue =
            queue(&[Action::Reload, mount("/dead"), mount("/dead/in"), mount("/other"), start], now);
        assert_eq!(started(&mut queue, now), [1]);
        queue.end(1, Ok(()), now);
        assert_eq!(started(&mut queue, now), [2, 4]);
        assert_eq!(queue.deadline(), Some(now + GRACE));
        assert_eq!(started(&mut queue, now + GRACE), [5]);
        queue.add(Action::TryRestart("b.service".into()), now + GRACE);
        assert_eq!(started(&mut queue, now + GRACE), [6]);
        assert_eq!(queue.deadline(), None);
    }

    #[test]
    fn only_the_first_attempt_of_a_mount_counts_as_mounting() {
        let now = Instant::now();
        let mut queue = queue(&["/a", "/a/in"].map(|point| Action::Mount(point.into())), now);
        assert_eq!(started(&mut queue, now), [1]);
        assert!(queue.first_mounts().eq(["/a", "/a/in"]));
        queue.end(1, Err("no server".into()), now);
        queue.retry_all(now);
        assert_eq!(queue.first_mounts().count(), 0);
        queue.end(1, Ok(()), now);
        assert!(queue.first_mounts().eq(["/a/in"]));
    }

    #[test]
    fn a_failed_action_is_retried_until_it_succeeds() {
        let mut now = Instant::now();
        let mut queue = queue(&[Action::Unmount("/a".into()), Action::Mount("/a".into())], now);
        for seconds in [2, 4, 8, 16, 32, 60, 60] {
            assert_eq!(started(&mut queue, now), [1]);
            assert_eq!(queue.end(1, Err("busy".into()), now), None);
            now += Duration::from_secs(seconds);
            assert_eq!(queue.deadline(), Some(now));
        }
        assert_eq!(queue.actions().map(|(_, error)| error).collect::<Vec<_>>(), [Some("busy"), None]);
        now -= Duration::from_secs(59);
        queue.retry_all(now);
        assert!(queue.actions().all(|(_, error)| error.is_none()));
        assert_eq!(started(&mut queue, now), [1]);
        assert_eq!(queue.end(1, Ok(()), now), Some(Action::Unmount("/a".into())));
        assert_eq!(started(&mut queue, now), [2]);
    }

    #[test]
    fn the_latest_wish_for_a_unit_counts_but_no_restart_is_lost() {
        let unit = || "a.service".to_owned();
        let left = |actions: &[Action]| -> Vec<Action> {
            queue(actions, Instant::now()).actions().map(|(action, _)| action.clone()).collect()
        };
        assert_eq!(left(&[Action::Restart(unit()), Action::Stop(unit())]), [Action::Stop(unit())]);
        assert_eq!(left(&[Action::Stop(unit()), Action::Start(unit())]), [Action::Start(unit())]);
        assert_eq!(left(&[Action::TryRestart(unit()), Action::Start(unit())]).len(), 2);
    }
}
