//! Lists addresses and UDP sockets as the kernel has them (netlink(7)).
//!
//! getifaddrs(3) gives the label of an address in place of its interface, and `/proc/net/udp` lacks the device of a socket.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkBuffer};
use netlink_sys::{Socket, SocketAddr};
use nix::libc;

/// Attempts to list the addresses. The kernel may skip one while another program adds one, and then flags the dump.
const ATTEMPTS: u32 = 10;
/// Bytes of `nlmsghdr`.
const HEADER: usize = 16;
/// The request of sock_diag(7).
const SOCK_DIAG_BY_FAMILY: u16 = 20;

/// An address of an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Address {
    /// The index of the interface.
    pub index: u32,
    /// The address with its prefix length.
    pub address: IpNet,
    /// Whether duplicate address detection is still running for the address.
    pub is_tentative: bool,
}

/// An IPv4 socket for UDP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UdpSocket {
    pub(crate) local: SocketAddrV4,
    /// The index of the interface that it is bound to; 0 for all.
    pub(crate) index: u32,
    pub(crate) inode: u64,
}

/// Returns the addresses of all interfaces in the calling thread's network namespace.
///
/// # Errors
/// If the kernel does not list them.
pub fn addresses() -> io::Result<Vec<Address>> {
    let list = || {
        let mut all = Vec::new();
        dump(libc::NETLINK_ROUTE, &request(libc::RTM_GETADDR, &[0; 8]), &mut |message| {
            all.extend(address(message));
        })?;
        Ok(all)
    };
    for _ in 1..ATTEMPTS {
        if let Ok(all) = list() {
            return Ok(all);
        }
    }
    list()
}

/// Returns the IPv4 sockets for UDP that have no peer.
pub(crate) fn udp_sockets() -> io::Result<Vec<UdpSocket>> {
    // `inet_diag_req_v2`: the family, the protocol, the states as bits, and an empty id. Such sockets have state 7.
    let mut query = vec![libc::AF_INET as u8, libc::IPPROTO_UDP as u8, 0, 0];
    query.extend((1_u32 << 7).to_ne_bytes());
    query.extend([0; 48]);
    let mut all = Vec::new();
    dump(libc::NETLINK_SOCK_DIAG, &request(SOCK_DIAG_BY_FAMILY, &query), &mut |message| {
        all.extend(udp_socket(message));
    })?;
    Ok(all)
}

/// Sends an encoded `request` for a list, and passes the payload of each answer to `take`.
///
/// # Errors
/// If the kernel refuses it, or says that the list has changed meanwhile.
pub fn dump(protocol: i32, request: &[u8], take: &mut dyn FnMut(&[u8])) -> io::Result<()> {
    let socket = Socket::new(protocol)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    socket.send(request, 0)?;
    loop {
        let (answer, _) = socket.recv_from_full()?;
        let mut rest = answer.as_slice();
        while !rest.is_empty() {
            let message = NetlinkBuffer::new(rest).map_err(io::Error::other)?;
            let code = message.payload().first_chunk().map_or(0, |code| i32::from_ne_bytes(*code));
            if message.flags() & NLM_F_DUMP_INTR != 0 {
                return Err(io::ErrorKind::Interrupted.into());
            }
            match i32::from(message.message_type()) {
                libc::NLMSG_DONE | libc::NLMSG_ERROR if code == 0 => return Ok(()),
                libc::NLMSG_DONE | libc::NLMSG_ERROR => {
                    return Err(io::Error::from_raw_os_error(code.saturating_neg()));
                }
                _ => take(message.payload()),
            }
            rest = rest.get(message.length().next_multiple_of(4) as usize..).unwrap_or_default();
        }
    }
}

fn request(kind: u16, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(HEADER + payload.len()).unwrap_or(u32::MAX);
    let flags = NLM_F_REQUEST | NLM_F_DUMP;
    [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], payload].concat()
}

/// Decodes `ifaddrmsg`.
fn address(message: &[u8]) -> Option<Address> {
    let (&[_, prefix, flags, _, i0, i1, i2, i3], attributes) = message.split_first_chunk()?;
    let bytes =
        attribute(attributes, libc::IFA_LOCAL).or_else(|| attribute(attributes, libc::IFA_ADDRESS))?;
    let address = match <[u8; 4]>::try_from(bytes) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    let test = u32::from(flags) & (libc::IFA_F_TENTATIVE | libc::IFA_F_DADFAILED);
    Some(Address {
        index: u32::from_ne_bytes([i0, i1, i2, i3]),
        address: IpNet::new(address, prefix).ok()?,
        is_tentative: test == libc::IFA_F_TENTATIVE,
    })
}

/// Returns the value of the first `rtattr` of the `wanted` type.
fn attribute(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let &[l0, l1, k0, k1] = attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([l0, l1]));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes([k0, k1]) == wanted {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// Decodes `inet_diag_msg`.
fn udp_socket(message: &[u8]) -> Option<UdpSocket> {
    let word = |at: usize| message.get(at..)?.first_chunk::<4>().copied();
    let [high, low, ..] = word(4)?;
    Some(UdpSocket {
        local: SocketAddrV4::new(Ipv4Addr::from(word(8)?), u16::from_be_bytes([high, low])),
        index: u32::from_ne_bytes(word(40)?),
        inode: u32::from_ne_bytes(word(68)?).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_lists_the_loopback_address_and_a_socket_on_it() {
        let loopback = Address { index: 1, address: "127.0.0.1/8".parse().unwrap(), is_tentative: false };
        assert!(addresses().unwrap().contains(&loopback));
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let listed = udp_sockets().unwrap();
        let own = listed.iter().find(|listed| socket.local_addr().unwrap() == listed.local.into()).unwrap();
        assert_eq!((own.index, own.inode), (0, nix::sys::stat::fstat(&socket).unwrap().st_ino));
    }
}
