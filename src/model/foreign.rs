//! Third-party ("foreign") images, such as installers: machines boot them unchanged, and they run no node.
//!
//! Such an image is an ordinary release, so versions of bootfabric without this feature still list, keep and back it up:
//!
//! | part of the release | holds |
//! |---|---|
//! | kernel version | [`MARK`] |
//! | kernel | a script that sends the clients of an earlier node on to another node |
//! | first stage | the [`Manifest`] |
//! | root | all files, one after the other |
//! | kernel command line | the [`arguments`] |
//!
//! The head `foreign/NAME` says that an image is foreign, for stores that do not have its releases.

pub mod arguments;
pub mod grub_words;
mod names;
pub mod once;

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::Context;
use fabric::codec;
use fabric::heads::Heads;
use fabric::id::{Hash, ObjectId};
use fabric::store::Store;
use fabric::trust::Release;
use serde::{Deserialize, Serialize};

use crate::names::split;

/// The kernel version of a foreign release. That of a real kernel begins with a digit.
pub const MARK: &str = "foreign";
/// The image that stands for a machine's own disk, unless an operator has built one with this name.
pub const LOCAL_DISK: &str = "local-disk";
/// An HTTP route for the boot script that exists only on nodes which support foreign images.
pub const FORWARDED: &str = "boot/forwarded";
/// The last line that the boot script prints.
pub const STARTING: &str = "bootfabric: starting it";
/// Prefix of the heads that mark images as foreign.
const HEAD: &str = "foreign/";
/// Name of a manifest in errors.
const MANIFEST: &str = "manifest of a foreign image";

/// The files of a foreign image, and how firmware starts it. Later versions add fields at the end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// What a BIOS starts; `None` if the image needs UEFI.
    pub bios: Option<Start>,
    /// What UEFI starts; `None` if the image needs a BIOS.
    pub uefi: Option<Start>,
    /// The bytes of each file within the root's blob.
    pub files: BTreeMap<String, Range<u64>>,
    /// Symbolic links that point to a directory above them, each with the name of that directory.
    /// `encode` appends the links after the other fields, and only if there are any.
    #[serde(skip)]
    pub links: BTreeMap<String, String>,
}

/// The files that iPXE loads and starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// A kernel, an EFI program or an iPXE script.
    pub program: String,
    /// The initrds of a kernel, in order.
    pub initrds: Vec<String>,
}

impl Manifest {
    /// The name of a program that is an iPXE script.
    pub const SCRIPT: &'static str = "script.ipxe";

    /// Encodes it for its blob.
    ///
    /// # Errors
    /// If it cannot be encoded.
    pub fn encode(&self) -> anyhow::Result<Vec<u8>> {
        if self.links.is_empty() {
            return Ok(codec::encode(MANIFEST, self)?);
        }
        Ok(codec::encode(MANIFEST, &(self, &self.links))?)
    }

    /// Reads the manifest of a foreign release. Blocks.
    ///
    /// # Errors
    /// If the store does not have it, or it is malformed.
    pub fn of(store: &Store, release: &Release) -> anyhow::Result<Self> {
        let Release { name, version, first_stage, root, .. } = release;
        let blob = store.blob(&first_stage.blob).filter(|blob| blob.is_complete());
        let bytes = blob.map(|blob| blob.read_verified(0..first_stage.size)).transpose()?.flatten();
        let bytes = bytes.with_context(|| format!("this store does not have {name}@{version}"))?;
        let manifest = match codec::decode_prefix(MANIFEST, &bytes) {
            Ok((manifest, links)) => Self { links, ..manifest },
            Err(_) => codec::decode_prefix(MANIFEST, &bytes)?,
        };
        let is_inside = manifest.files.values().all(|file| file.start <= file.end && file.end <= root.size);
        anyhow::ensure!(
            is_inside,
            "{name}@{version} lists a file that it does not have: add the image again"
        );
        Ok(manifest)
    }

    /// Names the kinds of firmware that can start the image.
    pub fn firmware(&self) -> &'static str {
        match (&self.bios, &self.uefi) {
            (Some(_), Some(_)) => "BIOS and UEFI",
            (Some(_), None) => "BIOS only",
            (None, _) => "UEFI only",
        }
    }
}

/// Whether a release is that of a foreign image.
pub fn is_release(release: &Release) -> bool {
    release.kernel_version == MARK
}

/// Returns the second name of a loader that the operator has named for a foreign image.
/// Only such a loader replaces that of the other images, for the machines that boot this one.
pub fn own_loader(name: &str) -> String {
    format!("own-{name}")
}

/// Returns the name of the head that marks the image `name` as foreign.
pub fn head(name: &str) -> String {
    format!("{HEAD}{name}")
}

/// Whether `NAME` or `NAME@VERSION` is a foreign image, or the local disk.
pub fn is_image(heads: &Heads, image: &str) -> bool {
    heads.object(&head(split(image).0)).is_some() || is_local_disk(heads, image)
}

/// Whether `image` stands for a machine's own disk.
pub fn is_local_disk(heads: &Heads, image: &str) -> bool {
    image == LOCAL_DISK && heads.below(&format!("version/{image}/")).all(|known| known.head.target.is_none())
}

/// Returns the id that stands for the local disk where a release is expected. No object has it.
pub fn local_disk() -> ObjectId {
    ObjectId(Hash::of(LOCAL_DISK.as_bytes()))
}

/// Returns the released versions of all foreign images.
pub fn released(heads: &Heads) -> impl Iterator<Item = ObjectId> {
    let is_foreign = |name: &str| name.split('/').nth(1).is_some_and(|image| is_image(heads, image));
    heads
        .below("image/")
        .filter(move |known| is_foreign(&known.head.name))
        .filter_map(|known| known.head.object())
}
