//! The computers and the machines, and what a step does to them.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use bootfabric_operator::machines::Stage;
use bootfabric_operator::marks::Kind;
use bootfabric_operator::plan::{Harm, Refused};
use bootfabric_operator::publish::{Moment, Retention};
use bootfabric_operator::view::{Lookups, Observed, Sight, View};
use config::configuration::Configuration;
use model::settings::MAX_EARLIER;
use rollout::operator::Change;
use rollout::{ALL, CONFIG};

use crate::commands::{Terminal, defect};
use crate::files::{Files, MACHINES};
use crate::hosts::{self, Host, Power, Standing};
use crate::rules::undo::{self, Memory};
use crate::rules::{Verdict, policy, present, signing::Signing, waves};
use crate::steps::{CI, Command, Link, OPERATORS, Step};
use crate::table::{Shared, Table};

/// A fault that a test puts between the plans and their callers, to see that the rules find it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    AllowsAllHarms,
    EmptyLog,
    BackWithoutPlan,
    OverlooksBooting,
    OverlooksMarks,
    StatusOmitsUnlisted,
}

/// The computer of an operator.
#[derive(Clone)]
pub struct Computer {
    pub link: Link,
    pub table: Rc<Table>,
    /// The tables in which it has seen a new configuration, the newest first. That is its `config log`.
    pub log: Vec<Rc<Table>>,
    /// The table that it shared with the machines when it lost its link.
    last_shared: Rc<Table>,
    /// The machines as they were when it lost its link.
    last_seen: Vec<Host>,
    /// What stands for the world's memory while it has no link.
    memory: Memory,
}

impl Computer {
    fn receive(&mut self, table: &Rc<Table>) {
        if table.settings != self.table.settings {
            self.log.insert(0, table.clone());
            self.log.truncate(MAX_EARLIER);
        }
        self.table = table.clone();
    }
}

#[derive(Clone)]
pub struct World {
    pub shared: Rc<Shared>,
    pub planted: Option<Planted>,
    /// The table of the machines, and of all connected computers.
    pub cluster: Rc<Table>,
    pub computers: Vec<Computer>,
    pub hosts: Vec<Host>,
    /// What has happened, if that is recorded.
    pub history: Option<Vec<String>>,
    pub reached: BTreeSet<&'static str>,
    memory: Memory,
    /// Whether an operator has removed a version with `--force`.
    has_forced: bool,
    /// The number of commands so far.
    clock: u64,
}

impl World {
    /// Returns a fabric without a configuration or an image.
    pub fn new(shared: Rc<Shared>, is_private: bool) -> Self {
        let cluster = shared.init(is_private);
        let computer = Computer {
            link: Link::Connected,
            table: cluster.clone(),
            log: Vec::new(),
            last_shared: cluster.clone(),
            last_seen: Vec::new(),
            memory: Memory::default(),
        };
        Self {
            shared,
            planted: None,
            cluster,
            computers: vec![computer; OPERATORS.len()],
            hosts: Host::all(),
            history: None,
            reached: BTreeSet::new(),
            memory: Memory::default(),
            has_forced: false,
            clock: 0,
        }
    }

    /// Carries out `step`, and checks the rules.
    pub fn step(&mut self, step: &Step) -> Verdict {
        let cluster = self.cluster.clone();
        let hosts = self.hosts.clone();
        match step {
            Step::Run(who, command @ Command::Build { .. }, _) => self.build(*who, command).map(drop)?,
            Step::Run(who, command, allowed) => self.run(*who, command, allowed).map(drop)?,
            Step::Deploy(files) => self.deploy(files)?,
            Step::Undo(who, place, allowed) => self.undo(*who, *place, allowed)?,
            Step::Link(who, link) => self.change_link(*who, *link)?,
            Step::Boot(machine) => {
                self.note(|| format!("{machine} begins to boot"));
                let host = self.hosts.iter_mut().find(|host| host.name == *machine).unwrap();
                host.boot(&self.shared, &self.cluster);
            }
            Step::Fail(machine) => {
                self.note(|| format!("{machine} loses its power"));
                self.switch_off(machine);
            }
            Step::Wait(turns) => self.wait(*turns),
        }
        let is_same = Rc::ptr_eq(&cluster, &self.cluster) && hosts == self.hosts;
        if is_same { Ok(()) } else { present::check_status(self) }
    }

