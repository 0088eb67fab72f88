//! Decides whether an image may be installed on a disk, and finds an installation that is already there.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use anyhow::Context;
use model::disk_name::DiskName;
use serde::{Deserialize, Serialize};

use super::device::Disk;
use super::error::{DiskError, cannot_read};
use super::gpt::Table;
use super::layout::{self, Extent, Layout};
use super::probe::{self, Content, Ext};
use super::slots::Slots;

/// An installation on a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installed {
    /// The disk's device file.
    pub disk: PathBuf,
    /// UUID of the root's filesystem, if the root is on the disk.
    pub root: Option<String>,
    /// UUID of the store's filesystem.
    pub store: String,
}

impl Installed {
    /// Returns the kernel arguments that name root and store. UUIDs stay the same when the disk is moved to another port.
    #[must_use]
    pub fn arguments(&self) -> String {
        let root = self.root.as_ref().map_or_default(|uuid| format!("bootfabric.root=disk:{uuid} "));
        format!("{root}bootfabric.store={}", self.store)
    }
}

/// Checks that a disk exists, is not in use, and is empty or may be erased (`wipe`).
/// Writes nothing. Its size is checked later, when the image is known.
///
/// # Errors
/// If one of these checks fails; `DiskError` for a disk that is missing or holds data.
pub fn check(name: &DiskName, wipe: bool) -> anyhow::Result<()> {
    check_content(&Disk::claim(name)?, wipe).map(drop)
}

/// Looks for an installation of `release` on a disk.
/// An installation without a root, for machines that run from memory, counts for any release.
/// A disk with one slot also counts if it has one of the `earlier_builds` of that version.
///
/// # Errors
/// If the disk is missing or cannot be read.
pub fn installed(
    name: &DiskName,
    release: &str,
    earlier_builds: &[&str],
) -> anyhow::Result<Option<Installed>> {
    if let Some(slots) = Slots::on(name)?.filter(Slots::has_roots) {
        return release.parse().map_or(Ok(None), |release| slots.find(release));
    }
    let disk = Disk::read_only(name)?;
    let Content::Installed(table) = disk.content()? else {
        return Ok(None);
    };
    let uuid = |name: &str| uuid_on(&disk, &table, name);
    let mut root = uuid(&layout::root_name(release))?;
    for build in earlier_builds {
        root = root.or(uuid(&layout::root_name(build))?);
    }
    let store = uuid(layout::STORE_NAME)?;
    let rootless = !table.partitions.iter().any(|part| part.name.starts_with(layout::ROOT_NAME));
    let known = root.is_some() || rootless;
    Ok(store.filter(|_| known).map(|store| Installed { disk: disk.path.clone(), root, store }))
}

/// Looks for the store of an earlier installation, of whichever release. Returns the UUID of its filesystem.
///
/// # Errors
/// If the disk is missing or cannot be read.
pub fn earlier_store(name: &DiskName) -> anyhow::Result<Option<String>> {
    let disk = Disk::read_only(name)?;
    match disk.content()? {
        Content::Installed(table) => uuid_on(&disk, &table, layout::STORE_NAME),
        _ => Ok(None),
    }
}

/// UUID of the filesystem on the partition `name`.
fn uuid_on(disk: &Disk, table: &Table, name: &str) -> anyhow::Result<Option<String>> {
    let Some(part) = table.partitions.iter().find(|part| part.name == name) else { return Ok(None) };
    let found = ext_on(&disk.file, Extent { start: part.start, length: part.length });
    Ok(found.with_context(cannot_read(&disk.path))?.map(|ext| ext.uuid))
}

/// Returns the ext filesystem in the byte range `place`, unless the range has become a RAID member.
pub(super) fn ext_on(disk: &File, place: Extent) -> io::Result<Option<Ext>> {
    let ext = probe::parse_ext(&probe::read(disk, place.start, 4096)?);
    Ok(if ext.is_some() && probe::container(disk, place)?.is_none() { ext } else { None })
}

/// Does what [`check`] does, on an open disk. Returns the table of an earlier installation, whose store can be kept.
pub(super) fn check_content(disk: &Disk, wipe: bool) -> anyhow::Result<Option<Table>> {
    let what = match disk.content()? {
        Content::Nothing => return Ok(None),
        Content::Unfinished(table) => return Ok(table),
        Content::Installed(table) if wipe => return Ok(Some(table)),
        Content::Installed(table) if Layout::of(&table).is_some_and(|layout| layout.pair.is_some()) => {
            "an installation of bootfabric".to_owned()
        }
        Content::Installed(table) => {
            let root = table.partitions.iter().find_map(|part| part.name.strip_prefix(layout::ROOT_NAME));
            format!(
                "an installation of {}",
                root.map_or_else(|| "a store".to_owned(), |release| format!("the release {release}…"))
            )
        }
        Content::Foreign(what) => what.to_owned(),
    };
    if wipe { Ok(None) } else { Err(DiskError::NotEmpty { path: disk.path.clone(), what }.into()) }
}

impl Disk {
    pub(super) fn content(&self) -> anyhow::Result<Content> {
        probe::content(&self.file, self.size, self.block).with_context(cannot_read(&self.path))
    }
}
