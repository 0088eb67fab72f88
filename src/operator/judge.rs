//! Decides whether a [`Policy`] allows a [`Plan`].
//!
//! The approver is the operator who signs a proposal. This module checks the heads that the approver is about to publish,
//! and what they mean for machines, whichever command or files have led to them. It refuses any kind of head without a rule.
//! In the error messages, "it" is either the proposal or the policy.

mod builds;
mod rollouts;

use config::list;
use fabric::id::{Hash, ObjectId};
use fabric::trust::{
    ConfigurationFiles, DatedHead, Head, Operator, Settings, SignedSettings, decode_configuration,
};
use model::arch;
use model::decision::Decision;
use model::secure_boot::SHIM_HEAD;
use rollout::Scope;

use crate::loaded::LoadedConfig;
use crate::plan::Plan;
use crate::plan::succession::Succession;
use crate::policy::{Forbidden, IS_WITHHELD, Policy, Right, require};
use crate::publish::Publication;
use crate::rollouts::Choices;
use crate::secrecy::Access;
use crate::view::View;

/// Judges a `plan` that the approver, `operator`, has made for `view`.
pub(crate) fn check_plan(
    policy: &Policy,
    view: &View<'_>,
    operator: &Operator,
    plan: &Plan,
) -> anyhow::Result<()> {
    if let Some(effect) = plan.effects.iter().find(|effect| effect.harm.is_some()) {
        return Err(Forbidden(effect.to_string()).into());
    }
    let before = view.choices()?;
    let publication = plan.publication();
    let computed;
    let after = match &plan.after {
        Some(after) => after,
        None => {
            computed = Choices::after(view.fabric, Some(before), publication, None)?;
            &computed
        }
    };
    let judge = Judge { policy, view, operator, publication, before, after };
    // Skip the heads that only follow from a new configuration (`Succession`): the configuration itself is checked.
    let succession = judge.has_settings().then(|| Succession::to(&after.configuration, view, Some(policy)));
    let follows = |dated: &DatedHead| succession.as_ref().is_some_and(|heads| heads.has(&dated.head));
    publication.read().filter(|dated| !follows(dated)).try_for_each(|dated| judge.head(&dated))?;
    judge.versions()
}

/// A policy with one plan.
struct Judge<'a> {
    policy: &'a Policy,
    view: &'a View<'a>,
    operator: &'a Operator,
    publication: &'a Publication,
    before: &'a Choices<'a>,
    after: &'a Choices<'a>,
}

