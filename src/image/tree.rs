//! Mounts the root of an image with a writable layer over it, visible to this process alone.
//!
//! Linux refuses a writable layer on some filesystems, such as NFS or the overlay of a container. There the layer gets an
//! ext4 of its own, in a sparse file.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use fabric::store::Store;
use fabric::trust::Release;
use linux::tool::MKE2FS;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::statvfs::statvfs;

const NONE: Option<&str> = None;

/// The file with the filesystem of the writable layer, and the directory on which it is mounted.
const VOLUME_FILE: &str = "changes.ext4";
const VOLUME: &str = "changes";
/// The largest size of that file. It is more than any image needs, and the tables of ext4 grow with it.
const MAX_VOLUME: u64 = 256 << 30;

/// Verifies the root of `release`, and returns its file. The kernel would mount most damage without an error.
///
/// # Errors
/// If it is incomplete or damaged.
pub fn verified_root(store: &Store, release: &Release) -> anyhow::Result<PathBuf> {
    crate::stored::verified(store, release, &release.root, "root")
}

/// Returns the directory or the ext4 image in which [`Tree::on_disk`] has stored the changes for `directory`.
pub fn stored_changes(directory: &Path) -> PathBuf {
    let file = directory.join(VOLUME_FILE);
    if file.exists() { file } else { directory.join("upper") }
}

/// A mounted image.
#[derive(Debug)]
pub struct Tree {
    directory: PathBuf,
    /// Whether the directory is a tmpfs.
    in_memory: bool,
    /// The top directory of the writable layer's own filesystem, if it has one.
    volume: Option<File>,
}

impl Drop for Tree {
    fn drop(&mut self) {
        for path in [self.root(), self.lower(), self.directory.join(VOLUME)] {
            // If this fails, the path is unmounted when the process ends.
            let _ = umount2(&path, MntFlags::MNT_DETACH);
        }
        if self.in_memory {
            let _ = umount2(&self.directory, MntFlags::MNT_DETACH);
        }
    }
}

impl Tree {
    /// Mounts the squashfs `blob` below the new directory `directory`; changes stay in memory.
    pub fn in_memory(blob: &Path, directory: &Path) -> anyhow::Result<Self> {
        own_mounts()?;
        fs::create_dir(directory)?;
        mount(Some("bootfabric"), directory, Some("tmpfs"), MsFlags::empty(), NONE)
            .context("cannot mount a tmpfs")?;
        Self { directory: directory.to_owned(), in_memory: true, volume: None }.fill(blob)
    }

    /// Mounts the squashfs `blob` below `directory`, which stores the changes. It may have some from an earlier mount.
    pub fn on_disk(blob: &Path, directory: &Path) -> anyhow::Result<Self> {
        own_mounts()?;
        fs::create_dir_all(directory)?;
        Self { directory: directory.to_owned(), in_memory: false, volume: None }.fill(blob)
    }

    /// Returns the root with the changes.
    pub fn root(&self) -> PathBuf {
        self.directory.join("root")
    }

    /// Returns the root without the changes.
    pub fn lower(&self) -> PathBuf {
        self.directory.join("lower")
    }

    /// Returns the changes, as overlayfs stores them.
    pub fn upper(&self) -> PathBuf {
        self.writable().join("upper")
    }

    /// Writes all changes to the disk. The sparse ext4 file accepts writes for which its disk has no room, so this can fail.
    ///
    /// # Errors
    /// If some changes are lost.
    pub fn flush(&self) -> anyhow::Result<()> {
        let Some(volume) = &self.volume else { return Ok(()) };
        nix::unistd::syncfs(volume).with_context(|| {
            format!("cannot write the changes to {} (is its disk full?)", self.directory.display())
        })
    }

