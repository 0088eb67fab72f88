use std::collections::BTreeSet;

use operator::machines::System;
use proptest::prelude::*;
use rollout::status::{RolloutMachine, RolloutStatus};
use rollout::{Action, Rollout, State as Step};

use super::*;
use crate::downloads::Downloads;
use crate::explain::explain;
use crate::facts::{BootStage, ConfigProgress, DhcpFacts, Failure, FailureKind, LastStep, Lazy};
use crate::facts::{ConfigProblem, FaultKind, Obstacle, ProblemKind, Symptom};
use crate::feed::Feed;
use crate::overview::Overview;
use crate::text::rollout_summary::RolloutState;
use crate::text::{causes, faults};

fn running(number: usize) -> MachineStatus {
    MachineStatus {
        id: format!("52:54:00:00:{:02x}:{:02x}", number >> 8, number & 255),
        name: Some(format!("n{number:02}")),
        listed: true,
        address: Some(Ipv4Addr::from_bits(0x0a4d_0000 + u32::try_from(number).unwrap())),
        system: Some(System { image: "debian".into(), version: "12".into(), ..System::default() }),
        online: true,
        age: Some(1000),
        stage: Some(BootStage::Running),
        configured: Some(3),
        ..MachineStatus::default()
    }
}

/// Returns the kind of the failure `STEP: REASON`.
fn failure_kind(step: &str, reason: &str) -> FailureKind {
    if let Some(request) = model::identity::admission::Request::read(step, reason) {
        FailureKind::Admission(request)
    } else if step == crate::facts::ROLLOUT {
        FailureKind::Rollout(None)
    } else if BootStage::named(step).is_none() {
        FailureKind::Phase
    } else if reason.starts_with("refused: 503") {
        FailureKind::Busy
    } else if reason.starts_with("refused") {
        FailureKind::Refused
    } else {
        FailureKind::Broken
    }
}

/// Returns a machine whose boot has made no step for five minutes.
fn at(stage: &str, class: &str, last: &str, failure: &str) -> MachineStatus {
    let failure =
        failure.split_once(": ").map(|(step, why)| Failure::new(failure_kind(step, why), step, why));
    MachineStatus {
        stage: BootStage::named(stage),
        class: (!class.is_empty()).then(|| class.into()),
        last: LastStep::named(last),
        failure,
        online: false,
        age: Some(300),
        ..running(1)
    }
}

fn facts(machines: impl IntoIterator<Item = MachineStatus>) -> Facts {
    Facts { now: 5000, generation: 3, machines: machines.into_iter().collect(), ..Facts::default() }
}

fn overview(facts: &Facts) -> Overview {
    Overview::new(facts, &machines(facts).iter().collect::<Vec<_>>())
}

