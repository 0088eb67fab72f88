//! This node's copy of what the swarm replicates, as tasks see it.
//!
//! A topic is one kind of record, such as leases.
//! A task reads and writes records through a [`Topic`], and learns of members and signed heads through a [`SwarmView`].
//! Neither needs a running swarm: libp2p's timers ignore tokio's clock, so a test in paused time cannot have one.
//! Such a test runs the tasks of several nodes over the swarm of `tables/memory.rs`.

#[cfg(test)]
pub(crate) mod memory;
mod news;
mod table;
mod topics;
mod view;

pub(crate) use self::news::RecordSubscription;
pub(crate) use self::table::RecordTable;
pub(crate) use self::topics::{Contents, RawTopic, Topic, Topics};
pub(crate) use self::view::SwarmView;
