//! The second half of an installation: writes boot loader and partition table to a filled disk.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use fabric::trust::SignedRelease;
use model::disk_name::DiskName;
use model::kernel_cmdline::appendable;

use super::check::{Installed, installed};
use super::error::{DiskError, cannot_write};
use super::fat;
use super::gpt::Piece;
use super::image::Image;
use super::loader::{self, Entry, Loader};
use super::prepare::Prepared;
use super::probe::{MARK, MARK_AT};
use super::slots::{Label, Slots};

/// All that is needed to make a filled disk bootable.
pub(super) struct Finish<'a> {
    pub(super) prepared: &'a Prepared,
    pub(super) image: &'a Image,
    /// The kernel command line; the UUIDs of root and store are added.
    pub(super) line: &'a str,
    /// Whether an operator has typed the arguments that follow those of the image. Later versions then get them too.
    pub(super) is_typed: bool,
    pub(super) loader: &'a Loader,
    /// The directory of the store with the image.
    pub(super) store: &'a Path,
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
        self.write_fat(&file, &installed).context(loader::CANNOT_WRITE)?;

        step("partition table");
        let table = layout.table(&image.release).with_context(cannot_write(disk))?;
        for Piece { at, bytes } in table.pieces(*size, *block, &boot_code) {
            file.write_all_at(&bytes, at).with_context(cannot_write(disk))?;
        }
        file.sync_all().with_context(cannot_write(disk))?;
        // Erase the marker of an installation in progress, which `prepare` wrote.
        file.write_all_at(&vec![0; MARK.len()], MARK_AT).with_context(cannot_write(disk))?;
        file.sync_all().with_context(cannot_write(disk))?;
        ensure!(
            self.is_finished(&installed)?,
            "{} does not hold what was written to it: the disk is failing, or another program uses it",
            disk.display()
        );
        Ok(installed)
    }

    /// Writes the partitions that GRUB reads.
    fn write_fat(&self, disk: &File, installed: &Installed) -> anyhow::Result<()> {
        let Self { prepared, image, loader, .. } = self;
        let blobs = self.store.join("blobs");
        let entry = Entry {
            title: &image.title,
            line: &format!("{} {}", self.line.trim(), installed.arguments()),
            kernel: &blobs.join(&image.kernel),
            first_stage: &blobs.join(&image.first_stage),
        };
        if let Some(pair) = prepared.layout.pair {
            let label = self.label().unwrap_or_default();
            return Ok(Slots::create(disk, prepared, pair, loader, &label, image.release.parse()?, &entry)?);
        }
        let menu = entry.menu("");
        let files = [loader.for_uefi()].into_iter().chain(entry.files(&menu));
        Ok(fat::make(disk, prepared.layout.efi, prepared.block, files)?)
    }

    /// Returns the fabric and the operator's kernel arguments, for later upgrades. `None` if the image belongs to no fabric.
    fn label(&self) -> Option<Label> {
        let object = fs::read(self.store.join("objects").join(&self.image.release)).ok()?;
        let signed = SignedRelease::decode(&object).ok()?;
        let fabric = signed.claimed_root();
        let of_image = appendable(&signed.verify(&fabric).ok()?.cmdline).to_string();
        let typed = self.line.strip_prefix(&of_image).filter(|_| self.is_typed).unwrap_or_default();
        Some(Label { fabric: Some(fabric), arguments: typed.trim().to_owned() })
    }

    /// Whether the disk holds this installation, by the UUIDs of its filesystems.
    fn is_finished(&self, expected: &Installed) -> anyhow::Result<bool> {
        let name: DiskName = self.prepared.disk.display().to_string().parse()?;
        Ok(installed(&name, &self.image.release, &[])?.as_ref() == Some(expected))
    }
}
