//! `bootfabric secure-boot`: switches Secure Boot on and off, and shows and exports its keys.

mod versions;

use std::path::PathBuf;

use anyhow::{Context, ensure};
use fabric::id::Hash;
use image::secure_boot::{Keys, Role, Token};
use linux::efi::signatures::{self, Entry};
use model::secure_boot::{self, SIGNED_IMAGE};
use model::text::Table;
use operator::cold_start::ColdStart;
use operator::home::Home;
use operator::plan::secure_boot::{check_enable, require};
use operator::publish::Fabric;
use operator::request::Request;
use serde_json::json;

use super::invocation::message_option;
use super::output::{print_json, print_line, print_table};
use super::session::Session;
use super::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
First steps:
  bootfabric secure-boot init              create keys; new images are signed
  bootfabric image build base.toml
  bootfabric secure-boot enrol base --option-roms none

Then give the new version to one machine in setup mode, which enrols the keys.
docs/07-security/05-secure-boot.md describes the steps and their risks.")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create the keys, and sign all new images
    #[command(arg = message_option())]
    Init(InitArgs),
    /// Show the keys, and which versions are signed
    Status(TargetArgs),
    /// Create a signed version of an existing image
    #[command(arg = message_option())]
    Sign(versions::SignArgs),
    /// Create a version that enrols the keys in the firmware
    #[command(arg = message_option())]
    Enrol(versions::EnrolArgs),
    /// Write the certificates, for a firmware's menu or a BMC
    Export(ExportArgs),
    /// Make all machines refuse a signed version for ever
    #[command(arg = message_option())]
    Revoke(versions::RevokeArgs),
    /// Stop signing images; the keys stay
    #[command(arg = message_option())]
    Off(OffArgs),
}

#[derive(Debug, clap::Args)]
struct InitArgs {
    /// Sign with this key in a PKCS#11 token
    #[arg(long, value_name = "URI", requires = "db_certificate")]
    db_key: Option<String>,
    /// The certificate of that key
    #[arg(long, value_name = "FILE", requires = "db_key")]
    db_certificate: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct ExportArgs {
    /// Output directory
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct OffArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Init(args) => init(args),
        Command::Status(target) => status(&Session::new(target, false)),
        Command::Sign(args) => versions::sign(args),
        Command::Enrol(args) => versions::enrol(args),
        Command::Export(args) => export(args),
        Command::Revoke(args) => versions::revoke(args),
        Command::Off(args) => off(args),
    }
}

/// Opens a fabric that has Secure Boot.
fn open(session: &Session) -> anyhow::Result<Fabric> {
    let fabric = session.open()?;
    require(&fabric.heads)?;
    Ok(fabric)
}

/// Makes the keys for Secure Boot, unless they exist. Returns the hash of their certificate.
pub(super) fn prepare_keys(home: &Home, fabric: &Fabric, token: Option<&Token>) -> anyhow::Result<Hash> {
    home.operator()?;
    check_enable(&fabric.heads)?;
    let keys = Keys::of(home);
    if keys.exist() {
        let old = keys.file(Role::Db, "crt");
        ensure!(
            token.is_none(),
            "there are keys already: to make new ones, move {} and the files beside it away",
            old.display()
        );
        keys.check_key().context("Secure Boot stays off: restore its keys from a backup")?;
    } else {
        keys.create(&fabric.settings()?.name, token)?;
    }
    Ok(Hash::of(&keys.certificate(Role::Db)?))
}

fn init(InitArgs { db_key, db_certificate, target }: &InitArgs) -> anyhow::Result<()> {
    let token =
        db_key.clone().zip(db_certificate.clone()).map(|(uri, certificate)| Token { uri, certificate });
    let home = target.home()?;
    let session = Session::new(target, false);
    let fabric = session.open()?;
    let keys = Keys::of(&home);
    let had_keys = keys.exist();
    let certificate = prepare_keys(&home, &fabric, token.as_ref());
    match certificate.and_then(|certificate| session.sign(Request::EnableSecureBoot(certificate))) {
        Err(error) if !had_keys && keys.exist() => {
            return Err(error.context("the keys are made, and the same command will use them"));
        }
        done => done?,
    };
    status(&session)?;
    if had_keys {
        eprintln!("The keys that the fabric had before sign again. No firmware has changed.");
        return Ok(());
    }
    eprintln!(
        "The keys are new, and no firmware has them yet. Back them up (`bootfabric backup`), then move {} and {} to a \
         safe place.",
        keys.file(Role::Pk, "key").display(),
        keys.file(Role::Kek, "key").display()
    );
    Ok(())
}

