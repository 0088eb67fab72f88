//! Limits the number of large downloads, and chooses the client that is next.
//!
//! A machine serves others only once it has booted. Sending to few machines fast turns them into servers sooner than
//! sending to all of them slowly. So each download needs a *slot*, of which there are eight, or more on a fast link.
//! A client that finds none free gets a 503 at once and tries another node, or waits here if it requests that
//! (`?wait=SECONDS`). UEFI HTTP boot has a separate set of slots
//! of the same size. It gives up soon and cannot try another node, so after a short wait it is served without a slot.
//!
//! Clients are served in the order of their first request, even if they tried other nodes in between, and for both
//! files of a boot. A plain FIFO queue, which forgets earlier requests, took twice as long to boot simulated machines
//! (`downloads/crowd.rs`: 82.5 s instead of 41.5 s), because machines lost their turn between kernel and first stage.
//!
//! Even a few downloads at once finish late on a slow link. So those of boot scripts (`?part=`) are [paced](pace): only
//! as many start and send as it takes to fill the link ([`window`]).
//!
//! One address may be a greedy machine, or many machines behind a router (NAT). It may use all slots while nobody else
//! needs them. A client at another address takes over one of them, and the displaced download continues without a slot.
//!
//! [`slots`] has the rules. This file is their driver: the lock, the clock, and the tasks that wait.

pub(super) mod pace;
pub mod slots;
mod window;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::pace::Pace;
use self::slots::{BETWEEN_PARTS, DownloadRequest, Entry, LEAST_SLOTS, Priority, Sent, Slots};
use super::head::Agent;
use crate::files::FileError;
use crate::slots::{Quota, QuotaGuard};

/// Answers of at least this many bytes are large downloads: kernels and images.
/// Loaders, scripts and the runs that peers fetch (about 1 MiB) are smaller.
pub const LARGE_DOWNLOAD: u64 = 4 * 1024 * 1024;
/// The timeout for the first byte that a client should use when it waits for a slot.
pub const NO_PROGRESS: Duration = Duration::from_secs(40);
/// Number of large downloads that one address may have at full priority: a machine loads one file after the other,
/// and may leave a dead connection behind.
const QUOTA: usize = 2;
/// Most large downloads of one address for each of the [`LEAST_SLOTS`], waiting ones included. Bounds those that
/// continue without a slot.
const MAX_PER_SLOT: usize = 2;
/// The slot and the quota of a large download. Released when dropped.
pub(super) type DownloadPermit = (DownloadSlot, QuotaGuard);

/// Admits large downloads up to a limit.
#[derive(Debug)]
pub(super) struct Downloads {
    firmware: Arc<Queue>,
    others: Arc<Queue>,
    quota: Arc<Quota>,
    retry_after: u32,
}

impl Downloads {
    /// Admits `max` downloads at once, all of them if `None`.
    /// Above it clients are told to retry after `retry_after` seconds. `sent` counts all bytes that leave on the link.
    pub(super) fn on_link(sent: &Arc<AtomicU64>, max: Option<usize>, retry_after: u32) -> Self {
        let max = max.map(|max| max.max(1));
        let queue = || {
            let state = Mutex::new(Slots::new(max.unwrap_or(usize::MAX)));
            Arc::new(Queue { max, sent: Arc::clone(sent), sent_paced: AtomicU64::new(0), state })
        };
        let quota = Quota::new(MAX_PER_SLOT * max.unwrap_or(0).min(LEAST_SLOTS));
        Self { firmware: queue(), others: queue(), quota, retry_after }
    }

    #[cfg(test)]
    pub(super) fn new(max: Option<usize>, retry_after: u32) -> Self {
        Self::on_link(&Arc::default(), max, retry_after)
    }

    /// Returns the counter to which the service must add all bytes that it sends.
    pub(super) fn sent(&self) -> &Arc<AtomicU64> {
        &self.others.sent
    }

    /// Waits for a slot for an answer of `length` bytes; `None` if it needs none.
    pub(super) async fn admit(
        &self,
        length: u64,
        ask: DownloadRequest,
    ) -> Result<Option<DownloadPermit>, FileError> {
        let queue = if ask.agent == Agent::Firmware { &self.firmware } else { &self.others };
        if queue.max.is_none() || length < LARGE_DOWNLOAD {
            return Ok(None);
        }
        let busy = FileError::Busy { retry_after: self.retry_after };
        let Some(guard) = self.quota.take(ask.client) else { return Err(busy) };
        match queue.enter(guard.before / QUOTA, ask).await {
            Some(slot) => Ok(Some((slot, guard))),
            None if ask.agent == Agent::Firmware => {
                Ok(Some((DownloadSlot { queue: Arc::clone(queue), priority: NO_SLOT }, guard)))
            }
            None => Err(busy),
        }
    }

