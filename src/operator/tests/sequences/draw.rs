//! Generates a random initial state and random steps. Steps come in episodes, so that a short sequence covers much.

use std::rc::Rc;

use bootfabric_operator::marks::Kind;
use bootfabric_operator::plan::Harm;
use fastrand::Rng;
use rollout::ALL;
use rollout::operator::RolloutChange;

use crate::files::{Dhcp, Files, GROUPS, Init, Loader, MACHINES, RENAMED, REPLACED, SPARE};
use crate::steps::{ANN, CI, CONFIG, Command, Link, Step};
use crate::table::Table;
use crate::world::World;

const BUILD: Command = Command::Build { is_slim: false };

/// What has happened before a sequence begins. All machines have booted `node@1`, and `node@2` exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Past {
    /// A rollout has brought all machines to `node@2`.
    Finished,
    /// A rollout has brought the group `b` to `node@2`, and `image keep` is set.
    GroupFinished,
    /// One machine has had its turn in a rollout of `node@2`.
    Open,
    /// `a1` is pinned to `node@2`, `node@3` is released, and `image keep` is set. No machine has rebooted.
    Pinned,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Beginning {
    pub is_private: bool,
    pub refuses_strangers: bool,
    pub has_site_server: bool,
    pub past: Past,
}

impl Beginning {
    pub fn draw(rng: &mut Rng) -> Self {
        let past = pick(rng, &[Past::Finished, Past::GroupFinished, Past::Open, Past::Pinned]);
        Self {
            is_private: rng.u8(..3) == 0,
            refuses_strangers: rng.bool(),
            has_site_server: rng.u8(..3) == 0,
            past,
        }
    }

    fn files(self) -> Files {
        Files::complete(self.refuses_strangers, self.is_private)
    }

    /// Returns the steps that lead from an empty fabric to this beginning.
    pub fn steps(self) -> Vec<Step> {
        let run = |command| Step::Run(ANN, command, &[]);
        let start = |group| run(Command::Start { version: "2".into(), group, all_off: false });
        let finish = |group: &str| run(Command::Change(group.into(), RolloutChange::Finish));
        let mut steps = vec![run(BUILD), run(Command::Set(self.files()))];
        steps.extend(MACHINES.map(Step::Boot));
        steps.extend([Step::Wait(0), run(BUILD)]);
        steps.extend(match self.past {
            Past::Finished => vec![start(ALL), Step::Wait(5), finish(ALL)],
            Past::GroupFinished => vec![start("b"), Step::Wait(5), finish("b"), run(Command::Keep(1))],
            Past::Open => vec![start(ALL), Step::Wait(1)],
            Past::Pinned => vec![
                run(Command::Set(Files { pin: Some(("a1", "2".into())), ..self.files() })),
                run(BUILD),
                run(Command::Release { version: "3".into(), for_all: false }),
                run(Command::Keep(1)),
            ],
        });
        steps
    }
}

fn pick<T: Clone>(rng: &mut Rng, all: &[T]) -> T {
    all[usize::from(rng.u8(..u8::try_from(all.len()).unwrap()))].clone()
}

/// Draws what happens next in `world`.
pub struct Draw<'a> {
    pub rng: &'a mut Rng,
    pub world: &'a World,
    pub beginning: Beginning,
}

