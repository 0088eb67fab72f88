//! The progress of the machines that boot from this node.
//!
//! Combines the node's own events: DHCP has a machine's hardware address, class and address; the file services have the
//! files that went to that address; the swarm has the new node. Each step becomes an event that names the machine.
//! No I/O: [`steps`](super::steps) is the task.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use fabric::id::ObjectId;
use model::event::{self, Event, REPORT};
use model::identity::admission::Request;
use model::identity::{self, WAITING};

use super::probes::is_probe;
use super::route::{Foreign, Route};
use super::services::{BUSY, REFUSED};
use super::shim;
use crate::subjects::boots::{Boot, BootProgress, BootStage, Boots, LastStep};
use crate::subjects::failure::{Failure, FailureKind};

/// Maximum number of machines to track; the least recently active one is evicted.
const MAX_BOOTS: usize = 1024;
/// The class of a machine that got its address from another node.
pub(crate) const ELSEWHERE: &str = "elsewhere";
/// The class of a client that is no firmware.
pub(crate) const PLAIN: &str = "plain";
/// The step for a file that belongs to no boot stage.
const FILE: &str = "file";
/// Longest name of a phase and longest error, in characters, that a machine can report.
const LONGEST_PHASE: usize = 32;
const LONGEST_ERROR: usize = 400;
/// After a pause of this length the next packet belongs to a new boot.
const NEW_BOOT: Duration = Duration::from_secs(600);
/// For this long after the start of a foreign image, DHCP from iPXE is no new boot: many scripts begin with `dhcp`.
const SCRIPT_DHCP: Duration = Duration::from_secs(20);

/// Records an event, and returns the boot step that follows from it. DHCP events are steps already.
pub(super) fn record(Boots(boots): &mut Boots, event: &Event, now: Instant) -> Option<Event> {
    match event {
        Event::Dhcp { mac, class, stage, address, reason } => {
            let boot = boot_of(boots, mac, class, stage == "discover", now)?;
            boot.address = address.or(boot.address);
            stage.clone_into(&mut boot.step);
            boot.last = now;
            // Firmware that gives up may release its address, or start another system. That hides no earlier step.
            if let Some(last) = dhcp_step(stage, boot.address.is_some()).filter(|_| class != PLAIN) {
                let reason = reason.as_deref().filter(|_| stage == "unanswered");
                let failure =
                    reason.map(|why| Failure::new(FailureKind::Broken, BootStage::Dhcp.name(), why));
                reach(&mut boot.progress, BootStage::Dhcp, failure);
                boot.progress.last = Some(last);
            }
            boot.progress.address = boot.address;
            None
        }
        Event::FileServed { client, name, bytes, status, millis, .. }
            if !name.starts_with(identity::ROUTE) && !name.ends_with(super::script::KERNEL_HEADER) =>
        {
            let address = client.parse::<SocketAddr>().ok()?.ip();
            if let Some(report) = name.strip_prefix(REPORT) {
                return reported(boots, address, now, report);
            }
            if has_failed(status) && is_probe(name) {
                return None;
            }
            step(boots, address, now, |boot| {
                note_missing(&mut boot.progress, name, status);
                match Route::of(name) {
                    Route::Foreign(release, request) => loaded_foreign(boot, release, request, status),
                    // The image's own shim and GRUB request its files there.
                    Route::File(_) if boot.progress.stage == BootStage::Foreign => {
                        FILE.clone_into(&mut boot.step);
                    }
                    Route::File(_) if stage_of(name).is_none() && !has_failed(status) => {
                        // Much later, it is a system from the machine's disk that downloads something.
                        let is_in_boot = now.saturating_duration_since(boot.last) < NEW_BOOT;
                        loaded_own(boot, name, is_in_boot && *bytes > 0 && status != "probe");
                    }
                    route => {
                        if route == Route::Script && boot.progress.stage == BootStage::Foreign {
                            (boot.began, boot.has_kernel, boot.progress.release) = (now, false, None);
                        }
                        loaded(boot, name, status);
                    }
                }
                boot.bytes += bytes;
                (*bytes, *millis)
            })
        }
        Event::ForeignShimStarted { client, release } => {
            let release = release.parse().ok()?;
            step(boots, (*client).into(), now, |boot| {
                loaded_foreign(boot, release, Foreign::Started, "done");
                (0, 0)
            })
        }
        Event::PeerUp { address, .. } => {
            // An address alone, or with a port.
            let ip = address.parse().ok().or_else(|| Some(address.parse::<SocketAddr>().ok()?.ip()))?;
            let mut is_new = false;
            let joined = step(boots, ip, now, |boot| {
                boot.has_kernel = true;
                boot.progress.is_firmware = false;
                // The system's own service connects again.
                is_new = boot.step != BootStage::Running.name();
                if is_new {
                    boot.step = BootStage::Node.name().into();
                    reach(&mut boot.progress, BootStage::Node, None);
                    boot.progress.last = None;
                }
                (0, 0)
            });
            joined.filter(|_| is_new)
        }
        _ => None,
    }
}

