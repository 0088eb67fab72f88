//! What a person must confirm before a plan is published.

use fabric::id::NodeId;
use model::text::Printable;
use rollout::Scope;

use crate::names::Names;
use crate::plan::set_config::Losses;

/// A question that must be answered with yes.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "the text of each question describes it")]
pub enum Question {
    Sign,
    SignUndoing(Box<Losses>),
    ReturnToReverted { first: u64, reverted: u64 },
    StartRollout,
    Reboot,
    Upgrade,
    Close,
    GoBack { scope: Scope, what: String, max_down: u32 },
    FinishAnyway(String),
    RemoveVersions(String),
    CutPower(Names),
    BootOnce { machines: Names, image: String, cuts_power: bool },
    AdmitSuccessor { node: NodeId, name: String },
    RevokeKey(String),
    StopSigning,
    RevokeSigned(String),
    Approve(String),
}

/// When a question is put to a person.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asked {
    /// Unless the command has `--yes`. A script without that fails.
    UnlessYes,
    /// Only at a terminal, and unless the command has `--yes`. A script needs no option.
    AtTerminal,
    /// As [`Self::UnlessYes`], and always at a terminal: `--yes` was typed before the reason was shown.
    AtTerminalDespiteYes,
    /// Once for a proposal, unless `approve` has `--yes`. The answer also holds for what the command signs later.
    OfApprover,
}

impl Question {
    /// Returns when it is asked.
    #[must_use]
    pub fn asked(&self) -> Asked {
        match self {
            Self::GoBack { .. } => Asked::AtTerminal,
            Self::SignUndoing(_) | Self::ReturnToReverted { .. } => Asked::AtTerminalDespiteYes,
            Self::Approve(_) => Asked::OfApprover,
            Self::Sign
            | Self::StartRollout
            | Self::Reboot
            | Self::Upgrade
            | Self::Close
            | Self::FinishAnyway(_)
            | Self::RemoveVersions(_)
            | Self::CutPower(_)
            | Self::BootOnce { .. }
            | Self::AdmitSuccessor { .. }
            | Self::RevokeKey(_)
            | Self::StopSigning
            | Self::RevokeSigned(_) => Asked::UnlessYes,
        }
    }

    /// Returns the warning that precedes it, also if nobody is asked.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        match self {
            Self::SignUndoing(losses) => Some(losses.to_string()),
            Self::ReturnToReverted { first, reverted } => Some(format!(
                "Warning: the last change has returned to the files of configuration {first}. If it was a revert, this \
                 brings the mistake of configuration {reverted} back."
            )),
            Self::FinishAnyway(why) => Some(format!("Warning: {why}")),
            Self::Approve(effect) if !effect.is_empty() => {
                Some(format!("Effect: {}", Printable::line(effect)))
            }
            _ => None,
        }
    }

    /// Returns what a person reads.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Self::Sign => "Sign it?".to_owned(),
            Self::SignUndoing(_) => "Undo these changes, and sign it?".to_owned(),
            Self::ReturnToReverted { .. } => "Sign it anyway?".to_owned(),
            Self::StartRollout => "Start it?".to_owned(),
            Self::Reboot => "Reboot them?".to_owned(),
            Self::Upgrade => "Upgrade?".to_owned(),
            Self::Close => "Close the fabric?".to_owned(),
            Self::GoBack { .. } => "Go back?".to_owned(),
            Self::FinishAnyway(_) => "Finish it anyway?".to_owned(),
            Self::RemoveVersions(_) => "Remove them?".to_owned(),
            Self::CutPower(_) | Self::BootOnce { .. } => "Continue?".to_owned(),
            Self::AdmitSuccessor { node, name } => {
                format!("Admit {node} as {name}? The machine shows its id on its console.")
            }
            Self::RevokeKey(label) => format!("Revoke {label} for ever?"),
            Self::StopSigning => "Stop signing images?".to_owned(),
            Self::RevokeSigned(label) => format!("Remove {label}, and make all firmware refuse it for ever?"),
            Self::Approve(_) => "Approve it?".to_owned(),
        }
    }

    /// Returns the line that is printed before the question, but only if a person is asked.
    #[must_use]
    pub fn context(&self) -> Option<String> {
        match self {
            Self::GoBack { scope, what, max_down } => {
                Some(format!("{scope}: machines {what}; at most {max_down} down at once"))
            }
            Self::RemoveVersions(names) => Some(format!("This removes {names} from the whole fabric.")),
            Self::CutPower(machines) => {
                Some(format!("This cuts the power of {} machines: {machines}", machines.len()))
            }
            Self::BootOnce { machines, image, cuts_power } => {
                let when = if *cuts_power { "lose their power now, and boot" } else { "will boot" };
                Some(format!("{} machines {when} {image}: {machines}", machines.len()))
            }
            _ => None,
        }
    }
}
