//! Puts each change of the configuration on trial, and undoes one that cuts the machine off.
//!
//! | module | owns |
//! |---|---|
//! | this one | the driver: it applies the network, probes, and reports |
//! | [`rules`] | when a change is undone, and when it is applied again; no I/O |
//! | [`entries`] | which entries of a system are on trial; no I/O |
//! | [`witnesses`] | whom to ask |
//! | [`record`] | what a successor process needs |
//!
//! An *entry* is one item of the configuration, such as a file or a unit. The *witnesses* are the peers that the machine probes.
//!
//! The interfaces and the rest of the system have one trial each: the rest is applied only when the interfaces work, or are
//! undone. [`Trials`] is a part of the task `system`, which says what settings are wanted. It has no task of its own.

mod entries;
mod record;
mod rules;
pub(crate) mod witnesses;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use config::configuration::progress::undone_entries;
use config::configuration::system::System;
use fabric::id::Hash;
use fabric::store::Store;
use fabric::trust::Settings;
use fleet::facts::ProblemKind;
use futures::future::{BoxFuture, FutureExt};
use linux::interface::{SLOWEST_PORT, has_link};
use model::event::{Event, Events};
use rollout::upgrade;
use tokio::time::{Instant, sleep_until};

use self::record::{Record, Storage};
use self::rules::{ChangedEntries, Edit, Observation, Reason, Scope, Trial, TrialOutcome, Undone};
use self::witnesses::{ProbeResult, Witnesses};
use super::network::{Confirmation, Outcome, Request};
use crate::subjects::{ActiveSettings, Client, Link, Phase, Reader, Shared};

/// The name of the one entry that stands for all interfaces. They depend on each other.
const NETWORK: &str = "network";
/// How long a running machine looks for a node with a large MTU. Other machines apply the same change at about the same time.
const MTU_TIMEOUT: Duration = Duration::from_secs(5);

/// What [`Trials`] reads and asks.
#[derive(Clone)]
pub(crate) struct Inputs {
    pub(crate) store: Store,
    pub(crate) events: Events,
    pub(crate) witnesses: Witnesses,
    pub(crate) network: Client<Request, Outcome>,
    pub(crate) link: Reader<Link>,
    pub(crate) phase: Reader<Phase>,
}

pub(super) struct Trials {
    inputs: Inputs,
    storage: Storage,
    record: Record,
    started: Instant,
    /// The MTU before the network on trial, if that has raised it.
    smaller_mtu: Option<u32>,
    /// The probe that is under way.
    probe: Option<(Scope, BoxFuture<'static, Observation>)>,
}

/// Entries that keep the values of earlier settings.
pub(super) struct Withheld {
    names: BTreeSet<String>,
    /// The earlier settings; `None` if the entries did not exist.
    pub(super) settings: anyhow::Result<Option<Shared<ActiveSettings>>>,
}

impl Withheld {
    /// Gives these entries of `system` the values that they have in `earlier`.
    pub(super) fn restore(&self, system: &mut System, earlier: &System) {
        entries::restore(system, earlier, &|name| self.names.contains(name));
    }
}

impl Trials {
    /// Continues the trials of an earlier process.
    pub(super) fn resume(inputs: Inputs) -> Self {
        let (storage, record) = Storage::open(Arc::clone(&inputs.witnesses.options), inputs.store.clone());
        Self { inputs, storage, record, started: Instant::now(), smaller_mtu: None, probe: None }
    }

    /// Applies the network of `settings`, and waits until it works or is undone. Returns the problems.
    /// If this is cancelled, the next call continues the trial.
    pub(super) async fn try_network(&mut self, settings: &Shared<ActiveSettings>) -> Vec<String> {
        self.note_wanted(&settings.signed);
        let interfaces = self.inputs.witnesses.options.interfaces(settings);
        // If an upgrade changes this text, undone interfaces get one more trial.
        let value = Hash::of(format!("{interfaces:?}").as_bytes());
        let edits = [(NETWORK.to_owned(), Edit { before: None, after: Some(value) })].into();
        let change = ChangedEntries { generation: settings.signed.generation, edits };
        self.record.network.review(&[(NETWORK.to_owned(), value)].into());
        let mut problems = Vec::new();
        if self.record.network.undone().next().is_none() {
            let outcome = self.ask(Request::Set(settings.clone())).await;
            problems = outcome.problems;
            self.judge_network(change, outcome.standing).await;
        }
        let undone = self.record.network.undone().next().map(|(_, reason)| network_problem(reason));
        problems
            .extend(self.ask(if undone.is_some() { Request::Undo } else { Request::Confirm }).await.problems);
        problems.splice(0..0, undone);
        problems
    }