#[test]
fn each_gap_of_a_boot_has_its_state_and_its_likeliest_cause() {
    use State::*;
    let unseen = MachineStatus { age: None, ..at("", "", "", "") };
    let waits = "waiting: this machine waits to be admitted, its id is 3f9c";
    for (machine, state, gap, cause) in [
        (MachineStatus { id: "n01".into(), ..unseen.clone() }, Unseen, "discover", "no `mac`"),
        (unseen.clone(), Unseen, "discover", "does not boot from the network"),
        (MachineStatus { offline_for: Some(300_000), ..unseen }, Down, "discover", "It is off"),
        (MachineStatus { online: false, ..running(1) }, Down, "discover", "It is off"),
        (
            MachineStatus { lazy: Lazy { waits: true, ..Lazy::default() }, ..running(1) },
            Failed,
            "root",
            "whole image",
        ),
        (
            MachineStatus { conditions: vec![Condition::RebootsOften(3)], ..running(1) },
            Failed,
            "reboots",
            "panics",
        ),
        (
            MachineStatus {
                conditions: vec![Condition::RebootsOften(3)],
                age: Some(5),
                ..at("kernel", "", "", "")
            },
            Failed,
            "reboots",
            "panics",
        ),
        (
            MachineStatus { conditions: vec![Condition::RebootsOften(3)], online: false, ..running(1) },
            Down,
            "discover",
            "It is off",
        ),
        (
            MachineStatus { conditions: vec![Condition::FewHolders], ..running(1) },
            Misconfigured,
            "holders",
            "root-cache",
        ),
        (at("dhcp", "bios-pxe", "offer", "dhcp: no subnet"), Failed, "offer", "relay"),
        (at("dhcp", "bios-pxe", "pool-full", ""), Failed, "offer", "pool"),
        (at("dhcp", "bios-pxe", "decline", ""), Failed, "offer", "Another host"),
        (at("dhcp", "uefi-pxe-7", "offer", ""), Silent, "request", "drops the offer"),
        (at("dhcp", "uefi-pxe-7", "proxy-offer", ""), Silent, "request", "other DHCP server"),
        (at("dhcp", "uefi-pxe-7", "ack", ""), Silent, "loader", "TFTP"),
        (at("dhcp", "", "", ""), Silent, "loader", "TFTP"),
        (at("loader", "uefi-pxe-7", "file", "loader: refused: no such file"), Failed, "loader", "no loader"),
        (at("loader", "uefi-pxe-7", "file", ""), Silent, "script", "Secure Boot"),
        (at("loader", "bios-pxe", "file", ""), Silent, "script", "loader hangs"),
        (at("dhcp", "uefi-ipxe", "ack", ""), Silent, "script", "blocks HTTP"),
        (at("script", "bios-ipxe", "file", ""), Silent, "kernel", "busy"),
        (
            MachineStatus {
                conditions: vec![Condition::NoRelease("none".into())],
                ..at("script", "", "", "")
            },
            Silent,
            "kernel",
            "no image",
        ),
        (at("kernel", "bios-ipxe", "file", "kernel: refused: 503 busy"), Booting, "kernel", "busy"),
        (at("kernel", "bios-ipxe", "file", "kernel: refused: 404"), Failed, "kernel", "No node has"),
        (at("kernel", "bios-ipxe", "file", ""), Silent, "first-stage-file", "does not fit"),
        (at("kernel", "uefi-http-16", "file", ""), Silent, "first-stage", "Secure Boot"),
        (at("first-stage", "bios-ipxe", "file", ""), Silent, "first-stage", "no driver"),
        (at("first-stage", "bios-ipxe", "file", "kernel: refused: 503"), Silent, "first-stage", "no driver"),
        (
            at("first-stage", "bios-ipxe", "file", "memory: of its last boot"),
            Silent,
            "first-stage",
            "no driver",
        ),
        (at("first-stage", "", "report", "memory: too little"), Failed, "phase:memory", "too little memory"),
        (at("first-stage", "", "report", "later: new"), Failed, "phase:later", "does not know"),
        (at("first-stage", "", "report", waits), Waiting, "admission", "has admitted it"),
        (
            at("first-stage", "", "report", "waiting: it was revoked, its id is 3f"),
            Waiting,
            "admission",
            "revoked",
        ),
        (at("first-stage", "", "report", ""), Silent, "node", "swarm"),
        (at("node", "", "", ""), Silent, "root", "memory"),
        (MachineStatus { online: true, ..at("node", "", "", "") }, Booting, "root", "large"),
        (MachineStatus { age: Some(5), ..at("dhcp", "bios-pxe", "offer", "") }, Booting, "request", "drops"),
        (
            MachineStatus { age: Some(5), booting_for: 900, ..at("script", "", "", "") },
            Failed,
            "kernel",
            "busy",
        ),
        (
            MachineStatus { age: Some(5), booting_for: 900, ..at("loader", "", "", "") },
            Failed,
            "script",
            "again",
        ),
        (
            MachineStatus { config: ConfigProgress::Failed("a failed".into()), ..running(1) },
            Misconfigured,
            "configuration",
            "entry",
        ),
    ] {
        let explained = explain(&facts([machine.clone()]), "n01").unwrap();
        assert_eq!((explained.machine.state, explained.gap.as_str()), (state, gap), "{machine:?}");
        assert!(explained.causes[0].cause.contains(cause), "{explained:?}");
        assert!(!explained.machine.note.is_empty() || state == Unseen, "{explained:?}");
    }
}

