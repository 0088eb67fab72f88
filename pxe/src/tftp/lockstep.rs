//! Drives a lock-step transfer, whose window is one block, on a thread of its own.
//!
//! Each block of such a transfer waits for an ACK, and a thread that blocks in `recv(2)` answers sooner than a task.
//! A transfer gets its thread after the first ACK, so that forged requests do not occupy threads.

use std::io::{self, ErrorKind};
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;

use super::packet::{self, ErrorCode, PACKET_BUFFER};
use super::reader::Reader;
use super::report::{REPLACED, Report};
use super::sender::{Sender, Transmit};
use super::wire::{TransferSocket, sent_or_lost};

/// Threads at once. Further transfers run as tasks.
pub(super) const THREADS: usize = 16;

/// Longest delay until a thread notices a deadline or an abort.
const TICK: Duration = Duration::from_millis(20);

/// A dedicated thread for one transfer. On the blocking pool, slow disk reads could delay the transfer.
pub(super) struct Thread(oneshot::Sender<Box<dyn FnOnce() + Send>>);

impl Thread {
    /// Starts a thread; `None` if `free` has no permit or the system refuses.
    pub(super) fn start(free: &Arc<Semaphore>) -> Option<Self> {
        let permit = Arc::clone(free).try_acquire_owned().ok()?;
        let runtime = Handle::current();
        let (sender, receiver) = oneshot::channel();
        let thread = Self(sender);
        let spawned = std::thread::Builder::new().name("tftp-transfer".into()).spawn(move || {
            let _permit = permit;
            let _runtime = runtime.enter();
            receiver.blocking_recv().map(|transfer| transfer())
        });
        spawned.is_ok().then_some(thread)
    }

    /// Sends the rest of the file. Dropping the future aborts the transfer.
    pub(super) async fn run(
        self,
        socket: TransferSocket,
        mut sender: Sender,
        reader: Reader,
        abort: CancellationToken,
    ) -> Report {
        let _abort = abort.clone().drop_guard();
        let (done, report) = oneshot::channel();
        let _ = self.0.send(Box::new(move || {
            let sent =
                socket.into_blocking(TICK).and_then(|socket| send(&socket, &mut sender, reader, &abort));
            let _ = done.send(sent.unwrap_or_else(|error| Report::client_left(sender.bytes_acked(), &error)));
        }));
        report.await.unwrap_or_else(|error| Report::failed(0, error.to_string()))
    }
}

fn send(
    socket: &UdpSocket,
    sender: &mut Sender,
    mut reader: Reader,
    abort: &CancellationToken,
) -> io::Result<Report> {
    let mut buffer = [0; PACKET_BUFFER];
    loop {
        while let Some(transmit) = sender.poll_transmit() {
            match transmit {
                Transmit::Oack(packet) => sent_or_lost(socket.send(&packet))?,
                Transmit::Data(blocks) => {
                    if reader.packets(blocks.clone()).next().is_none()
                        && let Err(error) = wait_for(reader.load(&blocks), abort)?
                    {
                        let _ = socket.send(&packet::error(ErrorCode::NotDefined, &error.to_string()));
                        return Ok(Report::failed(sender.bytes_acked(), error.to_string()));
                    }
                    reader.packets(blocks).try_for_each(|packet| sent_or_lost(socket.send(packet)))?;
                }
            }
            sender.sent(Instant::now());
        }
        if let Some(verdict) = sender.verdict() {
            return Ok(Report::of(verdict, sender.bytes_acked()));
        }
        let received = socket.recv(&mut buffer);
        let now = Instant::now();
        match received {
            Ok(len) => sender.on_packet(buffer.get(..len).unwrap_or_default(), now),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(error) => return Err(error),
        }
        sender.on_timeout(now);
        if abort.is_cancelled() && sender.verdict().is_none() {
            return Err(io::Error::other(REPLACED));
        }
    }
}

/// Blocks until `future` is done. Fails if the transfer is aborted first.
fn wait_for<T>(future: impl Future<Output = T>, abort: &CancellationToken) -> io::Result<T> {
    Handle::current().block_on(abort.run_until_cancelled(future)).ok_or_else(|| io::Error::other(REPLACED))
}
