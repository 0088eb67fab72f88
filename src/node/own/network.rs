//! Applies this machine's network configuration: before anything large is downloaded, and whenever the
//! configuration changes.
//!
//! A bad change could cut the node's own connections. So the previous interfaces stay on record for a rollback, until the
//! change's [trial](super::trial) confirms or undoes it. The trial probes witnesses: nodes that answered before the change.
//!
//! [`Network`] serves each `Request`, and reads `members`, `phase`, `settings` and `lease`. It alone writes `link`,
//! `new_address`, `is_network_checked`, `nics` and its part of `faults`. Between requests it [restores](repair) what the
//! kernel loses, and [checks](serving) that the node can serve. On an operator's computer it does only the latter.

mod firewall;
mod lease;
mod repair;
mod serving;
mod silence;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use config::network::links::{Links, steps};
use config::network::resolve::Mistake;
use config::network::serving::NewAddress;
use futures::future::OptionFuture;
use machine::lazy_root::LazyFiles;
use machine::network::{NetworkTrial, State, managers};
use model::event::{Event, Events};
use pxe::dhcp::host::ClientLease;
use pxe::link_changes::LinkChanges;
use tokio::process::Command;
use tokio::time::timeout;

pub(crate) use self::repair::Repairs;
use self::serving::Additions;
pub(crate) use self::serving::ServingCheck;
use super::trial::witnesses::Witnesses;
use crate::subjects::{ActiveSettings, Client, Link, Nics, Options, Phase, Reader, Requests, Shared, Writer};
use crate::supervisor::{OnFailure, Stops, Task, spawn_change};

/// How often a change that waits checks whether the root is complete.
const ROOT_POLL: Duration = Duration::from_millis(500);
/// How long a network manager may take to reload.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks the task `system` for the network of these settings, and gets the answer when it works or is undone.
pub(crate) type SystemClient = Client<Shared<ActiveSettings>, ()>;

/// What [`Network`] is asked to do. Each request can be repeated.
#[derive(Clone)]
pub(crate) enum Request {
    /// Applies the interfaces of these settings.
    Set(Shared<ActiveSettings>),
    /// Confirms the change that is unconfirmed.
    Confirm,
    /// Returns to the interfaces before that change.
    Undo,
}

#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) problems: Vec<String>,
    pub(crate) standing: Confirmation,
}

impl Outcome {
    pub(crate) fn failed(error: &anyhow::Error) -> Self {
        Self { problems: vec![format!("network: {error:#}")], ..Self::default() }
    }
}

/// Whether the interfaces need a trial.
#[derive(Debug, Default)]
pub(crate) enum Confirmation {
    #[default]
    Confirmed,
    Unconfirmed {
        /// The nodes that answered before the change.
        witnesses: Vec<SocketAddr>,
        /// The MTU before the change, if that MTU was smaller.
        smaller_mtu: Option<u32>,
    },
}

impl Confirmation {
    fn of(state: &State) -> Self {
        let Some(trial) = &state.trial else { return Self::Confirmed };
        let smaller_mtu =
            state.mtu_in(&trial.before).filter(|before| Some(*before) < state.mtu_in(&state.links));
        Self::Unconfirmed { witnesses: trial.witnesses.clone(), smaller_mtu }
    }
}

pub(crate) struct Network {
    pub(crate) options: Arc<Options>,
    pub(crate) events: Events,
    pub(crate) requests: Requests<Request, Outcome>,
    pub(crate) witnesses: Witnesses,
    pub(crate) phase: Reader<Phase>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) lease: Reader<ClientLease>,
    pub(crate) link: Writer<Link>,
    pub(crate) new_address: Writer<Option<NewAddress>>,
    pub(crate) nics: Writer<Nics>,
    pub(crate) repairs: Repairs,
    pub(crate) serving: ServingCheck,
}

impl Task for Network {
    const NAME: &'static str = "network";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let changes = LinkChanges::of_losses()?;
        let mut additions = None;
        let mut is_only_check = false;
        self.follow_lease().await;
        loop {
            let checks_serving = self.checks_serving();
            if checks_serving && additions.is_none() {
                additions = Some(Additions::subscribe()?);
            }
            if is_only_check {
                self.check_serving().await;
            } else {
                self.repair().await;
            }
            is_only_check = false;
            let rest = self.repairs.rest();
            tokio::select! {
                Some((request, answer)) = self.requests.recv() => {
                    let outcome = self.serve(request, &changes).await.unwrap_or_else(|error| Outcome::failed(&error));
                    // The client may be gone.
                    let _ = answer.send(outcome);
                    self.follow_lease().await;
                }
                () = self.lease.changed() => self.follow_lease().await,
                () = self.phase.changed() => {}
                () = self.repairs.due(&changes), if checks_serving => {}
                Some(()) = OptionFuture::from(additions.as_ref().map(|additions| self.serving.due(additions, rest))) => {
                    is_only_check = true;
                }
            }
        }
    }
}

