//! Transfers the blobs of a built image from a proposer to an approver, who reads them and runs nothing.

use std::fs::File;
use std::io::{self, BufRead, Read, Write};

use anyhow::{Context, ensure};
use fabric::trust::Release;
use linux::squashfs::Tree;
use model::identity::policy::is_closed;
use model::units::human_bytes;
use operator::proposal::{Invalid, size_of};
use operator::publish::Fabric;

use crate::build_store::BuildStore;
use crate::first_stage::{self, PRIVATE, TRUST_ROOT};
use crate::progress::{Progress, Step};

/// The room that an image must leave in the approver's store, for heads and for the image that Secure Boot adds.
const RESERVE: u64 = 256 << 20;

/// Writes the blobs of `release`, which was built in `place`.
///
/// # Errors
/// If one cannot be read or written.
pub fn send(place: &BuildStore, release: &Release, output: &mut dyn Write) -> anyhow::Result<()> {
    for (role, blob) in release.roles() {
        let path = place.file(blob).with_context(|| format!("the {role} is missing in the store"))?;
        io::copy(&mut File::open(path)?, output)?;
    }
    Ok(())
}

/// Reads the blobs of `release` into `place`, and checks that machines of `fabric` could boot them.
///
/// # Errors
/// [`Invalid`], or if the image is for another fabric, or there is no room for it.
pub fn receive(
    fabric: &Fabric,
    place: &BuildStore,
    release: &Release,
    input: &mut dyn BufRead,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    ensure!(!model::foreign::is_release(release), Invalid::Damaged("its image is a foreign one".to_owned()));
    let size = size_of(release);
    let free = fabric.store.space()?.available;
    ensure!(
        size.saturating_add(RESERVE) <= free,
        "the image has {}, and the approver's store has room for {}: remove old versions there",
        human_bytes(size),
        human_bytes(free.saturating_sub(RESERVE))
    );
    progress.begin(Step::Store, Some(size));
    let path = place.directory()?.join("part");
    for (role, blob) in release.roles() {
        let copied = io::copy(&mut input.take(blob.size), &mut File::create_new(&path)?)?;
        ensure!(copied == blob.size, Invalid::cut(role));
        ensure!(place.adopt(&path, progress)? == *blob, Invalid::Damaged(format!("its {role} has changed")));
        // The store leaves the file if it has an equal one.
        let _ = std::fs::remove_file(&path);
    }
    progress.end();
    check(fabric, place, release)
}

fn check(fabric: &Fabric, place: &BuildStore, release: &Release) -> anyhow::Result<()> {
    let file = |blob| place.file(blob).context("a part of the image is missing in the store");
    Tree::of_file(&File::open(file(&release.root)?)?).context("machines could not read the proposed root")?;
    let first_stage = file(&release.first_stage)?;
    let read =
        |name| first_stage::read_file(&first_stage, name).context("cannot read the proposed first stage");
    let is_private = fabric.settings()?.private;
    let trust_root = fabric.trust_root;
    let says_private = read(PRIVATE)?.is_some();
    ensure!(
        read(TRUST_ROOT)? == Some(format!("{trust_root}\n").into_bytes())
            // In a closed fabric, the file `PRIVATE` need not match: members tell the machine that the fabric is private.
            && (says_private == is_private || is_closed(&fabric.heads)),
        "the image was built for another fabric: build it again with --trust-root and this fabric's keys/root.pub, and {} --private",
        if is_private { "with" } else { "without" }
    );
    Ok(())
}
