//! Decides which disks each entry of `scratch` in the configuration gets, and whether they are formatted. Does no I/O.
//!
//! A disk is erased only if the entry selects it, it has no [`Obstacle`], and one of these is true:
//!
//! - it is empty;
//! - it is unchanged scratch of this fabric with no files to keep: unfinished, or made in an earlier boot and not kept;
//! - the entry's `erase` lists the disk's erase code, which is a hash of its present content.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use config::configuration::layer::scratch::{Disks, Kind, Rule, Volume};
use model::disk_name::DiskName;

use super::content::{Content, LayoutChange};
use super::label::Label;
use super::survey::{Disk, Medium, Obstacle, paths};

/// Everything that decisions depend on.
pub(super) struct Facts<'a> {
    pub(super) fabric: &'a str,
    pub(super) boot: &'a str,
    pub(super) entries: &'a BTreeMap<String, Volume>,
    pub(super) disks: &'a [Disk],
}

/// What to do for an entry. Numbers are positions in [`Facts::disks`], in the order of the stripe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Erase and format these disks.
    Make(Vec<usize>),
    /// Use the filesystem that is on these disks.
    Open(Vec<usize>),
    /// Do nothing, for this reason.
    Refuse(String),
}

/// The decision about one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) step: Step,
    /// What stays untouched although the entry is set up, with the remedy.
    pub(super) notes: Vec<String>,
    /// The erase codes that would change the decision.
    pub(super) codes: Vec<String>,
    /// Whether a disk that appears later would change it.
    pub(super) lacks_disk: bool,
}

impl Decision {
    fn of(step: Step) -> Self {
        Self { step, notes: Vec::new(), codes: Vec::new(), lacks_disk: false }
    }

    fn refusal(why: String) -> Self {
        Self::of(Step::Refuse(why))
    }

    fn lack(why: String) -> Self {
        Self { lacks_disk: true, ..Self::refusal(why) }
    }
}

/// A disk with its position.
type Placed<'a> = (usize, &'a Disk);

/// Whether a name or the rule of an entry fits a disk.
pub(super) fn selects(entry: &Volume, disk: &Disk) -> bool {
    match (&entry.disks, disk.medium) {
        (Some(Disks::Named(names)), _) => names.iter().any(|name| has_name(disk, name)),
        (Some(Disks::Rule(rule)), Some(medium)) if !disk.is_removable => match rule {
            Rule::Nvme => medium == Medium::Nvme,
            Rule::Ssd => medium != Medium::Hdd,
            Rule::Hdd => medium == Medium::Hdd,
            Rule::All => true,
        },
        _ => false,
    }
}

fn has_name(disk: &Disk, name: &DiskName) -> bool {
    match name {
        DiskName::Serial(serial) => disk.serials.contains(serial),
        // Any stick can be plugged into a controller.
        DiskName::Pci(address) => !disk.is_removable && disk.addresses.contains(address),
        DiskName::Node(_) => false,
    }
}

fn label(disk: &Disk) -> Option<&Label> {
    match &disk.content {
        Some(Content::Scratch { label, .. }) => Some(label),
        _ => None,
    }
}

fn code(disk: &Disk) -> Option<&String> {
    Some(&disk.content.as_ref()?.code()?.valid)
}

fn change(disk: &Disk) -> Option<LayoutChange> {
    match &disk.content {
        Some(Content::Scratch { change, .. }) => *change,
        _ => None,
    }
}

/// Returns a remark if the entry lists an erase code that covers only a part of the disk's content, and so has no effect.
fn partial_code(entry: &Volume, disk: &Disk) -> String {
    let codes = disk.content.as_ref().and_then(Content::code).into_iter().flat_map(|code| &code.partial);
    let mut listed = codes.filter(|code| entry.erase.contains(code));
    listed.next().map_or_else(String::new, |code| {
        format!(" (the code {code} does not cover all that is on it: look at it with `lsblk -f`)")
    })
}

/// Whether a note of a [`Decision`] suggests the erase code of `disk`. Relies on the wording of `Facts::reason`.
pub(super) fn is_offer(note: &str, disk: &Disk) -> bool {
    note.starts_with(&format!("{} holds ", disk.path.display()))
}

