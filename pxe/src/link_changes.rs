//! The kernel's notifications about interfaces and their IPv4 addresses (rtnetlink(7)).

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Bytes of a notification up to the flags of its interface. The rest is discarded.
const HEAD: usize = 28;

/// What has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// An interface, which has a link now or not.
    Link { index: u32, is_up: bool },
    /// Notifications were lost, because more arrived than the socket holds.
    Lost,
    /// Anything else.
    Other,
}

/// A subscription in the network namespace of the thread that opened it.
#[derive(Debug)]
pub struct LinkChanges(AsyncFd<OwnedFd>);

impl LinkChanges {
    /// Subscribes. Needs a tokio runtime.
    ///
    /// # Errors
    /// If the socket cannot be opened.
    pub fn open() -> io::Result<Self> {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkRoute)?;
        let groups = libc::RTMGRP_LINK | libc::RTMGRP_IPV4_IFADDR;
        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, groups.cast_unsigned()))?;
        register(socket).map(Self)
    }

    /// Waits for a change of any kind, for a caller that reads the present state next. Cancel safe.
    pub async fn any(&self) {
        self.next().await;
        self.skip();
    }

    /// Waits for the next change. Cancel safe.
    pub(crate) async fn next(&self) -> Change {
        let mut head = [0; HEAD];
        let read = |socket: &OwnedFd| Ok(recv(socket.as_raw_fd(), &mut head, MsgFlags::empty())?);
        match self.0.async_io(Interest::READABLE, read).await {
            Ok(HEAD) => parse(head),
            Ok(_) => Change::Other,
            Err(_) => Change::Lost,
        }
    }

    /// Discards the changes that wait, for a caller that reads the present state next.
    pub(crate) fn skip(&self) {
        while recv(self.0.as_raw_fd(), &mut [0; HEAD], MsgFlags::empty()).is_ok() {}
    }
}

/// Decodes `nlmsghdr` and the start of `ifinfomsg`.
fn parse(head: [u8; HEAD]) -> Change {
    let [_, _, _, _, t0, t1, .., family, _, _, _, i0, i1, i2, i3, f0, f1, f2, f3] = head;
    // Bridges send further notifications about their ports, in a family of their own.
    if u16::from_ne_bytes([t0, t1]) != libc::RTM_NEWLINK || family != 0 {
        return Change::Other;
    }
    let is_up = i32::from_ne_bytes([f0, f1, f2, f3]) & libc::IFF_RUNNING != 0;
    Change::Link { index: u32::from_ne_bytes([i0, i1, i2, i3]), is_up }
}

/// Registers a socket with the runtime.
#[expect(unsafe_code, reason = "tokio has no safe constructor of AsyncFd")]
pub(crate) fn register(socket: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an OwnedFd is open and stays the same descriptor for as long as it lives, and the AsyncFd owns it.
    unsafe { AsyncFd::register(socket) }.map_err(Into::into)
}
