//! Tests an image: boots a BIOS machine, switches off the origin, and boots a UEFI machine from the BIOS machine. Both
//! must become healthy. For arm64, both machines have UEFI.
//!
//! A script of the fabric's configuration (`crate::probe`) checks each machine and writes the result to its event port.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fabric::trust::Arch;
use model::arch::serial_console;
use model::foreign::{Manifest, STARTING};
use netlab::Machine;
use serde::{Deserialize, Serialize};

use crate::boot_watch::Failure;
use crate::daemon::Daemon;
use crate::probe::HEALTH_LIMIT;
use crate::show::EventPrinter;
use crate::topology::devices::{Disk, NicModel};
use crate::topology::families::Network;

/// Names of the nodes in [`topology`].
const ORIGIN: &str = "origin";
const BIOS: &str = "bios";
const ARM64: &str = "arm64";
const UEFI: &str = "uefi";
/// How long a machine may repeat a failed step. Some succeed later, when a neighbour is ready.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// What to rehearse.
#[derive(Debug)]
pub struct Rehearsal<'a> {
    /// The architecture of the image.
    pub arch: Arch,
    /// The command that starts a rollout, if the first machine is to be upgraded.
    pub rollout: Option<&'a [String]>,
    /// Timeout for a machine to become healthy.
    pub timeout: Duration,
    /// Whether only an operator admits machines. The origin then stays on.
    pub private: bool,
}

/// How a machine booted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// `bios` or `uefi`; `arm64` for both machines of that architecture.
    pub firmware: String,
    /// What the machine did: where it booted from, for example.
    pub what: String,
    /// Seconds until the machine was healthy, or failed.
    pub seconds: u64,
    /// Why the machine failed; `None` if it is healthy.
    pub failure: Option<Failure>,
}

/// Returns the topology file of the lab for `image`, whose machines have this memory, NIC and disks.
#[must_use]
pub fn topology(
    image: &str,
    arch: Arch,
    memory_mib: u64,
    card: NicModel,
    disks: &[Disk],
    health: &str,
    timeout: u64,
) -> String {
    // A JSON string is also a valid TOML string.
    let health = serde_json::Value::from(health);
    let disks: serde_json::Value = disks.iter().map(Disk::to_string).collect();
    let first = first_machine(arch);
    format!(
        "name = \"try\"\nhealth = {health}\npatience = \"{timeout}s\"\ndefaults.memory = \"{memory_mib}M\"\n\
         defaults.arch = \"{arch}\"\ndefaults.card = \"{card}\"\ndefaults.disks = {disks}\n\
         [switch.switch]\n[host.{ORIGIN}]\nswitch = \"switch\"\nnode = true\n\
         [machine.{first}]\nswitch = \"switch\"\non = false\nimage = \"{image}\"\n\
         [machine.{UEFI}]\nswitch = \"switch\"\non = false\nimage = \"{image}\"\nfirmware = \"uefi\"\n"
    )
}

/// Returns the lines to prepend to the text of [`topology`] for this `network`. UEFI boots over IPv6 wherever it can.
#[must_use]
pub fn network_lines(network: Network) -> &'static str {
    match network {
        Network::Ipv4 => "",
        Network::Both => "network = \"both\"\ndefaults.boot-over = \"ipv6\"\n",
        Network::Ipv6 => "network = \"ipv6\"\n",
    }
}

/// Returns the name of the machine that boots first.
#[must_use]
pub fn first_machine(arch: Arch) -> &'static str {
    if arch == Arch::X86_64 { BIOS } else { ARM64 }
}

/// Lines after [`topology`] that give its UEFI machine Secure Boot and a TPM.
pub const WITH_SECURE_BOOT: &str = "secure-boot = true\ntpm = true\n";
/// A line after [`topology`] that gives its UEFI machine Secure Boot with the factory's keys.
pub const WITH_FACTORY_KEYS: &str = "secure-boot = \"factory\"\n";
/// A line after [`topology`] that gives its UEFI machine a graphics card, which EFI programs expect.
pub const WITH_DISPLAY: &str = "display = true\n";
/// Lines after all others that put the lab into a site: an existing network with its own DHCP server.
pub const IN_SITE: &str = "[site]\nswitch = \"switch\"\n";

