//! Decides what a machine boots next, and why.
//!
//! [`Chooser::next_boot`] is the only place that decides this. Boot scripts, `explain` and the commands all ask it. The
//! first of these that applies counts: an order to boot once, a version that the configuration pins, the newest rollout
//! of the machine's groups, the released version. Nodes of all releases apply the same rules to the same signed data.
//!
//! An [unknown](config::known) machine boots the default image instead of a third-party one, unless an order names it.
//!
//! If two builds share a version, that version means the [build](model::builds) that the signer of the order, pin or rollout saw.

mod cohorts;
#[cfg(test)]
mod tests;

use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;
use std::fmt;
use std::rc::Rc;

use anyhow::{Context, bail, ensure};
use config::configuration::Configuration;
use config::known;
use config::release::find_release;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::trust::{Arch, Head, Settings};
use linux::mac::Mac;
use model::builds::{self, BuildLookup};
use model::foreign::once::Orders;
use model::foreign::{self, once};
use model::names::split;
use rollout::{ALL, Action, HEAD, Reports, Rollout, Scope};
use serde::{Deserialize, Serialize};

pub use self::cohorts::Cohort;

/// A machine that is about to boot.
#[derive(Debug, Clone, Copy, Default)]
pub struct BootingMachine<'a> {
    /// The machine's name in the configuration.
    pub name: Option<&'a str>,
    /// The machine's MAC address.
    pub mac: Option<Mac>,
    /// Whether its firmware has just asked for an address.
    pub from_firmware: bool,
}

/// What a machine boots.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Boot {
    /// `NAME@VERSION`, or the local disk.
    pub image: String,
    /// The release of that version for the machine's architecture; `None` for the local disk.
    pub release: Option<ObjectId>,
    /// Why this one.
    pub reason: Reason,
}

/// Why a machine boots a version, in the order of precedence. The names in its JSON are an interface.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "reason", rename_all = "kebab-case")]
pub enum Reason {
    /// An operator has ordered the version for one boot.
    Order,
    /// The configuration names the version, or the local disk.
    Pinned,
    /// The newest rollout of the machine's groups gives the machine that version.
    Rollout {
        /// The group of the rollout.
        group: String,
        /// Whether an operator has finished the rollout.
        finished: bool,
    },
    /// The version is the released version of its image.
    Released,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Order => f.write_str("an order to boot once"),
            Self::Pinned => f.write_str("pinned in the configuration"),
            Self::Rollout { group, finished: true } => write!(f, "the finished rollout of {group}"),
            Self::Rollout { group, finished: false } => write!(f, "the rollout of {group}"),
            Self::Released => f.write_str("the released version"),
        }
    }
}

/// The possible boots by image, by the group of the deciding rollout, and by architecture.
type KnownBoots = HashMap<(Option<String>, Option<String>, Arch), Vec<Boot>>;

/// All that decides what machines boot. Ask one value about many machines: it looks at the steps of a rollout only once.
#[derive(Debug, Clone)]
pub struct Chooser<'a> {
    heads: &'a Heads,
    settings: &'a Settings,
    configuration: &'a Configuration,
    rollouts: Rc<[GroupRollout<'a>]>,
    steps: &'a Reports,
    orders: &'a Orders,
    /// Whether a machine without a name stands for an unknown one, instead of one that an operator has accepted.
    is_for_unknown: bool,
    /// Caches the results of `possible_boots`, because most machines boot the same.
    known_boots: RefCell<KnownBoots>,
}

#[derive(Debug)]
struct GroupRollout<'a> {
    group: &'a str,
    rollout: &'a Rollout,
    is_proven: OnceCell<bool>,
}

impl<'a> Chooser<'a> {
    /// Returns a chooser that knows no steps of machines and no orders. `rollouts` has the latest one of each group.
    pub fn new(
        heads: &'a Heads,
        settings: &'a Settings,
        configuration: &'a Configuration,
        rollouts: impl IntoIterator<Item = (&'a str, &'a Rollout)>,
    ) -> Self {
        static NO_STEPS: Reports = Reports::new();
        static NO_ORDERS: Orders = Orders::new();
        let known = |(group, rollout)| GroupRollout { group, rollout, is_proven: OnceCell::new() };
        let rollouts = rollouts.into_iter().map(known).collect();
        Self {
            heads,
            settings,
            configuration,
            rollouts,
            steps: &NO_STEPS,
            orders: &NO_ORDERS,
            is_for_unknown: false,
            known_boots: RefCell::default(),
        }
    }

    /// Adds the steps that machines have made in rollouts.
    #[must_use]
    pub fn with_steps(self, steps: &'a Reports) -> Self {
        Self { steps, ..self }
    }

