//! What `status`, `config status`, `rollout status` and `explain` print about one machine in each situation.

use std::fmt::Write;

use fleet::facts::{
    BootStage, Facts, Failure, FailureKind, FaultKind, LastStep, MachineFacts, Obstacle, Symptom,
};
use fleet::overview::Overview;
use fleet::{explain, text};
use model::identity::admission::Request;
use operator::marks::Mark;
use rollout::State as Step;
use rollout::status::{RolloutMachine, RolloutStatus};

use super::*;

fn running() -> MachineFacts {
    MachineFacts {
        id: "52:54:00:00:00:01".into(),
        name: "n1".into(),
        listed: true,
        address: Some([10, 77, 0, 11].into()),
        image: "debian".into(),
        version: "12".into(),
        online: true,
        age: Some(1000),
        stage: Some(BootStage::Running),
        configured: 3,
        ..MachineFacts::default()
    }
}

fn down() -> MachineFacts {
    MachineFacts { online: false, offline_for: Some(30), ..running() }
}

fn booting(stage: BootStage, age: u64, failure: Option<Failure>) -> MachineFacts {
    let last = Some(if failure.is_some() { LastStep::Report } else { LastStep::File });
    MachineFacts {
        stage: Some(stage),
        age: Some(age),
        last,
        failure,
        online: false,
        configured: 0,
        ..running()
    }
}

fn misconfigured(problem: &str) -> MachineFacts {
    MachineFacts { config: ConfigProgress::Failed(problem.into()), ..running() }
}

fn marked(kind: Kind, machine: MachineFacts) -> MachineFacts {
    let mark = Mark { kind, reason: "a fan".into(), operator: "ann".into(), signed_at: None };
    MachineFacts { mark: Some(mark), marked_for: Some(60), ..machine }
}

fn step(state: Step, why: &str) -> RolloutMachine {
    RolloutMachine { state, why: why.into(), seconds: 20, ..RolloutMachine::default() }
}

fn outside_of_rollouts() -> Vec<(&'static str, MachineFacts)> {
    let request = Request { id: "3f9c0a11".into(), is_revoked: false };
    let waits = Failure::new(FailureKind::Admission(request.clone()), "waiting", &request.to_string());
    let firewall =
        (Obstacle::Firewall { tcp: vec![80], udp: Vec::new() }, "n2 cannot reach 80/tcp".to_owned());
    let sick = |kind| MachineFacts { faults: vec![Symptom::new(kind, "its words".into())], ..running() };
    let phase = Failure::new(FailureKind::Phase, "memory", "too little");
    vec![
        ("running", running()),
        ("down", down()),
        ("unseen", MachineFacts { stage: None, age: None, online: false, configured: 0, ..running() }),
        ("booting", booting(BootStage::Kernel, 5, None)),
        ("silent", booting(BootStage::Kernel, 300, None)),
        ("silent for long", booting(BootStage::Kernel, 3000, None)),
        ("failed phase", booting(BootStage::FirstStage, 5, Some(phase))),
        ("waiting", booting(BootStage::FirstStage, 5, Some(waits))),
        ("foreign", booting(BootStage::Foreign, 5, None)),
        ("applying", MachineFacts { configured: 2, ..running() }),
        ("mounting", MachineFacts { config: ConfigProgress::Waits("mount /home".into()), ..running() }),
        ("misconfigured", misconfigured("a.service has failed")),
        ("retrying", misconfigured("mount /home: retrying: no server")),
        ("undone", misconfigured("configuration 3 cut it off, so the change was undone: correct units.a")),
        (
            "needs a reboot",
            MachineFacts { needs_reboot: true, reboot_reason: "kernel-args".into(), ..running() },
        ),
        ("behind", MachineFacts { behind: true, ..running() }),
        ("rebooting", MachineFacts { frequent_reboots: 3, ..running() }),
        ("firewall", MachineFacts { obstacle: Some(firewall), ..running() }),
        ("health check", sick(FaultKind::HealthCheck)),
        ("full store", sick(FaultKind::StoreFull)),
        ("off", marked(Kind::Off, down())),
        ("repair", marked(Kind::Repair, misconfigured("a.service has failed"))),
    ]
}

fn in_rollouts() -> Vec<(&'static str, MachineFacts, RolloutMachine)> {
    let restarts = "its node restarts again and again: see `journalctl -u bootfabric`";
    vec![
        ("staged", running(), step(Step::Staged, "for its turn")),
        ("staged and silent", down(), step(Step::Staged, "")),
        ("draining", MachineFacts { behind: true, ..running() }, step(Step::Draining, "")),
        ("draining again", running(), step(Step::Draining, restarts)),
        ("restarting", down(), step(Step::Restarting, "")),
        ("hung", down(), RolloutMachine { seconds: 3000, ..step(Step::Starting, "") }),
        ("returned", running(), step(Step::Returned, "not healthy after 600 s")),
        ("cannot resume", running(), step(Step::Failed, "resume: exit status 1")),
        ("unhealthy", running(), RolloutMachine { unhealthy: true, ..step(Step::Failed, "`check`: no GPU") }),
        ("healthy", running(), step(Step::Healthy, "")),
    ]
}

fn rollout_of(machine: &MachineFacts, step: RolloutMachine) -> RolloutStatus {
    let step = RolloutMachine { mac: machine.id.clone(), name: "n1".into(), online: machine.online, ..step };
    let [image, from, to] = ["debian", "12", "13"].map(str::to_owned);
    let rollout = Rollout { image, from, to, canary: 1, max_down: 1, patience: 600, ..Rollout::default() };
    RolloutStatus { group: "all".into(), rollout, machines: vec![step], ..RolloutStatus::default() }
}

fn outputs(machine: MachineFacts, rollouts: Vec<RolloutStatus>) -> String {
    let facts = Facts { now: 5000, generation: 3, machines: vec![machine], rollouts, ..Facts::default() };
    let machines = fleet::machines(&facts);
    let seen = facts.machines.iter().map(MachineStatus::from).collect();
    let mut summary = Summary::new(seen, &["n1".to_owned()].into(), 3).without_foreign(&|_| false);
    summary.excused = Excused::among(&machines);
    let reasons = facts.machines.iter().filter(|machine| machine.needs_reboot);
    summary.reboot_reasons =
        reasons.map(|machine| (machine.id.clone(), machine.reboot_reason.clone())).collect();
    let machines: Vec<_> = machines.iter().collect();
    [
        ("status", text::of_fabric(&Overview::new(&facts, &machines), &machines, facts.now).join("\n")),
        ("config status", [vec![summary.headline()], summary.lines()].concat().join("\n")),
        ("rollout status", crate::cli::rollout::print::status(&facts.rollouts)),
        ("explain n1", text::explanation(&explain::explain(&facts, "n1").unwrap()).join("\n")),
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
