//! Collects what the agent has reported, for the phases that wait for it.
//!
//! Does no input or output. The *role* of a download says which blob of the release it fetches, such as `root`.

use std::collections::HashMap;
use std::time::Duration;

use fabric::id::BlobId;
use fabric::trust::RootMode;
use model::event::Event;
use model::units::counted;

use crate::progress::{ProgressMeter, mebibytes};

/// Most downloads that are tracked; a release has four or five blobs.
const MAX_ROLES: usize = 16;

/// The role of the root's blob.
pub(crate) const ROOT: &str = "root";

/// The name under which the agent reports unpacking: as the role in progress events, and as the phase in failures.
pub(crate) const UNPACK: &str = "unpack";

/// The blob of a root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Blob {
    /// The blob's hash: 64 hexadecimal digits.
    pub(crate) id: String,
    /// The blob's size in bytes.
    pub(crate) bytes: u64,
    /// Number of peers it came from.
    pub(crate) sources: usize,
}

/// A failure of the agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The phase that failed.
    pub(crate) phase: String,
    /// What went wrong.
    pub(crate) error: String,
    /// What an administrator can do.
    pub(crate) remedy: String,
}

/// The agent waits to be admitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Waiting {
    /// Why the fabric refuses the agent.
    pub(crate) reason: String,
    /// What an administrator can do.
    pub(crate) remedy: String,
    /// When the agent last reported that it waits.
    pub(crate) at: Duration,
}

/// The memory for the root, in MiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Memory {
    /// What the root needs.
    pub(crate) needed_mib: u64,
    /// What is available.
    pub(crate) available_mib: u64,
}

/// The size of a root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RootListing {
    /// Bytes of the root's files, in whole pages.
    pub(crate) bytes: u64,
    /// Number of files, directories and other entries.
    pub(crate) files: u64,
}

/// How the root was configured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Configured {
    /// Number of files that changed.
    pub(crate) changed: usize,
    /// What could not be done, with the remedy.
    pub(crate) problems: Vec<String>,
}

/// The image and kernel command line that a machine must run, after it has started the signed image for Secure Boot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Checked {
    pub(crate) image: String,
    pub(crate) line: String,
    /// Whether the signed image is that of the machine's release.
    pub(crate) runs: bool,
    /// Whether the agent has loaded another kernel.
    pub(crate) kexec: bool,
}

/// A download.
#[derive(Debug, Default)]
struct Download {
    progress: ProgressMeter,
    /// The highest byte count so far.
    most: u64,
    /// Peers that are sending.
    peers: usize,
}

/// The state of the agent, from its events.
#[derive(Debug, Default)]
pub(crate) struct AgentView {
    /// Name, version and generation of the verified release.
    pub(crate) release: Option<String>,
    /// What this machine must run, if it has started the signed image for Secure Boot.
    pub(crate) checked: Option<Checked>,
    /// The object id of the release.
    pub(crate) release_id: Option<String>,
    /// The root mode of the release.
    pub(crate) root_mode: Option<RootMode>,
    /// The result of the memory check.
    pub(crate) memory: Option<Memory>,
    /// Size of the boot blobs, once all are here.
    pub(crate) boot_blobs: Option<u64>,
    /// The number of other nodes that serve the boot blobs. Set if they are enough for the agent to fetch the root first.
    pub(crate) other_servers: Option<usize>,
    /// Bytes of the boot blobs that will still take memory after the root.
    pub(crate) deferred_bytes: u64,
    /// The root's blob, once it is complete.
    pub(crate) root: Option<Blob>,
    /// The root's blob and the number of bytes that have arrived, once the incomplete root may be mounted.
    pub(crate) readable: Option<(Blob, u64)>,
    /// The size of the arriving root, once it is known.
    pub(crate) listed: Option<RootListing>,
    /// Whether the agent has unpacked the root.
    pub(crate) filled: bool,
    /// Why the agent cannot list, unpack or delete the root.
    pub(crate) unpack_error: Option<String>,
    /// Whether the agent has deleted the root's blob.
    pub(crate) root_dropped: bool,
    /// Whether the agent keeps only a share of the root's blob.
    pub(crate) root_shared: bool,
    /// The result of configuring the root.
    pub(crate) configured: Option<Configured>,
    /// Whether the agent has entered the new root.
    pub(crate) entered: bool,
    /// Counts the agent's progress: if it does not grow, the agent is stuck.
    pub(crate) steps: u64,
    /// Set while the agent cannot continue without being admitted.
    pub(crate) waiting: Option<Waiting>,
    /// Whether a node of this fabric has answered the agent.
    pub(crate) has_met_node: bool,
    failure: Option<Failure>,
    downloads: HashMap<String, Download>,
}

