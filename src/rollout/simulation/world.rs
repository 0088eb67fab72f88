//! The simulated cluster: its clock, its network and its faults.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;

use super::machine::{Machine, Power, View};
use crate::{Mac, Rollout};

/// The image's versions. All machines start with the first, which works.
pub(super) const VERSIONS: [&str; 4] = ["1", "2", "3", "4"];
/// Time after the last fault in which all machines must have come to rest.
const CALM: Duration = Duration::from_hours(24);

/// What the operator of a world rolls out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    Image,
    Configuration,
}

/// How a version behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quality {
    Good,
    Panics,
    /// A configuration of this quality cuts its machine off instead.
    Hangs,
    Unhealthy,
    /// A machine with this version is healthy for a moment after each boot.
    Relapses,
}

/// A defect of the driver, which a test puts in to see that the checks find it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    /// After a kexec the machine takes its step from other nodes.
    CarriesNoStep,
    /// The machine goes on although no other node has its step.
    AssumesDelivery,
}

/// Prints a line of the history, if that is wanted.
macro_rules! trace {
    ($world:expr, $($text:tt)*) => {
        if $world.traces {
            eprintln!("{:6} s  {}", $world.now.as_secs(), format_args!($($text)*));
        }
    };
}
pub(super) use trace;

pub(super) struct World {
    pub(super) subject: Subject,
    pub(super) random: Rng,
    pub(super) traces: bool,
    pub(super) defect: Option<Defect>,
    pub(super) now: Duration,
    /// Whether the faults have ended.
    pub(super) is_calm: bool,
    pub(super) machines: Vec<Machine>,
    /// What each node knows. The last one is the operator's, which never fails.
    pub(super) views: Vec<View>,
    /// The side of the partition that each node is on.
    sides: Vec<bool>,
    /// Everything that the operator has signed, oldest first.
    pub(super) signed: Vec<Rc<Rollout>>,
    /// The versions that the operator had abandoned when signing each of `signed`.
    pub(super) abandoned: Vec<BTreeSet<String>>,
    /// The generation of the settings that were active after each of `signed`.
    pub(super) active: Vec<u8>,
    pub(super) qualities: [Quality; 4],
    /// Whether something has happened that the checks have not seen.
    pub(super) has_changed: bool,
    pub(super) reached: BTreeSet<&'static str>,
}

pub(super) fn mac(number: usize) -> Mac {
    [2, 0, 0, 0, 0, u8::try_from(number).unwrap()]
}

impl World {
    pub(super) fn new(subject: Subject, seed: u64, traces: bool) -> Self {
        use Quality::*;
        let mut random = Rng::with_seed(seed);
        let count = random.usize(1..=7);
        let mut quality = || random.choice([Good, Good, Good, Panics, Hangs, Unhealthy, Relapses]).unwrap();
        let qualities = [Good, quality(), quality(), quality()];
        Self { subject, random, traces, is_calm: false, qualities, ..Self::calm(count) }
    }

    /// Returns `count` machines on which nothing fails by chance. Only the durations of tasks and boots are random.
    pub(super) fn calm(count: usize) -> Self {
        Self {
            subject: Subject::Image,
            random: Rng::with_seed(0),
            traces: true,
            defect: None,
            now: Duration::ZERO,
            is_calm: true,
            machines: (0..count).map(|_| Machine::new()).collect(),
            views: vec![View::new(count); count + 1],
            sides: vec![false; count + 1],
            signed: Vec::new(),
            abandoned: Vec::new(),
            active: Vec::new(),
            qualities: [Quality::Good; 4],
            has_changed: true,
            reached: BTreeSet::new(),
        }
    }

    /// Runs a time of faults and commands, then lets the cluster come to rest.
    pub(super) fn run(&mut self) {
        trace!(self, "{} machines, versions {:?}", self.machines.len(), self.qualities);
        let faults = self.random.u32(0..8);
        let commands = self.random.u32(1..8);
        self.start_rollout();
        for _ in 0..self.random.usize(20..250) {
            match self.random.u32(0..100) {
                dice if dice < faults => self.inject_fault(),
                dice if dice < faults + commands => self.command(),
                ..55 => self.gossip_randomly(),
                _ => {
                    self.run_next_event();
                }
            }
            self.check_step();
        }
        self.come_to_rest();
    }

    /// Runs until `has_happened` is true. Nodes do not gossip meanwhile: they learn only what a machine announces.
    pub(super) fn run_until(&mut self, has_happened: impl Fn(&Self) -> bool) {
        let end = self.now + CALM;
        while !has_happened(self) {
            assert!(self.run_next_event() && self.now < end, "the expected event does not happen");
            self.check_step();
        }
    }

    /// Separates one node from all others, and ends any other partition.
    pub(super) fn isolate(&mut self, node: usize) {
        trace!(self, "node {node} is isolated");
        self.sides.fill(false);
        self.sides[node] = true;
    }

