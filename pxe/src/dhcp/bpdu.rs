//! Parses spanning tree frames (BPDUs), which show whether the switch may be blocking this port (IEEE 802.1D-2004 §9.3).

use std::time::Duration;

/// The header of LLC and the protocol identifier.
const HEADER: [u8; 5] = [0x42, 0x42, 3, 0, 0];
/// Types of BPDUs.
const CONFIGURATION: u8 = 0;
const RAPID: u8 = 2;
/// The flag by which rapid spanning tree says that the port forwards.
const FORWARDING: u8 = 0x20;
/// Longest forward delay that the standard allows.
const MAX_DELAY: Duration = Duration::from_secs(30);

/// What a BPDU says about the port that sent it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bpdu {
    /// Classic spanning tree, which blocks a port for two forward delays after its link has come up.
    Classic { forward_delay: Duration },
    /// Rapid or multiple spanning tree, which tell the state of the port.
    Rapid { forwards: bool },
}

impl Bpdu {
    /// Whether a frame without its link header belongs to spanning tree. No IP or ARP packet begins like that.
    pub(super) fn is_one(frame: &[u8]) -> bool {
        frame.starts_with(&[0x42, 0x42])
    }

    /// Decodes a spanning tree frame without its link header; `None` if it says nothing about the port.
    pub(super) fn parse(frame: &[u8]) -> Option<Self> {
        let &[_version, kind, flags, .., high, low] = frame.strip_prefix(&HEADER)?.first_chunk::<33>()?;
        let forward_delay =
            (Duration::from_secs(u16::from_be_bytes([high, low]).into()) / 256).min(MAX_DELAY);
        match kind {
            CONFIGURATION => Some(Self::Classic { forward_delay }),
            RAPID => Some(Self::Rapid { forwards: flags & FORWARDING != 0 }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(version: u8, kind: u8, flags: u8, delay: u8) -> Vec<u8> {
        [&HEADER[..], &[version, kind, flags], &[0; 24], &[20, 0, 2, 0, delay, 0]].concat()
    }

    #[test]
    fn the_forward_delay_and_the_state_of_the_port_are_read() {
        let classic = |seconds| Some(Bpdu::Classic { forward_delay: Duration::from_secs(seconds) });
        assert_eq!(Bpdu::parse(&frame(0, 0, 1, 15)), classic(15));
        assert_eq!(Bpdu::parse(&frame(0, 0, 0, 255)), classic(30));
        assert_eq!(Bpdu::parse(&frame(2, 2, 0x1e, 15)), Some(Bpdu::Rapid { forwards: false }));
        assert_eq!(Bpdu::parse(&frame(3, 2, 0x3c, 15)), Some(Bpdu::Rapid { forwards: true }));
        assert_eq!(Bpdu::parse(&frame(0, 0x80, 0, 15)), None);
        assert_eq!(Bpdu::parse(&frame(0, 0, 0, 15)[..37]), None);
    }
}
