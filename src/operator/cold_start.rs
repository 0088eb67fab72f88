//! Computes what each machine would get if all power failed now.
//!
//! The machines are their own boot servers, so a fabric can look well and be unable to start again. [`ColdStart`] is the
//! only place that finds this out, and the only definition of "in use". Every command that signs asks it before and after
//! its change, and `status` asks it about the present.
//!
//! | method | answers |
//! |---|---|
//! | [`ColdStart::prospects`] | Would the machine get an address and a loader, be admitted, and find the version that was chosen for it? |
//! | [`ColdStart::withheld`] | What would an unknown machine not get? |
//! | [`ColdStart::secure_boot_flaws`] | Which versions cannot boot on some firmware? |
//! | [`ColdStart::needs`] | Which versions are in use, and which are a way back? |
//! | [`ColdStart::usage`] | Which replaced versions stay in use on a node, given what that node observes? |
//!
//! It reads what operators have signed, and the [`Contents`] of that. Which computers have a copy of a version is a separate question.

mod flaws;
pub mod loaders;
mod needs;
mod obstacle;
mod report;
pub mod shims;
mod unknown;
mod usage;

use std::collections::{BTreeSet, HashMap};
use std::net::Ipv4Addr;

use config::configuration::Authority;
use config::configuration::{Configuration, Subnet};
use config::list;
use config::review::boot::BootSettings;
use config::vouch::check_standing;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::trust::{Head, Release, Settings};
use model::identity::policy::is_closed;
use model::settings::is_dhcp_stopped;
use model::{arch, builds};
use rollout::{HEAD, Rollout};

pub use self::flaws::Flaw;
pub use self::needs::{Need, NeedReason};
pub use self::obstacle::{Obstacle, ObstacleKind};
pub use self::report::{Finding, Service, report};
pub use self::unknown::Withheld;
pub use self::usage::{Arrival, Observed, Usage};
use crate::choice::{BootingMachine, Chooser, resolve_release};
use crate::machines::{Machine, Stage};
use crate::rollouts::{Choices, borrowed};

/// What a computer knows about the releases and files that operators have named.
pub trait Contents {
    /// Returns a release; `None` if the store lacks it.
    fn release(&self, id: ObjectId) -> Option<Release>;

    /// Says why a release cannot boot with a machine's `settings`; `None` if it can, or if that is not known.
    fn defect(&self, release: ObjectId, settings: &BootSettings<'_>) -> Option<String>;

    /// Whether a node serves this `file` of `loaders` with `up --files`, or may do so.
    fn serves_file(&self, file: &str) -> bool;
}

/// All that operators have signed about booting.
#[derive(Debug)]
pub struct ColdStart<'a> {
    heads: &'a Heads,
    settings: &'a Settings,
    configuration: &'a Configuration,
    rollouts: Vec<(&'a str, &'a Rollout)>,
    chooser: Chooser<'a>,
}

/// What one machine would get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prospect<'a> {
    /// The name under which the configuration would recognise it.
    pub listed_as: Option<&'a str>,
    /// Whether the configuration has its MAC address.
    pub is_nic_listed: bool,
    /// What would stop it; empty if it would boot.
    pub obstacles: Vec<Obstacle>,
    /// What it would not get, because it is unknown.
    pub withheld: Vec<Withheld>,
}

impl Prospect<'_> {
    /// Whether `machine`, which has this prospect, is unlisted and offline. Nobody expects it back.
    #[must_use]
    pub fn has_left(&self, machine: &Machine) -> bool {
        self.listed_as.is_none() && !machine.is_online
    }
}

/// The versions that machines with one image, one rollout and one architecture would get.
#[derive(Debug)]
struct Versions {
    /// The built releases among them with their labels, for each architecture that has any.
    releases: Vec<Vec<(ObjectId, String)>>,
    obstacle: Option<Obstacle>,
}

