//! Runs the sequences of many seeds on all cores, and shrinks the first one that breaks a rule.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

use fastrand::Rng;

use crate::draw::{Beginning, Draw};
use crate::planted::Planted;
use crate::rules::{Reached, Rule, RuleResult, Violation};
use crate::steps::{CI, Command, Step};
use crate::table::Shared;
use crate::world::World;

/// How many sequences share a store, which never deletes an object. They fill it with about 20 MB.
const SEQUENCES_PER_STORE: usize = 1000;
/// A search prints its progress after this many sequences.
const SEQUENCES_PER_REPORT: u64 = 5000;

pub struct Search {
    pub seeds: Range<u64>,
    /// A sequence ends with the episode that reaches this many steps. Some go on with `config replace`.
    pub steps: usize,
    /// A fault, and the rule that must find it. Then no other rule counts.
    pub planted: Option<(Planted, Rule)>,
}

/// A sequence that breaks a rule, and that needs each of its steps for that.
#[derive(Debug)]
pub struct Failure {
    pub violation: Violation,
    pub steps: Vec<Step>,
    seed: u64,
    beginning: Beginning,
    history: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { violation: Violation { rule, text }, seed, beginning, history, .. } = self;
        write!(f, "SEED={seed} breaks the rule {rule:?}: {text}\n{beginning:?}\n{}", history.join("\n"))
    }
}

impl Search {
    /// Returns how many sequences have reached each situation, or the failure with the lowest seed.
    pub fn run(&self) -> Result<BTreeMap<&'static str, u64>, Box<Failure>> {
        let next = AtomicU64::new(self.seeds.start);
        let end = AtomicU64::new(self.seeds.end);
        let counts = Mutex::new(BTreeMap::new());
        let work = || loop {
            let mut worlds = Worlds::new(self.planted.map(|(fault, _)| fault));
            for _ in 0..SEQUENCES_PER_STORE {
                let seed = next.fetch_add(1, Relaxed);
                if seed >= end.load(Relaxed) {
                    return None;
                }
                self.report_progress(seed);
                match worlds.play(seed, self.steps) {
                    Ok(reached) => {
                        let mut counts = counts.lock().unwrap();
                        reached.into_iter().for_each(|situation| *counts.entry(situation).or_default() += 1);
                    }
                    Err(failure) if self.planted.is_some_and(|(_, rule)| rule != failure.violation.rule) => {}
                    Err(failure) => {
                        end.fetch_min(seed, Relaxed);
                        return Some(worlds.shrink(&failure));
                    }
                }
            }
        };
        let first = thread::scope(|scope| {
            let cores = thread::available_parallelism().map_or(1, usize::from);
            let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
            threads.into_iter().filter_map(|thread| thread.join().unwrap()).min_by_key(|failure| failure.seed)
        });
        first.map_or_else(|| Ok(counts.into_inner().unwrap()), Err)
    }

    fn report_progress(&self, seed: u64) {
        let begun = seed - self.seeds.start + 1;
        if begun.is_multiple_of(SEQUENCES_PER_REPORT) {
            eprintln!("sequence {begun} of {}", self.seeds.end - self.seeds.start);
        }
    }
}

/// The prepared worlds of one store.
struct Worlds {
    shared: Rc<Shared>,
    planted: Option<Planted>,
    prepared: BTreeMap<Beginning, World>,
}

impl Worlds {
    fn new(planted: Option<Planted>) -> Self {
        Self { shared: Rc::new(Shared::new()), planted, prepared: BTreeMap::new() }
    }

    fn begin(&mut self, beginning: Beginning) -> World {
        let prepare = || {
            let mut world = World::new(self.shared.clone(), beginning.is_private);
            for step in beginning.steps() {
                world
                    .step(&step)
                    .unwrap_or_else(|violation| panic!("{beginning:?}, {step:?}: {violation:?}"));
            }
            world.reached.clear();
            world.planted = self.planted;
            world
        };
        // The steps of a beginning are the same with and without a site's server.
        let key = Beginning { has_site_server: false, ..beginning };
        let mut world = self.prepared.entry(key).or_insert_with(prepare).clone();
        world.has_site_server = beginning.has_site_server;
        world
    }

