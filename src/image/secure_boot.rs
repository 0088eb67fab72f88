//! Signs releases for Secure Boot. `sbsign` and efitools make all signatures.

mod keys;
mod option_roms;

use std::fs;
use std::path::Path;

use anyhow::{Context, bail};
use fabric::id::Hash;
use fabric::trust::{Arch, Loader, Release};
use linux::efi::signatures::{self, Entry};
use linux::tool::HASH_TO_LIST;
use model::kernel_cmdline::sealed;
use model::secure_boot::{self, ENROLMENT, SIGNED_IMAGE, SIGNED_KERNEL, SIGNED_LINE, SignedImage};
use operator::publish::Fabric;

pub use self::keys::{Enrolment, Keys, Role, Token};
pub use self::option_roms::read as read_option_roms;
use crate::build::set_memory_needed;
use crate::build_store::BuildStore;
use crate::cpio::Archive;
use crate::uki;

/// Checks that an image with these kernel `arguments` can be signed, if the fabric has Secure Boot.
///
/// # Errors
/// If the arguments must not be signed, or a key or a program is missing.
pub fn check(fabric: &Fabric, keys: &Keys, arguments: &str) -> anyhow::Result<()> {
    let Some(certificate) = secure_boot::certificate(&fabric.heads) else { return Ok(()) };
    sealed::check(arguments)?;
    stub()?;
    HASH_TO_LIST.find()?;
    keys.check_signer(certificate)
}

/// Replaces the signed loaders of `release`, whose new blobs go into `place`. Without Secure Boot it only removes them.
///
/// # Errors
/// As [`check`], and if the kernel or the first stage is unsuitable.
pub fn sign(
    fabric: &Fabric,
    keys: &Keys,
    release: &mut Release,
    enrolment: Option<&Enrolment>,
    place: &BuildStore,
) -> anyhow::Result<Option<SignedImage>> {
    // Drops inherited signed loaders: they embed the kernel command line of the version that this one was made from,
    // with the hash ("seal") that identifies that version.
    release.loaders.retain(|loader| !secure_boot::is_signed(loader));
    if secure_boot::certificate(&fabric.heads).is_none() {
        return Ok(None);
    }
    check(fabric, keys, &release.cmdline)?;
    check_arch(fabric, release.arch)?;
    let file = |blob| place.file(blob).context("the kernel or the first stage is missing in the store");
    let kernel = uki::part(&file(&release.kernel)?)?;
    let first_stage = file(&release.first_stage)?;
    let line = sealed::line(release, &fabric.settings_with_port()?, &fabric.heads);
    let initrd = with_additions(uki::part(&first_stage)?, &line, enrolment)?;
    let work = place.directory()?;
    let programs = [
        (SIGNED_KERNEL, uki::only_for_kexec(&kernel)?),
        (SIGNED_IMAGE, uki::join(&stub()?, &kernel, &initrd, &line)?),
    ];
    for (name, program) in programs {
        let unsigned = work.join("unsigned");
        let signed = work.join(name);
        fs::write(&unsigned, program).context("cannot write the image")?;
        keys.sign_program(&unsigned, &signed)?;
        release.loaders.push(Loader { name: name.into(), blob: place.store.add_bytes(&fs::read(signed)?)? });
    }
    set_memory_needed(release);
    let sha256 = firmware_hash(&work.join(SIGNED_IMAGE))?;
    let blob = secure_boot::loader(release, SIGNED_IMAGE).map_or_default(|image| image.blob.0.short());
    Ok(Some(SignedImage {
        name: release.name.clone(),
        version: release.version.clone(),
        sha256,
        blob,
        enrols: enrolment.is_some(),
        revoked: false,
        replaced_keys: false,
    }))
}

/// Checks that the fabric can have an image for `arch`.
///
/// # Errors
/// If it has Secure Boot, and such an image cannot be signed.
pub fn check_arch(fabric: &Fabric, arch: Arch) -> anyhow::Result<()> {
    let remedy = "this fabric signs all images, so give these machines another fabric, or use `bootfabric secure-boot off`";
    secure_boot::certificate(&fabric.heads)
        .map_or(Ok(()), |_| crate::cross::only_x86(arch, "Secure Boot", remedy))
}

fn stub() -> anyhow::Result<Vec<u8>> {
    uki::part(Path::new(uki::STUB))
        .context("signed images need systemd's UEFI stub (Debian: apt install systemd-boot-efi)")
}

/// Appends an archive with a copy of the kernel `line`, and with the updates of `enrolment`.
/// Only the signed image has it, so no other boot enrols keys.
fn with_additions(
    mut first_stage: Vec<u8>,
    line: &str,
    enrolment: Option<&Enrolment>,
) -> anyhow::Result<Vec<u8>> {
    let mut archive = Archive::default();
    archive.file(SIGNED_LINE.trim_start_matches('/'), 0o644, line.as_bytes().to_vec())?;
    for (role, update) in enrolment.into_iter().flat_map(|Enrolment(updates)| updates) {
        archive.file(&format!("{}/{role}.auth", ENROLMENT.trim_start_matches('/')), 0o644, update.clone())?;
    }
    // The kernel expects each archive at a multiple of four bytes.
    first_stage.resize(first_stage.len().next_multiple_of(4), 0);
    archive.write(&mut first_stage)?;
    Ok(first_stage)
}

/// Returns the hash that identifies the EFI program at `path` in firmware signature lists (`dbx`).
fn firmware_hash(path: &Path) -> anyhow::Result<Hash> {
    let list = path.with_extension("esl");
    HASH_TO_LIST.run([path, &list])?;
    match signatures::decode(&fs::read(list)?).as_slice() {
        [Entry::Hash(hash)] => Ok(Hash::from_bytes(*hash)),
        _ => bail!("`{}` did not hash the signed image", HASH_TO_LIST.name()),
    }
}
