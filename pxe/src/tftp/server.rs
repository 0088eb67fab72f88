//! The TFTP server: receives requests and starts their transfers.
//!
//! The service has a thread and runtime of its own: a client without windows waits for each block, and a runtime of
//! several threads spends more time on waking its threads than a block costs.
//!
//! Tasks, all on that thread: one receives requests on the listening socket; one for each transfer
//! ([`super::transfer`]), at most as many as [`super::TftpConfig`] allows. They share the table of transfers behind a
//! lock that is never held across an await. A transfer without windows moves to a thread if one is free ([`lockstep`]).
//!
//! Shutdown: once the token is cancelled the service takes no more requests, and transfers may continue for the drain
//! time.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::runtime::Builder;
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::counters::TftpCounters;
use super::packet::Packet;
use super::table::{RequestDecision, Table, TransferState};
use super::transfer::Job;
use super::wire::{self, Arrival};
use super::{DRAIN, TftpConfig, lockstep};
use crate::files::BootFiles;
use crate::other_nics::{NicSockets, OtherNics};
use crate::shutdown::Shutdown;

/// Longest request: RFC 2347 allows 512 bytes.
const REQUEST_BUFFER: usize = 1500;

/// Pause after an error of the listening socket, so that a persistent error does not cause a busy loop.
const ERROR_PAUSE: Duration = Duration::from_millis(20);

/// Threads that read files for all transfers, which are in the page cache or on one disk.
const READERS: usize = 4;

/// A running TFTP service. Dropping it leaves the service running: the token given to [`TftpServer::serve`] ends it.
#[derive(Debug)]
pub struct TftpServer {
    local_addr: SocketAddr,
    counters: Arc<TftpCounters>,
    shutdown: Shutdown<oneshot::Receiver<()>>,
}

impl TftpServer {
    /// Serves `files` to the clients that send requests to `socket` (from [`crate::bind::udp`]) until `stop` is
    /// cancelled.
    ///
    /// Each transfer has a socket of its own, on the interface that `socket` is bound to.
    ///
    /// # Errors
    /// If the socket has no address, or the thread cannot be started.
    pub fn serve(
        socket: UdpSocket,
        files: Arc<dyn BootFiles>,
        config: TftpConfig,
        stop: CancellationToken,
    ) -> io::Result<Self> {
        Self::serve_on_nics(socket, OtherNics::Ignored, files, config, stop)
    }

    /// Like [`Self::serve`], but also answers the requests for the interface's addresses that arrive on other `nics`.
    /// While there are such NICs, transfers are bound to no interface.
    ///
    /// # Errors
    /// As [`Self::serve`].
    pub fn serve_on_nics(
        socket: UdpSocket,
        nics: OtherNics,
        files: Arc<dyn BootFiles>,
        config: TftpConfig,
        stop: CancellationToken,
    ) -> io::Result<Self> {
        let local_addr = socket.local_addr()?;
        let socket = socket.into_std()?;
        let counters = Arc::new(TftpCounters::default());
        let abort = CancellationToken::new();
        let runtime = Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(READERS)
            .thread_name("tftp-work")
            .build()?;
        let entered = runtime.enter();
        let listener = Arc::new(UdpSocket::from_std(socket)?);
        let elsewhere = NicSockets::beside(&listener, nics)?;
        drop(entered);
        let service = Arc::new(Service {
            listener,
            files,
            table: Mutex::new(Table::new(config.max_transfers)),
            config: Arc::new(config),
            counters: Arc::clone(&counters),
            threads: Arc::new(Semaphore::new(lockstep::THREADS)),
            tracker: TaskTracker::new(),
            abort: abort.clone(),
        });
        let (end, ended) = oneshot::channel();
        let stopped = stop.clone();
        std::thread::Builder::new().name("tftp".into()).spawn(move || {
            runtime.block_on(service.run(elsewhere, stopped));
            // Fails if the server was dropped.
            let _ = end.send(());
        })?;
        Ok(Self { local_addr, counters, shutdown: Shutdown { stop, abort, ended } })
    }

