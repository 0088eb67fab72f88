//! Finds the damage that nodes before release 0.3 do not report.
//!
//! Such a node closes its connection when it gets a wrong chunk, and does not say why.

use std::sync::Arc;
use std::time::Duration;

use fabric::store::Blob;
use model::event::{self, Event, Record};
use tokio::sync::broadcast::Receiver;
use tokio::time::sleep;

use super::{Repair, check};

/// Pause after the chunks sent last were checked. It bounds the hashing that peers cause by leaving.
const SENT_PAUSE: Duration = Duration::from_secs(5);

impl Repair {
    /// Checks the chunks that were sent last whenever a peer leaves.
    pub(super) async fn check_after_departures(&self) -> anyhow::Result<()> {
        let mut records = self.fetcher.events.subscribe();
        while next_departures(&mut records).await.is_some() {
            for blob in self.fetcher.store.open_blobs() {
                check(&blob, Blob::check_sent).await;
            }
            sleep(SENT_PAUSE).await;
        }
        Ok(())
    }
}

/// Waits until a peer has left. One check serves all that have left so far, so their events are skipped.
async fn next_departures(records: &mut Receiver<Arc<Record>>) -> Option<()> {
    loop {
        let record = event::next(records).await?;
        if matches!(record.event, Event::PeerDown { .. }) {
            *records = records.resubscribe();
            return Some(());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use model::event::Events;

    use super::*;

    #[test]
    fn peers_that_leave_together_cause_one_check() {
        let events = Events::new();
        let mut records = events.subscribe();
        for peers in [32, 1] {
            for peer in 0..peers {
                events.emit(Event::PeerDown { node: peer.to_string() });
            }
            assert_eq!(next_departures(&mut records).now_or_never(), Some(Some(())));
            assert_eq!(next_departures(&mut records).now_or_never(), None);
        }
    }
}
