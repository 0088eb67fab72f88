//! `bootfabric member`: the members of a private fabric.
//!
//! The operator's key signs memberships here, and all nodes enforce them.

mod identities;
mod listed;
mod show;

use anyhow::{bail, ensure};
use clap::Subcommand;
use compact::SortedSet;
use config::configuration::names::fold;
use config::list;
use fabric::id::NodeId;
use model::families::number_in;
use model::identity::{KeepIdentity, KeySource};
use operator::members::{
    Members, WaitingStatus, all_waiting, choose, displaced, plain_name, refuse_running,
    refuse_running_by_list, to_revoke,
};
use operator::plan::simple;
use operator::publish::{Fabric, Signer};
use operator::revoked;

use super::naming;
use super::output::{print_json, print_line};
use super::target::{TargetArgs, may_have_machines};
pub(super) use identities::identity_lines;
pub(super) use listed::describe_list;
use show::WITHDRAWN_KEY;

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

A name belongs to one machine. --replace takes it from a running one.
--waiting skips revoked keys and names: name such a machine to admit it again.")]
    Admit(AdmitArgs),
    /// Revoke a membership
    Revoke(RevokeArgs),
    /// Show or set when machines keep their key across reboots
    #[command(after_help = "\
A machine that keeps its key takes it from its TPM, else from a UEFI variable.
You admit it once, and its SSH host key stays the same.

Without Secure Boot, anybody on the switch can boot their own system on such a
machine and take its key. See docs/guide/private-fabric.md.")]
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
    /// Name or id of a waiting machine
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
    /// always, never, or auto: in a private fabric with Secure Boot on
    #[arg(value_name = "WHEN", hide_possible_values = true)]
    when: Option<KeepIdentity>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Ls(args) => list(args),
        Command::Admit(args) => admit(args),
        Command::Revoke(args) => revoke(args),
        Command::KeepIdentity(args) => keep_identity(args),
    }
}

/// Reads the fabric and its members.
fn open(target: &TargetArgs) -> anyhow::Result<(Fabric, Members)> {
    let fabric = target.open()?;
    show::read(target, &fabric).map(|members| (fabric, members))
}