impl Judge<'_> {
    /// Checks that the policy allows one head of the plan.
    fn head(&self, DatedHead { head, basis, .. }: &DatedHead) -> anyhow::Result<()> {
        let policy = self.policy;
        let known = self.before.heads.get(&head.name).and_then(|known| known.head.target);
        match (Decision::of(head), head.target) {
            (Decision::Log(_), _) => Ok(()),
            // A decision about waves repeats the active settings, and the waves are judged.
            (Decision::Config, _)
                if head.target == known
                    && self.has_head(|other| other == Decision::Rollout(Scope::Waves.text())) =>
            {
                Ok(())
            }
            (Decision::Config, Some(id)) => self.settings(id),
            // These memberships follow from `admit = "listed"` in the new configuration, which is checked itself.
            (Decision::Member(name), _) if list::is_listed(name) && self.has_settings() => Ok(()),
            // A proposer who may list machines could make them known that way too.
            (Decision::Accepted(_), Some(_))
                if policy.rights.contains(&Right::Inventory)
                    && policy.covers(&self.before.configuration, None) =>
            {
                Ok(())
            }
            (Decision::Accepted(mac), Some(_)) => Err(Forbidden(format!(
                "it accepts the unlisted machine {mac}, so only a person can approve it"
            ))
            .into()),
            // A version that comes into use is signed again.
            (Decision::Version { .. }, Some(id)) if known == Some(id) => Ok(()),
            (Decision::Version { image, .. }, Some(id)) if known.is_none() => self.build(image, id),
            (Decision::SignedImage(_) | Decision::ImageSigner(_), Some(_)) => {
                policy.check_right(Right::Build)
            }
            (Decision::SecureBoot(_), Some(_)) if head.name == SHIM_HEAD => self.first_shim(),
            (Decision::Released { image, .. }, Some(_)) => {
                // A build for another architecture joins the released version.
                policy.check_right(if known.is_none() && self.has_build() {
                    Right::Build
                } else {
                    Right::Release
                })?;
                policy.check_image(image)
            }
            (Decision::Rollout(scope), Some(id)) => self.rollout(&scope.into(), &self.object(id)?),
            (Decision::Mark(machine), _) => {
                let is_decision = basis.as_ref().is_none_or(|basis| basis.history.is_decided_by(head));
                policy.check_right(if is_decision { Right::Mark } else { Right::Power })?;
                let configuration = &self.before.configuration;
                let listed = configuration.names().find(|name| name.eq_ignore_ascii_case(machine));
                policy.check_machines(configuration, [listed.unwrap_or(machine)])
            }
            _ => Err(Forbidden(format!("only a person can approve this change of `{}`", head.name)).into()),
        }
    }

    fn has_head(&self, is_selected: impl Fn(Decision<'_>) -> bool) -> bool {
        self.publication.read().any(|dated| is_selected(Decision::of(&dated.head)))
    }

    /// Whether the plan replaces the active settings.
    fn has_settings(&self) -> bool {
        self.before.heads.object(Head::CONFIG) != self.after.heads.object(Head::CONFIG)
    }

    fn has_build(&self) -> bool {
        self.after.heads.below("version/").any(|known| self.before.heads.get(&known.head.name).is_none())
    }

    fn object(&self, id: Hash) -> anyhow::Result<Vec<u8>> {
        let new = self.publication.objects.iter().find(|object| Hash::of(object) == id).cloned();
        let found = new.or_else(|| Some(self.view.fabric.store.object(&ObjectId(id))?.to_vec()));
        found.ok_or_else(|| anyhow::anyhow!("the store lacks {id}: try again while the node has peers"))
    }

    /// Judges the signed settings `id` as the successor of the active ones.
    fn settings(&self, id: Hash) -> anyhow::Result<()> {
        let old = &self.before.settings;
        let new = SignedSettings::decode(&self.object(id)?)?.verify(&self.view.fabric.trust_root)?;
        require(new.image == old.image, || {
            "all machines boot a fabric's first image, so only a person can approve that".to_owned()
        })?;
        let signed = [self.files(old)?, self.files(&new)?];
        let before = self.load(&signed[0], old)?;
        let after = self.load(&signed[1], &new)?;
        self.policy.check_configuration(&before, &after)?;
        self.withheld(&signed)?;
        self.policy.check_images(&before.configuration, &after.configuration, old.image.as_deref())?;
        let Settings { generation, previous, configuration, .. } = new;
        let mut allowed = Settings { generation, previous, configuration, ..old.clone() };
        if self.policy.rights.contains(&Right::Inventory) {
            allowed.take_subnet(&new);
        }
        require(allowed == new, || "it changes the fabric's subnet".to_owned())
    }

    /// Returns the signed files of `settings`.
    fn files(&self, settings: &Settings) -> anyhow::Result<ConfigurationFiles> {
        let object = settings.configuration.map(|id| self.object(id.0)).transpose()?;
        Ok(object.map(|object| decode_configuration(&object)).transpose()?.unwrap_or_default())
    }

    fn access(&self) -> Access<'_> {
        Access { key: Some(self.operator), policy: Some(self.policy) }
    }

    fn load(&self, signed: &ConfigurationFiles, settings: &Settings) -> anyhow::Result<LoadedConfig> {
        let files = self.access().open(signed);
        Ok(LoadedConfig { configuration: self.view.lookups.read(&files, settings)?, files })
    }

    /// Checks that no secret that the policy hides from the proposer changes. `signed` is `[old, new]`.
    /// The new files may come from an operator, if the proposer finishes that operator's waves.
    fn withheld(&self, signed: &[ConfigurationFiles; 2]) -> anyhow::Result<()> {
        let [before, after] = signed.each_ref().map(|files| self.access().withheld(files));
        for (name, secret) in &after {
            let stays = before.get(name).is_some_and(|known| known.is_same(secret, self.operator));
            require(stays, || format!("it changes {name}, {IS_WITHHELD}"))?;
        }
        Ok(())
    }

    /// Checks that the machines outside of the policy's groups can boot exactly what they could before.
    fn versions(&self) -> anyhow::Result<()> {
        let choosers = [self.before.chooser(), self.after.chooser()];
        for machine in self.policy.others(&self.before.configuration) {
            for arch in arch::ALL {
                let [old, new] = choosers.each_ref().map(|chooser| {
                    chooser
                        .possible_boots(machine, arch)
                        .into_iter()
                        .map(|boot| boot.release)
                        .collect::<Vec<_>>()
                });
                let name = machine.unwrap_or("unlisted machines");
                require(old == new, || {
                    format!("it changes the version of {name}, outside of the policy's `groups`")
                })?;
            }
        }
        Ok(())
    }
}
