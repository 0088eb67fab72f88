use std::assert_matches;

use fleet::facts::{FailureKind, LastStep};
use model::identity::admission::Request;
use pxe::files::Service;
use pxe::http::status::Status;
use pxe::service_event::Outcome;

use super::addresses::lacks_an_address;
use super::dhcp::MAX_BOOTS;
use super::*;
use crate::serve::step::examples::{dhcp, ended, file};

const MAC: &str = "52:54:00:00:00:01";

#[test]
fn a_machine_that_waits_for_its_turn_has_not_failed() {
    let mut boots = Boots::default();
    let now = Instant::now();
    record(&mut boots, &dhcp(MAC, "bios-ipxe", Stage::Ack, 30), now);
    let event = record(&mut boots, &file(30, "boot/ab/kernel", 0, Status::ServiceUnavailable), now);
    assert_matches!(&event, Some(Event::BootStage { stage, .. }) if stage == "script");
    assert_eq!(boots.status(now)[0].stage, "script");
    let BootProgress { stage, failure, .. } = &boots.0[MAC].progress;
    assert_eq!((*stage, failure), (BootStage::Script, &None));

    record(&mut boots, &file(30, "boot/ab/first-stage", 0, Status::ServiceUnavailable), now);
    assert_eq!(boots.status(now)[0].stage, "script");
}

#[test]
fn each_failure_gets_its_kind() {
    let revoked = FailureKind::Admission(Request { id: "3f".into(), is_revoked: true });
    let timeout = (Service::Tftp, None, Outcome::ClientLeft("no answer".into()));
    for (step, kind) in [
        (file(30, "boot/ab/first-stage", 0, Status::ServiceUnavailable), FailureKind::Busy),
        (file(30, "boot/ab/kernel", 0, Status::NotFound), FailureKind::Refused),
        (ended(30, "snponly.efi", 0, timeout), FailureKind::Broken),
        (file(30, "report/release/its key was revoked", 0, Status::Ok), FailureKind::Phase),
        (file(30, "report/waiting/its membership was revoked, its id is 3f", 0, Status::Ok), revoked),
    ] {
        let mut boots = Boots::default();
        record(&mut boots, &dhcp(MAC, "bios-ipxe", Stage::Ack, 30), Instant::now());
        record(&mut boots, &step, Instant::now());
        assert_eq!(boots.0[MAC].progress.failure.as_ref().unwrap().kind, kind);
    }
}