#[test]
fn a_mark_explains_only_what_it_says() {
    use operator::marks::{Kind, Mark};
    let down = MachineStatus { online: false, ..running(1) };
    let failed = at("first-stage", "", "report", "memory: too little");
    let misconfigured =
        MachineStatus { config: ConfigProgress::Failed("a.service failed".into()), ..running(1) };
    for (machine, kind, seconds, state, text) in [
        (&down, Kind::Off, 9000, State::Off, "off for 2 h: a fan"),
        (&running(1), Kind::Off, 5, State::Running, "marked as off"),
        (&misconfigured, Kind::Off, 5, State::Misconfigured, "a.service"),
        (&failed, Kind::Off, 5, State::Off, "Reported: too little"),
        (&down, Kind::On, 899, State::Booting, "starting its firmware"),
        (&down, Kind::On, 900, State::Down, "went down"),
        (&down, Kind::Repair, 5, State::Repair, "a fan"),
        (&misconfigured, Kind::Repair, 5, State::Repair, "mark clear n01"),
    ] {
        let mark = Some(Mark { kind, reason: "a fan".into(), operator: "ann".into(), signed_at: None });
        let facts = facts([MachineStatus { mark, marked_for: Some(seconds), ..machine.clone() }]);
        let explained = explain(&facts, "n01").unwrap();
        let lines = terminal::explanation(&explained).join("\n");
        assert!(explained.machine.state == state && lines.contains(text), "{lines}");
        let Overview { problems, config_errors, .. } = overview(&facts);
        assert_eq!(
            (problems.len(), config_errors),
            (state.needs_person().into(), (state == State::Misconfigured).into())
        );
    }
}

#[test]
fn an_unseen_machine_says_that_its_mark_has_ended() {
    let unseen = MachineStatus { age: None, conditions: vec![Condition::MarkHasEnded], ..at("", "", "", "") };
    let machine = machines(&facts([unseen])).remove(0);
    assert_eq!((machine.state, machine.note.as_str()), (State::Unseen, "its mark has ended"));
}

#[test]
fn the_error_of_one_machine_is_not_given_to_others() {
    let detail = |errors: [&str; 2]| {
        let failed = |(number, error): (usize, &str)| MachineStatus {
            config: ConfigProgress::Failed(error.into()),
            ..running(number)
        };
        overview(&facts((1..).zip(errors).map(failed))).problems.remove(0).detail
    };
    assert_eq!(detail(["no disk", "no disk"]), "no disk");
    assert_eq!(detail(["no disk", "no user"]), "n01: no disk");
}

#[test]
fn a_healthy_machine_needs_nobody() {
    let takes_over = MachineStatus { online: false, age: Some(20), offline_for: Some(1), ..running(1) };
    let applies = MachineStatus { config: ConfigProgress::Waits("mount /home".into()), ..running(1) };
    for machine in [
        running(1),
        takes_over,
        applies,
        MachineStatus { conditions: vec![Condition::NeedsReboot(None)], ..running(1) },
    ] {
        let explained = explain(&facts([machine]), "52-54-00-00-00-01").unwrap();
        assert_eq!((explained.machine.state, explained.causes.len()), (State::Running, 0), "{explained:?}");
    }
    let laptop = MachineStatus { system: None, configured: None, online: false, ..running(2) };
    assert_eq!(overview(&facts([running(1), laptop])).sentence, "The only machine is up.");
}

#[test]
fn the_age_of_a_report_is_not_shown_as_the_time_that_a_machine_has_run() {
    let misconfigured =
        MachineStatus { config: ConfigProgress::Failed("a unit failed".into()), ..running(1) };
    for (machine, state) in [(running(1), "running"), (misconfigured, "misconfigured")] {
        let facts = facts([machine]);
        let explained = explain(&facts, "n01").unwrap();
        let row = terminal::table(&[&explained.machine], facts.now).remove(1);
        for line in [row, terminal::explanation(&explained).remove(0)] {
            assert!(line.contains(state) && !line.contains(" for "), "{line}");
        }
    }
}

#[test]
fn a_machine_shows_when_it_booted_as_long_as_it_is_up() {
    let line = |machine| {
        let facts = facts([MachineStatus { uptime: Some(7200), ..machine }]);
        terminal::table(&[&machines(&facts)[0]], facts.now).remove(1)
    };
    assert!(line(running(1)).ends_with("running, booted 2 h ago"));
    assert!(!line(MachineStatus { online: false, ..running(1) }).contains("booted"));
}

