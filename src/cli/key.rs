//! `bootfabric key`: the operator keys of a fabric.
//!
//! The root key signs grants and revocations here, and all nodes enforce them.
//! A *grant* is the root key's statement that an operator key may sign for the fabric.

mod revoke;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, ensure};
use clap::Subcommand;
use fabric::trust::{Grant, OperatorId, RootKey};
use model::text::Table;
use operator::home::Home;
use operator::keys::{self, Key, check_name};
use operator::publish::Fabric;
use operator::request::Request;

use super::output::{print_json, print_line, print_table};
use super::session::Session;
use super::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
A second administrator, without sending a private key:
  bob$ bootfabric key request
  ann$ bootfabric key add bob PUBLIC-KEY
  bob$ bootfabric key accept GRANT
  bob$ bootfabric restore --peer ADDRESS

Your operator key was stolen:
  bootfabric key replace NEW-NAME
  bootfabric key revoke OLD-NAME

`add`, `replace` and `revoke` need the root key. The root key itself cannot be
revoked: if it is stolen, create a new fabric. See docs/07-security/03-keys.md.")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the operator keys
    Ls(TargetArgs),
    /// Create a key on this computer and print its public half
    Request(LocalArgs),
    /// Allow the key of another administrator to sign
    Add(AddArgs),
    /// Store the grant that `key add` printed for this computer's key
    Accept(AcceptArgs),
    /// Give this computer a new key; the old one stays valid until revoked
    Replace(ReplaceArgs),
    /// Revoke a key on all nodes, for ever
    Revoke(revoke::Args),
}

/// Options of commands that use only the keys of this computer.
#[derive(Debug, clap::Args)]
struct LocalArgs {
    /// The fabric's directory [default: see `init --help`]
    #[arg(long, value_name = "DIR")]
    fabric: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Options of commands that sign with the root key.
#[derive(Debug, clap::Args)]
struct RootArgs {
    /// The root key [default: keys/root.key]
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct AddArgs {
    /// Name of the key, as `config log` shows it
    #[arg(value_parser = parse_name)]
    name: String,
    /// Public key from `key request`
    #[arg(value_name = "PUBLIC-KEY", value_parser = parse_key)]
    key: OperatorId,
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    root: RootArgs,
}

#[derive(Debug, clap::Args)]
struct AcceptArgs {
    /// Grant from `key add`; it may be split into lines
    #[arg(required = true)]
    grant: Vec<String>,
    #[command(flatten)]
    local: LocalArgs,
}

#[derive(Debug, clap::Args)]
struct ReplaceArgs {
    /// Name of the new key
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    root: RootArgs,
}

fn parse_name(name: &str) -> Result<String, String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._@-".contains(c);
    if name.eq_ignore_ascii_case(RootKey::NAME) {
        return Err("this name stands for the root key: choose another".into());
    }
    // A public key has 64 digits, so swapped arguments are refused.
    if !(1..64).contains(&name.len()) || !name.chars().all(is_plain) {
        return Err("expected a name of 1 to 63 letters, digits and . _ @ -".into());
    }
    Ok(name.to_owned())
}

fn parse_key(text: &str) -> Result<OperatorId, String> {
    text.trim()
        .parse()
        .map_err(|_| "expected the 64 hexadecimal digits that `bootfabric key request` prints".into())
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Ls(target) => list(target),
        Command::Request(args) => request(args),
        Command::Add(args) => add(args),
        Command::Accept(args) => accept(args),
        Command::Replace(args) => replace(args),
        Command::Revoke(args) => revoke::run(args),
    }
}

impl RootArgs {
    /// Returns the fabric and its root key.
    fn open(&self, session: &Session) -> anyhow::Result<(Fabric, Arc<RootKey>)> {
        let home = self.target.home()?;
        let fabric = session.open()?;
        let root = home.keys().root_key(self.root_key.as_deref())?;
        ensure!(root.public() == fabric.trust_root, "this is the root key of another fabric");
        // Only check that there are settings. A thief may have signed unreadable ones, which must not stop a revocation.
        fabric.settings_id()?;
        Ok((fabric, Arc::new(root)))
    }
}

fn list(target: &TargetArgs) -> anyhow::Result<()> {
    let fabric = target.open()?;
    let keys = keys::list(&fabric, target.home()?.operator().ok().as_ref());
    if target.common.json {
        return print_json(&keys);
    }
    print_line(&format!("operator keys of fabric {}", fabric.trust_root.fingerprint()))?;
    let mut table = Table::indented();
    for Key { name, fingerprint, revoked, own, .. } in keys {
        let state = if revoked { "revoked" } else { "valid" };
        let own = if own { ", this computer" } else { "" };
        table.row(&[&name, &fingerprint, &format!("{state}{own}")]);
    }
    print_table(&table)
}

