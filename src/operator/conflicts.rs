//! Changes that operators made without knowing of each other, and how an operator settles them.
//!
//! The table of heads finds them ([`Heads::lost`]). To settle one, an operator signs one side again, with a history that
//! has both.
//!
//! Of two heads in conflict, one is in force and the other is *lost*.
//!
//! A decision about waves signs two heads: that of the waves and that of the configuration. Either side may win each head.
//! The two count as one conflict, which is shown under the head that decides which configuration machines have.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use fabric::heads::{Heads, KnownHead};
use fabric::store::Store;
use fabric::trust::{Head, TrustRoot};
use model::builds;
use model::decision::Decision as Subject;
use model::names::version_of;
use model::settings::configuration_files;
use rollout::operator::Situation;
use rollout::status::RolloutStatus;
use rollout::{Action, Rollout, Scope};
use serde::{Deserialize, Serialize};

use crate::decisions::{Decision, Reader};
use crate::publish::{Draft, Fabric, Intent, Signer};
use crate::subject::subject;
use crate::{rollouts, waves};

/// The remedy if this computer lacks the object of a head.
const FETCH: &str = "run this command beside a connected node, or on the computer that signed it";

/// The error if an operator keeps a lost change whose version has been removed.
const REMOVED: &str =
    "the version that this change names has been removed, so nothing was changed: keep the other change";

/// The error if an operator keeps waves whose base is not active any more.
const WAVES_ENDED: &str = "the other change has ended these waves, so nothing was changed: keep that one, and then repeat \
                           `bootfabric config set --waves`";

/// Two changes of the same thing. Field names are an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// What both have changed, such as "the rollout of compute".
    pub subject: String,
    /// The change that nodes apply.
    pub in_force: Decision,
    /// The other one.
    pub lost: Decision,
}

impl Conflict {
    /// Returns the command that keeps `decision`.
    #[must_use]
    pub fn remedy(decision: &Decision) -> String {
        format!("bootfabric conflict keep {}", decision.id)
    }

    /// Describes both changes, each with the command that keeps it.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("two changes of {}", self.subject)];
        for (state, decision) in [("in force", &self.in_force), ("lost", &self.lost)] {
            let time = decision.signed_at.as_deref().unwrap_or("time unknown");
            lines.push(format!("  {state:<8}  {time}  {}  {}", decision.operator, decision.line()));
            lines.push(format!("{:12}to keep it: {}", "", Self::remedy(decision)));
        }
        lines
    }
}

/// Returns the lost heads that stand for a conflict of their own.
fn shown(heads: &Heads) -> impl Iterator<Item = &KnownHead> {
    let waves = waves::head();
    let active = heads.object(Head::CONFIG);
    let has_other_settings = heads.lost_of(Head::CONFIG).iter().any(|lost| lost.head.object() != active);
    let hidden =
        if has_other_settings || heads.lost_of(&waves).is_empty() { waves } else { Head::CONFIG.to_owned() };
    heads.lost().filter(move |lost| lost.head.name != hidden)
}

/// Returns the conflicts in `heads`: one for each pair of commands.
#[must_use]
pub fn list(heads: &Heads, store: &Store, trust_root: TrustRoot) -> Vec<Conflict> {
    let mut pairs = BTreeMap::<_, (Vec<&KnownHead>, Vec<&KnownHead>)>::new();
    for lost in shown(heads) {
        let Some(winner) = heads.get(&lost.head.name) else { continue };
        let (winners, losers) = pairs.entry((winner.basis.change, lost.basis.change)).or_default();
        winners.push(winner);
        losers.push(lost);
    }
    if pairs.is_empty() {
        return Vec::new();
    }
    let reader = Reader::new(heads, store, trust_root);
    let conflict = |(winners, losers): (Vec<&KnownHead>, Vec<&KnownHead>)| {
        Some(Conflict {
            subject: subject(&winners.iter().map(|known| &known.head).collect::<Vec<_>>()),
            in_force: Decision { lost: false, ..reader.describe(winners.first()?, &winners) },
            lost: reader.describe(losers.first()?, &losers),
        })
    };
    pairs.into_values().filter_map(conflict).collect()
}

