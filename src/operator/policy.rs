//! Core: what a proposer without a key may change.
//!
//! A policy first refuses the requests that it can never allow. Then it judges the [`Plan`]: the heads that the
//! approver is about to publish, and what they mean for machines. There it does not matter which command or which
//! files have led to them. It refuses each kind of head that it does not name.

mod requests;
mod rollouts;

use std::fmt;
use std::sync::Arc;

use compact::SortedSet;
use config::configuration::names::fold;
use config::configuration::{Configuration, compat, confined};
use config::list;
use fabric::id::{Hash, ObjectId};
use fabric::trust::{DatedHead, Operator, Settings, SignedSettings, decode_configuration};
use model::arch;
use model::decision::Decision;
use model::names::split;
use model::secure_boot::SHIM_HEAD;
use rollout::ALL;
use rollout::operator::Amount;

use crate::loaded::opened;
use crate::plan::Plan;
use crate::plan::succession::Succession;
use crate::publish::Publication;
use crate::request::Commands;
use crate::rollouts::Choices;
use crate::view::View;

/// A kind of change. The names in a policy's file are an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    /// Add a version of an image.
    Build,
    /// Release a version, without a rollout.
    Release,
    /// Start, pause, finish and take back the rollout of an image.
    Rollout,
    /// Change the settings of machines.
    Config,
    /// Change which machines exist, their groups, addresses and BMCs, and the networks.
    Inventory,
    /// Set and clear marks.
    Mark,
    /// Switch machines through their BMCs.
    Power,
    /// Reboot machines.
    Reboot,
}

impl TryFrom<String> for Right {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        use Right::{Build, Config, Inventory, Mark, Power, Reboot, Release, Rollout};
        let all = [Build, Release, Rollout, Config, Inventory, Mark, Power, Reboot];
        all.into_iter().find(|right| right.to_string() == name).ok_or_else(|| {
            let names = all.map(|right| right.to_string()).join(", ");
            format!("`{}` is no kind of change: choose from {names}", name.escape_debug())
        })
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// What one proposer may change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// The kinds of change.
    pub rights: SortedSet<Right>,
    /// The groups whose machines it may change. `all` includes unlisted machines.
    pub groups: SortedSet<String>,
    /// The images that it may build, and give to those machines.
    pub images: SortedSet<String>,
    /// The secrets that it may give to them. A name that ends with `*` stands for all that begin so.
    pub secrets: SortedSet<String>,
    /// Fewest canaries of a rollout.
    pub canary: u32,
    /// Shortest soak time, in seconds.
    pub soak: u32,
    /// Most machines that are down at once.
    pub max_down: Amount,
    /// The only shell commands that machines may get. With a drain, machines must be drained before they go down.
    pub commands: Commands,
}

/// Why a policy refuses a change.
#[derive(Debug, thiserror::Error)]
#[error("the policy does not allow this: {0}. Change the proposal, or ask an operator to approve it")]
pub struct Forbidden(pub String);

/// Fails with [`Forbidden`] unless a rule `holds`.
fn require(holds: bool, why: impl FnOnce() -> String) -> anyhow::Result<()> {
    if holds { Ok(()) } else { Err(Forbidden(why()).into()) }
}

impl Policy {
    /// Whether it covers the machine with this name; `None` is an unlisted one.
    #[must_use]
    pub fn covers(&self, configuration: &Configuration, machine: Option<&str>) -> bool {
        self.groups.contains(ALL)
            || configuration.groups_of(machine).iter().any(|it| self.groups.contains(it))
    }

    /// Whether the proposer may use the secret `name`.
    #[must_use]
    pub fn has_secret(&self, name: &str) -> bool {
        self.secrets.iter().any(|it| it.strip_suffix('*').map_or(it == name, |start| name.starts_with(start)))
    }

    /// Refuses a kind of change that it does not name.
    ///
    /// # Errors
    /// [`Forbidden`], as for all other checks.
    pub fn check_right(&self, right: Right) -> anyhow::Result<()> {
        require(self.rights.contains(&right), || format!("its `changes` lack \"{right}\""))
    }

    /// Refuses an image that it does not name.
    pub fn check_image(&self, image: &str) -> anyhow::Result<()> {
        require(self.images.contains(image), || format!("its `images` lack \"{image}\""))
    }

