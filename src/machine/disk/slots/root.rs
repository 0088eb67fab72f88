//! Replaces the files in the root of a slot. The filesystem stays unless it is damaged: a running system may lack `mke2fs`.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;

use anyhow::Context;
use linux::squashfs::Tree;
use linux::squashfs::unpack::unpack;
use linux::tool::MKE2FS;
use nix::errno::Errno;
use nix::mount::{MsFlags, mount, umount};
use nix::sched::{CloneFlags, unshare};

use super::{Unfit, check_room};
use crate::disk::check::ext_on;
use crate::disk::error::{cannot_read, cannot_write};
use crate::disk::layout::{Extent, root_length};
use crate::disk::step::sync;
use crate::disk::{ROOT_LABEL, gpt, mke2fs, new_root, partitions};

/// Bytes of extended attributes that fit into an inode, and into the one block that a file can have for more.
const IN_INODE: usize = 88;
const IN_BLOCK: usize = 4056;

/// The filesystem of the slot cannot take files.
#[derive(Debug, thiserror::Error)]
#[error("the filesystem for the next version is damaged")]
struct Unusable;

/// A root that fits into its partition.
pub(super) struct Root {
    pub(super) partition: PathBuf,
    length: u64,
    blob: File,
    tree: Tree,
}

impl Root {
    /// Checks that the root in the file `blob` can be written to the partition at `place`.
    pub(super) fn plan(disk: &Path, place: Extent, blob: &Path) -> anyhow::Result<Self> {
        let blob = File::open(blob).with_context(cannot_read(blob))?;
        let tree = Tree::of_file(&blob)?;
        check_fit(&tree, place)?;
        let partition = partitions::known(disk).into_iter().find(|part| part.place == place);
        let partition = partition.context("the kernel does not know the partition of the other root")?.path;
        // The kernel refuses this while the filesystem is mounted.
        let claim = File::options().read(true).custom_flags(nix::libc::O_EXCL).open(&partition);
        claim.with_context(|| format!("{} is for the next version: unmount it", partition.display()))?;
        Ok(Self { partition, length: place.length, blob, tree })
    }

    /// Replaces the files on the partition. Makes a new filesystem if the old one is damaged.
    pub(super) fn fill(&self, mount_point: &Path) -> anyhow::Result<()> {
        let mut filled = self.fill_filesystem(mount_point);
        if filled.as_ref().is_err_and(anyhow::Error::is::<Unusable>) {
            self.format()?;
            filled = self.fill_filesystem(mount_point);
        }
        filled.with_context(cannot_write(&self.partition))
    }

    fn whole(&self) -> Extent {
        Extent { start: 0, length: self.length }
    }

    fn format(&self) -> anyhow::Result<()> {
        if MKE2FS.find().is_err() {
            anyhow::bail!(Unfit(format!(
                "{Unusable}, and this system has no mke2fs: boot the new version from the network once"
            )));
        }
        let uuid = gpt::random_guid()?.to_string();
        mke2fs::make(&self.partition, self.whole(), &uuid, ROOT_LABEL, None)
            .with_context(|| format!("{Unusable}, and cannot be made again"))
    }

    fn fill_filesystem(&self, mount_point: &Path) -> anyhow::Result<()> {
        let uuid = ext_on(&File::open(&self.partition)?, self.whole())?.ok_or(Unusable)?.uuid;
        in_own_namespace(|| {
            let none = None::<&str>;
            match mount(Some(&self.partition), mount_point, Some("ext4"), MsFlags::MS_NOATIME, none) {
                Err(
                    error @ (Errno::EINVAL | Errno::EUCLEAN | Errno::EBADMSG | Errno::EIO | Errno::ESTALE),
                ) => {
                    return Err(anyhow::Error::new(error).context(Unusable));
                }
                mounted => mounted?,
            }
            let written = self.write(mount_point, &uuid);
            let unmounted = umount(mount_point);
            written?;
            Ok(unmounted?)
        })
    }

    fn write(&self, directory: &Path, uuid: &str) -> anyhow::Result<()> {
        sync(directory).context(Unusable)?;
        new_root::clear(directory).context(Unusable)?;
        unpack(&self.tree, &self.blob, directory, &AtomicU64::default())?;
        new_root::adapt(directory, Some(uuid))?;
        sync(directory)
    }
}

/// Runs `work` on a thread with its own mount namespace.
///
/// No other program can keep its mounts busy, and they disappear however this process ends.
pub(super) fn in_own_namespace<T: Send>(
    work: impl FnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    let isolated = || {
        let none = None::<&str>;
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        work()
    };
    let done = std::thread::scope(|scope| scope.spawn(isolated).join());
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Checks that ext4 at `place` has the blocks and the inodes for `tree`, and can store its attributes.
fn check_fit(tree: &Tree, place: Extent) -> Result<(), Unfit> {
    let mut blocks = tree.directory_count();
    for (path, attributes) in tree.attribute_lengths() {
        let stored =
            |(name, value): &(usize, usize)| 16 + name.next_multiple_of(4) + value.next_multiple_of(4);
        let bytes: usize = attributes.iter().map(stored).sum();
        if bytes > IN_BLOCK {
            return Err(Unfit(format!(
                "/{} has more extended attributes than ext4 can store: remove them from the image",
                path.display()
            )));
        }
        blocks += u64::from(bytes > IN_INODE);
    }
    let for_content = root_length(tree.bytes() + blocks * mke2fs::BLOCK);
    // ext4 reserves some inodes, and rounds their number down.
    let for_inodes = (tree.inodes() + tree.inodes() / 64 + 64) * mke2fs::BYTES_PER_INODE;
    check_room("root", for_content.max(for_inodes), place)
}
