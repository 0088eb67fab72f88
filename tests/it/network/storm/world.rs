//! The site of a storm: its images and machines, the faults that are in force, and its history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use anyhow::ensure;

use super::checks::versions::check_last_output;
use super::last_copies::{Holder, Holders, LastCopies};
use super::plan::Plan;
use testkit::eventually;
use testkit::random::Dice;
use testkit::site::DEADLINE;
use testkit::site::{COMMON, FIRST_GUEST, Goal, Listing, Machine, Options, Sickness, Site, Sizes, Version};

/// The racks that run from the beginning, and those that come later.
pub(super) const FIRST_RACKS: usize = 4;
pub(super) const RACKS: usize = FIRST_RACKS + 2;
/// One more rack, in which a site's DHCP server gives the addresses. It runs from the beginning, if there is IPv4.
pub(super) const GUEST_RACK: usize = RACKS;
/// The machines of [`GUEST_RACK`] beside the first. No fault strikes the first, because the empty rack could not boot.
const GUESTS: usize = 3;
/// The images that one machine runs.
pub(super) const RARE: [&str; 2] = ["login", "gpu"];
/// The image that no machine runs, so that only its keepers have it.
pub(super) const SPARE: &str = "spare";
pub(super) const FOREIGN: &str = "installer";
/// The machines that have a version of the common image of their own. The first one runs.
pub(super) const TRIAL: [&str; 2] = ["r3m2", "bare-trial"];
/// The bare machine with the common image.
pub(super) const PLAIN: &str = "bare-node";
/// A group with rollouts of its own. The first of its machines runs.
pub(super) const GROUP: &str = "some";
pub(super) const MEMBERS: [&str; 2] = ["r0m2", PLAIN];
/// The name of the operator's computer among the holders.
const OPERATOR: &str = "the operator";

pub(super) struct World {
    pub(super) site: Site,
    pub(super) dice: Dice,
    /// The machines that faults may strike: those of the racks that have been powered on.
    pub(super) workers: Vec<String>,
    /// One machine of each kind. They are on only during their check.
    pub(super) bare: Vec<String>,
    /// The racks that are cut off from the router.
    pub(super) cut_off: BTreeSet<usize>,
    /// Whether the check `versions` is on, which also reads what each command prints.
    pub(super) checks_versions: bool,
    /// When the first machine of the guest rack had booted.
    pub(super) first_guest_booted: SystemTime,
    agents: usize,
    last_copies: LastCopies,
    history: Vec<String>,
}

impl World {
    pub(super) fn new(plan: &Plan) -> anyhow::Result<Option<Self>> {
        let options =
            Options { racks: RACKS, private: plan.is_private(), network: plan.network, ..Options::default() };
        let Some(mut site) = Site::new("storm", &options)? else { return Ok(None) };
        if plan.network.has_ipv4() {
            site.add_guest_rack()?;
        }
        let mut world = Self {
            site,
            dice: Dice::new(&plan.seed.to_le_bytes()),
            workers: Vec::new(),
            bare: Vec::new(),
            cut_off: BTreeSet::new(),
            checks_versions: plan.checks.iter().any(|check| check.name == "versions"),
            first_guest_booted: SystemTime::now(),
            agents: plan.agents,
            last_copies: LastCopies::default(),
            history: Vec::new(),
        };
        for image in RARE.into_iter().chain([SPARE, FOREIGN]) {
            world.build(image)?;
        }
        world.add_machines()?;
        let kind = if plan.is_private() { "private" } else { "default" };
        let directory = world.site.lab.directory().display().to_string();
        world.note(format!("seed {}, {kind} fabric, network {:?}, in {directory}", plan.seed, plan.network));
        Ok(Some(world))
    }