/// Returns what a DHCP event with this `stage` says about a boot; `None` if it is no step of one.
fn dhcp_step(stage: &str, has_address: bool) -> Option<LastStep> {
    Some(match stage {
        "discover" | "offer" | "unanswered" => LastStep::Offer,
        "proxy-offer" | "proxy-ack" if !has_address => LastStep::ProxyOffer,
        "request" | "ack" | "proxy-offer" | "proxy-ack" => LastStep::Ack,
        "nak" => LastStep::Nak,
        "decline" => LastStep::Decline,
        "pool-full" => LastStep::PoolFull,
        _ => return None,
    })
}

/// Whether a machine has its address from another DHCP server, and has not used it here yet.
pub(super) fn lacks_an_address(Boots(boots): &Boots) -> bool {
    boots.values().any(|boot| boot.progress.last == Some(LastStep::ProxyOffer))
}

/// Gives `address` to the machine that has it according to the kernel's `neighbours`: the text of `/proc/net/arp`.
pub(super) fn learn_address(Boots(boots): &mut Boots, address: Ipv4Addr, neighbours: &str) {
    let mut rows = neighbours.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let mac = rows
        .find_map(|row| row.get(3).copied().filter(|_| row.first() == Some(&address.to_string().as_str())));
    if let Some(boot) = mac.and_then(|mac| boots.get_mut(mac)) {
        (boot.address, boot.progress.address) = (Some(address), Some(address));
    }
}

/// Returns the address of a client that loads boot files, but got its address from another node.
pub(super) fn unknown_client(Boots(boots): &Boots, event: &Event) -> Option<Ipv4Addr> {
    let Event::FileServed { client, name, .. } = event else { return None };
    let std::net::IpAddr::V4(address) = client.parse::<SocketAddr>().ok()?.ip() else { return None };
    let known = boots.values().any(|boot| boot.address == Some(address));
    stage_of(name).and(Some(address)).filter(|_| !known)
}

/// Returns the boot to which a DHCP message of the client `mac` belongs, if any. It may be a new one.
fn boot_of<'a>(
    boots: &'a mut BTreeMap<String, Boot>,
    mac: &str,
    class: &str,
    is_discover: bool,
    now: Instant,
) -> Option<&'a mut Boot> {
    if class.is_empty() {
        return None;
    }
    if class == PLAIN {
        // With a kernel, this is the booted system, which renews its lease.
        return boots.get_mut(mac).filter(|boot| !boot.has_kernel);
    }
    let runs_script = |boot: &Boot| {
        boot.progress.stage == BootStage::Foreign && now.saturating_duration_since(boot.last) < SCRIPT_DHCP
    };
    if class.ends_with("-ipxe") && boots.get(mac).is_some_and(runs_script) {
        return None;
    }
    if boots.len() >= MAX_BOOTS && !boots.contains_key(mac) {
        let oldest = boots.iter().min_by_key(|(_, boot)| boot.last).map(|(mac, _)| mac.clone());
        oldest.and_then(|mac| boots.remove(&mac));
    }
    let fresh = || Boot {
        class: String::new(),
        address: None,
        step: String::new(),
        has_kernel: false,
        bytes: 0,
        began: now,
        last: now,
        progress: BootProgress::default(),
    };
    let boot = boots.entry(mac.to_owned()).or_insert_with(fresh);
    if now.saturating_duration_since(boot.last) > NEW_BOOT || boot.has_kernel && is_discover {
        *boot = fresh();
    }
    class.clone_into(&mut boot.class);
    boot.progress.is_firmware = class != ELSEWHERE;
    if class != ELSEWHERE {
        class.clone_into(&mut boot.progress.class);
        boot.progress.arch = class.parse().ok().and_then(model::arch::of_class).or(boot.progress.arch);
    }
    Some(boot)
}

