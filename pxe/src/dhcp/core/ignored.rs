//! Remembers the last unknown hosts that asked for a network boot, and got no answer because they are not listed.

use std::collections::VecDeque;
use std::time::Duration;

use crate::dhcp::client::ClientKey;
use crate::dhcp::core::{Core, Request};
use crate::dhcp::time::Time;

/// Most hosts that are remembered. An operator who looks for a mistyped address needs only the last ones.
const MAX_IGNORED: usize = 16;

/// The hosts with the time of their last request, the latest first.
#[derive(Debug, Default)]
pub(super) struct Ignored(VecDeque<(ClientKey, Time)>);

impl Core {
    /// Counts the request of an unknown host that nodes leave to others.
    pub(super) fn ignore(&mut self, request: &Request) {
        self.counters.ignored_unknown += 1;
        if request.client.class.boots() {
            let Ignored(hosts) = &mut self.ignored;
            hosts.retain(|(key, _)| *key != request.key());
            hosts.push_front((request.key(), self.now));
            hosts.truncate(MAX_IGNORED);
        }
    }

    /// Returns the last unknown hosts whose firmware got no answer, the latest first, each with the time since.
    #[must_use]
    pub fn ignored(&self, now: Time) -> Vec<(ClientKey, Duration)> {
        self.ignored.0.iter().map(|(key, at)| (*key, now.since(*at))).collect()
    }
}
