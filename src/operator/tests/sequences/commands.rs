//! Calls the real plans as the command line does.

use anyhow::{Context, ensure};
use bootfabric_operator::marks::{self, Kind};
use bootfabric_operator::plan::participants::Participants;
use bootfabric_operator::plan::reboot::{self, Reboot};
use bootfabric_operator::plan::rollouts::{self, Start};
use bootfabric_operator::plan::simple::{self, Dhcp};
use bootfabric_operator::plan::{Harm, Plan, configure, images, retire, waves};
use bootfabric_operator::publish::{Intent, Signer};
use bootfabric_operator::view::{Sight, View};
use bootfabric_operator::{conflicts, orders, versions};
use config::configuration::one_text;
use config::list::member_name;
use fabric::id::{Hash, NodeId, ObjectId};
use fabric::trust::{Arch, Operator, Release, RootFormat, RootMode};
use model::foreign::LOCAL_DISK;
use rollout::operator::{Amount, Change};
use rollout::{CONFIG, Rollout};

use crate::files::{Files, IMAGE, Init, mac};
use crate::steps::Command;
use crate::table::{Shared, Table};
use crate::world::Planted;

/// The refusal of `rollout finish` in a script.
#[derive(Debug, thiserror::Error)]
#[error("it asks: {0}")]
pub struct Asks(String);

/// A command's surroundings.
pub struct Terminal<'a> {
    pub shared: &'a Shared,
    pub table: &'a Table,
    pub view: &'a View<'a>,
    pub operator: &'a Operator,
    /// Whether nobody is there to answer a question.
    pub is_script: bool,
    pub planted: Option<Planted>,
}

/// Says why `release` cannot boot with these kernel arguments.
pub fn defect(shared: &Shared, release: ObjectId, arguments: &str) -> Option<String> {
    let init = [Init::Missing, Init::Optional].into_iter().find(|it| arguments.contains(it.argument()))?;
    (!shared.has_init(release, init)).then(|| format!("the root lacks the program of {}", init.argument()))
}

