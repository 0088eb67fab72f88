//! Events of the nodes and of the lab itself, in one timeline.
//!
//! A *node* is a host (a network namespace) or a machine (QEMU). Each writes one JSON object per line: a host to a file, a
//! machine to its second serial port, which QEMU writes to a file.
//! [`tail`] reads the files, [`timeline`] keeps the events in order, [`log`] selects those of one node.

mod event;
mod log;
pub(crate) mod tail;
mod timeline;

pub use event::{Event, Source};
pub use log::EventLog;
pub use timeline::{Subscription, Timeline};

pub(crate) use log::Health;
