//! What `rollout back`, `config undo` and a repeated job do after somebody has taken a change back.

use std::assert_matches;

use rollout::ALL;

use crate::author::{Approver, Author};
use crate::plan::tests::bench::{Bench, EVERY, listing, set_config};
use crate::plan::{Plan, Question, Refused, plan};
use crate::request::{Checks, Harm, Request, SetConfig, UndoConfig, Waves};

fn files(fields: &str) -> String {
    listing(fields, EVERY)
}

fn in_waves(fields: &str) -> Request {
    Request::SetConfig(Box::new(SetConfig {
        waves: Some(Waves::default()),
        ..set_config(&files(fields), &[])
    }))
}

fn back(group: Option<&str>) -> Request {
    Request::TakeBack { group: group.map(str::to_owned), health: None, allowed: Vec::new(), waits: false }
}

fn undo() -> Request {
    Request::UndoConfig(UndoConfig { to: None, checks: Checks::default(), parent: None, allowed: Vec::new() })
}

fn outdated<T: std::fmt::Debug>(result: anyhow::Result<T>) -> String {
    match result.unwrap_err().downcast() {
        Ok(Refused::Outdated(why)) => why,
        other => panic!("{other:?}"),
    }
}

#[test]
fn rollout_back_after_waves_leaves_an_older_rollout_alone() {
    for (end, advice) in [
        (undo(), "taken back already"),
        (Request::Finish { group: Some("@config".into()), allowed: Vec::new() }, "`bootfabric config undo`"),
    ] {
        let mut bench = Bench::new("");
        bench.roll_out(ALL, "2");
        assert!(bench.plan(back(None)).is_ok(), "the rollout is the last one");
        bench.run(in_waves("all.timezone = 'UTC'")).unwrap();
        bench.run(end).unwrap();
        let why = outdated(bench.plan(back(None)));
        assert!(why.contains(advice) && why.contains("--group all"), "{why}");
        assert!(bench.plan(back(Some(ALL))).is_ok());

        bench.roll_out(ALL, "3");
        assert!(bench.plan(back(None)).is_ok(), "the rollout is newer than the waves");
    }
}

/// Plans a proposal of files with these `fields`.
fn propose(bench: &Bench, fields: &str, parent: Option<u64>) -> anyhow::Result<Plan> {
    let author = Author { approver: Approver::Person { proposer: "ci".into() }, ..bench.author() };
    let request = SetConfig {
        no_undo: parent.is_none(),
        parent: parent.map(|generation| generation.to_string()),
        ..set_config(&files(fields), &[])
    };
    Ok(plan(&bench.view(&bench.fabric()), &author, Request::SetConfig(Box::new(request))).result?.0)
}

#[test]
fn a_job_does_not_repeat_waves_that_an_operator_has_taken_back() {
    const HARMFUL: &str = "all.timezone = 'UTC'\nall.vars.a = 1";
    for end in [undo(), back(None)] {
        let bench = Bench::new("");
        bench.run(in_waves(HARMFUL)).unwrap();
        bench.run(end).unwrap();
        let active = bench.fabric().settings().unwrap().generation;
        for repeated in [HARMFUL.to_owned(), format!("{HARMFUL}\nall.vars.b = 2")] {
            let why = outdated(propose(&bench, &repeated, None));
            assert!(why.contains("has taken this change back") && why.contains("--parent"), "{why}");
        }
        assert!(propose(&bench, "all.timezone = 'UTC'\nall.vars.a = 2", None).is_ok(), "a correction");
        assert!(propose(&bench, HARMFUL, Some(active)).is_ok());

        bench.set(&files("all.vars.b = 2"), &[]).unwrap();
        outdated(propose(&bench, &format!("{HARMFUL}\nall.vars.b = 2"), None));
        let own = bench.plan(in_waves(&format!("{HARMFUL}\nall.vars.b = 2"))).unwrap();
        assert_matches!(own.questions.as_slice(), [Question::SignUndoing(_)], "{:?}", own.questions);
    }
}

#[test]
fn an_undo_asks_before_it_brings_back_what_a_revert_has_removed() {
    let right = files("all.vars.a = 'right'");
    let wrong = files("all.vars.a = 'wrong'");
    let bench = Bench::new("");
    for (text, asks) in [
        (&right, false),
        (&wrong, false),
        (&right, true),
        (&wrong, false),
        (&right, true),
        (&String::new(), false),
    ] {
        bench.set(text, crate::plan::Harm::ALL).unwrap();
        let questions = bench.plan(undo()).unwrap().questions;
        let is_asked = matches!(questions.as_slice(), [Question::ReturnToReverted { .. }]);
        assert_eq!(is_asked, asks, "{text}: {questions:?}");
    }
}

#[test]
fn the_same_files_are_signed_again_only_for_a_machine_that_has_failed_or_differs() {
    let mut bench = Bench::new("");
    let repeat = |bench: &mut Bench| {
        let request = || Request::SetConfig(Box::new(set_config(&files(""), &[])));
        let notes = plan(&bench.view(&bench.fabric()), &bench.author(), request()).notes;
        let before = bench.fabric().settings().unwrap().generation;
        bench.run(request()).unwrap();
        let is_signed = bench.fabric().settings().unwrap().generation > before;
        (is_signed, notes.iter().map(ToString::to_string).collect::<String>())
    };
    assert_eq!(repeat(&mut bench), (false, String::new()));
    bench.machines[1].has_config_problem = true;
    let (is_signed, notes) = repeat(&mut bench);
    assert!(is_signed && notes.contains("m2 will try again"), "{notes}");
    bench.machines[1].has_config_problem = false;
    bench.machines[1].drift = Some(model::drift::Drift { named: vec!["/etc/motd".into()], more: 0 });
    assert_eq!(repeat(&mut bench), (true, "this overwrites what was changed on m2: /etc/motd".into()));
}

/// The undo cannot restore the removed build, so it signs the active files again instead of reversing the waves.
#[test]
fn a_job_does_not_repeat_undone_waves_whose_files_pin_a_removed_version() {
    const PINNED: &str = "all.image = 'os@2'";
    let harmful = format!("{PINNED}\nall.timezone = 'UTC'");
    let bench = Bench::new("");
    bench.set(&files(PINNED), &[]).unwrap();
    bench.remove("2", true).unwrap();
    let request = SetConfig { waves: Some(Waves::default()), ..set_config(&files(&harmful), Harm::ALL) };
    bench.run(Request::SetConfig(Box::new(request))).unwrap();
    bench.run(undo()).unwrap();
    assert!(!bench.fabric().waves().is_some_and(|waves| waves.is_back()), "the waves are reversed");
    let why = outdated(propose(&bench, &harmful, None));
    assert!(why.contains("has taken this change back"), "{why}");
}
