//! Tests what `status`, `config status`, `rollout status` and `explain` print about one machine in each situation.

use std::fmt::Write;

use model::identity::admission::Request;
use operator::machines::System;
use operator::marks::{Kind, Mark};
use proptest::prelude::*;
use rollout::status::{RolloutMachine, RolloutStatus};
use rollout::upgrade::Trouble;
use rollout::{Rollout, State as Step};

use crate::facts::{
    BootStage, Condition, ConfigProblem, ConfigProgress, Facts, Failure, FailureKind, FaultKind, LastStep,
    MachineStatus, Obstacle, ProblemKind, Symptom,
};
use crate::feed::Feed;
use crate::overview::Overview;
use crate::text::config::Summary;
use crate::{State, explain, terminal, text};

fn running() -> MachineStatus {
    MachineStatus {
        id: "52:54:00:00:00:01".into(),
        name: Some("n1".into()),
        listed: true,
        address: Some([10, 77, 0, 11].into()),
        system: Some(System { image: "debian".into(), version: "12".into(), ..System::default() }),
        online: true,
        age: Some(1000),
        stage: Some(BootStage::Running),
        configured: Some(3),
        ..MachineStatus::default()
    }
}

fn down() -> MachineStatus {
    MachineStatus { online: false, offline_for: Some(30), ..running() }
}

fn booting(stage: BootStage, age: u64, failure: Option<Failure>) -> MachineStatus {
    let last = Some(if failure.is_some() { LastStep::Report } else { LastStep::File });
    MachineStatus {
        stage: Some(stage),
        age: Some(age),
        last,
        failure,
        online: false,
        configured: None,
        ..running()
    }
}

fn misconfigured(kind: ProblemKind, text: &str) -> MachineStatus {
    MachineStatus { config: ConfigProgress::Failed(ConfigProblem { kind, text: text.into() }), ..running() }
}

fn marked(kind: Kind, machine: MachineStatus) -> MachineStatus {
    let mark = Mark { kind, reason: "a fan".into(), operator: "ann".into(), signed_at: None };
    MachineStatus { mark: Some(mark), marked_for: Some(60), ..machine }
}

fn step(state: Step, why: &str) -> RolloutMachine {
    RolloutMachine { state, why: why.into(), seconds: 20, ..RolloutMachine::default() }
}

fn troubled(trouble: Trouble, step: RolloutMachine) -> RolloutMachine {
    RolloutMachine { trouble: Some(trouble), ..step }
}

fn outside_of_rollouts() -> Vec<(&'static str, MachineStatus)> {
    let request = Request { id: "3f9c0a11".into(), is_revoked: false };
    let waits = Failure::new(FailureKind::Admission(request.clone()), "waiting", &request.to_string());
    let firewall = Condition::Unreachable(
        Obstacle::Firewall { tcp: vec![80], udp: Vec::new() },
        "n2 cannot reach 80/tcp".to_owned(),
    );
    let sick = |kind| running().with(Condition::Fault(Symptom::new(kind, "its words".into())));
    let phase = Failure::new(FailureKind::Phase, "memory", "too little");
    vec![
        ("running", running()),
        ("down", down()),
        ("unseen", MachineStatus { stage: None, age: None, online: false, configured: None, ..running() }),
        ("booting", booting(BootStage::Kernel, 5, None)),
        ("silent", booting(BootStage::Kernel, 300, None)),
        ("silent for long", booting(BootStage::Kernel, 3000, None)),
        ("failed phase", booting(BootStage::FirstStage, 5, Some(phase))),
        ("waiting", booting(BootStage::FirstStage, 5, Some(waits))),
        ("foreign", booting(BootStage::Foreign, 5, None)),
        ("applying", MachineStatus { configured: Some(2), ..running() }),
        ("mounting", MachineStatus { config: ConfigProgress::Waits("mount /home".into()), ..running() }),
        ("misconfigured", misconfigured(ProblemKind::Other, "a.service has failed")),
        ("retrying", misconfigured(ProblemKind::Retrying(1), "mount /home: retrying: no server")),
        (
            "undone",
            misconfigured(
                ProblemKind::UndoneEntries,
                "configuration 3 cut it off, so the change was undone: correct units.a",
            ),
        ),
        ("needs a reboot", running().with(Condition::NeedsReboot(Some("kernel-args".into())))),
        (
            "drift",
            running().with(Condition::Differs(model::drift::Drift {
                named: vec!["/etc/motd".into(), "/home".into()],
                more: 0,
            })),
        ),
        ("behind", running().with(Condition::Behind)),
        ("rebooting", running().with(Condition::RebootsOften(3))),
        ("firewall", running().with(firewall)),
        ("health check", sick(FaultKind::HealthCheck)),
        ("full store", sick(FaultKind::StoreFull)),
        (
            "missed change",
            MachineStatus {
                configured: Some(2),
                ..misconfigured(ProblemKind::NotTaken { lacks_space: true }, "No space left")
            },
        ),
        ("off", marked(Kind::Off, down())),
        ("repair", marked(Kind::Repair, misconfigured(ProblemKind::Other, "a.service has failed"))),
    ]
}

