//! What the cold start knows beside the signed heads: loaders, restarts, marks, pins, and the operator's own address.

use std::assert_matches;

use fabric::trust::Loader;

use super::bench::{Bench, EVERY, LISTED_ONLY, listing, set_config};
use super::harms;
use crate::cold_start::ObstacleKind;
use crate::machines::{Machine, Stage};
use crate::marks::Kind;
use crate::plan::{Harm, Note, plan};
use crate::request::{Pace, Request, SetConfig, Turn, Waves};
use crate::versions;

fn release(bench: &Bench, version: &str, allowed: &[Harm]) -> anyhow::Result<Vec<String>> {
    bench.run(release_request(version, allowed))
}

fn release_request(version: &str, allowed: &[Harm]) -> Request {
    let selector = format!("os@{version}");
    Request::Release { selector, for_all: false, accepts_new_ids: false, allowed: allowed.to_vec() }
}

#[test]
fn a_loader_that_no_node_has_stops_the_machines_that_get_it() {
    for (entry, stopped) in [
        ("all.loaders.bios-ipxe = 'http:mistyped.ipxe'", 4),
        ("group.gpu.loaders.uefi-pxe-7 = 'tftp:mistyped.efi'", 2),
        ("all.loaders.bios-pxe = 'tftp:mistyped'\ngroup.gpu.loaders.bios-pxe = 'tftp:served/own'", 2),
        ("all.loaders.bios-ipxe = 'http:served/own.ipxe'", 0),
        ("all.loaders.bios-ipxe = 'http://10.77.0.9/elsewhere.ipxe'", 0),
        ("all.loaders.plain = 'http:for-switches'", 0),
        ("all.loaders.uefi-pxe-11 = 'tftp:for-arm64.efi'", 0),
    ] {
        let bench = Bench::new("");
        let text = listing(entry, EVERY);
        let expected = Vec::from_iter((stopped > 0).then_some(Harm::Unbootable));
        assert_eq!(harms(bench.set(&text, &[])), expected, "{entry}");
        bench.set(&text, &expected).unwrap();
        let reported = Vec::from_iter((stopped > 0).then_some((ObstacleKind::NoLoader, stopped)));
        assert_eq!(bench.reported(), reported, "{entry}");
        assert_eq!(harms(bench.reboot(&["m1", "m4"])), expected, "{entry}");
    }
}

#[test]
fn a_version_without_the_configured_loader_is_not_released() {
    let bench = Bench::new("");
    let mut with_loader = bench.release("4");
    with_loader.loaders.push(Loader { name: "own.efi".into(), blob: with_loader.kernel });
    bench.sign(|signer| versions::add(signer, &mut with_loader).map(drop));
    release(&bench, "4", &[]).unwrap();
    bench.set(&listing("all.loaders.uefi-pxe-7 = 'tftp:own.efi'", EVERY), &[]).unwrap();
    assert_eq!(harms(release(&bench, "3", &[])), [Harm::Unbootable]);
}

#[test]
fn listed_machines_count_after_a_restart_of_the_node() {
    for (has_restarted, expected) in [(true, vec![Harm::LosingMachines]), (false, vec![])] {
        let mut bench = Bench::new(LISTED_ONLY);
        bench.machines.truncate(1);
        bench.has_restarted = has_restarted;
        assert_eq!(harms(bench.set(&listing(LISTED_ONLY, &[1]), &[])), expected);
    }
}

fn with_marked(count: usize) -> Bench {
    let mut bench = Bench::new(LISTED_ONLY);
    for machine in bench.machines.iter_mut().rev().take(count) {
        machine.mark = Some(Kind::Off);
        machine.is_online = false;
    }
    bench
}

#[test]
fn a_shutdown_of_all_machines_lifts_no_refusal() {
    let bench = with_marked(4);
    assert_eq!(harms(bench.set("", &[])), [Harm::LosingMachines]);
    let wrong_init = listing(&format!("{LISTED_ONLY}\nall.kernel-args = 'init=/nope'"), EVERY);
    assert_eq!(harms(bench.set(&wrong_init, &[])), [Harm::Unbootable]);
}

#[test]
fn marked_machines_leave_with_a_warning_only_if_they_are_most() {
    let effects = with_marked(3).set(&listing(LISTED_ONLY, &[1]), &[]).unwrap();
    assert_matches!(&effects[..], [one] if one.starts_with("m[2-4] would count as unlisted"), "{effects:?}");
    assert_eq!(with_marked(1).set(&listing(LISTED_ONLY, &[1, 2, 3]), &[]).unwrap(), [""; 0]);
}

#[test]
fn a_version_stays_that_a_group_without_machines_pins() {
    let bench = Bench::new("group.legacy.image = 'os@2'");
    assert_eq!(bench.keep_one(), ["1", "2", "3"]);
    let removal = bench.plan(Request::RemoveVersions { selector: "os@2".into(), force: false }).unwrap();
    assert_matches!(removal.epilogue(), [note] if note.to_string().contains("pin os@2"), "{removal:?}");
}

#[test]
fn a_version_stays_that_pending_waves_pin() {
    let bench = Bench::new("group.gpu = {}");
    let waves = Waves { pace: Pace::default(), turn: Turn::default(), restart: None, no_wait: true };
    let text = listing("group.gpu.image = 'os@2'\nall.files.'/etc/motd'.text = 'new'", EVERY);
    bench
        .run(Request::SetConfig(Box::new(SetConfig { waves: Some(waves), ..set_config(&text, &[]) })))
        .unwrap();
    assert!(bench.fabric().pending_waves().is_some());
    assert_eq!(bench.keep_one(), ["1", "2", "3"]);
}

#[test]
fn a_plan_says_that_it_could_not_read_the_configuration() {
    let bench = Bench::new("");
    let is_unchecked = |request| {
        let planned = plan(&bench.view(&bench.fabric()), &bench.author(), request);
        planned.result.unwrap();
        planned.notes.iter().any(|note| matches!(note, Note::Effects(_)))
    };
    assert!(!is_unchecked(release_request("2", &[])));
    bench.sign(|signer| {
        let unreadable = signer.object(b"from a later release");
        signer.change_settings(|settings| settings.configuration = Some(unreadable)).map(drop)
    });
    assert!(is_unchecked(release_request("2", &[])));
    assert!(is_unchecked(Request::StopDhcp));
    assert!(!is_unchecked(Request::KeepVersions { rule: Some("all".parse().unwrap()), image: None }));
}

#[test]
fn the_operators_computer_needs_an_address_of_the_pool_if_it_has_one() {
    let four = listing("subnet.'10.77.0.0/22'.pools = '10.77.0.101-10.77.0.104'", EVERY);
    for (address, expected) in [([10, 77, 0, 200], vec![Harm::Unbootable]), ([10, 77, 0, 2], vec![])] {
        let mut bench = Bench::new("");
        let address = Some(address.into());
        let stage = Stage::Operator;
        bench.machines.push(Machine {
            name: "desk".into(),
            address,
            stage,
            is_online: true,
            ..Machine::default()
        });
        assert_eq!(harms(bench.set(&four, &[])), expected, "{address:?}");
    }
}