impl Versions {
    /// Returns an obstacle that `check` finds in these releases, if it finds one for every architecture.
    fn find(&self, check: impl Fn(ObjectId, &str) -> Option<Obstacle>) -> Option<Obstacle> {
        let mut found = None;
        for releases in &self.releases {
            found = Some(releases.iter().find_map(|(id, label)| check(*id, label))?);
        }
        found
    }
}

impl<'a> ColdStart<'a> {
    /// Creates the analysis of these signed data. `rollouts` has the latest rollout of each group.
    pub fn new(
        heads: &'a Heads,
        settings: &'a Settings,
        configuration: &'a Configuration,
        rollouts: impl IntoIterator<Item = (&'a str, &'a Rollout)>,
    ) -> Self {
        let rollouts: Vec<_> = rollouts.into_iter().collect();
        let chooser = Chooser::new(heads, settings, configuration, rollouts.iter().copied());
        Self { heads, settings, configuration, rollouts, chooser }
    }

    /// Creates the analysis of `choices`.
    #[must_use]
    pub fn of(choices: &'a Choices<'_>) -> Self {
        Self::new(&choices.heads, &choices.settings, &choices.configuration, borrowed(&choices.rollouts))
    }

    /// Returns what each of the `machines` would get, in their order.
    #[must_use]
    pub fn prospects(&self, machines: &[Machine], contents: &dyn Contents) -> Vec<Prospect<'a>> {
        let mut prospects = self.recognise(machines);
        let crowded = self.crowded_subnets(machines, &prospects);
        let by_list = if self.configuration.admits_listed() {
            list::machines(self.configuration)
        } else {
            BTreeSet::new()
        };
        let existing: BTreeSet<ObjectId> = builds::releases(self.heads).collect();
        let missing_loaders = self.missing_loaders(contents);
        let withheld = self.withheld(contents);
        let for_unknown = self.chooser.for_unknown();
        let mut known = HashMap::new();
        for (machine, prospect) in machines.iter().zip(&mut prospects) {
            if machine.stage == Stage::Operator {
                continue;
            }
            let listed_as = prospect.listed_as;
            let mut chooser = &self.chooser;
            if !chooser.knows(listed_as, machine.mac) {
                chooser = &for_unknown;
                prospect.withheld.clone_from(&withheld);
            }
            let group = chooser.rollout_of(listed_as).map(|(group, _)| group);
            let key = (chooser.image_of(listed_as), group, machine.arch.map(|arch| arch.to_string()));
            let versions = known.entry(key).or_insert_with(|| self.versions(chooser, listed_as, machine));
            let settings = BootSettings::of(self.configuration, listed_as, None);
            let obstacles = [
                is_dhcp_stopped(self.heads).then_some(Obstacle::DhcpStopped),
                self.address(machine, listed_as, &crowded),
                self.admission(machine, prospect, &by_list),
                versions.obstacle.clone(),
                versions.find(|id, _| contents.defect(id, &settings).map(Obstacle::Defect)),
                stranded(machine, &existing, contents),
            ];
            prospect.obstacles.extend(obstacles.into_iter().flatten());
            prospect.obstacles.extend(missing_loaders.obstacles(listed_as, machine.arch));
            // Undone entries count only for the active generation: a later configuration may have corrected them.
            if machine.has_undone_entries && machine.configured == self.settings.generation {
                prospect.obstacles.push(Obstacle::UndoneEntries);
            }
        }
        prospects
    }

    /// Finds each machine in the configuration. The prospects have no obstacles yet.
    pub(crate) fn recognise(&self, machines: &[Machine]) -> Vec<Prospect<'a>> {
        let configuration = self.configuration;
        let by_mac: HashMap<_, _> =
            configuration.by_hardware().filter_map(|(key, name)| Some((key.mac()?, name))).collect();
        // Nodes do not report the UUID or the client identifier of a machine, so its name stands for them.
        let otherwise = configuration.identified_without_mac();
        let listed: BTreeSet<&str> = configuration.names().collect();
        let mut prospects = Vec::new();
        for machine in machines {
            let by_nic = machine.mac.and_then(|mac| by_mac.get(&mac.0));
            let by_name = if machine.mac.is_some() { &otherwise } else { &listed };
            let listed_as = by_nic.or(by_name.get(machine.name.as_str())).copied();
            prospects.push(Prospect {
                listed_as,
                is_nic_listed: by_nic.is_some(),
                obstacles: Vec::new(),
                withheld: Vec::new(),
            });
        }
        prospects
    }

    /// Returns the addresses of the subnets whose pools have fewer addresses than machines that need one.
    fn crowded_subnets(&self, machines: &[Machine], prospects: &[Prospect<'_>]) -> BTreeSet<Ipv4Addr> {
        let mut crowded = BTreeSet::new();
        for subnet in self.configuration.subnets().filter(|subnet| subnet.authority != Authority::Site) {
            let needs_address = |(machine, prospect): &(&Machine, &Prospect<'_>)| {
                if machine.stage == Stage::Operator {
                    return holds_pool_address(machine, subnet);
                }
                let is_expected = machine.mac.is_some() && !machine.is_excused();
                let is_inside =
                    self.likely_address(machine).is_some_and(|address| subnet.network.contains(address));
                is_expected && !prospect.has_left(machine) && is_inside && self.uses_pool(prospect.listed_as)
            };
            let size: u64 = subnet
                .ranges
                .iter()
                .map(|(first, last)| u64::from(last.to_bits().saturating_sub(first.to_bits())) + 1)
                .sum();
            // Without a pool, the addresses are another server's.
            if size > 0 && machines.iter().zip(prospects).filter(needs_address).count() as u64 > size {
                crowded.insert(subnet.network.address());
            }
        }
        crowded
    }

    /// Returns an address in the subnet of `machine`. In a fabric with one subnet, that is known without having seen it.
    fn likely_address(&self, machine: &Machine) -> Option<Ipv4Addr> {
        let has_one_subnet = self.configuration.subnets().nth(1).is_none();
        machine.address.or(has_one_subnet.then(|| self.configuration.link().network.address()))
    }

    fn uses_pool(&self, listed_as: Option<&str>) -> bool {
        match listed_as {
            Some(name) => self.configuration.addresses_of(name).is_empty(),
            None => self.configuration.allows_strangers(),
        }
    }

    /// Returns what would keep `machine` from getting an address.
    fn address(
        &self,
        machine: &Machine,
        listed_as: Option<&str>,
        crowded: &BTreeSet<Ipv4Addr>,
    ) -> Option<Obstacle> {
        if listed_as.is_none() && !self.configuration.allows_strangers() {
            return Some(Obstacle::NotListed);
        }
        let address = self.likely_address(machine).filter(|_| self.uses_pool(listed_as))?;
        let Some(subnet) = self.configuration.subnet_of(address) else { return Some(Obstacle::NoSubnet) };
        let first = subnet.network.address();
        crowded
            .contains(&first)
            .then(|| Obstacle::PoolTooSmall(format!("{first}/{}", subnet.network.prefix())))
    }

    /// Returns what would keep `machine` from being admitted without a person.
    /// `by_list` are the machines that members admit because the configuration lists them.
    fn admission(
        &self,
        machine: &Machine,
        prospect: &Prospect<'_>,
        by_list: &BTreeSet<&str>,
    ) -> Option<Obstacle> {
        if !self.settings.private && !is_closed(self.heads) {
            return None;
        }
        if self.heads.admission_id().is_some()
            && check_standing(self.heads, self.configuration, machine.mac, prospect.listed_as).is_ok()
        {
            return None;
        }
        // A member keeps its name when the machine is renamed. Whether it keeps its key is nothing that an operator signs.
        let mut names = prospect.listed_as.into_iter().chain([machine.name.as_str()]);
        let is_admitted_by_hand = names.any(|name| is_member(self.heads, &name.to_ascii_lowercase()));
        let listed =
            prospect.listed_as.filter(|name| by_list.contains(name) && !list::is_revoked(self.heads, name));
        match listed {
            Some(name) if prospect.is_nic_listed || machine.mac.is_none() => {
                (!is_member(self.heads, &list::member_name(name))).then_some(Obstacle::NoMembership)
            }
            _ if is_admitted_by_hand => None,
            // The list knows a machine only by its MAC address.
            Some(_) => Some(Obstacle::OtherNic),
            None => Some(Obstacle::NotAdmitted),
        }
    }

    /// Returns the versions chosen for `machine`, and what would keep it from finding them.
    /// If its architecture is unknown, a version for any architecture will do.
    fn versions(&self, chooser: &Chooser<'_>, name: Option<&str>, machine: &Machine) -> Versions {
        let mut architectures = arch::ALL.to_vec();
        architectures.retain(|arch| machine.arch.is_none_or(|own| own == *arch));
        let mut releases = Vec::new();
        let mut errors = Vec::new();
        for &arch in &architectures {
            let boots = chooser.possible_boots(name, arch);
            let built = boots.iter().filter(|boot| chooser.is_built(boot));
            let built: Vec<_> = built.filter_map(|boot| Some((boot.release?, boot.image.clone()))).collect();
            if !built.is_empty() {
                releases.push(built);
            }
            // No machine has made a step, as after a power failure.
            errors.extend(
                chooser.next_boot(BootingMachine { name, mac: machine.mac, from_firmware: true }, arch).err(),
            );
        }
        let obstacle = match (errors.first(), self.missing_version(name)) {
            (Some(error), _) if errors.len() == architectures.len() => {
                Some(Obstacle::NoVersion(error.to_string()))
            }
            (_, missing) => missing.map(Obstacle::VersionGone),
        };
        Versions { releases, obstacle }
    }

    /// Returns a version that the rollout of a machine gives it, and that does not exist.
    fn missing_version(&self, name: Option<&str>) -> Option<String> {
        let (group, rollout) = self.chooser.rollout_of(name)?;
        rollout.versions().find(|label| self.rolled_out(group, label).is_empty())
    }

    /// Returns the releases that the rollout of `group` means by `label`: one for each architecture that has it.
    pub(crate) fn rolled_out(&self, group: &str, label: &str) -> Vec<ObjectId> {
        let head = format!("{HEAD}{group}");
        arch::ALL
            .into_iter()
            .filter_map(|arch| resolve_release(self.heads, &head, label, arch).ok())
            .collect()
    }
}

