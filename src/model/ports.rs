//! The ports that a node listens on.

use fabric::trust::Settings;

/// TFTP (RFC 1350).
pub const TFTP: u16 = 69;
/// All UDP ports: DHCP, TFTP, the boot server of PXE, and mDNS.
pub const UDP: [u16; 4] = [67, TFTP, 4011, 5353];

/// Returns the port of the HTTP service for members of a private fabric: the one after the swarm's.
#[must_use]
pub fn bulk_port(swarm_port: u16) -> u16 {
    swarm_port.saturating_add(1)
}

/// The TCP ports of a fabric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    /// Boot files and chunks.
    pub http: u16,
    /// The swarm.
    pub swarm: u16,
    /// Chunks, if the fabric is private.
    pub bulk: Option<u16>,
}

impl Ports {
    /// Returns those of the fabric with these settings.
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        let bulk = settings.private.then(|| bulk_port(settings.swarm_port));
        Self { http: settings.http_port, swarm: settings.swarm_port, bulk }
    }

    /// Returns all ports of both protocols, by the name of the protocol.
    #[must_use]
    pub fn all(self) -> [(&'static str, Vec<u16>); 2] {
        [("tcp", [self.http, self.swarm].into_iter().chain(self.bulk).collect()), ("udp", UDP.into())]
    }
}

impl Default for Ports {
    fn default() -> Self {
        Self::of(&Settings::default_for_bare_switch("any"))
    }
}