    fn play(&mut self, seed: u64, length: usize) -> Result<Reached, Box<Failure>> {
        let mut rng = Rng::with_seed(seed);
        let beginning = Beginning::draw(&mut rng);
        let mut world = self.begin(beginning);
        let mut steps = Vec::new();
        let mut play = || {
            while steps.len() < length {
                let episode = Draw { rng: &mut rng, world: &world, beginning }.episode();
                take(&mut world, episode, &mut steps)?;
            }
            // This comes after a trial of the end, so each seed still finds what it would find without it.
            if rng.u8(..if beginning.is_private { 2 } else { 8 }) == 0 {
                world.clone().end()?;
                let replacement = Draw { rng: &mut rng, world: &world, beginning }.replace_episode();
                take(&mut world, replacement, &mut steps)?;
                // The judge cannot follow a member whose hardware changes by `config set` or `config undo`.
                if !beginning.is_private {
                    let sequel = Draw { rng: &mut rng, world: &world, beginning }.episode();
                    take(&mut world, sequel, &mut steps)?;
                }
            }
            world.end()
        };
        match play() {
            Ok(()) => Ok(world.reached),
            Err(violation) => {
                Err(Box::new(Failure { violation, steps, seed, beginning, history: Vec::new() }))
            }
        }
    }

    /// Returns `failure` with other `steps`, if those break the same rule.
    fn replay(&mut self, failure: &Failure, steps: Vec<Step>) -> Option<Box<Failure>> {
        let mut world = self.begin(failure.beginning);
        world.history = Some(Vec::new());
        let violation =
            steps.iter().try_for_each(|step| world.step(step)).and_then(|()| world.end()).err()?;
        let history = world.history?;
        (violation.rule == failure.violation.rule).then(|| {
            Box::new(Failure { violation, steps, history, seed: failure.seed, beginning: failure.beginning })
        })
    }

    fn shrink(&mut self, failure: &Failure) -> Box<Failure> {
        let mut failure = self.replay(failure, failure.steps.clone()).expect("a failure can be replayed");
        loop {
            let mut has_shrunk = false;
            // What was tried in vain seldom works after another change, so it waits for the next round.
            let mut next = 0;
            while let Some(steps) = simpler(&failure.steps).into_iter().nth(next) {
                match self.replay(&failure, steps) {
                    Some(smaller) => {
                        failure = smaller;
                        has_shrunk = true;
                    }
                    None => next += 1,
                }
            }
            if !has_shrunk {
                return failure;
            }
        }
    }
}

/// Carries out the steps of `episode` until one breaks a rule, and adds them to those `taken`.
fn take(world: &mut World, episode: Vec<Step>, taken: &mut Vec<Step>) -> RuleResult {
    for step in episode {
        taken.push(step.clone());
        world.step(&step)?;
    }
    Ok(())
}

/// Returns the sequences that lack some of the `steps`, or have a simpler one.
fn simpler(steps: &[Step]) -> Vec<Vec<Step>> {
    let mut all = Vec::new();
    for count in [8, 4, 2, 1].into_iter().filter(|count| *count <= steps.len()) {
        for first in 0..=steps.len() - count {
            all.push([&steps[..first], &steps[first + count..]].concat());
        }
    }
    for (place, step) in steps.iter().enumerate() {
        let replacement = match step {
            Step::Run(who, command, [_, ..]) => Step::Run(*who, command.clone(), &[]),
            Step::Deploy(files) => Step::Run(CI, Command::Set(files.clone()), &[]),
            _ => continue,
        };
        all.push([&steps[..place], &[replacement], &steps[place + 1..]].concat());
    }
    all
}
