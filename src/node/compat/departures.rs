//! Finds the moments at which a node before release 0.3 may have got a wrong chunk.
//!
//! Such a node then closes its connection, and does not say why.

use std::sync::Arc;

use model::event::{self, Event, Record};
use tokio::sync::broadcast::Receiver;

/// Waits until a peer has left. One check serves all that have left so far, so their events are skipped.
pub(crate) async fn next(records: &mut Receiver<Arc<Record>>) -> Option<()> {
    loop {
        let record = event::next(records).await?;
        if matches!(record.event, Event::PeerDown { .. }) {
            *records = records.resubscribe();
            return Some(());
        }
    }
}
