//! The plans that decide whether members vouch for machines: the field `admit`, and the closing of an open fabric.
//!
//! While members vouch, the fabric has an admission key. A running machine that would be left without a voucher gets an
//! ordinary membership first. An open fabric has no members: every node may join it. Closing it ends that.

use std::collections::BTreeSet;

use config::configuration::{Authority, Configuration};
use derive_more::Display;
use fabric::heads::Heads;
use fabric::trust::Head;
use model::identity::policy::Admit;

use crate::keys::exposure::recent_settings;
use crate::machines::{Machine, Stage};
use crate::members::{RunningMachine, plain_name};
use crate::plan::known::{Since, accept_running};
use crate::plan::{Decided, Names, Outcome, Plan, Planner, Question, require_contact};
use crate::publish::Signer;
use crate::request::Close;
use crate::view::View;

/// A note about admission.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display("These running machines become members: {_0}")]
    BecomeMembers(Names),
    #[display(
        "Warning: members stop vouching. After its next boot through the firmware, a machine without a lasting key waits \
         for `bootfabric member admit`, unless the list admits it. So does an installed machine that is off now."
    )]
    StopVouching,
    #[display("Note: from now on, members admit each machine that boots from the network.")]
    StartVouching,
    #[display(
        "Warning: these computers wait to be admitted, unless they have an operator key and you restart their `up`: {_0}"
    )]
    ComputersWait(Names),
    #[display(
        "Warning: these machines are not running. If one starts from its disk, or is in its firmware now, it waits for \
         `bootfabric member admit` or its next boot from the network: {_0}"
    )]
    OfflineWait(Names),
    #[display(
        "Warning: the site's DHCP server gives these machines their addresses behind a router. Unless a node gets their \
         DHCP requests too, they wait to be admitted at their next boot. To prevent that, give each its fixed `address`: {_0}"
    )]
    MayWait(Names),
}

/// The closing of an open fabric.
#[derive(Debug, Default)]
pub struct Closed {
    /// The files and password hashes of the configurations that everybody could read.
    pub secrets: BTreeSet<String>,
}

/// Whether the fabric has an admission key exactly if `configuration` lets members vouch.
#[must_use]
pub(super) fn matches(heads: &Heads, configuration: &Configuration) -> bool {
    if configuration.admits_by_voucher(heads) {
        heads.admission_key().is_some()
    } else {
        heads.admission_id().is_none()
    }
}

/// Signs or withdraws the admission key, as the configuration `next` says.
pub(super) fn follow(
    view: &View<'_>,
    signer: &mut Signer<'_>,
    next: &Configuration,
) -> anyhow::Result<Vec<Note>> {
    let heads = &view.fabric.heads;
    if matches(heads, next) {
        return Ok(Vec::new());
    }
    if next.admits_by_voucher(heads) {
        sign_key(view, signer)?;
        return Ok(vec![Note::StartVouching]);
    }
    require_contact(view, "")?;
    let mut running = view.lookups.presence()?.machines;
    running.retain(|machine| machine.is_vouched && heads.name_of(machine.node).is_none());
    let members = admit_running(signer, next, &running)?;
    signer.head(Head::ADMISSION_KEY.to_owned(), None)?;
    let notes = members.any().map(Note::BecomeMembers).into_iter().chain([Note::StopVouching]);
    Ok(notes.collect())
}

/// Signs a new admission key. An earlier one never returns, because former members know it.
fn sign_key(view: &View<'_>, signer: &mut Signer<'_>) -> anyhow::Result<()> {
    let key = view.lookups.new_secret()?.into_admission_key();
    key.heads().into_iter().try_for_each(|(name, target)| signer.head(name, Some(target)))
}

/// Signs a membership for each of the `running` machines, and returns their names. Of two with one name, the first gets it.
fn admit_running(
    signer: &mut Signer<'_>,
    configuration: &Configuration,
    running: &[RunningMachine],
) -> anyhow::Result<Names> {
    let mut names = BTreeSet::new();
    for machine in running {
        let name = machine.member_name(Some(configuration));
        if names.insert(name.clone()) {
            signer.head(Head::member(&name), Some(machine.node.0))?;
        }
    }
    Ok(names.iter().map(String::as_str).collect())
}

/// Plans the last step of `upgrade`: it closes an open fabric.
pub(super) fn close(planner: &mut Planner<'_>, request: &Close) -> Decided {
    let view = planner.view;
    if view.fabric.settings()?.private {
        return Ok((Plan::nothing(), Outcome::Plain));
    }
    if !request.all_off {
        require_contact(view, "")?;
    }
    let configuration = view.configuration()?;
    let mut signer = planner.signer()?;
    let running = view.lookups.presence()?.machines;
    let members = admit_running(&mut signer, configuration, &running)?;
    if let Some(node) = &view.node {
        // This computer's node gets its membership here, because it does not have the operator key when it restarts.
        signer.own_membership(&plain_name(&node.own.name, node.id), node.id)?;
    }
    let acceptance = accept_running(view, &mut signer, None, Since::EarlierProgram)?;
    if configuration.admit().is_none() {
        sign_key(view, &mut signer)?;
    }
    // Last, so that a node which gets only the first heads of the change stays open.
    signer.head(Admit::HEAD.to_owned(), Some(Admit::Members.target()))?;

    let own_mac = view.node.as_ref().and_then(|node| node.mac);
    let is_other_computer =
        |machine: &&Machine| machine.stage == Stage::Operator && machine.is_online && machine.mac != own_mac;
    let is_offline = |machine: &&Machine| {
        !machine.is_online
            && matches!(machine.stage, Stage::Running | Stage::Booting | Stage::Stalled | Stage::Unknown)
    };
    planner.note_all(members.any().map(Note::BecomeMembers));
    planner.note_all(acceptance.note());
    planner
        .note_all(Names::of(view.machines.iter().filter(is_other_computer)).any().map(Note::ComputersWait));
    planner.note_all(Names::of(view.machines.iter().filter(is_offline)).any().map(Note::OfflineWait));
    let may_wait =
        |machine: &&Machine| machine.stage != Stage::Operator && may_boot_unseen(configuration, machine);
    planner.note_all(Names::of(view.machines.iter().filter(may_wait)).any().map(Note::MayWait));
    let published =
        recent_settings(view.fabric).filter_map(|settings| view.fabric.configuration(&settings).ok());
    let closed = Closed { secrets: published.flat_map(|configuration| configuration.secrets()).collect() };
    if request.is_dry_run {
        return Ok((Plan::nothing(), Outcome::Closed(closed)));
    }
    let plan = Plan::new(view, signer, &request.allowed)?.asking([Question::Close]);
    Ok((plan, Outcome::Closed(closed)))
}

/// Whether nodes may miss the DHCP requests of `machine`, and no fixed `address` identifies it instead.
fn may_boot_unseen(configuration: &Configuration, machine: &Machine) -> bool {
    let Some(address) = machine.address.filter(|address| !configuration.link().network.contains(*address))
    else {
        return false;
    };
    match configuration.authority_at(address) {
        Some(Authority::Site) => !configuration.addresses_of(&machine.name).contains(&address),
        Some(_) => false,
        None => true,
    }
}
