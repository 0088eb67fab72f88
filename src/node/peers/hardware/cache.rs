//! Caches the last hardware report of each machine on an operator's computer, so that the operator can still look up
//! the serial number of a dead machine.
//!
//! [`HardwareCollector`] watches the list of members, and asks each machine after its boot until it gets a report.
//! It writes no subject (a channel of state that the node's tasks share).

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fabric::id::NodeId;
use linux::mac::Mac;
use machine::hardware::Hardware;
use model::paths::replace_file;
use tokio::time::sleep;

use super::Inventory;
use crate::subjects::{Member, Reader};
use crate::supervisor::{OnFailure, Stops, Task};

/// The directory in the store.
const DIRECTORY: &str = "hardware";
/// Most files, of a few KiB each: in an open fabric anybody can invent machines.
const MAX_MACHINES: usize = 16_384;
/// How long a machine runs before it is asked. The report names switch ports, which LLDP announces every 30 s.
const SETTLE: Duration = Duration::from_secs(45);
/// Pause between two machines, so that thousands cost the network little.
const PACE: Duration = Duration::from_millis(100);

/// The directory of cached reports, with one JSON file for each MAC address.
#[derive(Debug, Clone)]
pub(crate) struct HardwareCache(PathBuf);

impl HardwareCache {
    pub(crate) fn in_store(store: &Path) -> Self {
        Self(store.join(DIRECTORY))
    }

    fn file(&self, mac: Mac) -> PathBuf {
        // A copy of the store may be on a filesystem that has no colons in names.
        self.0.join(format!("{}.json", mac.to_string().replace(':', "-")))
    }

    /// Returns the last report of a machine, and its age.
    pub(super) fn recall(&self, mac: Mac) -> Option<(Hardware, Duration)> {
        let file = self.file(mac);
        let age = fs::metadata(&file).ok()?.modified().ok()?.elapsed().unwrap_or_default();
        Some((Hardware::from_report(&fs::read(&file).ok()?).ok()?, age))
    }

    /// Replaces the last report of a machine. A failure loses only that report.
    pub(super) fn keep(&self, mac: Mac, hardware: &Hardware) {
        let file = self.file(mac);
        let write = || {
            fs::create_dir_all(&self.0)?;
            anyhow::ensure!(
                file.exists() || fs::read_dir(&self.0)?.count() < MAX_MACHINES,
                "there are too many"
            );
            replace_file(&file, &serde_json::to_vec(hardware)?)
        };
        if let Err(error) = write() {
            tracing::debug!("the hardware of {mac} is not remembered: {error:#}");
        }
    }
}

/// Asks each machine for its hardware, so that the [`Inventory`] remembers it.
pub(crate) struct HardwareCollector {
    pub(crate) inventory: Inventory,
    pub(crate) members: Reader<Arc<[Member]>>,
}

impl Task for HardwareCollector {
    const NAME: &'static str = "hardware";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        // The nodes whose hardware is known. All others are asked again in the next round.
        let mut reported = BTreeSet::<NodeId>::new();
        loop {
            let has_news = |members: &Arc<[Member]>| machines(members) != reported;
            self.members.until(has_news).await;
            let members = self.members.get();
            let present = machines(&members);
            reported.retain(|node| present.contains(node));
            if reported == present {
                continue;
            }
            sleep(SETTLE).await;
            for info in members.iter().map(|member| &member.info).filter(|info| present.contains(&info.node))
            {
                let Some(mac) = info.mac.filter(|_| !reported.contains(&info.node)) else { continue };
                // `report` also writes the answer to the cache.
                if self.inventory.report(&Mac(mac).to_string()).await.hardware.is_some() {
                    reported.insert(info.node);
                }
                sleep(PACE).await;
            }
        }
    }
}

/// Returns the nodes of the `members` that are machines: those that run a release and have a MAC address.
fn machines(members: &[Member]) -> BTreeSet<NodeId> {
    let all = members.iter().map(|member| &member.info);
    all.filter(|info| info.release.is_some() && info.mac.is_some()).map(|info| info.node).collect()
}
