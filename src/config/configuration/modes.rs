//! The modes and options of bonds and InfiniBand interfaces, by the kernel's names (Documentation/networking/bonding.rst
//! and Documentation/infiniband/ipoib.rst).

use serde::{Deserialize, Serialize};

/// How a bond uses its ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BondMode {
    /// All ports, negotiated with the switch by LACP.
    #[serde(rename = "802.3ad")]
    Lacp,
    /// One port at a time.
    ActiveBackup,
    /// The ports in turn.
    BalanceRr,
    /// A port by a hash of the headers.
    BalanceXor,
    /// Outgoing packets by load.
    BalanceTlb,
    /// Outgoing and incoming packets by load.
    BalanceAlb,
    /// Each packet over all ports.
    Broadcast,
}

/// The options of a bond; `None` for the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BondOptions {
    /// For the mode `802.3ad`.
    pub lacp_rate: Option<LacpRate>,
    /// For the modes that hash.
    pub hash_policy: Option<HashPolicy>,
    /// The name of the port to use whenever it works.
    pub primary: Option<String>,
}

impl BondOptions {
    /// Refuses options that have no effect in a mode.
    pub(crate) fn check(&self, mode: Option<BondMode>) -> Result<(), &'static str> {
        use BondMode::{ActiveBackup, BalanceAlb, BalanceTlb, BalanceXor, Lacp};
        if self.lacp_rate.is_some() && mode != Some(Lacp) {
            Err("`lacp-rate` needs bond = \"802.3ad\"")
        } else if self.hash_policy.is_some()
            && !matches!(mode, Some(Lacp | BalanceXor | BalanceTlb | BalanceAlb))
        {
            Err("`hash-policy` needs bond = \"802.3ad\", \"balance-xor\", \"balance-tlb\" or \"balance-alb\"")
        } else if self.primary.is_some() && !matches!(mode, Some(ActiveBackup | BalanceTlb | BalanceAlb)) {
            Err("`primary` needs bond = \"active-backup\", \"balance-tlb\" or \"balance-alb\"")
        } else {
            Ok(())
        }
    }
}

/// How often the switch is asked to send LACP packets: every 30 s, or every second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LacpRate {
    /// Every 30 s.
    Slow,
    /// Every second.
    Fast,
}

/// The headers from which a bond chooses the port for a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HashPolicy {
    /// MAC addresses.
    #[serde(rename = "layer2")]
    Layer2,
    /// Hardware and IP addresses.
    #[serde(rename = "layer2+3")]
    Layer23,
    /// IP addresses and ports.
    #[serde(rename = "layer3+4")]
    Layer34,
    /// Like `Layer23`, inside tunnels.
    #[serde(rename = "encap2+3")]
    Encap23,
    /// Like `Layer34`, inside tunnels.
    #[serde(rename = "encap3+4")]
    Encap34,
}

/// The transport of IP over InfiniBand.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InfinibandMode {
    /// Unreliable datagrams; the link limits the MTU.
    #[default]
    Datagram,
    /// Reliable connections; the MTU can be up to 65520.
    Connected,
}