impl AgentView {
    /// Applies an event that arrived at `now`.
    pub(crate) fn take(&mut self, now: Duration, event: &Event) {
        match event {
            Event::ReleaseVerified { release, name, version, generation, root_mode } => {
                self.release_id = Some(release.clone());
                self.root_mode = root_mode.parse().ok();
                self.release = Some(format!("{name} {version}, generation {generation}"));
            }
            Event::BootChecked { image, line, runs, kexec } => {
                self.checked =
                    Some(Checked { image: image.clone(), line: line.clone(), runs: *runs, kexec: *kexec });
            }
            Event::MemoryChecked { needed_mib, available_mib } => {
                self.memory = Some(Memory { needed_mib: *needed_mib, available_mib: *available_mib });
            }
            Event::BootBlobsHeld { bytes } => {
                self.boot_blobs = Some(*bytes);
                self.deferred_bytes = 0;
            }
            Event::BootBlobsDeferred { servers, bytes } => {
                self.other_servers = Some(*servers);
                self.deferred_bytes = *bytes;
            }
            Event::BlobComplete { role, blob, bytes, sources, .. } => {
                // The id becomes part of a path.
                if role == ROOT && blob.parse::<BlobId>().is_ok() {
                    self.root = Some(Blob { id: blob.clone(), bytes: *bytes, sources: sources.len() });
                }
            }
            Event::RootReadable { blob, bytes, held } if blob.parse::<BlobId>().is_ok() => {
                self.readable = Some((Blob { id: blob.clone(), bytes: *bytes, sources: 0 }, *held));
            }
            Event::Progress { role, bytes, total, peers } => {
                return self.progress(now, role, *bytes, *total, *peers);
            }
            Event::RootListed { bytes, files } => {
                self.listed = Some(RootListing { bytes: *bytes, files: *files });
            }
            Event::RootFilled { .. } => self.filled = true,
            Event::RootDropped { .. } => self.root_dropped = true,
            Event::RootShared { .. } => self.root_shared = true,
            Event::Configured { changed, problems, .. } => {
                self.configured = Some(Configured { changed: *changed, problems: problems.clone() });
            }
            Event::Entered { .. } => self.entered = true,
            Event::NetworkSet { .. } => {}
            Event::PhaseFailed { phase, error, .. } if phase == UNPACK => {
                self.unpack_error = Some(error.clone());
            }
            Event::PhaseFailed { phase, error, remedy } => {
                return self.fail(phase, error.clone(), remedy);
            }
            Event::PhaseWaiting { reason, remedy, .. } => {
                self.waiting = Some(Waiting { reason: reason.clone(), remedy: remedy.clone(), at: now });
                self.has_met_node = true;
                return;
            }
            Event::PeerUp { .. } => {
                self.waiting = None;
                self.has_met_node = true;
                return;
            }
            _ => return,
        }
        self.waiting = None;
        self.steps += 1;
    }

    fn progress(&mut self, now: Duration, role: &str, bytes: u64, total: u64, peers: usize) {
        if !self.downloads.contains_key(role) && self.downloads.len() >= MAX_ROLES {
            return;
        }
        let download = self.downloads.entry(role.to_owned()).or_default();
        download.progress.update(now, bytes, total);
        download.peers = peers;
        if bytes > download.most {
            download.most = bytes;
            self.steps += 1;
        }
    }

    /// Records a failure.
    pub(crate) fn fail(&mut self, phase: &str, error: String, remedy: &str) {
        self.failure = Some(Failure { phase: phase.to_owned(), error, remedy: remedy.to_owned() });
    }

    /// Returns the last failure, once.
    pub(crate) fn take_failure(&mut self) -> Option<Failure> {
        self.failure.take()
    }

    /// Describes the boot blobs, once the boot need not wait for them any longer.
    pub(crate) fn boot_blobs_text(&self) -> Option<String> {
        match (self.boot_blobs, self.other_servers) {
            (Some(bytes), _) => {
                Some(format!("{:.1} MiB; other machines can boot from this one now", mebibytes(bytes)))
            }
            (None, servers) => Some(format!("after the root: {} other nodes serve them", servers?)),
        }
    }

    /// Returns the missing bytes of the download `role`, as far as known.
    pub(crate) fn missing(&self, role: &str) -> u64 {
        self.downloads.get(role).map_or(0, |download| download.progress.left())
    }

    /// Whether any data of the download `role` has arrived.
    pub(crate) fn has_begun(&self, role: &str) -> bool {
        self.downloads.get(role).is_some_and(|download| download.most > 0)
    }

    /// Formats the progress of the download `role`.
    pub(crate) fn download_text(&self, role: &str) -> Option<String> {
        let Download { progress, peers, .. } = self.downloads.get(role)?;
        Some(format!("{}  {}", progress.text(), counted(*peers, "peer")))
    }