#[test]
fn explain_does_not_suggest_to_reboot_the_last_holder_of_an_image() {
    let reboots = |conditions| {
        let facts = facts([MachineStatus { conditions, ..running(1) }]);
        explain(&facts, "n01")
            .unwrap()
            .commands
            .iter()
            .any(|command| command.line == "sudo bootfabric reboot n01")
    };
    assert!(reboots(vec![Condition::Behind]) && !reboots(vec![Condition::Behind, Condition::HasLastCopy]));
}

#[test]
fn the_start_of_a_foreign_image_is_an_event_with_a_text() {
    let mut feed = Feed::new(7);
    feed.update(facts([at("foreign", "", "file", "")]));
    assert_eq!(feed.changes(None).events[0].text, "started a foreign image");
}

#[test]
fn every_phase_of_the_first_stage_has_causes() {
    let phases = include_str!("../stage/phases.rs").split("        name: \"").skip(1);
    let phases: Vec<_> = phases.filter_map(|rest| rest.split('"').next()).collect();
    assert!(phases.contains(&"hand-over"));
    for phase in phases {
        assert!(!causes::of_phase(phase).is_empty(), "{phase}");
    }
}

#[test]
fn a_machine_that_no_node_has_seen_gets_the_fabrics_own_reasons_first() {
    let dhcp = DhcpFacts { listed_only: true, pool_full: true, ..DhcpFacts::default() };
    let facts = Facts { dhcp, ..facts([running(1)]) };
    let causes = explain(&facts, "02:00:00:00:00:09").unwrap().causes;
    assert!(causes[0].cause.contains("strangers") && causes[1].cause.contains("pool"), "{causes:?}");
    assert_eq!(explain(&facts, "10.77.0.1").unwrap().machine.name, "n01");
    assert!(explain(&facts, "n\x1b2").unwrap_err().starts_with("no machine is called `n\\u{1b}2`"));
}

#[test]
fn commands_contain_no_text_of_a_machine() {
    let hostile = MachineStatus { name: Some("$(reboot)".into()), has_bmc: true, ..at("kernel", "", "", "") };
    let waiting = at("node", "", "", "waiting: waits to be admitted, its id is 3f9c`reboot`");
    let lines = |machine: MachineStatus| {
        let commands = explain(&facts([machine.clone()]), &machine.id).unwrap().commands;
        commands.into_iter().map(|command| command.line).collect::<Vec<_>>()
    };
    assert_eq!(
        lines(hostile),
        ["sudo bootfabric console 52:54:00:00:00:01", "sudo bootfabric power cycle 52:54:00:00:00:01"]
    );
    assert_eq!(lines(waiting), ["sudo bootfabric member admit 3f9c"]);
}

fn rollout(steps: &[Step]) -> RolloutStatus {
    let step = |(number, state): (usize, &Step)| {
        let MachineStatus { id: mac, name, .. } = running(number);
        RolloutMachine { mac, name: name.unwrap(), state: *state, online: true, ..RolloutMachine::default() }
    };
    RolloutStatus {
        scope: "all".into(),
        rollout: Rollout {
            image: "debian".into(),
            from: "12".into(),
            to: "13".into(),
            canary: 1,
            max_down: 1,
            patience: 600,
            ..Rollout::default()
        },
        machines: (1..).zip(steps).map(step).collect(),
        held_by_member: false,
        blocked: false,
        in_conflict: false,
        health_timeout: 0,
    }
}

#[test]
fn a_machine_that_a_rollout_reboots_is_not_down_until_it_stays_away() {
    let mut facts = facts([MachineStatus { online: false, ..running(1) }, running(2)]);
    facts.rollouts = vec![rollout(&[Step::Restarting, Step::Staged])];
    facts.rollouts[0].machines[0].online = false;
    assert_eq!(overview(&facts).sentence, "1 of 2 machines is up.");
    assert_eq!(machines(&facts)[0].state, State::Upgrading);
    facts.rollouts[0].machines[0].seconds = 9000;
    assert_eq!(
        overview(&facts).sentence,
        "1 of 2 machines is up; n01 did not come back from the rollout; the rollout of all is stuck."
    );
    assert_eq!(overview(&facts).rollouts[0].commands[0].line, "sudo bootfabric rollout skip n01 --group all");
    facts.rollouts[0].rollout.action = Action::Hold;
    assert_eq!(overview(&facts).rollouts[0].state, RolloutState::Paused);
    facts.rollouts = vec![rollout(&[Step::Healthy; 2])];
    assert_eq!(overview(&facts).rollouts[0].state, RolloutState::Done);
    facts.rollouts[0].rollout.action = Action::Finished;
    assert_eq!(overview(&facts).rollouts, []);
}

