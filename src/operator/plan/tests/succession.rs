//! What follows a renamed machine or group, and what ends with replaced hardware.

use config::configuration::layer::Restart;
use fabric::trust::Arch;
use linux::mac::Mac;
use model::foreign::{LOCAL_DISK, once};
use rollout::operator::Amount;
use rollout::{ALL, Action, Rollout};

use super::bench::{Bench, EVERY, LISTED_ONLY, listing, set_config};
use crate::author::{Approver, Author};
use crate::commit::commit;
use crate::machines::Machine;
use crate::marks::{self, Kind};
use crate::plan::{Note, plan};
use crate::policy::{Policy, Right};
use crate::request::{Checks, Commands, Request, SetConfig, UndoConfig, Waves};
use crate::view::ClusterView;

fn files() -> String {
    listing(LISTED_ONLY, EVERY)
}

/// Returns the files in which m3 has another MAC address and another UUID.
fn with_new_m3() -> String {
    files().replace("00:00:03", "00:01:03").replace("3703", "3713")
}

fn set(text: &str) -> Request {
    Request::SetConfig(Box::new(set_config(text, &[])))
}

/// Carries out `request`, and returns its notes about new names and new hardware.
fn run_as(bench: &Bench, approver: Approver, request: Request) -> String {
    let author = Author { approver, ..bench.author() };
    let fabric = bench.fabric();
    let view = bench.view(&fabric);
    let planned = plan(&view, &author, request);
    let (plan, _) = planned.result.unwrap();
    commit(&bench, &view, &author, &plan).unwrap();
    let notes =
        planned.notes.iter().chain(plan.epilogue()).filter(|note| matches!(note, Note::Succession(_)));
    notes.map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

fn run(bench: &Bench, request: Request) -> String {
    run_as(bench, Approver::Owner, request)
}

/// Returns a job that may change the inventory, and may neither mark machines nor start rollouts.
fn job() -> Approver {
    let policy = Policy {
        rights: [Right::Config, Right::Inventory].into(),
        groups: [ALL.to_owned()].into(),
        images: ["os".to_owned()].into(),
        secrets: [].into(),
        canary: 1,
        soak: 0,
        max_down: Some(Amount::Percent(100)),
        commands: Commands::default(),
    };
    Approver::Policy { proposer: "ci".into(), policy: Box::new(policy) }
}

fn machine<'a>(bench: &'a mut Bench, name: &str) -> &'a mut Machine {
    bench.machines.iter_mut().find(|machine| machine.name == name).unwrap()
}

/// Switches the machine off, and marks it.
fn mark(bench: &mut Bench, name: &str, kind: Kind) {
    bench.run(Request::Mark { range: name.into(), kind: Some(kind), reason: Some("DIMM".into()) }).unwrap();
    let machine = machine(bench, name);
    machine.mark = Some(kind);
    machine.is_online = false;
}

fn marks_of<const N: usize>(bench: &Bench, names: [&str; N]) -> [Option<Kind>; N] {
    names.map(|name| marks::kind(&bench.fabric().heads, name))
}

fn rollout_of(bench: &Bench, group: &str) -> Option<Rollout> {
    bench.fabric().rollouts().into_iter().find(|(own, _)| own.text() == group).map(|(_, rollout)| rollout)
}

fn next_boot(bench: &Bench, name: &str) -> Vec<String> {
    let fabric = bench.fabric();
    let choices = fabric.choices().unwrap();
    choices.chooser().possible_boots(Some(name), Arch::X86_64).into_iter().map(|boot| boot.image).collect()
}

/// Lets a job set `text`, and end its waves if it has any.
fn propose(bench: &mut Bench, text: &str) -> String {
    let notes = run_as(bench, job(), set(text));
    let Some(waves) = bench.fabric().pending_waves() else { return notes };
    // The bench takes a machine as healthy if its version is the target.
    for system in bench.machines.iter_mut().filter_map(|machine| machine.system.as_mut()) {
        system.version.clone_from(&waves.to);
    }
    run_as(bench, job(), Request::Complete { id: waves.id, allowed: Vec::new() })
}

