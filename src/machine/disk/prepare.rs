//! The first half of an installation: checks and marks the disk, and makes its filesystems.
//!
//! The *mark* is a fixed text before the first partition that means "installation in progress". Until [`super::finish`] is
//! done, the disk has the mark and block 0 is zeroed: it does not boot, and may be prepared again without permission to erase it.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use linux::efi::{BootPartition, Variables};
use linux::tool::MKE2FS;
use model::disk_name::DiskName;
use serde::{Deserialize, Serialize};

use super::check::{check_content, ext_on};
use super::device::Disk;
use super::error::{DiskError, cannot_read, cannot_write};
use super::gpt::{self, Table};
use super::layout::{Layout, Needs};
use super::loader::UEFI_PROGRAM;
use super::probe::{Content, MARK, MARK_AT, is_marked};
use super::signature::{HEAD, TAIL};
use super::{ROOT_LABEL, STORE_LABEL, mke2fs, partitions};

/// A disk with empty filesystems.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// The disk's device file.
    pub(super) disk: PathBuf,
    pub(super) size: u64,
    pub(super) block: u64,
    pub(super) layout: Layout,
    /// The UUIDs of its filesystems.
    pub(super) ids: Ids,
}

impl Prepared {
    /// Returns the disk's device file.
    #[must_use]
    pub fn disk(&self) -> &Path {
        &self.disk
    }

    /// Returns the UUID of the filesystem for the store.
    #[must_use]
    pub fn store(&self) -> &str {
        &self.ids.store
    }

    /// Returns the UUID of the filesystem for the root, if there is one.
    #[must_use]
    pub fn root(&self) -> Option<&str> {
        self.ids.root.as_deref()
    }

    /// Adds a UEFI boot entry for the finished installation to the firmware's `variables`.
    ///
    /// # Errors
    /// If the disk has no installation, or the firmware refuses the entry.
    pub fn add_boot_entry(&self, variables: &Variables) -> anyhow::Result<()> {
        let disk = Disk::read_only(&DiskName::Node(self.disk.clone()))?;
        let Content::Installed(table) = disk.content()? else {
            anyhow::bail!("the disk has no installation")
        };
        let mut numbered = (1..).zip(&table.partitions);
        let found = numbered.find(|(_, partition)| partition.start == self.layout.efi.start);
        let (number, partition) = found.context("the disk has no partition for UEFI")?;
        let partition = BootPartition {
            number,
            start: partition.start / self.block,
            blocks: partition.length / self.block,
            guid: partition.id.to_bytes_le(),
        };
        Ok(variables.add_boot_entry(&partition, &format!("/{UEFI_PROGRAM}").replace('/', "\\"))?)
    }

    /// Opens the disk for writing, if nobody else has written to it since.
    pub(super) fn open(&self) -> anyhow::Result<File> {
        let opened = OpenOptions::new().read(true).write(true).open(&self.disk);
        let file = opened.with_context(cannot_write(&self.disk))?;
        let marked = is_marked(&file, self.size, self.block).with_context(cannot_read(&self.disk))?;
        if marked { Ok(file) } else { Err(DiskError::Changed(self.disk.clone()).into()) }
    }

    /// Tells the kernel about the partitions, so that they can be mounted before the disk has a valid partition table.
    pub(super) fn add_partitions(&self) -> anyhow::Result<()> {
        let file = self.open()?;
        for (number, place) in (1..).zip(self.layout.extents()) {
            partitions::add(&file, number, place).with_context(cannot_write(&self.disk))?;
        }
        Ok(())
    }

    /// Clears block 0, so that the disk does not boot.
    /// The partition table stays, because it locates an earlier store.
    pub(super) fn make_unbootable(&self, disk: &File) -> io::Result<()> {
        clear(disk, 0..self.block)?;
        disk.sync_all()
    }
}

/// The UUIDs of the filesystems.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ids {
    pub(super) root: Option<String>,
    pub(super) store: String,
}

impl Ids {
    /// Makes random UUIDs.
    ///
    /// # Errors
    /// If the system gives no random bytes.
    pub(super) fn new(with_root: bool) -> io::Result<Self> {
        let one = || gpt::random_guid().map(|guid| guid.to_string());
        Ok(Self { root: with_root.then(one).transpose()?, store: one()? })
    }
}

