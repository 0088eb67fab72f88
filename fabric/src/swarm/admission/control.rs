//! Decides which connections a fabric admits; [`AdmissionControl`] shares the state between the tasks
//! that set up connections, the driver and the handles.
//!
//! In the [handshake](super::handshake) each end sends its membership and decides about the other. If both accept, both
//! get a [`ConnectionGuard`], which lives as long as the connection. The token for a peer's blobs ends with the last
//! guard. That token and the port of the *bulk service*, which serves the blobs, form a *grant*.
//!
//! A stolen operator key can withdraw memberships, and so keep out the nodes that know of its revocation. Therefore a
//! member sends a revocation in the handshake with a member that does not recognise it.
//!
//! Reports for the driver are kept until it [takes](AdmissionControl::take_reports) them, within bounds.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Refusal;
use super::message::{Acceptance, BulkGrant, Credentials, Reply};
use super::token::BulkToken;
use super::waiting::{Applicant, Waiting, WaitingList, remote_ip};
use crate::heads::HeadError;
use crate::id::{Hash, NodeId};
use crate::swarm::key::NodePublicKey;
use crate::swarm::shared_heads::SharedHeads;
use crate::trust::Head;

/// Most reports kept for the driver, which takes them at once unless it is busy; each costs its sender a handshake.
const MAX_REPORTS: usize = 1024;

/// The other end of a connection that is being set up, whose key Noise proved.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Remote {
    pub(crate) node: NodeId,
    pub(crate) key: NodePublicKey,
    pub(crate) at: Option<SocketAddr>,
}

/// Access to a peer's bulk service over TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BulkAccess {
    /// Port of the service.
    pub port: u16,
    /// The token to send with each request.
    pub token: BulkToken,
    /// The key that the service must have.
    pub key: NodePublicKey,
}

/// An event for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Report {
    /// A machine asks to be admitted.
    Requested(Waiting),
    /// A waiting machine was admitted and can be dialled.
    Admitted(Waiting),
    /// The other end refused this node; `member` if it claims to be a member.
    Refused { by: NodeId, at: Option<SocketAddr>, why: Refusal, member: bool },
}

/// A member that is connected, or about to be.
#[derive(Debug)]
struct ConnectedMember {
    connections: usize,
    /// The token that this node issued to the member.
    issued: BulkToken,
    /// The member's bulk service, once the member has granted access.
    granted: Option<BulkAccess>,
}

#[derive(Debug)]
struct State {
    me: NodeId,
    applicant: Applicant,
    bulk_port: u16,
    heads: SharedHeads,
    /// Whether this node was a member at any time of this run. If it no longer is one, it reports
    /// [`Refusal::Withdrawn`] even if the peer does not know.
    was_member: bool,
    connected: HashMap<NodeId, ConnectedMember>,
    /// The members that refused this node last time.
    refused_by: HashSet<NodeId>,
    /// How many revocations were sent in handshakes.
    revocations_sent: u64,
    waiting: WaitingList,
    reports: Vec<Report>,
}

impl State {
    /// Builds the dialler's first message to `to`.
    fn credentials(&mut self, to: NodeId) -> Credentials {
        let mine = self.own_credential();
        let applicant = self.application();
        let mut yours = self.membership_of(to);
        // A peer that refused this node may lack a revocation. So may one that is no member here: if only a revoked key
        // admitted it, it asks for admission once it learns of the revocation.
        if self.refused_by.remove(&to) || yours.is_none() {
            yours = self.next_revocation().or(yours);
        }
        Credentials { mine, yours, applicant }
    }

    /// Returns one of the revocations. A handshake has room for one; a hash chooses, so that every peer gets each in time.
    fn next_revocation(&mut self) -> Option<Vec<u8>> {
        self.revocations_sent += 1;
        let choice = Hash::of(&self.revocations_sent.to_le_bytes()).first_bits();
        self.heads.read(|heads| {
            let number = choice.checked_rem(heads.revocations().count() as u64)?;
            heads.revocations().nth(usize::try_from(number).ok()?).map(|bytes| bytes.to_vec())
        })
    }

    /// Returns the membership or the voucher of a member.
    fn membership_of(&self, node: NodeId) -> Option<Vec<u8>> {
        self.heads.read(|heads| heads.credential_of(node).filter(|_| heads.admits(node)))
    }

    fn own_credential(&self) -> Option<Vec<u8>> {
        self.heads.read(|heads| heads.credential_of(self.me))
    }

    /// Returns this node's description, unless it is a member.
    fn application(&self) -> Option<Applicant> {
        (!self.admits(self.me)).then(|| self.applicant.clone())
    }

    fn admits(&self, node: NodeId) -> bool {
        self.heads.read(|heads| heads.admits(node))
    }

