//! Remembers which [marks] a boot has ended. [`rules`] decides.
//!
//! A mark *ends* when its machine boots. A mark is *open* until this node knows of that end.
//!
//! A mark is a head, which lasts for ever. Its end is a field of the machine's state, which expires, and which a power
//! failure erases. So each node remembers the ends, and writes one into a record before the swarm forgets it. Only a
//! store on a disk brings a head back after a power failure, so the ends are saved beside such a store.
//!
//! [`MarkTracker`] reads `heads`, `connected`, and the topics of states and ends. It alone writes `ended_marks`.

mod rules;
#[cfg(test)]
mod tests;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use fabric::swarm::Record;
use fabric::whole_file;
use operator::marks::{self, Generations};
use tokio::time::{Instant, sleep, sleep_until};

use self::rules::{End, EndedMarks};
use super::machine_states::{self, KnownState, States};
use crate::subjects::{Reader, Revision, Writer, any_change};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::{Contents, RecordSubscription, RecordTable, SwarmView, Topic};
use crate::topic::{self, ENDED_MARKS};

/// Shortest time between two looks at the states: thousands may change at once.
const PACE: Duration = Duration::from_secs(1);
/// Longest time between two looks. Records expire without notice.
const REVIEW: Duration = Duration::from_secs(3600);

pub(crate) struct MarkTracker {
    pub(crate) swarm: Arc<dyn SwarmView>,
    pub(crate) table: Arc<dyn RecordTable>,
    pub(crate) heads: Reader<Revision>,
    pub(crate) states: Topic<States>,
    pub(crate) ends: Topic<Ends>,
    pub(crate) connected: Reader<usize>,
    pub(crate) ended_marks: Writer<Generations>,
    pub(crate) memory: Saved,
    /// When this process of the node started.
    pub(crate) started: Instant,
}

impl Task for MarkTracker {
    const NAME: &'static str = "marks";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut turn = None;
        let news = self.states.news();
        loop {
            let marks = self.swarm.heads(marks::ended_by_boot);
            // The review reads these states too.
            news.take();
            let expiring = self.review(&marks).await;
            if expiring.is_empty() {
                turn = None;
            } else {
                let due = *turn.get_or_insert_with(|| self.random_turn());
                if due <= Instant::now() {
                    turn = None;
                    self.publish(expiring).await?;
                }
            }
            let open = self.memory.value.open(&marks);
            let polls = self.memory.value.has_doubts() && self.connected.get() > 0;
            tokio::select! {
                () = self.heads.changed() => {}
                () = any_change([&mut self.ends, &mut self.connected]), if !open.is_empty() => {}
                () = boot_of(&open, &mut self.states, &news), if !open.is_empty() => {}
                () = sleep_until(turn.unwrap_or_else(|| Instant::now() + REVIEW)), if !marks.is_empty() => {}
                () = std::future::ready(()), if polls => {}
            }
            sleep(PACE).await;
        }
    }
}

/// Waits until the `news` may have a state that ends one of the `open` marks.
async fn boot_of(open: &Generations, states: &mut Topic<States>, news: &RecordSubscription) {
    let ends_mark =
        |(_, KnownState { state, .. })| open.get(&state.name.to_ascii_lowercase()) == Some(&state.booted_at);
    while news.take().is_some_and(|records| !records.iter().filter_map(machine_states::decode).any(ends_mark))
    {
        any_change([states]).await;
    }
}

impl MarkTracker {
    /// Reads the ends of `marks` from the swarm. Returns the ends whose records are about to expire, or have expired.
    async fn review(&mut self, marks: &Generations) -> Generations {
        let mut ends = Vec::new();
        if !marks.is_empty() {
            if self.memory.value.has_doubts() && self.table.has_all_records().await {
                let remembers = self.has_earlier_records().await;
                self.memory.value.resolve(remembers);
            }
            for known in self.states.read().await.into_values() {
                let machine = known.state.name.to_ascii_lowercase();
                ends.push(End { machine, generation: known.state.booted_at, age: known.age });
            }
            ends.extend(self.ends.read().await.0);
        }
        let expiring = self.memory.value.learn(marks, &ends);
        self.ended_marks.set(self.memory.value.inactive());
        self.memory.save();
        expiring
    }

    /// Whether the swarm has a record from before this node started. Then the fabric has run in its absence.
    async fn has_earlier_records(&self) -> bool {
        for topic in topic::eviction_order() {
            if self.table.records(topic).await.iter().any(|record| record.age > self.started.elapsed()) {
                return true;
            }
        }
        false
    }

    /// Returns a random time within as many seconds as there are nodes.
    ///
    /// The node with the earliest time writes the record. The others see it, and need not write one.
    fn random_turn(&self) -> Instant {
        Instant::now() + Duration::from_secs(fastrand::u64(..self.swarm.members().len().max(1) as u64))
    }

    async fn publish(&self, ends: Generations) -> anyhow::Result<()> {
        let mut records = Vec::new();
        for (machine, generation) in ends {
            records.push(topic::record(ENDED_MARKS, machine.into_bytes(), generation.to_be_bytes().to_vec()));
        }
        self.ends.write(records).await.context("cannot publish the ends of marks")
    }
}

impl Drop for MarkTracker {
    /// Notes which marks may end while this node is away. Runs at a clean shutdown, and not when the power fails.
    fn drop(&mut self) {
        let mut others = Vec::new();
        for member in self.swarm.members().iter().filter(|member| member.node != self.swarm.node()) {
            others.push(member.name.to_ascii_lowercase());
        }
        self.memory.value.leave(&self.swarm.heads(marks::ended_by_boot), &others);
        self.memory.save();
    }
}

/// The ends that have a record of their own.
pub(crate) struct Ends(Vec<End>);

impl Contents for Ends {
    const TOPIC: u8 = ENDED_MARKS;

    fn decode(records: Vec<Record>) -> Self {
        Self(records.into_iter().filter_map(decode).collect())
    }
}

fn decode(record: Record) -> Option<End> {
    let generation = u64::from_be_bytes(*record.value.first_chunk()?);
    Some(End { machine: String::from_utf8(record.key).ok()?, generation, age: record.age })
}

/// The node's memory of marks, with its file.
pub(crate) struct Saved {
    value: EndedMarks,
    /// What the file has.
    written: EndedMarks,
    /// `None` if the store is in memory.
    file: Option<PathBuf>,
}

impl Saved {
    /// Reads the `file`. The memory is empty if there is none, or if it is damaged.
    pub(crate) fn read(file: Option<PathBuf>) -> Self {
        let mut value = EndedMarks::default();
        if let Some(path) = &file {
            match std::fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
                Ok(read) => value = read,
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => tracing::warn!("cannot read {}: {error}", path.display()),
            }
        }
        Self { written: value.clone(), value, file }
    }

    /// Returns the marks that do not count.
    pub(crate) fn inactive(&self) -> Generations {
        self.value.inactive()
    }

    fn save(&mut self) {
        let Some(path) = &self.file else { return };
        if self.value == self.written {
            return;
        }
        let text = serde_json::to_vec(&self.value).map_err(std::io::Error::from);
        // Root's node may write it for the directory's owner.
        match text.and_then(|text| whole_file::replace_readable(path, &text)) {
            Ok(()) => self.written = self.value.clone(),
            Err(error) => tracing::warn!("cannot write {}: {error}", path.display()),
        }
    }
}