impl Network {
    async fn serve(&mut self, request: Request, changes: &LinkChanges) -> anyhow::Result<Outcome> {
        self.revert_half_change().await?;
        match request {
            Request::Set(settings) => {
                self.repairs.retry();
                self.set(&settings, changes).await
            }
            Request::Confirm => self.conclude(false).await.map(|()| Outcome::default()),
            Request::Undo => self.conclude(true).await.map(|()| Outcome::default()),
        }
    }

    /// Applies the network configuration of `settings`.
    async fn set(&mut self, settings: &ActiveSettings, changes: &LinkChanges) -> anyhow::Result<Outcome> {
        let directory = &self.options.state.clone();
        let generation = settings.signed.generation;
        let wanted = self.options.interfaces(settings);
        if wanted.is_empty() && State::read(directory).is_none() {
            return Ok(Outcome::default());
        }
        if self.keeps_network() && !self.state()?.awaited.is_empty() {
            repair::wait_for_udev().await;
        }
        // The plan needs each NIC under its recorded name.
        self.repair().await;
        let mut state = self.state()?;
        // A configuration that is not understood has no interfaces, so all would be removed.
        if !settings.configuration.is_understood() {
            return Ok(Outcome { problems: Vec::new(), standing: Confirmation::of(&state) });
        }
        let (next, mistakes) = state.plan(&wanted)?;
        let awaited: Vec<String> = mistakes.iter().filter_map(Mistake::awaited).map(str::to_owned).collect();
        let mut problems: Vec<String> = mistakes.iter().map(ToString::to_string).collect();
        let by_dhcp = |links: &Links| -> Vec<String> {
            links.iter().filter(|(_, link)| link.dhcp).map(|(name, _)| name.clone()).collect()
        };
        if steps(&state.links, &next).is_empty() && by_dhcp(&state.links) == by_dhcp(&next) {
            // An entry may have got another name, another NIC of the same name, or `mtu = 1500`.
            let mut forces_new_mtu = false;
            for (name, link) in &mut state.links {
                let Some(planned) = next.get(name) else { continue };
                link.entry.clone_from(&planned.entry);
                link.nic.clone_from(&planned.nic);
                forces_new_mtu |= planned.forces_ethernet_mtu && !link.forces_ethernet_mtu;
                link.forces_ethernet_mtu = planned.forces_ethernet_mtu;
            }
            state.awaited = awaited;
            state.write(directory)?;
            if forces_new_mtu {
                self.repair().await;
            }
            return Ok(Outcome { problems, standing: Confirmation::of(&state) });
        }
        if !adds_late_nics(&state, &next) && !self.may_lose_network(changes).await {
            problems.push(
                "network: the change needs a reboot, because this machine reads its root over the network"
                    .to_owned(),
            );
            return Ok(Outcome { problems, standing: Confirmation::of(&state) });
        }
        let now = self.state()?;
        if now.base != state.base || now.links != state.links {
            // The lease or a NIC has changed during the wait.
            return Box::pin(self.set(settings, changes)).await;
        }
        // A correction is judged together with the change that it corrects.
        let unconfirmed = state.trial.take();
        let (before, witnesses) = match unconfirmed.clone() {
            Some(trial) => (trial.before, trial.witnesses),
            None => (state.links.clone(), self.witnesses.answering().await),
        };
        let trial = NetworkTrial { generation, before, next: next.clone(), is_set: false, witnesses };
        state.trial = Some(trial.clone());
        state.write(directory)?;
        match self.change(&mut state, next).await {
            Ok(refused) => {
                problems.extend(refused);
                state.trial = Some(NetworkTrial { is_set: true, ..trial });
            }
            // The steps of the failed change are already reverted.
            Err(error) => {
                problems.push(format!("network: {error:#}"));
                state.trial = unconfirmed;
            }
        }
        state.awaited = awaited;
        state.write(directory)?;
        Ok(Outcome { problems, standing: Confirmation::of(&state) })
    }

    /// Ends the unconfirmed change, if there is one: rolls it back if `is_undone`, and keeps it otherwise.
    async fn conclude(&self, is_undone: bool) -> anyhow::Result<()> {
        let Some(mut state) = State::read(&self.options.state) else { return Ok(()) };
        let Some(NetworkTrial { before, .. }) = state.trial.take() else { return Ok(()) };
        let bad = state.links.clone();
        if is_undone && let Err(error) = self.change(&mut state, before.clone()).await {
            tracing::error!("the previous network configuration was only partly restored: {error:#}");
            state.links = before;
            let half = state.clone();
            spawn_change(move || half.restore(&bad)).await?;
            self.announce(&state)?;
        }
        state.write(&self.options.state)?;
        self.events
            .emit(Event::NetworkSet { links: state.links.keys().cloned().collect(), undone: is_undone });
        Ok(())
    }