#[test]
fn replaced_hardware_holds_up_no_rollout() {
    let mut bench = Bench::new(LISTED_ONLY);
    bench.reboot(&["m3"]).unwrap();
    machine(&mut bench, "m3").is_online = false;
    let notes = run(&bench, set(&with_new_m3()));
    assert_eq!(notes, "note: the rollout of @reboot continues without the old hardware: m3");

    // A node lists a machine with a UUID until its successor boots.
    let old = machine(&mut bench, "m3").clone();
    bench.machines.push(Machine { mac: Some(Mac([2, 0, 0, 0, 1, 3])), is_online: true, ..old.clone() });
    bench.reboot(&["m1"]).unwrap();
    bench.finish("@reboot");
    bench.start(ALL, "2", Restart::Kexec).unwrap();
    let listed = rollout_of(&bench, ALL).unwrap().machines;
    assert!(listed.len() == 4 && !listed.contains(&old.mac.unwrap().0), "{listed:?}");
}

#[test]
fn a_rollout_ends_without_replaced_hardware_and_a_question() {
    let mut bench = Bench::new(LISTED_ONLY);
    bench.start(ALL, "2", Restart::Kexec).unwrap();
    machine(&mut bench, "m3").is_online = false;
    run(&bench, set(&with_new_m3()));
    bench.machines.remove(2);
    bench.run_everywhere("2");
    let rollout = rollout_of(&bench, ALL).unwrap();
    assert_eq!(rollout.skipped, [2].into());
    bench.plan(Request::Complete { id: rollout.id, allowed: Vec::new() }).unwrap();
    assert_eq!(bench.finish(ALL), [""; 0]);
}

#[test]
fn a_mark_and_a_one_time_boot_end_with_replaced_hardware() {
    let mut bench = Bench::new(LISTED_ONLY);
    bench.run(Request::BootOnce { image: LOCAL_DISK.into(), range: "m3".into(), cycle: None }).unwrap();
    machine(&mut bench, "m3").order = Some(LOCAL_DISK.into());
    mark(&mut bench, "m3", Kind::Repair);
    let notes = run(&bench, set(&with_new_m3()));
    assert!(
        notes.contains("`repair` ends with the old hardware: m3") && notes.contains("boot once"),
        "{notes}"
    );
    assert_eq!(marks_of(&bench, ["m3"]), [None]);
    assert!(once::signed(&bench.fabric().heads, None).is_empty());
}

#[test]
fn marks_follow_their_machines_unless_a_boot_has_ended_them() {
    let mut bench = Bench::new(LISTED_ONLY);
    for (name, kind) in [("m1", Kind::Repair), ("m2", Kind::Off), ("m2", Kind::Off), ("m3", Kind::Off)] {
        mark(&mut bench, name, kind);
    }
    machine(&mut bench, "m3").mark = None;
    let notes = run(&bench, set(&files().replace("node.m", "node.n")));
    assert!(notes.contains("`repair` moves to the new name: n1") && !notes.contains("n3"), "{notes}");
    assert_eq!(marks_of(&bench, ["m1", "m2", "m3", "n3"]), [None; 4]);
    let heads = bench.fabric().heads;
    assert_eq!(marks::of(&heads, "n1", 0).unwrap().reason, "DIMM");
    assert!(
        marks::of(&heads, "n2", 1).is_some(),
        "it has booted under its first mark, and not under the second"
    );
    assert!(marks::generation(&heads, "n3") > 1, "its next mark would count as ended");
}

#[test]
fn machines_that_swap_their_names_swap_their_marks() {
    let mut bench = Bench::new(LISTED_ONLY);
    mark(&mut bench, "m1", Kind::Repair);
    mark(&mut bench, "m2", Kind::Off);
    let swapped =
        files().replace("node.m1", "node.x").replace("node.m2", "node.m1").replace("node.x", "node.m2");
    run(&bench, set(&swapped));
    assert_eq!(marks_of(&bench, ["m1", "m2"]), [Some(Kind::Off), Some(Kind::Repair)]);
}

#[test]
fn without_a_node_only_the_mark_of_a_repair_moves() {
    let mut bench = Bench::new(LISTED_ONLY);
    mark(&mut bench, "m1", Kind::Repair);
    mark(&mut bench, "m2", Kind::Off);
    bench.machines.clear();
    bench.cluster_view = ClusterView::NoNode;
    let notes = run(&bench, set(&files().replace("node.m", "node.n")));
    assert!(notes.contains("if it does: n2"), "{notes}");
    assert_eq!(marks_of(&bench, ["n1", "n2"]), [Some(Kind::Repair), None]);
}

