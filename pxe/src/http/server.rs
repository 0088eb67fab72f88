//! The HTTP server: accepts connections and serves each in a task.
//!
//! Tasks: one accepts connections and spawns a task for each ([`super::connection`]). They share counters and the
//! table of connections behind a lock that is never held across an await.
//!
//! Shutdown: when the token is cancelled the listener and idle connections close. Answers under way may take the drain
//! time.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::Poll;
use std::time::Duration;

use nix::libc;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connection::Connection;
use super::connections::{ConnectionState, Connections};
use super::counters::HttpCounters;
use super::downloads::Downloads;
use super::pages::PagePlaces;
use super::shared::Shared;
use super::turns::SendQueue;
use super::wire::Wire;
use super::{DRAIN, HttpConfig, RETRY_AFTER};
use crate::bind::canonical;
use crate::files::BootFiles;
use crate::ipv6::counted_as;
use crate::shutdown::Shutdown;

/// Pause after a failed `accept`, so that a persistent error does not cause a busy loop.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// A running HTTP service. Dropping it leaves the service running: the token given to [`HttpServer::serve`] ends it.
#[derive(Debug)]
pub struct HttpServer {
    local_addr: SocketAddr,
    counters: Arc<HttpCounters>,
    shutdown: Shutdown<JoinHandle<()>>,
}

impl HttpServer {
    /// Serves `files` on `listener` (from [`crate::bind::tcp`], or taken over from another process) until `stop` is
    /// cancelled.
    ///
    /// # Errors
    /// If the listener has no address.
    pub fn serve(
        listener: TcpListener,
        files: Arc<dyn BootFiles>,
        config: HttpConfig,
        stop: CancellationToken,
    ) -> io::Result<Self> {
        Self::serve_both(listener, None, files, config, stop)
    }

    /// Like [`Self::serve`], and on a `second` listener too. The two share all limits and counters.
    ///
    /// # Errors
    /// As [`Self::serve`].
    pub fn serve_both(
        listener: TcpListener,
        second: Option<TcpListener>,
        files: Arc<dyn BootFiles>,
        config: HttpConfig,
        stop: CancellationToken,
    ) -> io::Result<Self> {
        let local_addr = listener.local_addr()?;
        let listeners = [listener].into_iter().chain(second).collect();
        let downloads = Arc::new(Downloads::on_link(&config.sent, config.max_downloads, RETRY_AFTER));
        let shared = Arc::new(Shared {
            files,
            connections: Mutex::new(Connections::new(config.max_connections)),
            counters: Arc::new(HttpCounters::new(Arc::clone(&downloads))),
            downloads,
            pages: PagePlaces::new(config.max_connections),
            turns: SendQueue::new(),
            config,
        });
        let counters = Arc::clone(&shared.counters);
        let abort = CancellationToken::new();
        let ended = tokio::spawn(accept(listeners, shared, stop.clone(), abort.clone()));
        Ok(Self { local_addr, counters, shutdown: Shutdown { stop, abort, ended } })
    }

    /// Returns the address of the listener.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> &Arc<HttpCounters> {
        &self.counters
    }

    /// Waits until the service has stopped. Once the token is cancelled, answers may take [`DRAIN`].
    pub async fn stopped(self) {
        self.shutdown.within(DRAIN).await;
    }

    /// Like [`Self::stopped`], with `drain` as the drain time.
    pub async fn stopped_within(self, drain: Duration) {
        self.shutdown.within(drain).await;
    }
}

/// Removes a connection from the table when it ends.
struct ConnectionGuard {
    shared: Arc<Shared>,
    id: u64,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.shared.counters.stats.lock().connections_open -= 1;
        self.shared.connections.lock().closed(self.id);
    }
}

/// Waits for a client on any of the listeners, which take turns to come first. Cancel safe.
async fn next_client(listeners: &mut [TcpListener]) -> io::Result<(TcpStream, SocketAddr)> {
    listeners.rotate_left(1);
    poll_fn(|context| {
        let mut polls = listeners.iter().map(|listener| listener.poll_accept(context));
        polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

async fn accept(
    mut listeners: Vec<TcpListener>,
    shared: Arc<Shared>,
    stop: CancellationToken,
    abort: CancellationToken,
) {
    let tracker = TaskTracker::new();
    loop {
        let accepted = tokio::select! {
            accepted = next_client(&mut listeners) => accepted,
            () = stop.cancelled() => break,
        };
        match accepted {
            Ok((stream, client)) => begin(stream, client, &shared, &tracker, &stop, &abort),
            Err(error) => {
                tracing::debug!(%error, "accepting an HTTP connection failed");
                if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) {
                    shared.connections.lock().close_one();
                }
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }
    drop(listeners);
    tracker.close();
    tracker.wait().await;
}

fn begin(
    stream: TcpStream,
    client: SocketAddr,
    shared: &Arc<Shared>,
    tracker: &TaskTracker,
    stop: &CancellationToken,
    abort: &CancellationToken,
) {
    let client = canonical(client);
    shared.counters.stats.lock().connections += 1;
    let opened = shared.connections.lock().opened(counted_as(client.ip()));
    let Some((id, state)) = opened else {
        shared.counters.stats.lock().connections_refused += 1;
        return;
    };
    shared.counters.stats.lock().connections_open += 1;
    let open = ConnectionGuard { shared: Arc::clone(shared), id };
    // Both fail only if the client has gone already.
    let Ok(local) = stream.local_addr().map(canonical) else { return };
    if stream.set_nodelay(true).is_err() {
        return;
    }
    let shared = Arc::clone(shared);
    let stop = stop.clone();
    let ConnectionState { answering, close } = state;
    let serve = async move {
        let Some(wire) = wire(stream, &shared.config).await else { return };
        Connection { wire, shared, client, local, answering, sent: AtomicU64::new(0), stop }.run().await;
    };
    let abort = abort.clone();
    tracker.spawn(async move {
        tokio::select! {
            () = serve => {}
            () = close.cancelled() => open.shared.counters.stats.lock().connections_refused += 1,
            () = abort.cancelled() => {}
        }
        drop(open);
    });
}

/// Prepares a connection for HTTP; `None` if the handshake of the wrapper fails.
async fn wire(stream: TcpStream, config: &HttpConfig) -> Option<Wire> {
    let Some(wrapper) = &config.wrapper else { return Some(Wire::plain(stream)) };
    match tokio::time::timeout(config.head_deadline, Wire::wrapped(stream, &**wrapper)).await {
        Ok(Ok(wire)) => Some(wire),
        Ok(Err(error)) => {
            tracing::debug!(%error, "a handshake failed");
            None
        }
        Err(_) => None,
    }
}
