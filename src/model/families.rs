//! The kinds of addresses that a machine has. [`pxe::ipv6`] says how its IPv6 address is made.

pub use pxe::ipv6::{BadPrefix, Families, Prefix, number_in};

/// The first edition whose nodes and first stages have IPv6.
pub const FIRST_EDITION: u32 = 14;