impl Rehearsal<'_> {
    /// Boots the machines of a lab with [`topology`]. Stops at the first that fails.
    ///
    /// # Errors
    /// If the lab itself fails.
    pub fn run(&self, daemon: &Arc<Daemon>) -> anyhow::Result<Vec<Attempt>> {
        let timeline = daemon.lab().timeline();
        let show = EventPrinter::start(timeline);
        daemon.power_on_all()?;
        daemon.wait_until_serving(ORIGIN, self.timeout)?;
        let first = first_machine(self.arch);
        daemon.power_on(first)?;
        let mut attempts = vec![self.attempt(daemon, first, None, "booted from this computer")?];
        let works = |attempts: &[Attempt]| attempts.iter().all(|attempt| attempt.failure.is_none());
        if let Some(rollout) = self.rollout.filter(|_| works(&attempts)) {
            let from = timeline.next_index();
            daemon.operate(&rollout.iter().map(String::as_str).collect::<Vec<_>>())?;
            let what = format!("upgraded by `{}`", rollout.join(" "));
            attempts.push(self.attempt(daemon, first, Some(from), &what)?);
        }
        if works(&attempts) {
            let what = if self.private {
                "booted beside the first machine"
            } else {
                daemon.power_off(ORIGIN)?;
                "booted from the first machine, with this computer gone"
            };
            daemon.power_on(UEFI)?;
            attempts.push(self.attempt(daemon, UEFI, None, what)?);
        }
        drop(show);
        Ok(attempts)
    }

    /// Boots a third-party image on each firmware that can start it, until the console shows `text`.
    ///
    /// # Errors
    /// If the lab itself fails.
    pub fn run_foreign(
        &self,
        daemon: &Arc<Daemon>,
        manifest: &Manifest,
        text: &str,
    ) -> anyhow::Result<Vec<Attempt>> {
        let _show = EventPrinter::start(daemon.lab().timeline());
        daemon.power_on_all()?;
        daemon.wait_until_serving(ORIGIN, self.timeout)?;
        let mut attempts = Vec::new();
        for (name, _) in [(BIOS, &manifest.bios), (UEFI, &manifest.uefi)]
            .into_iter()
            .filter(|(_, loader)| loader.is_some())
        {
            daemon.power_on(name)?;
            let began = Instant::now();
            let machine = daemon.emulated(name)?;
            let failure = self.expect(&machine, text).err();
            let what = format!("printed {text:?}");
            let has_failed = failure.is_some();
            attempts.push(Attempt {
                firmware: self.kind_of(name),
                what,
                seconds: began.elapsed().as_secs(),
                failure,
            });
            if has_failed {
                break;
            }
            daemon.power_off(name)?;
        }
        Ok(attempts)
    }

    /// Returns what the verdict calls the machine `name`.
    fn kind_of(&self, name: &str) -> String {
        if self.arch == Arch::X86_64 { name } else { ARM64 }.to_owned()
    }

    /// Waits for `text` from a third-party image. What firmware and iPXE print before its start does not count.
    fn expect(&self, machine: &Machine, text: &str) -> Result<(), Failure> {
        let console = machine.console();
        let began = Instant::now();
        let wait = |text, phase: &str, why: String, remedy: &str| {
            let seen = console.wait_for(text, self.timeout.saturating_sub(began.elapsed()));
            seen.map(drop).map_err(|_| Failure {
                phase: phase.into(),
                why,
                remedy: remedy.into(),
                console: console.tail(),
            })
        };
        wait(STARTING, "loader", "iPXE did not start the image".into(), "a large image needs more --memory")?;
        let remedy = &format!(
            "the image must write to the first serial port, as with console={},115200",
            serial_console(self.arch)
        );
        wait(text, "console", format!("it did not print {text:?}"), remedy)
    }

    /// Watches a machine. In a rollout, ignores events before the index `rollout_from`.
    fn attempt(
        &self,
        daemon: &Daemon,
        name: &str,
        rollout_from: Option<u64>,
        what: &str,
    ) -> anyhow::Result<Attempt> {
        let began = Instant::now();
        // The health check reports its own timeout.
        let timeout = self.timeout + 2 * Duration::from_secs(HEALTH_LIMIT);
        let failure = daemon.wait_until_booted(name, rollout_from, timeout, RETRY_TIMEOUT)?.err();
        let seconds = began.elapsed().as_secs();
        Ok(Attempt { firmware: self.kind_of(name), what: what.to_owned(), seconds, failure })
    }
}
