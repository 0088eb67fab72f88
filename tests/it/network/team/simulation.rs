//! Two operators and a CI job sign with the real rules, and the real tables merge what they sign. They are cut off,
//! return to old copies, and act at the same moment. Machines take no turns here: the crate `rollout` simulates those.
//!
//! A failure prints its seed and its history; `SEED=N` runs that seed alone.

mod commands;

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::configuration::Configuration;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::store::{Store, StoreOptions};
use fabric::trust::{Arch, ChangeId, DatedHead, Head, Operator, OperatorKey, RootKey, Settings};
use operator::publish::{Fabric, Publication, Refusal, Signer, add_content};
use testkit::random::{Dice, number};

const OPERATORS: [&str; 3] = ["ann", "bob", "ci"];
/// The machines. The first two are in the group `some`.
const MACHINES: [&str; 3] = ["m1", "m2", "m3"];
/// The tables of the operators, and those of two nodes that only pass heads on.
const TABLES: usize = OPERATORS.len() + 2;
const STEPS: usize = 50;

/// A fault of earlier releases, which a test puts in to see that the checks find it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Defect {
    /// A rollout names its version only by a word.
    RolloutNamesNoBuild,
    /// Each change of a rollout has the next generation and no history, also the skip of a marked machine.
    MarkSignsWholeRollout,
}

/// What one computer has.
#[derive(Clone)]
struct Table {
    heads: Heads,
    /// The numbers of the commands that have reached it. Only the checks know this.
    knows: BTreeSet<usize>,
}

/// A command that has succeeded.
struct Command {
    /// The heads that it has decided about.
    decided: Vec<Head>,
    /// The signed form of all its heads.
    signed: Vec<Vec<u8>>,
    change: Option<ChangeId>,
    knew: BTreeSet<usize>,
}

struct World {
    dice: Dice,
    defect: Option<Defect>,
    /// All computers share the objects, so only heads can be missing.
    store: Store,
    operators: Vec<Operator>,
    tables: Vec<Table>,
    /// A copy of each operator's table.
    copies: Vec<Table>,
    commands: Vec<Command>,
    /// The builds that some operator has chosen for each machine.
    chosen: BTreeMap<&'static str, BTreeSet<ObjectId>>,
    /// Reading a configuration takes longer than all else.
    configurations: BTreeMap<Option<ObjectId>, Arc<Configuration>>,
    history: Vec<String>,
    reached: BTreeSet<&'static str>,
}

impl World {
    fn new(seed: u64, defect: Option<Defect>, store: &Store) -> Self {
        let root = RootKey::from_bytes(&[1; 32]);
        let operator = |(number, name): (u8, &str)| {
            let key = OperatorKey::from_bytes(&[number; 32]);
            let grant = root.grant(key.public(), name).unwrap();
            Operator::new(key, grant).unwrap()
        };
        let empty = Table { heads: Heads::new(root.public()), knows: BTreeSet::new() };
        let mut world = Self {
            dice: Dice::new(&seed.to_le_bytes()),
            defect,
            store: store.clone(),
            operators: (2..).zip(OPERATORS).map(operator).collect(),
            tables: vec![empty; TABLES],
            copies: Vec::new(),
            commands: Vec::new(),
            chosen: BTreeMap::new(),
            configurations: BTreeMap::new(),
            history: vec![format!("seed {seed}")],
            reached: BTreeSet::new(),
        };
        world.run(0, |_, signer| {
            signer.settings(&Settings::default_for_bare_switch("test")).map(|()| "init".into())
        });
        world.run(0, commands::configure);
        world.run(0, commands::build);
        world.meet_all();
        world.copies = world.tables.clone();
        world
    }

    fn fabric(&self, table: usize) -> Fabric {
        let heads = self.tables[table].heads.clone();
        Fabric::new(self.store.clone(), self.operators[0].trust_root(), heads)
    }

    /// Lets the operator `who` give a command.
    fn run(&mut self, who: usize, command: commands::Command) {
        if let Some(signed) = self.sign(who, command) {
            self.publish(who, signed);
        }
    }

