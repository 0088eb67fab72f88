//! Rollouts: rolling upgrades of many machines without a controller.
//!
//! An operator signs a group's target version, the upgrade order, and how many machines may be down at once. Each machine
//! decides by itself when to upgrade, from the other machines' signed steps. `docs/internals/rollout.md` has the reasons.
//!
//! | module | owns |
//! |---|---|
//! | `plan` | what the operator signs: [`Rollout`] |
//! | `scope` | what it is about: [`Scope`] |
//! | `rules` | what differs between its machines: [`Rules`] and each [`Limit`] |
//! | `wire` | its encoding |
//! | `waves` | the rollout of a configuration: [`Waves`], and its settings, the [`Candidate`] |
//! | `program` | the rollouts of `bootfabric upgrade`: [`ProgramStage`] |
//! | `terms` | the words in which messages describe each kind: [`Terms`] |
//! | [`operator`] | how `start`, `back` and the other commands make and change it |
//! | `step` | what each machine reports: [`Step`] |
//! | `progress` | what a node knows about all machines, and which version it gives to one that boots |
//! | `turn` | when a machine may go down |
//! | `baseline` | which mounts, scratch entries and units must work on the new version: [`Baseline`] |
//! | [`booted`] | the usual health check |
//! | [`upgrade`] | the upgrade of one machine |
//! | [`status`] | what `rollout status` reports |
//!
//! Nothing here has sockets, processes or a clock. The node drives these rules, and so does the simulation in the tests.

mod baseline;
pub mod booted;
pub mod operator;
mod plan;
mod program;
mod progress;
mod rules;
mod scope;
#[cfg(test)]
mod simulation;
pub mod status;
mod step;
mod terms;
mod turn;
pub mod upgrade;
mod waves;
mod wire;

pub use baseline::{Baseline, Part};
pub use plan::{Action, HealthCriterion, Kind, RestartBy, Rollout, Summary};
pub use program::ProgramStage;
pub use progress::{FabricState, Progress};
pub use rules::{Limit, OwnResume, OwnRules, Rules};
pub use scope::{ALL, HEAD, Scope};
pub use step::{Mac, Report, Reports, State, Step};
pub use terms::Terms;
pub use waves::{Candidate, Generations, SettingsId, Waves};
pub use wire::FormatError;