    /// Returns the numbers of large downloads under way and of clients that wait.
    pub(super) fn load(&self) -> (usize, usize) {
        let firmware = self.firmware.state.lock().load();
        let others = self.others.state.lock().load();
        (firmware.0 + others.0, firmware.1 + others.1)
    }
}

/// One set of slots, with the clients that wait for them.
#[derive(Debug)]
struct Queue {
    max: Option<usize>,
    sent: Arc<AtomicU64>,
    sent_paced: AtomicU64,
    state: Mutex<Slots<oneshot::Sender<DownloadSlot>>>,
}

/// The priority of a download that has no slot: requests are numbered from 1.
const NO_SLOT: Priority = (0, 0, 0);

impl Queue {
    /// Updates the window, and gives free slots to the clients that wait.
    fn advance(self: &Arc<Self>) {
        let admitted = {
            let mut state = self.state.lock();
            let [all, paced] =
                [&*self.sent, &self.sent_paced].map(|sent| sent.load(Ordering::Relaxed).into());
            state.advance(now(), Sent { all, paced })
        };
        for (priority, sender) in admitted {
            // If the client has just left, the slot is dropped and passes on.
            let _ = sender.send(DownloadSlot { queue: Arc::clone(self), priority });
        }
    }

    /// Waits for a slot; `None` if the client is refused or its wait times out.
    /// `quotas` is the number of other downloads of the client's address, divided by `QUOTA`. Lower values come first.
    async fn enter(self: &Arc<Self>, quotas: usize, ask: DownloadRequest) -> Option<DownloadSlot> {
        self.advance();
        let (sender, mut slot) = oneshot::channel();
        let entry = self.state.lock().enter(now(), quotas, ask, sender);
        let priority = match entry {
            Entry::Admitted(priority) => return Some(DownloadSlot { queue: Arc::clone(self), priority }),
            Entry::Waits(priority) => priority,
            Entry::Refused => return None,
        };
        let _wait_guard = WaitGuard { queue: self, priority };
        let admitted = async {
            // Advance the queue from here too: the admitted clients may be stalled, or never request their first stage.
            loop {
                match tokio::time::timeout(BETWEEN_PARTS, &mut slot).await {
                    Ok(slot) => return slot.ok(),
                    Err(_) => self.advance(),
                }
            }
        };
        tokio::time::timeout(ask.max_wait, admitted).await.ok()?
    }
}

/// Returns the runtime's clock, which is virtual in the simulation.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// A download slot of a queue. When dropped it passes to the next client, unless it has been taken over.
#[derive(Debug)]
pub(super) struct DownloadSlot {
    queue: Arc<Queue>,
    priority: Priority,
}

impl DownloadSlot {
    /// Returns the pace of the download; `None` if it may always send.
    pub(super) fn pace(&self) -> Option<Pace> {
        let is_paced = self.queue.state.lock().is_paced(self.priority);
        is_paced.then(|| Pace::new(Arc::clone(&self.queue), self.priority))
    }

    /// Whether the download had to pause since the last call.
    pub(super) fn has_paused(&self) -> bool {
        self.queue.state.lock().take_has_paused(self.priority)
    }
}

impl Drop for DownloadSlot {
    fn drop(&mut self) {
        let had_slot = self.queue.state.lock().end(now(), self.priority);
        if had_slot {
            self.queue.advance();
        }
    }
}

/// Removes a client from the queue, however its wait ends.
struct WaitGuard<'a> {
    queue: &'a Queue,
    priority: Priority,
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let left = self.queue.state.lock().leave(self.priority);
        drop(left);
    }
}

#[cfg(test)]
mod crowd;

#[cfg(test)]
mod tests {
    use tokio::task::JoinHandle;

    use super::slots::{FIRMWARE_WAIT, LONGEST_WAIT, Part};
    use super::*;

    const BUSY: FileError = FileError::Busy { retry_after: 5 };

    fn ask(client: u8, max_wait: u64) -> DownloadRequest {
        DownloadRequest {
            client: [192, 0, 2, client].into(),
            agent: Agent::Ipxe,
            max_wait: Duration::from_secs(max_wait),
            part: None,
        }
    }

    fn firmware(client: u8) -> DownloadRequest {
        DownloadRequest { agent: Agent::Firmware, ..ask(client, 3) }
    }