fn is_permitted(entry: &Volume, disk: &Disk) -> bool {
    code(disk).is_some_and(|code| entry.erase.contains(code))
}

/// Returns the line of configuration, `erase = ...`, that allows erasing `disks`.
fn permission(disks: &[Placed<'_>]) -> String {
    let codes: BTreeSet<&String> = disks.iter().filter_map(|(_, disk)| code(disk)).collect();
    match Vec::from_iter(codes).as_slice() {
        [only] => format!("erase = {only:?}"),
        several => format!("erase = {several:?}"),
    }
}

fn listed(disks: &[Placed<'_>]) -> String {
    paths(disks.iter().map(|(_, disk)| *disk))
}

impl<'a> Facts<'a> {
    /// Decides about the entries for which `is_open` returns true. The others are set up already.
    pub(super) fn decide(&self, is_open: impl Fn(&str) -> bool) -> BTreeMap<String, Decision> {
        let mut open: Vec<_> = self.entries.iter().filter(|(name, _)| is_open(name)).collect();
        // Entries that name their disks choose first, then rules with a `count`, then the rest. Narrower rules go first.
        open.sort_by_key(|(_, entry)| match entry.disks {
            Some(Disks::Rule(rule)) => Some((entry.count.is_none(), rule)),
            _ => None,
        });
        let mut decisions = BTreeMap::new();
        let mut taken = BTreeSet::new();
        for (name, entry) in open {
            let decision = match self.selected(name, entry, &taken) {
                Ok(disks) => self.decide_one(name, entry, &disks),
                Err(refusal) => refusal,
            };
            if let Step::Make(disks) | Step::Open(disks) = &decision.step {
                taken.extend(disks);
            }
            decisions.insert(name.clone(), entry.fault.clone().map_or(decision, Decision::refusal));
        }
        decisions
    }

    /// Returns the disks that an entry selects, except those of other entries.
    fn selected(
        &self,
        name: &str,
        entry: &Volume,
        taken: &BTreeSet<usize>,
    ) -> Result<Vec<Placed<'a>>, Decision> {
        let all = || self.disks.iter().enumerate();
        let Some(Disks::Named(names)) = &entry.disks else {
            let is_free = |(index, disk): &Placed<'_>| {
                !taken.contains(index) && self.other_owner(name, entry, disk).is_none()
            };
            return Ok(all().filter(|(_, disk)| selects(entry, disk)).filter(is_free).collect());
        };
        let mut disks: Vec<Placed<'_>> = Vec::new();
        for wanted in names {
            let found: Vec<_> = all().filter(|(_, disk)| has_name(disk, wanted)).collect();
            let why = match found.as_slice() {
                [] => {
                    let why = format!("there is no disk {wanted}: `bootfabric disks` there lists them");
                    return Err(Decision::lack(why));
                }
                [(index, _)] if disks.iter().any(|(known, _)| known == index) => {
                    format!("{wanted} is a second name for one of its disks: remove it")
                }
                [one] => match self.other_owner(name, entry, one.1) {
                    Some(other) => format!("{wanted} belongs to scratch.{other}: remove it from one entry"),
                    None => {
                        disks.push(*one);
                        continue;
                    }
                },
                several => format!("{wanted} matches several disks, {}: use another name", listed(several)),
            };
            return Err(Decision::refusal(why));
        }
        Ok(disks)
    }

    /// Returns the other entry that names a disk, or has files on it.
    fn other_owner(&self, name: &str, entry: &Volume, disk: &Disk) -> Option<&'a String> {
        let owns = |(other, volume): &(&String, &Volume)| {
            let has_files = self.has_files_of(other, disk) && (volume.keep || !is_permitted(entry, disk));
            let is_named = matches!(volume.disks, Some(Disks::Named(_)));
            *other != name && selects(volume, disk) && (is_named || has_files)
        };
        self.entries.iter().find(owns).map(|(other, _)| other)
    }

    /// Returns the labels of all disks of the same filesystem.
    fn siblings(&self, of: &Label) -> impl Iterator<Item = &'a Label> {
        self.disks.iter().filter_map(label).filter(move |other| other.set == of.set)
    }

    /// Whether a disk is scratch of this fabric that holds nothing of value.
    fn is_disposable(&self, disk: &Disk) -> bool {
        self.is_spent(disk) && change(disk).is_none()
    }

    /// Whether a disk has the label of a filesystem of this fabric whose files need not stay.
    fn is_spent(&self, disk: &Disk) -> bool {
        label(disk).filter(|label| label.fabric == self.fabric).is_some_and(|label| {
            let is_wanted = self.entries.get(&label.entry).is_some_and(|entry| entry.keep);
            let is_kept =
                self.siblings(label).any(|sibling| sibling.keep) || is_wanted && label.kind != Kind::Swap;
            self.siblings(label).any(|sibling| !sibling.is_ready) || !is_kept && label.boot != self.boot
        })
    }

    /// Whether a disk holds files of the entry `name` that must stay.
    fn has_files_of(&self, name: &str, disk: &Disk) -> bool {
        label(disk).is_some_and(|label| label.fabric == self.fabric && label.entry == name)
            && (!self.is_spent(disk) || change(disk) == Some(LayoutChange::Reformatted))
    }

    fn decide_one(&self, name: &str, entry: &Volume, disks: &[Placed<'_>]) -> Decision {
        let (own, others): (Vec<Placed<'_>>, Vec<_>) =
            disks.iter().partition(|(_, disk)| self.has_files_of(name, disk) && !is_permitted(entry, disk));
        match own.first().and_then(|(_, disk)| label(disk)) {
            Some(first) => self.reopen(entry, first, own, &others),
            None => self.make(name, entry, disks),
        }
    }

    /// Decides about an entry whose files are on the disks `own`. It selects the `others` too.
    fn reopen(
        &self,
        entry: &Volume,
        first: &Label,
        mut own: Vec<Placed<'_>>,
        others: &[Placed<'_>],
    ) -> Decision {
        own.sort_by_cached_key(|(_, disk)| label(disk).map(|label| label.index));
        let labels = || own.iter().filter_map(|(_, disk)| label(disk));
        let erase = permission(&own);
        let paths = listed(&own);
        let changed = || {
            own.iter()
                .map(|(_, disk)| *disk)
                .filter(|disk| change(disk).is_some_and(LayoutChange::is_certain))
        };
        if let Some(disk) = changed().find(|disk| disk.is_spoken_for()).or_else(|| changed().next()) {
            let path = disk.path.display();
            let partial = partial_code(entry, disk);
            let what = match change(disk) {
                Some(LayoutChange::Added(_)) => format!("holds {}", disk.holds()),
                _ => "is damaged or was reformatted".to_owned(),
            };
            return Decision::refusal(match disk.obstacle.as_ref().filter(|_| disk.is_spoken_for()) {
                Some(obstacle) => format!("{path} {what}, and {obstacle}: leave it out"),
                None => format!("{path} {what}{partial}: repair it, or set {erase}"),
            });
        }
        let places: HashSet<usize> = labels().map(|label| label.index).collect();
        if labels().any(|label| label.set != first.set) || places.len() < own.len() {
            return Decision::refusal(format!(
                "{paths} hold different filesystems of this name: remove a disk, or see `bootfabric disks` for erase codes"
            ));
        }
        if own.len() != first.count {
            return Decision::lack(format!(
                "only {} of its {} disks found: bring back the rest, or give up its files with {erase}",
                own.len(),
                first.count
            ));
        }
        if first.kind != entry.kind {
            let kind = first.kind;
            return Decision::refusal(format!(
                "it is {kind}: set that type, or give up its files with {erase}"
            ));
        }
        let mut decision = Decision::of(Step::Open(own.iter().map(|(index, _)| *index).collect()));
        if labels().any(|label| label.keep) && !entry.keep {
            decision
                .notes
                .push(format!("its files were kept: set keep = true, or give them up with {erase}"));
        }
        let is_named = matches!(entry.disks, Some(Disks::Named(_)));
        let unused: Vec<_> =
            others.iter().filter(|other| is_named || other.1.obstacle.is_none()).copied().collect();
        let change = format!("or give up its files with {erase}");
        match entry.count.map(|count| usize::from(count.get())) {
            Some(count) if count == own.len() => {}
            Some(_) => {
                decision.notes.push(format!("it cannot be resized: set count = {}, {change}", own.len()));
            }
            None if unused.is_empty() => {}
            None if is_named => {
                decision
                    .notes
                    .push(format!("it cannot grow: remove {} from `disks`, {change}", listed(&unused)));
            }
            None => decision.notes.push(format!(
                "it cannot grow, so {} stays untouched: set count = {}, {change}",
                listed(&unused),
                own.len()
            )),
        }
        decision.codes = own.iter().filter_map(|(_, disk)| code(disk)).cloned().collect();
        decision
    }

    /// Decides about an entry that has no files to keep on the `disks` that it selects.
    fn make(&self, name: &str, entry: &Volume, disks: &[Placed<'_>]) -> Decision {
        let is_free = |disk: &Disk| disk.content == Some(Content::Empty) || self.is_disposable(disk);
        let (mut usable, left): (Vec<Placed<'_>>, Vec<_>) = disks
            .iter()
            .partition(|(_, disk)| disk.obstacle.is_none() && (is_free(disk) || is_permitted(entry, disk)));
        let reasons =
            |left: &[Placed<'_>]| left.iter().map(|(_, disk)| self.reason(entry, disk)).collect::<Vec<_>>();
        let Some(Disks::Rule(rule)) = &entry.disks else {
            return match left.is_empty() {
                true => Decision::of(Step::Make(usable.iter().map(|(index, _)| *index).collect())),
                false => Decision::refusal(reasons(&left).join("; ")),
            };
        };
        let former = |disk: &Disk| {
            label(disk).filter(|label| label.entry == name && label.fabric == self.fabric).cloned()
        };
        // If the entry's earlier stripe has lost disks: how many are left, and how many it had.
        let missing = usable.iter().filter_map(|(_, disk)| former(disk)).find_map(|label| {
            let found = self.siblings(&label).count();
            (label.is_ready && found < label.count && usable.len() < label.count)
                .then_some((found, label.count))
        });
        // A rule passes over a disk that has another purpose. Only data or a defect is worth a report.
        let is_reported = |(_, disk): &Placed<'_>| {
            matches!(disk.obstacle, None | Some(Obstacle::Unreadable(_) | Obstacle::PerhapsInFstab(_)))
        };
        let (reported, passed): (Vec<Placed<'_>>, Vec<_>) = left.into_iter().partition(is_reported);
        if entry.keep && reported.iter().any(|(_, disk)| disk.obstacle.is_some()) {
            // The kept files may be on the disk that cannot be read.
            return Decision::refusal(reasons(&reported).join("; "));
        }
        let wanted = entry.count.map(|count| usize::from(count.get()));
        if usable.len() < wanted.unwrap_or(1) {
            let lack = match wanted {
                Some(count @ 2..) => format!("only {} of {count} disks are free", usable.len()),
                _ => format!("no free disk matches \"{}\"", rule.word()),
            };
            return Decision::lack([reasons(&reported), vec![lack], reasons(&passed)].concat().join("; "));
        }
        // Prefers the disks that the entry had before, then those that need no erase code, then the smallest.
        usable.sort_by_cached_key(|(_, disk)| (former(disk).is_none(), !is_free(disk), disk.size));
        usable.truncate(wanted.unwrap_or(u8::MAX.into()));
        let mut decision = Decision::of(Step::Make(usable.iter().map(|(index, _)| *index).collect()));
        // The disk with the kept files may be the one that appears last.
        decision.lacks_disk = entry.keep;
        if wanted.is_none() {
            decision.notes = reasons(&reported);
            decision.codes = reported.iter().filter_map(|(_, disk)| code(disk)).cloned().collect();
            if let Some((found, count)) = missing {
                decision.notes.push(format!("only {found} of its {count} disks are left: check the machine"));
                decision.lacks_disk = true;
            }
        }
        decision
    }

    /// Says why a disk stays untouched, with the remedy.
    fn reason(&self, entry: &Volume, disk: &Disk) -> String {
        let path = disk.path.display();
        if let Some(obstacle) = &disk.obstacle {
            return format!("{path} {obstacle}");
        }
        let whose =
            label(disk).filter(|label| label.fabric != self.fabric).map_or("", |_| " of another fabric");
        let holds = disk.holds();
        let partial = partial_code(entry, disk);
        format!("{path} holds {holds}{whose}{partial}: leave it out, or set {}", permission(&[(0, disk)]))
    }
}

#[cfg(test)]
mod tests;
