//! The requests: one value for each change that an operator can sign.
//!
//! The command line and a [proposal](crate::proposal) both parse into a [`Request`], and [`plan`](crate::plan::plan)
//! decides what becomes of it. A request has no option of the computer that signs it: no fabric, store or node.

mod harm;
mod turn;
mod upgrade;

use std::path::PathBuf;
use std::sync::Arc;

use config::configuration::folder::Folder;
use config::configuration::layer::Restart;
use fabric::id::{Hash, NodeId, ObjectId};
use fabric::trust::{ConfigurationFiles, OperatorId, RootKey};
use ipnet::Ipv4Net;
use linux::mac::Mac;
use model::identity::KeepIdentity;
use model::secure_boot::SignedImage;
use rollout::operator::Amount;

pub use self::harm::Harm;
pub(crate) use self::turn::with_own_health;
pub use self::turn::{Commands, Pace, Turn};
pub use self::upgrade::{Close, NewBuild, Upgrade};
use crate::keys::Key;
use crate::marks;
use crate::publish::Retention;

/// A change of a fabric. A `range` is a list of machines and groups, such as `n[01-32],@gpu`.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "the fields of a variant are the arguments of its command")]
pub enum Request {
    /// `config set`.
    SetConfig(Box<SetConfig>),
    /// `config replace`.
    ReplaceMachine(Box<ReplaceMachine>),
    /// `config undo`.
    UndoConfig(UndoConfig),

    /// The end of `image build`, and of each other command that makes a version.
    AddVersion(Box<AddVersion>),
    /// `image release`.
    Release { selector: String, for_all: bool, accepts_new_ids: bool, allowed: Vec<Harm> },
    /// `image rm`.
    RemoveVersions { selector: String, force: bool },
    /// `image keep`. Without a rule it changes nothing.
    KeepVersions { rule: Option<Retention>, image: Option<String> },
    /// Applies the rules of `image keep` after a build.
    RetireVersions,
    /// Moves the heads that are of no use any more into archives.
    Archive,

    /// `rollout start`.
    StartRollout(Box<StartRollout>),
    /// `reboot`.
    Reboot(Box<Reboot>),
    /// The next step of `upgrade`.
    Upgrade(Box<Upgrade>),
    /// The last step of `upgrade`, which closes an open fabric.
    Close(Close),
    /// `rollout back`.
    TakeBack { group: Option<String>, health: Option<String>, allowed: Vec<Harm>, waits: bool },
    /// `rollout hold`.
    Hold { group: Option<String> },
    /// `rollout resume`.
    Resume { group: Option<String>, allowed: Vec<Harm> },
    /// `rollout skip`.
    Skip { group: Option<String>, machines: String },
    /// `rollout finish`.
    Finish { group: Option<String>, allowed: Vec<Harm> },
    /// Finishes the rollout `id`, which a command has followed until it was done.
    Complete { id: u32, allowed: Vec<Harm> },

    /// `mark off`, `mark repair` and `mark clear`.
    Mark { range: String, kind: Option<marks::Kind>, reason: Option<String> },
    /// `power on`, `power off` and `power cycle`. It signs nothing, but needs the same approval.
    Power(Power),
    /// Marks machines that have been switched.
    RecordPower { machines: Vec<String>, kind: marks::Kind, reason: String },
    /// `boot once`.
    BootOnce { image: String, range: String, cycle: Option<Cycle> },
    /// `boot cancel`.
    CancelBoot { range: String },
    /// Lets rollouts continue without machines that have got a one-time boot.
    LeaveRollouts { machines: Vec<String> },
    /// Returns machines to the rollouts that have left them out because of a one-time boot.
    RejoinRollouts { machines: Vec<String> },

    /// `conflict keep`.
    KeepChange { id: String, allowed: Vec<Harm> },
    /// `dhcp stop`.
    StopDhcp,
    /// `dhcp resume`.
    ResumeDhcp,

    /// `member admit`. Without a machine it admits all that wait.
    Admit { machine: Option<String>, name: Option<String>, replace: bool },
    /// Encrypts the files of the active configuration for the keys that members have now.
    EncryptAgain,
    /// `member revoke`.
    RevokeMember { member: String },
    /// `member keep-identity`. Without a value it changes nothing.
    KeepIdentity(Option<KeepIdentity>),
    /// Records as revoked the keys of those nodes that are no members any more.
    RecordRevoked(Vec<NodeId>),
    /// Admits the new hardware of `config replace`.
    AdmitSuccessor { machine: String, node: NodeId },

