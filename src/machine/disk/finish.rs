//! The second half of an installation: writes boot loader and partition table to a filled disk.

use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use model::disk_name::DiskName;

use super::check::{Installed, installed};
use super::error::{DiskError, cannot_write};
use super::gpt::Piece;
use super::image::Image;
use super::loader::{self, Loader};
use super::prepare::{Ids, Prepared};
use super::probe::{MARK, MARK_AT};

/// All that is needed to make a filled disk bootable.
pub(super) struct Finish<'a> {
    pub(super) prepared: &'a Prepared,
    pub(super) image: &'a Image,
    /// The kernel line; the UUIDs of root and store are added.
    pub(super) line: &'a str,
    pub(super) loader: &'a Loader,
    pub(super) kernel: &'a Path,
    pub(super) first_stage: &'a Path,
}

impl Finish<'_> {
    /// Makes the disk bootable. Calls `step` with the name of each step.
    pub(super) fn run(self, step: &dyn Fn(&str)) -> anyhow::Result<Installed> {
        let Self { prepared, image, loader, .. } = self;
        let Prepared { disk, size, block, layout, ids } = prepared;
        let installed = Installed { disk: disk.clone(), root: ids.root.clone(), store: ids.store.clone() };
        let file = match prepared.open() {
            // An earlier attempt was killed after its last write.
            Err(error)
                if matches!(error.downcast_ref(), Some(DiskError::Changed(_)))
                    && self.is_finished(&installed)? =>
            {
                return Ok(installed);
            }
            opened => opened?,
        };
        // An earlier attempt may have written the table: the disk must not boot while its loader is written again.
        prepared.make_unbootable(&file).with_context(cannot_write(disk))?;

        step("boot loader");
        let boot_code = loader.place_bios(&file, layout.bios)?;
        let config = loader::config(&image.title, &line(self.line, ids));
        loader
            .place_efi(&file, layout.efi, *block, self.kernel, self.first_stage, &config)
            .context(loader::CANNOT_WRITE)?;
        file.sync_all().with_context(cannot_write(disk))?;

        step("partition table");
        let table = layout.table(&image.release).with_context(cannot_write(disk))?;
        for Piece { at, bytes } in table.pieces(*size, *block, &boot_code) {
            file.write_all_at(&bytes, at).with_context(cannot_write(disk))?;
        }
        file.sync_all().with_context(cannot_write(disk))?;
        file.write_all_at(&vec![0; MARK.len()], MARK_AT).with_context(cannot_write(disk))?;
        file.sync_all().with_context(cannot_write(disk))?;
        ensure!(
            self.is_finished(&installed)?,
            "{} does not hold what was written to it: the disk is failing, or another program uses it",
            disk.display()
        );
        Ok(installed)
    }

    /// Whether the disk holds this installation, by the UUIDs of its filesystems.
    fn is_finished(&self, expected: &Installed) -> anyhow::Result<bool> {
        let name: DiskName = self.prepared.disk.display().to_string().parse()?;
        Ok(installed(&name, &self.image.release)?.as_ref() == Some(expected))
    }
}

/// Adds the UUIDs of root and store to the kernel line: they stay the same when the disk is moved to another port.
fn line(line: &str, ids: &Ids) -> String {
    let root = ids.root.as_ref().map(|uuid| format!(" bootfabric.root=disk:{uuid}")).unwrap_or_default();
    format!("{}{root} bootfabric.store={}", line.trim(), ids.store)
}