impl Draw<'_> {
    pub fn episode(&mut self) -> Vec<Step> {
        let who = pick(self.rng, &[0, 1]);
        match self.rng.u8(..60) {
            0..=3 => self.mistake(who),
            4..=7 => self.apart(who),
            8 => self.removal_while_booting(who),
            9 => vec![Step::Wait(5), self.run(who, Self::finish), self.run(who, Self::remove)],
            10 => vec![Step::Deploy(self.files(CI))],
            11 => vec![Step::Deploy(self.table(CI).files.clone())],
            12..=13 => {
                let link = pick(self.rng, &[Link::Connected, Link::CutOff, Link::NoNode]);
                vec![Step::Link(pick(self.rng, &[0, 1, CI]), link)]
            }
            14..=15 => vec![Step::Boot(self.machine())],
            16 => vec![Step::Fail(self.machine())],
            17..=18 => vec![Step::Wait(pick(self.rng, &[1, 5]))],
            19..=20 => self.beside_mark(who),
            21 => self.reboot_after_harm(who),
            22 => {
                let place = pick(self.rng, &[None, Some(1), Some(2)]);
                vec![Step::Run(who, Command::Undo(place), pick(self.rng, &[Harm::ALL, &[]]))]
            }
            23..=26 => self.waves(who),
            27..=28 => self.rival_files(who),
            29..=30 => self.outage(who),
            31..=32 => self.small_pool(who),
            33 => self.pin_and_retire(who),
            34 => self.superseded_rollout(who),
            35 | 40..=41 => self.repeated_job(who),
            36..=37 if !self.beginning.is_private => self.replacement(who),
            38..=39 if !self.beginning.is_private => self.rename(who),
            42..=45 => self.waves_apart(who),
            _ => vec![self.run(who, Self::command)],
        }
    }

    /// Draws an episode around `config replace`. The old hardware is usually off, and the new one may run already.
    pub fn replace_episode(&mut self) -> Vec<Step> {
        let who = pick(self.rng, &[0, 1]);
        let run = |command| Step::Run(who, command, &[]);
        let is_private = self.beginning.is_private;
        let old = self.holder_of(REPLACED);
        let new = if old == SPARE { REPLACED } else { SPARE };
        let mut steps = Vec::new();
        if self.rng.u8(..8) != 0 {
            steps.push(Step::Fail(old));
        }
        if is_private && self.rng.bool() {
            steps.push(run(Command::Admit(old)));
        }
        if self.rng.bool() {
            steps.extend(is_private.then(|| run(Command::Admit(new))));
            steps.push(Step::Boot(new));
        }
        let replace = Step::Run(who, Command::Replace(new), pick(self.rng, &[Harm::ALL, &[], &[]]));
        steps.extend([replace.clone(), Step::Boot(new), Step::Wait(1)]);
        if self.rng.u8(..4) == 0 {
            steps.push(replace);
        }
        steps
    }

    /// Other files are set, something follows by itself, and the earlier files return.
    fn mistake(&mut self, who: usize) -> Vec<Step> {
        let right = Command::Set(self.table(who).files.clone());
        let allowed = pick(self.rng, &[Harm::ALL, Harm::ALL, &[]]);
        let mut steps = vec![Step::Run(who, Command::Set(self.files(who)), allowed)];
        match self.rng.u8(..4) {
            0 => steps.push(Step::Run(who, Command::Keep(1), &[])),
            1 | 2 => steps.push(Step::Run(CI, BUILD, &[])),
            _ => {}
        }
        let corrector = pick(self.rng, &[who, CI]);
        let corrections = [Step::Run(corrector, right, &[]), Step::Run(corrector, Command::Undo(None), &[])];
        steps.push(pick(self.rng, &corrections));
        steps
    }

    /// Other files go in waves, something happens meanwhile, and somebody ends them.
    fn waves(&mut self, who: usize) -> Vec<Step> {
        let allowed = pick(self.rng, &[Harm::ALL, &[], &[]]);
        let mut steps = vec![Step::Run(who, Command::Waves(self.files(who)), allowed)];
        match self.rng.u8(..6) {
            0 => steps.push(self.run(1 - who, Self::choice)),
            1 => steps.push(self.run(1 - who, Self::remove)),
            2 => steps.push(Step::Run(1 - who, Command::OldFinish, &[])),
            _ => steps.push(Step::Wait(pick(self.rng, &[1, 5]))),
        }
        let last = pick(self.rng, &[who, 1 - who]);
        steps.push(match self.rng.u8(..5) {
            0 => Step::Run(last, Command::Undo(None), &[]),
            1 => Step::Run(last, Command::Back(CONFIG.into()), &[]),
            _ => Step::Run(last, Command::Change(CONFIG.into(), RolloutChange::Finish), allowed),
        });
        if self.rng.u8(..3) == 0 {
            steps.extend([Step::Wait(5), Step::Run(1 - last, Command::PlainBack, &[])]);
        }
        steps
    }

    /// All machines go off, on purpose or not, and somebody sets files before all are back.
    fn outage(&mut self, who: usize) -> Vec<Step> {
        let mut steps = if self.rng.bool() {
            vec![Step::Run(who, Command::Shutdown, &[])]
        } else {
            vec![Step::PowerFailure, Step::Boot(self.machine()), Step::Wait(0)]
        };
        steps.push(Step::Run(who, Command::Set(self.files(who)), &[]));
        steps
    }

    /// The pool gets few addresses, and then the machines or their DHCP server change.
    fn small_pool(&mut self, who: usize) -> Vec<Step> {
        let mut files = Files { pool: Some(pick(self.rng, &[4, 5])), ..self.table(who).files.clone() };
        let mut next = files.clone();
        if self.rng.bool() {
            files.machines.remove(self.machine());
        } else {
            next.dhcp = self.dhcp();
        }
        let allowed = pick(self.rng, &[Harm::ALL, &[]]);
        vec![
            Step::Run(who, Command::Set(files.into_written()), allowed),
            Step::Run(who, Command::Set(next), &[]),
        ]
    }

    /// A new version is pinned although no machine boots it yet, and a later build makes it an old one.
    fn pin_and_retire(&mut self, who: usize) -> Vec<Step> {
        let table = self.table(who);
        let mut files = Files { pin: Some(("b", table.next_version(1))), ..table.files.clone() };
        let command = if self.rng.bool() {
            Command::Waves(files.into_written())
        } else {
            files.machines.retain(|machine| !machine.starts_with('b'));
            Command::Set(files.into_written())
        };
        let run = |command| Step::Run(who, command, &[]);
        vec![run(BUILD), Step::Run(who, command, Harm::ALL), run(BUILD), run(Command::Keep(1))]
    }

    /// The rollout of a group stays unfinished while one of all machines overtakes it.
    fn superseded_rollout(&self, who: usize) -> Vec<Step> {
        let table = self.table(who);
        let run = |command| Step::Run(who, command, &[]);
        let start =
            |later, group| run(Command::Start { version: table.next_version(later), group, all_off: false });
        let finish = run(Command::Change(ALL.into(), RolloutChange::Finish));
        vec![
            run(BUILD),
            start(1, "a"),
            run(BUILD),
            start(2, ALL),
            Step::Wait(5),
            finish,
            run(Command::Keep(1)),
        ]
    }

    /// A person undoes the files of the CI job, during their waves or after them, and the job runs again.
    fn repeated_job(&mut self, who: usize) -> Vec<Step> {
        let job = Step::Run(CI, Command::Waves(self.files(CI)), &[]);
        let mut steps = vec![job.clone(), Step::Wait(5)];
        if self.rng.u8(..3) == 0 {
            steps.push(Step::Run(CI, Command::Change(CONFIG.into(), RolloutChange::Finish), &[]));
        }
        steps.extend([Step::Run(who, Command::Undo(None), &[]), job]);
        steps
    }

    /// New hardware gets the name of a machine, which has usually failed.
    fn replacement(&mut self, who: usize) -> Vec<Step> {
        let mut files = self.table(who).files.clone();
        let old = self.holder_of(REPLACED);
        files.swap_hardware();
        let mut steps = match self.rng.u8(..4) {
            0 => Vec::new(),
            1 => vec![Step::Fail(old), Step::Run(who, Command::Mark(old, Some(Kind::Repair)), &[])],
            2 => vec![Step::Run(who, Command::Reboot(vec![old]), &[]), Step::Fail(old)],
            _ => vec![Step::Fail(old)],
        };
        steps.push(Step::Run(who, Command::Set(files.clone().into_written()), &[]));
        steps.extend(files.successor_of(old).map(Step::Boot));
        steps.push(Step::Wait(1));
        steps
    }

    /// A marked machine gets another name.
    fn rename(&mut self, who: usize) -> Vec<Step> {
        let mut files = self.table(who).files.clone();
        files.is_renamed ^= true;
        let mark = Command::Mark(RENAMED, Some(pick(self.rng, &[Kind::Off, Kind::Repair])));
        vec![Step::Run(who, mark, &[]), Step::Run(who, Command::Set(files.into_written()), &[])]
    }

    /// Two operators decide without seeing each other, and meet.
    fn apart(&mut self, who: usize) -> Vec<Step> {
        let other = 1 - who;
        let mut steps = vec![Step::Link(who, pick(self.rng, &[Link::CutOff, Link::NoNode]))];
        let own = if self.rng.bool() { Self::remove } else { Self::choice };
        steps.push(self.run(who, own));
        if self.rng.u8(..4) == 0 {
            steps.push(self.run(who, Self::remove));
        }
        steps.extend([self.run(other, Self::choice), Step::Link(who, Link::Connected)]);
        if self.rng.bool() {
            let settle = Command::Settle { keeps_lost: self.rng.bool() };
            steps.push(Step::Run(pick(self.rng, &[who, other]), settle, &[]));
        }
        steps
    }

    /// Two operators set files without seeing each other, and one of them settles the conflict.
    fn rival_files(&mut self, who: usize) -> Vec<Step> {
        vec![
            Step::Link(who, Link::CutOff),
            Step::Run(who, Command::Set(self.files(who)), Harm::ALL),
            Step::Run(1 - who, Command::Set(self.files(1 - who)), Harm::ALL),
            Step::Link(who, Link::Connected),
            Step::Run(who, Command::Settle { keeps_lost: self.rng.bool() }, Harm::ALL),
        ]
    }

    /// Files go in waves, and two operators decide about them without seeing each other. One settles the conflict.
    fn waves_apart(&mut self, who: usize) -> Vec<Step> {
        let mut steps = vec![Step::Run(who, Command::Waves(self.files(who)), Harm::ALL), Step::Wait(5)];
        steps.push(Step::Link(who, Link::CutOff));
        for side in [who, 1 - who, pick(self.rng, &[0, 1])] {
            let commands = [
                Command::Undo(None),
                Command::Back(CONFIG.into()),
                Command::Change(CONFIG.into(), RolloutChange::Finish),
                Command::Change(CONFIG.into(), RolloutChange::Hold),
                Command::Waves(self.files(side)),
                Command::Set(self.files(side)),
                if self.beginning.is_private { Command::Admit(self.machine()) } else { Command::Undo(None) },
            ];
            steps.push(Step::Run(side, pick(self.rng, &commands), &[]));
        }
        steps.push(Step::Link(who, Link::Connected));
        steps.push(Step::Run(who, Command::Settle { keeps_lost: self.rng.bool() }, Harm::ALL));
        steps
    }

    /// A machine is marked, and a command concerns it.
    fn beside_mark(&mut self, who: usize) -> Vec<Step> {
        let machine = self.machine();
        let kind = pick(self.rng, &[Kind::Off, Kind::Repair]);
        let mut steps = vec![Step::Run(who, Command::Mark(machine, Some(kind)), &[])];
        if self.rng.bool() {
            steps.push(Step::Fail(machine));
        }
        let files = self.table(who).files.clone();
        let broken = Files { init: Some((machine, Init::Missing)), ..files.clone() }.into_written();
        steps.push(match self.rng.u8(..4) {
            0 => Step::Deploy(files),
            1 => Step::Run(who, Command::Set(broken), &[]),
            2 => Step::Run(who, Command::Reboot(self.machines()), &[]),
            _ => self.run(who, Self::choice),
        });
        steps
    }

    /// A person allows a harm, and somebody reboots machines.
    fn reboot_after_harm(&mut self, who: usize) -> Vec<Step> {
        let commands = [Command::Set(self.files(who)), self.remove(who), Command::StopDhcp];
        let harm = Step::Run(who, pick(self.rng, &commands), Harm::ALL);
        let reboot = Step::Run(who, Command::Reboot(vec![self.machine()]), &[]);
        vec![harm, if self.rng.bool() { reboot } else { self.run(who, Self::choice) }]
    }

    /// A machine boots while its version is replaced and removed.
    fn removal_while_booting(&mut self, who: usize) -> Vec<Step> {
        let boot = Step::Boot(self.machine());
        let release = Command::Release { version: self.version(who), for_all: true };
        vec![boot, Step::Run(who, release, &[]), self.run(who, Self::remove)]
    }

    fn run(&mut self, who: usize, draw: fn(&mut Self, usize) -> Command) -> Step {
        let command = draw(self, who);
        let has_option = matches!(
            command,
            Command::Set(_)
                | Command::Release { .. }
                | Command::Remove(_)
                | Command::Start { .. }
                | Command::Back(_)
                | Command::PlainBack
                | Command::Change(_, RolloutChange::Finish | RolloutChange::Resume)
                | Command::Reboot(_)
                | Command::Settle { .. }
        );
        let allowed: &[Harm] = match self.rng.u8(..10) {
            0 if has_option => &[Harm::Unbootable],
            1 if has_option => Harm::ALL,
            2 if matches!(command, Command::Set(_)) => &[Harm::LosingMachines],
            _ => &[],
        };
        Step::Run(who, command, allowed)
    }

    fn command(&mut self, who: usize) -> Command {
        if self.table(who).has_conflict() && self.rng.bool() {
            return Command::Settle { keeps_lost: self.rng.bool() };
        }
        let machine = self.machine();
        let all = self.machines();
        let is_private = self.beginning.is_private;
        match self.rng.u8(..32) {
            0..=2 => self.remove(who),
            3 => Command::Keep(pick(self.rng, &[1, 2])),
            4..=7 => {
                let kinds = [Some(Kind::Repair), Some(Kind::Repair), Some(Kind::Off), Some(Kind::Off), None];
                Command::Mark(machine, pick(self.rng, &kinds))
            }
            8..=9 => Command::Reboot(pick(self.rng, &[vec![machine], all])),
            10 => pick(self.rng, &[Command::Order(machine), Command::Cancel(machine)]),
            11 => pick(self.rng, &[Command::StopDhcp, Command::ResumeDhcp]),
            12 if is_private => Command::Admit(machine),
            13 => Command::Revoke(machine),
            14..=15 => {
                let skip = RolloutChange::Skip(self.rng.u32(..3));
                Command::Change(
                    self.rolled_group(who),
                    pick(self.rng, &[RolloutChange::Hold, RolloutChange::Resume, skip]),
                )
            }
            _ => self.choice(who),
        }
    }

    /// Draws a command that can change the version of a machine.
    fn choice(&mut self, who: usize) -> Command {
        match self.rng.u8(..13) {
            0..=2 => Command::Set(self.files(who)),
            3 => Command::Waves(self.files(who)),
            4 => Command::Build { is_slim: self.rng.bool() },
            5..=6 => Command::Release { version: self.version(who), for_all: self.rng.bool() },
            7..=8 => Command::Start {
                version: self.version(who),
                group: pick(self.rng, &[ALL, "a", "b"]),
                all_off: self.rng.u8(..4) == 0,
            },
            9..=10 => Command::Back(self.rolled_group(who)),
            11 => Command::PlainBack,
            _ => self.finish(who),
        }
    }

    fn finish(&mut self, who: usize) -> Command {
        Command::Change(self.rolled_group(who), RolloutChange::Finish)
    }

    fn remove(&mut self, who: usize) -> Command {
        let oldest = self.table(who).versions().into_iter().next().filter(|_| self.rng.bool());
        Command::Remove(oldest.map_or_else(|| self.version(who), |(version, _)| version))
    }

    /// Draws files: the complete ones, old ones, or the active ones with one change.
    fn files(&mut self, who: usize) -> Files {
        let mut files = self.table(who).files.clone();
        let scope = pick(self.rng, &["a", "b", "a1", "b1"]);
        match self.rng.u8(..20) {
            0 => files = self.beginning.files(),
            1..=2 => files = pick(self.rng, &self.world.computers[who].log).files.clone(),
            3 => files = Files::default(),
            4 => files.machines.clear(),
            5..=6 => {
                let first_lost = self.machine();
                files.machines.retain(|machine| *machine < first_lost);
            }
            7 => {
                let machine = self.machine();
                let listed = files.successor_of(machine).unwrap_or(machine);
                files.machines = &files.machines ^ &[listed].into();
            }
            8..=9 => files.groups = &files.groups ^ &[pick(self.rng, &GROUPS)].into(),
            10..=11 => files.pin = Some((scope, self.version(who))),
            12 => files.pin = files.pin.is_none().then(|| (scope, "99".into())),
            13 => files.init = Some((scope, Init::Missing)),
            14 => files.init = Some((scope, Init::Optional)),
            15..=16 => {
                let loaders = [Some(Loader::Mistyped), Some(Loader::Mistyped), Some(Loader::BuiltIn), None];
                files.loader = pick(self.rng, &loaders).map(|loader| (scope, loader));
            }
            17 => files.pool = pick(self.rng, &[Some(3), Some(5), None]),
            18 if !self.beginning.is_private => files.is_renamed ^= true,
            _ if self.beginning.is_private && self.rng.bool() => files.admits_listed ^= true,
            _ if self.rng.u8(..4) == 0 => files.dhcp = self.dhcp(),
            _ => files.refuses_strangers ^= true,
        }
        files.has_uuids = self.beginning.is_private;
        files.into_written()
    }

    /// Draws the field `dhcp`. No command can know that a site lacks the server which the files name.
    fn dhcp(&mut self) -> Option<Dhcp> {
        let site = self.beginning.has_site_server.then_some(Dhcp::Site);
        pick(self.rng, &[Some(Dhcp::Fabric), site, None])
    }

    fn table(&self, who: usize) -> Rc<Table> {
        self.world.computers[who].table.clone()
    }

    fn machine(&mut self) -> &'static str {
        let machines = self.machines();
        pick(self.rng, &machines)
    }

    fn machines(&self) -> Vec<&'static str> {
        MACHINES.map(|machine| self.holder_of(machine)).into()
    }

    /// Returns the hardware that has the name of `machine` now.
    fn holder_of(&self, machine: &'static str) -> &'static str {
        self.world.cluster.files.successor_of(machine).unwrap_or(machine)
    }

    fn version(&mut self, who: usize) -> String {
        let versions = self.table(who).versions();
        if versions.is_empty() { "1".into() } else { pick(self.rng, &versions).0 }
    }

    /// Draws a group that has a rollout.
    fn rolled_group(&mut self, who: usize) -> String {
        let groups: Vec<String> = self.table(who).rollouts.iter().map(|(group, _)| group.clone()).collect();
        if groups.is_empty() { ALL.into() } else { pick(self.rng, &groups) }
    }
}