fn in_rollouts() -> Vec<(&'static str, MachineStatus, RolloutMachine)> {
    let restarts = "its node restarts again and again: see `journalctl -u bootfabric`";
    vec![
        ("staged", running(), step(Step::Staged, "for its turn")),
        ("staged and silent", down(), step(Step::Staged, "")),
        ("draining", running().with(Condition::Behind), step(Step::Draining, "")),
        ("draining again", running(), troubled(Trouble::KeepsRestarting, step(Step::Draining, restarts))),
        ("restarting", down(), step(Step::Restarting, "")),
        ("hung", down(), RolloutMachine { seconds: 3000, ..step(Step::Starting, "") }),
        ("returned", running(), step(Step::Returned, "not healthy after 600 s")),
        (
            "cannot resume",
            running(),
            troubled(Trouble::ResumeFails, step(Step::Failed, "resume: exit status 1")),
        ),
        ("unhealthy", running(), RolloutMachine { unhealthy: true, ..step(Step::Failed, "`check`: no GPU") }),
        ("check fails", running(), troubled(Trouble::CheckFails, step(Step::Checking, "`check`: no GPU"))),
        ("healthy", running(), step(Step::Healthy, "")),
    ]
}

fn rollout_of(machine: &MachineStatus, step: RolloutMachine) -> RolloutStatus {
    let step = RolloutMachine {
        mac: machine.id.clone(),
        name: "n1".into(),
        online: machine.online,
        silent_seconds: machine.offline_for,
        ..step
    };
    let [image, from, to] = ["debian", "12", "13"].map(str::to_owned);
    let rollout = Rollout { image, from, to, canary: 1, max_down: 1, patience: 600, ..Rollout::default() };
    RolloutStatus { scope: "all".into(), rollout, machines: vec![step], ..RolloutStatus::default() }
}

fn outputs(machine: MachineStatus, rollouts: Vec<RolloutStatus>) -> String {
    let facts = Facts { now: 5000, generation: 3, machines: vec![machine], rollouts, ..Facts::default() };
    let machines = crate::machines(&facts);
    let summary = Summary::new(&machines, 3);
    let machines: Vec<_> = machines.iter().collect();
    [
        ("status", terminal::of_fabric(&Overview::new(&facts, &machines), &machines, facts.now).join("\n")),
        ("config status", [vec![summary.headline()], summary.lines()].concat().join("\n")),
        ("rollout status", text::rollout::status(&facts.rollouts)),
        ("explain n1", terminal::explanation(&explain::explain(&facts, "n1").unwrap()).join("\n")),
    ]
    .map(|(command, text)| format!("$ {command}\n{}\n", text.trim_end()))
    .concat()
}

#[test]
fn each_situation_has_its_words() {
    let mut all = String::new();
    for (name, machine) in outside_of_rollouts() {
        writeln!(all, "===== {name}\n{}", outputs(machine, Vec::new())).unwrap();
    }
    for (name, machine, step) in in_rollouts() {
        let rollout = rollout_of(&machine, step);
        writeln!(all, "===== {name}\n{}", outputs(machine, vec![rollout])).unwrap();
    }
    insta::assert_snapshot!(all);
}

/// Generates a random machine that has the stage of one situation, and some traits of others.
fn any_machine() -> impl Strategy<Value = (MachineStatus, Option<RolloutMachine>)> {
    let situation = || prop::sample::select(outside_of_rollouts()).prop_map(|(_, machine)| machine);
    let turn = prop::option::of(prop::sample::select(in_rollouts()));
    let times = (prop::option::of(0_u64..1300), 0_u64..2500, prop::bool::weighted(0.2));
    (situation(), situation(), situation(), turn, times).prop_map(|(first, second, third, turn, times)| {
        let (offline_for, seconds, is_lost) = times;
        let online = first.online && !is_lost;
        let machine = MachineStatus {
            conditions: [first.conditions.clone(), second.conditions].concat(),
            config: second.config,
            mark: third.mark,
            online,
            offline_for: offline_for.filter(|_| !online),
            ..first
        };
        let is_excused = |step: &RolloutMachine| {
            machine.is_marked(Kind::Repair) || machine.is_marked(Kind::Off) && step.state == Step::Staged
        };
        let step = turn.map(|(.., step)| RolloutMachine { seconds, excused: is_excused(&step), ..step });
        (machine, step)
    })
}

proptest! {
    #[test]
    fn all_views_agree_on_whether_a_machine_needs_a_person((machine, step) in any_machine()) {
        let rollouts = Vec::from_iter(step.map(|step| rollout_of(&machine, step)));
        let facts = Facts { now: 5000, generation: 3, machines: vec![machine], rollouts, ..Facts::default() };
        let mut feed = Feed::new(1);
        feed.update(facts.clone());
        let overview = feed.overview();
        let json = serde_json::to_value(feed.changes(None)).unwrap();
        let state: State = serde_json::from_value(json["machines"][0]["state"].clone()).unwrap();
        let needs_person = state.needs_person();

        let status = terminal::of_fabric(overview, &feed.machines(), facts.now).join("\n");
        prop_assert_eq!(status.contains("needs a person (1)"), needs_person, "{}", status);
        let machines = feed.changes(None).machines;
        let config = Summary::new(&machines, 3);
        if config.foreign.is_empty() {
            let lines = config.lines().concat();
            prop_assert_eq!(lines.contains("needs a person"), needs_person, "{}", lines);
        }
        prop_assert_eq!(explain::explain(&facts, "n1").unwrap().machine.state, state);
        // The metric `bootfabric_machines` is these counts.
        let counted: usize = overview.counts.iter().filter(|(state, _)| state.needs_person()).map(|(_, count)| count).sum();
        prop_assert_eq!(counted == 1, needs_person);
        // `rollout status` offers to skip exactly the machines that need a person because of the rollout.
        let offers_skip = text::rollout::status(&facts.rollouts).contains("rollout skip n1");
        prop_assert!(!offers_skip || needs_person, "{}", status);
        prop_assert!(offers_skip || explain::explain(&facts, "n1").unwrap().gap != "rollout", "{}", status);
    }
}