    /// Recreates the image's hard links in the writable layer, so that a write reaches all names of a file.
    /// An overlay by itself copies up only the name that is written to.
    ///
    /// # Errors
    /// If the squashfs `blob`, which it has mounted, cannot be read, or the copies cannot be written.
    pub fn join_hard_links(&self, blob: &Path) -> anyhow::Result<()> {
        let root = self.root();
        for (first, other) in linux::squashfs::Tree::of_file(&File::open(blob)?)?.hard_links() {
            let other = root.join(other);
            let link = || {
                let parent = other.parent().unwrap_or(&root);
                let time = fs::metadata(parent)?.modified()?;
                fs::remove_file(&other)?;
                fs::hard_link(root.join(first), &other)?;
                File::open(parent)?.set_modified(time)
            };
            link().with_context(|| format!("cannot copy /{} for the shell", first.display()))?;
        }
        Ok(())
    }

    /// Returns the directory that contains the writable layer and the overlay's work directory.
    fn writable(&self) -> PathBuf {
        if self.volume.is_some() { self.directory.join(VOLUME) } else { self.directory.clone() }
    }

    /// Mounts `blob` and the overlay. Puts the writable layer into an ext4 file if Linux refuses the directory.
    fn fill(mut self, blob: &Path) -> anyhow::Result<Self> {
        mount_file(blob, &self.lower(), "squashfs", "loop,ro").context("cannot mount the image")?;
        let file = self.directory.join(VOLUME_FILE);
        if !file.exists() {
            let Err(error) = self.mount_overlay() else { return Ok(self) };
            // A new filesystem would hide the changes of an earlier mount.
            let is_new = fs::read_dir(self.upper()).is_ok_and(|mut entries| entries.next().is_none());
            if self.in_memory || !is_new || error.downcast_ref::<Errno>() != Some(&Errno::EINVAL) {
                return Err(error);
            }
            make_volume(&file, &self.directory).with_context(|| {
                format!(
                    "the filesystem of {} cannot hold the changes, so they need an ext4 image",
                    self.directory.display()
                )
            })?;
        }
        let volume = self.directory.join(VOLUME);
        // The file stays small: deleted files leave holes, and unused inodes are never written.
        mount_file(&file, &volume, "ext4", "loop,discard,noinit_itable")
            .with_context(|| format!("cannot mount {}", file.display()))?;
        self.volume = Some(File::open(volume)?);
        self.mount_overlay()?;
        Ok(self)
    }

    fn mount_overlay(&self) -> anyhow::Result<()> {
        let upper = self.upper();
        let scratch = self.writable().join("work");
        let root = self.root();
        for path in [&upper, &scratch, &root] {
            fs::create_dir_all(path)?;
        }
        // This becomes the mode of `/`, whatever the umask is.
        fs::set_permissions(&upper, PermissionsExt::from_mode(0o755))?;
        let options = format!(
            "lowerdir={},upperdir={},workdir={}",
            self.lower().display(),
            upper.display(),
            scratch.display()
        );
        mount(Some("bootfabric"), &root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))
            .context("cannot mount an overlay")
    }
}

/// Mounts the filesystem in `file` on the directory `target`, which it creates.
fn mount_file(file: &Path, target: &Path, kind: &str, options: &str) -> anyhow::Result<()> {
    fs::create_dir_all(target)?;
    let mut command = Command::new("mount");
    command.args(["-t", kind, "-o", options]).arg(file).arg(target);
    let output = command.output().context("cannot run `mount`")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// Makes an empty ext4 in the new sparse `file`, which is as large as the free space in `directory`.
fn make_volume(file: &Path, directory: &Path) -> anyhow::Result<()> {
    let mut command = MKE2FS.command()?;
    let space = statvfs(directory)?;
    let free = space.blocks_available().saturating_mul(space.fragment_size());
    File::create_new(file)?.set_len(free.min(MAX_VOLUME))?;
    command.args(["-q", "-F", "-t", "ext4", "-b", "4096", "-I", "256", "-m", "0"]);
    command.args(["-O", "^resize_inode", "-E", "lazy_itable_init=1,lazy_journal_init=1"]).arg(file);
    MKE2FS.start(command)?.finish()?;
    Ok(())
}

/// Moves this process into a private mount namespace.
pub(crate) fn own_mounts() -> anyhow::Result<()> {
    let context = "cannot create a mount namespace";
    unshare(CloneFlags::CLONE_NEWNS).context(context)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).context(context)
}