impl Terminal<'_> {
    /// Returns the plan of `command`, or its refusal.
    pub fn plan(&self, command: &Command, allowed: &[Harm]) -> anyhow::Result<Plan> {
        let Self { view, operator, .. } = *self;
        let label = |version: &str| format!("{IMAGE}@{version}");
        let force = allowed.contains(&Harm::Unbootable);
        let allowed = if self.planted == Some(Planted::AllowsAllHarms) { Harm::ALL } else { allowed };
        match command {
            Command::Set(files) => self.set(files, false, allowed),
            Command::Waves(files) => self.set(files, true, allowed),
            Command::Withdraw => Ok(waves::withdraw(view, operator)?.plan),
            Command::OldFinish => {
                let finished = view.fabric.waves().context("there are no waves")?.changed(Change::Finish)?;
                self.signing(|signer| bootfabric_operator::rollouts::sign(signer, CONFIG, &finished))
            }
            Command::Build { is_slim } => self.build(*is_slim),
            Command::Retire => Ok(retire::apply(view, operator)?.plan),
            Command::Keep(count) => {
                Ok(retire::set_rule(view, operator, count.to_string().parse().unwrap(), None)?.plan)
            }
            Command::Release { version, for_all } => {
                Ok(images::release(view, operator, &label(version), *for_all, allowed)?.plan)
            }
            Command::Remove(version) => Ok(images::remove(view, operator, &label(version), force)?.0),
            Command::Start { version, group, all_off } => self.start(version, group, *all_off, allowed),
            Command::Back(group) => self.back(group, allowed),
            Command::Change(group, change) => self.change(group, *change, allowed),
            Command::Reboot(machines) => self.reboot(machines, allowed),
            Command::Mark(machine, kind) => self.mark(machine, *kind),
            Command::Order(machine) => self.order(machine),
            Command::Cancel(machine) => self.signing(|signer| orders::cancel(signer, &[machine])),
            Command::StopDhcp => simple::dhcp(view, operator, Dhcp::Stop),
            Command::ResumeDhcp => simple::dhcp(view, operator, Dhcp::UndoStop),
            Command::Admit(machine) => {
                let node = NodeId(Hash::of(&view.moment.nonce.to_le_bytes()));
                simple::admit(view, operator, &[((*machine).to_owned(), node)])
            }
            Command::Revoke(machine) => {
                simple::revoke(view, operator, &[(*machine).to_owned(), member_name(machine)])
            }
            Command::Settle { keeps_lost } => self.settle(*keeps_lost, allowed),
        }
    }

    /// Plans a command that no effect refuses.
    fn signing(&self, sign: impl FnOnce(&mut Signer<'_>) -> anyhow::Result<()>) -> anyhow::Result<Plan> {
        let mut signer = self.view.signer(self.operator);
        sign(&mut signer)?;
        Ok(Plan::without_effect(signer.publication).unwrap_or_else(|it| Plan::on_purpose(self.view, it)))
    }

    fn require_node(&self) -> anyhow::Result<()> {
        ensure!(self.view.sight != Sight::NoNode, "a rollout needs the list of machines");
        Ok(())
    }

    fn set(&self, files: &Files, in_waves: bool, allowed: &[Harm]) -> anyhow::Result<Plan> {
        let Self { shared, table, view, .. } = *self;
        if *files == table.files && configure::is_in_force(table.heads(), &table.configuration) {
            return match view.fabric.pending_waves() {
                Some(_) if in_waves => self.back(CONFIG, allowed),
                Some(_) => Ok(waves::withdraw(view, self.operator)?.plan),
                None => self.signing(|_| Ok(())),
            };
        }
        let request = configure::Request {
            files: one_text(&files.text()),
            configuration: shared.read(files, &table.settings),
            subnet: &table.settings,
            settles: shared.have_lost(table, files),
            new_secret: shared.secret(view.moment.nonce),
            allowed,
        };
        let configured = configure::set(view, self.operator, request)?;
        shared.note_files(&configured.settings, files);
        if files.text() != table.files.text() {
            shared.note_replaced(configured.id, &table.files);
        }
        if !in_waves {
            return Ok(configured.plan);
        }
        self.require_node()?;
        let machines = waves::machines(view, &|_| true, None)?;
        if machines.is_empty() {
            return Ok(configured.plan);
        }
        let rollout = Rollout { canary: 1, ..Rollout::default() };
        let one = Amount::Count(1);
        let request = waves::Request { machines: &machines, rollout, wave: one, max_down: one };
        Ok(waves::start(view, self.operator, &configured, request, allowed)?.plan)
    }

    fn build(&self, is_slim: bool) -> anyhow::Result<Plan> {
        let blob = self.shared.blob;
        let numbers =
            self.table.versions().into_iter().filter_map(|(version, _)| version.parse::<u32>().ok());
        let mut release = Release {
            name: IMAGE.into(),
            version: (numbers.max().unwrap_or(0) + 1).to_string(),
            generation: 1,
            arch: Arch::X86_64,
            kernel: blob,
            kernel_version: "6.1".into(),
            first_stage: blob,
            root: blob,
            root_format: RootFormat::Squashfs,
            loaders: Vec::new(),
            cmdline: format!("build={} slim={is_slim}", self.view.moment.nonce),
            root_mode: RootMode::Overlay,
            memory_needed_mib: 1,
        };
        self.signing(|signer| {
            self.shared.note_build(versions::add_with(signer, &mut release, false)?, is_slim);
            Ok(())
        })
    }

    fn start(&self, version: &str, group: &str, all_off: bool, allowed: &[Harm]) -> anyhow::Result<Plan> {
        self.require_node()?;
        rollouts::check_target(self.view.fabric, &format!("{IMAGE}@{version}"))?;
        let participants = Participants::of(self.view, IMAGE, group)?;
        let rollout = Rollout { image: IMAGE.into(), to: version.into(), canary: 1, ..Rollout::default() };
        let one = Amount::Count(1);
        let request = rollouts::Request { group, rollout, wave: one, max_down: one, all_off };
        Start::new(self.view, &participants, request)?.sign(self.view, self.operator, allowed)
    }

    fn back(&self, group: &str, allowed: &[Harm]) -> anyhow::Result<Plan> {
        self.require_node()?;
        let known = rollouts::select(&self.view.rollouts, Some(group))?;
        let changed = rollouts::back(self.view, self.operator, known, None, allowed)?;
        if self.planted == Some(Planted::BackWithoutPlan) {
            return self
                .signing(|signer| bootfabric_operator::rollouts::sign(signer, group, &changed.rollout));
        }
        Ok(changed.plan)
    }

    fn change(&self, group: &str, change: Change, allowed: &[Harm]) -> anyhow::Result<Plan> {
        let known = rollouts::select(&self.view.rollouts, Some(group))?;
        if let Change::Skip(place) = change {
            ensure!((place as usize) < known.machines.len(), "that machine is not part of the rollout");
        }
        let changed = rollouts::change(self.view, self.operator, known, &[change], allowed)?;
        match changed.notes.first() {
            Some(note) if self.is_script => Err(Asks(note.clone()).into()),
            _ => Ok(changed.plan),
        }
    }

    fn reboot(&self, machines: &[&str], allowed: &[Harm]) -> anyhow::Result<Plan> {
        self.require_node()?;
        let number = u32::try_from(self.view.moment.nonce)?;
        let boots = machines.iter().map(|machine| (mac(machine), number)).collect();
        let reboot = Reboot::of(self.view, machines, None)?;
        let rollout = reboot.rollout(self.view, Rollout::default(), &boots, Amount::Count(1))?;
        reboot::start(self.view, self.operator, &rollout, allowed)
    }

    fn mark(&self, machine: &str, kind: Option<Kind>) -> anyhow::Result<Plan> {
        ensure!(self.table.files.lists(machine), "there is no such machine");
        self.signing(|signer| {
            marks::change(signer, &[machine], kind, "", Intent::Decide)?;
            marks::skip_in_rollouts(signer, &self.view.rollouts, &[machine], kind, Change::Skip).map(drop)
        })
    }

    fn order(&self, machine: &str) -> anyhow::Result<Plan> {
        ensure!(self.table.files.lists(machine), "there is no such machine");
        self.signing(|signer| {
            orders::sign(signer, LOCAL_DISK, &[machine])?;
            orders::leave_rollouts(signer, &self.view.rollouts, &[machine]).map(drop)
        })
    }

    fn settle(&self, keeps_lost: bool, allowed: &[Harm]) -> anyhow::Result<Plan> {
        let fabric = self.view.fabric;
        let all = conflicts::list(&fabric.heads, &fabric.store, fabric.trust_root);
        let conflict = all.first().context("there is no conflict")?;
        let decision = if keeps_lost { &conflict.lost } else { &conflict.in_force };
        simple::keep_change(self.view, self.operator, &decision.id, allowed)
    }
}
