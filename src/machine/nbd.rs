//! A read-only block device whose reads a process answers over a socket (linux/nbd-netlink.h).
//!
//! The device outlives that process: reads wait until another one passes a new socket. Only netlink offers that.

use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::PathBuf;

use anyhow::Context;
use netlink_packet_core::{DefaultNla, EncodeError, NLM_F_ACK};
use serde::{Deserialize, Serialize};

use crate::network::generic::{find, nested, number, send};

/// The name of the kernel's module, and of its family in generic netlink.
pub const MODULE: &str = "nbd";

const CONNECT: u8 = 1;
const DISCONNECT: u8 = 2;
const RECONFIGURE: u8 = 3;

const INDEX: u16 = 1;
const SIZE: u16 = 2;
const BLOCK_SIZE: u16 = 3;
const SERVER_FLAGS: u16 = 5;
const SOCKETS: u16 = 7;
const DEAD_CONNECTION_TIMEOUT: u16 = 8;
const SOCKET: u16 = 1;
const SOCKET_FD: u16 = 1;

/// `NBD_FLAG_HAS_FLAGS` and `NBD_FLAG_READ_ONLY`.
const READ_ONLY: u64 = 0b11;
/// The block size of a loop device. Both round their size down to it, and the two sizes must be equal.
const BLOCK: u64 = 512;
/// Seconds for which reads wait for a new socket before they fail: a year.
const TIMEOUT: u64 = 365 * 24 * 3600;
/// Milliseconds after which the kernel repeats a read that went to an earlier socket. Its default is 30 s. It also
/// logs a line that often for each read that waits, and a serial console must keep up with 128 of them.
const REPEAT_AFTER: &str = "3000";

/// A connected device, by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nbd(pub u32);

impl Nbd {
    /// Connects a free device of `size` bytes to `socket`.
    ///
    /// It sets no `NBD_ATTR_TIMEOUT`, with which the kernel would close the socket while a read waits for a peer.
    pub fn connect(size: u64, socket: BorrowedFd<'_>) -> anyhow::Result<Self> {
        let wide = |kind, value: u64| DefaultNla::new(kind, value.to_ne_bytes().to_vec());
        let attributes = vec![
            wide(SIZE, size / BLOCK * BLOCK),
            wide(BLOCK_SIZE, BLOCK),
            wide(SERVER_FLAGS, READ_ONLY),
            wide(DEAD_CONNECTION_TIMEOUT, TIMEOUT),
            sockets(socket)?,
        ];
        let answer = send(MODULE, "connect an NBD device", CONNECT, attributes, 0)?;
        let index = find(&answer, INDEX).and_then(|index| index.first_chunk().copied());
        let device = Self(u32::from_ne_bytes(index.context("the kernel names no NBD device")?));
        // A failure is harmless: the kernel then repeats reads after its default of 30 s.
        let _ = std::fs::write(format!("/sys/block/nbd{}/queue/io_timeout", device.0), REPEAT_AFTER);
        Ok(device)
    }

    /// Replaces a socket whose other end was closed.
    ///
    /// If the kernel has not noticed that yet, it reports success, and does not keep `socket`.
    pub fn reconnect(self, socket: BorrowedFd<'_>) -> anyhow::Result<()> {
        let attributes = vec![number(INDEX, self.0), sockets(socket)?];
        Ok(send(MODULE, "reconnect the NBD device", RECONFIGURE, attributes, NLM_F_ACK).map(drop)?)
    }

    /// Frees the device. Its reads fail from then on.
    pub fn disconnect(self) -> anyhow::Result<()> {
        let attributes = vec![number(INDEX, self.0)];
        Ok(send(MODULE, "disconnect the NBD device", DISCONNECT, attributes, NLM_F_ACK).map(drop)?)
    }

    /// Returns its device file.
    pub fn path(self) -> PathBuf {
        format!("/dev/nbd{}", self.0).into()
    }
}

fn sockets(socket: BorrowedFd<'_>) -> Result<DefaultNla, EncodeError> {
    nested(SOCKETS, &[nested(SOCKET, &[number(SOCKET_FD, socket.as_raw_fd().cast_unsigned())])?])
}
