//! Content, swarm, exchange, releases and members of a fabric.
//!
//! This crate knows nothing of PXE. Its layers, each using only those above it:
//!
//! | module | owns |
//! |---|---|
//! | [`id`], [`codec`], [`bitfield`] | hashes and names, the wire encoding, sets and runs of chunks |
//! | [`whole_file`] | writing files that a crash cannot leave half-written |
//! | [`http_client`] | small HTTP requests, over any stream |
//! | [`http_response`] | the head of an HTTP response that hyper does not read |
//! | [`content`] | cutting blobs into chunks, the index of a blob |
//! | [`trust`] | keys, signatures, releases |
//! | [`heads`] | the table of heads that operators have signed |
//! | [`store`] | verified bytes on disk or in RAM |
//! | [`exchange`] | fetching blobs from many peers at once |
//! | [`swarm`] | peers, messages, members, replicated records, over libp2p |
//! | [`tls`] | encrypted transfers between members |
//! | [`peering`] | the glue between swarm and exchange |

pub mod bitfield;
pub mod codec;
pub mod content;
mod digests;
pub mod exchange;
pub mod heads;
pub mod http_client;
pub mod http_response;
pub mod id;
pub mod peering;
pub mod store;
pub mod swarm;
pub mod tls;
pub mod trust;
pub mod whole_file;