fn status(session: &Session) -> anyhow::Result<()> {
    let target = &session.target;
    let fabric = target.open()?;
    let keys = Keys::of(&target.home()?);
    let certificate = secure_boot::certificate(&fabric.heads);
    let signed = secure_boot::signed_images(&fabric.heads);
    let versions = image::versions::list(&fabric)?;
    let is_unsigned = |version: &&image::versions::Version| {
        version.release.as_ref().is_some_and(|release| secure_boot::loader(release, SIGNED_IMAGE).is_none())
    };
    let unsigned: Vec<_> = versions
        .iter()
        .filter(is_unsigned)
        .filter(|version| version.is_booted())
        .map(image::versions::Version::label)
        .collect();
    let can_sign = certificate.is_some() && image::secure_boot::check(&fabric, &keys, "").is_ok();
    if target.common.json {
        let on = certificate.is_some();
        return session.print_json(
            &json!({ "on": on, "can_sign": can_sign, "signed": signed, "unsigned": unsigned, "old_nodes": [] }),
        );
    }
    if certificate.is_none() {
        return print_line("Secure Boot is off: `bootfabric secure-boot init` switches it on.");
    }
    print_line("Secure Boot is on: new versions are signed, and UEFI machines start them.")?;
    let mut table = Table::indented();
    for image in &signed {
        let exists = versions.iter().any(|version| version.label() == image.label());
        let state = match image {
            _ if image.revoked => "revoked",
            _ if !exists => "removed, but firmware still starts it",
            _ if image.replaced_keys => "signed with replaced keys",
            _ if image.enrols => "signed, enrols the keys",
            _ => "signed",
        };
        table.row(&[&image.label(), &image.sha256.short(), &state]);
    }
    print_table(&table)?;
    if let Ok(choices) = fabric.choices() {
        for flaw in ColdStart::of(&choices).secure_boot_flaws(&|id| fabric.release(id).ok()?) {
            eprintln!("{flaw}");
        }
    }
    if let Err(error) = image::secure_boot::check(&fabric, &keys, "") {
        eprintln!("This computer cannot sign: {error:#}");
    }
    Ok(())
}

fn export(ExportArgs { directory, target }: &ExportArgs) -> anyhow::Result<()> {
    let heads = target.open()?.heads;
    require(&heads)?;
    let certificate = secure_boot::certificate(&heads);
    let keys = Keys::of(&target.home()?);
    let mut files = Vec::new();
    if let Some(certificate) = certificate {
        keys.check_certificate(certificate)?;
    }
    for role in Role::ALL {
        let der = keys.certificate(role)?;
        let pem = std::fs::read(keys.file(role, "crt"))?;
        let list = signatures::encode(&[Entry::Certificate(der.clone())]);
        let forms = [("pem", pem), ("cer", der), ("esl", list)];
        files.extend(forms.map(|(ending, bytes)| (directory.join(format!("{role}.{ending}")), bytes)));
    }
    if let Some((other, _)) =
        files.iter().find(|(path, bytes)| std::fs::read(path).is_ok_and(|old| old != *bytes))
    {
        anyhow::bail!("{} exists with other content: name another directory", other.display());
    }
    std::fs::create_dir_all(directory).with_context(|| format!("cannot make {}", directory.display()))?;
    for (path, bytes) in &files {
        std::fs::write(path, bytes).with_context(|| format!("cannot write {}", path.display()))?;
    }
    if target.common.json {
        return print_json(&json!({ "files": files.iter().map(|(path, _)| path).collect::<Vec<_>>() }));
    }
    eprintln!(
        "Firmware with only these keys refuses the option ROMs of cards, and may not boot: docs/07-security/05-secure-boot.md."
    );
    print_line(&format!(
        "wrote the certificates db, KEK and PK to {}; enrol them in this order",
        directory.display()
    ))
}

fn off(OffArgs { yes, target }: &OffArgs) -> anyhow::Result<()> {
    let session = Session::new(target, *yes);
    session.sign(Request::DisableSecureBoot)?;
    status(&session)
}
