//! Says what a machine would get after a power failure of everything.
//!
//! It follows the manual, and calls nothing of `cold_start`, `choice` or the plans. From the product it takes only the
//! signed data: heads, rollouts, the builds that they name, and the keys of the list.

use std::collections::BTreeSet;
use std::mem::discriminant;

use fabric::id::{NodeId, ObjectId};
use fabric::trust::{Arch, Head};
use model::builds::{self, BuildLookup};
use model::kernel_cmdline::value::default_name;
use model::settings::DHCP_STOP;
use rollout::{Action, Kind, Rollout};

use crate::files::{Dhcp, Files, IMAGE, Init, Loader, REPLACED, SPARE, mac};
use crate::table::{Shared, Table};

/// Why a machine would not start.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    DhcpStopped,
    /// The machine is unlisted, and nodes answer only listed machines.
    Unanswered,
    /// The pool has fewer addresses than there are machines.
    NoAddress,
    NoLoader,
    NotAdmitted,
    /// The version that was chosen for it does not exist.
    NoVersion(String),
    /// This version of its rollout does not exist, so it gets the released one.
    Replaced(String),
    /// This build lacks the program that its kernel arguments name.
    NoInit(ObjectId, Init),
    /// The machine reads the files of a version that is removed.
    Stranded,
}

impl Fault {
    /// Whether the version that was chosen does not exist.
    pub fn is_lost_version(&self) -> bool {
        matches!(self, Self::NoVersion(_) | Self::Replaced(_))
    }

    /// Whether a machine that has `old` is no worse off with this fault.
    fn is_covered_by(&self, old: &Self) -> bool {
        match (self, old) {
            (Self::Replaced(_), _) => old.is_lost_version(),
            (Self::NoInit(..), Self::NoVersion(_)) | (Self::NotAdmitted, Self::Unanswered) => true,
            _ => discriminant(self) == discriminant(old),
        }
    }
}

/// What a machine would get.
#[derive(Debug, Clone, Default)]
pub struct Answer {
    pub faults: BTreeSet<Fault>,
    /// The builds that it may boot. The first is the one before its turn in a rollout, and the last the one after it.
    pub releases: Vec<ObjectId>,
    /// Whether it has no build to boot before its turn, even if it has one for afterwards.
    pub lacks_first_build: bool,
    /// The build to which `rollout back` would return the machine after `finish`.
    pub way_back: Option<ObjectId>,
    /// The machine's key by the list.
    pub key: Option<NodeId>,
}

impl Answer {
    /// Returns the faults of a kind that it did not have `before`.
    pub fn new_faults(&self, before: &Self) -> Vec<&Fault> {
        let is_new = |fault: &&Fault| !before.faults.iter().any(|old| fault.is_covered_by(old));
        self.faults.iter().filter(is_new).collect()
    }

    /// Whether it had a build to start with `before`, and has none now. Its faults can be the same.
    pub fn loses_first_build(&self, before: &Self) -> bool {
        self.lacks_first_build && !before.lacks_first_build
    }

    /// Whether it has another fault than `before`, or has lost the first or the last build that it could boot.
    pub fn is_worse_than(&self, before: &Self) -> bool {
        let loses_last_build = self.releases.is_empty() && !before.releases.is_empty();
        self.loses_first_build(before) || loses_last_build || !self.faults.is_subset(&before.faults)
    }
}

/// Answers for `machine`, which `reads` a release from other nodes right now.
pub fn ask(shared: &Shared, table: &Table, machine: &str, reads: Option<ObjectId>) -> Answer {
    let files = &table.files;
    let mut answer = Answer::default();
    if table.heads().get(DHCP_STOP).is_some_and(|known| known.head.target.is_some()) {
        answer.faults.insert(Fault::DhcpStopped);
    }
    if files.refuses_strangers && !files.lists(machine) {
        answer.faults.insert(Fault::Unanswered);
    }
    if files.loader_of(machine) == Some(Loader::Mistyped) {
        answer.faults.insert(Fault::NoLoader);
    }
    if members_vouch(table) {
        if !gets_voucher(table, machine) && own_key(table, machine).is_none() {
            answer.faults.insert(Fault::NotAdmitted);
        }
    } else {
        if files.admits_listed && files.lists(machine) && !is_revoked(table, machine) {
            answer.key = shared.listed_key(table, files.name_of(machine));
        }
        if answer.key.is_none() && own_key(table, machine).is_none() {
            answer.faults.insert(Fault::NotAdmitted);
        }
    }
    choose_versions(table, machine, &mut answer);
    if let Some(init) = files.init_of(machine) {
        let lacking = answer.releases.iter().filter(|release| !shared.has_init(**release, init));
        answer.faults.extend(lacking.map(|release| Fault::NoInit(*release, init)));
    }
    // The builds of a version that differ only in their program have one root.
    let system = |id| table.fabric.release(id).unwrap().map(|release| model::builds::system_of(&release));
    let has_root =
        |id| table.has(id) || model::builds::releases(table.heads()).any(|other| system(other) == system(id));
    if reads.is_some_and(|release| !has_root(release)) {
        answer.faults.insert(Fault::Stranded);
    }
    answer
}

