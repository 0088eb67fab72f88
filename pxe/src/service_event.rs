//! The event that TFTP and HTTP report at the end of each answer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::files::Service;

/// Receives the events of a service. The transfer itself calls it, so it must not block.
pub type EventSink = Arc<dyn Fn(Finished) + Send + Sync>;

/// The end of an answer, successful or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finished {
    /// The service that answered.
    pub service: Service,
    /// The client's address.
    pub client: SocketAddr,
    /// The requested name; empty if the request was not understood.
    pub name: String,
    /// The HTTP status, or the TFTP error code that was sent; `None` for a TFTP transfer without an error.
    pub status: Option<u16>,
    /// Payload bytes sent (HTTP: accepted by the socket; TFTP: acknowledged by the client).
    pub bytes: u64,
    /// Time from the request to the end.
    pub elapsed: Duration,
    /// The result.
    pub outcome: Outcome,
}

/// The result of an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The whole range was sent.
    Complete,
    /// The client wanted only the size (TFTP: ERROR after the OACK). EDK2 does this at every boot.
    Probe,
    /// The client left before the end.
    ClientLeft(String),
    /// The request was refused, for example because there is no such file.
    Refused(String),
    /// The node could not send the file, for example because reading failed.
    Failed(String),
}
