//! The kernel's notifications about interfaces, addresses and routes (rtnetlink(7)), and about the firewall.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket,
};
use socket2::{SockFilter, SockRef};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Bytes of a notification up to the flags of its interface. The rest is discarded.
const HEAD: usize = 28;

/// A socket filter that passes changes of interfaces, deleted addresses and rules, and deleted or replaced routes.
/// The rest is too frequent: each router advertisement renews an address, and a routing daemon adds and removes routes
/// all day. Classic BPF reads big-endian numbers.
const LOSSES: &[SockFilter] = &[
    // `nlmsg_type`
    op(libc::BPF_LD | libc::BPF_H | libc::BPF_ABS, 0, 0, 4),
    if_type(libc::RTM_NEWLINK, 9, 0),
    if_type(libc::RTM_DELLINK, 8, 0),
    if_type(libc::RTM_DELADDR, 7, 0),
    if_type(libc::RTM_DELRULE, 6, 0),
    if_type(libc::RTM_DELROUTE, 3, 0),
    if_type(libc::RTM_NEWROUTE, 0, 5),
    // `nlmsg_flags`: the new route has replaced another.
    op(libc::BPF_LD | libc::BPF_H | libc::BPF_ABS, 0, 0, 6),
    op(libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K, 2, 3, REPLACE.to_be() as u32),
    // `rtm_protocol`: daemons have higher numbers than the kernel and the node.
    op(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 0, 0, 21),
    op(libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K, 1, 0, libc::RTPROT_BOOT as u32),
    op(libc::BPF_RET | libc::BPF_K, 0, 0, u32::MAX),
    op(libc::BPF_RET | libc::BPF_K, 0, 0, 0),
];
/// A socket filter that passes all but the routes of routing daemons, which add and remove routes all day.
const WITHOUT_DAEMONS: &[SockFilter] = &[
    // `nlmsg_type`
    op(libc::BPF_LD | libc::BPF_H | libc::BPF_ABS, 0, 0, 4),
    if_type(libc::RTM_NEWROUTE, 1, 0),
    if_type(libc::RTM_DELROUTE, 0, 3),
    // `rtm_protocol`: VPNs and network managers use these.
    op(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 0, 0, 21),
    op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, 0, RTPROT_DHCP),
    op(libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K, 1, 0, libc::RTPROT_STATIC as u32),
    op(libc::BPF_RET | libc::BPF_K, 0, 0, u32::MAX),
    op(libc::BPF_RET | libc::BPF_K, 0, 0, 0),
];
/// The protocol of a DHCP client's routes (linux/rtnetlink.h).
const RTPROT_DHCP: u32 = 16;
/// The group `NFNLGRP_NFTABLES` as a bit.
const NFTABLES: i32 = 1 << (libc::NFNLGRP_NFTABLES - 1);
/// `NLM_F_REPLACE`.
const REPLACE: u16 = 0x100;
/// The group `RTNLGRP_IPV6_RULE`, which has no name as a bit.
const IPV6_RULE: i32 = 1 << (libc::RTNLGRP_IPV6_RULE - 1);

const fn if_type(kind: u16, jump_true: u8, jump_false: u8) -> SockFilter {
    op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, jump_true, jump_false, kind.to_be() as u32)
}

/// Returns an instruction of classic BPF.
pub(crate) const fn op(code: u32, jump_true: u8, jump_false: u8, k: u32) -> SockFilter {
    #[expect(clippy::cast_possible_truncation, reason = "operation codes of classic BPF are 16 bits wide")]
    SockFilter::new(code as u16, jump_true, jump_false, k)
}

/// Returns how long to wait after a notification before listing all `interfaces` again.
///
/// A machine with hundreds of containers has notifications all the time, and its list is long.
#[must_use]
pub fn rest_for(interfaces: usize) -> Duration {
    const FEW: usize = 32;
    const FOR_EACH: Duration = Duration::from_millis(25);
    const LONGEST: Duration = Duration::from_secs(15);
    let many = u32::try_from(interfaces.saturating_sub(FEW)).unwrap_or(u32::MAX);
    FOR_EACH.saturating_mul(many).min(LONGEST)
}

