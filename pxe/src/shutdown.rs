//! Graceful shutdown of a service: stop accepting, drain requests until a deadline, then close their connections.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

/// The shutdown handle of a service; `E` resolves when it has ended. Dropping this leaves the service running.
#[derive(Debug)]
pub(crate) struct Shutdown<E> {
    /// Tells the service to stop.
    pub(crate) stop: CancellationToken,
    /// Tells it to abort the requests in progress.
    pub(crate) abort: CancellationToken,
    pub(crate) ended: E,
}

impl<E: Future + Unpin> Shutdown<E> {
    /// Waits for the stop signal, then for the service to end. Aborts it if that takes longer than `drain`.
    pub(crate) async fn within(mut self, drain: Duration) {
        self.stop.cancelled().await;
        // An error only means that the service's task or thread is gone already.
        if tokio::time::timeout(drain, &mut self.ended).await.is_err() {
            self.abort.cancel();
            let _ = self.ended.await;
        }
    }
}
