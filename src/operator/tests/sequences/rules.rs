//! What must hold after each step. The rules compare what the product did with what the [judge](crate::judge) says.

pub mod corrections;
pub mod in_force;
pub mod known;
pub mod policy;
pub mod present;
pub mod signing;
pub mod succession;
pub mod undo;
pub mod waves;

use std::collections::BTreeSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// What cannot be right is refused, unless a person has allowed it by name.
    HarmIsRefused,
    /// A plan names the machines for which the answer gets worse.
    EffectIsNamed,
    /// A command that does no harm is not refused for one.
    NoHarmNoRefusal,
    /// A machine that is marked as off or in repair delays and fails no command.
    MarksFailNothing,
    /// `image keep` removes no version that is pinned, that a machine runs or could return to, or that an unfinished
    /// rollout has.
    UsedVersionsStay,
    /// The right files undo the wrong ones.
    RightFilesUndo,
    /// Waves change nothing that a power failure or an old node sees, until `finish` does what `config set` would have done.
    WavesEndAsSet,
    /// A removal does not defeat a choice that its signer has not seen, unless there is a conflict, or the signer's side
    /// has used the version too.
    ChoiceSurvivesMeeting,
    /// Machines have the configuration that a conflict shows as in force, or that an operator has kept. No decision about
    /// it is lost without a conflict.
    DecisionsTakeEffect,
    /// When the last conflict is settled, the list admits its machines.
    SettlingRepairsList,
    /// `status` reports each machine in service that would not start, and no other.
    StatusReports,
    /// An operator's node starts with a version that machines boot.
    NodeStarts,
    /// What the policy for one group allows changes nothing for another machine.
    PolicyConfines,
    /// A renamed machine keeps its mark. Replaced hardware leaves no mark and no turn behind.
    NamesFollowHardware,
    /// Requires that `config replace` makes its files active. Unless members vouch, the old hardware is no member then.
    ReplacementIsComplete,
    /// Without `--group`, `rollout back` takes no finished rollout back that waves have followed.
    WayBackIsLatest,
    /// A repeated CI job does not deploy what a person has just undone.
    UndoneStaysUndone,
    /// The first `scratch` for all accepts the unlisted machines that run. Otherwise only a command that names one does.
    OnlyRunningAreAccepted,
}

#[derive(Debug)]
pub struct Violation {
    pub rule: Rule,
    pub text: String,
}

pub type RuleResult<T = ()> = Result<T, Violation>;

/// The notable situations of a sequence.
pub type Reached = BTreeSet<&'static str>;

impl Rule {
    /// Fails with `text` unless the rule `holds`.
    fn require(self, holds: bool, text: impl FnOnce() -> String) -> RuleResult {
        if holds { Ok(()) } else { Err(Violation { rule: self, text: text() }) }
    }
}
