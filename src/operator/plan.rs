//! Core: what a command would sign, and what that does to machines.
//!
//! A plan is a function of a [`View`] and a request. It publishes nothing, prints nothing and reads no clock.
//! Every [`Plan`] has compared the [cold start](crate::cold_start) before and after its heads.
//!
//! | module | plans |
//! |---|---|
//! | [`configure`] | `config set` |
//! | [`waves`] | `config set --waves`, and what ends that |
//! | [`images`] | `image release`, `image rm` |
//! | [`retire`] | `image keep` |
//! | [`rollouts`], [`participants`] | `rollout start`, `back`, `finish`, `hold`, `resume`, `skip` |
//! | [`reboot`] | `reboot`, `power cycle` |
//! | [`simple`] | `conflict keep`, `dhcp`, `member admit`, `member revoke` |
//! | this one | any other heads: of builds, [marks](crate::marks), [orders](crate::orders), keys and Secure Boot |
//! | `effects` | for all of them: what gets worse, and which of that is refused |

pub mod configure;
mod effects;
pub mod images;
pub mod participants;
pub mod reboot;
pub mod retire;
pub mod rollouts;
pub mod simple;
#[cfg(test)]
mod tests;
pub mod waves;

use std::sync::Arc;

use compact::SortedSet;
use config::configuration::Configuration;
use fabric::id::ObjectId;
use model::builds;
use model::decision::Decision;

pub use self::effects::{Change, Effect};
use crate::cold_start::ColdStart;
use crate::publish::{Publication, Signer};
use crate::rollouts::Choices;
use crate::view::{Sight, View};

/// What cannot be right, unless a person says so.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    /// A machine in service could not boot again, although it stays listed. Or it would reboot into nothing.
    Unbootable,
    /// The fabric or a group loses most of its machines at once.
    LosingMachines,
}

impl Harm {
    /// All harms: for a command whose name says what it does, such as `dhcp stop`.
    pub const ALL: &'static [Self] = &[Self::Unbootable, Self::LosingMachines];

    /// Returns its name in the option `--allow`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unbootable => "unbootable",
            Self::LosingMachines => "losing-machines",
        }
    }
}

/// Why there is no plan, for the reasons that scripts tell apart.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The change would do a harm that nobody has allowed.
    #[error("{text}")]
    Harm {
        /// The harms.
        harms: SortedSet<Harm>,
        /// What would happen, and the option that allows it.
        text: String,
    },
    /// The plan needs what the node's peers know.
    #[error("{0}")]
    CutOff(String),
    /// The plan needs a node.
    #[error("{0}")]
    NoNode(String),
    /// No rollout fits the request.
    #[error("there is no such rollout: `bootfabric rollout status` lists them")]
    NoRollout,
}

impl Refused {
    /// Returns the refusal of a node that is cut off. `consequence` says what is unknown, and `remedy` may add a sentence.
    #[must_use]
    pub fn cut_off(consequence: &str, remedy: &str) -> Self {
        Self::CutOff(format!(
            "this computer's node does not reach its peers, so {consequence}, and nothing was changed: check its \
             link, and try again{remedy}"
        ))
    }
}

/// Refuses a plan that must know which machines run, if the node is cut off.
fn require_contact(view: &View<'_>, remedy: &str) -> Result<(), Refused> {
    if view.sight == Sight::CutOff {
        Err(Refused::cut_off("it is unknown which machines run", remedy))
    } else {
        Ok(())
    }
}

/// Signed heads that are not published yet, with their effects.
#[derive(Debug)]
pub struct Plan {
    publication: Publication,
    /// What gets worse for machines.
    pub effects: Vec<Effect>,
    /// What will be in force. `None` if the change does not concern booting, or if the configuration cannot be read.
    pub after: Option<Choices<'static>>,
}