    /// Ends all faults, and runs until no machine has anything to do.
    pub(super) fn come_to_rest(&mut self) {
        trace!(self, "the faults end");
        self.is_calm = true;
        self.sides.fill(false);
        for me in 0..self.machines.len() {
            if matches!(self.machines[me].power, Power::Hung) {
                self.reset(me);
            }
        }
        let end = self.now + CALM;
        loop {
            while self.gossip_fully() {}
            self.check_step();
            if !self.reboot_waiting_machine() && !self.run_next_event() {
                break;
            }
            assert!(self.now < end, "the machines do not come to rest");
        }
        self.check_rest();
        if self.subject == Subject::Configuration {
            self.check_rest_of_waves();
        }
    }

    /// Returns the index of the operator's node.
    pub(super) fn operator(&self) -> usize {
        self.machines.len()
    }

    pub(super) fn quality(&self, version: &str) -> Quality {
        // The generations of a configuration have no end, and repeat the qualities.
        let number = (version.parse::<usize>().unwrap() - 1) % VERSIONS.len();
        if self.is_calm { Quality::Good } else { self.qualities[number] }
    }

    /// Returns true with a probability of `percent`, and always false once the faults have ended.
    pub(super) fn is_unlucky(&mut self, percent: u32) -> bool {
        !self.is_calm && self.random.u32(0..100) < percent
    }

    /// Returns a random duration of at most `most` seconds.
    pub(super) fn seconds(&mut self, most: u64) -> Duration {
        Duration::from_secs(self.random.u64(0..=most))
    }

    pub(super) fn is_up(&self, node: usize) -> bool {
        self.machines.get(node).is_none_or(|machine| matches!(machine.power, Power::Up(_)))
    }

    /// Returns the other nodes that run on this node's side of the partition.
    pub(super) fn neighbours(&self, me: usize) -> Vec<usize> {
        let is_near =
            |other: &usize| *other != me && self.is_up(*other) && self.sides[*other] == self.sides[me];
        (0..self.views.len()).filter(is_near).collect()
    }

    /// Advances the clock to the next timer of a machine; false if there is none.
    fn run_next_event(&mut self) -> bool {
        let timers =
            self.machines.iter().enumerate().filter_map(|(me, machine)| Some((machine.timer()?, me)));
        let Some((time, me)) = timers.min() else { return false };
        self.now = self.now.max(time);
        self.on_timer(me);
        true
    }

    fn inject_fault(&mut self) {
        self.has_changed = true;
        let me = self.random.usize(0..self.machines.len());
        match self.random.u32(0..9) {
            0 => {
                self.sides = self.sides.iter().map(|_| self.random.bool()).collect();
                trace!(self, "partition {:?}", self.sides);
            }
            1 | 2 => self.sides.fill(false),
            3 => self.reset(me),
            4 => {
                trace!(self, "m{me} hangs");
                self.machines[me].power = Power::Hung;
            }
            5 => self.restart_node(me),
            6 | 7 => self.machines[me].is_busy ^= true,
            _ => self.machines[me].is_sick ^= true,
        }
    }

    fn gossip_randomly(&mut self) {
        for me in 0..self.views.len() {
            if self.is_up(me) && self.random.bool() {
                let neighbours = self.neighbours(me);
                let other = self.random.choice(&neighbours).copied();
                // A node may notice late that another one has come or gone.
                let has_noticed = self.random.bool() && self.notice(me, &neighbours);
                if other.is_some_and(|other| self.learn(me, other)) || has_noticed {
                    self.poll(me, None);
                }
            }
        }
    }

    /// Lets each node learn from all others; false if they knew everything.
    pub(super) fn gossip_fully(&mut self) -> bool {
        let mut has_changed = false;
        for me in 0..self.views.len() {
            if !self.is_up(me) {
                continue;
            }
            let neighbours = self.neighbours(me);
            let has_noticed = self.notice(me, &neighbours);
            if neighbours.iter().fold(has_noticed, |is_new, other| self.learn(me, *other) || is_new) {
                has_changed = true;
                self.poll(me, None);
            }
        }
        has_changed
    }

    /// Updates which nodes `me` believes to be online. Returns whether that changed.
    pub(super) fn notice(&mut self, me: usize, neighbours: &[usize]) -> bool {
        let online = neighbours.iter().fold(1 << me, |online, other| online | 1 << other);
        std::mem::replace(&mut self.views[me].online, online) != online
    }

    /// Copies the newer data of the node `other` to `me`. Returns whether anything changed.
    pub(super) fn learn(&mut self, me: usize, other: usize) -> bool {
        let [mine, theirs] = self.views.get_disjoint_mut([me, other]).unwrap();
        let is_new = mine.merge(theirs);
        self.note_passed_on(other, me);
        is_new
    }
}
