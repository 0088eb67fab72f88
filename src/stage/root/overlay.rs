//! The root mode `overlay`: the mounted blob with a writable layer in memory over it. Nothing is unpacked.
//!
//! The writable layer is an XFS on compressed memory. XFS makes inodes as needed; an overlay breaks if its filesystem
//! runs out of inodes. If the kernel has no zram or XFS, or larger pages, a tmpfs without an inode limit takes their
//! place, uncompressed.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, ensure};
use model::kernel_cmdline::root::RootSize;
use model::paths::CONTAINERS;
use nix::mount::MsFlags;
use nix::unistd::{Gid, Uid, chown};

use super::empty::EmptyFilesystem;
use super::{tmpfs, zram};
use crate::boot::Boot;
use crate::mount_point::mount_on;
use crate::mounted::{LOWER, SYSROOT, UPPER, WRITTEN};
use crate::zram_device::Zram;

/// Default size of the writable layer.
const SIZE: RootSize = RootSize::Percent(50);

/// Mounts the overlay over [`LOWER`]. Returns a description of the writable layer.
pub(super) fn mount(boot: &mut Boot, memory: u64) -> anyhow::Result<String> {
    let size = boot.line.root.size.unwrap_or(SIZE).of(memory);
    let note = if let Err(error) = check_zram(boot, size) {
        boot.console.print(&format!(
            "Warning: files that the machine writes are not compressed in memory: {error:#}"
        ));
        tmpfs::mount_at(UPPER, size)?;
        "tmpfs".to_owned()
    } else {
        zram::mount(boot, EmptyFilesystem::Xfs, size, Path::new(UPPER))?;
        let compression = boot.zram.as_ref().map_or_default(Zram::compression);
        format!("zram ({compression}, {})", EmptyFilesystem::Xfs.name())
    };
    let data = Path::new(WRITTEN);
    let work = Path::new(UPPER).join("work");
    make_upper(data, &work).context("cannot prepare the writable layer of the root")?;
    // Without `redirect_dir`, renaming a directory of the image fails.
    let options =
        format!("lowerdir={LOWER},upperdir={},workdir={},redirect_dir=on", data.display(), work.display());
    mount_on("overlay", "bootfabric", Path::new(SYSROOT), MsFlags::empty(), &options)?;
    Ok(format!("up to {} MiB writable on {note}", size >> 20))
}

/// Makes `directory` if it is missing, and lets only root enter it.
///
/// Users still reach the files of a layer through the overlay, which does not look them up by this path.
pub(super) fn close_to_users(directory: &Path) -> std::io::Result<()> {
    fs::create_dir_all(directory)?;
    fs::set_permissions(directory, fs::Permissions::from_mode(0o700))
}

/// Checks that the writable layer can be on compressed memory.
fn check_zram(boot: &mut Boot, size: u64) -> anyhow::Result<()> {
    ensure!(
        size >= EmptyFilesystem::Xfs.min_size(),
        "{} MiB are too small for {}",
        size >> 20,
        EmptyFilesystem::Xfs.name()
    );
    // The sectors of xfs cannot be as large as every page size.
    ensure!(
        linux::memory::page_size() == EmptyFilesystem::Xfs.block_size(),
        "xfs on zram needs pages of 4 KiB"
    );
    zram::load_drivers(boot, EmptyFilesystem::Xfs)
}

/// Makes the directories of the writable layer. `data` becomes `/`, so it gets the owner and mode of [`LOWER`].
fn make_upper(data: &Path, work: &Path) -> std::io::Result<()> {
    close_to_users(Path::new(UPPER))?;
    fs::create_dir(data)?;
    fs::create_dir(work)?;
    fs::create_dir(CONTAINERS)?;
    let top = fs::metadata(LOWER)?;
    chown(data, Some(Uid::from_raw(top.uid())), Some(Gid::from_raw(top.gid())))?;
    fs::set_permissions(data, fs::Permissions::from_mode(top.mode() & 0o7777))
}
