//! Two routes to one peer: HTTP while it works, the swarm's own streams otherwise.
//!
//! Owns two sources of the same peer and the choice between them. A request fails only if both routes fail: the
//! second continues it from the byte where the first broke off. Never verifies content: bad bytes are no reason to
//! change the route.
//!
//! Task: at most one for each source, which probes the first route with a request for one byte. It ends with the
//! answer, the timeout or the source. No channels. Cancel safety: dropping a `fetch` cancels the request on its current
//! route; if the route was silent for a second, that counts as a sign that it does not work.

mod choice;

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::time::Instant;

use super::core::Time;
use super::event::ExchangeEvent;
use super::source::{ChunkSource, Route, SourceError};
use crate::id::{BlobId, NodeId};
use choice::{Attempt, Outcome, RouteChoice, RouteId};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

/// Fetches from one peer over a first route, or over a second one while the first does not work.
pub struct FallbackSource {
    shared: Arc<FallbackState>,
    probe: Mutex<Option<AbortOnDropHandle<()>>>,
}

struct FallbackState {
    peer: NodeId,
    first: Arc<dyn ChunkSource>,
    second: Arc<dyn ChunkSource>,
    choice: Mutex<RouteChoice>,
    /// The last failure of the first route.
    failure: Mutex<String>,
    start: Instant,
    publish: Box<dyn Fn(ExchangeEvent) + Send + Sync>,
}

impl FallbackSource {
    /// Creates a source for `peer` that prefers `first`. It calls `publish`, which must not block, with an
    /// [`ExchangeEvent::RouteChanged`] at each change.
    #[must_use]
    pub fn new(
        peer: NodeId,
        first: Arc<dyn ChunkSource>,
        second: Arc<dyn ChunkSource>,
        publish: impl Fn(ExchangeEvent) + Send + Sync + 'static,
    ) -> Self {
        let shared = FallbackState {
            peer,
            first,
            second,
            choice: Mutex::new(RouteChoice::new(Time::default())),
            failure: Mutex::default(),
            start: Instant::now(),
            publish: Box::new(publish),
        };
        Self { shared: Arc::new(shared), probe: Mutex::default() }
    }

    /// Probes the first route if that is due, with the first byte of the current request.
    fn probe_first(&self, blob: &BlobId, at: u64) {
        let shared = Arc::clone(&self.shared);
        if !shared.choice.lock().probe(shared.now()) {
            return;
        }
        let blob = *blob;
        let probe = tokio::spawn(async move {
            let result = shared.first.fetch(&blob, at..at.saturating_add(1), &mut Vec::new()).await;
            shared.update(|choice| choice.probed(shared.now(), ending(&result)));
        });
        *self.probe.lock() = Some(AbortOnDropHandle::new(probe));
    }
}

#[async_trait]
impl ChunkSource for FallbackSource {
    async fn fetch(&self, blob: &BlobId, bytes: Range<u64>, sink: &mut Vec<u8>) -> Result<(), SourceError> {
        let shared = &self.shared;
        self.probe_first(blob, bytes.start);
        // If this future is dropped, the sink is empty.
        let mut buffer = std::mem::take(sink);
        let mut waiting =
            AttemptGuard { shared, attempt: shared.choice.lock().begin(shared.now()), over: false };
        loop {
            let came = buffer.len() as u64;
            let rest = bytes.start.saturating_add(came)..bytes.end;
            let source = shared.source(waiting.attempt.route_id);
            let result = if came == 0 {
                source.fetch(blob, rest, &mut buffer).await
            } else {
                let mut more = Vec::new();
                let result = source.fetch(blob, rest, &mut more).await;
                buffer.append(&mut more);
                result
            };
            shared.note(waiting.attempt.route_id, &result);
            let attempt = &mut waiting.attempt;
            if !shared.update(|choice| choice.ended(shared.now(), attempt, ending(&result))) {
                waiting.over = true;
                *sink = buffer;
                return result;
            }
        }
    }

    async fn fetch_checked(
        &self,
        blob: &BlobId,
        bytes: Range<u64>,
        sink: &mut Vec<u8>,
    ) -> Result<(), SourceError> {
        let route_id = self.shared.choice.lock().route_id();
        self.shared.source(route_id).fetch_checked(blob, bytes, sink).await
    }

    fn route(&self) -> Route {
        let route_id = self.shared.choice.lock().route_id();
        self.shared.source(route_id).route()
    }
}

impl FallbackState {
    fn source(&self, route_id: RouteId) -> &Arc<dyn ChunkSource> {
        match route_id {
            RouteId::First => &self.first,
            RouteId::Second => &self.second,
        }
    }

    fn now(&self) -> Time {
        self.start.elapsed().into()
    }

    /// Saves the error if the first route has failed, as the reason for the next `RouteChanged` event.
    fn note(&self, route_id: RouteId, result: &Result<(), SourceError>) {
        if let (RouteId::First, Err(error)) = (route_id, result)
            && ending(result) != Outcome::Answered
        {
            self.set_failure(error.to_string());
        }
    }

    fn set_failure(&self, words: String) {
        *self.failure.lock() = words;
    }

    /// Updates the choice, and publishes a change of the route.
    fn update<T>(&self, step: impl FnOnce(&mut RouteChoice) -> T) -> T {
        let (outcome, change) = {
            let mut choice = self.choice.lock();
            (step(&mut choice), choice.take_change())
        };
        if let Some(route_id) = change {
            let peer = self.peer;
            let route = self.source(route_id).route();
            let why = match route_id {
                RouteId::First => "the preferred route works again".to_owned(),
                RouteId::Second => self.failure.lock().clone(),
            };
            (self.publish)(ExchangeEvent::RouteChanged { peer, route, why });
        }
        outcome
    }
}

/// A request under way. It was cancelled if this is dropped before its end.
struct AttemptGuard<'a> {
    shared: &'a FallbackState,
    attempt: Attempt,
    over: bool,
}

impl Drop for AttemptGuard<'_> {
    fn drop(&mut self) {
        if !self.over && self.shared.choice.lock().cancelled(self.shared.now(), &self.attempt) {
            self.shared.set_failure("requests timed out".to_owned());
        }
    }
}

/// Classifies a result: whether the route works.
fn ending(result: &Result<(), SourceError>) -> Outcome {
    match result {
        Err(SourceError::Unreachable(_)) => Outcome::Unreachable,
        Err(SourceError::Stalled { .. }) => Outcome::Stalled,
        Ok(()) | Err(SourceError::NotHeld | SourceError::Refused { .. } | SourceError::Protocol(_)) => {
            Outcome::Answered
        }
    }
}
