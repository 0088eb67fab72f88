//! Mounts the root of an image with a writable layer over it, visible to this process alone.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use fabric::store::Store;
use fabric::trust::Release;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

const NONE: Option<&str> = None;

/// Verifies the root of `release`, and returns its file. The kernel would mount most damage without an error.
///
/// # Errors
/// If it is incomplete or damaged.
pub fn verified_root(store: &Store, release: &Release) -> anyhow::Result<PathBuf> {
    crate::stored::verified(store, release, &release.root, "root")
}

/// A mounted image.
#[derive(Debug)]
pub struct Tree {
    directory: PathBuf,
    /// Whether the directory is a tmpfs.
    in_memory: bool,
}

impl Drop for Tree {
    fn drop(&mut self) {
        for path in [self.root(), self.lower()] {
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
        Self { directory: directory.to_owned(), in_memory: true }.fill(blob)
    }

    /// Mounts the squashfs `blob` below `directory`, which stores the changes. It may have some from an earlier mount.
    pub fn on_disk(blob: &Path, directory: &Path) -> anyhow::Result<Self> {
        own_mounts()?;
        fs::create_dir_all(directory)?;
        Self { directory: directory.to_owned(), in_memory: false }.fill(blob)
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
        self.directory.join("upper")
    }

    /// Makes a change of a file reach all its names. An overlay by itself copies only the name that is written to.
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

    fn fill(self, blob: &Path) -> anyhow::Result<Self> {
        let lower = self.lower();
        let upper = self.upper();
        let scratch = self.directory.join("work");
        let root = self.root();
        for path in [&lower, &upper, &scratch, &root] {
            fs::create_dir_all(path)?;
        }
        // This becomes the mode of `/`, whatever the umask is.
        fs::set_permissions(&upper, PermissionsExt::from_mode(0o755))?;
        let mut command = Command::new("mount");
        command.args(["-t", "squashfs", "-o", "loop,ro"]).arg(blob).arg(&lower);
        let output = command.output().context("cannot run `mount`")?;
        let words = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "cannot mount the image: {}", words.trim());
        let options = format!(
            "lowerdir={},upperdir={},workdir={}",
            lower.display(),
            upper.display(),
            scratch.display()
        );
        mount(Some("bootfabric"), &root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))
            .context("cannot mount an overlay")?;
        Ok(self)
    }
}

/// Moves this process into a private mount namespace.
pub(crate) fn own_mounts() -> anyhow::Result<()> {
    let context = "cannot create a mount namespace";
    unshare(CloneFlags::CLONE_NEWNS).context(context)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).context(context)
}