    /// Waits for the verdict on the interfaces that are set.
    async fn judge_network(&mut self, change: ChangedEntries, standing: Confirmation) {
        let now = self.started.elapsed();
        self.probe = None;
        match standing {
            Confirmation::Confirmed => self.record.network = Trial::new(Scope::Network),
            Confirmation::Unconfirmed { witnesses, smaller_mtu } => {
                self.smaller_mtu = smaller_mtu;
                self.record.network.begin(change, witnesses, false, now);
            }
        }
        self.storage.save(&mut self.record);
        while self.record.network.is_watching() {
            self.step(&[Scope::Network], false).await;
        }
    }

    /// Puts the `system` that init is about to boot on trial. An undo restores the entries of the image.
    pub(super) fn before_init(&mut self, settings: &Settings, system: &System) {
        self.record.system = Trial::new(Scope::System);
        let source = self.record.add_source(settings);
        self.record.system.want(&entries::of(system), source, settings.generation);
        let entries::UndoableEntries { suspects, others } = entries::UndoableEntries::of(system);
        let witnesses = self.inputs.witnesses.reachable();
        self.record.system.begin_boot(
            [&suspects, &others],
            settings.generation,
            witnesses,
            self.started.elapsed(),
        );
        self.storage.save(&mut self.record);
    }

    /// Whether entries of the boot have been undone.
    pub(super) fn has_undone_boot(&self) -> bool {
        self.record.system.has_undone_boot()
    }

    /// Puts what is new in `system` on trial. Returns the entries that must not be applied.
    pub(super) async fn try_system(&mut self, settings: &Settings, system: &System) -> Vec<Withheld> {
        let source = self.record.add_source(settings);
        let change = self.record.system.want(&entries::of(system), source, settings.generation);
        let witnesses = &self.inputs.witnesses;
        self.record.system.begin(change, witnesses.known(), witnesses.is_blocked(), self.started.elapsed());
        self.probe = None;
        self.storage.save(&mut self.record);

        let entries = self.record.system.withheld();
        let sources: BTreeSet<Option<Hash>> =
            entries.values().map(|version| version.map(|version| version.source)).collect();
        let mut withheld = Vec::new();
        for source in sources {
            let of_source =
                entries.iter().filter(|(_, version)| version.map(|version| version.source) == source);
            let names = of_source.map(|(name, _)| name.clone()).collect();
            let settings = match source {
                Some(source) => self.storage.settings(&self.record, source).await.map(Some),
                None => Ok(None),
            };
            withheld.push(Withheld { names, settings });
        }
        withheld
    }

    fn note_wanted(&mut self, settings: &Settings) {
        let Some(before) =
            self.record.wanted.replace(settings.clone()).filter(|previous| previous != settings)
        else {
            return;
        };
        let is_retry = is_repetition(&before, settings);
        for scope in [Scope::Network, Scope::System] {
            self.record.trial(scope).settings_arrived(is_retry, self.started.elapsed());
        }
    }

    /// Returns a problem for each change of the system that is undone.
    pub(super) fn problems(&self) -> Vec<String> {
        let problem = |(change, _): (&ChangedEntries, _)| undone_entries(change.generation, &names(change));
        self.record.system.undone().map(problem).collect()
    }

    /// Returns the kind of the first of the machine's problems, if it has undone a change.
    pub(super) fn undone(&self) -> Option<ProblemKind> {
        let Record { network, system, .. } = &self.record;
        let entries = system.undone().next().map(|_| ProblemKind::UndoneEntries);
        entries.or_else(|| network.undone().next().map(|_| ProblemKind::UndoneNetwork))
    }

    /// Returns how far the trial has come. Of undone changes, only those after the generation `active` count.
    pub(super) fn standing(&self, active: u64) -> upgrade::TrialState {
        let Record { network, system, .. } = &self.record;
        if network.undone().chain(system.undone()).any(|(change, _)| change.generation > active) {
            upgrade::TrialState::Undone
        } else if !system.is_watching() {
            upgrade::TrialState::Over
        } else if system.has_passed() {
            upgrade::TrialState::Watched
        } else {
            upgrade::TrialState::Unconfirmed
        }
    }

    /// Returns what the machine waits for, if it has lost its peers.
    pub(super) fn waiting(&self) -> Option<String> {
        self.record.system.is_in_doubt().then(|| "other nodes to reach it after the change".to_owned())
    }

    /// Probes once, when that is due. Returns whether the settings must be applied again. Never returns if no trial is open.
    /// `is_busy` says whether steps of the configuration are running. Cancel safe.
    pub(super) async fn advance(&mut self, is_busy: bool) -> bool {
        matches!(
            self.step(&[Scope::Network, Scope::System], is_busy).await,
            Some(TrialOutcome::Undo(_) | TrialOutcome::Redo)
        )
    }

