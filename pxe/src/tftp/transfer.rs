//! Drives one transfer: socket, clock and file around the [`Sender`] core.
//!
//! One task for each transfer, owned by the server. If it is aborted the client times out.

use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow::{self, Break, Continue};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use tokio::net::UdpSocket;
use tokio::sync::Semaphore;
use tokio::task::coop::consume_budget;
use tokio::time::sleep_until;

use super::lockstep::Thread;
use super::negotiate::{Limits, Negotiated, negotiate};
use super::packet::{self, ErrorCode, PACKET_BUFFER, Packet, Request};
use super::reader::Reader;
use super::report::{REPLACED, Report};
use super::sender::{Sender, Transmit};
use super::table::TransferState;
use super::wire::TransferSocket;
use super::{MAX_WINDOWSIZE, TftpConfig};
use crate::files::{BootFiles, FileBody, FileError, FileRequest, Service, boot_file_name};
use crate::service_event::{Finished, Outcome};

/// A request and all that is needed to answer it.
pub(super) struct Job {
    /// The socket to whose interface the transfer is bound; `None` if the client's packets may arrive on several interfaces.
    pub(super) listener: Option<Arc<UdpSocket>>,
    pub(super) files: Arc<dyn BootFiles>,
    pub(super) config: Arc<TftpConfig>,
    pub(super) client: SocketAddr,
    pub(super) local: IpAddr,
    pub(super) state: TransferState,
    /// Free threads for transfers without windows.
    pub(super) threads: Arc<Semaphore>,
}

impl Job {
    /// Answers `datagram`, a read or write request.
    pub(super) async fn run(self, datagram: &[u8]) -> Report {
        let started = Instant::now();
        let socket =
            match TransferSocket::open(self.listener.as_deref(), self.client, self.local, &self.config) {
                Ok(socket) => socket,
                Err(error) => {
                    return Report::new(0, Outcome::Failed(format!("cannot open a socket: {error}")));
                }
            };
        let local = socket.local_addr().unwrap_or_else(|_| SocketAddr::new(self.local, 0));
        let mut request = FileRequest {
            name: String::new(),
            query: String::new(),
            bearer: None,
            client: self.client,
            local,
        };
        let report = match self.open(&socket, datagram, &mut request).await {
            Ok((body, agreed)) => self.transfer(socket, body, agreed).await,
            Err(report) => {
                if let Some(code) = report.error
                    && let Outcome::Refused(reason) | Outcome::Failed(reason) = &report.outcome
                {
                    // Sent once: a client that misses it repeats its request.
                    let _ = socket.send(&packet::error(code, reason)).await;
                }
                report
            }
        };
        (self.config.events)(Finished {
            service: Service::Tftp,
            client: self.client,
            name: request.name,
            status: report.error.map(ErrorCode::number),
            bytes: report.bytes,
            elapsed: started.elapsed(),
            outcome: report.outcome.clone(),
        });
        report
    }

    /// Opens the requested file and negotiates the options.
    async fn open(
        &self,
        socket: &TransferSocket,
        datagram: &[u8],
        file_request: &mut FileRequest,
    ) -> Result<(Arc<dyn FileBody>, Negotiated), Report> {
        let Ok(Packet::Rrq(request)) = Packet::parse(datagram) else {
            return Err(Report::refused(ErrorCode::AccessViolation, "this server is read-only"));
        };
        file_request.name = checked_name(&request)?;
        let file = tokio::select! {
            file = self.files.open_over(Service::Tftp, file_request) => file?,
            () = self.state.abort.cancelled() => return Err(Report::client_left(0, &REPLACED)),
        };
        let limits = Limits { blksize: socket.max_blksize(self.client), windowsize: MAX_WINDOWSIZE };
        let agreed = negotiate(&request.options, file.body.len(), limits);
        Ok((file.body, agreed))
    }

    async fn transfer(&self, socket: TransferSocket, body: Arc<dyn FileBody>, agreed: Negotiated) -> Report {
        let mut reader = Reader::new(Arc::clone(&body), agreed.blksize);
        let lockstep = agreed.windowsize == 1;
        let mut sender = Sender::new(agreed, body.len());
        let sent = tokio::select! {
            sent = self.send(&socket, &mut sender, &mut reader, lockstep) => sent,
            () = self.state.abort.cancelled() => Break(Report::client_left(sender.bytes_acked(), &REPLACED)),
        };
        match sent {
            Break(report) => report,
            Continue(thread) => thread.run(socket, sender, reader, self.state.abort.clone()).await,
        }
    }