/// Returns the heads of the change `id` that are in a conflict.
#[must_use]
pub fn heads_of<'a>(heads: &'a Heads, id: &str) -> Vec<&'a KnownHead> {
    let winners = shown(heads).filter_map(|lost| heads.get(&lost.head.name));
    let chosen = winners.chain(shown(heads)).filter(|known| known.basis.change.to_string() == id);
    let by_name: BTreeMap<&str, &KnownHead> = chosen.map(|known| (known.head.name.as_str(), known)).collect();
    by_name.into_values().collect()
}

/// Signs `chosen` again, so that it replaces all heads that are in conflict about its name.
/// `statuses` are the rollouts with their progress.
///
/// # Errors
/// If this computer does not have what the head names, or its version has been removed.
pub fn settle(signer: &mut Signer<'_>, chosen: &KnownHead, statuses: &[RolloutStatus]) -> anyhow::Result<()> {
    let heads = &signer.fabric.heads;
    let name = &chosen.head.name;
    let draft = Draft::repeating(chosen, heads.next_generation(name), Intent::Settle);
    let is_lost = heads.get(name).is_some_and(|winner| winner.bytes != chosen.bytes);
    match Subject::parse(name) {
        Subject::Rollout(scope) => {
            settle_rollout(signer, draft, &scope.into(), statuses)?;
            let shares_conflict = *name == waves::head() && !heads.lost_of(Head::CONFIG).is_empty();
            if shares_conflict { signer.keep_settings(Intent::Settle) } else { Ok(()) }
        }
        Subject::Config => settle_configuration(signer, chosen, draft, statuses),
        // The key of a listed machine derives from this generation.
        Subject::Member(_) if draft.number == 0 && chosen.head.target.is_some() => {
            signer.sign_draft(Draft { number: chosen.head.generation, ..draft })
        }
        Subject::Released { .. } if is_lost => {
            let is_built = |release| builds::with_prefix(heads, "version/").any(|(_, id, _)| id == release);
            ensure!(chosen.head.object().is_none_or(is_built), REMOVED);
            signer.sign_draft(draft)
        }
        _ => {
            signer.sign_draft(draft)?;
            rename_other_builds(signer, chosen)
        }
    }
}

fn settle_rollout(
    signer: &mut Signer<'_>,
    chosen: Draft,
    scope: &Scope,
    statuses: &[RolloutStatus],
) -> anyhow::Result<()> {
    let fabric = signer.fabric;
    let read = |head: &Head| Rollout::decode(&fabric.store.object(&head.object()?)?).ok();
    let Some(rollout) = read(&chosen.head) else {
        bail!("that rollout of {scope} has not arrived on this computer: {FETCH}")
    };
    let is_lost = fabric.heads.object(&chosen.head.name) != chosen.head.object();
    if let Some(proposal) = rollout.target_candidate().filter(|_| is_lost) {
        fabric.candidate(proposal)?;
    }
    let needs_version = is_lost && rollout.moved_image().is_some();
    let exists = |arch| builds::find(&fabric.heads, &rollout.image, &rollout.to, arch).is_some();
    ensure!(!needs_version || model::arch::ALL.into_iter().any(exists), REMOVED);
    let lost: Vec<Rollout> =
        fabric.heads.lost_of(&chosen.head.name).iter().filter_map(|lost| read(&lost.head)).collect();
    let situation = Situation { scope, rollouts: statuses, participants: &[], versions: &[], released: None };
    let head = rollouts::draft(signer, scope, &situation.settle(&rollout, &lost))?.head;
    signer.sign_draft(Draft { head, ..chosen })
}

