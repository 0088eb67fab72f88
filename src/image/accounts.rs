//! Reads and compares the uids and gids of an image, and keeps them stable across versions. Data on disks depend on them.
//!
//! Packages get their ids in the order of their installation, so one more package shifts the ids of later packages.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::io::Read;
use std::ops::Range;
use std::path::Path;

use config::configuration::system::Os;
use linux::root_dir::RootDir;
use linux::squashfs::excerpt::Excerpt;

/// The files with users and with groups. Those in `usr/lib` are from bootc, and those with `-` are backups.
const USERS: [&str; 3] = ["etc/passwd", "usr/lib/passwd", "etc/passwd-"];
const GROUPS: [&str; 3] = ["etc/group", "usr/lib/group", "etc/group-"];
/// Most bytes that are read of such a file, and of a list of SELinux labels in a tar. A distribution's list has 400 kB.
pub(crate) const MAX_TEXT: u64 = 16 << 20;
/// The ids that are given out on demand, to services and to people (Debian Policy section 9.2.2). All others are fixed.
const DYNAMIC: [Range<u32>; 2] = [100..1000, 1000..60_000];

/// Ids by name.
type Ids = BTreeMap<String, u32>;

/// Whether the file with this name in a root lists users or groups.
pub(crate) fn is_file(name: &[u8]) -> bool {
    USERS.iter().chain(&GROUPS).any(|file| file.as_bytes() == name)
}

/// Reads the file `name` of a root, if it has one.
pub(crate) fn read_text(root: &RootDir, name: &str) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    root.file(name).ok()?.take(MAX_TEXT).read_to_end(&mut text).ok()?;
    Some(text)
}

/// The users and groups of a root.
#[derive(Debug, Clone, Default)]
pub struct Accounts {
    users: Ids,
    groups: Ids,
    /// Each home directory, with the uid and the gid of its user.
    homes: Vec<(String, (u32, u32))>,
}

/// A user or a group that has another id in a later root.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdChange {
    kind: &'static str,
    name: String,
    old: u32,
    new: u32,
}

impl fmt::Display for IdChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} from {} to {}", self.kind, self.name.escape_debug(), self.old, self.new)
    }
}

impl Accounts {
    /// Parses the files that `read` returns (passwd(5), group(5)). The first line with a name counts.
    pub(crate) fn parse(mut read: impl FnMut(&str) -> Option<Vec<u8>>) -> Self {
        let mut text = |[own, of_bootc, _]: [&str; 3]| {
            let both = [own, of_bootc].map(|name| read(name).unwrap_or_default());
            String::from_utf8_lossy(&both.join(&b'\n')).into_owned()
        };
        let mut accounts = Self::default();
        for line in text(USERS).lines() {
            if let [name, _, uid, gid, _, home, ..] = line.split(':').collect::<Vec<_>>()[..]
                && let (Ok(uid), Ok(gid)) = (uid.parse(), gid.parse())
            {
                accounts.users.entry(name.to_owned()).or_insert(uid);
                accounts.homes.push((home.to_owned(), (uid, gid)));
            }
        }
        for line in text(GROUPS).lines() {
            if let [name, _, gid, ..] = line.split(':').collect::<Vec<_>>()[..]
                && let Ok(gid) = gid.parse()
            {
                accounts.groups.entry(name.to_owned()).or_insert(gid);
            }
        }
        accounts
    }
}

/// A root in a store.
pub struct PackedRoot {
    files: Excerpt,
    /// The users and groups of the root.
    pub accounts: Accounts,
    /// The distribution of the root.
    pub os: Os,
}

impl PackedRoot {
    /// Reads the `squashfs`.
    ///
    /// # Errors
    /// If it is damaged, or no temporary file can be written.
    pub fn open(squashfs: &Path) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut files = Excerpt::open(squashfs, directory.path())?;
        for name in USERS.iter().chain(&GROUPS).chain(&["etc/os-release"]) {
            files.add_up_to(name, Some(MAX_TEXT))?;
        }
        let copies = RootDir::open(directory.path())?;
        let accounts = Accounts::parse(|name| read_text(&copies, name));
        Ok(Self { files, accounts, os: Os::read(&copies.read("/etc/os-release").unwrap_or_default()) })
    }

    /// Describes the users and groups that have files or their home in `directory`, and lose their id in a `later` root.
    #[must_use]
    pub fn shifts_in(&self, directory: &str, later: &Self) -> Vec<String> {
        let mut owners = self.files.owners_in(directory);
        // A service often keeps its data in a subdirectory of its home. Many have `/` for a home.
        let is_there = |home: &Path| {
            home.starts_with(directory) || home.parent().is_some() && Path::new(directory).starts_with(home)
        };
        owners.extend(
            self.accounts.homes.iter().filter(|(home, _)| is_there(home.as_ref())).map(|(_, ids)| *ids),
        );
        let (uids, gids) = owners.into_iter().unzip();
        let users = lost_ids("user", &uids, &self.accounts.users, &later.accounts.users);
        let groups = lost_ids("group", &gids, &self.accounts.groups, &later.accounts.groups);
        [users, groups].concat()
    }
}