/// Records the transfer of the file `name`, which ended with `status`.
fn loaded(boot: &mut Boot, name: &str, status: &str) {
    let stage = stage_of(name);
    let shown = stage.map_or(FILE, BootStage::name);
    let failed = has_failed(status);
    boot.has_kernel |= stage == Some(BootStage::Kernel) && !failed;
    boot.progress.is_firmware &= !boot.has_kernel;
    boot.step = match stage {
        None if failed => format!("{shown}: {status}: {name}"),
        Some(_) if failed => format!("{shown}: {status}"),
        _ => shown.to_owned(),
    };
    if stage == Some(BootStage::Kernel) && status.starts_with(BUSY) {
        // In a crowd most requests end like this. The machine still runs its script.
        reach(&mut boot.progress, BootStage::Script, None);
        boot.progress.last = Some(LastStep::File);
    } else if let Some(stage) = stage {
        reach(&mut boot.progress, stage, transfer_failure(stage, status));
        boot.progress.last = Some(LastStep::File);
        boot.progress.release = release_of(name).or(boot.progress.release);
    }
}

/// Records the transfer of a file of `up --files` that belongs to no stage.
///
/// The first one is a loader or a script of the operator's own. If that loads more, it boots another system.
fn loaded_own(boot: &mut Boot, name: &str, counts: bool) {
    FILE.clone_into(&mut boot.step);
    let stage = match boot.progress.stage {
        _ if !counts || is_probe(name) || boot.progress.failure.is_some() => return,
        BootStage::Dhcp => BootStage::Loader,
        BootStage::Loader | BootStage::Script => BootStage::Foreign,
        _ => return,
    };
    stage.name().clone_into(&mut boot.step);
    reach(&mut boot.progress, stage, None);
    boot.progress.last = Some(LastStep::File);
    if stage == BootStage::Foreign {
        boot.has_kernel = true;
        boot.progress.release = None;
        boot.progress.ends_failures = true;
    }
}

/// Remembers the last file that a machine has missed, until it finds one of that name, perhaps in another directory.
fn note_missing(progress: &mut BootProgress, name: &str, status: &str) {
    let name = match Route::of(name) {
        Route::File(name) | Route::Foreign(_, Foreign::File(name)) => name,
        Route::Script => return progress.missing.clear(),
        _ => return,
    };
    let is_missing =
        status.strip_prefix(REFUSED).is_some_and(|why| why.starts_with("404") || why == "no such file");
    if is_missing {
        name.clone_into(&mut progress.missing);
    } else if !has_failed(status) && name.rsplit('/').next() == progress.missing.rsplit('/').next() {
        progress.missing.clear();
    }
}

fn has_failed(status: &str) -> bool {
    !matches!(status, "200" | "206" | "304" | "done" | "probe")
}

/// Returns the failure of a transfer for `stage` that ended with `status`.
fn transfer_failure(stage: BootStage, status: &str) -> Option<Failure> {
    if !has_failed(status) {
        return None;
    }
    let kind = if status.starts_with(BUSY) {
        FailureKind::Busy
    } else if status.starts_with(REFUSED) {
        FailureKind::Refused
    } else {
        FailureKind::Broken
    };
    Some(Failure::new(kind, stage.name(), status))
}