    /// Answers a dialler. If it is accepted, a connection is counted, for which the caller must make a guard.
    fn answer(&mut self, from: Remote, credentials: Credentials, fresh: BulkToken, now: Instant) -> Reply {
        let withdrawn = self.merge_all([&credentials.yours, &credentials.mine]);
        match self.decide(from.node, fresh) {
            Reply::Refused { applicant, .. } if withdrawn => {
                // A machine goes on showing its voucher after it has learnt of the revocation, and then applies too.
                self.add_waiting(from, credentials.applicant, now);
                Reply::Refused { why: Refusal::Withdrawn, applicant }
            }
            refused @ Reply::Refused { .. } => {
                self.add_waiting(from, credentials.applicant, now);
                refused
            }
            Reply::Accepted(mut acceptance) => {
                if credentials.yours.is_none() {
                    acceptance.yours = self.next_revocation().or(acceptance.yours);
                }
                Reply::Accepted(acceptance)
            }
        }
    }

    /// Handles the other end's reply; an error if either end refuses.
    /// Returns the other end's grant of access to its blobs only if both ends accept.
    fn receive(&mut self, from: Remote, reply: Reply, now: Instant) -> Result<BulkGrant, Refusal> {
        match reply {
            Reply::Accepted(acceptance) => {
                let withdrawn = self.merge_all([&acceptance.yours, &acceptance.mine]);
                match self.admits(from.node) {
                    true => Ok(acceptance.bulk),
                    false if withdrawn => Err(Refusal::Withdrawn),
                    false => Err(Refusal::NotAdmitted),
                }
            }
            Reply::Refused { why, applicant } => {
                let member = applicant.is_none();
                if self.admits(from.node) {
                    self.refused_by.insert(from.node);
                }
                self.add_waiting(from, applicant, now);
                let withdrawn = self.was_member && !self.admits(self.me);
                let why = if withdrawn { Refusal::Withdrawn } else { why };
                self.report(Report::Refused { by: from.node, at: from.at, why, member });
                Err(why)
            }
        }
    }

    /// Accepts or refuses a node. If it is accepted, a connection is counted.
    /// `fresh` becomes the node's token for this node's blobs, unless another connection has given it one.
    fn decide(&mut self, node: NodeId, fresh: BulkToken) -> Reply {
        let own = self.own_credential();
        let Some(theirs) = self.membership_of(node) else {
            return Reply::Refused { why: Refusal::NotAdmitted, applicant: self.application() };
        };
        self.waiting.remove(node);
        let new = ConnectedMember { connections: 0, issued: fresh, granted: None };
        let member = self.connected.entry(node).or_insert(new);
        member.connections += 1;
        let bulk = BulkGrant { port: self.bulk_port, token: member.issued };
        Reply::Accepted(Box::new(Acceptance { mine: own, yours: Some(theirs), bulk }))
    }

    /// Stores the access that `from` has granted to its blobs.
    fn granted(&mut self, from: Remote, grant: BulkGrant) {
        let BulkGrant { port, token } = grant;
        if let Some(member) = self.connected.get_mut(&from.node) {
            member.granted = Some(BulkAccess { port, token, key: from.key });
        }
    }

    fn disconnected(&mut self, node: NodeId) {
        if let Some(member) = self.connected.get_mut(&node) {
            member.connections = member.connections.saturating_sub(1);
            if member.connections == 0 {
                self.connected.remove(&node);
            }
        }
    }

    /// Merges memberships and vouchers; true if one of them is outdated.
    /// Callers pass `yours` first: it may be a revocation, which must take effect before the sender's membership is judged.
    fn merge_all<'a>(&mut self, memberships: impl IntoIterator<Item = &'a Option<Vec<u8>>>) -> bool {
        let merged = memberships.into_iter().flatten().map(|bytes| self.heads.merge_credential(bytes));
        let outdated = merged.fold(false, |any, one| any | matches!(one, Err(HeadError::Superseded { .. })));
        self.was_member |= self.admits(self.me);
        outdated
    }

    /// Lists a machine that asks to be admitted, if this node is a member itself.
    fn add_waiting(&mut self, from: Remote, applicant: Option<Applicant>, now: Instant) {
        let Some(waiting) = applicant.and_then(|applicant| applicant.at(from.node, remote_ip(from.at)))
        else {
            return;
        };
        if self.admits(self.me) && self.waiting.add(waiting.clone(), now) {
            self.report(Report::Requested(waiting));
        }
    }

    fn report(&mut self, report: Report) {
        if self.reports.len() < MAX_REPORTS {
            self.reports.push(report);
        }
    }
}

/// The state of admission, shared by tasks. Its lock is never held across an await.
#[derive(Debug)]
pub(crate) struct AdmissionControl {
    state: Mutex<State>,
    wake: Notify,
}

impl AdmissionControl {
    pub(crate) fn new(me: NodeId, applicant: Applicant, heads: SharedHeads, bulk_port: u16) -> Arc<Self> {
        let was_member = heads.read(|heads| heads.admits(me));
        let state = State {
            me,
            applicant,
            bulk_port,
            heads,
            was_member,
            connected: HashMap::new(),
            refused_by: HashSet::new(),
            revocations_sent: 0,
            waiting: WaitingList::default(),
            reports: Vec::new(),
        };
        Arc::new(Self { state: Mutex::new(state), wake: Notify::new() })
    }

