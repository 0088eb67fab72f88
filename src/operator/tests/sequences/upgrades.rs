//! Upgrades that are killed after any step, repeated with another program, taken back, or hit by a power failure.
//!
//! A node may have only the first heads of a step when the power fails, so each beginning of a step is judged too.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bootfabric_operator::plan::Outcome;
use bootfabric_operator::publish::Publication;
use bootfabric_operator::request::NewBuild;
use bootfabric_operator::versions;
use fabric::id::ObjectId;
use fabric::trust::Release;
use fastrand::Rng;
use rollout::operator::RolloutChange;
use rollout::{ALL, Action};

use crate::draw::{Beginning, Past};
use crate::files::{Files, MACHINES};
use crate::hosts::{self, Host, Power};
use crate::judge;
use crate::steps::{ANN, Command, Step};
use crate::table::{Shared, Table};
use crate::terminal::Terminal;
use crate::world::World;

/// Returns what the command line builds for `program`: each version that lacks it, with another first stage.
pub fn new_builds(terminal: &Terminal<'_>, program: u8) -> Vec<NewBuild> {
    let first_stage = terminal.shared.store.add_bytes(&[program]).unwrap();
    let mut builds = Vec::new();
    for version in versions::list(&terminal.table.fabric).unwrap() {
        let old = version.release.unwrap();
        if old.first_stage != first_stage {
            builds.push(NewBuild {
                old: version.id,
                release: Release { first_stage, ..old },
                signed: None,
                is_for_disks: false,
            });
        }
    }
    builds
}

fn release(table: &Table, id: ObjectId) -> Release {
    table.fabric.release(id).unwrap().unwrap()
}

/// Returns what each machine boots after a power failure, and the version to which `rollout back` returns it.
fn cold_start(shared: &Shared, table: &Table) -> BTreeMap<&'static str, (Release, Option<String>)> {
    let boot = |machine| {
        let answer = judge::ask(shared, table, machine, None);
        assert_eq!(answer.faults, BTreeSet::new(), "{machine} would not start");
        (machine, (release(table, answer.releases[0]), answer.way_back.map(|id| release(table, id).version)))
    };
    MACHINES.into_iter().map(boot).collect()
}

/// One sequence.
struct Run {
    world: World,
    /// What machines booted before the upgrade.
    before: BTreeMap<&'static str, (Release, Option<String>)>,
    /// The first stages that a machine has booted, or that the operator has given to machines that were all off.
    proven: Vec<fabric::content::BlobRef>,
    reached: BTreeSet<&'static str>,
}

impl Run {
    /// Runs a command, and checks each state that a node can have meanwhile. Returns whether it waits for a rollout.
    fn command(&mut self, command: &Command) -> anyhow::Result<bool> {
        let before = self.world.cluster.clone();
        let done = self.world.run_unchecked(ANN, command)?;
        if matches!(command, Command::Upgrade { all_off: true, .. }) && !self.any_runs() {
            let listed = versions::list(&done.after.fabric).unwrap();
            self.proven.extend(listed.into_iter().map(|version| version.release.unwrap().first_stage));
        }
        for count in 1..=done.publication.heads.len() {
            let first =
                Publication { heads: done.publication.heads[..count].to_vec(), ..done.publication.clone() };
            let table = self.world.shared.publish(&before, &first);
            for (machine, (boots, _)) in cold_start(&self.world.shared, &table) {
                assert!(
                    model::builds::is_same_system(&boots, &self.before[machine].0),
                    "{machine} boots {boots:?}"
                );
                assert!(self.proven.contains(&boots.first_stage), "{machine} would boot an unproven program");
            }
        }
        Ok(matches!(done.outcome, Outcome::Upgrading(upgrading) if upgrading.rollout.is_some()))
    }

    fn any_runs(&self) -> bool {
        self.world.hosts.iter().any(|host| host.power == Power::Running)
    }

    fn wait(&mut self, turns: usize) {
        let World { hosts, shared, cluster, .. } = &mut self.world;
        hosts::wait(hosts, shared, cluster, turns);
        let running = hosts.iter().filter(|host| host.power == Power::Running).filter_map(Host::release);
        self.proven.extend(running.map(|id| release(cluster, id).first_stage));
    }

    fn boot(&mut self, machines: &[&str]) {
        let World { hosts, shared, cluster, .. } = &mut self.world;
        hosts
            .iter_mut()
            .filter(|host| machines.contains(&host.name))
            .for_each(|host| host.boot(shared, cluster));
        self.wait(0);
    }

