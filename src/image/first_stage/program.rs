//! Puts the `bootfabric` binary (`/init`) into a first stage, with the files that describe it.
//! The binary can be replaced without rebuilding the rest.

use std::path::Path;

use anyhow::Context;
use fabric::id::{Hash, ObjectId};
use fabric::store::Store;
use fabric::trust::{Arch, Release};
use model::program::{EARLIER_BUILDS_FILE, ProgramStamp, STAMP_FILE};
use model::version::{EDITION, Version};

use super::compress::{self, Compressor};
use super::{EDITION_FILE, FACTS, Facts, Part, SEALABLE, read_file, read_program};
use crate::cpio::Archive;
use crate::reuse::Versions;
use crate::stored::Stored;
use crate::{Effort, cross};

/// The name of the program's `Part`.
pub(super) const PROGRAM: &str = "program";
/// The symlinks to the program. The kernels of Enterprise Linux and Fedora have the second as `CONFIG_MODPROBE_PATH`.
const LINKS: [(&str, &str); 2] = [("sbin/modprobe", "../init"), ("usr/sbin/modprobe", "../../init")];

/// A program for first stages.
#[derive(Debug)]
pub struct Program {
    content: Vec<u8>,
    /// What a first stage records about it.
    pub stamp: ProgramStamp,
    /// The result of the last call of `pack`. The next call copies the compressed program from it.
    last: Vec<u8>,
}

impl Program {
    /// Reads the `named` file, or else this program for `arch`.
    ///
    /// # Errors
    /// If there is none, or it cannot be the program of a first stage for `arch`.
    pub fn choose(arch: Arch, named: Option<&Path>) -> anyhow::Result<Self> {
        match named {
            Some(path) => Self::read(path, arch),
            None => Self::read(&cross::program(arch)?, arch),
        }
    }

    pub(super) fn read(path: &Path, arch: Arch) -> anyhow::Result<Self> {
        let content = read_program(path, arch)?;
        let is_installed = cross::program(arch).is_ok_and(|installed| installed == path);
        let stamp = ProgramStamp { hash: Hash::of(&content), version: is_installed.then(Version::own) };
        Ok(Self { content, stamp, last: Vec::new() })
    }

    /// Whether the first stage of `release` is in `store`, and has this program.
    #[must_use]
    pub fn is_in(&self, store: &Store, release: &Release) -> bool {
        stamp(store, release).is_ok_and(|stamp| stamp.is_some_and(|stamp| stamp.hash == self.stamp.hash))
    }

    /// Returns a first stage with this program and the other `files` of an earlier first stage.
    ///
    /// `replaces` is the id of the build that the result replaces under the same version. It is added to `EARLIER_BUILDS_FILE`.
    pub(crate) fn pack(
        &mut self,
        mut files: Archive,
        microcode: Vec<u8>,
        facts: Facts,
        is_zstd: bool,
        replaces: Option<ObjectId>,
        known: &Versions,
    ) -> anyhow::Result<&[u8]> {
        let mut parts = facts.parts;
        parts.retain(|part| part.name != PROGRAM);
        let earlier_builds = files.get(EARLIER_BUILDS_FILE).unwrap_or_default().to_vec();
        parts.insert(0, self.put_into(&mut files)?);
        if let Some(id) = replaces {
            files.file(
                EARLIER_BUILDS_FILE,
                0o644,
                [earlier_builds, format!("{id}\n").into_bytes()].concat(),
            )?;
        }
        let was_fast = facts.compressor.as_ref().is_some_and(|label| Compressor::Fast.has_level_of(label));
        let effort = if was_fast { Effort::Fast } else { Effort::Full };
        let compressor = Compressor::choose(Some(is_zstd), files.content().1, effort);
        let facts = Facts { parts, compressor: compressor.label(), ..facts };
        files.remove(FACTS);
        facts.put_into(&mut files)?;

        let segments = compress::segments(&files)?;
        let mut frames = vec![None; segments.len()];
        if !compressor.reuse(&self.last, &segments, &mut frames) {
            known.first_stages(|other| compressor.reuse(other, &segments, &mut frames), &mut Vec::new());
        }
        self.last = [microcode, compressor.compress(&segments, frames)?].concat();
        Ok(&self.last)
    }

    /// Puts the program and the files that describe it into `archive`, and replaces any earlier ones.
    pub(super) fn put_into(&self, archive: &mut Archive) -> anyhow::Result<Part> {
        let described = [
            (STAMP_FILE, serde_json::to_vec(&self.stamp)?),
            (EDITION_FILE, format!("{EDITION}\n").into_bytes()),
            // Nodes and commands of 0.6.0 look for these.
            (SEALABLE, Vec::new()),
            (machine::soft_reboot::OWN_ROOT_MARKER, Vec::new()),
            (machine::soft_reboot::KEEPS_DEVICES, Vec::new()),
        ];
        for (name, content) in described {
            archive.remove(name);
            archive.file(name, 0o644, content)?;
        }
        for name in LINKS.map(|(name, _)| name).into_iter().chain(["init", EARLIER_BUILDS_FILE]) {
            archive.remove(name);
        }
        Part::of(PROGRAM, archive, |archive| {
            archive.file("init", 0o755, self.content.clone())?;
            LINKS.into_iter().try_for_each(|(name, target)| archive.symlink(name, target))
        })
    }
}

/// Reads what the first stage of `release` records about its program; `None` if it is too old for that.
///
/// # Errors
/// If `store` lacks that first stage, or it is damaged.
pub fn stamp(store: &Store, release: &Release) -> anyhow::Result<Option<ProgramStamp>> {
    let stored = Stored::find(store, release.first_stage).context("its first stage is not in the store")?;
    Ok(read_file(&stored.path, STAMP_FILE)?.map(|text| serde_json::from_slice(&text)).transpose()?)
}

/// Whether machines can install `release` on a disk with two slots, as far as `store` has its first stage.
#[must_use]
pub fn is_for_disks(store: &Store, release: &Release) -> bool {
    Stored::find(store, release.first_stage)
        .is_some_and(|stored| machine::disk::slots::check_first_stage(&stored.path).is_ok())
}
