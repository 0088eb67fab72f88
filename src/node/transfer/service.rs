//! Chooses the HTTP service at which one node asks another.

use std::net::SocketAddr;

use fabric::swarm::MemberInfo;
use model::ports::bulk_port;

/// Returns the service of `member` for other members. In a private fabric that is the one with TLS.
pub(crate) fn service_for_members(member: &MemberInfo, is_private: bool) -> SocketAddr {
    member.dial_address(if is_private { bulk_port(member.swarm_port) } else { member.http_port })
}
