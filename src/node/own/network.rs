//! Applies this machine's network configuration: before anything large is downloaded, and whenever the
//! configuration changes.
//!
//! The node has its own connections over this network. If other nodes answered before a change and none does for
//! [`SLOWEST_PORT`] after the link has returned, the change is undone and not tried again until the configuration changes.
//! So is a larger MTU whose packets are lost.
//!
//! [`Network`] takes requests to apply a configuration, and reads `members`, `phase`, `settings` and `lease`. It alone
//! writes `link`, `leased_address` and `network_problems`.

mod lease;
mod witnesses;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use config::network::links::{Links, steps};
use config::network::resolve::resolve;
use fabric::swarm::MemberInfo;
use futures::future::join_all;
use ipnet::Ipv4Net;
use linux::interface::{SLOWEST_PORT, has_link};
use linux::mac::Mac;
use machine::lazy_root::LazyFiles;
use machine::network::{State, Trial, managers, ports};
use model::event::{Event, Events};
use pxe::dhcp::host::Holding;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use self::witnesses::{ANSWER_TIMEOUT, answer_again, answers, lose_large_packets};
use crate::peers::machine_states::States;
use crate::replica::Topic;
use crate::subjects::{
    ActiveSettings, Client, Link, Member, Options, Phase, Reader, Requests, Shared, Writer,
};
use crate::supervisor::{OnFailure, Stops, Task, spawn_change};

/// How long a running machine looks for a node with a large MTU. The others apply the same change at about the same time.
const MTU_PATIENCE: Duration = Duration::from_secs(5);
/// How long a newly started node waits to discover peers.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a change that waits checks whether the root is complete.
const ROOT_POLL: Duration = Duration::from_millis(500);
/// Maximum number of nodes to probe.
const MAX_ASKED: usize = 16;

/// Asks for the network of these settings, and gets the problems when it is applied.
pub(crate) type NetworkClient = Client<Shared<ActiveSettings>, Vec<String>>;

pub(crate) struct Network {
    pub(crate) options: Arc<Options>,
    pub(crate) events: Events,
    pub(crate) requests: Requests<Shared<ActiveSettings>, Vec<String>>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) phase: Reader<Phase>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) lease: Reader<Holding>,
    pub(crate) link: Writer<Link>,
    pub(crate) leased_address: Writer<Option<Ipv4Net>>,
    pub(crate) network_problems: Writer<Vec<String>>,
    /// The settings that are being applied.
    pub(crate) applying: Option<Shared<ActiveSettings>>,
    pub(crate) states: Topic<States>,
}

impl Task for Network {
    const NAME: &'static str = "network";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        // After a restart: a change that has cut the machine off must still be undone, and no new request may come.
        if let Some(settings) = self.applying.clone() {
            self.serve(settings).await;
        }
        loop {
            self.follow_lease().await;
            tokio::select! {
                Some((settings, answer)) = self.requests.recv() => {
                    // The client may be gone.
                    let _ = answer.send(self.serve(settings).await);
                }
                () = self.lease.changed() => {}
            }
        }
    }
}

impl Network {
    async fn serve(&mut self, settings: Shared<ActiveSettings>) -> Vec<String> {
        self.applying = Some(settings.clone());
        let problems =
            self.apply(&settings).await.unwrap_or_else(|error| vec![format!("network: {error:#}")]);
        self.applying = None;
        self.network_problems.set(problems.clone());
        problems
    }