    /// Like [`Self::advance`], but only for the trial of the network interfaces.
    pub(super) async fn advance_network(&mut self) -> bool {
        self.step(&[Scope::Network], false).await == Some(TrialOutcome::Redo)
    }

    async fn step(&mut self, scopes: &[Scope], is_busy: bool) -> Option<TrialOutcome> {
        if self.probe.is_none() {
            let due = |scope: &Scope| Some((self.record.trial(*scope).next_probe(is_busy)?, *scope));
            let Some((due, scope)) = scopes.iter().filter_map(due).min_by_key(|(due, _)| *due) else {
                return std::future::pending().await;
            };
            sleep_until(self.started + due).await;
            self.probe = Some((scope, self.start_probe(scope, is_busy)));
        }
        let (scope, probe) = self.probe.as_mut()?;
        let scope = *scope;
        let seen = probe.await;
        self.probe = None;
        let verdict = self.record.trial(scope).observe(seen, self.started.elapsed());
        self.storage.save(&mut self.record);
        match &verdict {
            Some(TrialOutcome::Undo(undone)) => self.report(undone),
            Some(TrialOutcome::Redo) => {
                tracing::warn!("the undone change may not be at fault, so it is applied again");
            }
            Some(TrialOutcome::Confirmed | TrialOutcome::Refused) | None => {}
        }
        verdict
    }

    fn start_probe(&mut self, scope: Scope, is_busy: bool) -> BoxFuture<'static, Observation> {
        let Inputs { witnesses, link, phase, .. } = self.inputs.clone();
        let trial = self.record.trial(scope);
        let is_new_network = scope == Scope::Network && trial.is_watching();
        let mut nodes = trial.witnesses().to_vec();
        if !is_new_network {
            // Any peer counts, also one that has come or moved since the change.
            let others: Vec<_> =
                witnesses.known().into_iter().filter(|witness| !nodes.contains(witness)).collect();
            nodes.extend(others);
        }
        let smaller_mtu = self.smaller_mtu.filter(|_| is_new_network);
        let timeout = if phase.get() == Phase::FirstStage { Duration::ZERO } else { MTU_TIMEOUT };
        let probe = async move {
            let had_link = has_link(&link.get().name);
            let answer = witnesses.ask_all(&nodes).await;
            let has_answer = answer == ProbeResult::Answer;
            let is_alone = match &answer {
                ProbeResult::Silence(silent) if scope == Scope::System => {
                    !witnesses.is_any_on_link(&link.get().name, silent).await
                }
                _ => false,
            };
            let loses_large_packets = match smaller_mtu {
                Some(mtu) if has_answer => witnesses.lose_large_packets(mtu, timeout).await,
                _ => false,
            };
            let has_link = had_link && has_link(&link.get().name);
            Observation {
                has_answer,
                is_alone,
                is_blocked: witnesses.is_blocked(),
                loses_large_packets,
                has_link,
                is_busy,
            }
        };
        probe.boxed()
    }

    fn report(&self, Undone { change, reason }: &Undone) {
        let reason = match reason {
            Reason::Silence => "no-answer",
            Reason::Blocked => "blocked",
            Reason::LargePackets => "large-packets",
        };
        let generation = change.generation;
        let entries = names(change);
        tracing::warn!(
            generation,
            reason,
            "undoing a change that has cut this machine off: {}",
            entries.join(", ")
        );
        self.inputs.events.emit(Event::ConfigUndone { generation, entries, reason: reason.to_owned() });
    }

    /// Sends `request` to the task `network`. If that task fails in mid-change, one retry picks up the state that it has left.
    async fn ask(&mut self, request: Request) -> Outcome {
        let network = &self.inputs.network;
        match network.ask(request.clone()).await {
            Ok(outcome) => outcome,
            Err(_) => network.ask(request).await.unwrap_or_else(|error| Outcome::failed(&error)),
        }
    }
}

/// Whether `settings` are those `before`, signed again. `config set` does that with the same files.
pub(super) fn is_repetition(before: &Settings, settings: &Settings) -> bool {
    let Settings { generation, previous, .. } = *settings;
    before != settings && *settings == Settings { generation, previous, ..before.clone() }
}

fn names(change: &ChangedEntries) -> Vec<String> {
    change.edits.keys().cloned().collect()
}

fn network_problem(reason: Reason) -> String {
    if reason == Reason::LargePackets {
        return "network: packets of the new MTU do not reach other nodes, so the change was undone: allow jumbo frames on \
                the switch, or lower `mtu`"
            .to_owned();
    }
    format!(
        "network: no other node answered for {} s after the change, so it was undone: correct it, or check the switch",
        SLOWEST_PORT.as_secs()
    )
}
