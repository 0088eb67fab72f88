//! Tables of changes, and what their plans say. The model test in `tests/sequences` tries them in sequence.

mod bench;
mod cold_start;
mod known;
mod succession;
mod ways_back;

use std::assert_matches;

use config::configuration::layer::Restart;
use fabric::trust::{Arch, Head, Release};
use model::version::PREVIOUS_EDITION;
use rollout::ALL;

use self::bench::{BY_LIST, Bench, EVERY, LISTED_ONLY, listing};
use super::*;
use crate::cold_start::ObstacleKind;
use crate::machines::{Machine, Stage};
use crate::marks::Kind;
use crate::request::{BmcPace, Power, Switch};
use crate::versions;
use crate::view::Node;

fn harms(result: anyhow::Result<Vec<String>>) -> Vec<Harm> {
    match result.map_err(anyhow::Error::downcast) {
        Ok(_) => Vec::new(),
        Err(Ok(Refused::Harm { harms, .. })) => harms.into_iter().collect(),
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn wrong_files_are_refused_by_their_harm() {
    use Harm::{LosingMachines, Unbootable};
    let small_pool = "subnet.'10.77.0.0/22'.pools = '10.77.0.101-10.77.0.103'";
    let wrong_mac = listing(LISTED_ONLY, &[1, 2, 3]) + "[node.m4]\nmac = '02:00:00:00:01:04'\n";
    let renamed = |top| listing(top, EVERY).replace("node.m", "node.n");
    for (before, after, expected) in [
        (LISTED_ONLY, String::new(), vec![LosingMachines]),
        (LISTED_ONLY, listing(LISTED_ONLY, &[1]), vec![LosingMachines]),
        (LISTED_ONLY, listing(LISTED_ONLY, &[1, 2]), vec![LosingMachines]),
        (LISTED_ONLY, listing(LISTED_ONLY, &[1, 3]), vec![]),
        (LISTED_ONLY, listing(LISTED_ONLY, &[1, 2, 3]), vec![]),
        (LISTED_ONLY, wrong_mac, vec![Unbootable]),
        (LISTED_ONLY, renamed(LISTED_ONLY), vec![]),
        ("", listing("all.kernel-args = 'init=/nope'", EVERY), vec![Unbootable]),
        ("", listing("all.image = 'os@9'", EVERY), vec![Unbootable]),
        ("", listing(small_pool, EVERY), vec![Unbootable]),
        (BY_LIST, listing(BY_LIST, &[]), vec![LosingMachines]),
        (BY_LIST, listing("", EVERY), vec![Unbootable]),
        (BY_LIST, renamed(BY_LIST), vec![LosingMachines]),
        (BY_LIST, listing(BY_LIST, &[1, 2, 3]), vec![]),
    ] {
        let bench = Bench::new(before);
        assert_eq!(harms(bench.set(&after, &[])), expected, "{after}");
        assert_eq!(harms(bench.set(&after, &expected)), [], "{after}");
    }
}

#[test]
fn a_running_node_before_the_previous_release_refuses_a_configuration_but_no_release() {
    let mut bench = Bench::new("");
    let peer = |name: &str, edition| Node { name: name.into(), edition, ..Node::default() };
    bench.peers = vec![peer("m1", PREVIOUS_EDITION), peer("m2", PREVIOUS_EDITION - 1)];
    let next = listing("all.timezone = 'UTC'", EVERY);
    for refused in [bench.set(&next, Harm::ALL), bench.reboot(&["m1"])] {
        let refusal = refused.unwrap_err().to_string();
        assert!(refusal.contains("bootfabric on m2: run `bootfabric upgrade`"), "{refusal}");
    }
    bench.set(&listing("", EVERY), &[]).unwrap();
    bench.roll_out(ALL, "2");

    bench.peers.pop();
    bench.set(&next, &[]).unwrap();
}

#[test]
fn other_hardware_is_a_replacement_only_for_a_few_machines_that_are_offline() {
    for top in [LISTED_ONLY, BY_LIST] {
        let mut bench = Bench::new(top);
        // DHCP would still recognise a machine by its UUID. The list needs both.
        let right = listing(top, EVERY).replace("uuid", if top == BY_LIST { "uuid" } else { "# uuid" });
        let one = right.replace("00:00:01", "00:01:01");
        assert_eq!(harms(bench.set(&one, &[])), [Harm::Unbootable], "{top}");
        for machine in &mut bench.machines {
            machine.is_online = false;
        }
        let all = right.replace("02:00:00", "02:00:01");
        assert_eq!(harms(bench.set(&all, &[])), [Harm::LosingMachines], "{top}");
        assert_eq!(bench.set(&one, &[]).unwrap(), [""; 0], "{top}");
        assert_eq!(bench.reported(), [], "{top}");
    }
}

#[test]
fn renaming_is_no_harm_for_machines_with_a_uuid_or_a_membership_by_hand() {
    let by_uuid = listing(LISTED_ONLY, EVERY).replace("mac = ", "# ");
    let bench = Bench::new(LISTED_ONLY);
    bench.set(&by_uuid, &[]).unwrap();
    assert_eq!(bench.set(&by_uuid.replace("node.m", "node.n"), &[]).unwrap(), [""; 0]);

    let bench = Bench::new(BY_LIST);
    for machine in ["m1", "m2", "m3", "m4"] {
        bench.admit(machine);
    }
    bench.set(&listing("", EVERY), &[]).unwrap();
    assert_eq!(bench.set(&listing("", EVERY).replace("node.m", "node.n"), &[]).unwrap(), [""; 0]);
}

#[test]
fn new_hardware_needs_an_address_although_the_old_one_was_in_repair() {
    let top = format!("{BY_LIST}\nsubnet.'10.77.0.0/22'.pools = '10.77.0.101-10.77.0.103'");
    let mut bench = Bench::new(BY_LIST);
    bench.run(Request::Mark { range: "m4".into(), kind: Some(Kind::Repair), reason: None }).unwrap();
    bench.machines[3] = Machine { is_online: false, mark: Some(Kind::Repair), ..bench.machines[3].clone() };
    let small_pool = listing(&top, EVERY);
    bench.set(&small_pool, &[]).unwrap();
    let replaced = small_pool.replace("00:00:04", "00:01:04").replace("3704", "3714");
    assert_eq!(harms(bench.set(&replaced, &[])), [Harm::Unbootable]);
}

#[test]
fn machines_that_have_left_need_no_address() {
    let mut bench = Bench::new("");
    bench.set(&listing("", &[1, 2]), &[]).unwrap();
    for machine in &mut bench.machines[2..] {
        machine.is_online = false;
    }
    let small_pool = listing("subnet.'10.77.0.0/22'.pools = '10.77.0.101-10.77.0.102'", &[1, 2]);
    assert_eq!(bench.set(&small_pool, &[]).unwrap(), [""; 0]);
    bench.machines[2].is_online = true;
    assert_eq!(bench.reported(), [(ObstacleKind::PoolTooSmall, 3)]);
}

#[test]
fn a_pool_is_too_small_also_for_machines_that_no_node_has_seen() {
    let mut bench = Bench::new("");
    bench.machines.clear();
    bench.cluster_view = ClusterView::NoNode;
    let small_pool = listing("subnet.'10.77.0.0/22'.pools = '10.77.0.101-10.77.0.102'", EVERY);
    assert_eq!(harms(bench.set(&small_pool, &[])), [Harm::Unbootable]);
    bench.cluster_view = ClusterView::Current;
    bench.set(&small_pool, &[]).unwrap();
    assert_eq!(bench.reported(), [(ObstacleKind::PoolTooSmall, 4)]);
}

#[test]
fn another_uuid_for_a_running_member_is_named() {
    let effects = Bench::new(BY_LIST).set(&listing(BY_LIST, EVERY).replace("4d3701", "4d3709"), &[]).unwrap();
    assert_eq!(effects, ["m1 would be admitted by the list only if the new `uuid` is right"]);
}

#[test]
fn only_machines_in_service_make_a_harm() {
    let off = |mark| Machine { mark, is_online: false, ..Machine::default() };
    for (cluster_view, seen, is_refused) in [
        (ClusterView::Current, Some(off(None)), true),
        (ClusterView::Current, Some(off(Some(Kind::Off))), true),
        (ClusterView::Current, Some(off(Some(Kind::Repair))), false),
        (ClusterView::Current, None, false),
        (ClusterView::NoMachines, None, false),
        (ClusterView::NoNode, None, true),
        (ClusterView::CutOff, None, true),
    ] {
        let mut bench = Bench::new(LISTED_ONLY);
        bench.cluster_view = cluster_view;
        bench.machines.retain(|_| seen.is_some());
        for (machine, seen) in bench.machines.iter_mut().zip(seen.iter().cycle()) {
            machine.mark = seen.mark;
            machine.is_online = seen.is_online;
        }
        assert_eq!(!harms(bench.set("", &[])).is_empty(), is_refused, "{cluster_view:?} {seen:?}");
    }
}

#[test]
fn a_dropped_machine_is_named_and_then_reported() {
    let mut bench = Bench::new(LISTED_ONLY);
    assert_eq!(bench.reported(), []);
    let effects = bench.set(&listing(LISTED_ONLY, &[1, 2, 3]), &[]).unwrap();
    assert_matches!(&effects[..], [one] if one.starts_with("m4 would count as unlisted"), "{effects:?}");
    assert_eq!(bench.reported(), [(ObstacleKind::NotListed, 1)]);
    assert_eq!(harms(bench.reboot(&["m4"])), [Harm::Unbootable]);
    bench.machines[3].is_online = false;
    assert_eq!(bench.reported(), []);
}

#[test]
fn the_right_files_bring_the_keys_back() {
    let other_hardware = listing(BY_LIST, EVERY).replace("4d3701", "4d3709");
    for (wrong, right, returns) in [
        (listing(BY_LIST, &[]), listing(BY_LIST, EVERY), true),
        (String::new(), listing(BY_LIST, EVERY), true),
        (listing(BY_LIST, &[]), other_hardware, false),
        // The way to replace all keys after a theft.
        (listing("", EVERY), listing(BY_LIST, EVERY), false),
    ] {
        let bench = Bench::new(BY_LIST);
        for _ in 0..2 {
            let key = bench.key_of("m1");
            bench.set(&wrong, Harm::ALL).unwrap();
            assert_eq!(bench.key_of("m1"), None);
            bench.set(&right, &[]).unwrap();
            assert!(bench.key_of("m1").is_some());
            assert_eq!(bench.key_of("m1") == key, returns, "{wrong}");
            let fabric = bench.fabric();
            assert!(configure::is_in_force(&fabric.heads, &fabric.choices().unwrap().configuration));
            if !returns {
                break;
            }
        }
    }
}

#[test]
fn a_revoked_key_does_not_return() {
    let bench = Bench::new(BY_LIST);
    let key = bench.key_of("m1");
    bench.run(Request::RevokeMember { member: "m1".into() }).unwrap();
    bench.set(&listing(BY_LIST, &[2, 3, 4]), &[]).unwrap();
    bench.admit("m1");
    bench.set(&listing(BY_LIST, EVERY), &[]).unwrap();
    assert!(bench.key_of("m1").is_some_and(|new| Some(new) != key));
}

#[test]
fn the_first_version_retires_and_the_way_back_stays() {
    let mut bench = Bench::new("");
    bench.roll_out(ALL, "2");
    bench.roll_out(ALL, "3");
    let fabric = bench.fabric();
    assert_eq!(ColdStart::of(&fabric.choices().unwrap()).in_use(None), [bench.id("3").unwrap()].into());
    assert_eq!(bench.keep_one(), ["2", "3"]);
    assert_eq!(bench.fabric().heads.object(&Head::image("os", Arch::X86_64)), bench.id("3"));
    assert_eq!(bench.remove("2", false).unwrap(), ["m[1-4] would have no way back to os@2"]);
}

#[test]
fn what_an_earlier_configuration_needs_stays_until_it_leaves_the_log() {
    for is_pin in [true, false] {
        let mut bench = Bench::new(if is_pin { "group.gpu.image = 'os@2'" } else { "group.gpu = {}" });
        if !is_pin {
            bench.roll_out("gpu", "2");
            bench.run_everywhere("1");
        }
        for number in 0..model::settings::MAX_EARLIER {
            assert_eq!(bench.keep_one(), ["1", "2", "3"]);
            assert_eq!(bench.fabric().rollouts().is_empty(), is_pin);
            bench.set(&listing(&format!("# {number}"), EVERY), &[]).unwrap();
        }
        assert_eq!(bench.keep_one(), ["1", "3"]);
        assert_eq!(bench.fabric().rollouts(), []);
    }
}

#[test]
fn the_right_files_bring_back_a_build_that_has_lost_its_name() {
    let bench = Bench::new("group.gpu = {}");
    let build = bench.id("2");
    let pinning = listing("group.gpu.image = 'os@2'", EVERY);
    let removal = bench.plan(Request::RemoveVersions { selector: "os@2".into(), force: false }).unwrap();
    bench.set(&pinning, &[]).unwrap();
    let mut both_sides = bench.store.signed_heads().unwrap();
    both_sides.extend(removal.publication().heads.iter().map(|head| head.clone().into()));
    bench.store.keep_signed_heads(&both_sides).unwrap();
    let change = bench.fabric().heads.lost().next().unwrap().basis.change.to_string();
    bench.run(Request::KeepChange { id: change.to_owned(), allowed: Vec::new() }).unwrap();
    assert_eq!(bench.id("2"), None);

    for wrong in ["group.gpu = {}", "# Again.\ngroup.gpu = {}"] {
        bench.set(&listing(wrong, EVERY), &[]).unwrap();
        bench.keep_one();
    }
    bench.set(&pinning, &[]).unwrap();
    let lookup = model::builds::look_up(&bench.fabric().heads, Head::CONFIG, "os", "2", Arch::X86_64);
    assert_eq!(lookup, build.map(model::builds::BuildLookup::Release));
}

#[test]
fn a_version_that_a_machine_loads_needs_force() {
    let mut bench = Bench::new("");
    bench.run_everywhere("2");
    bench.machines.truncate(1);
    bench.machines[0].stage = Stage::Booting;
    let error = bench.remove("2", false).unwrap_err().to_string();
    assert!(error.contains("booting os@2") && error.contains("m1") && error.contains("--force"), "{error}");
    bench.remove("2", true).unwrap();
    assert_eq!(bench.reported(), [(ObstacleKind::Stranded, 1)]);
}

#[test]
fn a_way_back_outranks_a_removal_that_its_signer_has_not_seen() {
    let mut bench = Bench::new("");
    bench.roll_out(ALL, "2");
    let old = bench.id("1");
    let fabric = bench.fabric();
    let removal = bench.plan(Request::RemoveVersions { selector: "os@1".into(), force: false }).unwrap();
    let back = bench
        .plan(Request::TakeBack { group: None, health: None, allowed: Vec::new(), waits: false })
        .unwrap();
    let mut heads = fabric.heads.clone();
    for head in removal.publication().heads.iter().chain(&back.publication().heads) {
        let _ = heads.merge(head);
    }
    let name = Head::version("os", "1", Arch::X86_64);
    assert_eq!((heads.object(&name), heads.lost_of(&name).len()), (old, 1));
}

#[test]
fn no_machine_reboots_into_nothing() {
    let bench = Bench::new("");
    let effects = bench.run(Request::StopDhcp).unwrap();
    assert_matches!(&effects[..], [one] if one.contains("m[1-4] would get no answer"), "{effects:?}");
    assert_eq!(harms(bench.reboot(&["m1"])), [Harm::Unbootable]);
    assert_eq!(harms(bench.start(ALL, "2", Restart::Firmware)), [Harm::Unbootable]);
    assert_eq!(harms(bench.start(ALL, "2", Restart::Kexec)), []);

    let bench = Bench::new("");
    bench.remove("1", true).unwrap();
    assert_eq!(bench.reported(), [(ObstacleKind::NoVersion, 4)]);
    assert_eq!(harms(bench.reboot(&["m1"])), [Harm::Unbootable]);
    let cycle = |allowed: &[Harm]| {
        bench.run(Request::Power(Power {
            range: "m2".into(),
            switch: Switch::Cycle(None),
            reason: String::new(),
            allowed: allowed.to_vec(),
            pace: BmcPace { limit: 1, timeout: 1 },
        }))
    };
    assert!(cycle(&[]).is_err() && cycle(&[Harm::Unbootable]).is_ok());
}

#[test]
fn a_harm_that_was_allowed_for_one_rollout_is_refused_for_the_next() {
    let mut bench = Bench::new("");
    bench.roll_out(ALL, "2");
    bench.run(Request::TakeBack { group: None, health: None, allowed: Vec::new(), waits: false }).unwrap();
    bench.set(&listing("all.kernel-args = 'init=/missing'", EVERY), &[Harm::Unbootable]).unwrap();
    assert_eq!(harms(bench.start(ALL, "3", Restart::Kexec)), [Harm::Unbootable]);
}

#[test]
fn a_machine_reboots_into_another_build_with_the_name_of_its_own() {
    let mut bench = Bench::new("group.gpu = {}");
    let first = bench.machines[0].clone();
    bench.run_everywhere("3");
    bench.machines[0] = first;
    bench.remove("3", true).unwrap();
    let mut again = Release { memory_needed_mib: 2, ..bench.release("3") };
    bench.sign(|signer| versions::add(signer, &mut again).map(drop));
    bench.set(&listing("group.gpu.kernel-args = 'init=/missing'", EVERY), &[Harm::Unbootable]).unwrap();
    let error = bench.start(ALL, "3", Restart::Kexec).unwrap_err().to_string();
    assert!(error.contains("m[3-4] would reboot, and would fail to start"), "{error}");
}

#[test]
fn a_marked_machine_fails_no_command() {
    let mut bench = Bench::new("");
    bench.start(ALL, "2", Restart::Kexec).unwrap();
    let broken = Machine { is_online: false, mark: Some(Kind::Repair), ..bench.machines[3].clone() };
    bench.run_everywhere("2");
    bench.machines[3] = broken;
    assert_eq!(bench.finish(ALL), [""; 0]);

    bench.run(Request::TakeBack { group: None, health: None, allowed: Vec::new(), waits: false }).unwrap();
    let (_, back) = bench.fabric().rollouts().remove(0);
    assert_eq!((back.machines.len(), back.skipped), (4, [3].into()));
    bench.run_everywhere("1");
    bench.finish(ALL);

    assert!(bench.reboot(&["m4"]).unwrap_err().to_string().contains("do not run a node: m4"));
    bench.reboot(&["m1", "m4"]).unwrap();
    assert_eq!(bench.fabric().rollouts()[0].1.machines, [[2, 0, 0, 0, 0, 1]]);
}
