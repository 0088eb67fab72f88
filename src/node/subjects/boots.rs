//! The machines that boot from this node, and how far each has come.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use fabric::id::ObjectId;
use fabric::trust::Arch;
use fleet::facts::{BootStage, Failure, LastStep, OtherFile};
use serde::{Deserialize, Serialize};

/// How long a machine that has started a foreign image may fetch its files: longer than an installation takes.
pub(crate) const INSTALLATION: Duration = Duration::from_hours(6);
/// How long a machine may take from its last step in the firmware until its node joins.
pub(crate) const BOOT: Duration = Duration::from_secs(600);

/// The latest boot of a machine.
#[derive(Debug, Clone)]
pub(crate) struct Boot {
    pub(crate) class: String,
    pub(crate) address: Option<Ipv4Addr>,
    /// The boot's last step, for people: a DHCP message, a stage, or a failure.
    pub(crate) step: String,
    /// Whether the machine has loaded a kernel. If so, the next DISCOVER from its firmware starts a new boot.
    pub(crate) has_kernel: bool,
    pub(crate) bytes: u64,
    pub(crate) began: Instant,
    pub(crate) last: Instant,
    /// When this node saw the last DHCP message of the machine's firmware.
    pub(crate) asked: Instant,
    pub(crate) progress: BootProgress,
}

impl Boot {
    /// Returns when this node saw the firmware's last DHCP message; `None` once the machine has a kernel.
    ///
    /// An offer alone does not count: a busy standby node may send one long after the machine has booted from another node.
    pub(crate) fn firmware_request(&self) -> Option<FirmwareRequest> {
        let is_offer = matches!(self.progress.last, Some(LastStep::Offer | LastStep::ProxyOffer));
        (self.progress.is_firmware && !is_offer).then_some(FirmwareRequest(self.asked))
    }
}

/// The time at which the firmware of a machine began to boot from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FirmwareRequest(pub(crate) Instant);

impl FirmwareRequest {
    /// Whether the request is at least as recent as the machine's reported state, which has this `age`.
    ///
    /// Only then does the request show that a kernel has failed. Otherwise the state describes a later part of the same boot.
    pub(crate) fn is_after(self, age: Duration, now: Instant) -> bool {
        now.saturating_duration_since(self.0) <= age
    }
}

/// What other nodes learn of a machine that boots from this one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BootProgress {
    pub(crate) address: Option<Ipv4Addr>,
    pub(crate) stage: BootStage,
    /// `None` if the stage says it all.
    pub(crate) last: Option<LastStep>,
    /// The DHCP class of the machine's firmware or loader; empty if another node has answered it.
    pub(crate) class: String,
    /// The machine's architecture, if a DHCP class has revealed it.
    pub(crate) arch: Option<Arch>,
    /// Why the machine is stuck.
    pub(crate) failure: Option<Failure>,
    /// Whether this boot has shown that earlier failures are over.
    pub(crate) ends_failures: bool,
    /// The release that the machine loads.
    pub(crate) release: Option<ObjectId>,
    /// Whether the machine's firmware has begun a boot, and has no kernel yet.
    pub(crate) is_firmware: bool,
    /// The last file that the machine has requested in vain; empty if there is none.
    pub(crate) missing: String,
    /// The boot file that another DHCP server has named last, unless the machine has loaded a file from this node since.
    pub(crate) other_file: Option<OtherFile>,
    /// The file that another DHCP server has told the machine to load from a node.
    pub(crate) file_at_node: Option<OtherFile>,
    pub(crate) is_u_boot: bool,
}

/// The machines, by their DHCP client key as text. Not all of them have an Ethernet address.
#[derive(Debug, Default)]
pub(crate) struct Boots(pub(crate) BTreeMap<String, Boot>);

impl Boots {
    /// Returns the [request](Boot::firmware_request) of this machine's firmware.
    pub(crate) fn firmware_request(&self, client: &str) -> Option<FirmwareRequest> {
        self.0.get(client)?.firmware_request()
    }

    /// Returns the machines, the latest first.
    pub(crate) fn status(&self, now: Instant) -> Vec<BootStatus> {
        let mut all: Vec<_> = self.0.iter().collect();
        all.sort_by_key(|(_, boot)| std::cmp::Reverse(boot.last));
        all.into_iter()
            .map(|(mac, boot)| BootStatus {
                mac: mac.clone(),
                class: boot.class.clone(),
                address: boot.address,
                stage: boot.step.clone(),
                bytes: boot.bytes,
                seconds: boot.last.saturating_duration_since(boot.began).as_secs(),
                idle_seconds: now.saturating_duration_since(boot.last).as_secs(),
            })
            .collect()
    }
}

/// A machine that boots from this node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BootStatus {
    /// The machine's MAC address.
    pub mac: String,
    /// The machine's DHCP client class.
    pub class: String,
    /// The machine's address.
    pub address: Option<Ipv4Addr>,
    /// The boot's last step: a DHCP message, or a stage of the event `boot-stage`.
    pub stage: String,
    /// Bytes of boot files sent to it.
    pub bytes: u64,
    /// Seconds from the first packet of its latest boot to its last step.
    pub seconds: u64,
    /// Seconds since the boot's last step.
    pub idle_seconds: u64,
}
