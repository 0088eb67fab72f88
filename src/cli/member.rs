//! `bootfabric member`: the members of a fabric.
//!
//! The operator's key signs memberships here, and all nodes enforce them.

pub(super) mod identities;
pub(super) mod secrets;
mod show;

use clap::Subcommand;
use fabric::id::NodeId;
use linux::mac::Mac;
use model::identity::KeepIdentity;
use operator::plan::members::{Admitted, Revoked};
use operator::request::Request;

use super::output::{print_json, print_line};
use super::propose;
use super::session::{Pending, Session};
use super::target::{TargetArgs, may_have_machines};
pub(super) use identities::identity_lines;

/// The warning about `keep-identity always`.
pub(super) const WITHOUT_SECURE_BOOT: &str = "\
Warning: without Secure Boot, anybody on the switch can boot their own system on
a machine and take its key.";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List members and machines awaiting admission
    Ls(ListArgs),
    /// Admit one or all waiting machines
    #[command(after_help = "\
A waiting machine shows its id on its console; `bootfabric member ls` lists it.
Only the id is proven, so compare it where name and address are not enough.
The command also encrypts the machine's `encrypted` files for its key.

A name belongs to one machine. --replace takes it from a running one.
--waiting skips revoked keys and names: name such a machine to admit it again.
It also skips unknown machines, if the configuration lists any or has a secret.

An unlisted machine that you name is accepted: from then on it gets third-party
images, installation on a disk, and `scratch`. It need not wait for that: give
its name or its MAC address.")]
    #[command(args = propose::options())]
    Admit(AdmitArgs),
    /// Revoke a membership
    #[command(args = propose::options())]
    Revoke(RevokeArgs),
    /// Show or set when machines keep their key across reboots
    #[command(after_help = "\
A machine that keeps its key takes it from its TPM, else from a UEFI variable.
You admit it once, and its SSH host key stays the same.

Without Secure Boot, anybody on the switch can boot their own system on such a
machine and take its key. See docs/07-security/04-members.md.")]
    #[command(args = propose::options())]
    KeepIdentity(KeepArgs),
}

#[derive(Debug, clap::Args)]
struct ListArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// List waiting machines only
    #[arg(long)]
    waiting: bool,
}

#[derive(Debug, clap::Args)]
struct AdmitArgs {
    /// Name, id or MAC address of the machine
    #[arg(value_name = "MACHINE", required_unless_present = "waiting", conflicts_with = "waiting")]
    machine: Option<String>,
    /// Member name [default: as configured, or its own]
    #[arg(long, conflicts_with = "waiting")]
    name: Option<String>,
    /// Admit all waiting machines
    #[arg(long)]
    waiting: bool,
    /// Take the name from a running machine
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct RevokeArgs {
    /// Name or id of the member
    #[arg(value_name = "MEMBER")]
    member: String,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct KeepArgs {
    /// always, never, or auto: while Secure Boot is on
    #[arg(value_name = "WHEN", hide_possible_values = true)]
    when: Option<KeepIdentity>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let target = match &args.command {
        Command::Ls(args) => return list(args),
        Command::Admit(AdmitArgs { target, .. })
        | Command::Revoke(RevokeArgs { target, .. })
        | Command::KeepIdentity(KeepArgs { target, .. }) => target,
    };
    request(args).map_or(Ok(()), |request| Session::new(target, false).run(request))
}

/// Returns what the command asks to sign; `None` if it only reads.
pub(super) fn request(args: &Args) -> Option<Request> {
    match &args.command {
        Command::Ls(_) => None,
        Command::Admit(AdmitArgs { machine, name, replace, .. }) => {
            Some(Request::Admit { machine: machine.clone(), name: name.clone(), replace: *replace })
        }
        Command::Revoke(args) => Some(Request::RevokeMember { member: args.member.clone() }),
        Command::KeepIdentity(args) => Some(Request::KeepIdentity(args.when)),
    }
}

fn list(args: &ListArgs) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let members = show::read(&args.target, &fabric)?;
    let reported =
        identities::ask(&members.waiting.iter().collect::<Vec<_>>(), fabric.settings_with_port()?.http_port);
    let listing = show::listing(&members, &reported, args.waiting);
    if args.target.common.json {
        return print_json(&listing);
    }
    listing.lines().iter().try_for_each(|line| print_line(line))
}

/// Says which machines keep their key.
pub(super) fn meaning_of(when: KeepIdentity, is_private: bool) -> &'static str {
    match when {
        KeepIdentity::Always => "machines with a TPM or UEFI keep their key",
        KeepIdentity::Auto if is_private => "machines keep their key while Secure Boot is on",
        KeepIdentity::Auto => "in this open fabric, machines use neither the TPM nor UEFI variables",
        KeepIdentity::Never => "machines use neither the TPM nor UEFI variables",
    }
}