#[test]
fn a_node_that_has_lost_all_machines_doubts_its_own_link() {
    let lost = |number| MachineStatus { online: false, offline_for: Some(30), ..running(number) };
    let sentence = |lost_peers| overview(&Facts { lost_peers, ..facts([1, 2].map(lost)) }).sentence;
    assert_eq!(sentence(false), "0 of 2 machines are up; n[01-02] went down.");
    assert!(sentence(true).starts_with(&sentence(false)) && sentence(true).ends_with("check its link."));
}

#[test]
fn the_summary_of_64_machines_has_a_few_lines() {
    let mut facts = facts((1..=64).map(running));
    assert_eq!(overview(&facts).sentence, "All 64 machines are up.");
    for (place, offline_for) in [(61, 200), (62, 500)] {
        facts.machines[place].online = false;
        facts.machines[place].offline_for = Some(offline_for);
    }
    let MachineStatus { id, name, .. } = running(64);
    facts.machines[63] = MachineStatus { id, name, ..at("node", "", "", "root: no peer") };
    let all = machines(&facts);
    let lines =
        terminal::summary(&overview(&facts).sentence, &all.iter().collect::<Vec<_>>(), &[], &[], facts.now);
    let expected = "\
61 of 64 machines are up; n64 failed in the phase root; n[62-63] went down.
  n[01-61]  running, debian 12
  n64       failed
  n[62-63]  down

needs a person (3)
  n64       failed in the phase root 5 min ago: no peer
  n[62-63]  went down, the first 8 min ago
  `bootfabric explain n64` shows the likely causes";
    assert_eq!(lines.join("\n"), expected);
}

#[test]
fn the_overview_stays_small_however_many_machines_fail_in_their_own_way() {
    let machine = |number: usize| MachineStatus {
        stage: Some(if number.is_multiple_of(2) { BootStage::Node } else { BootStage::Running }),
        failure: Some(Failure::new(FailureKind::Phase, &format!("phase{}", number % 500), &"x".repeat(150))),
        rack: Some(format!("r{}", number / 40)),
        percent: 100,
        sources: (1..=8).map(|step| (running((number * step * 37) % 4000).address.unwrap(), 12)).collect(),
        ..running(number)
    };
    let overview = overview(&facts((0..4000).map(machine)));
    assert!(overview.sentence.ends_with("; 1976 more need a person."), "{}", overview.sentence);
    assert!(serde_json::to_string(&overview).unwrap().len() < 20_000);
}

#[test]
fn downloads_are_summed_up_by_machine_then_by_rack() {
    let origin = MachineStatus { name: Some("origin".into()), system: None, configured: None, ..running(0) };
    let from = |number: usize, percent| (running(number).address.unwrap(), percent);
    let fed = |number: usize, sources| MachineStatus {
        percent: 100,
        sources,
        rack: Some(format!("r{}", number / 10)),
        ..running(number)
    };
    let few =
        Downloads::new(&[origin.clone(), fed(1, vec![from(0, 100)]), fed(2, vec![from(1, 80), from(0, 15)])]);
    assert_eq!(few.sentence, "origin sent about 1.1 copies of the root for 2 machines.");
    assert_eq!((few.by_machine, few.parts.join(" ")), (true, "origin n01 n02".to_owned()));
    let without_origin = Downloads::new(&[running(1), fed(2, vec![from(1, 100)])]);
    assert_eq!(without_origin.sentence, "n01 sent the most: about 1.0 copies of the root for 1 machine.");
    assert_eq!(few.flows, [(0, 1, 100), (0, 2, 15), (1, 2, 80)]);
    let chain = (1..20).map(|number| fed(number, vec![from(number - 1, 50), from(99, 10)]));
    let many = Downloads::new(&chain.chain([origin]).collect::<Vec<_>>());
    assert_eq!(many.sentence, "origin sent at least 0.5 copies of the root for 19 machines.");
    assert_eq!((many.by_machine, many.parts.join(" ")), (false, "origin r0 r1 others".to_owned()));
    assert_eq!(many.flows, [(0, 1, 50), (1, 1, 400), (1, 2, 50), (2, 2, 450), (3, 1, 90), (3, 2, 100)]);
}

