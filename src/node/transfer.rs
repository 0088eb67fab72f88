//! What every kind of node needs to exchange content: the running node, `seed` and `fetch`, and `restore`.
//!
//! Depends on a store and a swarm, and on none of the running node's tasks or channels.

pub(crate) mod blobs;
pub(crate) mod bulk;
pub(crate) mod copies;
pub(crate) mod direct;
pub(crate) mod distant;
pub(crate) mod events;
pub(crate) mod objects;
pub(crate) mod ranking;
pub(crate) mod service;
