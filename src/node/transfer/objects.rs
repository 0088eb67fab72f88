//! Downloading a small object from any peer, with retries while peers come and go.

use std::time::Duration;

use bytes::Bytes;
use fabric::id::ObjectId;
use fabric::swarm::{ObjectError, SwarmHandle};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long to retry while no peer has the object, counted from the last change in the set of peers.
/// The first peers to answer may be downloading it themselves, while the one that has it is busy with them.
const NOT_FOUND_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before the same peers are asked again: another download may have finished.
const RETRY: Duration = Duration::from_millis(500);

/// Downloads the object `id`; `peers` is the number of connected peers. Only what differs from `similar` is sent.
///
/// # Errors
/// [`ObjectError::NotFound`] if no peer had it for five seconds in which no peer came or went, or at `deadline`;
/// [`ObjectError::NoPeers`] if there is no peer at `deadline`.
pub(crate) async fn download(
    swarm: &SwarmHandle,
    id: ObjectId,
    similar: Option<Bytes>,
    mut peers: watch::Receiver<usize>,
    deadline: Instant,
) -> Result<Bytes, ObjectError> {
    let mut give_up = None;
    loop {
        if timeout_at(deadline, peers.wait_for(|count| *count > 0)).await.is_err() {
            return Err(ObjectError::NoPeers(id));
        }
        let fetched = match &similar {
            Some(similar) => swarm.object_like(id, similar.clone()).await,
            None => swarm.object(id, None).await,
        };
        let error = match fetched {
            Err(error @ (ObjectError::NoPeers(_) | ObjectError::NotFound { .. })) => error,
            other => return other,
        };
        let now = Instant::now();
        let until = match error {
            // One of two simultaneous connections was closed; the other is ready in a moment.
            ObjectError::NoPeers(_) => deadline,
            _ => deadline.min(*give_up.get_or_insert(now + NOT_FOUND_TIMEOUT)),
        };
        if now >= until {
            return Err(error);
        }
        if timeout_at(until.min(now + RETRY), peers.changed()).await.is_ok() {
            give_up = None;
        }
    }
}
