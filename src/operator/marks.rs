//! Marks: an operator's statement that a machine is off on purpose, in repair, or has just been switched on.
//!
//! A mark is the head `mark/NAME`. Its target is the hash of its kind, and its reason is the head's note.
//! So it needs no object, and commands for different machines never conflict.

mod excused;

use std::collections::BTreeMap;

use anyhow::ensure;
use config::configuration::names::fold;
use fabric::heads::Heads;
use fabric::id::Hash;
use fabric::trust::Head;
use rollout::operator::RolloutChange;
use rollout::status::{RolloutMachine, RolloutStatus};
use rollout::{Scope, State};
use serde::{Deserialize, Serialize};

pub use self::excused::MarkedMachines;
use crate::publish::{Draft, Intent, Signer};
use crate::rollouts;

/// Prefix of the heads.
pub(crate) const HEAD: &str = "mark/";
/// Longest reason in bytes. With the longest name of a machine, it leaves a head room for a short history.
pub const MAX_REASON: usize = 160;
/// The file in a store's directory in which its node remembers the marks that have ended.
pub const ENDS_FILE: &str = "marks.json";

/// The generations of marks, by the names of their machines in lower case.
pub type Generations = BTreeMap<String, u64>;

/// What a mark says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The machine is off until its next boot.
    Off,
    /// The machine was switched on, and its firmware has not asked for an address yet.
    On,
    /// The machine is out of service until an operator clears the mark.
    Repair,
}

impl Kind {
    /// Returns its name in commands.
    pub fn word(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::On => "on",
            Self::Repair => "repair",
        }
    }

    pub(crate) fn target(self) -> Hash {
        Hash::of(self.word().as_bytes())
    }

    pub(crate) fn of(head: &Head) -> Option<Self> {
        [Self::Off, Self::On, Self::Repair].into_iter().find(|kind| head.target == Some(kind.target()))
    }
}

/// The mark of a machine. Field names are an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// What it says.
    pub kind: Kind,
    /// Why; may be empty.
    pub reason: String,
    /// The name of the key that signed it.
    pub operator: String,
    /// Seconds since 1970 by the signer's clock.
    pub signed_at: Option<u64>,
}

pub(crate) fn head_name(machine: &str) -> String {
    format!("{HEAD}{}", machine.to_ascii_lowercase())
}

/// Returns the generation of the mark of `machine`; 0 if it never had one.
pub fn generation(heads: &Heads, machine: &str) -> u64 {
    heads.get(&head_name(machine)).map_or(0, |known| known.head.generation)
}

/// Returns the kind of the last mark of `machine`, even if a boot has ended it.
pub fn kind(heads: &Heads, machine: &str) -> Option<Kind> {
    Kind::of(&heads.get(&head_name(machine))?.head)
}

/// Returns the marks `off` and `on`, which end with a boot. It includes those that have ended already.
pub fn ended_by_boot(heads: &Heads) -> Generations {
    let mut marks = Generations::new();
    for known in heads.below(HEAD) {
        if let Some(machine) = known.head.name.strip_prefix(HEAD)
            && matches!(Kind::of(&known.head), Some(Kind::Off | Kind::On))
        {
            marks.insert(machine.to_owned(), known.head.generation);
        }
    }
    marks
}

/// Returns the mark of `machine`, unless a boot has ended it.
/// `booted_at` is the generation that the mark had when the machine last began to boot.
pub fn of(heads: &Heads, machine: &str, booted_at: u64) -> Option<Mark> {
    let known = heads.get(&head_name(machine))?;
    let kind = Kind::of(&known.head)?;
    let has_booted_since = known.head.generation == booted_at;
    if has_booted_since && kind != Kind::Repair {
        return None;
    }
    Some(Mark {
        kind,
        reason: known.note.clone(),
        operator: known.operator_name.clone(),
        signed_at: known.signed_at,
    })
}

/// Checks a reason, and returns it without the spaces around it.
///
/// # Errors
/// If it is too long, or no single line.
pub fn reason(text: &str) -> Result<String, String> {
    let text = text.trim();
    if text.len() > MAX_REASON || text.contains(char::is_control) {
        return Err(format!("a reason is one line of up to {MAX_REASON} bytes"));
    }
    Ok(text.to_owned())
}

/// Refuses `machines` that are marked as in repair, for a command that would mark them as off.
pub fn refuse_in_repair(heads: &Heads, machines: &[&str]) -> anyhow::Result<()> {
    let in_repair = fold(machines.iter().copied().filter(|name| kind(heads, name) == Some(Kind::Repair)));
    ensure!(
        in_repair.is_empty(),
        "{in_repair} is marked as in repair: end that with `bootfabric mark clear` first"
    );
    Ok(())
}

