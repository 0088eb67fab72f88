//! A proposer sends one request after the other, while machines are in the middle of their turns.
//!
//! Machines go down as soon as the product's rule gives them a turn. They come back, fail or hang at random.

use std::collections::BTreeSet;
use std::rc::Rc;

use bootfabric_operator::marks::Kind;
use bootfabric_operator::policy::{Forbidden, Policy};
use bootfabric_operator::publish::Moment;
use bootfabric_operator::view::{ClusterView, View};
use fastrand::Rng;
use rollout::operator::RolloutChange;
use rollout::status::{Details, RolloutStatus};
use rollout::{ALL, Action, FabricState, Mac, Progress, Report, Reports, Rollout, State, Step};

use crate::draw::{Beginning, Past};
use crate::files::{Files, Init, MACHINES, mac};
use crate::hosts::{self, Host, Power};
use crate::lookups::Answers;
use crate::rules::policy;
use crate::steps::{CI, CONFIG, Command, REBOOT};
use crate::table::{Shared, Table};
use crate::terminal::Terminal;
use crate::world::World;

/// What `rollout status` says about a machine whose turn has come.
const HAS_TURN: &str = "for a moment";

#[derive(Clone)]
struct Site {
    shared: Rc<Shared>,
    table: Rc<Table>,
    hosts: Vec<Host>,
    reports: Reports,
    /// The machines that have been down for a day.
    hung: BTreeSet<Mac>,
    /// The hung machines that somebody has marked as in repair. The limit does not count them.
    written_off: BTreeSet<Mac>,
    /// The ids of the proposer's rollouts.
    proposed: BTreeSet<u32>,
    /// The planted fault: plans take each machine to be waiting for its turn.
    overlooks_turns: bool,
    clock: u64,
    history: Vec<String>,
}

fn name_of(address: &Mac) -> &'static str {
    MACHINES.into_iter().find(|name| mac(name).0 == *address).unwrap()
}

impl Site {
    /// Returns a site whose machines have all finished a rollout of `node@2`.
    fn new(overlooks_turns: bool) -> Self {
        let beginning = Beginning {
            is_private: false,
            refuses_strangers: true,
            has_site_server: false,
            past: Past::Finished,
        };
        let mut world = World::new(Rc::new(Shared::new()), false);
        for step in beginning.steps() {
            world.step(&step).unwrap();
        }
        Self {
            shared: world.shared,
            table: world.cluster,
            hosts: world.hosts,
            reports: Reports::new(),
            hung: BTreeSet::new(),
            written_off: BTreeSet::new(),
            proposed: BTreeSet::new(),
            overlooks_turns,
            clock: 100,
            history: Vec::new(),
        }
    }

    fn step_of(&self, machine: &Mac) -> Step {
        self.reports.get(machine).map_or_default(|report| report.step)
    }

    fn down(&self) -> Vec<Mac> {
        self.reports.keys().copied().filter(|machine| self.step_of(machine).is_down()).collect()
    }

    fn report(&mut self, machine: Mac, rollout: u32, state: State) {
        let step = Step { rollout, state, ..Step::default() };
        self.reports.insert(machine, Report { step, is_confirmed: true });
        let host = self.hosts.iter_mut().find(|host| mac(host.name).0 == machine).unwrap();
        host.power = if step.is_down() { Power::Off } else { Power::Running };
        if state != State::Staged {
            self.history.push(format!("{} is {state}", host.name));
        }
    }

    fn statuses(&self) -> Vec<RolloutStatus> {
        let rollouts: Vec<&Rollout> = self.table.rollouts.iter().map(|(_, rollout)| rollout).collect();
        let online =
            MACHINES.map(|name| mac(name).0).into_iter().filter(|machine| !self.step_of(machine).is_down());
        let online = online.collect();
        let known = FabricState { rollouts: &rollouts, reports: &self.reports, online: &online };
        let details = |machine: &Mac| Details {
            name: name_of(machine).to_owned(),
            seconds: if self.hung.contains(machine) { 24 * 3600 } else { 0 },
            ..Details::default()
        };
        let status = |(group, rollout): &(String, Rollout)| {
            RolloutStatus::new(group.as_str().into(), &Progress::new(rollout, false, known), details)
        };
        self.table.rollouts.iter().map(status).collect()
    }

    /// Lets each machine join its newest rollout, and go down if it is its turn. Returns those that go down.
    fn take_turns(&mut self) -> Vec<Mac> {
        let table = self.table.clone();
        for machine in MACHINES.map(|name| mac(name).0) {
            let listing = table.rollouts.iter().filter(|(_, rollout)| rollout.machines.contains(&machine));
            let Some((_, newest)) = listing.max_by_key(|(_, rollout)| rollout.number) else { continue };
            let step = self.step_of(&machine);
            if newest.action == Action::Go && step.rollout != newest.id && !step.is_down() {
                self.report(machine, newest.id, State::Staged);
            }
        }
        let mut gone = Vec::new();
        for known in self.statuses() {
            for (address, machine) in known.rollout.machines.iter().zip(&known.machines) {
                if machine.why == HAS_TURN {
                    self.report(*address, known.rollout.id, State::Starting);
                    gone.push(*address);
                }
            }
        }
        gone
    }