    /// Builds the next version of an image.
    pub(super) fn build(&mut self, image: &str) -> anyhow::Result<Version> {
        let home = &mut self.site.home;
        let version = match image {
            COMMON => home.build(image, Sizes::SMALL),
            FOREIGN => return home.add_foreign(image, 2 << 10),
            // A copy takes six seconds: a keeper that does not wait for its successors loses it.
            SPARE => home.build(image, Sizes::root(12 << 10)),
            _ => home.build(image, Sizes::root(2 << 10)),
        }?;
        check_last_output(self)?;
        Ok(version)
    }

    /// Adds the machines `r0m1` and so on, and the bare ones.
    fn add_machines(&mut self) -> anyhow::Result<()> {
        let trial = self.build(COMMON)?;
        let site = &mut self.site;
        let in_rack = self.agents.div_ceil(FIRST_RACKS) + 1;
        for rack in 0..RACKS {
            let count = if rack < FIRST_RACKS { in_rack } else { in_rack.div_ceil(2) };
            let names = site.add_many(&format!("r{rack}m"), count, rack, Goal::Init)?;
            if let Some(address) = Site::relay_target(rack) {
                site.home
                    .listed
                    .insert(names[0].clone(), Listing { address: Some(address), ..Listing::default() });
            }
        }
        if site.racks.network.has_ipv4() {
            site.add(FIRST_GUEST, GUEST_RACK, Goal::Init)?;
            site.add_many(&format!("r{GUEST_RACK}m"), GUESTS, GUEST_RACK, Goal::Init)?;
        }
        for (name, image) in ["r1m2", "r2m2"].into_iter().zip(RARE) {
            site.home.listed.insert(name.into(), Listing::of(image));
        }
        for name in TRIAL {
            site.home
                .listed
                .insert(name.into(), Listing { number: Some(trial.number), ..Listing::default() });
        }
        self.bare.push(TRIAL[1].into());
        for image in RARE.into_iter().chain([COMMON, SPARE, FOREIGN]) {
            let name = format!("bare-{image}");
            site.home.listed.insert(name.clone(), Listing::of(image));
            self.bare.push(name);
        }
        for name in MEMBERS {
            site.home.listed.entry(name.into()).or_default().group = Some(GROUP.into());
        }
        for name in &self.bare {
            // In the operator's rack, its boot script would name the only computer that has its root.
            let first = usize::from(name.ends_with(SPARE));
            site.add(name, self.dice.below(FIRST_RACKS).max(first), Goal::Init)?;
        }
        site.home.configure()
    }

    /// The operator boots two machines and the first guest, and often leaves. Then the first racks are powered on.
    pub(super) fn open(&mut self) -> anyhow::Result<()> {
        self.site.operator_arrives()?;
        let guest = self.site.names(|machine| machine.name == FIRST_GUEST);
        let mut first = vec!["r0m1".to_owned(), "r0m2".to_owned()];
        first.extend_from_slice(&guest);
        self.site.boot(&first)?;
        self.first_guest_booted = SystemTime::now();
        self.workers.extend(guest);
        self.wait_for_a_copy()?;
        if !self.dice.one_in(3) {
            self.note(format!("the operator boots {first:?}, and leaves"));
            self.site.home.stop()?;
            self.wait_for_a_copy()?;
        }
        self.watch_copies()?;
        self.open_racks(&(0..FIRST_RACKS).chain([GUEST_RACK]).collect::<Vec<_>>())
    }

    /// Waits until a machine has a copy of each image.
    fn wait_for_a_copy(&self) -> anyhow::Result<()> {
        eventually("a machine keeps each image", DEADLINE, || {
            for version in self.site.home.in_use() {
                ensure!(!self.site.holders(&version).is_empty(), "none has {version}");
            }
            Ok(())
        })
    }

    pub(super) fn open_racks(&mut self, racks: &[usize]) -> anyhow::Result<()> {
        self.note(format!("the racks {racks:?} are powered on"));
        for rack in racks {
            let stem = format!("r{rack}m");
            self.workers.extend(self.site.names(|machine| machine.name.starts_with(&stem)));
        }
        self.site.power_on(&self.workers_that(|machine| racks.contains(&machine.rack) && !machine.is_on()))
    }