    /// Refuses `machines` outside of its groups.
    pub fn check_machines<'a>(
        &self,
        configuration: &Configuration,
        machines: impl IntoIterator<Item = &'a str>,
    ) -> anyhow::Result<()> {
        let others = fold(machines.into_iter().filter(|name| !self.covers(configuration, Some(name))));
        require(others.is_empty(), || {
            let is_empty = |group: &&String| configuration.members(group).is_empty();
            let hint = self
                .groups
                .iter()
                .find(is_empty)
                .map(|group| format!(", and no machine is in a group `{group}`"));
            format!("its `groups` do not have {others}{}", hint.unwrap_or_default())
        })
    }

    /// Judges the switching of `machines` through their BMCs.
    pub(crate) fn check_switching<'a>(
        &self,
        configuration: &Configuration,
        machines: impl IntoIterator<Item = &'a str>,
    ) -> anyhow::Result<()> {
        self.check_right(Right::Power)?;
        self.check_machines(configuration, machines)
    }

    /// Judges a change of the configuration. Both sides have their secrets unencrypted.
    pub fn check_configuration(&self, old: &Configuration, new: &Configuration) -> anyhow::Result<()> {
        self.check_right(Right::Config)?;
        if !(self.rights.contains(&Right::Inventory) && self.groups.contains(ALL))
            && let Some(what) = confined::of_inventory(old, new)
        {
            return Err(
                Forbidden(format!("it changes {what}, which needs \"inventory\" in `changes`")).into()
            );
        }
        if let Some(what) = confined::of_others(old, new, &self.others(old)) {
            return Err(Forbidden(format!(
                "it changes {what}, outside of the policy's `groups`: `bootfabric config diff` lists the changed fields"
            ))
            .into());
        }
        if let Some(name) = confined::of_secrets(old, new).into_iter().find(|name| !self.has_secret(name)) {
            return Err(Forbidden(format!(
                "it changes who gets {name}, which is not in the policy's `secrets`"
            ))
            .into());
        }
        Ok(())
    }

    /// Judges the field `image`. No wave tries a new value, so it is like a release.
    fn check_images(
        &self,
        old: &Configuration,
        new: &Configuration,
        default: Option<&str>,
    ) -> anyhow::Result<()> {
        for machine in new.names().map(Some).chain([None]) {
            let image = new.image_of(machine).or(default);
            if image != old.image_of(machine).or(default) {
                image.map_or(Ok(()), |image| self.check_image(split(image).0))?;
                if machine.is_none_or(|name| old.lists(name)) {
                    self.check_right(Right::Release)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the machines that it does not cover.
    fn others<'a>(&self, configuration: &'a Configuration) -> Vec<Option<&'a str>> {
        let all = configuration.names().map(Some).chain([None]);
        all.filter(|machine| !self.covers(configuration, *machine)).collect()
    }

    /// Judges a `plan` that the approver, `operator`, has made for `view`.
    pub(crate) fn check_plan(&self, view: &View<'_>, operator: &Operator, plan: &Plan) -> anyhow::Result<()> {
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
        let judge = Judge { policy: self, view, operator, publication, before, after };
        // These heads follow from a new configuration, and that is judged.
        let succession = judge.has_settings().then(|| Succession::to(&after.configuration, view, Some(self)));
        let follows = |dated: &DatedHead| succession.as_ref().is_some_and(|heads| heads.has(&dated.head));
        publication.read().filter(|dated| !follows(dated)).try_for_each(|dated| judge.head(&dated))?;
        judge.versions()
    }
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
    fn head(&self, DatedHead { head, basis, .. }: &DatedHead) -> anyhow::Result<()> {
        let policy = self.policy;
        let known = self.before.heads.get(&head.name).and_then(|known| known.head.target);
        match (Decision::of(head), head.target) {
            (Decision::Log(_), _) => Ok(()),
            (Decision::Config, Some(id)) => self.settings(id),
            // The configuration's list decides these, and that is judged.
            (Decision::Member(name), _) if list::is_listed(name) && self.has_settings() => Ok(()),
            // A version that comes into use is signed again.
            (Decision::Version { .. }, Some(id)) if known == Some(id) => Ok(()),
            (Decision::Version { image, .. }, Some(_)) if known.is_none() => policy.check_build(image),
            (Decision::SignedImage(_) | Decision::ImageSigner(_), Some(_)) => {
                policy.check_right(Right::Build)
            }
            (Decision::SecureBoot(_), Some(_)) if head.name == SHIM_HEAD => policy.check_right(Right::Build),
            (Decision::Released { image, .. }, Some(_)) => {
                // A build for another architecture joins the released version.
                policy.check_right(if known.is_none() && self.has_build() {
                    Right::Build
                } else {
                    Right::Release
                })?;
                policy.check_image(image)
            }
            (Decision::Rollout(group), Some(id)) => self.rollout(group, &self.object(id)?),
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

    fn has_head(&self, is_meant: impl Fn(Decision<'_>) -> bool) -> bool {
        self.publication.read().any(|dated| is_meant(Decision::of(&dated.head)))
    }

    fn has_settings(&self) -> bool {
        self.has_head(|decision| decision == Decision::Config)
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
        let before = self.configuration(old)?;
        let after = self.configuration(&new)?;
        self.policy.check_configuration(&before, &after)?;
        self.policy.check_images(&before, &after, old.image.as_deref())?;
        let Settings { generation, previous, configuration, .. } = new;
        let mut allowed = Settings { generation, previous, configuration, ..old.clone() };
        if self.policy.rights.contains(&Right::Inventory) {
            allowed.take_subnet(&new);
        }
        require(allowed == new, || "it changes the fabric's subnet".to_owned())
    }

    /// Reads the configuration of `settings`, and decrypts its files.
    fn configuration(&self, settings: &Settings) -> anyhow::Result<Arc<Configuration>> {
        let object = settings.configuration.map(|id| self.object(id.0)).transpose()?;
        let signed = object.map(|object| decode_configuration(&object)).transpose()?.unwrap_or_default();
        require(!compat::is_too_new(&signed), || "this program is too old for the configuration".to_owned())?;
        self.view.lookups.read(&opened(&signed, Some(self.operator)), settings)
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