fn list(args: &ListArgs) -> anyhow::Result<()> {
    let (fabric, members) = open(&args.target)?;
    let said =
        identities::ask(&members.waiting.iter().collect::<Vec<_>>(), fabric.settings_with_port()?.http_port);
    let listing = show::listing(&members, &said, args.waiting);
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

fn keep_identity(args: &KeepArgs) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let active = KeepIdentity::of(&fabric.heads);
    let when = args.when.unwrap_or(active);
    if when != active {
        let operator = args.target.home()?.operator()?;
        let mut signer = Signer::new(&fabric, &operator);
        signer.head(KeepIdentity::HEAD.to_owned(), Some(when.target()))?;
        args.target.publish(&fabric, signer.publication)?;
    }
    if args.target.common.json {
        return args.target.print_json(&serde_json::json!({ "keep_identity": when, "set": when != active }));
    }
    let meaning = meaning_of(when, fabric.settings()?.private);
    print_line(&format!("keep-identity is {}: {meaning}", when.word()))?;
    if when != active {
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
}

fn admit(args: &AdmitArgs) -> anyhow::Result<()> {
    let operator = args.target.home()?.operator()?;
    let (fabric, mut members) = open(&args.target)?;
    let mut chosen = match &args.machine {
        Some(typed) => {
            let name = args.name.as_deref();
            match choose(typed, name, &members) {
                Ok(machine) => vec![machine],
                // The operator may have typed an address, or another form of the name.
                Err(error) => match choose(&waiting_name(typed, &fabric, &members), name, &members) {
                    Ok(machine) => vec![machine],
                    Err(_) => return Err(error),
                },
            }
        }
        None => {
            ensure!(!members.waiting.is_empty(), "no machine waits to be admitted");
            skip_revoked(&mut members);
            all_waiting(&members)?
        }
    };
    if let Some((name, _)) = chosen.iter().find(|(name, _)| list::is_listed(name)) {
        bail!("the name `{name}` is reserved for the configuration's list: choose another with --name");
    }
    chosen.iter().try_for_each(|(name, _)| refuse_running_by_list(name, &members))?;
    if !args.replace {
        chosen.iter().try_for_each(|(name, node)| refuse_running(name, *node, &members))?;
    }
    let is_chosen = |waiting: &&WaitingStatus| chosen.iter().any(|(_, node)| *node == waiting.node);
    let asked: Vec<_> = members.waiting.iter().filter(is_chosen).collect();
    let are_first = !asked.is_empty() && !may_have_machines(&fabric);
    let mut said = identities::ask(&asked, fabric.settings_with_port()?.http_port);
    chosen.retain(|(name, node)| {
        let is_withdrawn = said.get(node).is_some_and(|identity| identity.source == KeySource::List);
        if is_withdrawn {
            eprintln!("{name} is not admitted: {WITHDRAWN_KEY}");
        } else if let Some(why) = members.revoked.get(node) {
            eprintln!("Warning: {name} is admitted again, although {why}");
        }
        !is_withdrawn
    });
    ensure!(!chosen.is_empty(), "nothing was changed");
    let plan = simple::admit(&args.target.view_for_warnings(&fabric), &operator, &chosen)?;
    let displaced = displaced(&chosen, args.waiting, &members);
    let admitted = chosen.into_iter().map(|(name, node)| MembershipChange { name, node: Some(node) });
    let admitted: Vec<_> = admitted.collect();
    args.target.carry_out_quietly(&fabric, plan)?;
    if are_first {
        args.target.expect_first_peers();
    }
    args.target.report_reach();
    record_revoked(&args.target, displaced);
    said.extend(members.members.into_iter().filter_map(|member| member.node.zip(member.identity)));
    identities::remember(&args.target.home()?, &said);
    note_encrypted_files(&fabric, &admitted);
    report(&admitted, &args.target, "admitted")
}

/// Says which of the `admitted` machines need their files encrypted again.
fn note_encrypted_files(fabric: &Fabric, admitted: &[MembershipChange]) {
    let Ok(configuration) = fabric.settings().and_then(|settings| fabric.configuration(&settings)) else {
        return;
    };
    let readers: SortedSet<String> =
        configuration.readers().into_values().flatten().map(str::to_ascii_lowercase).collect();
    let names = fold(admitted.iter().map(|it| it.name.as_str()).filter(|name| readers.contains(*name)));
    if !names.is_empty() {
        eprintln!(
            "Note: a new key cannot read encrypted files. Run `bootfabric config set` again for {names}"
        );
    }
}

/// Returns the name of the waiting machine that `typed` means; else an empty one.
fn waiting_name(typed: &str, fabric: &Fabric, members: &Members) -> String {
    let mut directory = naming::configured(fabric);
    for WaitingStatus { name, mac, address, .. } in &members.waiting {
        directory.add_seen(name, mac, Some(number_in(*address)));
    }
    let name = directory.name(typed);
    let waiting = members.waiting.iter().find(|waiting| waiting.name.eq_ignore_ascii_case(name));
    waiting.map(|waiting| waiting.name.clone()).unwrap_or_default()
}

/// Takes the revoked machines out of those that wait, and names them.
fn skip_revoked(members: &mut Members) {
    members.waiting.retain(|WaitingStatus { name, node, .. }| {
        let Some(why) = members.revoked.get(node) else { return true };
        eprintln!(
            "{} is not admitted: {why}. To admit it: bootfabric member admit {node}",
            plain_name(name, *node)
        );
        false
    });
}

/// Records the keys of those `nodes` as revoked that are no members any more.
/// A failure is only a warning: it must not hold up the revocation itself.
pub(super) fn record_revoked(target: &TargetArgs, nodes: Vec<NodeId>) {
    let record = |nodes: SortedSet<NodeId>| {
        let fabric = target.open()?;
        let operator = target.home()?.operator()?;
        let mut signer = Signer::new(&fabric, &operator);
        for node in nodes.into_iter().filter(|node| !fabric.heads.admits(*node)) {
            if let Some(head) = revoked::record(&fabric.heads, node, true) {
                signer.sign(head)?;
            }
        }
        target.publish_quietly(&fabric, signer.publication)
    };
    if !nodes.is_empty()
        && let Err(error) = record(nodes.into_iter().collect())
    {
        eprintln!(
            "warning: `member admit --waiting` will not recognise this key under another name: {error:#}"
        );
    }
}

fn revoke(args: &RevokeArgs) -> anyhow::Result<()> {
    let operator = args.target.home()?.operator()?;
    let (fabric, members) = open(&args.target)?;
    let mut revoked = to_revoke(&args.member, &members);
    if revoked.is_empty() {
        revoked = to_revoke(&naming::configured(&fabric).name(&args.member).to_ascii_lowercase(), &members);
    }
    ensure!(
        !revoked.is_empty(),
        "no member is called `{}`: `bootfabric member ls` shows the members",
        args.member
    );
    let keys =
        members.members.iter().filter(|it| revoked.contains(&it.name)).filter_map(|it| it.node).collect();
    let view = args.target.view_for_warnings(&fabric);
    args.target.carry_out(&fabric, simple::revoke(&view, &operator, &revoked)?)?;
    let revoked: Vec<_> = revoked.into_iter().map(|name| MembershipChange { name, node: None }).collect();
    record_revoked(&args.target, keys);
    if view.choices().is_ok_and(|choices| choices.configuration.admits_listed()) {
        eprintln!(
            "Warning: every member could read the keys of all listed machines. If this one is in the wrong hands, \
             see \"After a theft\" in docs/guide/private-fabric.md."
        );
    }
    report(&revoked, &args.target, "revoked")
}

fn report(done: &[MembershipChange], target: &TargetArgs, what: &str) -> anyhow::Result<()> {
    if target.common.json {
        return target.print_json(&done);
    }
    for MembershipChange { name, node } in done {
        match node {
            Some(node) => print_line(&format!("{what} {name}  {node}"))?,
            None => print_line(&format!("{what} {name}"))?,
        }
    }
    Ok(())
}