    async fn admit(downloads: &Downloads, ask: DownloadRequest) -> Result<Option<DownloadPermit>, FileError> {
        downloads.admit(LARGE_DOWNLOAD, ask).await
    }

    fn waits(
        downloads: &Arc<Downloads>,
        ask: DownloadRequest,
    ) -> JoinHandle<Result<Option<DownloadPermit>, FileError>> {
        let downloads = Arc::clone(downloads);
        tokio::spawn(async move { admit(&downloads, ask).await })
    }

    async fn waiting(downloads: &Downloads, count: usize) {
        while downloads.load().1 != count {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn only_large_downloads_need_a_place() {
        let downloads = Downloads::new(Some(1), 5);
        let slot = admit(&downloads, ask(1, 0)).await.unwrap();
        assert!(slot.is_some());
        assert_eq!(admit(&downloads, ask(2, 0)).await.unwrap_err(), BUSY);
        assert!(downloads.admit(LARGE_DOWNLOAD - 1, ask(2, 0)).await.unwrap().is_none());
        drop(slot);
        assert!(downloads.admit(u64::MAX, ask(3, 0)).await.unwrap().is_some());
        assert!(Downloads::new(None, 5).admit(u64::MAX, ask(1, 0)).await.unwrap().is_none());
    }

    #[tokio::test]
    async fn clients_are_served_in_the_order_of_their_first_request() {
        let downloads = Arc::new(Downloads::new(Some(1), 5));
        let first = admit(&downloads, ask(1, 0)).await.unwrap();
        for client in [2, 3] {
            assert_eq!(admit(&downloads, ask(client, 0)).await.unwrap_err(), BUSY);
        }
        let fourth = waits(&downloads, ask(4, 20));
        waiting(&downloads, 1).await;
        let third = waits(&downloads, ask(3, 20));
        waiting(&downloads, 2).await;
        let second = waits(&downloads, ask(2, 20));
        waiting(&downloads, 3).await;
        // The first client gets its second file before all others.
        let again = waits(&downloads, ask(1, 20));
        waiting(&downloads, 4).await;
        drop(first);
        for next in [again, second, third, fourth] {
            let slot = next.await.unwrap().unwrap();
            assert_eq!(downloads.load().0, 1);
            drop(slot);
        }
        assert_eq!(downloads.load(), (0, 0));
    }

    #[tokio::test]
    async fn a_client_that_has_its_two_files_queues_up_again() {
        let downloads = Arc::new(Downloads::new(Some(1), 5));
        drop(admit(&downloads, ask(1, 0)).await.unwrap());
        let second_file = admit(&downloads, ask(1, 0)).await.unwrap();
        let other = waits(&downloads, ask(2, 20));
        waiting(&downloads, 1).await;
        let greedy = waits(&downloads, ask(1, 20));
        waiting(&downloads, 2).await;
        drop(second_file);
        assert!(other.await.unwrap().is_ok() && greedy.await.unwrap().is_ok());
    }

    #[tokio::test]
    async fn machines_behind_one_address_use_the_places_that_nobody_else_wants() {
        let downloads = Downloads::new(Some(6), 5);
        let mut held = Vec::new();
        for _ in 0..6 {
            held.push(admit(&downloads, ask(1, 0)).await.unwrap());
        }
        assert_eq!(admit(&downloads, ask(1, 0)).await.unwrap_err(), BUSY);
        for client in 2..6 {
            held.push(admit(&downloads, ask(client, 0)).await.unwrap());
        }
        assert_eq!(downloads.load().0, 6);
        assert_eq!(admit(&downloads, ask(6, 0)).await.unwrap_err(), BUSY, "each address has its quota now");
        let others = held.split_off(6);
        drop(held);
        assert_eq!(downloads.load().0, 4, "the slots that were taken over are still in use");
        drop(others);
        assert_eq!(downloads.load().0, 0);
    }

    #[tokio::test]
    async fn one_address_does_not_keep_others_waiting() {
        let downloads = Arc::new(Downloads::new(Some(2), 5));
        let held = [admit(&downloads, ask(8, 0)).await, admit(&downloads, ask(9, 0)).await];
        let mut greedy = Vec::new();
        for count in 1..=4 {
            greedy.push(waits(&downloads, ask(1, 20)));
            waiting(&downloads, count).await;
        }
        assert_eq!(admit(&downloads, ask(1, 20)).await.unwrap_err(), BUSY, "its requests are bounded");
        let other = waits(&downloads, ask(2, 20));
        waiting(&downloads, 5).await;
        let later = greedy.split_off(2);
        drop(held);
        for next in greedy.into_iter().chain([other]).chain(later) {
            drop(next.await.unwrap().unwrap());
        }
    }

    #[tokio::test]
    async fn a_client_waits_until_its_timeout_and_later_ones_do_not_overtake_it() {
        let downloads = Arc::new(Downloads::new(Some(1), 5));
        let first = admit(&downloads, ask(1, 0)).await.unwrap();
        let long_wait = waits(&downloads, ask(3, 20));
        waiting(&downloads, 1).await;
        let short_wait = DownloadRequest { max_wait: Duration::from_millis(10), ..ask(2, 0) };
        assert_eq!(admit(&downloads, short_wait).await.unwrap_err(), BUSY);
        assert_eq!(downloads.load(), (1, 1));
        long_wait.abort();
        let _ = long_wait.await;
        assert_eq!(downloads.load(), (1, 0), "a client that left waits no longer");
        drop(first);
        assert_eq!(downloads.load(), (0, 0));
    }

    #[tokio::test]
    async fn firmware_has_places_of_its_own_and_is_not_turned_away() {
        let downloads = Downloads::new(Some(1), 5);
        let _other = admit(&downloads, ask(1, 0)).await.unwrap();
        let _firmware = admit(&downloads, firmware(2)).await.unwrap();
        assert_eq!(downloads.load(), (2, 0));
        let short_wait = DownloadRequest { max_wait: Duration::ZERO, ..firmware(3) };
        let without_slots = [admit(&downloads, short_wait).await, admit(&downloads, short_wait).await];
        assert!(without_slots.iter().all(Result::is_ok));
        assert_eq!(admit(&downloads, short_wait).await.unwrap_err(), BUSY, "one address is still bounded");
        drop(without_slots);
        assert_eq!(downloads.load(), (2, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_holds_back_kernels_of_boot_scripts_and_nothing_else() {
        let downloads = Downloads::new(Some(8), 5);
        let of = |client, query| DownloadRequest::new([192, 0, 2, client].into(), Agent::Ipxe, query);
        let _kernel = admit(&downloads, of(1, "part=1&wait=0")).await.unwrap();
        assert_eq!(admit(&downloads, of(2, "part=1&wait=0")).await.unwrap_err(), BUSY);
        let others = [admit(&downloads, of(3, "part=2")).await, admit(&downloads, of(4, "wait=0")).await];
        assert_eq!(others.map(|permit| permit.unwrap().unwrap().0.pace().is_some()), [true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_machine_keeps_its_place_between_its_files_but_not_for_long() {
        let downloads = Downloads::new(Some(1), 5);
        let kernel = |client, wait| DownloadRequest { part: Some(Part::Kernel), ..ask(client, wait) };
        drop(admit(&downloads, kernel(1, 0)).await.unwrap());
        assert_eq!(admit(&downloads, kernel(2, 0)).await.unwrap_err(), BUSY);
        assert!(admit(&downloads, kernel(2, 1)).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_other_nodes_keep_busy_takes_only_machines_that_have_tried_the_others() {
        let downloads = Downloads::new(Some(8), 5);
        let kernel = |client, wait| DownloadRequest { part: Some(Part::Kernel), ..ask(client, wait) };
        let send_to_nodes = async |bytes| {
            downloads.sent().fetch_add(bytes, Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(500)).await;
        };
        drop(admit(&downloads, kernel(1, 0)).await.unwrap());
        send_to_nodes(3_000_000).await;
        assert_eq!(admit(&downloads, kernel(2, 0)).await.unwrap_err(), BUSY);
        let began = now();
        drop(admit(&downloads, kernel(2, 2)).await.unwrap());
        assert_eq!(now(), began, "a client that would wait is served at once");
        send_to_nodes(1_000_000).await;
        assert!(admit(&downloads, kernel(3, 0)).await.is_ok());
    }

    #[test]
    fn the_wait_in_the_query_is_limited() {
        let of = |agent, query| DownloadRequest::new([192, 0, 2, 1].into(), agent, query).max_wait.as_secs();
        assert_eq!(of(Agent::Ipxe, ""), 0);
        assert_eq!(of(Agent::Ipxe, "x=1&wait=7"), 7);
        assert_eq!(of(Agent::Other, "wait=99999999999"), LONGEST_WAIT.as_secs());
        assert_eq!(of(Agent::Other, "wait=-1"), 0);
        assert_eq!(of(Agent::Firmware, ""), FIRMWARE_WAIT.as_secs());
        assert!(NO_PROGRESS > LONGEST_WAIT);
    }
}
