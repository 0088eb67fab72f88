//! Checks that the files which an operator names are what their options say.
//!
//! A file that is clearly something else is an error. One that is only unknown gets a warning: operators have loaders
//! and programs of their own.

use std::path::Path;

use anyhow::{Context, ensure};
use model::arch::ARM64_LOADER;
use model::secrets::{self, Kind};
use object::read::pe::PeFile64;
use object::{FileKind, Object};

use crate::kernel;
use crate::uki::{Uki, part};

/// What to do about a secret that would be public.
pub(crate) const REMEDY: &str = "remove it, or pass --allow-private-keys";
/// The endings of loaders that a BIOS starts.
const FOR_BIOS: [&str; 4] = [".kpxe", ".kkpxe", ".pxe", ".0"];
/// How an initramfs begins: cpio, gzip, bzip2, LZMA, xz, LZO, LZ4, zstd (Linux, `lib/decompress.c`).
pub(crate) const INITRAMFS: [&[u8]; 8] =
    [b"07070", b"\x1f\x8b", b"BZ", b"\x5d\0", b"\xfd7", b"\x89L", b"\x02\x21", b"\x28\xb5"];

fn is_uefi_program(file: &[u8]) -> bool {
    matches!(FileKind::parse(file), Ok(FileKind::Pe32 | FileKind::Pe64))
}

fn contains(file: &[u8], text: &[u8]) -> bool {
    memchr::memmem::find(file, text).is_some()
}

/// Refuses a secret in a `file` that everybody can download. Returns a warning if the secret is tolerated.
///
/// With `allows_secrets`, only the keys and backups of a fabric are refused. Programs and their archives have private
/// keys for their self-tests, so these always get only a warning.
pub(crate) fn check_secrets(
    path: &Path,
    file: &[u8],
    allows_secrets: bool,
) -> anyhow::Result<Option<String>> {
    let Some(found) = secrets::find_unpacked(&path.to_string_lossy(), file) else { return Ok(None) };
    let is_text = secrets::is_text(file);
    let line = if is_text { format!(" in line {}", found.line) } else { String::new() };
    let finding =
        format!("`{}` has a {}{line}, and everybody on the switch", path.display(), found.kind.words());
    ensure!(!found.kind.signs(), "{finding} could read it: remove it, or name another file");
    let may_be_test_key = found.kind == Kind::PrivateKey && !is_text;
    ensure!(allows_secrets || may_be_test_key, "{finding} could read it: {REMEDY}");
    Ok(Some(format!("{finding} can read it")))
}

/// Refuses a secret in the kernel command `line`. Returns a warning for each tolerated secret.
///
/// A secret is tolerated with `allows_secrets`, or if the line `published` of an earlier version has it already.
///
/// # Errors
/// If a secret is not tolerated. The message names the first such secret, without its value.
pub fn check_arguments(line: &str, published: &str, allows_secrets: bool) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::new();
    for secret in secrets::in_arguments(line) {
        let finding = format!("{secret} has a password or a token, and everybody on the switch");
        ensure!(
            allows_secrets || secrets::in_arguments(published).any(|earlier| earlier == secret),
            "{finding} could read it on the kernel command line: {REMEDY}"
        );
        warnings.push(format!("{finding} can read it"));
    }
    Ok(warnings)
}

/// Refuses the `file` at `path` as the loader `name` if it is clearly none.
pub(crate) fn check_loader(name: &str, path: &Path, file: &[u8]) -> anyhow::Result<()> {
    // `loaders::refuse_secrets` judges the secrets that an option can permit.
    check_secrets(path, file, true)?;
    ensure!(
        ![model::secure_boot::SIGNED_IMAGE, model::secure_boot::SIGNED_KERNEL].contains(&name),
        "the name `{name}` is reserved for the images that Secure Boot signs: give the loader another"
    );
    ensure!(
        !(FOR_BIOS.iter().any(|ending| name.ends_with(ending)) && is_uefi_program(file)),
        "`{}` is a UEFI program, and a BIOS cannot start it as {name}: name a PXE program",
        path.display()
    );
    let arch = match name {
        ARM64_LOADER => object::Architecture::Aarch64,
        "snponly.efi" => object::Architecture::X86_64,
        _ => return Ok(()),
    };
    ensure!(
        PeFile64::parse(file).ok().is_none_or(|program| program.architecture() == arch),
        "`{}` is for another architecture than {name}: x86-64 loads snponly.efi, and arm64 loads {ARM64_LOADER}",
        path.display()
    );
    Ok(())
}

/// A string in the `bootfabric` binary, by which a file is recognised as bootfabric.
const OWN_MARK: &[u8] = b"/run/bootfabric";

/// Returns warnings about the `program` of a first stage, and about `loaders` with their names.
///
/// # Errors
/// If one of them cannot be read.
pub fn doubts<'a>(
    program: &Path,
    loaders: impl Iterator<Item = (&'a str, &'a Path)>,
) -> anyhow::Result<Vec<String>> {
    let mut doubts = Vec::new();
    let is_this = std::env::current_exe().is_ok_and(|own| own == program);
    if !is_this {
        let file = part(program)?;
        let path = program.display();
        if !contains(&file, OWN_MARK) {
            doubts.push(format!(
                "`{path}` is not bootfabric, so machines cannot boot this image: check --program"
            ));
        }
    }
    for (name, path) in loaders.filter(|(name, _)| name.ends_with(".efi")) {
        if !is_uefi_program(&part(path)?) {
            let path = path.display();
            doubts.push(format!(
                "`{path}` is no UEFI program, so firmware cannot start it as {name}: check --loader"
            ));
        }
    }
    Ok(doubts)
}

/// Whether the program at `path` was built from another commit than this one, as far as this one knows its commit.
pub fn is_other_build(path: &Path) -> bool {
    let commit = model::version::Version::own().commit;
    commit.zip(part(path).ok()).is_some_and(|(commit, file)| !contains(&file, commit.as_bytes()))
}

/// Checks the parts of a unified kernel image. Returns a warning if the initramfs has an unknown format.
///
/// # Errors
/// If a part cannot be read, is clearly something else, or has a secret that `allows_secrets` does not permit.
pub fn check_uki(uki: &Uki, allows_secrets: bool) -> anyhow::Result<Option<String>> {
    let kernel = part(&uki.kernel)?;
    let initrd = part(&uki.initrd)?;
    let stub = part(&uki.stub)?;
    kernel::bzimage::version(&kernel)
        .with_context(|| format!("`{}` cannot be booted: check --kernel", uki.kernel.display()))?;
    let path = uki.stub.display();
    // A stub finds the kernel by the name of its section.
    let program = PeFile64::parse(stub.as_slice()).ok().filter(|_| contains(&stub, b".linux"));
    let program = program.with_context(|| {
        format!("`{path}` is not a UEFI stub: use systemd's (Debian: apt install systemd-boot-efi)")
    })?;
    ensure!(
        program.section_table().iter().all(|section| section.raw_name() != b".linux"),
        "`{path}` has a kernel already: give --stub the stub alone"
    );
    check_arguments(&uki.cmdline, "", allows_secrets)?;
    check_secrets(&uki.initrd, &initrd, allows_secrets)?;
    let path = uki.initrd.display();
    ensure!(
        kernel::Format::of(&initrd).is_none() && !is_uefi_program(&initrd),
        "`{path}` is a kernel or a UEFI program: check --initrd"
    );
    let is_known = INITRAMFS.iter().any(|start| initrd.starts_with(start));
    Ok((!is_known).then(|| format!("`{path}` is neither a cpio archive nor compressed: check --initrd")))
}
