//! What is wrong with a node, and whether it boots machines in spite of that.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// Something that a node has found wrong with itself. Nodes send it to each other: add variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// Its store has no room for the boot blobs of an image in use.
    StoreFull,
    /// It has too little free memory for them.
    NoMemory,
    /// Chunks in its store are damaged, and no node has sent good ones yet.
    Damaged {
        /// How many.
        chunks: u32,
    },
    /// It has lately replaced damaged chunks.
    Repaired {
        /// How many.
        chunks: u32,
    },
    /// It sends much more slowly than other nodes.
    Slow {
        /// The rate that it has measured.
        bytes_per_second: u64,
    },
    /// Another running node has its hardware address.
    SameMac {
        /// The address of that node.
        other: Ipv4Addr,
    },
    /// Another running node has its node key.
    SameKey {
        /// The address of that node.
        other: Ipv4Addr,
    },
}
