//! What would keep a machine from booting, and the message for each case.

use serde::{Deserialize, Serialize};

/// What would keep a machine from booting as the operators have chosen.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// No node that is online boots machines.
    NoBootServer,
    /// An operator has stopped DHCP on all nodes.
    DhcpStopped,
    /// The site's DHCP server is to give the addresses, and gives none.
    NoAddress,
    /// Nodes answer only listed machines, and would not recognise this one.
    NotListed,
    /// The configuration has no subnet with the machine's address. Another DHCP server may serve it.
    NoSubnet,
    /// The pool of this subnet has fewer addresses than machines.
    PoolTooSmall(String),
    /// No node has the loader that the configuration names for a client class, to which the machine may belong.
    NoLoader {
        /// The client class.
        class: String,
        /// The loader's file.
        file: String,
    },
    /// Members are to admit the machine because the configuration lists it, but no membership is signed for it.
    NoMembership,
    /// Members are to admit the machine because the configuration lists it, but it is listed with another MAC address.
    OtherNic,
    /// An operator would have to admit the machine.
    NotAdmitted,
    /// The machine would get no version, for this reason.
    NoVersion(String),
    /// This version of the machine's rollout does not exist, and the machine would get another one.
    VersionGone(String),
    /// The machine's version cannot boot with the machine's kernel arguments, for this reason.
    Defect(String),
    /// The machine loads or reads this version now, which does not exist.
    Stranded(String),
    /// The machine has undone entries of the configuration that cut it off, and a boot applies them again.
    UndoneEntries,
}

/// An [`Obstacle`] without its details. The names in JSON are an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the variants are those of `Obstacle`")]
pub enum ObstacleKind {
    NoBootServer,
    DhcpStopped,
    NoAddress,
    NotListed,
    NoSubnet,
    PoolTooSmall,
    NoLoader,
    NoMembership,
    #[serde(rename = "other-card")]
    OtherNic,
    NotAdmitted,
    NoVersion,
    VersionGone,
    Defect,
    Stranded,
    UndoneEntries,
    /// A kind that a later release reports.
    #[serde(other)]
    Other,
}

impl Obstacle {
    /// Returns its kind.
    #[must_use]
    pub fn kind(&self) -> ObstacleKind {
        match self {
            Self::NoBootServer => ObstacleKind::NoBootServer,
            Self::DhcpStopped => ObstacleKind::DhcpStopped,
            Self::NoAddress => ObstacleKind::NoAddress,
            Self::NotListed => ObstacleKind::NotListed,
            Self::NoSubnet => ObstacleKind::NoSubnet,
            Self::PoolTooSmall(_) => ObstacleKind::PoolTooSmall,
            Self::NoLoader { .. } => ObstacleKind::NoLoader,
            Self::NoMembership => ObstacleKind::NoMembership,
            Self::OtherNic => ObstacleKind::OtherNic,
            Self::NotAdmitted => ObstacleKind::NotAdmitted,
            Self::NoVersion(_) => ObstacleKind::NoVersion,
            Self::VersionGone(_) => ObstacleKind::VersionGone,
            Self::Defect(_) => ObstacleKind::Defect,
            Self::Stranded(_) => ObstacleKind::Stranded,
            Self::UndoneEntries => ObstacleKind::UndoneEntries,
        }
    }

    /// Says what would happen to the machines, and why. The text follows their names.
    #[must_use]
    pub fn consequence(&self) -> String {
        match self {
            Self::NoBootServer => "would get no answer, because no node boots machines".to_owned(),
            Self::DhcpStopped => "would get no answer, because DHCP is stopped".to_owned(),
            Self::NoAddress => "would get no address, because the site's DHCP server does not answer".to_owned(),
            Self::NotListed => {
                "would get no answer, because `strangers = \"no\"` and the configuration lacks the MAC address".to_owned()
            }
            Self::NoSubnet => "would get no address from the nodes, because the configuration lacks the subnet".to_owned(),
            Self::PoolTooSmall(subnet) => format!("might get no address, because the pool of {subnet} is too small"),
            Self::NoLoader { class, file } => {
                format!("would get no boot file as a {class} client, because no node has the loader `{file}`")
            }
            Self::NoMembership => "would not be admitted, because the list's membership is missing".to_owned(),
            Self::OtherNic => "would not be admitted, because the list has another MAC address".to_owned(),
            Self::NotAdmitted => "would wait for `bootfabric member admit`".to_owned(),
            Self::NoVersion(why) => format!("would find no version: {why}"),
            Self::VersionGone(label) => format!("would not find {label}, which a rollout has chosen"),
            Self::Defect(why) => format!("would fail to start: {why}"),
            Self::Stranded(label) => format!("would wait in vain for the files of {label}, which is removed"),
            Self::UndoneEntries => "would be cut off for a minute or more, because a boot applies undone entries again".to_owned(),
        }
    }

    /// Says how to remove the obstacle; `None` if the [consequence](Self::consequence) says that already.
    #[must_use]
    pub fn remedy(&self) -> Option<&'static str> {
        Some(match self {
            Self::NoBootServer => "Run `bootfabric up` on the machines' switch, without `--dhcp off`",
            Self::DhcpStopped => "`bootfabric dhcp resume` ends that",
            Self::NoAddress => "Start that server, or write `dhcp = \"fabric\"` for the subnet",
            Self::NotListed => {
                "List each machine with its `mac`, or run `bootfabric mark off` if it is leaving"
            }
            Self::NoSubnet => "Add its `[subnet]` section",
            Self::PoolTooSmall(_) => "Enlarge its `pools`",
            Self::NoLoader { .. } => {
                "Correct `loaders` in the configuration, or supply the file with `up --files` or `image build --loader`"
            }
            Self::NoMembership => "Run `bootfabric config set` again",
            Self::OtherNic => "Correct `mac` in the configuration",
            Self::VersionGone(_) => "`bootfabric image release NAME@VERSION --all` chooses another version",
            Self::Stranded(_) => "Reset each machine",
            Self::UndoneEntries => "Correct the entries that `bootfabric config status` names",
            Self::NotAdmitted | Self::NoVersion(_) | Self::Defect(_) => return None,
        })
    }

    /// Whether a machine that has `other` already is no worse off with this one.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::NoLoader { class, .. }, Self::NoLoader { class: known, .. }) => class == known,
            _ => self.kind() == other.kind(),
        }
    }

    /// Whether the machine would wait to be admitted.
    #[must_use]
    pub fn is_about_admission(&self) -> bool {
        matches!(self, Self::NoMembership | Self::OtherNic | Self::NotAdmitted)
    }

    /// Whether the obstacle stops a reboot even if no node has to answer DHCP, as with kexec.
    #[must_use]
    pub fn is_about_version(&self) -> bool {
        matches!(self, Self::NoVersion(_) | Self::Defect(_))
    }

    /// Whether a command that reboots a machine must name the obstacle. Only a reboot through the firmware `needs_dhcp`.
    #[must_use]
    pub fn concerns_reboot(&self, needs_dhcp: bool) -> bool {
        *self == Self::UndoneEntries || if needs_dhcp { self.stops_reboot() } else { self.is_about_version() }
    }

    /// Whether the obstacle stops a reboot through the firmware while the other machines keep running.
    #[must_use]
    pub fn stops_reboot(&self) -> bool {
        self.is_about_version()
            || matches!(self, Self::DhcpStopped | Self::NoAddress | Self::NotListed | Self::NoLoader { .. })
    }
}
