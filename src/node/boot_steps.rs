//! The task that turns the node's events into one event for each step of a machine's boot. It ends with the node.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::broadcast::Receiver;

use super::boots::ELSEWHERE;
use super::view::View;
use crate::event::{self, Event, Events, Record};

/// Emits an event for each step of a boot that `records` show.
pub(crate) async fn follow(view: Arc<View>, mut records: Receiver<Record>, events: Events) {
    let boots = Arc::clone(view.boots());
    // Machines whose steps were missed show the next one.
    while let Some(record) = event::next(&mut records).await {
        if let Some(address) = boots.stranger(&record.event)
            && let Some(mac) = view.holder_of(address).await
        {
            let (class, stage) = (ELSEWHERE.into(), "ack".into());
            boots.take(
                &Event::Dhcp { mac, class, stage, address: Some(address), reason: None },
                Instant::now(),
            );
        }
        if let Some(step) = boots.take(&record.event, Instant::now()) {
            events.emit(step);
        }
    }
}
