//! What a fabric with Secure Boot signs and records. `docs/internals/secure-boot.md` has the reasons.
//!
//! | head | target |
//! |---|---|
//! | `secure-boot/db` | the hash of the certificate that signs images; withdrawn while Secure Boot is off |
//! | `secure-boot/shim` | the hash of a shim; it exists once any release has had one |
//! | `signed/IMAGE/VERSION/TAG` | the hash by which firmware knows one signed image; the tag begins with that of its blob |
//! | `signer/HASH` | the hash of the certificate that signed the image with this hash |
//! | `dbx/HASH` | an object: the signed update that makes firmware refuse the image with this hash |
//!
//! A signed release has two more loaders, which nodes of earlier versions keep and pass on like any other.

use fabric::content::BlobRef;
use fabric::heads::{Heads, KnownHead};
use fabric::id::{Hash, ObjectId};
use fabric::trust::{Arch, Head, Loader, Release};
use serde::Serialize;

/// The head that switches Secure Boot on.
pub const CERTIFICATE_HEAD: &str = "secure-boot/db";
const SIGNED: &str = "signed/";
const SIGNER: &str = "signer/";
const REVOKED: &str = "dbx/";
/// Ends the tag of an image that enrols the fabric's keys.
const ENROLS: &str = "-enrols";

/// The file that UEFI firmware requests. A node answers with the signed image of the machine's release.
pub const BOOT_FILE: &str = "boot.efi";
/// The loader that is the signed unified kernel image.
pub const SIGNED_IMAGE: &str = "signed.efi";
/// The loader that is a signed copy of the kernel, which kexec accepts and firmware cannot start.
pub const SIGNED_KERNEL: &str = "signed-kernel";
/// The loaders that are a distribution's signed shim and GRUB. Firmware with the factory's keys starts that shim.
pub const SHIM: &str = "shim";
/// See [`SHIM`].
pub const GRUB: &str = "grub";
/// The file that a shim requests.
pub const SECOND_STAGE: &str = "grubx64.efi";
/// The head that says that a release with a shim was published, so that UEFI firmware must request [`BOOT_FILE`].
pub const SHIM_HEAD: &str = "secure-boot/shim";
/// The directory of the first stage with the updates that enrol the fabric's keys: `db.auth`, `KEK.auth`, `PK.auth`.
pub const ENROLMENT: &str = "/etc/bootfabric/enrol";
/// The file of the first stage with a copy of the signed image's kernel command line.
pub const SIGNED_LINE: &str = "/etc/bootfabric/signed-line";

/// Returns the hash of the certificate that signs the fabric's images; `None` if Secure Boot is off.
#[must_use]
pub fn certificate(heads: &Heads) -> Option<Hash> {
    heads.get(CERTIFICATE_HEAD)?.head.target
}

/// Whether signing has added this loader to its release.
#[must_use]
pub fn is_signed(loader: &Loader) -> bool {
    [SIGNED_IMAGE, SIGNED_KERNEL].contains(&loader.name.as_str())
}

/// Returns the blob of the loader `name`: [`SIGNED_IMAGE`] or [`SIGNED_KERNEL`].
#[must_use]
pub fn loader<'a>(release: &'a Release, name: &str) -> Option<&'a BlobRef> {
    release.loaders.iter().find(|loader| loader.name == name).map(|loader| &loader.blob)
}

/// Returns the seal: a hash of a release's main fields, by which a signed image recognises it.
/// The image cannot hold the release's id, because the release holds the image's hash.
#[must_use]
pub fn seal(release: &Release) -> Hash {
    let Release { name, version, arch, kernel, first_stage, root, root_mode, cmdline, .. } = release;
    let kernel = kernel.blob;
    let first_stage = first_stage.blob;
    let root = root.blob;
    // Signed images carry the result for ever: never change this text.
    Hash::of(format!("bootfabric seal 1\n{name}\n{version}\n{arch}\n{kernel}\n{first_stage}\n{root}\n{root_mode}\n{cmdline}").as_bytes())
}

/// An image that was signed. The record outlasts its version, so that it can still be revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SignedImage {
    /// Name of the image.
    pub name: String,
    /// The image's version.
    pub version: String,
    /// The image's Authenticode SHA-256 hash.
    pub sha256: Hash,
    /// The first digits of the hash of its blob.
    pub blob: String,
    /// Whether the image enrols the fabric's keys in firmware that is in setup mode.
    pub enrols: bool,
    /// Whether the image is revoked.
    pub revoked: bool,
    /// Whether the image was signed with keys that the fabric has replaced since.
    pub replaced_keys: bool,
}

impl SignedImage {
    /// Returns the name of the head that records it.
    #[must_use]
    pub fn head(&self) -> String {
        let Self { name, version, blob, enrols, .. } = self;
        format!("{SIGNED}{name}/{version}/{blob}{}", if *enrols { ENROLS } else { "" })
    }

    /// Returns the name of the head that records who signed it.
    #[must_use]
    pub fn signer_head(&self) -> String {
        format!("{SIGNER}{}", self.sha256)
    }

    /// Returns the name of the head that revokes it.
    #[must_use]
    pub fn revocation_head(&self) -> String {
        format!("{REVOKED}{}", self.sha256)
    }

    /// Returns the version as it is typed: `NAME@VERSION`.
    #[must_use]
    pub fn label(&self) -> String {
        format!("{}@{}", self.name, self.version)
    }
}