/// Whether `machine` is online with an address from a pool of `subnet`, as an operator's `up` without an address is.
pub(crate) fn holds_pool_address(machine: &Machine, subnet: &Subnet) -> bool {
    let is_in_pool = |address| subnet.ranges.iter().any(|(first, last)| (*first..=*last).contains(&address));
    machine.is_online && machine.address.is_some_and(is_in_pool)
}

/// Whether a node has the name `member`.
pub(crate) fn is_member(heads: &Heads, member: &str) -> bool {
    heads.get(&Head::member(member)).is_some_and(|known| known.head.target.is_some())
}

/// Returns an obstacle if `machine` waits for the files of a release that does not exist.
/// Another build of the same version (a twin) has the same files, so there is no obstacle while one exists.
fn stranded(machine: &Machine, existing: &BTreeSet<ObjectId>, contents: &dyn Contents) -> Option<Obstacle> {
    let system = machine.system.as_ref()?;
    let waits = machine.reads_from_others() || machine.stage == Stage::Stalled;
    let id =
        system.release.filter(|id| waits && !existing.contains(id) && *id != model::foreign::local_disk())?;
    let has_twin = contents.release(id).is_some_and(|own| {
        existing
            .iter()
            .filter_map(|other| contents.release(*other))
            .any(|other| builds::is_same_system(&own, &other))
    });
    (!has_twin).then(|| Obstacle::Stranded(format!("{}@{}", system.image, system.version)))
}
