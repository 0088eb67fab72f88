//! Decides whether this node answers at all: an unhealthy node leaves the clients to healthy ones.
//!
//! A node's *standing* is serving, reserve or silent. In each of them the node merges leases, claims its own address and
//! looks for other servers.

use super::{Core, Request};
use crate::dhcp::config::ServedSubnet;
use crate::dhcp::time::Time;

/// How far a node takes part in answering clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Standing {
    /// The node answers in its turn.
    #[default]
    Serving,
    /// The node answers a client only if no node that [answers](super::Node::answers) lives in the client's subnet.
    Reserve,
    /// The node answers nothing.
    Silent,
}

impl Core {
    /// Sets this node's standing. Unless that is [`Standing::Serving`], the caller must tell the other nodes that this
    /// one does not answer.
    pub fn set_standing(&mut self, now: Time, standing: Standing) {
        self.advance(now);
        if self.standing != standing {
            self.standing = standing;
            self.sort_into_subnets();
            self.sweep.forget_rounds();
        }
    }

    /// Whether this node's standing lets it answer the clients of a subnet.
    pub(super) fn serves(&self, served: Option<&ServedSubnet>) -> bool {
        match self.standing {
            Standing::Serving => true,
            Standing::Reserve => !served.is_some_and(|served| self.has_answering_node(served)),
            Standing::Silent => false,
        }
    }

    /// Whether this node's standing lets it answer a request.
    pub(super) fn may_answer(&self, request: &Request) -> bool {
        if request.ipv6.as_ref().is_some_and(|exchange| !self.takes_part(request, exchange)) {
            return false;
        }
        !self.is_leaseless(request) && self.serves(self.subnet_of_request(request))
    }
}