#[test]
fn a_mark_moves_at_the_end_of_waves_and_back_with_an_undo() {
    let mut bench = Bench::new(LISTED_ONLY);
    mark(&mut bench, "m1", Kind::Repair);
    let renamed = set_config(&files().replace("node.m", "node.n"), &[]);
    run(&bench, Request::SetConfig(Box::new(SetConfig { waves: Some(Waves::default()), ..renamed })));
    assert_eq!(marks_of(&bench, ["m1", "n1"]), [Some(Kind::Repair), None]);
    let notes = run(&bench, Request::Finish { group: None, allowed: Vec::new() });
    assert_eq!(notes, "note: the mark `repair` moves to the new name: n1");
    assert_eq!(marks_of(&bench, ["m1", "n1"]), [None, Some(Kind::Repair)]);

    let undo = UndoConfig { to: None, checks: Checks::default(), parent: None, allowed: Vec::new() };
    run(&bench, Request::UndoConfig(undo));
    assert_eq!(marks_of(&bench, ["m1", "n1"]), [Some(Kind::Repair), None]);
}

#[test]
fn a_job_that_may_not_mark_moves_marks_and_rollouts_and_ends_none() {
    let mut bench = Bench::new(LISTED_ONLY);
    bench.roll_out("gpu", "2");
    mark(&mut bench, "m1", Kind::Repair);
    mark(&mut bench, "m3", Kind::Repair);
    let notes = propose(&mut bench, &with_new_m3().replace("node.m1", "node.n1").replace("gpu", "cuda"));
    assert!(notes.contains("`repair` applies to the new hardware"), "{notes}");
    assert_eq!(marks_of(&bench, ["m1", "n1", "m3"]), [None, Some(Kind::Repair), Some(Kind::Repair)]);
    assert_eq!(next_boot(&bench, "m4"), ["os@2"]);
}

#[test]
fn a_job_that_may_not_mark_ends_no_turn() {
    let mut bench = Bench::new(LISTED_ONLY);
    bench.reboot(&["m3"]).unwrap();
    machine(&mut bench, "m3").is_online = false;
    let notes = propose(&mut bench, &with_new_m3());
    assert!(notes.contains("waits for the old hardware"), "{notes}");
    assert!(rollout_of(&bench, "@reboot").unwrap().skipped.is_empty());
}

#[test]
fn a_rollout_follows_its_group_to_a_new_name_and_back() {
    for is_finished in [true, false] {
        let bench = Bench::new(LISTED_ONLY);
        bench.start("gpu", "2", Restart::Kexec).unwrap();
        if is_finished {
            bench.finish("gpu");
        }
        let rollout = rollout_of(&bench, "gpu");
        let boots = next_boot(&bench, "m3");
        let notes = run(&bench, set(&files().replace("gpu", "cuda").replace("node.m4", "node.n4")));
        assert!(notes.contains("the rollout of gpu becomes that of cuda"), "{notes}");
        assert_eq!([rollout_of(&bench, "gpu"), rollout_of(&bench, "cuda")], [None, rollout.clone()]);
        assert_eq!(next_boot(&bench, "n4"), boots);

        run(&bench, set(&files()));
        assert_eq!([rollout_of(&bench, "gpu"), rollout_of(&bench, "cuda")], [rollout, None]);
    }
}

#[test]
fn a_group_that_is_merged_into_another_gets_a_warning_whose_remedy_works() {
    let mut bench = Bench::new(LISTED_ONLY);
    bench.roll_out("gpu", "2");
    let notes =
        run(&bench, set(&files().replace("gpu", "rack").replace("[node.m2]", "[node.m2]\ngroup = 'rack'")));
    assert!(notes.ends_with("`bootfabric rollout start os@2 --group rack`: m[3-4]"), "{notes}");
    assert_eq!(next_boot(&bench, "m2"), ["os@1"]);

    bench.roll_out("rack", "2");
    assert_eq!(rollout_of(&bench, "rack").unwrap().action, Action::Finished);
    assert_eq!(next_boot(&bench, "m3"), ["os@2"]);
}