/// Signs the mark `new` for `machines`; `None` clears their marks. Only clearing ends a repair.
pub fn change(
    signer: &mut Signer<'_>,
    machines: &[&str],
    new: Option<Kind>,
    reason: &str,
    intent: Intent,
) -> anyhow::Result<()> {
    for name in machines {
        let old = kind(&signer.fabric.heads, name);
        let stays_in_repair = old == Some(Kind::Repair) && matches!(new, Some(Kind::Off | Kind::On));
        let stays_unmarked = old.is_none() && new.is_none();
        if !stays_in_repair && !stays_unmarked {
            let draft = signer.draft(head_name(name), new.map(Kind::target));
            signer.sign_draft(Draft { intent, note: reason.to_owned(), ..draft })?;
        }
    }
    Ok(())
}

/// The machines that one rollout continues without.
#[derive(Debug)]
pub struct Skipped {
    /// The group of the rollout.
    pub scope: Scope,
    /// The names of the machines.
    pub machines: Vec<String>,
}

/// Signs the changes that let rollouts continue without `machines` that get this `kind` of mark.
///
/// `skip` returns the change for a machine's place in its rollout.
pub fn skip_in_rollouts(
    signer: &mut Signer<'_>,
    statuses: &[RolloutStatus],
    machines: &[&str],
    kind: Option<Kind>,
    skip: fn(u32) -> RolloutChange,
) -> anyhow::Result<Vec<Skipped>> {
    let mut all = Vec::new();
    for status in statuses {
        let mut rollout = status.rollout.clone();
        let mut skipped = Vec::new();
        for (place, machine) in (0..).zip(&status.machines) {
            let is_selected = machines.iter().any(|name| name.eq_ignore_ascii_case(&machine.name));
            if is_selected && is_excused(status, machine, kind) {
                rollout = rollout.changed(skip(place))?;
                skipped.push(machine.name.clone());
            }
        }
        if !skipped.is_empty() {
            rollouts::adjust(signer, &status.scope, &rollout)?;
            all.push(Skipped { scope: status.scope.clone(), machines: skipped });
        }
    }
    Ok(all)
}

/// Whether a mark frees a rollout from waiting for a machine.
///
/// A machine that is switched off in the middle of its turn may hang in the new version. That must stop the rollout.
pub(crate) fn is_excused(status: &RolloutStatus, machine: &RolloutMachine, kind: Option<Kind>) -> bool {
    match kind {
        Some(Kind::Repair) => status.is_pending(machine) || status.is_stuck(machine),
        Some(Kind::Off) => {
            let is_in_service = matches!(machine.state, State::Waiting | State::Staged | State::Healthy);
            status.is_pending(machine) && is_in_service && !machine.unhealthy
        }
        Some(Kind::On) | None => false,
    }
}

#[cfg(test)]
mod tests {
    use fabric::trust::Settings;
    use rollout::Rollout;

    use super::*;
    use crate::home::Home;
    use crate::publish::Fabric;

    #[test]
    fn a_boot_ends_every_mark_but_that_of_a_repair() {
        let directory = tempfile::tempdir().unwrap();
        let home = Home::at(Some(&directory.path().join("fabric"))).unwrap();
        let trust_root = home.init(&Settings::default_for_bare_switch("test")).unwrap();
        let fabric = Fabric::of(home.store().unwrap(), trust_root).unwrap();
        let operator = home.operator().unwrap();
        let mut signer = Signer::new(&fabric, &operator);
        let name = "N".repeat(63);
        let why = "é".repeat(MAX_REASON / 2);
        change(&mut signer, &[&name], Some(Kind::Repair), &reason(&why).unwrap(), Intent::Decide).unwrap();
        change(&mut signer, &["n2"], Some(Kind::Off), "", Intent::Record).unwrap();
        signer.head(head_name("n3"), None).unwrap();
        let mut table = Heads::new(trust_root);
        for head in &signer.publication.heads {
            table.merge(head).unwrap();
        }

        assert_eq!(of(&table, &name, generation(&table, &name)).unwrap().reason, why);
        assert_eq!(of(&table, "n2", 0).unwrap().kind, Kind::Off);
        assert_eq!(
            [of(&table, "n2", generation(&table, "n2")), of(&table, "n3", 0), of(&table, "n4", 0)],
            [None, None, None]
        );
        assert!(reason(&format!("{why}x")).is_err() && reason("two\nlines").is_err());
    }

    #[test]
    fn switching_off_a_machine_on_trial_does_not_let_the_next_one_try() {
        let status = RolloutStatus {
            scope: Scope::all(),
            rollout: Rollout::default(),
            machines: Vec::new(),
            held_by_member: false,
            blocked: false,
            in_conflict: false,
            health_timeout: 0,
        };
        for (state, if_off) in [(State::Staged, true), (State::Starting, false), (State::Returned, false)] {
            let machine = RolloutMachine { state, ..RolloutMachine::default() };
            let excused =
                [Kind::Off, Kind::Repair, Kind::On].map(|kind| is_excused(&status, &machine, Some(kind)));
            assert_eq!(excused, [if_off, true, false], "{state:?}");
        }
    }
}