    fn disturb(&mut self, rng: &mut Rng) {
        let machine = MACHINES[rng.usize(..MACHINES.len())];
        let command = match rng.u8(..12) {
            0..=4 => Command::Upgrade { program: rng.u8(1..=2), all_off: rng.u8(..4) == 0 },
            5 if self.world.cluster.rollouts.iter().any(|(_, rollout)| rollout.program.is_some()) => {
                Command::PlainBack
            }
            6 => return self.boot(&[machine]),
            7 => {
                self.world.hosts.iter_mut().for_each(Host::forget);
                return self.boot(if rng.bool() { &MACHINES } else { &[] });
            }
            _ => return self.wait(rng.usize(1..=5)),
        };
        if self.command(&command).is_ok() {
            self.reached.insert(command.name());
        }
        for (group, rollout) in &self.world.cluster.rollouts {
            self.reached.extend(match (rollout.is_program_trial(), rollout.is_back(), group.as_str()) {
                (true, true, _) => Some("a trial goes back"),
                (true, _, "@upgrade") => Some("a pinned canary"),
                (true, _, _) if rollout.number > 0 => Some("a trial displaces a rollout"),
                (false, true, _) if rollout.is_program_handover() => Some("a handover goes back"),
                _ => None,
            });
        }
    }

    /// Powers all machines on, and runs `upgrade` to its end.
    fn complete(&mut self) {
        let off: Vec<_> =
            self.world.hosts.iter().filter(|host| host.power == Power::Off).map(|host| host.name).collect();
        self.boot(&off.into_iter().filter(|name| MACHINES.contains(name)).collect::<Vec<_>>());
        self.wait(MACHINES.len());
        let mut steps = 0;
        while self.command(&Command::Upgrade { program: 3, all_off: false }).unwrap() {
            self.wait(MACHINES.len());
            steps += 1;
            assert!(steps <= 3, "an earlier rollout, the trial and the handover are all that it waits for");
        }
        let table = &self.world.cluster;
        let program = self.world.shared.store.add_bytes(&[3]).unwrap();
        for (machine, (boots, way_back)) in cold_start(&self.world.shared, table) {
            assert_eq!((boots.first_stage, &way_back), (program, &self.before[machine].1), "{machine}");
        }
        for id in self.world.hosts.iter().filter_map(Host::release) {
            assert_eq!(release(table, id).first_stage, program);
        }
        assert!(
            table
                .rollouts
                .iter()
                .all(|(_, rollout)| rollout.action == Action::Finished && !rollout.is_program_trial())
        );
    }
}

/// Returns a world in which all machines run what they would boot.
fn begin(shared: &Rc<Shared>, past: Past, is_private: bool, pins_all: bool) -> World {
    let beginning = Beginning { is_private, refuses_strangers: true, has_site_server: false, past };
    let mut world = World::new(shared.clone(), is_private);
    let mut steps = beginning.steps();
    if past == Past::Open {
        steps
            .extend([Step::Wait(5), Step::Run(ANN, Command::Change(ALL.into(), RolloutChange::Finish), &[])]);
    }
    steps.extend(MACHINES.map(Step::Boot));
    steps.push(Step::Wait(0));
    for step in &steps {
        world.step(step).unwrap();
    }
    if pins_all {
        // Only the pinned machine is left to be the canary.
        let files = Files { pin: Some(("a1", "2".into())), ..world.cluster.files.clone() };
        world.step(&Step::Run(ANN, Command::Set(files), &[])).unwrap();
        world.step(&Step::Boot("a1")).unwrap();
        world.step(&Step::Wait(0)).unwrap();
        for machine in MACHINES.into_iter().filter(|machine| *machine != "a1") {
            world.step(&Step::Fail(machine)).unwrap();
        }
    }
    world
}

#[test]
fn an_upgrade_may_end_at_any_moment_and_the_next_one_completes_it() {
    let shared = Rc::new(Shared::new());
    let mut worlds = Vec::new();
    for past in [Past::Finished, Past::GroupFinished, Past::Open, Past::Pinned] {
        worlds
            .extend([begin(&shared, past, false, false), begin(&shared, past, past == Past::Finished, true)]);
    }
    let first = crate::number("SEED");
    let count = crate::number("SEQUENCES").unwrap_or(if first.is_some() { 1 } else { 120 });
    let mut reached = BTreeSet::new();
    for seed in first.unwrap_or(0)..first.unwrap_or(0) + count {
        println!("SEED={seed}");
        let mut rng = Rng::with_seed(seed);
        let world = worlds[rng.usize(..worlds.len())].clone();
        let before = cold_start(&shared, &world.cluster);
        let mut run = Run { world, before, proven: vec![shared.blob], reached };
        for _ in 0..rng.u8(..16) {
            run.disturb(&mut rng);
        }
        run.complete();
        reached = run.reached;
    }
    for situation in
        ["a trial goes back", "a pinned canary", "a trial displaces a rollout", "a handover goes back"]
    {
        assert!(reached.contains(situation) || first.is_some(), "no sequence has reached `{situation}`");
    }
}