#[test]
fn a_reader_gets_only_changes_and_time_alone_is_none() {
    let mut feed = Feed::new(7);
    let mut facts = facts((1..=4).map(running));
    feed.update(facts.clone());
    let first = feed.changes(None);
    assert_eq!((first.full, first.machines.len(), first.events[0].names.as_str()), (true, 4, "n[01-04]"));
    facts.now += 60;
    facts.machines.iter_mut().for_each(|machine| machine.age = Some(1061));
    feed.update(facts.clone());
    assert!(feed.is_current(first.cursor));

    facts.machines[0].online = false;
    let gone = facts.machines.remove(1).id;
    feed.update(facts);
    let next = feed.changes(Some(first.cursor));
    assert_eq!((next.full, next.machines.len(), next.removed), (false, 1, vec![gone]));
    assert_eq!(
        next.events.iter().map(|event| format!("{} {}", event.names, event.text)).collect::<Vec<_>>(),
        ["n01 went down"]
    );
    for foreign in ["8-1", "7-99"] {
        assert!(feed.changes(foreign.parse().ok()).full, "{foreign}");
    }
}

#[test]
fn events_that_nobody_watched_keep_their_own_time() {
    let mut feed = Feed::new(7);
    let mut facts = facts([running(1)]);
    feed.update(facts.clone());
    facts.now = 5200;
    facts.machines[0].online = false;
    facts.machines[0].offline_for = Some(150);
    feed.update(facts);
    let events = feed.changes(None).events;
    let events: Vec<_> = events.iter().map(|event| (event.at, event.text.as_str())).collect();
    assert_eq!(events, [(4000, "reported the state running"), (5050, "went down")]);
}

#[test]
fn a_node_that_has_just_started_reports_no_machine_as_new_in_service() {
    let mut feed = Feed::new(7);
    let unseen = MachineStatus { age: None, stage: None, online: false, ..running(1) };
    for machine in [unseen, MachineStatus { online: false, ..running(1) }, running(1)] {
        feed.update(facts([machine]));
    }
    let events: Vec<_> = feed.changes(None).events.into_iter().map(|event| (event.at, event.text)).collect();
    assert_eq!(events, [(4000, "reported the state running".to_owned())]);
}

#[test]
fn a_reader_that_is_far_behind_shares_the_full_answer() {
    let mut feed = Feed::new(7);
    let start = feed.changes(None).cursor;
    feed.update(facts((1..=2000).map(running)));
    let cursor = feed.changes(None).cursor;
    feed.update(facts((1..=2100).map(running)));
    assert!(!feed.continues(start) && feed.continues(cursor));
}

#[test]
fn a_reader_that_missed_too_many_removals_gets_everything() {
    let mut feed = Feed::new(7);
    feed.update(facts((1..=2000).map(running)));
    let cursor = feed.changes(None).cursor;
    feed.update(facts([running(1)]));
    assert!(feed.changes(Some(cursor)).full && feed.continues(feed.changes(None).cursor));
}

proptest! {
    /// The full answer is the oracle of the changes, however many updates a reader skips.
    #[test]
    fn changes_add_up_to_everything(
        steps in prop::collection::vec((prop::collection::btree_map(0_usize..6, any::<bool>(), 0..6), any::<bool>()), 1..12)
    ) {
        let mut feed = Feed::new(7);
        let mut reader = feed.changes(None);
        for (online, reads) in steps {
            feed.update(facts(online.into_iter().map(|(number, online)| MachineStatus { online, ..running(number) })));
            if reads {
                reader.apply(feed.changes(Some(reader.cursor)));
                let all = feed.changes(None);
                prop_assert_eq!((&reader.machines, &reader.overview), (&all.machines, &all.overview));
            }
        }
    }
}

