//! What the plans of rollouts and reboots tell the operator.

use derive_more::Display;

use crate::plan::Names;
use crate::plan::participants::Absence;

/// A note about a rollout.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display("no part of the rollout, because they {}: {_1}", _0.words())]
    LeftOut(Absence, Names),
    #[display(
        "machines that are off are no canaries, and do not count against --max-down. They boot {image}@{to} once the \
         canaries have proven it, and {image}@{from} until then"
    )]
    OffAreNoCanaries { image: String, from: String, to: String },
    #[display("offline, and counted as down until they boot or you skip them: {_0}")]
    Awaited(Names),
    #[display("this replaces a rollout of {_0} that is not finished")]
    ReplacesUnfinished(String),
    #[display("Warning: an operator has gone back from {image} {version} before")]
    WasAbandoned { image: String, version: String },
    #[display(
        "Warning: no machine of {group} is online to try {image} {version} first, and none will roll back by itself. \
         If some are running, this computer does not reach them: check its link"
    )]
    NoCanary { group: String, image: String, version: String },
    #[display("Warning: --max-down {_0} allows all machines to be down at once")]
    AllDown(u32),
    #[display("Warning: a group has one rollout, so this replaces that of {image}. {}", outlook.join(" "))]
    ReplacesOtherImage { image: String, outlook: Vec<String> },
    #[display("Warning: machines that run version {version} will reboot through their firmware: {why}")]
    NoSoftReboot { version: String, why: String },
    #[display("note: {_0} reboot in another way than their `restart` says")]
    OtherRestart(Names),
    #[display("{}", _0.join("\n"))]
    Outlook(Vec<String>),
    #[display(
        "{group} is going back already, so its machines try again. `bootfabric rollout start {label}` goes forward"
    )]
    GoingBackAlready { group: String, label: String },
    #[display(
        "machines that have rolled back or failed to drain do not try again: see `bootfabric rollout status`"
    )]
    ReturnedStayOut,
    #[display("no part of the reboot, because they are marked as off or in repair: {_0}")]
    MarkedStayUp(Names),
    #[display("Warning: these machines will boot another version, and will not roll back: {_0}")]
    BootOtherVersion(Names),
    #[display("not rebooted, because they are marked as off or in repair: {_0}")]
    NotRebooted(Names),
    #[display("these had no turn, because they are marked as off or in repair: {_0}")]
    HadNoTurn(Names),
}