    /// `key add`.
    AddKey { root: Arc<RootKey>, name: String, key: OperatorId },
    /// The end of `key replace`: lists those of the keys that the fabric does not list yet.
    ListKeys { root: Arc<RootKey>, keys: Vec<Key> },
    /// `key revoke`.
    RevokeKey { root: Arc<RootKey>, key: String },
    /// Withdraws the memberships of the computers of a key that has just been revoked.
    ExpelComputers { root: Arc<RootKey>, members: Vec<String> },

    /// `secure-boot init`, with the hash of the certificate.
    EnableSecureBoot(Hash),
    /// `secure-boot off`.
    DisableSecureBoot,
    /// `secure-boot revoke`, with the firmware's update for each signed image.
    RevokeSigned { label: String, updates: Vec<(SignedImage, Vec<u8>)> },
}

/// How much a request depends on the node on this computer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRequirement {
    /// The request needs the node's list of machines for their turns.
    /// A machine that has just connected gets time to report what it runs.
    Turns,
    /// If a node runs, its answers decide.
    Answers,
    /// The node's answers only lead to warnings, so a node that hangs does not stop the request.
    Warnings,
}

impl Request {
    /// Returns how much the request depends on the node on this computer.
    #[must_use]
    pub fn node_requirement(&self) -> NodeRequirement {
        match self {
            Self::SetConfig(set) if set.waves.is_some() => NodeRequirement::Turns,
            Self::StartRollout(_) | Self::Reboot(_) | Self::Upgrade(_) | Self::TakeBack { .. } => {
                NodeRequirement::Turns
            }
            Self::SetConfig(_)
            | Self::ReplaceMachine(_)
            | Self::UndoConfig(_)
            | Self::EncryptAgain
            | Self::Release { .. }
            | Self::RemoveVersions { .. }
            | Self::KeepVersions { .. }
            | Self::RetireVersions
            | Self::Archive
            | Self::Hold { .. }
            | Self::Resume { .. }
            | Self::Skip { .. }
            | Self::Finish { .. }
            | Self::Complete { .. }
            | Self::Mark { .. }
            | Self::RecordPower { .. }
            | Self::BootOnce { .. }
            | Self::CancelBoot { .. }
            | Self::LeaveRollouts { .. }
            | Self::RejoinRollouts { .. }
            | Self::KeepChange { .. }
            | Self::Close(_)
            | Self::StopDhcp
            | Self::ResumeDhcp => NodeRequirement::Answers,
            Self::AddVersion(_)
            | Self::Power(_)
            | Self::Admit { .. }
            | Self::RevokeMember { .. }
            | Self::KeepIdentity(_)
            | Self::RecordRevoked(_)
            | Self::AdmitSuccessor { .. }
            | Self::AddKey { .. }
            | Self::ListKeys { .. }
            | Self::RevokeKey { .. }
            | Self::ExpelComputers { .. }
            | Self::EnableSecureBoot(_)
            | Self::DisableSecureBoot
            | Self::RevokeSigned { .. } => NodeRequirement::Warnings,
        }
    }

    /// Returns the shell commands that it gives to machines.
    #[must_use]
    pub fn commands(&self) -> Commands {
        match self {
            Self::SetConfig(set) => set.waves.as_ref().map_or_default(|waves| waves.turn.commands.clone()),
            Self::StartRollout(start) => start.turn.commands.clone(),
            Self::Reboot(reboot) => reboot.turn.commands.clone(),
            Self::Upgrade(upgrade) => upgrade.turn.commands.clone(),
            Self::TakeBack { health: Some(health), .. } => {
                Commands { health: health.clone(), ..Commands::default() }
            }
            _ => Commands::default(),
        }
    }
}

/// The files of a configuration, and where they come from.
#[derive(Debug, Clone)]
pub enum Source {
    /// An operator's file or directory.
    Disk {
        /// The path of the file or directory.
        path: PathBuf,
        /// The files, with their secrets.
        folder: Folder,
        /// The id of the settings that these files were last exported from or signed as.
        copied: Option<ObjectId>,
    },
    /// The files of a proposal, without their secrets.
    Proposal(ConfigurationFiles),
}

/// How strictly the files of a configuration are checked.
#[derive(Debug, Clone, Copy, Default)]
pub struct Checks {
    /// Whether every machine is checked, however long that takes.
    pub is_thorough: bool,
    /// Whether files that anybody on the switch could get may have private keys.
    pub allows_private_keys: bool,
}