fn with_fault(kind: FaultKind, machine: MachineStatus) -> MachineStatus {
    let obstacle = match kind {
        FaultKind::Blocked => Some(Obstacle::Firewall { tcp: vec![80], udp: Vec::new() }),
        FaultKind::PortTaken => Some(Obstacle::PortTaken(80)),
        _ => None,
    };
    MachineStatus {
        conditions: [Condition::Fault(Symptom::new(kind, "words".into()))]
            .into_iter()
            .chain(obstacle.map(|obstacle| Condition::Unreachable(obstacle, "words".into())))
            .collect(),
        online: kind != FaultKind::Revoked,
        ..machine
    }
}

#[test]
fn every_fault_needs_a_person_on_a_machine_and_on_an_operators_computer() {
    let operator = MachineStatus { system: None, configured: None, ..running(1) };
    for kind in FaultKind::ALL {
        assert!(
            include_str!("../../docs/09-troubleshooting/03-nodes.md")
                .contains(&format!("| `{}` |", kind.name()))
        );
        for machine in [running(1), operator.clone()] {
            let facts = facts([with_fault(kind, machine), running(2)]);
            let overview = overview(&facts);
            let problems: Vec<_> = overview
                .problems
                .iter()
                .map(|problem| (problem.names.as_str(), problem.note.as_str()))
                .collect();
            let port = if kind == FaultKind::Blocked { " on port 80" } else { "" };
            let note = format!("{}{port}", faults::note(kind));
            assert_eq!(problems, [("n01", note.as_str())]);
            assert_eq!(overview.faults, [(kind.name().to_owned(), 1)].into());
            let explained = explain(&facts, "n01").unwrap();
            assert_eq!(explained.machine.faults, [kind.name()]);
            assert!(explained.causes.iter().any(|listed| listed.cause == faults::cause(kind).0), "{kind:?}");
        }
    }
}

#[test]
fn only_a_fault_that_harms_boots_comes_before_an_error_of_the_configuration() {
    let broken = MachineStatus { config: ConfigProgress::Failed("no such user".into()), ..running(1) };
    for (kind, gap) in [(FaultKind::StoreFull, "store-full"), (FaultKind::Repaired, "configuration")] {
        let explained = explain(&facts([with_fault(kind, broken.clone())]), "n01").unwrap();
        assert_eq!(explained.gap, gap);
        assert!(explained.causes.iter().any(|listed| listed.cause == faults::cause(kind).0));
    }
}

#[test]
fn the_guide_names_every_state_and_every_field() {
    let mut facts = facts([
        MachineStatus {
            percent: 50,
            rack: Some("r".into()),
            groups: vec!["g".into()],
            conditions: vec![Condition::Behind],
            ..at("node", "", "", "root: x")
        },
        MachineStatus { uptime: Some(9), ..running(2) },
    ]);
    facts.rollouts = vec![rollout(&[Step::Staged])];
    let mut feed = Feed::new(7);
    feed.update(facts.clone());
    let mut left = vec![serde_json::json!([feed.changes(None), explain(&facts, "n01").unwrap()])];
    let mut names = BTreeSet::new();
    while let Some(value) = left.pop() {
        names.extend(value.as_object().into_iter().flat_map(|fields| fields.keys().cloned()));
        left.extend(value.as_object().into_iter().flat_map(|fields| fields.values().cloned()));
        left.extend(value.as_array().into_iter().flatten().cloned());
    }
    assert!(names.contains("misconfigured") && names.contains("remedy"));
    let states = include_str!("../../docs/06-operations/09-status.md");
    let mut sections = include_str!("../../docs/10-reference/04-routes.md").split("\n## ");
    let fields = sections.find(|section| section.starts_with("/fleet.json")).unwrap();
    let documented = [states, fields].concat();
    names.retain(|name| !documented.contains(&format!("`{name}`")));
    assert_eq!(names, BTreeSet::new());
}

#[test]
fn an_image_that_no_node_has_is_named_first_of_all() {
    use super::images::{ImageCopies, Risk};
    let image = |name: &str, risk| ImageCopies { image: name.into(), copies: 0, risk, note: "why".into() };
    let images =
        vec![image("gpu 1", Some(Risk::NoCopy)), image("web 2", Some(Risk::OneCopy)), image("os 3", None)];
    let facts = Facts { images, machines: vec![running(1)], ..Facts::default() };
    let overview = overview(&facts);
    assert_eq!(overview.sentence, "The only machine is up; no node has the image gpu 1.");
    let all = machines(&facts);
    let lines = terminal::of_fabric(&overview, &all.iter().collect::<Vec<_>>(), facts.now);
    assert_eq!(lines[lines.len() - 3..], ["\nimages at risk (2)", "  gpu 1  why", "  web 2  why"]);
}

