//! All that a command knows about its fabric when it signs.

use std::fmt;
use std::sync::Arc;

use config::configuration::Configuration;
use fabric::trust::Operator;
use rollout::status::RolloutStatus;

use crate::cold_start::Defects;
use crate::machines::{self, Machine, Stage};
use crate::publish::{Fabric, Moment, Signer};
use crate::rollouts::Choices;

/// How much this computer knows about the machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sight {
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
    /// How far that can be trusted.
    pub sight: Sight,
    /// The machines that it knows.
    pub machines: Vec<Machine>,
    /// The signed rollouts with their progress.
    pub rollouts: Vec<RolloutStatus>,
}

/// Configurations, the newest first.
pub type Log = Vec<Arc<Configuration>>;

/// What a command reads only if it needs it.
pub struct Lookups<'a> {
    /// Looks into the root of a version.
    pub defects: Box<Defects<'a>>,
    /// Returns the configurations of `config log`.
    pub log: Box<dyn Fn() -> anyhow::Result<Log> + 'a>,
}

impl fmt::Debug for Lookups<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Lookups")
    }
}

/// The input of a [plan](crate::plan).
#[derive(Debug)]
pub struct View<'a> {
    /// The signed heads, and the objects that they name. Plans only read it.
    pub fabric: &'a Fabric,
    /// How much is known about the machines.
    pub sight: Sight,
    /// The machines that nodes have seen, and those that only the configuration lists.
    pub machines: Vec<Machine>,
    /// The signed rollouts with their progress.
    pub rollouts: Vec<RolloutStatus>,
    /// Whether the pools count. They do unless a node has seen that another server assigns the addresses.
    pub uses_pools: bool,
    /// The time.
    pub moment: Moment,
    pub(crate) lookups: Lookups<'a>,
    pub(crate) choices: anyhow::Result<Choices<'a>>,
}

impl<'a> View<'a> {
    /// Joins what is signed with what is observed. `choices` are [those of the fabric](Fabric::choices).
    #[must_use]
    pub fn new(
        fabric: &'a Fabric,
        choices: anyhow::Result<Choices<'a>>,
        observed: Observed,
        lookups: Lookups<'a>,
        moment: Moment,
    ) -> Self {
        let Observed { sight, mut machines, rollouts } = observed;
        let unseen = match sight {
            Sight::Current | Sight::NoMachines => Stage::Unseen,
            Sight::CutOff | Sight::NoNode => Stage::Unknown,
        };
        if let Ok(choices) = &choices {
            machines = machines::complete(machines, &choices.configuration, &fabric.heads, unseen);
        }
        Self { fabric, sight, machines, rollouts, uses_pools: true, moment, lookups, choices }
    }

    /// Returns what decides which versions machines boot.
    ///
    /// # Errors
    /// If the store lacks the settings or the configuration, or this program does not understand them.
    pub fn choices(&self) -> anyhow::Result<&Choices<'a>> {
        self.choices.as_ref().map_err(|error| anyhow::anyhow!("{error:#}"))
    }

    /// Returns a signer for a change of this view.
    #[must_use]
    pub fn signer(&self, operator: &'a Operator) -> Signer<'a> {
        Signer::at(self.fabric, operator, self.moment)
    }
}
