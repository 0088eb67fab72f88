//! TFTP, read-only (RFC 1350, 2347, 2348, 2349, 7440).
//!
//! A request passes through `server.rs` (receive), `table.rs` (whether a transfer may begin), `transfer.rs` (drive it),
//! [`BootFiles::open`](crate::files::BootFiles::open) (find the file), [`negotiate`] (options), `reader.rs` (make
//! packets), [`sender`] (which block when) and `wire.rs` (send).
//!
//! Quirks of real firmware: EDK2 requests the size and aborts with ERROR 8, then reads the file. Most
//! clients use a new port for each file, some old ROMs a fixed one. Some never acknowledge the last block. An option
//! that they did not request breaks them. Names have leading slashes and trailing `0xff`.

mod counters;
mod lockstep;
pub mod negotiate;
pub mod packet;
mod reader;
mod report;
mod retransmit;
pub mod sender;
mod server;
mod table;
mod transfer;
mod wire;

use std::sync::Arc;
use std::time::Duration;

pub use counters::{TftpCounters, TftpStats};
pub use server::TftpServer;

use crate::service_event::EventSink;

/// Transfers at once: five switches of 48 ports powered on together.
/// Each holds up to three pieces of 128 KiB, less than 100 MiB in all.
pub const MAX_TRANSFERS: usize = 256;

/// Largest window granted: 64 blocks of 1,468 bytes fill a gigabit link at 0.7 ms round trip, and still fit the
/// receive buffer of a small client.
pub const MAX_WINDOWSIZE: u16 = 64;

/// How long transfers may continue after the service is stopped: enough to finish sending a loader.
pub const DRAIN: Duration = Duration::from_secs(10);

/// Settings of the service.
#[derive(Clone)]
pub struct TftpConfig {
    /// Transfers at once. Above it, a new request evicts an unanswered transfer, or one of the client with the most.
    pub max_transfers: usize,
    /// Pass a whole window to the kernel at once (`UDP_SEGMENT`). A capture on this machine shows it as one packet.
    pub segmentation_offload: bool,
    /// Receives the events.
    pub events: EventSink,
}

impl Default for TftpConfig {
    fn default() -> Self {
        Self { max_transfers: MAX_TRANSFERS, segmentation_offload: true, events: Arc::new(drop) }
    }
}
