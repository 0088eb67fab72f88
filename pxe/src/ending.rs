//! Ends a service: it stops accepting, finishes requests under way until a deadline, and then closes their connections.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

/// The end of a running service; `E` resolves when it has ended. Dropping this leaves the service running.
#[derive(Debug)]
pub(crate) struct Ending<E> {
    /// Tells the service to stop.
    pub(crate) stop: CancellationToken,
    /// Tells it to drop what is under way.
    pub(crate) abort: CancellationToken,
    pub(crate) ended: E,
}

impl<E: Future + Unpin> Ending<E> {
    /// Waits until the service was told to stop and has ended, `drain` after that at the latest.
    pub(crate) async fn within(mut self, drain: Duration) {
        self.stop.cancelled().await;
        // An error only means that the service's task or thread is gone already.
        if tokio::time::timeout(drain, &mut self.ended).await.is_err() {
            self.abort.cancel();
            let _ = self.ended.await;
        }
    }
}