/// Records a request about a foreign `release`. Files that the system itself fetches, or misses, change nothing.
fn loaded_foreign(boot: &mut Boot, release: ObjectId, request: Foreign<'_>, status: &str) {
    let (stage, failure) = match (request, has_failed(status)) {
        (Foreign::Started, false) => (BootStage::Foreign, None),
        (Foreign::Failed(failure), _) => {
            let failure = Failure::new(FailureKind::Broken, BootStage::Foreign.name(), failure.text());
            (BootStage::Foreign, Some(failure))
        }
        (Foreign::File(_), true) if boot.progress.stage == BootStage::Script => {
            (BootStage::Kernel, transfer_failure(BootStage::Kernel, status))
        }
        _ => return FILE.clone_into(&mut boot.step),
    };
    boot.step = failure.as_ref().map_or_else(|| stage.name().to_owned(), Failure::to_string);
    boot.has_kernel = true;
    let progress = &mut boot.progress;
    progress.stage = stage;
    progress.last = Some(LastStep::File);
    progress.is_firmware = false;
    progress.failure = failure;
    progress.ends_failures = true;
    progress.release = Some(release);
}

/// Records that a machine has reached `stage`, and its `failure` if any. An earlier failure is cleared once the
/// machine passes the stage that failed.
fn reach(progress: &mut BootProgress, stage: BootStage, failure: Option<Failure>) {
    progress.stage = stage;
    let had_failed = progress.failure.as_ref().is_some_and(|failure| failure.stage() == Some(stage));
    if failure.is_some() {
        progress.failure = failure;
    } else if stage == BootStage::Node || had_failed {
        progress.failure = None;
        progress.ends_failures = true;
    }
}

/// Applies `change` to the machine at `address` and returns its step.
fn step(
    boots: &mut BTreeMap<String, Boot>,
    address: std::net::IpAddr,
    now: Instant,
    change: impl FnOnce(&mut Boot) -> (u64, u64),
) -> Option<Event> {
    let at = |boot: &Boot| boot.address.is_some_and(|of| address == std::net::IpAddr::V4(of));
    // Over time an address belongs to several machines: the latest has it.
    let (mac, boot) = boots.iter_mut().filter(|(_, boot)| at(boot)).max_by_key(|(_, boot)| boot.last)?;
    let (bytes, millis) = change(boot);
    boot.last = now;
    Some(Event::BootStage {
        mac: mac.clone(),
        class: boot.class.clone(),
        address: boot.address,
        stage: boot.step.clone(),
        bytes,
        millis,
        since_millis: event::millis(now.saturating_duration_since(boot.began)),
    })
}

/// Adds the report of the machine at `address` about its first stage: `PHASE/ERROR`, shortened because any client can
/// send it.
fn reported(
    boots: &mut BTreeMap<String, Boot>,
    address: std::net::IpAddr,
    now: Instant,
    report: &str,
) -> Option<Event> {
    let (phase, error) = report.split_once('/')?;
    let phase: String = phase.chars().take(LONGEST_PHASE).collect();
    let error: String = error.chars().take(LONGEST_ERROR).collect();
    let kind = Request::read(&phase, &error).map_or(FailureKind::Phase, FailureKind::Admission);
    let waits = kind != FailureKind::Phase;
    let failure = (!error.is_empty()).then(|| Failure::new(kind, &phase, &error));
    let progress = step(boots, address, now, |boot| {
        let stage = if phase == "hand-over" && failure.is_none() {
            BootStage::Running
        } else {
            BootStage::FirstStage
        };
        boot.step = match failure {
            Some(_) if waits => WAITING.to_owned(),
            Some(_) => format!("{phase} failed: {error}"),
            None => stage.name().to_owned(),
        };
        boot.progress.stage = stage;
        boot.progress.last = Some(LastStep::Report);
        boot.progress.failure = failure;
        boot.progress.ends_failures = true;
        (0, 0)
    })?;
    match progress {
        Event::BootStage { mac, address, .. } if !error.is_empty() && !waits => {
            Some(Event::MachineFailed { mac, address, phase, error })
        }
        progress => Some(progress),
    }
}

/// Returns the release to which the file `boot/RELEASE/FILE` belongs.
fn release_of(name: &str) -> Option<ObjectId> {
    name.strip_prefix("boot/")?.split('/').next()?.parse().ok()
}