/// What has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkChange {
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
    /// Subscribes to interfaces and their IPv4 addresses. Needs a tokio runtime.
    ///
    /// # Errors
    /// If the socket cannot be opened.
    pub fn open() -> io::Result<Self> {
        Self::subscribe(SockProtocol::NetlinkRoute, libc::RTMGRP_LINK | libc::RTMGRP_IPV4_IFADDR)
    }

    /// Subscribes to interfaces, and to addresses, routes and rules that disappear. Needs a tokio runtime.
    ///
    /// # Errors
    /// If the socket cannot be opened.
    pub fn of_losses() -> io::Result<Self> {
        let ipv4 = libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV4_ROUTE | libc::RTMGRP_IPV4_RULE;
        let ipv6 = libc::RTMGRP_IPV6_IFADDR | libc::RTMGRP_IPV6_ROUTE | IPV6_RULE;
        let changes = Self::subscribe(SockProtocol::NetlinkRoute, libc::RTMGRP_LINK | ipv4 | ipv6)?;
        SockRef::from(changes.0.get_ref()).attach_filter(LOSSES)?;
        Ok(changes)
    }

    /// Subscribes to IPv4 addresses, and to routes and rules, also new ones. Needs a tokio runtime.
    ///
    /// # Errors
    /// If the socket cannot be opened.
    pub fn of_routing() -> io::Result<Self> {
        let ipv4 = libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV4_ROUTE | libc::RTMGRP_IPV4_RULE;
        let changes =
            Self::subscribe(SockProtocol::NetlinkRoute, ipv4 | libc::RTMGRP_IPV6_ROUTE | IPV6_RULE)?;
        SockRef::from(changes.0.get_ref()).attach_filter(WITHOUT_DAEMONS)?;
        Ok(changes)
    }

    /// Subscribes to the rules of nftables, which today's iptables, ufw and firewalld write too. Needs a tokio runtime.
    ///
    /// # Errors
    /// If the kernel has no netfilter, or the process lacks `CAP_NET_ADMIN`.
    pub fn of_firewall() -> io::Result<Self> {
        Self::subscribe(SockProtocol::NetlinkNetFilter, NFTABLES)
    }

    fn subscribe(protocol: SockProtocol, groups: i32) -> io::Result<Self> {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)?;
        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, groups.cast_unsigned()))?;
        register(socket).map(Self)
    }

    /// Waits for a change of any kind, for a caller that reads the present state next. Cancel safe.
    pub async fn any(&self) {
        self.next().await;
        self.skip();
    }

    /// Waits for the next change. Cancel safe.
    pub(crate) async fn next(&self) -> LinkChange {
        let mut head = [0; HEAD];
        let read = |socket: &OwnedFd| Ok(recv(socket.as_raw_fd(), &mut head, MsgFlags::empty())?);
        match self.0.async_io(Interest::READABLE, read).await {
            Ok(HEAD) => parse(head),
            Ok(_) => LinkChange::Other,
            Err(_) => LinkChange::Lost,
        }
    }

    /// Discards the changes that wait, for a caller that reads the present state next.
    pub(crate) fn skip(&self) {
        while recv(self.0.as_raw_fd(), &mut [0; HEAD], MsgFlags::empty()).is_ok() {}
    }
}

/// Decodes `nlmsghdr` and the start of `ifinfomsg`.
fn parse(head: [u8; HEAD]) -> LinkChange {
    let [_, _, _, _, t0, t1, .., family, _, _, _, i0, i1, i2, i3, f0, f1, f2, f3] = head;
    // Bridges send further notifications about their ports, in a family of their own.
    if u16::from_ne_bytes([t0, t1]) != libc::RTM_NEWLINK || family != 0 {
        return LinkChange::Other;
    }
    let is_up = i32::from_ne_bytes([f0, f1, f2, f3]) & libc::IFF_RUNNING != 0;
    LinkChange::Link { index: u32::from_ne_bytes([i0, i1, i2, i3]), is_up }
}

/// Registers a socket with the runtime.
#[expect(unsafe_code, reason = "tokio has no safe constructor of AsyncFd")]
pub(crate) fn register(socket: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an OwnedFd is open and stays the same descriptor for as long as it lives, and the AsyncFd owns it.
    unsafe { AsyncFd::register(socket) }.map_err(Into::into)
}