    /// Adds the orders that wait for their machines.
    #[must_use]
    pub fn with_orders(self, orders: &'a Orders) -> Self {
        Self { orders, ..self }
    }

    /// Returns a chooser that takes a machine without a name for an unknown one.
    #[must_use]
    pub fn for_unknown(&self) -> Self {
        Self { is_for_unknown: true, ..self.clone() }
    }

    /// Whether a machine is known. Only then may it get what could harm a visitor's computer, such as an installer.
    #[must_use]
    pub fn knows(&self, name: Option<&str>, mac: Option<Mac>) -> bool {
        known::is_known_as(self.heads, self.configuration, name, mac)
    }

    /// Returns the third-party image that unlisted machines have, if unknown machines do not get it.
    #[must_use]
    pub fn withheld_image(&self) -> Option<&'a str> {
        let image = self.configuration.image_of(None).or(self.settings.image.as_deref())?;
        let is_third_party =
            foreign::is_image(self.heads, image) && !foreign::is_local_disk(self.heads, image);
        (is_third_party && !self.configuration.welcomes_strangers()).then_some(image)
    }

    /// Returns what a machine boots next, and why.
    ///
    /// # Errors
    /// If its image does not exist, has no released version, or is for another architecture.
    pub fn next_boot(&self, machine: BootingMachine<'_>, arch: Arch) -> anyhow::Result<Boot> {
        let head = once::head(&once::machine(machine.name, machine.mac));
        if let Some(order) = self.orders.get(&head) {
            return self.find(&head, &order.image, arch, Reason::Order);
        }
        if let Some(image) = self.withheld_image()
            && !self.knows(machine.name, machine.mac)
        {
            let chooser = self.for_unknown();
            ensure!(
                chooser.image_of(None).is_some(),
                "an unknown machine does not get the third-party image {image}: list the machine, or accept it with \
                 `bootfabric member admit MAC`"
            );
            return chooser.usual_boot(BootingMachine { name: None, ..machine }, arch);
        }
        self.usual_boot(machine, arch)
    }

    /// Returns what a machine boots without an order.
    fn usual_boot(&self, machine: BootingMachine<'_>, arch: Arch) -> anyhow::Result<Boot> {
        let Some(known) = self.deciding_rollout(machine.name) else {
            return self.configured(machine.name, arch);
        };
        let mac = machine.mac.map(|mac| mac.0);
        let is_proven = || *known.is_proven.get_or_init(|| known.rollout.is_proven(self.steps));
        let version = known.rollout.version_if(mac, machine.from_firmware, self.steps, is_proven);
        self.rolled_out(known, &format!("{}@{version}", known.rollout.image), machine.name, arch)
    }

    /// Returns all that [`Self::next_boot`] may answer for a machine without an order, whatever its step is: both versions
    /// of a rollout that can still roll back, the old one first, and otherwise one. Empty if there is nothing to boot.
    #[must_use]
    pub fn possible_boots(&self, machine: Option<&str>, arch: Arch) -> Vec<Boot> {
        let rollout = self.deciding_rollout(machine);
        let find = || {
            let Some(known) = rollout else { return Vec::from_iter(self.configured(machine, arch).ok()) };
            let labels = known.rollout.versions();
            let mut boots: Vec<Boot> =
                labels.filter_map(|label| self.rolled_out(known, &label, machine, arch).ok()).collect();
            boots.dedup_by_key(|boot| boot.release);
            boots
        };
        let key =
            (self.image_of(machine).map(str::to_owned), rollout.map(|known| known.group.to_owned()), arch);
        self.known_boots.borrow_mut().entry(key).or_insert_with(find).clone()
    }

    /// Returns the rollout that decides what a machine boots, with its group.
    #[must_use]
    pub fn rollout_of(&self, machine: Option<&str>) -> Option<(&'a str, &'a Rollout)> {
        self.deciding_rollout(machine).map(|known| (known.group, known.rollout))
    }

    /// Whether `boot` is of an image from `image build`.
    #[must_use]
    pub fn is_built(&self, boot: &Boot) -> bool {
        boot.release.is_some() && !foreign::is_image(self.heads, &boot.image)
    }

    /// Returns the image that the configuration gives a machine, else the default image: `NAME` or `NAME@VERSION`.
    #[must_use]
    pub fn image_of(&self, machine: Option<&str>) -> Option<&'a str> {
        let default = self.settings.image.as_deref();
        if self.is_for_unknown && machine.is_none() && self.withheld_image().is_some() {
            return default.filter(|image| !foreign::is_image(self.heads, image));
        }
        self.configuration.image_of(machine).or(default)
    }

    /// Returns the group whose rollout of `image` applies to a machine.
    ///
    /// If the machine's version is pinned, only the trial of a program applies: a rollout that tests a new bootfabric on it.
    #[must_use]
    pub fn rollout_group(&self, machine: Option<&str>, image: &str) -> Option<&'a str> {
        self.newest_rollout(machine, image).map(|known| known.group)
    }

    fn deciding_rollout(&self, machine: Option<&str>) -> Option<&GroupRollout<'a>> {
        self.newest_rollout(machine, split(self.image_of(machine)?).0)
    }

    fn newest_rollout(&self, machine: Option<&str>, image: &str) -> Option<&GroupRollout<'a>> {
        if let Some((_, Some(pinned))) = self.image_of(machine).map(split) {
            // The trial of a program leaves the version as it is.
            let is_own_trial = |rollout: &Rollout| {
                machine.is_some_and(|name| rollout.is_trial_of(name))
                    && rollout.moved_image() == Some(image)
                    && [&rollout.from, &rollout.to].iter().any(|version| *version == pinned)
            };
            return self.rollouts.iter().find(|known| is_own_trial(known.rollout));
        }
        let applies = |known: &&GroupRollout<'_>| {
            known.rollout.moved_image() == Some(image) && self.is_in(machine, known.group)
        };
        self.rollouts.iter().filter(applies).max_by_key(|known| (known.rollout.number, known.group))
    }

    /// Whether the rollout of `scope` gives `machine` its version of `image`.
    #[must_use]
    pub fn follows(&self, machine: &str, image: &str, scope: &Scope) -> bool {
        scope.group().is_some_and(|group| self.rollout_group(Some(machine), image) == Some(group))
    }

    fn is_in(&self, machine: Option<&str>, group: &str) -> bool {
        group == ALL || self.configuration.groups_of(machine).iter().any(|own| own == group)
    }

    /// Returns the version `label` of a rollout. If that is missing for `arch`, the rollout does not count.
    fn rolled_out(
        &self,
        known: &GroupRollout<'_>,
        label: &str,
        machine: Option<&str>,
        arch: Arch,
    ) -> anyhow::Result<Boot> {
        let finished = known.rollout.action == Action::Finished;
        let reason = Reason::Rollout { group: known.group.to_owned(), finished };
        match self.find(&format!("{HEAD}{}", known.group), label, arch, reason) {
            Err(error) if !error.is::<NotReceived>() => self.configured(machine, arch),
            found => found,
        }
    }

    fn configured(&self, machine: Option<&str>, arch: Arch) -> anyhow::Result<Boot> {
        let image = self.image_of(machine);
        let image = image.context("the fabric has no image: `bootfabric image build` makes one")?;
        let is_fixed = is_pinned(image) || foreign::is_local_disk(self.heads, image);
        self.find(Head::CONFIG, image, arch, if is_fixed { Reason::Pinned } else { Reason::Released })
    }

    /// Looks up `NAME@VERSION`, the released version of `NAME`, or the local disk, for the head called `decision`.
    fn find(&self, decision: &str, image: &str, arch: Arch, reason: Reason) -> anyhow::Result<Boot> {
        if foreign::is_local_disk(self.heads, image) {
            return Ok(Boot { image: image.to_owned(), release: None, reason });
        }
        let release = resolve_release(self.heads, decision, image, arch)?;
        let (name, version) = split(image);
        let is_exact =
            version.is_some_and(|version| builds::find(self.heads, name, version, arch) == Some(release));
        // The label is only the name while the version's head is missing.
        let version = if is_exact { None } else { builds::version(self.heads, name, release) };
        let image = version.map_or_else(|| image.to_owned(), |version| format!("{name}@{version}"));
        Ok(Boot { image, release: Some(release), reason })
    }
}

/// The build that an operator has chosen exists, and its head has not arrived.
#[derive(Debug, thiserror::Error)]
#[error("two builds are called {0}, and the chosen one has not arrived yet")]
struct NotReceived(String);

/// Returns the release that the signer of the head called `decision` meant by `image`: `NAME` or `NAME@VERSION`.
///
/// # Errors
/// If there is none for `arch`, or another build has taken its name.
pub fn resolve_release(heads: &Heads, decision: &str, image: &str, arch: Arch) -> anyhow::Result<ObjectId> {
    let (name, version) = split(image);
    match version.and_then(|version| builds::look_up(heads, decision, name, version, arch)) {
        Some(BuildLookup::Release(release)) => Ok(release),
        Some(BuildLookup::NotReceived) => Err(NotReceived(image.to_owned()).into()),
        Some(BuildLookup::Removed) => {
            find_release(heads, image, Some(arch))?;
            bail!(
                "{image} was removed and built again: to use the new build, repeat the command that chose it"
            )
        }
        None => find_release(heads, image, Some(arch)),
    }
}

fn is_pinned(image: &str) -> bool {
    split(image).1.is_some()
}