/// Returns the boot stage to which the file `name` belongs.
fn stage_of(name: &str) -> Option<BootStage> {
    match Route::of(name) {
        Route::Report => return Some(BootStage::FirstStage),
        Route::Script => return Some(BootStage::Script),
        Route::Foreign(..) => return None,
        _ => {}
    }
    match name.rsplit('/').next().unwrap_or_default() {
        "boot.ipxe" | shim::CONFIGURATION => Some(BootStage::Script),
        "kernel" | "boot.efi" if release_of(name).is_some() => Some(BootStage::Kernel),
        "first-stage" if release_of(name).is_some() => Some(BootStage::FirstStage),
        file if [".efi", "pxe", ".0"].iter().any(|end| file.ends_with(end)) => Some(BootStage::Loader),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: &str = "52:54:00:00:00:01";

    fn dhcp(mac: &str, class: &str, stage: &str, last: u8) -> Event {
        let address = (last > 0).then_some(Ipv4Addr::new(10, 77, 0, last));
        Event::Dhcp { mac: mac.into(), class: class.into(), stage: stage.into(), address, reason: None }
    }

    fn file(last: u8, name: &str, bytes: u64, status: &str) -> Event {
        Event::FileServed {
            service: "http".into(),
            name: name.replace("boot/ab/", &format!("boot/{}/", "ab".repeat(32))),
            client: format!("10.77.0.{last}:1025"),
            bytes,
            status: status.into(),
            millis: 7,
        }
    }

    #[test]
    fn a_machine_that_waits_for_its_turn_has_not_failed() {
        let (mut boots, now) = (Boots::default(), Instant::now());
        record(&mut boots, &dhcp(MAC, "bios-ipxe", "ack", 30), now);
        record(&mut boots, &file(30, "boot/ab/kernel", 0, "refused: 503 Service Unavailable: …"), now);
        let BootProgress { stage, failure, .. } = &boots.0[MAC].progress;
        assert_eq!((*stage, failure), (BootStage::Script, &None));
    }

    #[test]
    fn each_failure_gets_its_kind() {
        let revoked = FailureKind::Admission(Request { id: "3f".into(), is_revoked: true });
        for (name, status, kind) in [
            ("boot/ab/first-stage", "refused: 503 Service Unavailable", FailureKind::Busy),
            ("boot/ab/kernel", "refused: 404 Not Found", FailureKind::Refused),
            ("snponly.efi", "timeout", FailureKind::Broken),
            ("report/release/its key was revoked", "200", FailureKind::Phase),
            ("report/waiting/its membership was revoked, its id is 3f", "200", revoked),
        ] {
            let mut boots = Boots::default();
            record(&mut boots, &dhcp(MAC, "bios-ipxe", "ack", 30), Instant::now());
            record(&mut boots, &file(30, name, 0, status), Instant::now());
            assert_eq!(boots.0[MAC].progress.failure.as_ref().unwrap().kind, kind, "{name}");
        }
    }

    #[test]
    fn each_step_names_its_machine() {
        let (mut boots, began) = (Boots::default(), Instant::now());
        let at = |seconds| began + Duration::from_secs(seconds);
        assert_eq!(record(&mut boots, &dhcp(MAC, "uefi-pxe-7", "discover", 0), at(0)), None);
        record(&mut boots, &dhcp(MAC, "uefi-pxe-7", "ack", 30), at(1));
        let stages = [
            (file(30, "snponly.efi", 9, "done"), "loader"),
            (file(30, "boot.ipxe", 5, "200"), "script"),
            (file(30, "boot/ab/kernel", 0, "refused: busy"), "kernel: refused: busy"),
            (file(30, "boot/ab/kernel", 100, "200"), "kernel"),
            (file(30, "boot/ab/first-stage", 50, "200"), "first-stage"),
            (Event::PeerUp { node: "n".into(), address: "10.77.0.30".into() }, "node"),
        ];
        for (n, (event, expected)) in stages.into_iter().enumerate() {
            let Some(Event::BootStage { mac, class, address, stage, since_millis, .. }) =
                record(&mut boots, &event, at(2 + n as u64))
            else {
                panic!("{expected} is no step")
            };
            assert_eq!((mac.as_str(), class.as_str(), stage.as_str()), (MAC, "uefi-pxe-7", expected));
            assert_eq!((address, since_millis), (Some([10, 77, 0, 30].into()), 1000 * (2 + n as u64)));
        }
        assert!(!boots.is_firmware(MAC), "it has its kernel");
        let status = boots.status(at(17));
        assert_eq!(
            (status.len(), status[0].bytes, status[0].seconds, status[0].idle_seconds),
            (1, 164, 7, 10)
        );
        // The booted system renews its lease, for days.
        record(&mut boots, &dhcp(MAC, "plain", "ack", 30), at(9000));
        let status = &boots.status(at(9000))[0];
        assert_eq!((status.seconds, status.stage.as_str()), (7, "node"));
        record(&mut boots, &dhcp(MAC, "uefi-pxe-7", "discover", 0), at(9020));
        record(&mut boots, &dhcp(MAC, "uefi-pxe-7", "ack", 30), at(9021));
        record(&mut boots, &file(30, "boot/ab/kernel", 100, "200"), at(9030));
        assert_eq!(boots.status(at(9030))[0].seconds, 10, "times count from the latest boot");
        // A reset in the middle of a boot.
        record(&mut boots, &dhcp(MAC, "uefi-pxe-7", "discover", 0), at(9040));
        assert_eq!(boots.status(at(9041))[0].seconds, 0);
        assert!(boots.is_firmware(MAC));
    }

    #[test]
    fn a_failed_first_stage_is_an_event_and_in_the_status() {
        let (mut boots, now) = (Boots::default(), Instant::now());
        let failure = file(30, "report/root/no peer holds it: a/b", 0, "200");
        assert_eq!(record(&mut boots, &failure, now), None, "a machine that did not boot from here");
        record(&mut boots, &dhcp(MAC, "bios-ipxe", "ack", 30), now);
        let address = Some([10, 77, 0, 30].into());
        let (phase, error) = ("root".to_owned(), "no peer holds it: a/b".to_owned());
        assert_eq!(
            record(&mut boots, &failure, now),
            Some(Event::MachineFailed { mac: MAC.into(), address, phase, error })
        );
        assert_eq!(boots.status(now)[0].stage, "root failed: no peer holds it: a/b");
        record(&mut boots, &file(30, &format!("report/{0}/{0}", "x".repeat(9000)), 0, "200"), now);
        assert!(boots.status(now)[0].stage.len() < 500);
        for report in
            ["report/waiting/its id is 3f", "report/release/this machine waits to be admitted, its id"]
        {
            let step = record(&mut boots, &file(30, report, 0, "200"), now);
            assert!(matches!(&step, Some(Event::BootStage { stage, .. }) if stage == "waiting"), "{step:?}");
            assert_eq!(record(&mut boots, &file(30, "member/claim/00", 0, "404"), now), None);
        }
        for (report, stage) in [("report/root/", "first-stage"), ("report/hand-over/", "running")] {
            record(&mut boots, &file(30, report, 0, "200"), now);
            assert_eq!(boots.status(now)[0].stage, stage);
        }
    }

    #[test]
    fn an_address_belongs_to_the_machine_that_had_it_last() {
        let (mut boots, now) = (Boots::default(), Instant::now());
        record(&mut boots, &dhcp("52:54:00:00:00:09", "plain", "ack", 9), now);
        let asks = file(9, "boot.ipxe", 1, "200");
        assert_eq!(
            (record(&mut boots, &asks, now), unknown_client(&boots, &asks)),
            (None, Some([10, 77, 0, 9].into()))
        );
        assert_eq!(unknown_client(&boots, &file(9, "menu.cfg", 1, "200")), None);
        record(&mut boots, &dhcp(MAC, "bios-ipxe", "ack", 30), now);
        let later = now + Duration::from_secs(1);
        record(&mut boots, &dhcp("52:54:00:00:00:02", "bios-ipxe", "ack", 30), later);
        let Some(Event::BootStage { mac, .. }) = record(&mut boots, &file(30, "boot.ipxe", 1, "200"), later)
        else {
            panic!("no step")
        };
        assert_eq!(mac, "52:54:00:00:00:02");
        // A booted machine renews as a plain client and keeps its state.
        record(&mut boots, &dhcp(MAC, "plain", "ack", 30), later);
        assert!(boots.status(later).iter().all(|boot| boot.class == "bios-ipxe"));
    }

    #[test]
    fn the_last_step_of_the_firmware_is_kept() {
        let (mut boots, now) = (Boots::default(), Instant::now());
        for (event, stage, last) in [
            (dhcp(MAC, "uefi-pxe-7", "offer", 30), BootStage::Dhcp, LastStep::Offer),
            (dhcp(MAC, "uefi-pxe-7", "ack", 30), BootStage::Dhcp, LastStep::Ack),
            (file(30, "snponly.efi", 9, "done"), BootStage::Loader, LastStep::File),
            // The firmware has given up, and another system starts.
            (dhcp(MAC, "plain", "ack", 30), BootStage::Loader, LastStep::File),
            (dhcp(MAC, "uefi-pxe-7", "release", 30), BootStage::Loader, LastStep::File),
            (file(30, "report/root/", 0, "200"), BootStage::FirstStage, LastStep::Report),
        ] {
            record(&mut boots, &event, now);
            let progress = &boots.0[MAC].progress;
            assert_eq!(
                (progress.stage, progress.last, progress.class.as_str()),
                (stage, Some(last), "uefi-pxe-7")
            );
        }
    }

    #[test]
    fn a_machine_with_an_address_from_another_server_is_found_among_the_neighbours() {
        let (mut boots, now) = (Boots::default(), Instant::now());
        record(&mut boots, &dhcp(MAC, "bios-ipxe", "proxy-offer", 0), now);
        assert!(lacks_an_address(&boots));
        let neighbours = format!(
            "IP address       HW type     Flags       HW address            Mask     Device\n\
             10.77.0.3        0x1         0x2         52:54:00:00:00:09     *        eth0\n\
             10.77.0.30       0x1         0x2         {MAC}     *        eth0\n"
        );
        for (last, is_found) in [(3, false), (30, true)] {
            learn_address(&mut boots, Ipv4Addr::new(10, 77, 0, last), &neighbours);
            assert_eq!(record(&mut boots, &file(last, "boot.ipxe", 1, "200"), now).is_some(), is_found);
        }
        assert!(!lacks_an_address(&boots));
    }

    #[test]
    fn machines_are_bounded() {
        let (mut boots, now) = (Boots::default(), Instant::now());
        for number in 0..2 * MAX_BOOTS {
            record(
                &mut boots,
                &dhcp(&format!("{number:012x}"), "bios-pxe", "discover", 0),
                now + Duration::from_millis(number as u64),
            );
        }
        let status = boots.status(now);
        assert_eq!(status.len(), MAX_BOOTS);
        assert_eq!(status[0].mac, format!("{:012x}", 2 * MAX_BOOTS - 1));
    }

    #[test]
    fn an_own_loader_is_foreign_and_only_a_needed_file_is_missed() {
        let mut boots = Boots::default();
        let now = Instant::now();
        record(&mut boots, &dhcp(MAC, "bios-pxe", "ack", 30), now);
        let mut load = |name: &str, status: &str| {
            let step = record(&mut boots, &file(30, name, 1, status), now);
            let BootProgress { stage, missing, failure, .. } = boots.0[MAC].progress.clone();
            assert_eq!(failure, None);
            (step.is_some(), stage, missing)
        };
        let missed = "refused: no such file";
        assert_eq!(load("pxelinux.0", "done"), (true, BootStage::Loader, String::new()));
        assert_eq!(load("ldlinux.c32", "done"), (true, BootStage::Foreign, String::new()));
        for probe in ["pxelinux.cfg/01-52-54-00-00-00-01", "pxelinux.cfg/0A4D", "boot/grub/i386-pc/fs.lst"] {
            assert_eq!(load(probe, missed), (false, BootStage::Foreign, String::new()));
        }
        assert_eq!(load("menu.c32", missed).2, "menu.c32");
        assert_eq!(load("syslinux/menu.c32", "done").2, "");
        assert_eq!(load("boot/kernel/kernel", "refused: 404 Not Found").2, "boot/kernel/kernel");
    }
}
