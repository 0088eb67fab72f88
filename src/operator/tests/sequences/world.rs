//! The computers and the machines, and what a step does to them.

use std::collections::BTreeSet;
use std::rc::Rc;

use bootfabric_operator::marks::Kind;
use bootfabric_operator::plan::{Harm, Outcome, Refused};
use bootfabric_operator::publish::{Moment, Retention};
use bootfabric_operator::view::{ClusterView, View};
use model::settings::MAX_EARLIER;
use rollout::ALL;
use rollout::operator::RolloutChange;

use crate::files::{Files, MACHINES};
use crate::hosts::{self, Host, Power, Standing};
use crate::judge::Network;
use crate::lookups::Answers;
use crate::planted::Planted;
use crate::rules::corrections::{self, Undone};
use crate::rules::in_force::Decisions;
use crate::rules::known;
use crate::rules::undo::{self, Memory};
use crate::rules::{RuleResult, policy, present, signing::Signing, succession, waves};
use crate::steps::{CI, CONFIG, Command, Link, OPERATORS, Step};
use crate::table::{Shared, Table};
use crate::terminal::{Done, Terminal};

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
    /// Whether the site has a DHCP server of its own.
    pub has_site_server: bool,
    /// The table of the machines, and of all connected computers.
    pub cluster: Rc<Table>,
    pub computers: Vec<Computer>,
    pub hosts: Vec<Host>,
    /// What has happened, if that is recorded.
    pub history: Option<Vec<String>>,
    pub reached: BTreeSet<&'static str>,
    memory: Memory,
    undone: Option<Undone>,
    decisions: Decisions,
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
            has_site_server: false,
            undone: None,
            decisions: Decisions::default(),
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
    pub fn step(&mut self, step: &Step) -> RuleResult {
        let cluster = self.cluster.clone();
        let hosts = self.hosts.clone();
        match step {
            Step::Run(who, command, allowed) => self.run(*who, command, allowed).map(drop)?,
            Step::Deploy(files) => self.deploy(files)?,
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
            Step::PowerFailure => {
                self.note(|| "everything loses its power, and the operators' nodes start again".into());
                self.hosts.iter_mut().for_each(Host::forget);
            }
            Step::Wait(turns) => self.wait(*turns),
        }
        let is_same = Rc::ptr_eq(&cluster, &self.cluster) && hosts == self.hosts;
        if is_same { Ok(()) } else { present::check_status(self) }
    }

    /// Lets all computers meet, and checks that a node can start.
    pub fn end(&mut self) -> RuleResult {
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

    fn change_link(&mut self, who: usize, link: Link) -> RuleResult {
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
        self.decisions.check_meeting(&self.shared, &common, [&before, &own], &merged)?;
        if self.has_forced { Ok(()) } else { present::check_meeting(self, &common, [&before, &own]) }
    }

    fn spread(&mut self, table: &Rc<Table>) {
        self.cluster = table.clone();
        for computer in self.computers.iter_mut().filter(|computer| computer.link == Link::Connected) {
            computer.receive(table);
        }
    }

    /// Runs the script of a deployment. It ends at the first command that fails.
    fn deploy(&mut self, files: &Files) -> RuleResult {
        if !self.run(CI, &Command::Waves(files.clone()), &[])? {
            return Ok(());
        }
        if self.computers[CI].table.fabric.pending_waves().is_some() {
            self.wait(MACHINES.len());
            if !self.run(CI, &Command::Change(CONFIG.into(), RolloutChange::Finish), &[])? {
                return Ok(());
            }
        }
        let earlier = self.computers[CI].table.clone();
        if !self.run(CI, &Command::Build { is_slim: false }, &[])? {
            return Ok(());
        }
        let (version, _) = self.computers[CI]
            .table
            .versions()
            .into_iter()
            .find(|(_, release)| !earlier.has(*release))
            .unwrap();
        if !self.run(CI, &Command::Start { version, group: ALL, all_off: false }, &[])? {
            return Ok(());
        }
        self.wait(MACHINES.len());
        let is_marked = |host: &Host| host.standing(&self.cluster, ClusterView::Current) == Standing::Marked;
        let has_mark = self.hosts.iter().any(is_marked);
        if self.run(CI, &Command::Change(ALL.into(), RolloutChange::Finish), &[])? && has_mark {
            self.reached.insert("a deployment beside a marked machine");
        }
        Ok(())
    }

    fn memory(&mut self, who: usize) -> &mut Memory {
        let computer = &mut self.computers[who];
        if computer.link == Link::Connected { &mut self.memory } else { &mut computer.memory }
    }

    fn cluster_view(&self, who: usize) -> ClusterView {
        match self.computers[who].link {
            Link::NoNode => ClusterView::NoNode,
            Link::CutOff => ClusterView::CutOff,
            Link::Connected if !self.hosts.iter().any(Host::has_past) => ClusterView::Current,
            Link::Connected if self.hosts.iter().any(|host| host.is_online(&self.cluster)) => {
                ClusterView::Current
            }
            Link::Connected => ClusterView::CutOff,
        }
    }

    fn view<'a>(
        &self,
        shared: &'a Shared,
        computer: &'a Computer,
        hosts: &[Host],
        cluster_view: ClusterView,
        network: &Network,
    ) -> View<'a> {
        let table = &computer.table;
        let mut observed = hosts::observe(hosts, table, cluster_view, network);
        if let Some(planted) = self.planted {
            planted.distort(&mut observed);
        }
        let peers = hosts.iter().filter(|host| network.online.contains(host.name));
        let online = peers.filter_map(|host| host.key).collect();
        let answers =
            Answers { shared, log: &computer.log, online, clock: self.clock, planted: self.planted };
        let moment = Moment { seconds: Some(1_800_000_000 + self.clock), nonce: self.clock };
        View::new(&table.fabric, Ok(table.choices()), observed, Box::new(answers), moment)
    }

    /// Lets the connected operator `who` type `command`, and applies none of the [rules](crate::rules).
    pub fn run_unchecked(&mut self, who: usize, command: &Command) -> anyhow::Result<Done> {
        self.clock += 1;
        let Computer { table, log, .. } = &self.computers[who];
        let cluster_view = self.cluster_view(who);
        let network = hosts::network(&self.hosts, table, cluster_view, self.has_site_server);
        let view = self.view(&self.shared, &self.computers[who], &self.hosts, cluster_view, &network);
        let terminal = Terminal { shared: &self.shared, table, log, view: &view, who, planted: None };
        let done = terminal.run_faithfully(command, &[]);
        drop(view);
        done.inspect(|done| self.spread(&done.after))
    }

    /// Lets `who` type `command`, and returns whether it succeeded.
    fn run(&mut self, who: usize, command: &Command, allowed: &[Harm]) -> RuleResult<bool> {
        let Some(Done { after, outcome, .. }) = self.sign(who, command, allowed)? else { return Ok(false) };
        self.has_forced |= matches!(command, Command::Remove(_)) && allowed.contains(&Harm::Unbootable);
        if self.computers[who].link == Link::Connected {
            self.spread(&after);
            match command {
                Command::Mark(machine, Some(Kind::Off)) => self.switch_off(machine),
                Command::Shutdown => after.files.machines.iter().for_each(|machine| self.switch_off(machine)),
                _ => {}
            }
        } else {
            self.computers[who].receive(&after);
        }
        // The command line sends these requests by itself.
        let follow_up = match outcome {
            Outcome::Added { .. } if Retention::is_set(after.heads()) => Command::Retire,
            Outcome::Ordered(ordered) => Command::Leave(ordered.machines),
            Outcome::Cancelled(machines) => Command::Rejoin(machines),
            Outcome::Revoked(revoked) => Command::RecordRevoked(revoked.nodes),
            Outcome::Replaced(replacement) if !replacement.displaced.is_empty() => {
                Command::RecordRevoked(replacement.displaced)
            }
            _ => return Ok(true),
        };
        self.run(who, &follow_up, &[])?;
        Ok(true)
    }

    /// Sends `command` to the product, and checks its answer. Returns `None` for a refusal.
    fn sign(&mut self, who: usize, command: &Command, allowed: &[Harm]) -> RuleResult<Option<Done>> {
        self.clock += 1;
        self.note(|| format!("{}$ {}", OPERATORS[who], command.words(allowed)));
        let shared = self.shared.clone();
        let computer = self.computers[who].clone();
        let hosts =
            if computer.link == Link::Connected { self.hosts.clone() } else { computer.last_seen.clone() };
        let before = &computer.table;
        let cluster_view = self.cluster_view(who);
        let network = &hosts::network(&hosts, before, cluster_view, self.has_site_server);
        let view = self.view(&shared, &computer, &hosts, cluster_view, network);
        let planted = self.planted;
        let terminal =
            Terminal { shared: &shared, table: before, log: &computer.log, view: &view, who, planted };
        let signing =
            Signing { shared: &shared, before, hosts: &hosts, cluster_view, network, command, allowed };
        self.memory(who).prepare(&shared, &computer, command);
        let result = terminal.run(command, allowed);
        if let Some(undone) = &self.undone {
            undone.check(&terminal, command, result.is_ok(), &mut self.reached)?;
        }
        let done = match result {
            Ok(done) => done,
            Err(error) => {
                self.note(|| format!("    refused: {error:#}"));
                self.check_refusal(&terminal, &signing, &error)?;
                return Ok(None);
            }
        };
        for effect in &done.effects {
            self.note(|| format!("    warning: {effect}"));
        }
        self.check_success(&terminal, &signing, &done)?;
        Ok(Some(done))
    }

    fn check_success(&mut self, terminal: &Terminal<'_>, signing: &Signing<'_>, done: &Done) -> RuleResult {
        let Signing { shared, before, command: typed, allowed, .. } = *signing;
        let after = &done.after;
        let command = &done.resolved(typed);
        if let (Command::PlainBack, Command::Back(group)) = (typed, command) {
            corrections::check_chosen_group(before, group)?;
        }
        let signing = Signing { command, ..*signing };
        signing.check_success(after, &done.effects, &mut self.reached)?;
        known::check(&signing, after, &mut self.reached)?;
        succession::check(&signing, after, &mut self.reached)?;
        policy::check(terminal, typed, after, &mut self.reached)?;
        waves::check(terminal, command, allowed, after, &mut self.reached)?;
        self.decisions.check_command(shared, command, [before, after], &mut self.reached)?;
        undo::check_choice(shared, before, after, command)?;
        self.reached.insert(typed.name());
        let restored = self.memory(terminal.who).check(shared, after, command)?;
        self.reached.extend(restored);
        self.memory(terminal.who).follow(after, command);
        self.undone = Undone::by(terminal, command, after).or(self.undone.take());
        Ok(())
    }

    /// Checks the refusal `error`. If it names a harm, the command must do one when that is allowed.
    fn check_refusal(
        &mut self,
        terminal: &Terminal<'_>,
        signing: &Signing<'_>,
        error: &anyhow::Error,
    ) -> RuleResult {
        let Signing { command, allowed, .. } = *signing;
        signing.check_failure(error, &mut self.reached)?;
        if !matches!(error.downcast_ref(), Some(Refused::Harm { .. })) {
            return Ok(());
        }
        // Waves are refused for the harms of their files too. The rules judge those for `config set`.
        if matches!(command, Command::Waves(files) if terminal.run(&Command::Set(files.clone()), allowed).is_err())
        {
            return Ok(());
        }
        // Another reason may refuse it too.
        let Ok(done) = terminal.run(command, Harm::ALL) else { return Ok(()) };
        let command = &done.resolved(command);
        Signing { command, ..*signing }.check_refusal(&done.after, &mut self.reached)?;
        self.memory(terminal.who).check(terminal.shared, &done.after, command).map(drop)
    }
}