/// What decides whether the addresses suffice, besides the files.
pub struct Network {
    /// Whether the site's DHCP server answers.
    pub has_server: bool,
    /// The machines that nobody expects to boot, because of their marks.
    pub marked: BTreeSet<&'static str>,
    pub online: BTreeSet<&'static str>,
}

impl Network {
    /// Adds to the `answer` for `machine` that it may get no address.
    pub fn complete(&self, mut answer: Answer, files: &Files, machine: &str) -> Answer {
        let is_answered = |machine: &str| files.lists(machine) || !files.refuses_strangers;
        let uses_pool = files.dhcp.map_or(!self.has_server, |who| who == Dhcp::Fabric);
        let expected = &(&files.machines | &self.online) - &self.marked;
        let needed = expected.into_iter().filter(|machine| is_answered(machine)).count();
        if uses_pool && is_answered(machine) && files.pool.is_some_and(|size| size < needed) {
            answer.faults.insert(Fault::NoAddress);
        }
        answer
    }
}

/// Returns the key that an operator has admitted for `machine`. The model's machines keep such a key.
pub fn own_key(table: &Table, machine: &str) -> Option<NodeId> {
    if machine == REPLACED && member_name(table, SPARE) == REPLACED {
        return None;
    }
    table.heads().get(&Head::member(member_name(table, machine)))?.head.target.map(NodeId)
}

/// Returns the keys that an operator and the list have admitted for `machine`.
pub fn keys(shared: &Shared, table: &Table, machine: &str) -> impl Iterator<Item = NodeId> {
    own_key(table, machine).into_iter().chain(ask(shared, table, machine, None).key)
}

/// Returns the name under which operators admit and revoke the hardware `machine`.
pub fn member_name<'a>(table: &Table, machine: &'a str) -> &'a str {
    if machine == SPARE && table.files.lists(SPARE) && !members_vouch(table) { REPLACED } else { machine }
}

pub fn members_vouch(table: &Table) -> bool {
    table.heads().admission_id().is_some()
}

/// Whether operators let members vouch for `machine`. The model's files have no secret.
pub fn gets_voucher(table: &Table, machine: &str) -> bool {
    let is_listed = table.files.lists(machine);
    let name = if is_listed { table.files.name_of(machine).to_owned() } else { default_name(mac(machine)) };
    !is_revoked(table, &name) && !table.heads().is_machine_revoked(mac(machine).0)
}

pub fn is_revoked(table: &Table, machine: &str) -> bool {
    table.heads().is_withdrawn(&Head::member(member_name(table, machine)))
}

/// Applies the table "Which version machines boot". An order is for one boot, so the rows below it count too.
fn choose_versions(table: &Table, machine: &str, answer: &mut Answer) {
    let released = table.heads().object(&Head::image(IMAGE, Arch::X86_64));
    let mut chosen = Vec::new();
    let mut fallback = None;
    if let Some(version) = table.files.pin_of(machine).filter(|_| deciding_rollout(table, machine).is_none())
    {
        chosen.push((version, build(table, Head::CONFIG, version)));
    } else if table.settings.image.is_none() {
        chosen.push(("of any image", None));
    } else if let Some((group, rollout)) = deciding_rollout(table, machine) {
        let head = format!("{}{group}", rollout::HEAD);
        fallback = released;
        let old = build(table, &head, &rollout.from);
        match (&rollout.kind, rollout.action) {
            (Kind::Upgrade, Action::Finished) => answer.way_back = old,
            (Kind::Upgrade, _) => chosen.push((&rollout.from, old)),
            _ => {}
        }
        chosen.push((&rollout.to, build(table, &head, &rollout.to)));
    } else {
        chosen.push(("released", released));
    }
    answer.lacks_first_build = chosen[0].1.or(fallback).is_none();
    for (version, release) in chosen {
        answer.releases.extend(release.or(fallback));
        if release.is_none() {
            let fault = if fallback.is_some() { Fault::Replaced } else { Fault::NoVersion };
            answer.faults.insert(fault(version.to_owned()));
        }
    }
}

/// Returns the newest rollout of the groups of `machine`, or for a pinned machine its trial of a program.
pub fn deciding_rollout<'a>(table: &'a Table, machine: &str) -> Option<&'a (String, Rollout)> {
    if table.files.pin_of(machine).is_some() {
        return table.rollouts.iter().find(|(_, rollout)| rollout.is_trial_of(table.files.name_of(machine)));
    }
    let applies = |(group, rollout): &&(String, Rollout)| {
        matches!(rollout.kind, Kind::Upgrade | Kind::Back) && table.files.covers(group, machine)
    };
    table.rollouts.iter().filter(applies).max_by_key(|(group, rollout)| (rollout.number, group))
}

/// Returns the build that the signer of the head `decision` meant by `version`, if it still exists.
pub fn build(table: &Table, decision: &str, version: &str) -> Option<ObjectId> {
    match builds::look_up(table.heads(), decision, IMAGE, version, Arch::X86_64) {
        Some(BuildLookup::Release(release)) => Some(release),
        Some(BuildLookup::Removed | BuildLookup::NotReceived) => None,
        None => builds::find(table.heads(), IMAGE, version, Arch::X86_64),
    }
}
