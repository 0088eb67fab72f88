//! The configuration of a node, with all defaults applied.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use anyhow::Context;
use fabric::id::ObjectId;
use fabric::trust::{RootMode, TrustRoot};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use pxe::dhcp::Mode;
use pxe::dhcp::config::ProxyStyle;
use serde::{Deserialize, Serialize};

use crate::families::Families;
use crate::kernel_cmdline::KernelCmdline;
use crate::kernel_cmdline::root::{RootOptions, Seed};
use crate::limits::Limits;
use crate::paths::replace_file;
use crate::paths::{STATE, STORE};

/// How the node answers DHCP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum DhcpMode {
    /// Give addresses and boot files; next to another DHCP server, boot files only
    Auto,
    /// Give addresses and boot files
    Full,
    /// Give boot files only, next to another DHCP server
    Proxy,
    /// Like proxy, for firmware that takes the boot file from port 4011 only
    #[value(name = "proxy-4011")]
    #[serde(rename = "proxy-4011")]
    Proxy4011,
    /// Do not answer DHCP
    Off,
}

impl DhcpMode {
    /// Describes what DHCP clients get.
    /// `may_assign` is whether the node is in a subnet of the fabric, and has not yielded to another DHCP server.
    pub fn describe(self, may_assign: bool) -> &'static str {
        match self {
            Self::Auto if may_assign => "gives addresses and boot files while no other DHCP server answers",
            Self::Auto => "gives boot files only, because another DHCP server gives addresses",
            Self::Full => "gives addresses and boot files (--dhcp full)",
            Self::Proxy | Self::Proxy4011 => "gives boot files only (--dhcp proxy)",
            Self::Off => "answers no DHCP (--dhcp off)",
        }
    }
}

impl From<DhcpMode> for Mode {
    fn from(mode: DhcpMode) -> Self {
        match mode {
            DhcpMode::Auto => Self::Auto,
            DhcpMode::Full => Self::Full,
            DhcpMode::Proxy | DhcpMode::Proxy4011 => Self::Proxy,
            DhcpMode::Off => Self::Off,
        }
    }
}

impl From<DhcpMode> for ProxyStyle {
    fn from(mode: DhcpMode) -> Self {
        if mode == DhcpMode::Proxy4011 { Self::Port4011 } else { Self::Bypass }
    }
}

/// A node's configuration.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeConfig {
    /// The interface of the boot link.
    pub interface: String,
    /// The MAC address of the boot link's interface, `52:54:00:…`.
    pub mac: String,
    /// The node's IPv4 address, or without IPv4 its number; `None` until it has chosen one.
    pub address: Option<Ipv4Net>,
    /// The address that the node added to the interface, and removes when it ends.
    #[serde(default)]
    pub added_address: Option<Ipv4Net>,
    /// The kinds of addresses that the node has.
    #[serde(default)]
    pub families: Families,
    /// The IPv6 address that the node added to the interface, and removes when it ends.
    #[serde(default)]
    pub added_ipv6: Option<Ipv6Net>,
    /// The node's name.
    pub name: String,
    /// The public key that everything is checked against.
    pub trust_root: TrustRoot,
    /// Directory of the control socket and of the node's key.
    pub state: PathBuf,
    /// Directory of the store.
    pub store: PathBuf,
    /// The IPv4 addresses of the nodes to contact first, through which this node finds the others.
    pub first_peers: Vec<Ipv4Addr>,
    /// First peers with IPv6 addresses. Programs without IPv6 could not read them in the same list.
    #[serde(default)]
    pub first_peers6: Vec<Ipv6Addr>,
    /// Release to download; `None` for the one in the store.
    pub release: Option<ObjectId>,
    /// Epoch of the signed heads when the machine booted. The node boots no machine until its heads have reached it.
    #[serde(default)]
    pub epoch: u64,
    /// The name of the machine's rack; empty if unknown.
    #[serde(default)]
    pub rack: String,
    /// How to answer DHCP.
    pub dhcp: DhcpMode,
    /// Port of the HTTP service; the default is that of the settings.
    pub http_port: Option<u16>,
    /// Port of the swarm; the default is that of the settings.
    pub swarm_port: Option<u16>,
    /// Limits that the operator set.
    #[serde(default)]
    pub limits: Limits,
    /// Options of the kernel command line about the root.
    #[serde(default)]
    pub root: RootOptions,
    /// File or device for events.
    pub events: Option<PathBuf>,
    /// Directory of the operator's own boot files.
    #[serde(default)]
    pub files: Option<PathBuf>,
    /// Whether the fabric is private.
    #[serde(default)]
    pub private: bool,
    /// Whether the node applies the configuration to this machine's system. True if the fabric booted it.
    #[serde(default)]
    pub configures: bool,
    /// Whether the store is in RAM: nothing needs to be flushed.
    pub volatile: bool,
    /// Whether the machine is about to install its disk: the node only checks that the root can be downloaded.
    #[serde(default)]
    pub awaits_disk: bool,
    /// Whether the machine is a light one of a lab, which has no kernel, init or hardware of its own.
    #[serde(default)]
    pub light: bool,
}

