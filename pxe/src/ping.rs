//! A datagram that the TFTP service answers from port 69, so that a neighbour can test that port.
//!
//! The answer is no longer than the question, and gets no answer itself. DHCP has nothing like it: a switch with
//! DHCP snooping would drop it.

/// The question. TFTP has no operation 0.
pub const PING: &[u8] = b"\0\0bootfabric ping";
/// The answer.
pub const PONG: &[u8] = b"\0\0bootfabric pong";
