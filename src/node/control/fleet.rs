//! Answers questions about the whole fabric, for the page, `/fleet.json` and the commands.
//!
//! [`LiveFleet`] computes the [model](fleet) only while somebody asks, once a second at most, and for all readers
//! together. That work and the encoding of answers use one blocking thread, never those that serve machines.

mod cold_start;
mod query;
pub(crate) mod reader;

use std::hash::{BuildHasher, RandomState};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use fleet::facts::Facts;
use fleet::feed::{Cursor, Feed};
use fleet::overview::Overview;
use fleet::{assess, explain, terminal};
use futures::FutureExt;
use linux::mac::Mac;
use model::drift::Difference;
use model::text::Printable;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

pub use self::query::{LONGEST_WAIT, Query};
pub use crate::peers::boot_logs::FoundLog;

/// Shortest time between two updates of the model, unless an operator signs a change.
const PACE: Duration = Duration::from_secs(1);
/// After an update, the pause is at least this many times as long as it took.
const REST: u32 = 3;
/// A model that nobody has read for this long is freed: that of 10,000 machines takes about 15 MB.
const UNUSED: Duration = Duration::from_secs(300);

/// Why a [`Query`] has no answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Refusal {
    /// There is no such machine.
    #[error("{0}")]
    Unknown(String),
    /// The node cannot answer now.
    #[error("{0}")]
    Unavailable(String),
}

/// Answers queries.
#[async_trait]
pub trait Source: Send + Sync + 'static {
    /// Returns the answer: text for [`Query::Text`], else JSON.
    async fn answer(&self, query: &Query) -> Result<Bytes, Refusal>;

    /// Lets the next answer show a change that an operator has just made.
    async fn refresh(&self) {}
}

/// Collects facts.
#[async_trait]
pub trait Observer: Send + Sync + 'static {
    /// Returns what is known now.
    async fn facts(&self) -> Facts;

    /// Returns a number that changes when something arrives that an operator has signed.
    fn signed(&self) -> u64 {
        0
    }

    /// Asks a machine for its hardware, and returns the JSON of `/hardware.json`; `None` if this observer cannot.
    async fn hardware(&self, _mac: Mac) -> Option<String> {
        None
    }

    /// Returns the log of a machine's last crash, or of its last failed boot while it is booting.
    async fn boot_log(&self, _mac: Mac, _is_booting: bool) -> Option<FoundLog> {
        None
    }

    /// Asks a machine how it differs from its configuration; `None` if this observer cannot.
    async fn differences(&self, _mac: Mac) -> Option<Vec<Difference>> {
        None
    }
}

/// Shows what another observer sees to everybody: without logs, hardware and the output of programs.
pub(crate) struct Public<O>(O);

#[async_trait]
impl<O: Observer> Observer for Public<O> {
    async fn facts(&self) -> Facts {
        self.0.facts().await.for_everybody()
    }

    fn signed(&self) -> u64 {
        self.0.signed()
    }

    async fn hardware(&self, _: Mac) -> Option<String> {
        let problem =
            "Only members see the hardware: run `bootfabric hardware` or `bootfabric page` on a node.";
        Some(serde_json::json!({ "problem": problem, "lines": [] }).to_string())
    }
}

/// The model of the fabric that an [`Observer`] sees.
pub struct LiveFleet<O> {
    observer: O,
    model: Arc<Mutex<Option<Model>>>,
}

struct Model {
    feed: Feed,
    next_update: Instant,
    /// [`Observer::signed`] at the last update.
    signed: u64,
    /// The cached answer with the whole model, which all new readers share.
    full: Option<Bytes>,
    /// The cached answer to `Query::Text`.
    text: Option<Bytes>,
}

/// The answer to a reader that waits for changes.
enum Answer {
    Ready(Bytes),
    /// Nothing has changed, and the next update is at this time.
    NotBefore(Instant),
}

impl Model {
    /// Returns the changes since a cursor, unless there are none and the reader waits until `end`.
    fn changes(&mut self, since: Option<Cursor>, end: Instant) -> Answer {
        if let Some(since) = since {
            if self.feed.is_current(since) && Instant::now() < end {
                return Answer::NotBefore(self.next_update);
            }
            if self.feed.continues(since) {
                return Answer::Ready(json(&self.feed.changes(Some(since))));
            }
        }
        let full = self.full.get_or_insert_with(|| json(&self.feed.changes(None)));
        Answer::Ready(full.clone())
    }
}

impl<O: Observer> LiveFleet<O> {
    /// Wraps the `observer`. The model of the fabric is not computed yet.
    pub fn new(observer: O) -> Self {
        Self { observer, model: Arc::default() }
    }

    /// Returns the model that everybody may read.
    pub(crate) fn public(&self) -> LiveFleet<Public<O>>
    where
        O: Clone,
    {
        LiveFleet::new(Public(self.observer.clone()))
    }

