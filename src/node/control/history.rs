//! Remembers what the model of the fabric cannot learn later: when nodes left and configurations came, and this node's warnings.
//!
//! [`HistoryRecorder`] reads the node's events and `members`. It alone writes `history`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use model::event::text::Report;
use model::event::{self, Event, Record};
use tokio::sync::broadcast::Receiver;
use tokio::time::sleep;

use crate::subjects::{History, Member, Reader, Writer, online};
use crate::supervisor::{OnFailure, Stops, Task};

/// Most machines whose time of leaving is kept: in an open fabric anybody can invent nodes.
const MAX_LEFT: usize = 32_768;
/// Maximum number of notices: the lines about this node's events that concern the whole fabric.
const MAX_NOTICES: usize = 50;
/// Most configurations whose time of arrival is kept.
const MAX_CHANGES: usize = 16;
/// Shortest time between two comparisons of the members: thousands may change at once.
const PACE: Duration = Duration::from_millis(500);

pub(crate) struct HistoryRecorder {
    pub(crate) records: Receiver<Arc<Record>>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) history: Writer<History>,
    /// Whether the node has settings. Its first ones are no change: they may have been active for months.
    pub(crate) has_settings: bool,
}

impl Task for HistoryRecorder {
    const NAME: &'static str = "history";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        let Self { records, members, history, has_settings } = self;
        tokio::select! {
            () = note_departures(members, history) => {}
            () = note_events(records, history, has_settings) => {}
        }
        anyhow::bail!("the node's events have ended")
    }
}

async fn note_departures(members: &mut Reader<Arc<[Member]>>, history: &Writer<History>) {
    loop {
        let now = online(&members.get(), None);
        history.modify(|History { left, online: before, .. }| {
            left.retain(|mac, _| !now.contains(mac));
            if left.len() >= MAX_LEFT {
                left.clear();
            }
            left.extend(before.difference(&now).map(|mac| (*mac, Instant::now())));
            *before = now;
            true
        });
        sleep(PACE).await;
        members.changed().await;
    }
}

async fn note_events(
    records: &mut Receiver<Arc<Record>>,
    history: &Writer<History>,
    has_settings: &mut bool,
) {
    let mut report = Report::default();
    while let Some(record) = event::next(records).await {
        if let Event::MachinesSet { generation, .. } = record.event {
            if *has_settings {
                history.modify(|History { changes, .. }| {
                    changes.push_back((generation, Instant::now()));
                    changes.drain(..changes.len().saturating_sub(MAX_CHANGES));
                    true
                });
            }
            *has_settings = true;
        }
        if concerns_fabric(&record.event)
            && let Some(line) = report.line("", &record.event)
        {
            history.modify(|History { notices, .. }| {
                let number = notices.back().map_or(1, |(number, ..)| number + 1);
                notices.push_back((number, Instant::now(), line));
                notices.drain(..notices.len().saturating_sub(MAX_NOTICES));
                true
            });
        }
    }
}

/// Whether an event says something that the states of machines do not.
fn concerns_fabric(event: &Event) -> bool {
    match event {
        Event::Dhcp { reason, .. } => reason.is_some(),
        Event::MachinesSet { .. }
        | Event::MachinesRefused { .. }
        | Event::ConfigUndone { .. }
        | Event::SettingsNotInForce { .. }
        | Event::Incompatible { .. }
        | Event::NotAdmitted { .. }
        | Event::DhcpStopped
        | Event::DhcpResumed
        | Event::SteppedBack { .. }
        | Event::ServesAgain { .. }
        | Event::CannotServe { .. }
        | Event::CanServe
        | Event::PeerBanned { .. }
        | Event::HandoverFailed { .. }
        | Event::TaskFailed { .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use model::event::Events;

    use super::*;

    #[tokio::test]
    async fn the_first_settings_of_a_node_are_no_change() {
        let events = Events::new();
        let mut records = events.subscribe();
        for generation in [5, 6] {
            events.emit(Event::MachinesSet { generation, nodes: 1 });
        }
        drop(events);
        let history = Writer::<History>::default();
        note_events(&mut records, &history, &mut false).await;
        let changes = history.reader().get().changes;
        let generations: Vec<u64> = changes.iter().map(|(generation, _)| *generation).collect();
        assert_eq!(generations, [6]);
    }
}
