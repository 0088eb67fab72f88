//! The rules for one command. They judge its signer only by what that computer could know.

use bootfabric_operator::marks::Kind;
use bootfabric_operator::plan::{Effect, Harm};
use bootfabric_operator::view::ClusterView;
use fabric::trust::Head;
use rollout::{ALL, Action};

use super::{Reached, Rule, RuleResult};
use crate::files::{GROUPS, IMAGE, mac};
use crate::hosts::{Host, Power, Standing};
use crate::judge::{self, Answer, Fault, Network};
use crate::steps::{CONFIG, Command, REBOOT};
use crate::table::{Shared, Table};
use crate::terminal::Asks;

/// A command, and what its signer knew.
pub struct Signing<'a> {
    pub shared: &'a Shared,
    pub before: &'a Table,
    pub hosts: &'a [Host],
    pub cluster_view: ClusterView,
    pub network: &'a Network,
    pub command: &'a Command,
    pub allowed: &'a [Harm],
}

impl Signing<'_> {
    /// Checks a command that has led to `after`, and has warned of `effects`.
    pub fn check_success(&self, after: &Table, effects: &[Effect], reached: &mut Reached) -> RuleResult {
        for host in self.in_service() {
            self.check_machine(host, after, effects, reached)?;
        }
        self.check_losses(after, reached)?;
        match self.command {
            Command::Reboot(_) => self.check_reboot(after),
            Command::Start { group, .. } => self.check_turns(after, group),
            Command::Back(group) => self.check_turns(after, group),
            Command::Retire | Command::Keep(_) => self.check_retired(after, reached),
            Command::Settle { .. } => self.check_settled(after),
            _ => Ok(()),
        }
    }

    /// Checks that a command which was refused for a harm would have done one. It would have led to `after`.
    pub fn check_refusal(&self, after: &Table, reached: &mut Reached) -> RuleResult {
        reached.insert("a harm is refused");
        if self.cluster_view == ClusterView::NoNode {
            reached.insert("a harm is refused without a node");
        }
        if self.hosts.iter().any(|host| self.is_shut_down(host)) {
            reached.insert("a harm is refused after a shutdown");
        }
        if self.cluster_view == ClusterView::Current
            && self.hosts.iter().any(|host| host.system.is_none() && host.has_past())
        {
            reached.insert("a harm is refused after a power failure");
        }
        if !self.rebooting_into_nothing(after).is_empty() {
            reached.insert("a reboot into nothing is refused");
            return Ok(());
        }
        let is_harmful = |hosts: &[&Host]| {
            let dropped = hosts.iter().filter(|host| self.is_dropped(host, after)).count();
            let gets_worse = |host: &&Host| self.ask(host, after).is_worse_than(&self.ask(host, self.before));
            let is_at_stake = |host: &&&Host| {
                let loses_name = after.files.successor_of(host.name).is_some() && self.is_online(host);
                !self.is_dropped(host, after) || loses_name || host.will_reboot(after)
            };
            dropped > 1 || hosts.iter().filter(is_at_stake).any(gets_worse)
        };
        let unmarked: Vec<&Host> =
            self.hosts.iter().filter(|host| self.standing(host) != Standing::Marked).collect();
        let rule = if is_harmful(&Vec::from_iter(self.hosts)) {
            Rule::MarksFailNothing
        } else {
            Rule::NoHarmNoRefusal
        };
        rule.require(is_harmful(&unmarked), || {
            "the command harms no machine in service, and is refused".into()
        })
    }

    /// Checks the refusals that name no harm.
    pub fn check_failure(&self, error: &anyhow::Error, reached: &mut Reached) -> RuleResult {
        let text = error.to_string();
        match self.command {
            Command::Remove(version) if text.contains("--force") => self.check_kept(version, reached),
            Command::Reboot(machines) if text.contains("do not run a node") => {
                let wanted = self.hosts.iter().filter(|host| machines.contains(&host.name));
                let unmarked: Vec<&Host> = wanted.filter(|host| !self.is_marked(host)).collect();
                let runs = |host: &&Host| {
                    host.power == Power::Running
                        && host.is_online(self.before)
                        && self.before.files.lists(host.name)
                };
                Rule::MarksFailNothing
                    .require(unmarked.is_empty() || !unmarked.iter().all(runs), || text.clone())
            }
            Command::Change(group, _) if error.is::<Asks>() && self.cluster_view == ClusterView::Current => {
                let rollout = self.before.rollout(group).unwrap();
                let listed = self.hosts.iter().filter(|host| rollout.machines.contains(&mac(host.name).0));
                let unmarked: Vec<&Host> =
                    listed.filter(|host| !self.is_marked(host) && self.is_in_status(host)).collect();
                let are_healthy = !unmarked.is_empty() && unmarked.iter().all(|host| host.had_turn(rollout));
                Rule::MarksFailNothing.require(!are_healthy, || text.clone())
            }
            _ => Ok(()),
        }
    }

    pub fn is_online(&self, host: &Host) -> bool {
        self.network.online.contains(host.name)
    }

    /// `status` no longer lists hardware that is off and replaced.
    fn is_in_status(&self, host: &Host) -> bool {
        self.is_online(host) || self.before.files.successor_of(host.name).is_none()
    }

    fn is_marked(&self, host: &Host) -> bool {
        self.network.marked.contains(host.name)
    }

    /// Whether `host` runs or may run, or is listed and expected back.
    fn is_expected(&self, host: &Host, standing: Standing) -> bool {
        match standing {
            Standing::Active => true,
            Standing::Silent => self.before.files.lists(host.name) && host.system.is_some(),
            Standing::Marked => false,
        }
    }

    /// If no machine is in service, the mark `off` means a shutdown, after which they all must start.
    fn is_shut_down(&self, host: &Host) -> bool {
        let is_expected =
            |other: &Host| self.is_expected(other, other.standing(self.before, self.cluster_view));
        self.is_marked(host)
            && host.mark(self.before, self.cluster_view) == Some(Kind::Off)
            && (host.has_past() || self.cluster_view != ClusterView::Current)
            && !self.hosts.iter().any(is_expected)
    }

    fn standing(&self, host: &Host) -> Standing {
        if self.is_shut_down(host) { Standing::Active } else { host.standing(self.before, self.cluster_view) }
    }

    fn in_service(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| self.is_expected(host, self.standing(host)))
    }

    fn ask(&self, host: &Host, table: &Table) -> Answer {
        let reads = host.reads(self.before).filter(|_| self.cluster_view == ClusterView::Current);
        let marked = self.hosts.iter().filter(|other| self.standing(other) == Standing::Marked);
        let marked = marked.map(|other| other.name).collect();
        let network = Network { marked, online: self.network.online.clone(), ..*self.network };
        let mut answer = judge::ask(self.shared, table, host.name, reads);
        // The next build may have any loader.
        if self.before.versions().is_empty() {
            answer.faults.remove(&Fault::NoLoader);
        }
        network.complete(answer, &table.files, host.name)
    }

    fn is_dropped(&self, host: &Host, after: &Table) -> bool {
        self.before.files.lists(host.name) && !after.files.lists(host.name)
    }

    fn allows(&self, harm: Harm) -> bool {
        self.allowed.contains(&harm) || matches!(self.command, Command::StopDhcp | Command::Revoke(_))
    }

    fn check_machine(
        &self,
        host: &Host,
        after: &Table,
        effects: &[Effect],
        reached: &mut Reached,
    ) -> RuleResult {
        let name = host.name;
        // Nobody expects hardware back that is off, and whose name goes to other hardware.
        if after.files.successor_of(name).is_some() && !self.is_online(host) {
            return Ok(());
        }
        let old = self.ask(host, self.before);
        let new = self.ask(host, after);
        let faults = new.new_faults(&old);
        let has_name = after.files.lists(name) || after.files.successor_of(name).is_some();
        let stays_listed = self.before.files.lists(name) && has_name;
        let is_at_stake = stays_listed && self.standing(host) == Standing::Active;
        // A build may get the name of a removed version that a rollout still names. It only warns of that.
        let fills_gap =
            matches!(self.command, Command::Build { .. }) && old.faults.iter().any(Fault::is_lost_version);
        let is_harmed = !faults.is_empty() || new.loses_first_build(&old);
        if is_at_stake && is_harmed && !fills_gap || faults.contains(&&Fault::Stranded) {
            Rule::HarmIsRefused
                .require(self.allows(Harm::Unbootable), || format!("{name} had {old:?}, and gets {new:?}"))?;
            reached.insert("a harm is allowed");
            if faults.contains(&&Fault::NoAddress) {
                reached.insert("a pool becomes too small");
            }
        }
        let labels = [self.before.files.name_of(name).to_owned(), mac(name).to_string()];
        let is_named = effects.iter().flat_map(|effect| &effect.machines).any(|label| labels.contains(label));
        let loses_way_back =
            old.way_back.is_some_and(|release| !after.has(release)) && new.releases == old.releases;
        let is_worse = is_harmed || loses_way_back || self.is_dropped(host, after);
        Rule::EffectIsNamed.require(is_named || !is_worse, || format!("{name} had {old:?}, and gets {new:?}"))
    }

    /// Checks that no group and no fabric loses most of its machines at once.
    fn check_losses(&self, after: &Table, reached: &mut Reached) -> RuleResult {
        for group in GROUPS.into_iter().chain([ALL]) {
            let files = &self.before.files;
            // An unlisted machine that runs is part of the fabric too.
            let is_member = |host: &&Host| {
                files.covers(group, host.name)
                    && (files.lists(host.name) || self.standing(host) == Standing::Active)
            };
            let members = self.hosts.iter().filter(is_member);
            let is_lost =
                |host: &&Host| self.is_dropped(host, after) && self.standing(host) == Standing::Active;
            let lost = members.clone().filter(is_lost).count();
            let is_most = lost > 1 && 2 * lost > members.count();
            Rule::HarmIsRefused.require(!is_most || self.allows(Harm::LosingMachines), || {
                format!("{group} loses {lost} machines")
            })?;
            if group == ALL && lost == 1 && self.allowed.is_empty() {
                reached.insert("one machine is dropped");
            }
        }
        Ok(())
    }

    /// Returns the machines that the command reboots, and that would not start.
    fn rebooting_into_nothing(&self, after: &Table) -> Vec<(&'static str, Fault)> {
        let group = match self.command {
            Command::Reboot(_) => REBOOT,
            Command::Waves(_) if after.rollout(CONFIG).is_some() => CONFIG,
            Command::Start { group, .. } => group,
            Command::Back(group) | Command::Change(group, _) => group,
            Command::Settle { .. } => {
                let mut rollouts = after.rollouts.iter();
                let kept = rollouts.find(|(group, rollout)| self.before.rollout(group) != Some(rollout));
                let Some((group, _)) = kept else { return Vec::new() };
                group
            }
            _ => return Vec::new(),
        };
        let rollout = after.rollout(group).unwrap();
        let mut all = Vec::new();
        for (place, listed) in rollout.machines.iter().enumerate() {
            let host = self.hosts.iter().find(|host| mac(host.name).0 == *listed).unwrap();
            if rollout.action == Action::Go && !rollout.is_skipped(place) && !self.is_marked(host) {
                let faults = judge::ask(self.shared, after, host.name, None).faults;
                let stopping = faults.into_iter().filter(|fault| !matches!(fault, Fault::Replaced(_)));
                all.extend(stopping.map(|fault| (host.name, fault)));
            }
        }
        all
    }

    fn check_reboot(&self, after: &Table) -> RuleResult {
        let stopped = self.rebooting_into_nothing(after);
        Rule::HarmIsRefused.require(stopped.is_empty() || self.allows(Harm::Unbootable), || {
            format!("it reboots {stopped:?}")
        })
    }

    /// Checks that a new rollout reboots no machine into nothing, and waits for no marked one that is off.
    fn check_turns(&self, after: &Table, group: &str) -> RuleResult {
        let rollout = after.rollout(group).unwrap();
        // Kexec needs no address from DHCP, and keeps the key.
        let mut stopped = self.rebooting_into_nothing(after);
        stopped.retain(|(name, fault)| {
            let host = self.hosts.iter().find(|host| host.name == *name).unwrap();
            let target = judge::ask(self.shared, after, name, None).releases.pop();
            let reboots = host.is_online(self.before) && (target.is_none() || host.release() != target);
            let follows = judge::deciding_rollout(after, name).is_some_and(|(own, _)| own == group);
            let is_about_version = match fault {
                // A turn leads away from the old version, so a rollout is the remedy if that one is lost.
                Fault::NoVersion(version) => *version == rollout.to,
                fault => matches!(fault, Fault::NoInit(..)),
            };
            self.cluster_view == ClusterView::Current && reboots && follows && is_about_version
        });
        Rule::HarmIsRefused.require(stopped.is_empty() || self.allows(Harm::Unbootable), || {
            format!("it reboots {stopped:?}")
        })?;
        for host in self.hosts.iter().filter(|host| self.is_marked(host) && host.power == Power::Off) {
            let place = rollout.machines.iter().position(|listed| *listed == mac(host.name).0);
            let waits = rollout.action == Action::Go && place.is_some_and(|place| !rollout.is_skipped(place));
            Rule::MarksFailNothing.require(!waits, || format!("the rollout waits for {}", host.name))?;
        }
        Ok(())
    }

    /// Checks that the memberships follow the configuration that an operator has kept.
    fn check_settled(&self, after: &Table) -> RuleResult {
        let was_in_conflict = !self.before.heads().lost_of(Head::CONFIG).is_empty();
        if !was_in_conflict || after.has_conflict() || !after.files.admits_listed {
            return Ok(());
        }
        for name in after.files.machines.iter().filter(|name| !judge::is_revoked(after, name)) {
            let has_key = judge::ask(self.shared, after, name, None).key.is_some();
            Rule::SettlingRepairsList.require(has_key, || format!("{name} has no membership"))?;
        }
        Ok(())
    }

    /// Checks what the rule of `image keep` has removed. Marks and silence make no difference here.
    fn check_retired(&self, after: &Table, reached: &mut Reached) -> RuleResult {
        if after.versions().len() < self.before.versions().len() {
            reached.insert("a rule removes a version");
        }
        for host in self.hosts {
            let answer = self.ask(host, self.before);
            let mut used = Vec::from_iter(host.release().filter(|_| self.is_in_status(host)));
            if self.before.files.lists(host.name) {
                used.extend(answer.releases.into_iter().chain(answer.way_back));
            }
            let is_kept = used.into_iter().all(|release| after.has(release) || !self.before.has(release));
            Rule::UsedVersionsStay.require(is_kept, || format!("it removes a version of {}", host.name))?;
        }
        let mut named = Vec::new();
        for files in
            [Some(self.before.files.clone()), self.before.candidate(self.shared)].into_iter().flatten()
        {
            named.extend(files.pin.map(|(_, version)| (Head::CONFIG.to_owned(), version)));
        }
        for (group, rollout) in &self.before.rollouts {
            let head = || format!("{}{group}", rollout::HEAD);
            match rollout.kind {
                _ if rollout.action == Action::Finished => {}
                rollout::Kind::Upgrade => {
                    named.extend([(head(), rollout.from.clone()), (head(), rollout.to.clone())]);
                }
                rollout::Kind::Back => named.push((head(), rollout.to.clone())),
                _ => {}
            }
        }
        for (head, version) in named {
            let is_kept = judge::build(self.before, &head, &version).is_none_or(|release| after.has(release));
            Rule::UsedVersionsStay
                .require(is_kept, || format!("it removes {IMAGE}@{version}, which `{head}` names"))?;
        }
        Ok(())
    }

    /// Checks that a machine needs a version which `image rm` keeps.
    fn check_kept(&self, version: &str, reached: &mut Reached) -> RuleResult {
        let release =
            self.before.versions().into_iter().find(|(own, _)| own == version).map(|(_, release)| release);
        let Some(release) = release else { return Ok(()) };
        // Any computer on the network may boot as an unlisted machine.
        let names = self.hosts.iter().map(|host| host.name).chain(["stranger"]);
        let mut answers = names.map(|name| judge::ask(self.shared, self.before, name, None));
        if answers.any(|answer| answer.releases.contains(&release)) {
            return Ok(());
        }
        let readers: Vec<&Host> =
            self.hosts.iter().filter(|host| host.reads(self.before) == Some(release)).collect();
        if readers.iter().any(|host| host.power == Power::Booting) {
            reached.insert("a version stays for a booting machine");
        }
        Rule::NoHarmNoRefusal.require(!readers.is_empty(), || "no machine needs that version".into())
    }
}