    /// Sends `command` as a proposal under `policy`, or without one as an operator.
    fn send(&mut self, command: &Command, policy: Option<&Policy>) -> anyhow::Result<()> {
        self.clock += 1;
        let shared = self.shared.clone();
        let table = self.table.clone();
        let network = hosts::network(&self.hosts, &table, ClusterView::Current, false);
        let mut observed = hosts::observe(&self.hosts, &table, ClusterView::Current, &network);
        observed.rollouts = self.statuses();
        if self.overlooks_turns {
            observed
                .rollouts
                .iter_mut()
                .flat_map(|known| &mut known.machines)
                .for_each(|machine| machine.state = State::Staged);
        }
        let answers =
            Answers { shared: &shared, log: &[], online: Vec::new(), clock: self.clock, planted: None };
        let moment = Moment { seconds: Some(1_800_000_000 + self.clock), nonce: self.clock };
        let view = View::new(&table.fabric, Ok(table.choices()), observed, Box::new(answers), moment);
        let terminal =
            Terminal { shared: &shared, table: &table, log: &[], view: &view, who: CI, planted: None };
        let done = match policy {
            Some(policy) => terminal.propose(command, policy.clone())?,
            None => terminal.run(command, &[])?,
        };
        self.history.push(format!("{}$ {command}", if policy.is_some() { "proposer" } else { "operator" }));
        self.table = done.after;
        let ids =
            |table: &Table| table.rollouts.iter().map(|(_, rollout)| rollout.id).collect::<BTreeSet<_>>();
        if policy.is_some() {
            self.proposed.extend(&ids(&self.table) - &ids(&table));
        }
        if let Command::Mark(machine, Some(Kind::Repair)) = command {
            self.written_off.extend(self.hung.get(&mac(machine).0));
        }
        Ok(())
    }

    /// Whether a machine of group `b` waits in a rollout in which another one is down or has failed.
    fn holds_others_back(&self) -> bool {
        self.statuses().iter().any(|known| {
            let pending = || known.machines.iter().filter(|machine| known.is_pending(machine));
            pending().any(|machine| machine.is_down() || machine.state == State::Returned)
                && pending().any(|machine| machine.name.starts_with('b') && machine.state == State::Staged)
        })
    }

    fn draw_command(&self, rng: &mut Rng, scope: &'static str) -> Command {
        let machine = rng.choice(["a1", "a2", "a3"]).unwrap();
        let group = rng.choice([REBOOT, REBOOT, CONFIG, "a", ALL]).unwrap().to_owned();
        match rng.u8(..12) {
            0..=2 => Command::Reboot(if scope == ALL { vec![machine, "b1"] } else { vec![machine] }),
            3 => Command::Reboot(vec!["a1", "a2", "a3"]),
            4 => Command::Start { version: "1".into(), group: scope, all_off: false },
            5 => {
                let section = if scope == ALL { "b" } else { machine };
                Command::Waves(Files { init: Some((section, Init::Optional)), ..self.table.files.clone() })
            }
            6 => Command::Back(group),
            7 | 8 => Command::Change(group, RolloutChange::Finish),
            9 | 10 => Command::Mark(
                machine,
                rng.choice([Some(Kind::Repair), Some(Kind::Repair), Some(Kind::Off), None]).unwrap(),
            ),
            _ => Command::RecordOff(machine),
        }
    }

    /// Plays the sequence of one `seed`, and counts the refusals of the policy that have these words.
    fn play(mut self, seed: u64, refusals: &mut [(&str, usize)]) -> Result<(), String> {
        let mut rng = Rng::with_seed(seed);
        let policy = rng.choice(policy::all()).unwrap();
        let most = policy.max_down.map_or(1, |most| most.of(3, 0)) as usize;
        for _ in 0..16 {
            let down = rng.choice(self.down());
            let mut is_held_back = false;
            match (rng.u8(..10), down) {
                (0, Some(machine)) => {
                    let state = rng.choice([State::Settled, State::Returned]).unwrap();
                    self.report(machine, self.step_of(&machine).rollout, state);
                    self.hung.remove(&machine);
                    self.written_off.remove(&machine);
                }
                (1, Some(machine)) => drop(self.hung.insert(machine)),
                (0..=2, None) => drop(self.send(&self.draw_command(&mut rng, ALL), None)),
                _ => {
                    is_held_back = self.holds_others_back();
                    let error = self.send(&self.draw_command(&mut rng, "a"), Some(&policy)).err();
                    let why = error.filter(anyhow::Error::is::<Forbidden>).map(|error| error.to_string());
                    for (words, count) in &mut *refusals {
                        *count += usize::from(why.as_ref().is_some_and(|why| why.contains(*words)));
                    }
                }
            }
            let gone = self.take_turns();
            let fail =
                |what: &str| Err(format!("seed {seed}: {what}\n{policy:?}\n{}", self.history.join("\n")));
            if is_held_back && gone.iter().any(|machine| name_of(machine).starts_with('b')) {
                return fail("a proposal gives another group's machine its turn");
            }
            let counts = |machine: &&Mac| {
                self.proposed.contains(&self.step_of(machine).rollout) && !self.written_off.contains(*machine)
            };
            if self.down().iter().filter(counts).count() > most {
                return fail("more machines are down than the policy allows");
            }
        }
        Ok(())
    }
}

const SEEDS: std::ops::Range<u64> = 0..1000;

#[test]
fn no_sequence_of_proposals_takes_more_machines_down_than_the_policy_allows() {
    let site = Site::new(false);
    let mut refusals = [("is still down from", 0), ("another rollout still has", 0)];
    for seed in SEEDS {
        site.clone().play(seed, &mut refusals).unwrap_or_else(|failure| panic!("{failure}"));
    }
    assert!(refusals.iter().all(|(_, count)| *count > 0), "{refusals:?}");
}

#[test]
fn finds_a_policy_that_overlooks_the_turns_of_machines() {
    let site = Site::new(true);
    for fault in ["more machines are down", "another group's machine"] {
        let mut failures = SEEDS.filter_map(|seed| site.clone().play(seed, &mut []).err());
        assert!(failures.any(|failure| failure.contains(fault)), "{fault}");
    }
}
