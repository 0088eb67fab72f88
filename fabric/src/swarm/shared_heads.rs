//! The table of signed heads, as the driver, the admission of members and the handles share it.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::replicate::{Refused, Replicated};
use crate::digests::Digests;
use crate::heads::{HeadError, Heads};
use crate::trust::{DatedHead, Head};

/// Heads that are new to this node.
#[derive(Debug, Default)]
pub(crate) struct NewHeads {
    /// All of them.
    pub(crate) heads: Vec<Head>,
    /// The signed form of those that did not arrive by replication: they must be sent to the peers.
    pub(crate) unsent: Vec<Vec<u8>>,
}

#[derive(Debug, Default)]
struct State {
    heads: Heads,
    /// Whether anybody can be a peer.
    is_open: bool,
    news: NewHeads,
}

/// The shared table. Its lock is never held across an await.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedHeads(Arc<Mutex<State>>);

impl SharedHeads {
    pub(crate) fn new(heads: Heads) -> Self {
        Self(Arc::new(Mutex::new(State { heads, ..State::default() })))
    }

    /// Marks the fabric as *open*: anybody can be a peer, so heads with the admission key's secret are not sent.
    /// Such heads can arrive with the change that makes the fabric private, while its nodes are still open.
    pub(crate) fn set_open(&self) {
        self.0.lock().is_open = true;
    }

    /// Whether peers may get this signed head.
    pub(crate) fn may_send(&self, bytes: &[u8]) -> bool {
        self.0.lock().may_send(bytes)
    }

    /// Reads the table.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Heads) -> T) -> T {
        read(&self.0.lock().heads)
    }

    /// Merges a head of an operator, or one from an admission handshake; true if it is new.
    pub(crate) fn merge(&self, bytes: &[u8]) -> Result<bool, HeadError> {
        let mut state = self.0.lock();
        let new = state.merge(bytes)?;
        if new && state.may_send(bytes) {
            state.news.unsent.push(bytes.to_vec());
        }
        Ok(new)
    }

    /// Merges a membership or a voucher.
    pub(crate) fn merge_credential(&self, credential: &[u8]) -> Result<(), HeadError> {
        let merged = self.merge(&Heads::head_in(credential)).map(drop);
        self.0.lock().heads.merge_voucher(credential).unwrap_or(merged)
    }

    /// Lets `change` edit the vouchers, which are stored with the heads.
    pub(crate) fn change_vouchers(&self, change: impl FnOnce(&mut Heads)) {
        change(&mut self.0.lock().heads);
    }

    /// Takes the heads that are new since the last call.
    pub(crate) fn take_new_heads(&self) -> NewHeads {
        std::mem::take(&mut self.0.lock().news)
    }
}

impl State {
    fn may_send(&self, bytes: &[u8]) -> bool {
        !self.is_open
            || DatedHead::read(bytes).is_ok_and(|dated| !dated.head.name.starts_with(Head::ADMISSION_SECRET))
    }

    fn merge(&mut self, bytes: &[u8]) -> Result<bool, HeadError> {
        let losses = self.heads.losses();
        match self.heads.merge(bytes) {
            Ok(Some(known)) => {
                self.news.heads.push(known.head.clone());
                Ok(true)
            }
            Ok(None) => Ok(false),
            Err(error) => {
                // The head was kept as the loser of a conflict. That changes what the winner means, so report the winner again.
                if let HeadError::Superseded { name, .. } = &error
                    && self.heads.losses() != losses
                {
                    self.news.heads.extend(self.heads.get(name).map(|winner| winner.head.clone()));
                }
                Err(error)
            }
        }
    }
}

impl Replicated for SharedHeads {
    type Item = Vec<u8>;

    fn merge(&mut self, bytes: &Vec<u8>, _: Instant) -> Result<Option<Vec<u8>>, Refused> {
        match self.0.lock().merge(bytes) {
            Ok(new) => Ok(new.then(|| bytes.clone())),
            Err(error) => Err(Refused {
                offence: error.is_offence().then_some("it sent a head that no operator signed"),
            }),
        }
    }

    fn digests(&self) -> Digests {
        self.read(Heads::digests)
    }

    fn differing(&self, theirs: &Digests, _: Instant) -> impl Iterator<Item = Vec<u8>> {
        let state = self.0.lock();
        let differing = state.heads.differing(theirs).filter(|bytes| state.may_send(bytes));
        let differing: Vec<_> = differing.map(|bytes| bytes.to_vec()).collect();
        differing.into_iter()
    }

    fn wire_len(bytes: &Vec<u8>) -> usize {
        bytes.len() + 4
    }
}