/// Describes the `owners` whose id changes in `later`, or that are removed and whose id is reused.
fn lost_ids(kind: &'static str, owners: &BTreeSet<u32>, earlier: &Ids, later: &Ids) -> Vec<String> {
    let mut own = earlier.clone();
    own.retain(|_, id| owners.contains(id));
    let mut lost: Vec<String> = shifts(kind, &own, later).iter().map(IdChange::to_string).collect();
    for (name, id) in own.iter().filter(|(name, _)| !later.contains_key(*name)) {
        if let Some((new_name, _)) =
            later.iter().find(|(new_name, later_id)| *later_id == id && earlier.get(*new_name) != Some(id))
        {
            lost.push(format!("{kind} {id} from {} to {}", name.escape_debug(), new_name.escape_debug()));
        }
    }
    lost
}

fn shifts(kind: &'static str, earlier: &Ids, later: &Ids) -> Vec<IdChange> {
    let shift = |(name, &old): (&String, &u32)| {
        Some(IdChange { kind, name: name.clone(), old, new: *later.get(name)? })
    };
    earlier.iter().filter_map(shift).filter(|shift| shift.old != shift.new).collect()
}

/// The ids to change in a root, so that its users and groups have those of an earlier one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Renumbering {
    uids: BTreeMap<u32, u32>,
    gids: BTreeMap<u32, u32>,
    /// The changes in `uids` and `gids`, with the names of their users and groups.
    pub(crate) shifts: Vec<IdChange>,
}

impl Renumbering {
    pub(crate) fn new(own: &Accounts, earlier: &Accounts) -> Self {
        let uids = renumber(&own.users, &earlier.users);
        let gids = renumber(&own.groups, &earlier.groups);
        let mut all = Vec::new();
        for (kind, ids, changes) in [("user", &own.users, &uids), ("group", &own.groups, &gids)] {
            let changed = ids.iter().map(|(name, id)| (name.clone(), changed(changes, *id)));
            all.extend(shifts(kind, ids, &changed.collect()));
        }
        Self { uids, gids, shifts: all }
    }

    pub(crate) fn uid(&self, own: u32) -> u32 {
        changed(&self.uids, own)
    }

    pub(crate) fn gid(&self, own: u32) -> u32 {
        changed(&self.gids, own)
    }

    /// Returns the `text` of the [file](is_file) `name` with the new ids. All other bytes stay.
    pub(crate) fn rewrite(&self, name: &[u8], text: &[u8]) -> Vec<u8> {
        let has_users = USERS.iter().any(|file| file.as_bytes() == name);
        let field = |(place, field): (usize, &[u8])| {
            let changes = match (place, has_users) {
                (2, true) => &self.uids,
                (3, true) | (2, false) => &self.gids,
                _ => return field.to_vec(),
            };
            let id = std::str::from_utf8(field).ok().and_then(|id| changes.get(&id.parse().ok()?));
            id.map_or_else(|| field.to_vec(), |id| id.to_string().into_bytes())
        };
        let line = |line: &[u8]| {
            line.split(|byte| *byte == b':').enumerate().map(field).collect::<Vec<_>>().join(&b':')
        };
        text.split(|byte| *byte == b'\n').map(line).collect::<Vec<_>>().join(&b'\n')
    }
}

fn changed(changes: &BTreeMap<u32, u32>, id: u32) -> u32 {
    changes.get(&id).copied().unwrap_or(id)
}

/// Maps ids of `own` to new ids, so that each name gets its `earlier` id. Only `DYNAMIC` ids change.
/// A new name does not get an id that an `earlier` name had.
fn renumber(own: &Ids, earlier: &Ids) -> BTreeMap<u32, u32> {
    let range_of = |id: &u32| DYNAMIC.into_iter().find(|range| range.contains(id));
    let mut changes = BTreeMap::new();
    let mut given = HashSet::new();
    for (name, id) in own.iter().filter(|(_, id)| range_of(id).is_some()) {
        // Several names can have one id.
        if let Some(before) = earlier.get(name).filter(|id| range_of(id).is_some())
            && !changes.contains_key(id)
            && given.insert(*before)
        {
            changes.insert(*id, *before);
        }
    }
    let taken: BTreeSet<u32> = earlier.values().copied().collect();
    let others: BTreeSet<u32> = own.values().copied().filter(|id| !changes.contains_key(id)).collect();
    let mut used = &taken | &others;
    for id in others.intersection(&taken) {
        let Some(range) = range_of(id) else { continue };
        // Picks a free id near the old one: some tools allocate ids upwards, and others downwards.
        let candidates = (*id..range.end).chain((range.start..*id).rev()).chain(range.end..u32::MAX);
        if let Some(free) = candidates.into_iter().find(|id| !used.contains(id)) {
            used.insert(free);
            changes.insert(*id, free);
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ids() -> impl Strategy<Value = Ids> {
        let numbers = Just(vec![100, 101, 102, 103, 998, 999, 1000, 1001]).prop_shuffle();
        (prop::collection::btree_set("[a-h]", 0..8), numbers)
            .prop_map(|(names, numbers)| names.into_iter().zip(numbers).chain([("root".into(), 0)]).collect())
    }

    proptest! {
        #[test]
        fn each_name_keeps_its_id_and_no_other_name_gets_it(own in ids(), earlier in ids()) {
            let changes = renumber(&own, &earlier);
            let mut all = earlier.clone();
            for (name, id) in &own {
                let new = changed(&changes, *id);
                prop_assert_eq!(*all.entry(name.clone()).or_insert(new), new);
            }
            prop_assert_eq!(all.values().collect::<BTreeSet<_>>().len(), all.len());
        }
    }
}