    /// Lets all computers meet, and checks that a node can start.
    pub fn end(&mut self) -> Verdict {
        for who in 0..OPERATORS.len() {
            if self.computers[who].link != Link::Connected {
                self.step(&Step::Link(who, Link::Connected))?;
            }
        }
        present::check_up(self)
    }

    fn note(&mut self, words: impl FnOnce() -> String) {
        if let Some(history) = &mut self.history {
            history.push(words());
        }
    }

    fn switch_off(&mut self, machine: &str) {
        self.hosts.iter_mut().find(|host| host.name == machine).unwrap().power = Power::Off;
    }

    fn wait(&mut self, turns: usize) {
        self.note(|| format!("boots end, and up to {turns} machines of each rollout take their turns"));
        hosts::wait(&mut self.hosts, &self.shared, &self.cluster, turns);
    }

    fn change_link(&mut self, who: usize, link: Link) -> Verdict {
        self.note(|| format!("{}: the link is now {link:?}", OPERATORS[who]));
        let computer = &mut self.computers[who];
        if computer.link == Link::Connected {
            computer.last_shared = self.cluster.clone();
            computer.last_seen.clone_from(&self.hosts);
            computer.memory.clone_from(&self.memory);
        }
        computer.link = link;
        if link != Link::Connected {
            return Ok(());
        }
        let own = computer.table.clone();
        let common = computer.last_shared.clone();
        let before = self.cluster.clone();
        let merged = self.shared.merge(&before, &own);
        if !Rc::ptr_eq(&merged, &before) {
            self.memory = Memory::default();
        }
        self.spread(&merged);
        if self.has_forced { Ok(()) } else { present::check_meeting(self, &common, [&before, &own]) }
    }

    fn spread(&mut self, table: &Rc<Table>) {
        self.cluster = table.clone();
        for computer in self.computers.iter_mut().filter(|it| it.link == Link::Connected) {
            computer.receive(table);
        }
    }

    /// Runs the script of a deployment. It ends at the first command that fails.
    fn deploy(&mut self, files: &Files) -> Verdict {
        if !self.run(CI, &Command::Waves(files.clone()), &[])? {
            return Ok(());
        }
        if self.computers[CI].table.fabric.pending_waves().is_some() {
            self.wait(MACHINES.len());
            if !self.run(CI, &Command::Change(CONFIG.into(), Change::Finish), &[])? {
                return Ok(());
            }
        }
        let earlier = self.computers[CI].table.clone();
        if !self.build(CI, &Command::Build { is_slim: false })? {
            return Ok(());
        }
        let (version, _) =
            self.computers[CI].table.versions().into_iter().find(|it| !earlier.has(it.1)).unwrap();
        if !self.run(CI, &Command::Start { version, group: ALL, all_off: false }, &[])? {
            return Ok(());
        }
        self.wait(MACHINES.len());
        let is_marked = |host: &Host| host.standing(&self.cluster, Sight::Current) == Standing::Marked;
        let has_mark = self.hosts.iter().any(is_marked);
        if self.run(CI, &Command::Change(ALL.into(), Change::Finish), &[])? && has_mark {
            self.reached.insert("a deployment beside a marked machine");
        }
        Ok(())
    }

    /// Finds the files that `config undo` returns to, and sets them.
    fn undo(&mut self, who: usize, place: Option<usize>, allowed: &[Harm]) -> Verdict {
        let entry = place.map(|place| format!(" <entry {place} of its log>")).unwrap_or_default();
        self.note(|| format!("{}$ config undo{entry}, which means:", OPERATORS[who]));
        if place.is_none() && self.computers[who].table.fabric.pending_waves().is_some() {
            return self.run(who, &Command::Withdraw, &[]).map(drop);
        }
        let Computer { table, log, .. } = &self.computers[who];
        let files = match place {
            Some(place) => log.get(place).map(|logged| logged.files.clone()),
            None => undo::previous(&self.shared, table)?,
        };
        if let Some(files) = files
            && self.run(who, &Command::Set(files), allowed)?
        {
            self.reached.insert("config undo");
        }
        Ok(())
    }

    fn build(&mut self, who: usize, command: &Command) -> Verdict<bool> {
        let is_built = self.run(who, command, &[])?;
        if is_built && Retention::is_set(self.computers[who].table.heads()) {
            self.run(who, &Command::Retire, &[])?;
        }
        Ok(is_built)
    }

    fn memory(&mut self, who: usize) -> &mut Memory {
        let computer = &mut self.computers[who];
        if computer.link == Link::Connected { &mut self.memory } else { &mut computer.memory }
    }