impl NodeConfig {
    /// Returns the defaults of a machine that the fabric booted.
    #[must_use]
    pub fn booted(name: &str, interface: &str, mac: String, trust_root: TrustRoot) -> Self {
        Self {
            interface: interface.into(),
            mac,
            address: None,
            added_address: None,
            families: Families::Ipv4,
            added_ipv6: None,
            name: name.into(),
            trust_root,
            state: STATE.into(),
            store: STORE.into(),
            first_peers: vec![],
            first_peers6: vec![],
            release: None,
            epoch: 0,
            rack: String::new(),
            dhcp: DhcpMode::Auto,
            http_port: None,
            swarm_port: None,
            limits: Limits::default(),
            root: RootOptions::default(),
            events: None,
            files: None,
            private: false,
            configures: true,
            volatile: true,
            awaits_disk: false,
            light: false,
        }
    }

    /// Returns this configuration with what the kernel command line says.
    #[must_use]
    pub fn with_line(self, line: &KernelCmdline) -> Self {
        Self {
            address: line.address,
            families: line.families(),
            first_peers: line.peers.clone(),
            first_peers6: line.peers6.clone(),
            release: line.release,
            epoch: line.epoch,
            rack: line.rack.clone(),
            http_port: Some(line.http_port),
            swarm_port: Some(line.swarm_port),
            limits: line.limits,
            root: line.root,
            events: line.events.clone(),
            ..self
        }
    }

    /// Returns the addresses that the node has added to an operator's computer.
    #[must_use]
    pub fn added_addresses(&self) -> Vec<IpNet> {
        self.added_address.map(IpNet::V4).into_iter().chain(self.added_ipv6.map(IpNet::V6)).collect()
    }

    /// Returns the first peers of both families.
    #[must_use]
    pub fn peers(&self) -> Vec<IpAddr> {
        let ipv6 = self.first_peers6.iter().copied().map(IpAddr::V6);
        self.first_peers.iter().copied().map(IpAddr::V4).chain(ipv6).collect()
    }

    /// Replaces the first peers of both families.
    pub fn set_peers(&mut self, peers: &[IpAddr]) {
        self.first_peers.clear();
        self.first_peers6.clear();
        for peer in peers {
            match *peer {
                IpAddr::V4(peer) => self.first_peers.push(peer),
                IpAddr::V6(peer) => self.first_peers6.push(peer),
            }
        }
    }

    /// Writes the configuration atomically.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        replace_file(path, &serde_json::to_vec_pretty(self)?)
    }

    /// Reads a configuration that another process wrote.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let text = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        serde_json::from_slice(&text).context("the configuration was written by an incompatible version")
    }

    /// Returns the root mode of this node for a release with the root mode `mode`.
    pub fn root_mode(&self, mode: RootMode) -> RootMode {
        self.root.mode.unwrap_or(mode)
    }

    /// Whether the root's blob is deleted after unpacking.
    pub fn drops_root(&self, mode: RootMode) -> bool {
        self.root.seed == Seed::None && self.unpacks(mode)
    }

    /// Returns the number of copies of each chunk, if this node keeps only a share of the root's blob after unpacking.
    /// On a disk it keeps the whole blob.
    pub fn shares_root(&self, mode: RootMode) -> Option<u8> {
        match self.root.seed {
            Seed::Share { copies } if self.volatile && self.unpacks(mode) => Some(copies),
            Seed::Share { .. } | Seed::All | Seed::None => None,
        }
    }

    fn unpacks(&self, mode: RootMode) -> bool {
        matches!(self.root_mode(mode), RootMode::Zram | RootMode::Tmpfs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> NodeConfig {
        let root = fabric::trust::RootKey::generate().unwrap();
        NodeConfig::booted("example", "eth0", "52:54:00:00:00:01".into(), root.public())
    }

    #[test]
    fn only_the_blob_of_an_unpacked_root_is_deleted_or_shared() {
        let config = |mode, seed| NodeConfig {
            root: RootOptions { mode, seed, ..RootOptions::default() },
            ..example()
        };
        let overlay = RootMode::Overlay;
        assert!(!config(None, Seed::None).drops_root(overlay));
        assert!(config(None, Seed::None).drops_root(RootMode::Tmpfs));
        assert!(config(Some(RootMode::Zram), Seed::None).drops_root(overlay));
        assert!(!config(Some(overlay), Seed::None).drops_root(RootMode::Zram));
        assert!(!config(Some(RootMode::Zram), Seed::All).drops_root(overlay));
        let share = Seed::Share { copies: 3 };
        assert!(!config(Some(RootMode::Zram), share).drops_root(overlay));
        assert_eq!(config(Some(RootMode::Zram), share).shares_root(overlay), Some(3));
        assert_eq!(config(None, share).shares_root(overlay), None);
        let disk = NodeConfig { volatile: false, ..config(None, share) };
        assert_eq!(disk.shares_root(RootMode::Tmpfs), None);
    }

    #[test]
    fn limits_are_saved_and_optional() {
        let limits = Limits { upload_limit: "400mbit".parse().ok(), ..Limits::default() };
        let config = NodeConfig { limits, ..example() };
        let mut written = serde_json::to_value(&config).unwrap();
        assert_eq!(serde_json::from_value::<NodeConfig>(written.clone()).unwrap().limits, limits);
        written.as_object_mut().unwrap().remove("limits").unwrap();
        assert_eq!(serde_json::from_value::<NodeConfig>(written).unwrap().limits, Limits::default());
    }
}