    /// Forgets all but the last failure and the root mode: a new agent reports everything again.
    /// It does not continue a root that its predecessor has half filled.
    pub(crate) fn restart(&mut self) {
        *self = Self {
            failure: self.failure.take(),
            steps: self.steps,
            root_mode: self.root_mode,
            ..Self::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(bytes: u64) -> Event {
        Event::Progress { role: "root".into(), bytes, total: 100, peers: 2 }
    }

    fn complete(role: &str, blob: &str) -> Event {
        Event::BlobComplete { role: role.into(), blob: blob.into(), bytes: 5, sources: Vec::new(), reused: 0 }
    }

    #[test]
    fn only_new_bytes_are_progress() {
        let mut view = AgentView::default();
        for (bytes, steps) in [(0, 0), (10, 1), (10, 1), (5, 1), (11, 2)] {
            view.take(Duration::ZERO, &progress(bytes));
            assert_eq!((view.steps, view.has_begun("root")), (steps, steps > 0), "{bytes}");
        }
        assert!(view.download_text("root").unwrap().ends_with("  2 peers"));
        assert!(view.download_text("kernel").is_none());
    }

    #[test]
    fn waiting_to_be_admitted_is_no_failure_and_ends_with_the_first_peer() {
        let mut view = AgentView::default();
        view.take(
            Duration::ZERO,
            &Event::PhaseWaiting { phase: "release".into(), reason: "why".into(), remedy: "admit".into() },
        );
        assert!(view.waiting.is_some() && view.take_failure().is_none());
        view.take(Duration::ZERO, &Event::PeerUp { node: "n".into(), address: String::new() });
        assert_eq!((view.waiting, view.steps), (None, 0));
    }

    #[test]
    fn the_boot_does_not_wait_for_deferred_boot_blobs() {
        let mut view = AgentView::default();
        assert_eq!(view.boot_blobs_text(), None);
        view.take(Duration::ZERO, &Event::BootBlobsDeferred { servers: 3, bytes: 9 });
        assert_eq!(view.boot_blobs_text().unwrap(), "after the root: 3 other nodes serve them");
        assert_eq!(view.deferred_bytes, 9);
        view.take(Duration::ZERO, &Event::BootBlobsHeld { bytes: 9 });
        assert_eq!(view.deferred_bytes, 0);
    }

    #[test]
    fn an_id_that_is_no_hash_is_ignored() {
        let mut view = AgentView::default();
        view.take(Duration::ZERO, &complete("kernel", &"a".repeat(64)));
        view.take(Duration::ZERO, &complete("root", "../../etc/passwd"));
        assert_eq!(view.root, None);
        view.take(Duration::ZERO, &complete("root", &"a".repeat(64)));
        assert_eq!(view.root.unwrap().bytes, 5);
    }

    #[test]
    fn an_agent_restart_clears_the_view_but_keeps_the_failure() {
        let mut view = AgentView::default();
        view.take(Duration::ZERO, &Event::BootBlobsHeld { bytes: 1 });
        view.take(Duration::ZERO, &progress(50));
        view.fail("agent", "gone".into(), "wait");
        let steps = view.steps;
        view.restart();
        assert_eq!((view.boot_blobs, view.steps), (None, steps));
        assert!(view.download_text("root").is_none());
        assert_eq!(view.take_failure().unwrap().error, "gone");
        assert_eq!(view.take_failure(), None);
    }

    #[test]
    fn a_failure_to_unpack_is_kept_apart() {
        let mut view = AgentView::default();
        view.take(Duration::ZERO, &progress(40));
        assert_eq!((view.missing(ROOT), view.missing(UNPACK)), (60, 0));
        view.take(Duration::ZERO, &Event::RootListed { bytes: 8192, files: 3 });
        view.take(
            Duration::ZERO,
            &Event::PhaseFailed { phase: UNPACK.into(), error: "damaged".into(), remedy: "".into() },
        );
        assert_eq!(view.unpack_error.as_deref(), Some("damaged"));
        assert_eq!(view.take_failure(), None);
        // A new agent unpacks again, in the same root mode.
        view.root_mode = Some(RootMode::Zram);
        view.unpack_error = None;
        view.filled = true;
        view.restart();
        assert_eq!((view.filled, view.root_mode), (false, Some(RootMode::Zram)));
    }

    #[test]
    fn the_number_of_downloads_is_bounded() {
        let mut view = AgentView::default();
        for n in 0..1000 {
            view.take(
                Duration::ZERO,
                &Event::Progress { role: format!("r{n}"), bytes: 1, total: 1, peers: 0 },
            );
        }
        assert_eq!(view.downloads.len(), MAX_ROLES);
    }
}