pub(super) fn present_identity(
    pending: &Pending<'_>,
    when: KeepIdentity,
    is_new: bool,
) -> anyhow::Result<()> {
    let fabric = pending.fabric();
    pending.commit()?;
    if pending.session.wants_json() {
        return pending.session.print_json(&serde_json::json!({ "keep_identity": when, "set": is_new }));
    }
    let meaning = meaning_of(when, fabric.settings()?.private);
    print_line(&format!("keep-identity is {}: {meaning}", when.word()))?;
    if is_new {
        print_line("It applies from each machine's next boot through its firmware.")?;
        if model::secure_boot::certificate(&fabric.heads).is_some() {
            print_line("Signed images contain the setting. For UEFI machines, sign a new version")?;
            print_line("(`bootfabric secure-boot sign IMAGE@VERSION`), and release it.")?;
        }
    }
    if when == KeepIdentity::Always {
        eprintln!("{WITHOUT_SECURE_BOOT}");
    }
    Ok(())
}

/// A membership that was changed.
#[derive(Debug, serde::Serialize)]
struct MembershipChange {
    name: String,
    node: Option<NodeId>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    may_lack_secrets: bool,
}

pub(super) fn present_admission(pending: &Pending<'_>, admitted: Admitted) -> anyhow::Result<()> {
    let session = pending.session;
    let Admitted { members, displaced, were_waiting, readers, identities } = admitted;
    let are_first = were_waiting && !may_have_machines(pending.fabric());
    pending.commit_then(|session| {
        if are_first {
            session.expect_first_peers();
        }
        session.report_reach();
    })?;
    record_revoked(session, displaced);
    identities::remember(&session.target.home()?, &identities);
    let joining = if were_waiting { readers.as_slice() } else { &[] };
    let failure = if readers.is_empty() { None } else { secrets::encrypt_for(session, joining).err() };
    if let Some(error) = &failure {
        eprintln!(
            "Warning: admitted machines lack their encrypted files: {error:#}. Once that is over, run `bootfabric config set` again."
        );
    }
    let changes = members.into_iter().map(|(name, node)| {
        let may_lack_secrets = failure.is_some() && readers.contains(&name);
        MembershipChange { name, node: Some(node), may_lack_secrets }
    });
    report(&changes.collect::<Vec<_>>(), session, "admitted")
}

pub(super) fn present_acceptance(pending: &Pending<'_>, mac: Mac) -> anyhow::Result<()> {
    pending.commit()?;
    let change = MembershipChange { name: mac.to_string(), node: None, may_lack_secrets: false };
    report(&[change], pending.session, "accepted")
}

pub(super) fn present_revocation(
    pending: &Pending<'_>,
    Revoked { mut names, nodes, macs }: Revoked,
) -> anyhow::Result<()> {
    pending.commit()?;
    record_revoked(pending.session, nodes);
    if names.is_empty() {
        names.extend(macs.iter().map(Mac::to_string));
    }
    let changes =
        names.into_iter().map(|name| MembershipChange { name, node: None, may_lack_secrets: false });
    report(&changes.collect::<Vec<_>>(), pending.session, "revoked")
}

/// Records the keys of `nodes` as revoked, except for nodes that are still members.
/// A failure is only a warning: it must not hold up the revocation itself.
pub(super) fn record_revoked(session: &Session, nodes: Vec<NodeId>) {
    if !nodes.is_empty()
        && let Err(error) = session.sign_quietly(Request::RecordRevoked(nodes))
    {
        eprintln!(
            "Warning: `member admit --waiting` will not recognise this key under another name: {error:#}"
        );
    }
}

fn report(done: &[MembershipChange], session: &Session, what: &str) -> anyhow::Result<()> {
    if session.wants_json() {
        return session.print_json(&done);
    }
    for MembershipChange { name, node, .. } in done {
        match node {
            Some(node) => print_line(&format!("{what} {name}  {node}"))?,
            None => print_line(&format!("{what} {name}"))?,
        }
    }
    Ok(())
}
