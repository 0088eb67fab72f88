use std::net::Ipv4Addr;

use model::identity::admission::Request;

use super::addresses::lacks_an_address;
use super::dhcp::MAX_BOOTS;
use super::*;
use crate::subjects::boots::LastStep;
use crate::subjects::failure::FailureKind;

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
    let mut boots = Boots::default();
    let now = Instant::now();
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
    let mut boots = Boots::default();
    let began = Instant::now();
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
    assert_eq!((status.len(), status[0].bytes, status[0].seconds, status[0].idle_seconds), (1, 164, 7, 10));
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
    let mut boots = Boots::default();
    let now = Instant::now();
    let failure = file(30, "report/root/no peer holds it: a/b", 0, "200");
    assert_eq!(record(&mut boots, &failure, now), None, "a machine that did not boot from here");
    record(&mut boots, &dhcp(MAC, "bios-ipxe", "ack", 30), now);
    let address = Some([10, 77, 0, 30].into());
    let phase = "root".to_owned();
    let error = "no peer holds it: a/b".to_owned();
    assert_eq!(
        record(&mut boots, &failure, now),
        Some(Event::MachineFailed { mac: MAC.into(), address, phase, error })
    );
    assert_eq!(boots.status(now)[0].stage, "root failed: no peer holds it: a/b");
    record(&mut boots, &file(30, &format!("report/{0}/{0}", "x".repeat(9000)), 0, "200"), now);
    assert!(boots.status(now)[0].stage.len() < 500);
    for report in ["report/waiting/its id is 3f", "report/release/this machine waits to be admitted, its id"]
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
    let mut boots = Boots::default();
    let now = Instant::now();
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
    let mut boots = Boots::default();
    let now = Instant::now();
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
    let mut boots = Boots::default();
    let now = Instant::now();
    record(&mut boots, &dhcp(MAC, "bios-ipxe", "proxy-offer", 0), now);
    assert!(lacks_an_address(&boots));
    for (last, mac, is_found) in [(3, "52:54:00:00:00:09", false), (30, MAC, true)] {
        learn_address(&mut boots, Ipv4Addr::new(10, 77, 0, last), mac.parse().unwrap());
        assert_eq!(record(&mut boots, &file(last, "boot.ipxe", 1, "200"), now).is_some(), is_found);
    }
    assert!(!lacks_an_address(&boots));
}

#[test]
fn machines_are_bounded() {
    let mut boots = Boots::default();
    let now = Instant::now();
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