/// What the heads record about a signed image. When its head is archived, the archive stores this as a note (opaque bytes).
struct Record {
    /// The name of its head.
    head: String,
    sha256: Hash,
    /// The first bytes of the hash of the certificate; zeros if that is not known.
    signer: [u8; 4],
}

fn short(certificate: Hash) -> [u8; 4] {
    let [a, b, c, d, ..] = *certificate.as_bytes();
    [a, b, c, d]
}

impl Record {
    /// Returns the records whose heads are not archived.
    fn in_table(heads: &Heads) -> impl Iterator<Item = Self> {
        heads.below(SIGNED).filter_map(|known| {
            let sha256 = known.head.target?;
            let signer = heads.object(&format!("{SIGNER}{sha256}")).map_or_default(|id| short(id.0));
            Some(Self { head: known.head.name.clone(), sha256, signer })
        })
    }

    /// Returns all records. Those in archives come last, and take time to decode.
    fn all(heads: &Heads) -> impl Iterator<Item = Self> {
        Self::in_table(heads).chain(heads.archived_notes().filter_map(|note| Self::of_note(&note)))
    }

    fn note(&self) -> Vec<u8> {
        [self.head.as_bytes(), self.sha256.as_bytes(), &self.signer].concat()
    }

    fn of_note(note: &[u8]) -> Option<Self> {
        let (rest, signer) = note.split_last_chunk()?;
        let (head, sha256) = rest.split_last_chunk()?;
        let head = std::str::from_utf8(head).ok()?.to_owned();
        Some(Self { head, sha256: Hash::from_bytes(*sha256), signer: *signer })
    }

    fn image(&self, heads: &Heads) -> Option<SignedImage> {
        let (name, rest) = self.head.strip_prefix(SIGNED)?.split_once('/')?;
        let (version, tag) = rest.split_once('/')?;
        Some(SignedImage {
            name: name.into(),
            version: version.into(),
            sha256: self.sha256,
            blob: tag.trim_end_matches(ENROLS).into(),
            enrols: tag.ends_with(ENROLS),
            revoked: heads.object(&format!("{REVOKED}{}", self.sha256)).is_some(),
            replaced_keys: self.signer != [0; 4]
                && certificate(heads).is_some_and(|now| short(now) != self.signer),
        })
    }
}

/// Lists all images that were ever signed.
#[must_use]
pub fn signed_images(heads: &Heads) -> Vec<SignedImage> {
    let mut images: Vec<SignedImage> = Record::all(heads).filter_map(|record| record.image(heads)).collect();
    images.sort_by_cached_key(SignedImage::head);
    // Two operators may have archived one record.
    images.dedup();
    images
}

/// Returns the record of the signed image of `release`.
#[must_use]
pub fn signed_image_of(heads: &Heads, release: &Release) -> Option<SignedImage> {
    let blob = loader(release, SIGNED_IMAGE)?.blob.0.short();
    let with_tag = Record::all(heads).filter(|record| record.head.contains(&blob));
    with_tag.filter_map(|record| record.image(heads)).find(|image| image.blob == blob)
}

/// Returns the heads about the signed images of removed versions, each with the note that an archive keeps of it.
#[must_use]
pub fn of_removed_versions(heads: &Heads) -> Vec<(&KnownHead, Vec<u8>)> {
    let mut all = Vec::new();
    for record in Record::in_table(heads) {
        if let Some(image) = record.image(heads)
            && heads.is_withdrawn(&Head::version(&image.name, &image.version, Arch::X86_64))
        {
            all.extend(heads.get(&record.head).map(|known| (known, record.note())));
            all.extend(heads.get(&image.signer_head()).map(|known| (known, Vec::new())));
        }
    }
    all
}

/// Lists the hashes of the revoked images, each with the object that is its update of `dbx`.
#[must_use]
pub fn revocations(heads: &Heads) -> Vec<(Hash, ObjectId)> {
    let all = heads.below(REVOKED).map(|known| &known.head);
    all.filter_map(|head| Some((head.name.strip_prefix(REVOKED)?.parse().ok()?, head.object()?))).collect()
}

/// Returns the name under which a store keeps the update `id`.
#[must_use]
pub fn revocation_store_head(id: ObjectId) -> String {
    format!("dbx.{id}")
}

#[cfg(test)]
mod tests {
    use fabric::content::index_bytes;
    use fabric::trust::{RootFormat, RootMode};

    use super::*;

    #[test]
    fn the_seal_tells_releases_apart_and_does_not_depend_on_signing() {
        let blob = |text: &str| index_bytes(text.as_bytes()).unwrap().reference();
        let release = Release {
            name: "os".into(),
            version: "1".into(),
            generation: 1,
            arch: Arch::X86_64,
            kernel: blob("kernel"),
            kernel_version: "6".into(),
            first_stage: blob("stage"),
            root: blob("root"),
            root_format: RootFormat::Squashfs,
            loaders: Vec::new(),
            cmdline: "quiet".into(),
            root_mode: RootMode::Overlay,
            memory_needed_mib: 1,
        };
        let loaders = vec![Loader { name: SIGNED_IMAGE.into(), blob: blob("image") }];
        let signed = Release { loaders, generation: 2, memory_needed_mib: 2, ..release.clone() };
        assert_eq!(seal(&signed), seal(&release));
        for other in [
            Release { version: "2".into(), ..release.clone() },
            Release { kernel: blob("other"), ..release.clone() },
            Release { first_stage: blob("other"), ..release.clone() },
            Release { root: blob("other"), ..release.clone() },
            Release { cmdline: "loud".into(), ..release.clone() },
        ] {
            assert_ne!(seal(&other), seal(&release));
        }
    }
}