/// What is needed to prepare a disk.
pub(super) struct Preparation<'a> {
    pub(super) disk: &'a DiskName,
    /// Whether the disk may be erased.
    pub(super) wipe: bool,
    pub(super) needs: Needs,
    pub(super) ids: Ids,
    /// The files that the filesystems are made with.
    pub(super) store: Option<&'a Path>,
    pub(super) root: Option<&'a Path>,
}

impl Preparation<'_> {
    /// Prepares the disk. Calls `step` with the name of each step.
    ///
    /// # Errors
    /// Nothing is written unless the disk may be used and is large enough.
    pub(super) fn prepare(self, step: &dyn Fn(&str)) -> anyhow::Result<Prepared> {
        MKE2FS.check().context("cannot make the filesystem for the root")?;
        let disk = Disk::claim(self.disk)?;
        // udev opens the partitions whenever it likes, unless the disk is locked.
        disk.file.lock().with_context(cannot_write(&disk.path))?;
        let earlier = check_content(&disk, self.wipe)?.filter(|_| self.store.is_none());
        let kept = earlier.and_then(|table| earlier_store(&disk.file, &table, self.needs));
        let small = || format!("{} is too small; nothing was written", disk.path.display());
        let layout = match &kept {
            Some((layout, _)) => *layout,
            None => Layout::plan(disk.size, disk.block, self.needs).with_context(small)?,
        };
        partitions::remove_all([(disk.path.as_path(), &disk.file)]).context("nothing was written")?;
        begin(&disk, kept.is_some()).with_context(cannot_write(&disk.path))?;
        let Disk { path, file, size, block } = disk;
        // `mke2fs` opens the disk exclusively.
        drop(file);
        let mut prepared = Prepared { disk: path, size, block, layout, ids: self.ids };
        if let Some((_, store)) = &kept {
            prepared.ids.store.clone_from(store);
        }

        let Prepared { disk, ids, .. } = &prepared;
        if kept.is_none() {
            step(&format!("store, {} MiB", self.needs.store >> 20));
            mke2fs::make(disk, layout.store, &ids.store, STORE_LABEL, self.store)
                .context("cannot make the filesystem for the store")?;
        }
        if let (Some(place), Some(uuid)) = (layout.root, &ids.root) {
            step(&format!("root, {} MiB", self.needs.root.unwrap_or(0) >> 20));
            mke2fs::make(disk, place, uuid, ROOT_LABEL, self.root)
                .context("cannot make the filesystem for the root")?;
        }
        if let Some(place) = layout.pair.and_then(|pair| pair.root) {
            step("empty root for the next version");
            mke2fs::make(disk, place, &gpt::random_guid()?.to_string(), ROOT_LABEL, None)
                .context("cannot make the filesystem for the second root")?;
        }
        Ok(prepared)
    }
}

/// Returns the layout of an earlier installation and the UUID of its store, if a new root can go beside that store.
fn earlier_store(disk: &File, table: &Table, needs: Needs) -> Option<(Layout, String)> {
    let layout = Layout::reuse(table, needs)?;
    let store = ext_on(disk, layout.store).ok()?.filter(|ext| ext.label == STORE_LABEL)?;
    Some((layout, store.uuid))
}

/// Marks the disk as one that is being installed, and makes it unbootable.
/// Clears its partition table and all signatures, unless a store is kept.
fn begin(disk: &Disk, keep_table: bool) -> io::Result<()> {
    let Disk { file, size, block, .. } = disk;
    if !keep_table {
        // Clear old signatures first. On a marked disk, a signature here would count as data that another program wrote since.
        clear(file, MARK_AT + MARK.len() as u64..HEAD)?;
        clear(file, size - TAIL..*size)?;
        file.sync_all()?;
    }
    file.write_all_at(MARK, MARK_AT)?;
    file.sync_all()?;
    clear(file, 0..if keep_table { *block } else { MARK_AT })?;
    file.sync_all()
}

/// Writes zeros to a short `range`.
fn clear(disk: &File, range: Range<u64>) -> io::Result<()> {
    disk.write_all_at(&vec![0; usize::try_from(range.end - range.start).unwrap_or(0)], range.start)
}