/// Settles the configuration for the head `chosen`, and with it the waves.
fn settle_configuration(
    signer: &mut Signer<'_>,
    chosen: &KnownHead,
    draft: Draft,
    statuses: &[RolloutStatus],
) -> anyhow::Result<()> {
    let fabric = signer.fabric;
    let heads = &fabric.heads;
    let name = waves::head();
    let all_waves = || heads.get(&name).into_iter().chain(heads.lost_of(&name));
    let own_waves = all_waves().find(|waves| waves.basis.change == chosen.basis.change);
    let is_lost = heads.object(Head::CONFIG) != chosen.head.object();
    let is_going = |waves: &KnownHead| {
        let rollout = Rollout::decode(&fabric.store.object(&waves.head.object()?)?).ok()?;
        Some(rollout.target_candidate().is_some() && rollout.action != Action::Finished)
    };
    let has_waves = own_waves.and_then(is_going) == Some(true);
    ensure!(!is_lost || !has_waves, WAVES_ENDED);
    // Machines on both sides may report the same generation for different files, so the kept settings get a new generation.
    // Running waves bring a new generation anyway.
    if is_lost || !has_waves && has_twin(fabric)? {
        settle_settings(signer, draft)?;
    } else {
        signer.sign_draft(draft)?;
    }
    settle_waves(signer, own_waves, statuses)
}

/// Settles a conflict of the waves, if there is one: for the head `chosen`, or else for the one in force.
pub(crate) fn settle_waves(
    signer: &mut Signer<'_>,
    chosen: Option<&KnownHead>,
    statuses: &[RolloutStatus],
) -> anyhow::Result<()> {
    let heads = &signer.fabric.heads;
    let name = waves::head();
    let Some(waves) = chosen.or(heads.get(&name)).filter(|_| !heads.lost_of(&name).is_empty()) else {
        return Ok(());
    };
    let draft = Draft::repeating(waves, heads.next_generation(&name), Intent::Settle);
    settle_rollout(signer, draft, &Scope::Waves, statuses)
}

/// Whether some lost settings differ from the active ones, but have the same generation.
fn has_twin(fabric: &Fabric) -> anyhow::Result<bool> {
    let active = fabric.settings()?;
    let lost = fabric.heads.lost_of(Head::CONFIG).iter();
    let mut lost = lost.filter_map(|known| fabric.settings_at(known.head.object()?).ok());
    Ok(lost.any(|settings| settings.generation == active.generation && settings != active))
}

/// Signs the content of the `chosen` settings as the next generation.
fn settle_settings(signer: &mut Signer<'_>, chosen: Draft) -> anyhow::Result<()> {
    let fabric = signer.fabric;
    let lost = chosen.head.object().and_then(|id| fabric.settings_at(id).ok());
    let lost = lost.filter(|settings| configuration_files(&fabric.store, settings).is_ok());
    let lost =
        lost.with_context(|| format!("that configuration has not arrived on this computer: {FETCH}"))?;
    let previous = chosen.head.object();
    signer.next_settings_with(chosen, |settings| {
        settings.previous = previous;
        settings.take_subnet(&lost);
        settings.configuration = lost.configuration;
        settings.image = lost.image.or(settings.image.take());
    })?;
    Ok(())
}

/// Gives each other build of the version `chosen` its exact name, `NAME@VERSION+ID`.
fn rename_other_builds(signer: &mut Signer<'_>, chosen: &KnownHead) -> anyhow::Result<()> {
    let heads = &signer.fabric.heads;
    let all = heads.get(&chosen.head.name).into_iter().chain(heads.lost_of(&chosen.head.name));
    all.filter(|other| other.head.target != chosen.head.target)
        .try_for_each(|other| rename_build(signer, other, Intent::Decide))
}

/// Signs the exact name of the build that `known` names, so that the build stays until an operator removes it.
/// Does nothing if `known` is no head of a version.
///
/// # Errors
/// If the name cannot be signed.
pub fn rename_build(signer: &mut Signer<'_>, known: &KnownHead, intent: Intent) -> anyhow::Result<()> {
    let Some(((image, version, arch), release)) = version_of(&known.head).zip(known.head.object()) else {
        return Ok(());
    };
    let name = format!("version/{image}/{}/{arch}", builds::exact(version, release));
    let draft = signer.draft(name, Some(release.0));
    signer.sign_draft(Draft { intent, note: known.note.clone(), number: known.basis.number, ..draft })
}