#[test]
fn each_step_names_its_machine() {
    let mut boots = Boots::default();
    let began = Instant::now();
    let at = |seconds| began + Duration::from_secs(seconds);
    assert_eq!(record(&mut boots, &dhcp(MAC, "uefi-pxe-7", Stage::Discover, 0), at(0)), None);
    record(&mut boots, &dhcp(MAC, "uefi-pxe-7", Stage::Ack, 30), at(1));
    let stages = [
        (file(30, "snponly.efi", 9, Status::Ok), "loader"),
        (file(30, "boot.ipxe", 5, Status::Ok), "script"),
        (file(30, "boot/ab/kernel", 0, Status::Conflict), "kernel: refused: Conflict"),
        (file(30, "boot/ab/kernel", 100, Status::Ok), "kernel"),
        (file(30, "boot/ab/first-stage", 50, Status::Ok), "first-stage"),
        (Step::Joined([10, 77, 0, 30].into()), "node"),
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
    assert_eq!(boots.firmware_request(MAC), None, "it has its kernel");
    let status = boots.status(at(17));
    assert_eq!((status.len(), status[0].bytes, status[0].seconds, status[0].idle_seconds), (1, 164, 7, 10));
    // The booted system renews its lease, for days.
    record(&mut boots, &dhcp(MAC, "plain", Stage::Ack, 30), at(9000));
    let status = &boots.status(at(9000))[0];
    assert_eq!((status.seconds, status.stage.as_str()), (7, "node"));
    record(&mut boots, &dhcp(MAC, "uefi-pxe-7", Stage::Discover, 0), at(9020));
    record(&mut boots, &dhcp(MAC, "uefi-pxe-7", Stage::Ack, 30), at(9021));
    record(&mut boots, &file(30, "boot/ab/kernel", 100, Status::Ok), at(9030));
    assert_eq!(boots.status(at(9030))[0].seconds, 10, "times count from the latest boot");
    // A reset in the middle of a boot.
    record(&mut boots, &dhcp(MAC, "uefi-pxe-7", Stage::Discover, 0), at(9040));
    assert_eq!(boots.status(at(9041))[0].seconds, 0);
    assert_eq!(boots.firmware_request(MAC), None, "it may take the offer of another node");
    record(&mut boots, &dhcp(MAC, "uefi-pxe-7", Stage::Ack, 30), at(9041));
    record(&mut boots, &file(30, "boot.ipxe", 5, Status::Ok), at(9050));
    assert_eq!(boots.firmware_request(MAC).map(|request| request.0), Some(at(9041)));
}

#[test]
fn a_failed_first_stage_is_an_event_and_in_the_status() {
    let mut boots = Boots::default();
    let now = Instant::now();
    let failure = file(30, "report/root/no peer holds it: a/b", 0, Status::Ok);
    assert_eq!(record(&mut boots, &failure, now), None, "a machine that did not boot from here");
    record(&mut boots, &dhcp(MAC, "bios-ipxe", Stage::Ack, 30), now);
    assert_eq!(
        record(&mut boots, &failure, now),
        Some(Event::MachineFailed {
            mac: MAC.into(),
            address: Some([10, 77, 0, 30].into()),
            phase: "root".to_owned(),
            error: "no peer holds it: a/b".to_owned()
        })
    );
    assert_eq!(boots.status(now)[0].stage, "root failed: no peer holds it: a/b");
    record(&mut boots, &file(30, &format!("report/{0}/{0}", "x".repeat(9000)), 0, Status::Ok), now);
    assert!(boots.status(now)[0].stage.len() < 500);
    for report in ["report/waiting/its id is 3f", "report/waiting/waits to be admitted, its id"] {
        let step = record(&mut boots, &file(30, report, 0, Status::Ok), now);
        assert_matches!(&step, Some(Event::BootStage { stage, .. }) if stage == "waiting");
        assert_eq!(record(&mut boots, &file(30, "member/claim/00", 0, Status::NotFound), now), None);
    }
    for (report, stage) in [("report/root/", "first-stage"), ("report/hand-over/", "running")] {
        record(&mut boots, &file(30, report, 0, Status::Ok), now);
        assert_eq!(boots.status(now)[0].stage, stage);
    }
}

#[test]
fn an_address_belongs_to_the_machine_that_had_it_last() {
    let mut boots = Boots::default();
    let now = Instant::now();
    record(&mut boots, &dhcp("52:54:00:00:00:09", "plain", Stage::Ack, 9), now);
    let asks = file(9, "boot.ipxe", 1, Status::Ok);
    assert_eq!(
        (record(&mut boots, &asks, now), unknown_client(&boots, &asks)),
        (None, Some([10, 77, 0, 9].into()))
    );
    assert_eq!(unknown_client(&boots, &file(9, "menu.cfg", 1, Status::Ok)), None);
    record(&mut boots, &dhcp(MAC, "bios-ipxe", Stage::Ack, 30), now);
    let later = now + Duration::from_secs(1);
    record(&mut boots, &dhcp("52:54:00:00:00:02", "bios-ipxe", Stage::Ack, 30), later);
    let Some(Event::BootStage { mac, .. }) = record(&mut boots, &file(30, "boot.ipxe", 1, Status::Ok), later)
    else {
        panic!("no step")
    };
    assert_eq!(mac, "52:54:00:00:00:02");
    // A booted machine renews as a plain client and keeps its state.
    record(&mut boots, &dhcp(MAC, "plain", Stage::Ack, 30), later);
    assert!(boots.status(later).iter().all(|boot| boot.class == "bios-ipxe"));
}

#[test]
fn the_last_step_of_the_firmware_is_kept() {
    let mut boots = Boots::default();
    let now = Instant::now();
    for (event, stage, last) in [
        (dhcp(MAC, "uefi-pxe-7", Stage::Offer, 30), BootStage::Dhcp, LastStep::Offer),
        (dhcp(MAC, "uefi-pxe-7", Stage::Ack, 30), BootStage::Dhcp, LastStep::Ack),
        (file(30, "snponly.efi", 9, Status::Ok), BootStage::Loader, LastStep::File),
        // The firmware has given up, and another system starts.
        (dhcp(MAC, "plain", Stage::Ack, 30), BootStage::Loader, LastStep::File),
        (dhcp(MAC, "uefi-pxe-7", Stage::Release, 30), BootStage::Loader, LastStep::File),
        (file(30, "report/root/", 0, Status::Ok), BootStage::FirstStage, LastStep::Report),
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
    let mut boots = Boots::default();
    let now = Instant::now();
    record(&mut boots, &dhcp(MAC, "bios-ipxe", Stage::ProxyOffer, 0), now);
    assert!(lacks_an_address(&boots));
    for (last, mac, is_found) in [(3, "52:54:00:00:00:09", false), (30, MAC, true)] {
        learn_address(&mut boots, Ipv4Addr::new(10, 77, 0, last), mac.parse().unwrap());
        assert_eq!(record(&mut boots, &file(last, "boot.ipxe", 1, Status::Ok), now).is_some(), is_found);
    }
    assert!(!lacks_an_address(&boots));
}

#[test]
fn each_request_at_a_full_pool_leaves_the_pool_as_the_last_step() {
    let mut boots = Boots::default();
    let Step::Dhcp(unanswered) = dhcp(MAC, "bios-ipxe", Stage::Unanswered, 0) else { panic!("no DHCP step") };
    let refused = || {
        Step::Dhcp(BootEvent { reason: Some(pxe::dhcp::event::FULL_POOL.to_owned()), ..unanswered.clone() })
    };
    for step in [refused(), dhcp(MAC, "bios-ipxe", Stage::PoolFull, 0), refused()] {
        record(&mut boots, &step, Instant::now());
        let progress = &boots.0[MAC].progress;
        assert_eq!(progress.last, Some(LastStep::PoolFull));
        assert_eq!(progress.failure, None);
    }
}

#[test]
fn machines_are_bounded() {
    let mut boots = Boots::default();
    let now = Instant::now();
    let mac = |number: usize| format!("52:54:00:00:{:02x}:{:02x}", number / 256, number % 256);
    for number in 0..2 * MAX_BOOTS {
        record(
            &mut boots,
            &dhcp(&mac(number), "bios-pxe", Stage::Discover, 0),
            now + Duration::from_millis(number as u64),
        );
    }
    let status = boots.status(now);
    assert_eq!(status.len(), MAX_BOOTS);
    assert_eq!(status[0].mac, mac(2 * MAX_BOOTS - 1));
}

#[test]
fn an_own_loader_is_foreign_and_only_a_needed_file_is_missed() {
    let mut boots = Boots::default();
    let now = Instant::now();
    record(&mut boots, &dhcp(MAC, "bios-pxe", Stage::Ack, 30), now);
    let mut load = |name: &str, status: Status| {
        let step = record(&mut boots, &file(30, name, 1, status), now);
        let BootProgress { stage, missing, failure, .. } = boots.0[MAC].progress.clone();
        assert_eq!(failure, None);
        (step.is_some(), stage, missing)
    };
    let missed = Status::NotFound;
    assert_eq!(load("pxelinux.0", Status::Ok), (true, BootStage::Loader, String::new()));
    assert_eq!(load("ldlinux.c32", Status::Ok), (true, BootStage::Foreign, String::new()));
    for probe in ["pxelinux.cfg/01-52-54-00-00-00-01", "pxelinux.cfg/0A4D", "boot/grub/i386-pc/fs.lst"] {
        assert_eq!(load(probe, missed), (false, BootStage::Foreign, String::new()));
    }
    assert_eq!(load("menu.c32", missed).2, "menu.c32");
    assert_eq!(load("syslinux/menu.c32", Status::Ok).2, "");
    assert_eq!(load("boot/kernel/kernel", missed).2, "boot/kernel/kernel");
}