    /// Ends pauses and partitions, and powers machines on until there are enough. Sick machines stay sick.
    pub(super) fn calm(&mut self) -> anyhow::Result<()> {
        self.note("the faults pause");
        for rack in std::mem::take(&mut self.cut_off) {
            self.site.racks.set_uplink(rack, true)?;
        }
        for name in self.site.names(|machine| machine.is_paused) {
            self.site.machine(&name).set_paused(false)?;
        }
        let is_target =
            |machine: &Machine| machine.is_healthy() && machine.address() == Site::relay_target(machine.rack);
        let can_boot_racks =
            !self.workers_that(is_target).is_empty() && self.can_get(&self.site.home.common());
        if !can_boot_racks && !self.site.home.is_here() {
            self.note("the operator returns, because an empty rack could not boot");
            self.site.operator_arrives()?;
        }
        let missing = self.agents.saturating_sub(self.workers_that(Machine::is_on).len());
        let mut names = self.workers_that(Machine::can_power_on);
        names.truncate(missing);
        if !names.is_empty() {
            self.note(format!("power on {names:?}"));
        }
        self.site.power_on(&names)
    }

    pub(super) fn workers_that(&self, wanted: impl Fn(&Machine) -> bool) -> Vec<String> {
        self.workers.iter().filter(|name| wanted(&self.site.machines[*name])).cloned().collect()
    }

    /// Whether a healthy computer has the root of a version.
    pub(super) fn can_get(&self, version: &Version) -> bool {
        self.site.home.is_here() || self.site.holders(version).into_iter().any(Machine::is_healthy)
    }

    /// Returns a healthy machine of each rack that has one.
    pub(super) fn one_of_each_rack(&mut self) -> Vec<String> {
        let mut chosen = Vec::new();
        for rack in 0..=GUEST_RACK {
            let names = self.workers_that(|machine| machine.rack == rack && machine.is_healthy());
            if !names.is_empty() {
                chosen.push(self.dice.pick(&names));
            }
        }
        chosen
    }

    /// Fails if an image has lost its last copy since the last call, and no fault explains that.
    pub(super) fn watch_copies(&mut self) -> anyhow::Result<()> {
        let mut holders = BTreeMap::new();
        for version in self.site.home.in_use() {
            // A copy may move to a machine that the first look has passed.
            let mut found = self.holders_of(&version);
            if found.is_empty() {
                found = self.holders_of(&version);
            }
            let damaged = self.site.damaged_copies(&version);
            holders.insert(version, Holders { whole: found, damaged });
        }
        let is_unhurt = |machine: &&Machine| {
            machine.is_on() && !matches!(machine.sickness, Some(Sickness::Damaged(_) | Sickness::Revoked))
        };
        let unhurt = self.computers(self.site.machines.values().filter(is_unhurt));
        self.last_copies.look(holders, &unhurt)
    }

    fn holders_of(&self, version: &Version) -> BTreeSet<Holder> {
        let holders = self.site.holders(version).into_iter();
        self.computers(holders.filter(|machine| machine.sickness != Some(Sickness::Revoked)))
    }

    /// Returns `machines`, and the operator's computer if it is here.
    fn computers<'a>(&self, machines: impl Iterator<Item = &'a Machine>) -> BTreeSet<Holder> {
        let operator = self.site.home.is_here().then(|| (OPERATOR.to_owned(), 0));
        machines.map(|machine| (machine.name.clone(), machine.boots)).chain(operator).collect()
    }

    /// Adds a line to the history. It is printed at once too, for a run that is watched or killed.
    pub(super) fn note(&mut self, text: impl AsRef<str>) {
        let line = format!("{:5} s  {}", self.site.lab.elapsed().as_secs(), text.as_ref());
        eprintln!("{line}");
        self.history.push(line);
    }

    pub(super) fn history(&self) -> String {
        self.history.join("\n")
    }
}
