//! Drives a transfer without windows on a thread of its own.
//!
//! Each block of such a transfer waits for an ACK, and a thread that blocks in `recv(2)` answers sooner than a task.

use std::io::{self, ErrorKind};
use std::net::UdpSocket;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::packet::{self, ErrorCode, PACKET_BUFFER};
use super::reader::Reader;
use super::report::{REPLACED, Report};
use super::sender::{Sender, Transmit};
use super::table::TransferState;
use super::wire::{TransferSocket, sent_or_lost};

/// Threads at once. Further transfers run as tasks.
pub(super) const THREADS: usize = 16;

/// How late a thread notices a deadline or an abort.
const TICK: Duration = Duration::from_millis(20);

/// Sends the file. Dropping the future aborts the transfer.
pub(super) async fn run(
    socket: TransferSocket,
    mut sender: Sender,
    reader: Reader,
    state: TransferState,
    thread: OwnedSemaphorePermit,
) -> Report {
    let _abort = state.abort.clone().drop_guard();
    let (runtime, (done, report)) = (Handle::current(), oneshot::channel());
    // Not on the blocking pool, where it could wait behind reads from a slow disk.
    let spawned = std::thread::Builder::new().name("tftp-transfer".into()).spawn(move || {
        let (_thread, _runtime) = (thread, runtime.enter());
        let sent = socket.into_blocking(TICK).and_then(|socket| send(&socket, &mut sender, reader, &state));
        let _ = done.send(sent.unwrap_or_else(|error| Report::client_left(sender.bytes_acked(), &error)));
    });
    match spawned {
        Ok(_) => report.await.unwrap_or_else(|error| Report::failed(0, error.to_string())),
        Err(error) => Report::failed(0, format!("cannot start a thread: {error}")),
    }
}

fn send(
    socket: &UdpSocket,
    sender: &mut Sender,
    mut reader: Reader,
    state: &TransferState,
) -> io::Result<Report> {
    let mut buffer = [0; PACKET_BUFFER];
    loop {
        while let Some(transmit) = sender.poll_transmit() {
            match transmit {
                Transmit::Oack(packet) => sent_or_lost(socket.send(&packet))?,
                Transmit::Data(blocks) => {
                    if reader.packets(blocks.clone()).next().is_none() {
                        let loaded = Handle::current().block_on(async {
                            tokio::select! {
                                biased;
                                () = state.abort.cancelled() => Err(io::Error::other(REPLACED)),
                                loaded = reader.load(&blocks) => Ok(loaded),
                            }
                        });
                        if let Err(error) = loaded? {
                            let _ = socket.send(&packet::error(ErrorCode::NotDefined, &error.to_string()));
                            return Ok(Report::failed(sender.bytes_acked(), error.to_string()));
                        }
                    }
                    reader.packets(blocks).try_for_each(|packet| sent_or_lost(socket.send(packet)))?;
                }
            }
            sender.sent(Instant::now());
        }
        if let Some(verdict) = sender.verdict() {
            return Ok(Report::of(verdict, sender.bytes_acked()));
        }
        let (received, now) = (socket.recv(&mut buffer), Instant::now());
        match received {
            Ok(len) => sender.on_packet(buffer.get(..len).unwrap_or_default(), now),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(error) => return Err(error),
        }
        sender.on_timeout(now);
        if state.abort.is_cancelled() && sender.verdict().is_none() {
            return Err(io::Error::other(REPLACED));
        }
        state.answered.store(sender.answered(), Ordering::Relaxed);
    }
}