    /// Applies the network configuration of `settings`. Returns the problems.
    async fn apply(&self, settings: &ActiveSettings) -> anyhow::Result<Vec<String>> {
        // A configuration that is not understood has no interfaces, so all would be removed.
        if !settings.configuration.is_understood() {
            return Ok(Vec::new());
        }
        let options = &self.options;
        let generation = settings.signed.generation;
        let wanted = settings.configuration.network(settings.own_name.as_deref());
        if wanted.is_empty() && State::read(&options.state).is_none() {
            return Ok(Vec::new());
        }
        let mut state = self.state()?;
        // The node was restarted in the middle of a change.
        self.confirm_or_revert(&mut state).await?;
        let cards = ports::all();
        let (next, mistakes) = resolve(&wanted, &state.base, |card| ports::find(&cards, card));
        let mut problems: Vec<String> = mistakes.iter().map(ToString::to_string).collect();
        let by_dhcp = |links: &Links| -> Vec<String> {
            links.iter().filter(|(_, link)| link.dhcp).map(|(name, _)| name.clone()).collect()
        };
        if steps(&state.links, &next).is_empty() && by_dhcp(&state.links) == by_dhcp(&next) {
            if state.refused.take().is_some() {
                state.write(&options.state)?;
            }
            return Ok(problems);
        }
        if state.refused == Some(generation) {
            problems.push(undone(&state));
            return Ok(problems);
        }
        if !self.may_lose_network().await {
            problems.push(
                "network: the change needs a reboot, because this machine reads its root over the network"
                    .to_owned(),
            );
            return Ok(problems);
        }
        if self.state()?.base != state.base {
            // The lease has changed during the wait.
            return Box::pin(self.apply(settings)).await;
        }
        let witnesses = self.witnesses().await;
        let before = state.links.clone();
        state.refused = None;
        state.trial = Some(Trial { generation, before, next: next.clone(), is_set: false, witnesses });
        state.write(&options.state)?;
        let changed = self.change(&mut state, next).await;
        match &mut state.trial {
            Some(trial) if changed.is_ok() => trial.is_set = true,
            // The change was already reverted.
            _ => state.trial = None,
        }
        state.write(&options.state)?;
        problems.extend(changed?);
        self.confirm_or_revert(&mut state).await?;
        if state.refused.is_some() {
            problems.push(undone(&state));
        }
        let links = state.links.keys().cloned().collect();
        self.events.emit(Event::NetworkSet { links, undone: state.refused.is_some() });
        Ok(problems)
    }

    /// Returns the network as a node has set it, or else as the first stage has.
    fn state(&self) -> anyhow::Result<State> {
        let Options { state, address, families, .. } = &*self.options;
        let mac = self.options.mac.context("the card has no Ethernet address")?;
        Ok(State::current(state, &self.link.get().name, mac, *address, *families)?)
    }

    /// Waits until the root is complete: undoing a change runs programs of it. Returns false if it never will be.
    async fn may_lose_network(&self) -> bool {
        if self.phase.get() == Phase::FirstStage {
            return true;
        }
        let files = LazyFiles::of(&self.options.state);
        let mut followed = Holding::default();
        while files.is_arriving() {
            // Without its address the machine would never get the rest.
            if self.lease.get() != followed {
                followed = self.lease.get();
                self.follow_lease().await;
            }
            sleep(ROOT_POLL).await;
        }
        !files.is_mounted()
    }

    /// Confirms a pending change, or reverts it if no other node answers.
    async fn confirm_or_revert(&self, state: &mut State) -> anyhow::Result<()> {
        let Some(trial) = state.trial.clone() else { return Ok(()) };
        if !trial.is_set {
            let half = state.clone();
            spawn_change(move || half.restore(&trial.next)).await?;
        } else if !self.works(state, &trial).await {
            state.refused = Some(trial.generation);
            let bad = state.links.clone();
            if let Err(error) = self.change(state, trial.before.clone()).await {
                tracing::error!("the previous network configuration was only partly restored: {error:#}");
                state.links = trial.before;
                let half = state.clone();
                spawn_change(move || half.restore(&bad)).await?;
                self.announce(state)?;
            }
        }
        state.trial = None;
        state.write(&self.options.state)
    }