    /// Lets the operator `who` sign a command; `None` if that is refused. Also returns what the operator knew.
    fn sign(&mut self, who: usize, command: commands::Command) -> Option<(Publication, BTreeSet<usize>)> {
        let fabric = self.fabric(who);
        let operator = self.operators[who].clone();
        let mut signer = Signer::new(&fabric, &operator);
        match command(self, &mut signer) {
            Ok(words) => self.history.push(format!("{}: {words}", OPERATORS[who])),
            Err(error) => {
                if error.is::<Refusal>() {
                    self.reached.insert("a command that a conflict refuses");
                }
                self.history.push(format!("{} is refused: {error:#}", OPERATORS[who]));
                return None;
            }
        }
        Some((signer.publication, self.tables[who].knows.clone()))
    }

    /// Publishes on the computer `table`.
    fn publish(&mut self, table: usize, (publication, knew): (Publication, BTreeSet<usize>)) {
        let mut heads = self.tables[table].heads.clone();
        if let Err(error) =
            add_content(&self.store, &mut heads, &self.operators[0].trust_root(), &publication)
        {
            assert_matches!(error.downcast_ref(), Some(Refusal::Outdated { .. }), "{error:#}");
            self.history.push("  that is outdated".into());
            self.reached.insert("a command that is outdated");
            return;
        }
        let read = publication.heads.iter().map(|signed| DatedHead::read(signed).unwrap());
        let is_mark =
            publication.heads.iter().any(|bytes| DatedHead::read(bytes).unwrap().head.kind() == "mark");
        // Only the name decides here: the checks must not believe what a head says about itself.
        let is_meant = |head: &Head| match head.kind() {
            "log" => false,
            "rollout" => !is_mark,
            "version" => {
                let known = &self.tables[table].heads;
                let settles = !known.lost_of(&head.name).is_empty();
                settles || known.get(&head.name).is_none_or(|known| known.head.target != head.target)
            }
            _ => true,
        };
        let decided = read.map(|dated| dated.head).filter(is_meant).collect();
        let change = publication.change(&self.tables[table].heads);
        self.tables[table].heads = heads;
        self.tables[table].knows.insert(self.commands.len());
        self.commands.push(Command { decided, change, signed: publication.heads, knew });
    }

    fn meet(&mut self, one: usize, other: usize) {
        let [one, other] = self.tables.get_disjoint_mut([one, other]).unwrap();
        for signed in [one.heads.to_store(), other.heads.to_store()].concat() {
            let _ = one.heads.merge(&signed);
            let _ = other.heads.merge(&signed);
        }
        one.knows.append(&mut other.knows);
        other.knows.clone_from(&one.knows);
    }

    fn meet_all(&mut self) {
        for other in (1..TABLES).chain(1..TABLES) {
            self.meet(0, other);
        }
    }

    fn step(&mut self) {
        let who = self.dice.below(OPERATORS.len());
        match self.dice.below(20) {
            0..=5 => {
                let one = self.dice.below(TABLES);
                let other = (one + 1 + self.dice.below(TABLES - 1)) % TABLES;
                self.history.push(format!("the computers {one} and {other} meet"));
                self.meet(one, other);
            }
            6 => {
                self.history.push("all computers meet".into());
                self.meet_all();
            }
            7 if self.dice.one_in(2) => self.copies[who] = self.tables[who].clone(),
            7 => {
                self.history.push(format!("{} returns to an old copy", OPERATORS[who]));
                self.tables[who] = self.copies[who].clone();
            }
            8 => {
                self.history.push("at the same moment:".into());
                let command = self.dice.pick(commands::ALL);
                for signed in [self.sign(who, command), self.sign(who, command)].into_iter().flatten() {
                    self.publish(who, signed);
                }
            }
            _ => {
                let command = self.dice.pick(commands::ALL);
                self.run(who, command);
            }
        }
    }

    /// Returns the builds that `machine` may boot by the heads of `fabric`, each with its label.
    fn boots(&mut self, fabric: &Fabric, machine: &str) -> Vec<(ObjectId, String)> {
        let settings = fabric.settings().unwrap();
        let read = || fabric.configuration(&settings).unwrap();
        let configuration = self.configurations.entry(settings.configuration).or_insert_with(read);
        let rollouts = fabric.rollouts();
        let borrowed = operator::rollouts::borrowed(&rollouts);
        let chooser = operator::choice::Chooser::new(&fabric.heads, &settings, configuration, borrowed);
        let boots = chooser.possible_boots(Some(machine), Arch::X86_64);
        boots.into_iter().map(|boot| (boot.release.unwrap(), boot.image)).collect()
    }