    /// Returns the current overview.
    pub(crate) async fn overview(&self) -> Result<Overview, Refusal> {
        self.read(|model| model.feed.overview().clone()).await
    }

    /// Returns the observer's facts, or a refusal if it panics.
    async fn facts(&self) -> Result<Facts, Refusal> {
        let facts = AssertUnwindSafe(self.observer.facts()).catch_unwind().await;
        facts.map_err(|_| {
            Refusal::Unavailable(
                "this node failed to list the machines: see its log, or ask another node".to_owned(),
            )
        })
    }

    /// Updates the model if that is due, and calls `read` with it. Cancel safe.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut Model) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let mut locked = Arc::clone(&self.model).lock_owned().await;
        let began = Instant::now();
        let signed = self.observer.signed();
        let is_due = locked.as_ref().is_none_or(|model| model.next_update <= began || model.signed != signed);
        let facts = if is_due { Some(self.facts().await?) } else { None };
        if locked.is_none() {
            tokio::spawn(free_when_unused(Arc::downgrade(&self.model)));
        }
        let work = move || {
            let model = locked.get_or_insert_with(|| Model {
                feed: Feed::new(RandomState::new().hash_one(0)),
                next_update: began,
                signed,
                full: None,
                text: None,
            });
            if let Some(facts) = facts {
                model.feed.update(facts);
                model.signed = signed;
                model.full = None;
                model.text = None;
                model.next_update = began + PACE.max(began.elapsed() * (1 + REST));
            }
            read(model)
        };
        tokio::task::spawn_blocking(work).await.map_err(|error| Refusal::Unavailable(error.to_string()))
    }
}

/// Frees the model once it has been idle for `UNUSED`. Returns then, or when the model's owner is dropped.
async fn free_when_unused(model: Weak<Mutex<Option<Model>>>) {
    loop {
        sleep(UNUSED).await;
        let Some(model) = model.upgrade() else { return };
        let mut model = model.lock().await;
        if model.as_ref().is_none_or(|model| model.next_update.elapsed() >= UNUSED) {
            *model = None;
            return;
        }
    }
}

fn as_text(feed: &Feed) -> Bytes {
    let lines = terminal::of_fabric(feed.overview(), &feed.machines(), feed.facts().now);
    Bytes::from(Printable::lines(&lines.join("\n")).to_string() + "\n")
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

#[async_trait]
impl<O: Observer> Source for LiveFleet<O> {
    async fn refresh(&self) {
        if let Some(model) = self.model.lock().await.as_mut() {
            model.next_update = Instant::now();
        }
    }

    async fn answer(&self, query: &Query) -> Result<Bytes, Refusal> {
        match query.clone() {
            Query::Machine { name } => {
                let explained = self.read(move |model| explain::explain(model.feed.facts(), &name)).await?;
                let mut explained = explained.map_err(Refusal::Unknown)?;
                // Only a machine whose last boot has not ended has a stage.
                let is_booting = !explained.machine.stage.is_empty();
                if let Ok(mac) = explained.machine.id.parse()
                    && let Some(FoundLog { age, is_crash, lines }) =
                        self.observer.boot_log(mac, is_booting).await
                {
                    explained.log = Some(explain::Log {
                        at: explained.now.saturating_sub_unsigned(age.as_secs()),
                        crash: is_crash,
                        lines,
                    });
                }
                if explained.machine.config.as_ref().is_some_and(|config| config.differs.is_some())
                    && let Ok(mac) = explained.machine.id.parse()
                {
                    explained.differences = self.observer.differences(mac).await.unwrap_or_default();
                }
                Ok(json(&explained))
            }
            Query::Hardware { mac } => {
                let report = self.observer.hardware(mac).await.map(Bytes::from);
                report.ok_or_else(|| Refusal::Unknown("this node knows no hardware".to_owned()))
            }
            Query::Machines => self.read(|model| json(&assess::for_plans(model.feed.facts()))).await,
            Query::Text => {
                let summary =
                    |model: &mut Model| model.text.get_or_insert_with(|| as_text(&model.feed)).clone();
                self.read(summary).await
            }
            Query::Changes { since, wait } => {
                let end = Instant::now() + Duration::from_secs(wait.min(LONGEST_WAIT));
                loop {
                    match self.read(move |model| model.changes(since, end)).await? {
                        Answer::Ready(changes) => return Ok(changes),
                        Answer::NotBefore(next_update) => sleep_until(next_update.min(end)).await,
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    struct Broken;

    #[async_trait]
    impl Observer for Broken {
        async fn facts(&self) -> Facts {
            std::panic::resume_unwind(Box::new("a defect"))
        }
    }

    #[tokio::test]
    async fn an_observer_that_panics_gives_a_refusal() {
        let answer = LiveFleet::new(Broken).answer(&Query::Text).await;
        assert_matches!(answer, Err(Refusal::Unavailable(_)));
    }
}
