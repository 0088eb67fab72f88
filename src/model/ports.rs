//! The ports that a node listens on.

use fabric::trust::Settings;

/// The default port of the HTTP service.
pub const HTTP: u16 = 80;
/// The port of ssh servers.
const SSH: u16 = 22;
/// TFTP (RFC 1350).
pub const TFTP: u16 = 69;
/// All UDP ports: DHCP, TFTP, the boot server of PXE, and mDNS.
pub const UDP: [u16; 4] = [67, TFTP, 4011, 5353];

/// Returns the port of the HTTP service for members: the one after the swarm's.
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
    /// Returns the ports of the fabric with these settings.
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        let bulk = settings.private.then(|| bulk_port(settings.swarm_port));
        Self { http: settings.http_port, swarm: settings.swarm_port, bulk }
    }

    /// Checks a port for the HTTP service.
    ///
    /// # Errors
    /// If it is no port, or the node or an ssh server uses it.
    pub fn check_http(self, port: u16) -> Result<u16, String> {
        let why = match port {
            0 => "is not a port",
            SSH => "is the port of ssh",
            _ if port == self.swarm => "is the port of the node's swarm",
            _ if port == bulk_port(self.swarm) => "is the node's port for transfers between members",
            _ if UDP.contains(&port) => "is the port of one of the node's other boot services",
            _ => return Ok(port),
        };
        Err(format!("{port} {why}: choose another, like 7780"))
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