/// The arguments of `config set`.
#[derive(Debug, Clone)]
pub struct SetConfig {
    /// The files.
    pub source: Source,
    /// How they are checked.
    pub checks: Checks,
    /// The id or the generation that must be active.
    pub parent: Option<String>,
    /// Whether the command fails if it would undo a change by another key.
    pub no_undo: bool,
    /// The fabric's own subnet, if that changes.
    pub subnet: Option<Ipv4Net>,
    /// The harms that the operator accepts.
    pub allowed: Vec<Harm>,
    /// How machines take turns; `None` if all change at once.
    pub waves: Option<Waves>,
}

/// The arguments of `config replace`.
#[derive(Debug, Clone)]
pub struct ReplaceMachine {
    /// The name of the machine, as the configuration writes it.
    pub machine: String,
    /// The MAC addresses of the new hardware.
    pub macs: Vec<Mac>,
    /// The node that already runs on the new hardware.
    pub running: Option<NodeId>,
    /// The files that list the new hardware.
    pub config: SetConfig,
}

/// The options of `config set --waves`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Waves {
    /// The order of the turns.
    pub pace: Pace,
    /// Each machine's turn.
    pub turn: Turn,
    /// How a machine reboots if the change needs that; `None` as configured.
    pub restart: Option<Restart>,
    /// Whether the command ends once the waves are signed.
    pub no_wait: bool,
}

/// The arguments of `config undo`.
#[derive(Debug, Clone)]
pub struct UndoConfig {
    /// The generation or id to return to; `None` takes back the last change.
    pub to: Option<String>,
    /// How the earlier files are checked.
    pub checks: Checks,
    /// The id or the generation that must be active.
    pub parent: Option<String>,
    /// The harms that the operator accepts.
    pub allowed: Vec<Harm>,
}

/// A new version of an image.
#[derive(Debug, Clone)]
pub struct AddVersion {
    /// The release.
    pub release: fabric::trust::Release,
    /// The release's image for Secure Boot, and the hash of the certificate that has signed that.
    pub signed: Option<(SignedImage, Option<Hash>)>,
    /// The directory of the store that has its new blobs; `None` if the fabric's store has all.
    pub blobs: Option<PathBuf>,
}

/// The arguments of `rollout start`.
#[derive(Debug, Clone)]
pub struct StartRollout {
    /// The new version, as `NAME@VERSION`.
    pub image: String,
    /// The group.
    pub group: String,
    /// The order of the turns.
    pub pace: Pace,
    /// Each machine's turn.
    pub turn: Turn,
    /// How machines reboot; `None` as configured.
    pub restart: Option<Restart>,
    /// Whether the operator says that silent machines are off.
    pub all_off: bool,
    /// Whether the owners of kept data may get other ids.
    pub accepts_new_ids: bool,
    /// The harms that the operator accepts.
    pub allowed: Vec<Harm>,
    /// Whether the command only shows the order.
    pub is_dry_run: bool,
    /// Whether the command waits for the rollout, and finishes it.
    pub waits: bool,
}

/// The arguments of `reboot`.
#[derive(Debug, Clone)]
pub struct Reboot {
    /// The machines and groups.
    pub range: String,
    /// How many machines may be down at once.
    pub max_down: Option<Amount>,
    /// Each machine's turn.
    pub turn: Turn,
    /// The harms that the operator accepts.
    pub allowed: Vec<Harm>,
    /// Whether the command ends once the reboot is signed.
    pub no_wait: bool,
    /// Whether the command only shows the order.
    pub is_dry_run: bool,
}

/// The arguments of `power on`, `power off` and `power cycle`.
#[derive(Debug, Clone)]
pub struct Power {
    /// The machines and groups.
    pub range: String,
    /// What their BMCs do.
    pub switch: Switch,
    /// Why the machines are off.
    pub reason: String,
    /// The harms that the operator accepts.
    pub allowed: Vec<Harm>,
    /// How fast the command works.
    pub pace: BmcPace,
}

/// What a BMC does. Without a [`NetworkBoot`], the machine boots as its firmware is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Switch {
    /// Switches the machine on.
    On(Option<NetworkBoot>),
    /// Cuts the power.
    Off,
    /// Cuts the power, and switches the machine on.
    Cycle(Option<NetworkBoot>),
}

/// The mode of the network boot that a BMC asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkBoot {
    /// UEFI.
    Uefi,
    /// BIOS.
    Bios,
}

/// The options of `boot once --cycle`.
#[derive(Debug, Clone, Copy)]
pub struct Cycle {
    /// The mode of the boot.
    pub boot: NetworkBoot,
    /// How fast the command works.
    pub pace: BmcPace,
}

/// How fast a command works on many BMCs.
#[derive(Debug, Clone, Copy)]
pub struct BmcPace {
    /// Most BMCs at once.
    pub limit: u16,
    /// The timeout for each answer, in seconds.
    pub timeout: u64,
}