    /// Sets the port of this node's swarm, once it listens.
    pub(crate) fn listens_on(&self, swarm_port: u16) {
        self.state.lock().applicant.swarm_port = swarm_port;
    }

    /// Returns what the dialler sends to `to`.
    pub(crate) fn credentials(&self, to: NodeId) -> Credentials {
        self.state.lock().credentials(to)
    }

    /// Returns the listener's reply, with a guard if it accepts.
    pub(crate) fn answer(
        self: &Arc<Self>,
        from: Remote,
        credentials: Credentials,
        now: Instant,
    ) -> Result<(Reply, Option<ConnectionGuard>), getrandom::Error> {
        let fresh = BulkToken::generate()?;
        let reply = self.state.lock().answer(from, credentials, fresh, now);
        self.wake.notify_one();
        let guard = matches!(reply, Reply::Accepted(_)).then(|| self.guard(from.node));
        Ok((reply, guard))
    }

    /// Returns the signed head that has ended the `membership` which `node` has shown.
    pub(crate) fn withdrawal_of(&self, membership: &[u8], node: NodeId) -> Option<Vec<u8>> {
        let state = self.state.lock();
        state.heads.read(|heads| {
            let withdrawal = heads.withdrawal_of(membership, node);
            withdrawal.or_else(|| heads.withdrawal_of_voucher(membership, node)).map(|bytes| bytes.to_vec())
        })
    }

    /// Merges the signed head with which a listener proves its refusal.
    pub(crate) fn merge_withdrawal(&self, withdrawal: Vec<u8>) {
        self.state.lock().merge_all([&Some(withdrawal)]);
    }

    /// Handles the listener's reply. Returns the dialler's reply, which *closes* the handshake, and a guard if both accept.
    pub(crate) fn close(
        self: &Arc<Self>,
        from: Remote,
        answer: Reply,
        now: Instant,
    ) -> Result<(Option<Reply>, Result<ConnectionGuard, Refusal>), getrandom::Error> {
        let fresh = BulkToken::generate()?;
        let mut state = self.state.lock();
        let refused = matches!(answer, Reply::Refused { .. });
        let outcome = match state.receive(from, answer, now) {
            // A listener that refused waits for no reply.
            Err(why) if refused => (None, Err(why)),
            Err(why) => (Some(Reply::Refused { why, applicant: None }), Err(why)),
            Ok(grant) => {
                let reply = state.decide(from.node, fresh);
                state.granted(from, grant);
                (Some(reply), Ok(self.guard(from.node)))
            }
        };
        drop(state);
        self.wake.notify_one();
        Ok(outcome)
    }

    /// Handles the dialler's reply, the last message of the handshake. It does not end the connection.
    pub(crate) fn closed(&self, from: Remote, closing: Reply, now: Instant) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        let received = state.receive(from, closing, now).map(|grant| state.granted(from, grant));
        drop(state);
        self.wake.notify_one();
        received
    }

    /// Handles heads that are new to this node: removes admitted machines from the waiting list.
    pub(crate) fn learn(&self, heads: &[Head]) {
        let mut state = self.state.lock();
        state.was_member |= state.admits(state.me);
        for node in heads.iter().filter_map(|head| head.membership()?.1) {
            if let Some(waiting) = state.waiting.remove(node) {
                state.report(Report::Admitted(waiting));
            }
        }
    }

    /// Waits until there may be reports to take, or new heads. Cancel safe.
    pub(crate) async fn changed(&self) {
        self.wake.notified().await;
    }

    /// Returns the reports since the last call.
    pub(crate) fn take_reports(&self) -> Vec<Report> {
        std::mem::take(&mut self.state.lock().reports)
    }

    pub(crate) fn admits(&self, node: NodeId) -> bool {
        self.state.lock().admits(node)
    }

    pub(crate) fn waiting(&self, now: Instant) -> Vec<Waiting> {
        self.state.lock().waiting.list(now)
    }

    /// Returns the connected member that got this token from this node. Compares the tokens in constant time.
    pub(crate) fn holder(&self, token: &BulkToken) -> Option<NodeId> {
        let state = self.state.lock();
        let holders = state.connected.iter().filter(|(_, member)| member.issued == *token);
        let holder = holders.map(|(node, _)| *node).last()?;
        state.admits(holder).then_some(holder)
    }

    /// Returns the access that a connected member granted to this node.
    pub(crate) fn access(&self, node: NodeId) -> Option<BulkAccess> {
        self.state.lock().connected.get(&node)?.granted.filter(|access| access.port != 0)
    }

    fn guard(self: &Arc<Self>, node: NodeId) -> ConnectionGuard {
        ConnectionGuard { control: Arc::clone(self), node }
    }
}

/// Counts a connection with a member until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionGuard {
    control: Arc<AdmissionControl>,
    node: NodeId,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.control.state.lock().disconnected(self.node);
    }
}

#[cfg(test)]
#[path = "control_tests.rs"]
mod tests;