    /// Reverts the steps of a change in the middle of which the node was restarted.
    async fn revert_half_change(&self) -> anyhow::Result<()> {
        let Some(mut state) = State::read(&self.options.state) else { return Ok(()) };
        let Some(trial) = state.trial.take().filter(|trial| !trial.is_set) else { return Ok(()) };
        let half = state.clone();
        let next = trial.next.clone();
        spawn_change(move || half.restore(&next)).await?;
        if state.links != trial.before {
            // The reverted change was a correction, and the change before it is still unconfirmed.
            state.trial = Some(NetworkTrial { is_set: true, next: state.links.clone(), ..trial });
        }
        state.write(&self.options.state)
    }

    /// Returns the network as a node has set it, or else as the first stage has.
    fn state(&self) -> anyhow::Result<State> {
        let Options { state, address, families, .. } = &*self.options;
        let mac = self.options.mac.context("the NIC has no Ethernet address")?;
        Ok(State::current(state, &self.link.get().name, mac, *address, *families)?)
    }

    /// Waits until the machine can run without its network. Returns false if it never can.
    ///
    /// The root must be complete for that, because undoing a change runs programs from the root.
    async fn may_lose_network(&mut self, changes: &LinkChanges) -> bool {
        if self.phase.get() == Phase::FirstStage {
            return true;
        }
        let files = LazyFiles::of(&self.options.state);
        let mut followed = ClientLease::default();
        while files.is_arriving() {
            // Without its address, the machine would never get the rest of the root.
            if self.lease.get() != followed {
                followed = self.lease.get();
                self.follow_lease().await;
            }
            if timeout(ROOT_POLL, self.repairs.due(changes)).await.is_ok() {
                self.repair().await;
            }
        }
        !files.is_mounted()
    }

    /// Changes the interfaces, and notifies the rest of the system. Returns the settings that NICs rejected.
    async fn change(&self, state: &mut State, next: Links) -> anyhow::Result<Vec<String>> {
        let has_manager = self.phase.get() != Phase::FirstStage;
        if has_manager {
            // Before the interfaces exist, so that no network manager claims them.
            let both = next.iter().chain(&state.links).map(|(name, link)| (name.clone(), link.clone()));
            notify_managers(&both.collect()).await;
        }
        let mut changing = state.clone();
        let (refused, changed) = spawn_change(move || (changing.change(next), changing)).await?;
        let old = std::mem::replace(state, changed);
        if has_manager {
            repair::apply_parameters_of_renamed(&old.links, &state.links).await;
            notify_managers(&state.links).await;
        }
        self.announce(state)?;
        Ok(refused?)
    }

    /// Notifies the rest of the node of the interface that now has its address.
    fn announce(&self, state: &State) -> anyhow::Result<()> {
        self.follow(Link::named(state.interface()))
    }

    /// Lets the rest of the node use this interface.
    fn follow(&self, link: Link) -> anyhow::Result<()> {
        let name = link.name.clone();
        if self.link.set(link) { self.options.save(&name) } else { Ok(()) }
    }
}

/// Whether `next` only adds NICs whose drivers have loaded late. The first stage would have configured them at once.
fn adds_late_nics(state: &State, next: &Links) -> bool {
    let mut known = next.clone();
    known.retain(|name, _| state.links.contains_key(name));
    !state.awaited.is_empty() && steps(&state.links, &known).is_empty()
}

/// Tells the system's network managers which interfaces to leave alone, and reloads those that are running.
async fn notify_managers(links: &Links) {
    if let Err(error) = managers::write(Path::new("/run"), links) {
        tracing::warn!(%error, "the image's network manager does not know which interfaces to leave alone");
    }
    // A full reload would make NetworkManager write `/etc/resolv.conf` with the name servers that it knows: often none.
    let reloads = [
        &["udevadm", "control", "--reload"][..],
        &["networkctl", "reload"],
        &["nmcli", "general", "reload", "conf"],
        &["nmcli", "connection", "reload"],
    ];
    for words in reloads {
        let [program, arguments @ ..] = words else { continue };
        let mut command = Command::new(program);
        // Most images have one of them.
        let _ = timeout(RELOAD_TIMEOUT, command.args(arguments).kill_on_drop(true).output()).await;
    }
}
