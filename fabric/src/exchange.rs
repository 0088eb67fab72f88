//! Fetches blobs in chunks from many peers at once, and serves them meanwhile.
//!
//! Owns the plan of every transfer between nodes and the transports that carry it. It stores nothing itself: the
//! [`store`](crate::store) verifies and writes each chunk. [`driver`] describes the path of a chunk from a peer to the
//! disk.
//!
//! | module | owns |
//! |---|---|
//! | [`message`] | the messages between neighbours |
//! | [`core`] | the pure state machine: availability, scheduling, rates, offers |
//! | [`source`], [`http`] | the trait that fetches bytes, and its HTTP client |
//! | [`fallback`] | the choice between two routes to one peer |
//! | [`ban`] | the reasons for a ban, and its proof |
//! | [`driver`] | the task around the core, and the handle to it |
//! | [`sim`] | many cores in virtual time |
//! | [`event`] | the events of the exchange |

pub mod ban;
pub mod core;
pub mod driver;
pub mod event;
pub mod fallback;
pub mod http;
pub mod message;
pub mod sim;
pub mod source;

pub use ban::{BadChunk, Ban};
pub use core::{PeerHint, PeerHolding, Priority, ShareReport};
pub use driver::{Exchange, ExchangeHandle, Fetch, FetchError, Messenger, Progress, Report};
pub use event::ExchangeEvent;
pub use fallback::FallbackSource;
pub use http::HttpSource;
pub use message::Message;
pub use source::{ChunkSource, Route, SourceError};