fn request(args: &LocalArgs) -> anyhow::Result<()> {
    let home = Home::at(args.fabric.as_deref())?;
    if let Ok(operator) = home.operator() {
        anyhow::bail!(
            "{} already has the operator key `{}`: to request another, name a new directory with --fabric",
            home.path().display(),
            operator.grant().name()
        );
    }
    let key = home.keys().request()?;
    if args.json {
        return print_json(&serde_json::json!({ "key": key, "fingerprint": key.fingerprint() }));
    }
    let fingerprint = key.fingerprint();
    let keys = home.keys();
    eprintln!("The private key {fingerprint} stays in {}.", keys.path().display());
    eprintln!("Ask the holder of the root key to run this, with your name:");
    print_line(&format!("bootfabric key add NAME {key}"))
}

fn add(args: &AddArgs) -> anyhow::Result<()> {
    let session = Session::new(&args.root.target, args.yes);
    let (fabric, root) = args.root.open(&session)?;
    session.sign(Request::AddKey { root: root.clone(), name: args.name.clone(), key: args.key })?;
    let grant = hex::encode(root.grant(args.key, &args.name)?.bytes());
    let name = &args.name;
    let fingerprint = args.key.fingerprint();
    if args.root.target.common.json {
        return session.print_json(
            &serde_json::json!({ "name": name, "key": args.key, "fingerprint": fingerprint, "grant": grant }),
        );
    }
    eprintln!(
        "The key `{name}` ({fingerprint}) may sign for the fabric {}.",
        fabric.trust_root.fingerprint()
    );
    eprintln!("Send this command to its owner; it contains no secret:");
    print_line(&format!("bootfabric key accept {grant}"))
}

fn accept(args: &AcceptArgs) -> anyhow::Result<()> {
    let home = Home::at(args.local.fabric.as_deref())?;
    let text: String = args.grant.iter().flat_map(|part| part.split_whitespace()).collect();
    let grant = hex::decode(text).ok().and_then(|bytes| Grant::decode(&bytes).ok());
    let grant =
        grant.context("this is not a whole grant: copy all the digits that `bootfabric key add` printed")?;
    ensure!(
        home.has_keys(),
        "there is no key in {}: run this command where you ran `bootfabric key request`",
        home.path().display()
    );
    home.check_store(&grant.root())?;
    let operator = home.keys().accept(grant)?;
    let name = operator.grant().name();
    let root = operator.trust_root();
    if args.local.json {
        return print_json(&serde_json::json!({ "name": name, "trust_root": root }));
    }
    print_line(&format!("this computer signs as `{name}` for the fabric {}", root.fingerprint()))?;
    next_step(&home)
}

fn replace(args: &ReplaceArgs) -> anyhow::Result<()> {
    let target = &args.root.target;
    let home = args.root.target.home()?;
    let session = Session::new(target, false);
    let old = home.operator().ok();
    // Before `bootfabric restore`, the directory has no fabric, and at most keys.
    let has_fabric = home.has_keys() && (home.has_content()? || target.common.store.is_some());
    let (fabric, root, mut keys) = if has_fabric && home.trust_root().is_ok() {
        let (fabric, root) = args.root.open(&session)?;
        let keys = keys::list(&fabric, old.as_ref());
        (Some(fabric), root, keys)
    } else {
        let own = old.iter().map(|old| Key::new(old.grant().name(), old.grant().operator()));
        (None, Arc::new(home.keys().root_key(args.root.root_key.as_deref())?), own.collect())
    };
    check_name(&args.name, &keys)?;
    if fabric.is_none() {
        home.check_store(&root.public())?;
    }
    let key = home.keys().replace_operator(&root, &args.name)?.grant().operator();
    keys.push(Key::new(&args.name, key));
    if fabric.is_some() {
        session
            .sign(Request::ListKeys { root, keys })
            .context("the new key works, but other nodes do not list it yet")?;
    }
    if target.common.json {
        let mut own = Key::new(&args.name, key);
        own.own = true;
        return session.print_json(&own);
    }
    print_line(&format!("this computer signs as `{}` ({})", args.name, key.fingerprint()))?;
    if fabric.is_none() {
        next_step(&home)?;
    }
    let is_valid = |old: &OperatorId| fabric.as_ref().is_none_or(|fabric| !fabric.heads.is_revoked(*old));
    let Some(old) = old.map(|old| old.grant().operator()).filter(is_valid) else { return Ok(()) };
    if fabric.is_some() {
        let old = old.fingerprint();
        return print_line(&format!("The old key is valid until you run: bootfabric key revoke {old}"));
    }
    // The fabric may not list the old key yet. Only the whole public key selects such a key.
    let fingerprint = old.fingerprint();
    print_line(&format!("The old key ({fingerprint}) is valid until you run: bootfabric key revoke {old}"))
}

/// Says how a directory that has only keys gets the fabric.
fn next_step(home: &Home) -> anyhow::Result<()> {
    if home.has_content()? {
        return Ok(());
    }
    print_line("Next: fetch the fabric from a running machine with `bootfabric restore --peer ADDRESS`.")
}