#[test]
fn a_machine_without_memory_for_an_overlay_is_advised_to_use_a_cache() {
    let machine = at("first-stage", "", "report", "memory: os 1 needs 484 MiB of memory as overlay");
    let remedy = explain(&facts([machine]), "n01").unwrap().causes.remove(0).remedy;
    assert!(remedy.contains("root-cache") && !remedy.contains("root=overlay"), "{remedy}");
}

#[test]
fn without_ipv4_a_machine_goes_by_its_ipv6_address() {
    let families = model::families::Families::Ipv6("fd12::/64".parse().unwrap());
    let facts = facts([MachineStatus { families, ..running(1) }]);
    let explained = explain(&facts, "FD12:0::a4d:1").unwrap();
    let lines = terminal::explanation(&explained).join("\n");
    assert!(lines.contains("ssh root@fd12::a4d:1 ") && !lines.contains("10.77.0.1"), "{lines}");
    let json = serde_json::to_value(&explained.machine).unwrap();
    assert_eq!(json["address"], "10.77.0.1");
    assert_eq!(json["ipv6"], "fd12::a4d:1");
    assert!(explain(&facts, "fd13::a4d:1").is_err());
}

#[test]
fn only_a_fabric_with_a_prefix_has_the_causes_of_ipv6() {
    let failure = Some(Failure::new(FailureKind::Broken, "dhcp", "it chose another server"));
    let unanswered = MachineStatus { failure, ..at("dhcp", "uefi-x64-ipxe", "offer", "") };
    let unseen = MachineStatus { id: "02:00:00:00:00:09".into(), ..MachineStatus::default() };
    for machine in [unseen, at("loader", "uefi-x64-pxe", "", ""), unanswered] {
        for (has_ipv6, ipv6_only) in [(false, false), (true, false), (true, true)] {
            let dhcp = DhcpFacts { has_ipv6, ipv6_only, ..DhcpFacts::default() };
            let explained = explain(&Facts { dhcp, ..facts([machine.clone()]) }, &machine.id).unwrap();
            let routers = explained.causes.iter().filter(|cause| cause.cause.contains("flag M")).count();
            assert_eq!(routers, usize::from(has_ipv6), "{explained:?}");
            assert_eq!(explained.machine.detail == "it chose another server", machine.failure.is_some());
        }
    }
}

#[test]
fn a_machine_that_is_lost_just_after_a_change_is_explained_by_that_change() {
    let first_cause = |machine: MachineStatus| {
        let facts = Facts { changes: vec![(2, 1000), (3, 300)], ..facts([machine]) };
        explain(&facts, "n01").unwrap().causes.remove(0)
    };
    for (offline_for, begins) in [
        (Some(270), "Configuration 3 may have cut it off: it was lost within 30 s"),
        (Some(990), "Configuration 2 may"),
        (Some(100), "It is off"),
        (Some(2000), "It is off"),
        (None, "It is off"),
    ] {
        let cause = first_cause(MachineStatus { online: false, offline_for, ..running(1) }).cause;
        assert!(cause.starts_with(begins), "{offline_for:?}: {cause}");
    }
    for (offline_for, uptime, has_risky_entries, is_suspect) in [
        (100, 110, true, true),
        (100, 110, false, false),
        (100, 9000, true, false),
        (2000, 2010, true, false),
    ] {
        let lost = MachineStatus {
            online: false,
            offline_for: Some(offline_for),
            uptime: Some(uptime),
            has_risky_entries,
            ..running(1)
        };
        let mut causes = explain(&facts([lost]), "n01").unwrap().causes;
        assert!(causes[0].cause.starts_with("It is off"));
        let cause = causes.pop().unwrap().cause;
        assert_eq!(cause.contains("just after its system had started"), is_suspect, "{cause}");
    }
    let problem = ConfigProblem { kind: ProblemKind::UndoneEntries, text: "any words".into() };
    let remedy = first_cause(MachineStatus { config: ConfigProgress::Failed(problem), ..running(1) }).remedy;
    assert!(remedy.contains("with the same files"), "{remedy}");
}