    fn check_boots(&mut self, table: usize) {
        if self.defect == Some(Defect::MarkSignsWholeRollout) {
            // Its rollouts name no builds either, and that must not hide it.
            return;
        }
        let fabric = self.fabric(table);
        for machine in MACHINES {
            for (release, label) in self.boots(&fabric, machine) {
                let is_chosen = self.chosen[machine].contains(&release);
                assert!(
                    is_chosen,
                    "{machine} may boot {label}, which nobody chose for it:\n{}",
                    self.history.join("\n")
                );
                if label.contains('+') {
                    self.reached.insert("a machine that boots the second build of a name");
                }
            }
        }
    }

    /// Checks that each command is in force, was knowingly replaced, or is reported. All computers must have met.
    fn check_commands(&mut self) {
        let Table { heads, knows } = &self.tables[0];
        let history = self.history.join("\n");
        for other in &self.tables {
            assert!(heads.signed().eq(other.heads.signed()), "the tables differ:\n{history}");
        }
        for number in knows {
            let command = &self.commands[*number];
            for head in &command.decided {
                let decides_too =
                    |other: &Command| other.decided.iter().any(|decision| decision.name == head.name);
                let others =
                    || knows.iter().map(|other| &self.commands[*other]).filter(|other| decides_too(other));
                // A skip keeps the decision before it in force, and so does a command with the same effect.
                let follows = |signed: &[u8]| {
                    let is_skip = |command: &&Command| !decides_too(command) && command.knew.contains(number);
                    self.commands
                        .iter()
                        .filter(is_skip)
                        .any(|command| command.signed.iter().any(|own| own == signed))
                };
                let mut kept = heads.get(&head.name).into_iter().chain(heads.lost_of(&head.name));
                let is_kept = kept.any(|dated| dated.head.target == head.target || follows(&dated.bytes));
                let is_replaced = others().any(|other| other.knew.contains(number));
                let is_repeated = others().any(|other| {
                    other.change != command.change
                        && other
                            .decided
                            .iter()
                            .any(|decision| decision.name == head.name && decision.target == head.target)
                });
                assert!(
                    is_kept || is_replaced || is_repeated,
                    "{head:?} is lost in silence, and {:?} is in force:\n{history}",
                    heads.get(&head.name).map(|known| &known.head)
                );
            }
        }
        if heads.lost().next().is_some() {
            self.reached.insert("a conflict");
        }
    }

    fn simulate(&mut self) {
        for step in 0..STEPS {
            self.step();
            self.check_boots(step % TABLES);
        }
        self.meet_all();
        self.check_boots(0);
        self.check_commands();
        for _ in 0..STEPS {
            if self.tables[0].heads.lost().next().is_some() {
                self.run(0, commands::keep);
            }
        }
        self.meet_all();
        self.check_boots(1);
        let is_settled = self.tables.iter().all(|table| table.heads.lost().next().is_none());
        assert!(is_settled, "a conflict cannot be settled:\n{}", self.history.join("\n"));
    }
}

/// Returns the notable things that have happened.
fn simulate_all(seeds: u64, defect: Option<Defect>) -> BTreeSet<&'static str> {
    let mut reached = BTreeSet::new();
    for seed in number("SEED").unwrap().map_or(0..seeds, |seed| seed..seed + 1) {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), StoreOptions { durable: false, ..StoreOptions::default() })
            .unwrap();
        let mut world = World::new(seed, defect, &store);
        world.simulate();
        reached.append(&mut world.reached);
    }
    reached
}

#[test]
fn no_decision_of_three_operators_is_lost_in_silence() {
    let reached = simulate_all(100, None);
    assert!(
        reached.len() == 4 || number("SEED").unwrap().is_some(),
        "the simulations have reached only {reached:?}"
    );
}

#[test]
#[ignore = "soak: rare orders of commands need thousands of seeds"]
fn soak_no_decision_is_lost_in_five_thousand_simulations() {
    simulate_all(5000, None);
}

#[test]
#[should_panic(expected = "which nobody chose for it")]
fn the_checks_find_a_rollout_that_names_no_build() {
    simulate_all(100, Some(Defect::RolloutNamesNoBuild));
}

#[test]
#[should_panic(expected = "is lost in silence")]
fn the_checks_find_a_mark_that_signs_the_whole_rollout() {
    simulate_all(100, Some(Defect::MarkSignsWholeRollout));
}
