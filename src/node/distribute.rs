//! Distributes a file to many machines, without a fabric: `bootfabric seed` and `bootfabric fetch`.
//!
//! The machines form a small swarm of their own, which a [`Ticket`] gives access to. The ticket names the file by its hash, so
//! peers need not be trusted. Store, swarm, exchange and HTTP service are those of a node.
//!
//! | part | owns |
//! |---|---|
//! | [`ticket`] | the file's hash and the first addresses, as one word of text |
//! | [`address`] | the addresses to listen on and to announce to peers |
//! | `node` | the running swarm, exchange and HTTP service |
//! | `fetch`, `output` | downloading a file; writing it to a file or a disk |

pub mod address;
pub mod fetch;
pub mod node;
mod output;
pub mod ticket;

pub use ticket::Ticket;
