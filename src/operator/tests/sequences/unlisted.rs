//! A search over the commands that accept unlisted machines, with all [rules](crate::rules) of the main one.

use std::collections::BTreeSet;
use std::rc::Rc;

use bootfabric_operator::plan::Harm;
use fastrand::Rng;
use rollout::operator::RolloutChange;

use crate::files::{Files, MACHINES};
use crate::steps::{ANN, CI, CONFIG, Command, Link, Step};
use crate::table::Shared;
use crate::world::World;

/// The machines that the files do not list at the beginning.
const UNLISTED: [&str; 2] = ["b1", "b2"];

fn files(has_scratch: bool, listed: usize) -> Files {
    let machines = MACHINES.into_iter().take(listed).collect();
    Files { has_scratch, machines, ..Files::complete(false, false) }
}

/// Returns a world in which all machines run. In a private fabric an operator has admitted each.
fn begin(shared: &Rc<Shared>, is_private: bool) -> World {
    let run = |command| Step::Run(ANN, command, &[]);
    let mut steps = vec![run(Command::Build { is_slim: false }), run(Command::Set(files(false, 3)))];
    if is_private {
        steps.extend(MACHINES.map(Command::Admit).map(run));
    }
    steps.extend(MACHINES.map(Step::Boot));
    steps.push(Step::Wait(0));
    let mut world = World::new(shared.clone(), is_private);
    for step in &steps {
        world.step(step).unwrap();
    }
    world
}

fn draw(rng: &mut Rng) -> Step {
    let who = rng.usize(ANN..CI);
    let machine = UNLISTED[rng.usize(..UNLISTED.len())];
    let files = files(rng.bool(), if rng.u8(..4) == 0 { 4 } else { 3 });
    let command = match rng.u8(..14) {
        0 => return Step::Fail(machine),
        1 => return Step::Boot(machine),
        2 => return Step::Link(ANN, if rng.bool() { Link::CutOff } else { Link::Connected }),
        3..=6 => Command::Set(files),
        7 => Command::Waves(files),
        8 => Command::Change(CONFIG.into(), RolloutChange::Finish),
        9 => Command::Undo(None),
        10 => Command::Accept(machine),
        11..=12 => Command::Withdraw(machine),
        _ => Command::Settle { keeps_lost: rng.bool() },
    };
    Step::Run(who, command, Harm::ALL)
}

#[test]
fn a_machine_is_accepted_only_by_its_address_or_while_it_runs() {
    let shared = Rc::new(Shared::new());
    let worlds = [begin(&shared, false), begin(&shared, true)];
    let first = crate::number("SEED");
    let count = crate::number("SEQUENCES").unwrap_or(if first.is_some() { 1 } else { 80 });
    let mut reached = BTreeSet::new();
    for seed in first.unwrap_or(0)..first.unwrap_or(0) + count {
        let mut rng = Rng::with_seed(seed);
        let mut world = worlds[rng.usize(..worlds.len())].clone();
        world.history = Some(Vec::new());
        let result = (0..12).try_for_each(|_| world.step(&draw(&mut rng))).and_then(|()| world.end());
        assert!(result.is_ok(), "SEED={seed}: {result:?}\n{}", world.history.unwrap_or_default().join("\n"));
        reached.extend(world.reached);
    }
    for situation in [
        "a configuration accepts a machine",
        "waves accept a machine",
        "a machine stays accepted",
        "a withdrawal stays",
        "member admit <by MAC address>",
    ] {
        assert!(reached.contains(situation) || first.is_some(), "no sequence has reached `{situation}`");
    }
}