impl Plan {
    /// Returns the plan for what `signer` has signed.
    ///
    /// # Errors
    /// [`Refused::Harm`] for a harm that is not `allowed`.
    pub fn new(view: &View<'_>, signer: Signer<'_>, allowed: &[Harm]) -> anyhow::Result<Self> {
        Self::with(view, signer, None, allowed)
    }

    /// Returns the plan for a `publication` that cannot change how any machine boots, which needs no view.
    ///
    /// # Errors
    /// Returns the publication if it can.
    pub fn without_effect(publication: Publication) -> Result<Self, Publication> {
        if publication.read().any(|dated| concerns_booting(Decision::of(&dated.head))) {
            return Err(publication);
        }
        Ok(Self { publication, effects: Vec::new(), after: None })
    }

    /// Returns the plan for a `publication` of a command whose name says what it does. No effect refuses it.
    #[must_use]
    pub fn on_purpose(view: &View<'_>, publication: Publication) -> Self {
        let after = Choices::after(view.fabric, view.choices().ok(), &publication, None).ok();
        let effects = after.as_ref().map(|after| effects::compare(view, after)).unwrap_or_default();
        Self { publication, effects, after }
    }

    /// As [`Self::new`]. `next` is the new configuration, if there is one.
    fn with(
        view: &View<'_>,
        mut signer: Signer<'_>,
        next: Option<Arc<Configuration>>,
        allowed: &[Harm],
    ) -> anyhow::Result<Self> {
        // A release must stay possible while the configuration is damaged.
        let after = Choices::after(view.fabric, view.choices().ok(), &signer.publication, next).ok();
        let mut effects = Vec::new();
        if let Some(after) = &after {
            effects = effects::compare(view, after);
            effects::refuse(&effects, allowed)?;
            claim_versions(view, after, &mut signer)?;
        }
        Ok(Self { publication: signer.publication, effects, after })
    }

    /// Returns the signed heads.
    #[must_use]
    pub fn publication(&self) -> &Publication {
        &self.publication
    }

    /// Returns the signed heads, to publish them.
    #[must_use]
    pub fn into_publication(self) -> Publication {
        self.publication
    }
}

fn concerns_booting(decision: Decision<'_>) -> bool {
    match decision {
        Decision::Config
        | Decision::Version { .. }
        | Decision::Released { .. }
        | Decision::Foreign(_)
        | Decision::Rollout(_)
        | Decision::Member(_)
        | Decision::DhcpStop
        | Decision::RevokedKey(_)
        | Decision::Unknown(_) => true,
        Decision::Retention(_)
        | Decision::Mark(_)
        | Decision::Order(_)
        | Decision::RevokedNode(_)
        | Decision::DhcpResume
        | Decision::Key { .. }
        | Decision::Log(_)
        | Decision::Archive(_)
        | Decision::Policy(_)
        | Decision::SecureBoot(_)
        | Decision::SignedImage(_)
        | Decision::ImageSigner(_)
        | Decision::FirmwareRevocation(_) => false,
    }
}

/// Lets the versions that the change gives to machines outrank a removal that this computer has not seen.
///
/// The removal then loses and is reported as a conflict, whichever command has brought the version into use.
fn claim_versions(view: &View<'_>, after: &Choices<'_>, signer: &mut Signer<'_>) -> anyhow::Result<()> {
    let now = view.moment.seconds;
    let before = view.choices().map(|before| ColdStart::of(before).needs(now)).unwrap_or_default();
    let mut needs = ColdStart::of(after).needs(now);
    needs.retain(|need| need.why.is_use() && !before.iter().any(|known| known.is_same_choice(need)));
    let claimed: SortedSet<ObjectId> = needs.iter().map(|need| need.release).collect();
    let heads = &view.fabric.heads;
    for (known, release, _) in builds::below(heads, "version/") {
        // Both builds of a name in conflict stay anyway.
        if claimed.contains(&release) && heads.lost_of(&known.head.name).is_empty() {
            signer.use_version(&known.head.name)?;
        }
    }
    Ok(())
}