    /// Whether other nodes can be reached after a change, also with the packets of a larger MTU.
    async fn works(&self, state: &mut State, trial: &Trial) -> bool {
        state.lost_large_packets = false;
        if !answer_again(&trial.witnesses, || has_link(state.interface())).await {
            return false;
        }
        let Some(before) = state.mtu_in(&trial.before) else { return true };
        let has_grown = state.mtu_in(&state.links).is_some_and(|now| now > before);
        if !has_grown {
            return true;
        }
        // A router tells the sender that a packet is too large. A switch does not.
        let members = self.members.get();
        let near = members
            .iter()
            .map(|it| &it.info)
            .filter(|it| it.http_port > 0 && self.options.address.contains(&it.address));
        let near: Vec<SocketAddr> = near.take(MAX_ASKED).map(|it| it.dial_address(it.http_port)).collect();
        let patience = if self.phase.get() == Phase::FirstStage { Duration::ZERO } else { MTU_PATIENCE };
        state.lost_large_packets = lose_large_packets(&near, before, patience).await;
        !state.lost_large_packets
    }

    /// Changes the interfaces, and notifies the rest of the system. Returns the settings that cards rejected.
    async fn change(&self, state: &mut State, next: Links) -> anyhow::Result<Vec<String>> {
        let has_manager = self.phase.get() != Phase::FirstStage;
        if has_manager {
            // Before the interfaces exist, so that no network manager claims them.
            let both = next.iter().chain(&state.links).map(|(name, link)| (name.clone(), link.clone()));
            notify_managers(&both.collect()).await;
        }
        let mut changing = state.clone();
        let (refused, changed) = spawn_change(move || (changing.change(next), changing)).await?;
        *state = changed;
        if has_manager {
            notify_managers(&state.links).await;
        }
        self.announce(state)?;
        Ok(refused?)
    }

    /// Notifies the rest of the node of the interface that now has its address.
    fn announce(&self, state: &State) -> anyhow::Result<()> {
        self.link.set(Link::named(state.interface()));
        self.options.save(state.interface())
    }

    /// Returns nodes that answer now, to probe them again after a change.
    ///
    /// Managed machines may all apply the same mistake and still reach each other, so they are used only if no other node
    /// answers.
    async fn witnesses(&self) -> Vec<SocketAddr> {
        let _ = timeout(DISCOVERY_TIMEOUT, self.members.until(|members| !members.is_empty())).await;
        let states = self.states.read().await;
        let is_configured = |member: &MemberInfo| {
            let state = member.mac.and_then(|mac| states.get(&Mac(mac))).map(|known| &known.state);
            // Machines that are booting now will get the same configuration.
            state.is_some_and(|state| state.configured > 0 || !state.is_running())
        };
        let members = self.members.get();
        let members = members.iter().filter(|member| member.info.http_port > 0);
        let mut known: Vec<(bool, SocketAddr)> = members
            .map(|member| (is_configured(&member.info), member.info.dial_address(member.info.http_port)))
            .collect();
        compact::sort(&mut known);
        let asked = known.into_iter().take(MAX_ASKED);
        let asked = asked.map(|(is_configured, address)| async move {
            answers(address).await.then_some((is_configured, address))
        });
        let answered: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        let has_others = answered.iter().any(|(is_configured, _)| !is_configured);
        let counts = answered.into_iter().filter(|(is_configured, _)| !(has_others && *is_configured));
        counts.map(|(_, address)| address).collect()
    }
}

fn undone(state: &State) -> String {
    if state.lost_large_packets {
        return "network: packets of the new MTU do not reach other nodes, so the change was undone: allow jumbo frames on \
                the switch, or lower `mtu`"
            .to_owned();
    }
    format!(
        "network: no other node answered for {} s after the change, so it was undone: correct it, or check the switch",
        SLOWEST_PORT.as_secs()
    )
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
        let _ = timeout(ANSWER_TIMEOUT, command.args(arguments).kill_on_drop(true).output()).await;
    }
}