    fn sight(&self, who: usize) -> Sight {
        match self.computers[who].link {
            Link::NoNode => Sight::NoNode,
            Link::CutOff => Sight::CutOff,
            Link::Connected if self.hosts.iter().all(|host| host.system.is_none()) => Sight::Current,
            Link::Connected if self.hosts.iter().any(|host| host.is_online(&self.cluster)) => Sight::Current,
            Link::Connected => Sight::CutOff,
        }
    }

    fn view<'a>(&self, shared: &'a Shared, computer: &'a Computer, mut observed: Observed) -> View<'a> {
        for machine in &mut observed.machines {
            match self.planted {
                Some(Planted::OverlooksBooting) if machine.stage == Stage::Booting => {
                    machine.stage = Stage::Running;
                }
                Some(Planted::OverlooksMarks) => machine.mark = None,
                _ => {}
            }
        }
        let log = if self.planted == Some(Planted::EmptyLog) { &[] } else { computer.log.as_slice() };
        let configuration = |table: &Rc<Table>| Arc::<Configuration>::clone(&table.configuration);
        let lookups = Lookups {
            defects: Box::new(|release, settings| defect(shared, release, settings.arguments)),
            log: Box::new(move || Ok(log.iter().map(configuration).collect())),
        };
        let moment = Moment { seconds: Some(1_800_000_000 + self.clock), nonce: self.clock };
        View::new(&computer.table.fabric, Ok(computer.table.choices()), observed, lookups, moment)
    }

    /// Lets `who` type `command`, and returns whether it succeeded.
    fn run(&mut self, who: usize, command: &Command, allowed: &[Harm]) -> Verdict<bool> {
        self.clock += 1;
        self.note(|| format!("{}$ {}", OPERATORS[who], command.words(allowed)));
        let shared = self.shared.clone();
        let computer = self.computers[who].clone();
        let is_connected = computer.link == Link::Connected;
        let hosts = if is_connected { self.hosts.clone() } else { computer.last_seen.clone() };
        let before = &computer.table;
        let sight = self.sight(who);
        let view = self.view(&shared, &computer, hosts::observe(&hosts, before, sight));
        let operator = &shared.operators[who];
        let planted = self.planted;
        let terminal =
            Terminal { shared: &shared, table: before, view: &view, operator, is_script: who == CI, planted };
        let signing = Signing { shared: &shared, before, hosts: &hosts, sight, command, allowed };
        self.memory(who).prepare(&shared, &computer, command);
        let mut plan = match terminal.plan(command, allowed) {
            Ok(plan) => plan,
            Err(error) => {
                self.note(|| format!("    refused: {error:#}"));
                signing.check_failure(&error, &mut self.reached)?;
                // Waves are refused for the harms of their files too. The rules judge those for `config set`.
                let are_files_refused = matches!(command, Command::Waves(files)
                    if terminal.plan(&Command::Set(files.clone()), allowed).is_err());
                if matches!(error.downcast_ref(), Some(Refused::Harm { .. })) && !are_files_refused {
                    let mut plan = terminal.plan(command, Harm::ALL);
                    // Another reason may refuse it too.
                    if let Ok(plan) = &mut plan {
                        let after = shared.publish(before, plan);
                        signing.check_refusal(&after, &mut self.reached)?;
                        self.memory(who).check(&shared, &after, command)?;
                    }
                }
                return Ok(false);
            }
        };
        for effect in &plan.effects {
            self.note(|| format!("    warning: {effect}"));
        }
        let is_allowed = policy::of_group_a().check_plan(&view, operator, &plan).is_ok();
        let after = shared.publish(before, &mut plan);
        signing.check_success(&after, &plan.effects, &mut self.reached)?;
        policy::check(&terminal, command, is_allowed, &after, &mut self.reached)?;
        waves::check(&terminal, command, allowed, &after, &mut self.reached)?;
        self.reached.insert(command.name());
        let restored = self.memory(who).check(&shared, &after, command)?;
        self.reached.extend(restored);
        self.memory(who).follow(command);
        self.has_forced |= matches!(command, Command::Remove(_)) && allowed.contains(&Harm::Unbootable);
        if !is_connected {
            self.computers[who].receive(&after);
            return Ok(true);
        }
        self.spread(&after);
        if let Command::Mark(machine, Some(Kind::Off)) = command {
            self.switch_off(machine);
        }
        Ok(true)
    }
}
