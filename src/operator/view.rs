//! The input from which an operator's command plans a change: the signed heads, and what the local node has observed.

mod lookups;
mod nodes;

use std::fmt;
use std::sync::Arc;

use anyhow::Context;
use config::configuration::Configuration;
use config::configuration::directory::Directory;
use config::review::boot::BootSettings;
use fabric::id::ObjectId;
use fabric::trust::{Operator, Release};
use model::settings::configuration_files;
use rollout::status::RolloutStatus;

pub use self::lookups::{Lookups, Reviewed, RootPair};
pub use self::nodes::{Addressing, LocalNode, Node};
use crate::cold_start::Contents;
use crate::machines::{self, Machine, Stage};
use crate::publish::{Fabric, Moment, Signer};
use crate::rollouts::Choices;

/// How much this computer knows about the machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterView {
    /// This computer's node reaches its peers, or has never had any.
    Current,
    /// This computer's node has had peers, and reaches none.
    CutOff,
    /// No node runs on this computer. A node that ran earlier had peers.
    NoNode,
    /// No node runs on this computer, and none has ever had a peer here.
    NoMachines,
}

/// What a node has observed.
#[derive(Debug, Clone)]
pub struct Observed {
    /// How complete the observations are.
    pub cluster_view: ClusterView,
    /// The node itself, if one runs on this computer.
    pub node: Option<LocalNode>,
    /// The machines that the node knows.
    pub machines: Vec<Machine>,
    /// The signed rollouts with their progress.
    pub rollouts: Vec<RolloutStatus>,
}

/// The input of a [plan](crate::plan).
pub struct View<'a> {
    /// The signed heads, and the objects that they name. Plans only read it.
    pub fabric: &'a Fabric,
    /// How much is known about the machines.
    pub cluster_view: ClusterView,
    /// The node on this computer, with its peers.
    pub node: Option<LocalNode>,
    /// The machines that nodes have seen, and those that only the configuration lists.
    pub machines: Vec<Machine>,
    /// The signed rollouts with their progress.
    pub rollouts: Vec<RolloutStatus>,
    /// The time.
    pub moment: Moment,
    pub(crate) lookups: Box<dyn Lookups + 'a>,
    pub(crate) choices: anyhow::Result<Choices<'a>>,
}

impl fmt::Debug for View<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").field("cluster_view", &self.cluster_view).finish_non_exhaustive()
    }
}

impl Contents for View<'_> {
    fn release(&self, id: ObjectId) -> Option<Release> {
        self.fabric.release(id).ok()?
    }

    fn defect(&self, release: ObjectId, settings: &BootSettings<'_>) -> Option<String> {
        self.lookups.defect(release, settings)
    }

    fn serves_file(&self, file: &str) -> bool {
        self.node.is_some() && self.lookups.serves_file(file)
    }
}

impl<'a> View<'a> {
    /// Joins what is signed with what is observed. `choices` are [those of the fabric](Fabric::choices).
    #[must_use]
    pub fn new(
        fabric: &'a Fabric,
        choices: anyhow::Result<Choices<'a>>,
        observed: Observed,
        lookups: Box<dyn Lookups + 'a>,
        moment: Moment,
    ) -> Self {
        let Observed { cluster_view, node, mut machines, rollouts } = observed;
        let unseen = match cluster_view {
            ClusterView::Current | ClusterView::NoMachines => Stage::Unseen,
            ClusterView::CutOff | ClusterView::NoNode => Stage::Unknown,
        };
        if let Ok(choices) = &choices {
            machines = machines::complete(machines, &choices.configuration, &fabric.heads, unseen);
            if node.as_ref().is_some_and(|node| node.has_restarted) {
                machines::assume_forgotten(&mut machines, &choices.configuration);
            }
        }
        Self { fabric, cluster_view, node, machines, rollouts, moment, lookups, choices }
    }

    /// Returns what decides which versions machines boot.
    ///
    /// # Errors
    /// If the store lacks the settings or the configuration, or this program does not understand them.
    pub fn choices(&self) -> anyhow::Result<&Choices<'a>> {
        self.choices.as_ref().map_err(|error| anyhow::anyhow!("{error:#}"))
    }

    /// Returns the active configuration.
    pub(crate) fn configuration(&self) -> anyhow::Result<&Configuration> {
        let choices = self.choices().context("this program is too old for the configuration: update it")?;
        Ok(&choices.configuration)
    }

    /// Reads the configurations of `config log`, the newest first. Skips those that cannot be read.
    pub(crate) fn log(&self) -> anyhow::Result<Vec<Arc<Configuration>>> {
        let mut logged = self.lookups.history()?.0;
        logged.dedup_by_key(|(_, known)| known.statement.configuration);
        let mut configurations = Vec::new();
        for (_, known) in logged {
            let files = configuration_files(&self.fabric.store, &known.statement);
            configurations.extend(files.and_then(|files| self.lookups.read(&files, &known.statement)));
        }
        Ok(configurations)
    }

    /// Reads the configuration that is going out in waves; `None` if there is none.
    pub(crate) fn candidate(&self) -> anyhow::Result<Option<Arc<Configuration>>> {
        let Some(candidate) = self.fabric.pending_waves().and_then(|waves| Some(waves.as_waves()?.candidate))
        else {
            return Ok(None);
        };
        let settings = self.fabric.candidate(candidate)?;
        self.lookups.read(&configuration_files(&self.fabric.store, &settings)?, &settings).map(Some)
    }

    /// Returns the node on this computer. Without one, the error begins with `why` the request needs it.
    pub(crate) fn require_node(&self, why: &'static str) -> anyhow::Result<&LocalNode> {
        self.node.as_ref().ok_or_else(|| self.lookups.why_no_node().context(why))
    }

    /// Whether the fabric's address pools are in use. They are, unless the node has seen another DHCP server assign addresses.
    pub(crate) fn uses_pools(&self) -> bool {
        !matches!(self.node.as_ref().map(|node| &node.addressing), Some(Addressing::BootFilesOnly(_)))
    }

    /// Returns a lookup table of the names and addresses of the listed machines and the `seen` ones.
    pub(crate) fn directory<'b>(&self, seen: impl Iterator<Item = &'b Machine>) -> Directory {
        let mut directory = self.configuration().map_or_default(Directory::of);
        // Online machines come first: the address of an offline one may have gone to another machine.
        let (online, offline): (Vec<_>, Vec<_>) = seen.partition(|machine| machine.is_online);
        for machine in online.into_iter().chain(offline) {
            let mac = machine.mac.map_or_default(|mac| mac.to_string());
            directory.add_seen(&machine.name, &mac, machine.address);
        }
        directory
    }

    /// Returns the names in a `range` of machines and groups. It may name listed machines, and the `seen` ones.
    pub(crate) fn select<'b>(
        &self,
        range: &str,
        seen: impl Iterator<Item = &'b Machine>,
    ) -> anyhow::Result<Vec<String>> {
        let names = self.configuration()?.select_among(range, &self.directory(seen));
        let names = names.map_err(anyhow::Error::msg)?;
        anyhow::ensure!(!names.is_empty(), "`{range}` has no machines in the active configuration");
        Ok(names)
    }

    /// Returns a signer for a change of this view.
    pub(crate) fn signer(&self, operator: &'a Operator) -> Signer<'a> {
        Signer::at(self.fabric, operator, self.moment)
    }
}
