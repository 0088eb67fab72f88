//! `bootfabric secure-boot sign`, `enrol` and `revoke`.

use std::path::PathBuf;

use anyhow::ensure;
use image::build_store::BuildStore;
use image::secure_boot::{Enrolment, Keys, read_option_roms};
use image::versions;
use model::secure_boot::{SignedImage, signed_images};
use operator::request::Request;
use serde_json::json;

use super::open;
use crate::cli::image::progress::Bars;
use crate::cli::image::{add, print_what_boots};
use crate::cli::output::{confirm, print_line};
use crate::cli::session::Session;
use crate::cli::target::TargetArgs;

/// The value of `--option-roms` that allows none.
const NO_ROMS: &str = "none";

#[derive(Debug, clap::Args)]
pub(super) struct SignArgs {
    /// NAME (the newest version) or NAME@VERSION
    #[arg(value_name = "IMAGE")]
    name: String,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each machine in setup mode that boots the new version enrols the keys, and
reboots. From then on its firmware starts only this fabric's images, and only
the option ROMs that you allow here. The NIC's boot code is often such
a ROM. Try one machine first.

ROMS is `none`, a file with one SHA-256 hash on each line, or the certificate
that signed them. docs/07-security/05-secure-boot.md helps to choose.")]
pub(super) struct EnrolArgs {
    /// The ROMs of NICs that may still run (repeatable)
    #[arg(long, value_name = "ROMS", required = true)]
    option_roms: Vec<PathBuf>,
    #[command(flatten)]
    kek: KekArgs,
    #[command(flatten)]
    sign: SignArgs,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each machine with Secure Boot adds the version's hash to its firmware, at once
or at its next boot. This changes the keys that TPMs derive, so an operator
must admit these machines again, unless members vouch for them.")]
pub(super) struct RevokeArgs {
    /// NAME@VERSION, which may be removed already
    #[arg(value_name = "IMAGE")]
    label: String,
    #[command(flatten)]
    kek: KekArgs,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct KekArgs {
    /// The private KEK [default: among the fabric's keys]
    #[arg(long, value_name = "FILE")]
    kek: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn sign(args: &SignArgs) -> anyhow::Result<()> {
    add_version(&Session::new(&args.target, false), &args.name, None)
}

pub(super) fn enrol(EnrolArgs { option_roms, kek, sign }: &EnrolArgs) -> anyhow::Result<()> {
    let session = Session::new(&sign.target, kek.yes);
    versions::find_built(&open(&session)?, &sign.name)?;
    let mut roms = Vec::new();
    for path in option_roms.iter().filter(|path| !path.as_os_str().eq_ignore_ascii_case(NO_ROMS)) {
        roms.extend(read_option_roms(path)?);
    }
    let enrolment = Keys::of(&sign.target.home()?).with_kek(kek.kek.clone()).enrolment(&roms)?;
    let allowed =
        if roms.is_empty() { "any option ROM" } else { "other option ROMs than those that you named" };
    eprintln!(
        "Warning: every machine in setup mode that boots the new version enrols this fabric's keys. Its firmware then \
         refuses other systems, and {allowed}. A machine whose network or graphics card needs one cannot boot, or shows \
         no menu, until its keys are reset by the BMC or a jumper. Only a machine with a TPM notices that in time."
    );
    ensure!(kek.yes || confirm("Create this version?")?, "nothing has changed");
    add_version(&session, &sign.name, Some(&enrolment))
}

/// Adds a version that differs only in its signed loaders.
fn add_version(session: &Session, name: &str, enrolment: Option<&Enrolment>) -> anyhow::Result<()> {
    let target = &session.target;
    let fabric = open(session)?;
    session.author.key()?;
    let (found, mut release) = versions::find_built(&fabric, name)?;
    release.version = versions::next_version(&fabric, &found.name, &found.version);
    let id = add(session, &BuildStore::create(&fabric)?, &mut release, enrolment, &Bars::default())?;
    if target.common.json {
        return session.print_json(&json!({ "id": id, "release": release }));
    }
    let name = &release.name;
    let version = &release.version;
    if enrolment.is_none() {
        print_line(&format!("image {name} {version} is signed"))?;
        return print_what_boots(target, id);
    }
    print_line(&format!("image {name} {version} is signed, and enrols the keys"))?;
    eprintln!("Try it on one machine first: give that image = \"{name}@{version}\" in the configuration.");
    Ok(())
}

pub(super) fn revoke(RevokeArgs { label, kek, target }: &RevokeArgs) -> anyhow::Result<()> {
    ensure!(
        label.contains('@'),
        "name one version, such as {label}@1: `bootfabric secure-boot status` lists them"
    );
    let session = Session::new(target, kek.yes);
    let fabric = open(&session)?;
    session.author.key()?;
    let keys = Keys::of(&target.home()?).with_kek(kek.kek.clone());
    let signed = signed_images(&fabric.heads).into_iter().filter(|image| image.label() == *label);
    let signed: Vec<SignedImage> = signed.collect();
    ensure!(
        !signed.is_empty(),
        "`{label}` was never signed: `bootfabric secure-boot status` lists the versions"
    );
    if signed.iter().any(|image| !image.revoked) {
        let mut updates = Vec::new();
        for image in &signed {
            updates.push((image.clone(), keys.revocation(image.sha256)?));
        }
        session.sign(Request::RevokeSigned { label: label.clone(), updates })?;
    }
    if session.wants_json() {
        return session
            .print_json(&json!({ "revoked": signed.iter().map(|image| image.sha256).collect::<Vec<_>>() }));
    }
    print_line(&format!(
        "{label} is revoked; `bootfabric config status` names machines whose firmware did not take that"
    ))
}
