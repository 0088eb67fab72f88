//! Limits the node's upload rate while jobs of a workload manager run on this machine.
//!
//! Owns no task. It looks for jobs only when the node is about to upload, and on the blocking pool.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use linux::jobs::JobFinder;
use model::limits::Rate;
use parking_lot::Mutex;
use pxe::http::UploadLimit;
use tokio::sync::Notify;

use crate::peers::busy::MARKERS;

/// Time from one search for jobs to the next, while the node uploads.
const SEARCH_EVERY: Duration = Duration::from_secs(1);
/// How long the result of a search counts. Without a result, the node assumes a job until the search has ended.
const TRUSTED: Duration = Duration::from_secs(3);

/// The upload limit that depends on jobs.
pub(crate) struct JobLimit {
    /// Bytes per second while jobs run; 0 for no limit.
    rate: AtomicU64,
    /// The directory in which each entry stands for a running job.
    markers: PathBuf,
    search: Mutex<Search>,
    searched: Notify,
}

struct Search {
    /// `None` while a search runs.
    finder: Option<JobFinder>,
    /// When the last search ended, and whether it found a job.
    result: Option<(Instant, bool)>,
}

impl JobLimit {
    /// Returns a limit that is off, for the node with the directory `state`.
    pub(crate) fn new(state: &Path) -> Arc<Self> {
        Self::with_processes(state, Path::new("/proc"))
    }

    fn with_processes(state: &Path, processes: &Path) -> Arc<Self> {
        let markers = state.join(MARKERS);
        let search = Search { finder: Some(JobFinder::new(processes, &markers)), result: None };
        Arc::new(Self {
            rate: AtomicU64::new(0),
            markers,
            search: Mutex::new(search),
            searched: Notify::new(),
        })
    }

    /// Returns the limit for the node's services: the lower of this one and `always`.
    pub(crate) fn combined(self: &Arc<Self>, always: Option<Rate>) -> Arc<UploadLimit> {
        let jobs = Arc::clone(self);
        let always = always.map(Rate::bytes_per_second);
        Arc::new(UploadLimit::varying(move || always.into_iter().chain(jobs.current()).min()))
    }

    /// Sets the rate while jobs run.
    pub(super) fn set(&self, rate: Option<Rate>) {
        self.rate.store(rate.map_or(0, Rate::bytes_per_second), Ordering::Relaxed);
        // Create the directory even without a limit, so that a job's prolog can always put its marker there.
        if let Err(error) = std::fs::create_dir_all(&self.markers) {
            tracing::warn!(%error, "cannot make {}", self.markers.display());
        }
    }

    /// Whether a job limits the uploads now. Waits for the search, if one is due.
    pub(crate) async fn applies(self: &Arc<Self>) -> bool {
        let searched = self.searched.notified();
        if self.current().is_some() && self.search.lock().finder.is_none() {
            // A search that hangs counts as a job.
            let _ = tokio::time::timeout(SEARCH_EVERY, searched).await;
        }
        self.current().is_some()
    }

    /// Returns the bytes per second that apply now. Never blocks.
    fn current(self: &Arc<Self>) -> Option<u64> {
        let rate = self.rate.load(Ordering::Relaxed);
        if rate == 0 {
            return None;
        }
        let mut search = self.search.lock();
        let (age, has_jobs) = search.result.map_or((TRUSTED, true), |(at, found)| (at.elapsed(), found));
        if age >= SEARCH_EVERY
            && let Some(mut finder) = search.finder.take()
        {
            let limit = Arc::clone(self);
            tokio::task::spawn_blocking(move || {
                let found = finder.any();
                *limit.search.lock() = Search { finder: Some(finder), result: Some((Instant::now(), found)) };
                limit.searched.notify_waiters();
            });
        }
        (has_jobs || age >= TRUSTED).then_some(rate)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// Waits until the limit grants steps of `bytes`, which reveal its rate.
    async fn grants(limit: &UploadLimit, bytes: usize) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while limit.turn(Ipv4Addr::LOCALHOST.into(), 1 << 20).await != bytes {
            assert!(Instant::now() < deadline, "no step of {bytes} bytes");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn the_lower_limit_applies_while_a_job_runs() {
        let state = tempfile::tempdir().unwrap();
        let jobs = JobLimit::with_processes(state.path(), &state.path().join("proc"));
        let rate = |text: &str| Some(text.parse().unwrap());
        let [alone, above, below] = [None, rate("2MB"), rate("500kB")].map(|always| jobs.combined(always));
        grants(&alone, 1 << 20).await;
        assert!(jobs.search.lock().finder.is_some() && jobs.search.lock().result.is_none(), "it searched");

        jobs.set(rate("1MB"));
        assert_eq!(jobs.current(), Some(1_000_000), "a job may run");
        grants(&alone, 1 << 20).await;
        grants(&above, 40_000).await;
        std::fs::write(state.path().join("jobs/17"), "").unwrap();
        grants(&alone, 20_000).await;
        grants(&above, 20_000).await;
        grants(&below, 10_000).await;
        assert!(jobs.applies().await);
        jobs.set(None);
        assert!(!jobs.applies().await);
        grants(&alone, 1 << 20).await;
    }
}