    /// Sends until the transfer ends, or until a thread takes over a `lockstep` transfer.
    async fn send(
        &self,
        socket: &TransferSocket,
        sender: &mut Sender,
        reader: &mut Reader,
        lockstep: bool,
    ) -> ControlFlow<Report, Thread> {
        let mut buffer = [0; PACKET_BUFFER];
        // The alarm is re-armed only when it fires or would be late: a deadline that moves with every ACK costs no
        // timer operation.
        let mut alarm = Box::pin(sleep_until(Instant::now().into()));
        loop {
            let mut silent = true;
            while let Some(transmit) = sender.poll_transmit() {
                silent = false;
                let sent = match transmit {
                    Transmit::Oack(packet) => socket.send(&packet).await,
                    Transmit::Data(blocks) => {
                        if let Err(error) = reader.load(&blocks).await {
                            return Break(read_failed(socket, sender, &error).await);
                        }
                        send_blocks(socket, reader, blocks).await
                    }
                };
                if let Err(error) = sent {
                    return Break(Report::client_left(sender.bytes_acked(), &error));
                }
                sender.sent(Instant::now());
            }
            if let Some(verdict) = sender.verdict() {
                return Break(Report::of(verdict, sender.bytes_acked()));
            }
            // If nothing was sent, poll the socket first: `receive` does not wake up for a datagram that is already queued.
            let received = match silent.then(|| socket.try_receive(&mut buffer)) {
                Some(Ok(Some(len))) => {
                    // A client that floods its own transfer must not delay the others.
                    consume_budget().await;
                    Ok(Some(len))
                }
                Some(Err(error)) => Err(error),
                Some(Ok(None)) | None => tokio::select! {
                    received = socket.receive(&mut buffer) => received.map(Some),
                    () = &mut alarm => socket.try_receive(&mut buffer),
                },
            };
            let now = Instant::now();
            match received {
                Ok(Some(len)) => sender.on_packet(buffer.get(..len).unwrap_or_default(), now),
                Ok(None) => {}
                // An ICMP error reports that the client's port is closed.
                Err(error) => return Break(Report::client_left(sender.bytes_acked(), &error)),
            }
            sender.on_timeout(now);
            if let Some(deadline) = sender.deadline()
                && (alarm.deadline() > deadline.into() || alarm.is_elapsed())
            {
                alarm.as_mut().reset(deadline.into());
            }
            let first_answer = sender.answered() && !self.state.answered.swap(true, Ordering::Relaxed);
            if first_answer
                && lockstep
                && sender.verdict().is_none()
                && let Some(thread) = Thread::start(&self.threads)
            {
                return Continue(thread);
            }
        }
    }
}

fn checked_name(request: &Request<'_>) -> Result<String, Report> {
    if !request.mode.eq_ignore_ascii_case(b"octet") {
        return Err(Report::refused(
            ErrorCode::IllegalOperation,
            "only binary transfers (mode octet) are served",
        ));
    }
    // The boot manager of Windows separates directories with backslashes.
    // Some shims send a byte that is no text, and still need their file.
    let name = String::from_utf8_lossy(request.name).replace('\\', "/");
    boot_file_name(name.as_bytes())
        .map_err(|error| Report::refused(ErrorCode::AccessViolation, &error.to_string()))
}

async fn send_blocks(
    socket: &TransferSocket,
    reader: &Reader,
    blocks: RangeInclusive<u64>,
) -> std::io::Result<()> {
    for packets in reader.packets(blocks) {
        socket.send_packets(packets, reader.packet_len()).await?;
    }
    Ok(())
}

async fn read_failed(socket: &TransferSocket, sender: &Sender, error: &FileError) -> Report {
    let reason = error.to_string();
    let _ = socket.send(&packet::error(ErrorCode::NotDefined, &reason)).await;
    Report::failed(sender.bytes_acked(), reason)
}
