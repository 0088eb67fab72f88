//! What nodes tell each other: members, signed settings and rollouts, the states and the hardware of machines.

pub(crate) mod announce;
mod ask;
pub(crate) mod boot_logs;
pub(crate) mod boot_sets;
pub(crate) mod faults;
pub(crate) mod fitness;
pub mod hardware;
pub(crate) mod heads;
pub(crate) mod identities;
pub(crate) mod machine_states;
pub mod members;
pub(crate) mod neighbours;
pub(crate) mod own_records;
pub mod publish;
pub(crate) mod reach;
pub(crate) mod rollouts;
pub(crate) mod search;
pub(crate) mod settings;

#[doc(hidden)]
pub use machine_states::fuzz;

/// The topics of the swarm's records, after [leases](crate::serve::dhcp::LEASES).
/// 12 to 15 belong to [holders](crate::content::holders) and [orders](crate::content::once).
/// They are an interface between versions: add, never renumber.
pub(crate) mod topic {
    /// States of machines, by hardware address.
    pub(crate) const STATES: u8 = 2;
    /// SSH host keys, by their type.
    pub(crate) const HOST_KEYS: u8 = 3;
    /// Paused rollouts, by their object.
    pub(crate) const HOLDS: u8 = 4;
    /// Where the author's key comes from.
    pub(crate) const IDENTITIES: u8 = 7;
    /// The neighbours that the author cannot reach.
    pub(crate) const OBSTACLES: u8 = 8;
    /// The chunks that boots read, by their root.
    pub(crate) const BOOT_SETS: u8 = 9;
    /// The machines of which the author keeps the log of a failed boot, by hardware address.
    pub(crate) const BOOT_LOGS: u8 = 10;
    /// The author's public key, for encrypted files.
    pub(crate) const PUBLIC_KEYS: u8 = 11;
}
