//! The rollouts of `bootfabric upgrade`, which give machines another build of the version that they run.
//!
//! The new build differs only in the *program*, the `bootfabric` binary. In the *trial* stage, machines test it by rebooting
//! into it. In the *handover* stage, the running nodes switch to it.

use serde::{Deserialize, Serialize};

use crate::operator::{Amount, Situation};
use crate::{Kind, Rollout};

/// The part that a rollout has in an upgrade of the program. Nodes of 0.6.0 do not read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProgramStage {
    /// The machines reboot into a build that no other signed head selects yet. The rollout is an ordinary image rollout.
    Trial {
        /// The encoded rollout that the group had before, and gets back afterwards; empty if it had none.
        displaced: Vec<u8>,
        /// The name of its machine, if the configuration pins that machine's version; otherwise empty.
        pinned: String,
    },
    /// The nodes hand over to the program that their version has now. The rollout is a reboot, which nodes of 0.6.0 carry out.
    Handover {
        /// Whether the versions have got their earlier builds back.
        is_back: bool,
        /// Whether all machines reboot instead, because that program is too old to take over.
        reboots_all: bool,
        /// The operator's health command. That of the rollout may include the check of a drain.
        health: String,
    },
}

impl Rollout {
    /// Whether it is a [trial](ProgramStage::Trial) that an operator has not withdrawn.
    #[must_use]
    pub fn is_program_trial(&self) -> bool {
        matches!(self.program, Some(ProgramStage::Trial { .. })) && !self.is_withdrawn()
    }

    /// Whether it is the [last stage](ProgramStage::Handover) of an upgrade, or the way back from that.
    #[must_use]
    pub fn is_program_handover(&self) -> bool {
        matches!(self.program, Some(ProgramStage::Handover { .. }))
    }

    /// Whether a node that can hand over does that, in place of a drain and a reboot.
    #[must_use]
    pub fn hands_over(&self) -> bool {
        matches!(self.program, Some(ProgramStage::Handover { reboots_all: false, .. }))
    }

    /// Whether it is the trial that the pinned machine `name` takes.
    #[must_use]
    pub fn is_trial_of(&self, name: &str) -> bool {
        matches!(&self.program, Some(ProgramStage::Trial { pinned, .. }) if pinned == name)
    }
}

impl Situation<'_> {
    /// Returns the trial of a new build on the participants. `requested` has the versions, the number and the stage.
    #[must_use]
    pub fn program_trial(&self, requested: Rollout) -> Rollout {
        self.renew(Rollout { kind: Kind::Upgrade, ..self.in_waves(requested) })
    }

    /// Returns the handover rollout of the participants. `boots` has the current boot id of each machine that runs 0.6.0.
    #[must_use]
    pub fn program_handover(&self, requested: Rollout, boots: &[u32]) -> Rollout {
        let reboot = self.reboot(requested, boots);
        self.in_waves(Rollout { to: "upgraded".to_owned(), ..reboot })
    }

    /// Lists the participants in `requested`, with one canary and waves of 10 %.
    fn in_waves(&self, requested: Rollout) -> Rollout {
        let count = self.participants.len();
        Rollout {
            machines: self.participants.iter().map(|machine| machine.mac).collect(),
            canary: 1,
            wave: Amount::Percent(10).of(count, 99),
            ..requested
        }
    }
}