    /// Returns the address of the listening socket.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> &Arc<TftpCounters> {
        &self.counters
    }

    /// Waits until the service has stopped. Once the token is cancelled, transfers may take [`DRAIN`].
    pub async fn stopped(self) {
        self.shutdown.within(DRAIN).await;
    }

    /// Like [`Self::stopped`], with `drain` as the drain time.
    pub async fn stopped_within(self, drain: Duration) {
        self.shutdown.within(drain).await;
    }
}

struct Service {
    listener: Arc<UdpSocket>,
    files: Arc<dyn BootFiles>,
    config: Arc<TftpConfig>,
    table: Mutex<Table>,
    counters: Arc<TftpCounters>,
    threads: Arc<Semaphore>,
    tracker: TaskTracker,
    abort: CancellationToken,
}

impl Service {
    async fn run(self: Arc<Self>, mut elsewhere: NicSockets, stop: CancellationToken) {
        let mut buffer = [0; REQUEST_BUFFER];
        loop {
            let arrival = tokio::select! {
                arrival = wire::receive(&self.listener, &mut buffer) => arrival,
                () = elsewhere.readable() => {
                    let arrival = elsewhere.iter().find_map(|socket| wire::try_receive(socket, &mut buffer).ok());
                    let Some(arrival) = arrival else { continue };
                    Ok(arrival)
                }
                () = stop.cancelled() => break,
            };
            match arrival {
                Ok(arrival) => {
                    let is_only_nic = elsewhere.iter().next().is_none();
                    self.on_datagram(buffer.get(..arrival.len).unwrap_or_default(), arrival, is_only_nic);
                }
                Err(error) => {
                    tracing::debug!(%error, "receiving a TFTP request failed");
                    tokio::time::sleep(ERROR_PAUSE).await;
                }
            }
        }
        // A successor process binds these addresses itself, so they must be free before the transfers end.
        drop(elsewhere);
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Handles a datagram to the listening port. `is_only_nic` says that the service listens on no further NIC.
    fn on_datagram(self: &Arc<Self>, datagram: &[u8], arrival: Arrival, is_only_nic: bool) {
        // An empty datagram is a probe of the firewall.
        if datagram.is_empty() {
            return;
        }
        if datagram == crate::ping::PING {
            self.counters.pinged();
            // A failed send does no harm: the neighbour retries.
            let _ = self.listener.try_send_to(crate::ping::PONG, arrival.client);
            return;
        }
        match Packet::parse(datagram) {
            Ok(Packet::Rrq(_) | Packet::Wrq) => {}
            Ok(Packet::Ack(_) | Packet::Error { .. } | Packet::Unexpected) | Err(_) => {
                self.counters.0.lock().malformed += 1;
                return;
            }
        }
        self.counters.0.lock().requests += 1;
        let verdict = self.table.lock().request(arrival.client, datagram);
        match verdict {
            RequestDecision::Begin(id, state) => {
                self.begin(datagram.to_vec(), arrival, is_only_nic, id, state);
            }
            RequestDecision::Repeated => self.counters.0.lock().repeated += 1,
            RequestDecision::Full => self.counters.0.lock().over_bound += 1,
        }
    }

    fn begin(
        self: &Arc<Self>,
        datagram: Vec<u8>,
        arrival: Arrival,
        is_only_nic: bool,
        id: u64,
        state: TransferState,
    ) {
        let service = Arc::clone(self);
        let job = Job {
            listener: is_only_nic.then(|| Arc::clone(&self.listener)),
            files: Arc::clone(&self.files),
            config: Arc::clone(&self.config),
            client: arrival.client,
            local: arrival.local,
            state,
            threads: Arc::clone(&self.threads),
        };
        self.tracker.spawn(async move {
            service.counters.0.lock().active += 1;
            let report = tokio::select! {
                report = job.run(&datagram) => Some(report),
                () = service.abort.cancelled() => None,
            };
            if let Some(report) = report {
                service.counters.finished(&report);
            }
            service.counters.0.lock().active -= 1;
            service.table.lock().finished(arrival.client, id);
        });
    }
}
