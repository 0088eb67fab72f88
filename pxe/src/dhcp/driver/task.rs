//! The task that runs the core: waits for input, passes it to the core, and carries out its output.

use std::future::pending;
use std::io;

use tokio::sync::{broadcast, mpsc};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::super::arp;
use super::super::client::ClientKey;
use super::super::core::{Core, Output};
use super::super::event::BootEvent;
use super::super::interface::Interface;
use super::super::lease::LeaseRecord;
use super::super::packet::MAX_PACKET;
use super::super::packet_socket::{Frames, PacketSocket, udp_payload};
use super::super::time::Time;
use super::Command;
use super::sockets::{Endpoint, Endpoints};
use crate::ra::{self, Solicitation};

/// Most packets read from one socket at a time, so that a flood on one does not delay the others and the timer.
const READS_PER_WAKE: usize = 32;

pub(super) struct Task {
    core: Core,
    interface: Interface,
    endpoints: Endpoints,
    commands: mpsc::Receiver<Command>,
    records: mpsc::Sender<Vec<LeaseRecord>>,
    events: broadcast::Sender<BootEvent>,
    start: Instant,
    /// Whether changes wait in the core because the replication channel is full.
    backlog: bool,
    buffer: Vec<u8>,
}

impl Task {
    pub(super) fn new(
        core: Core,
        interface: Interface,
        endpoints: Endpoints,
        commands: mpsc::Receiver<Command>,
        records: mpsc::Sender<Vec<LeaseRecord>>,
        events: broadcast::Sender<BootEvent>,
    ) -> Self {
        let buffer = vec![0; MAX_PACKET + 1];
        Self {
            core,
            interface,
            endpoints,
            commands,
            records,
            events,
            start: Instant::now(),
            backlog: false,
            buffer,
        }
    }

    /// Runs until it is cancelled. Reads the replies of other servers before requests and deadlines: a task that is
    /// late must not answer what another node has answered.
    pub(super) async fn run(mut self, cancel: CancellationToken) {
        loop {
            self.carry_out();
            let deadline = self.core.deadline().map(|deadline| self.start + deadline.since_start());
            tokio::select! {
                () = cancel.cancelled() => return,
                _ = udp_readable(self.endpoints.server.as_ref()) => {
                    self.read_frames(Frames::DhcpReplies);
                    self.read_server(false);
                }
                _ = udp_readable(self.endpoints.boot.as_ref()) => self.read_server(true),
                _ = packet_readable(self.endpoints.replies.as_ref()) => self.read_frames(Frames::DhcpReplies),
                _ = packet_readable(self.endpoints.solicitations.as_ref()) => self.read_frames(Frames::Solicitations),
                _ = packet_readable(self.endpoints.arp.as_ref()) => self.read_frames(Frames::Arp),
                command = self.commands.recv() => {
                    let Some(command) = command else { return };
                    let now = self.now();
                    command(&mut self.core, now);
                }
                () = at(deadline) => {
                    self.read_frames(Frames::DhcpReplies);
                    self.core.handle_timeout(self.now());
                }
                () = async { drop(self.records.reserve().await) }, if self.backlog => self.backlog = false,
            }
        }
    }

    fn now(&self) -> Time {
        Time::from_start(self.start.elapsed())
    }

    fn read_server(&mut self, boot: bool) {
        let endpoint = if boot { &self.endpoints.boot } else { &self.endpoints.server };
        let Some(endpoint) = endpoint else { return };
        for _ in 0..READS_PER_WAKE {
            match endpoint.try_receive(&mut self.buffer) {
                Ok((length, arrival)) => {
                    let now = self.now();
                    self.core.handle_packet(now, self.buffer.get(..length).unwrap_or_default(), arrival);
                }
                Err(error) => return log_error(&error),
            }
        }
    }

    fn read_frames(&mut self, kind: Frames) {
        let socket = match kind {
            Frames::DhcpReplies => &self.endpoints.replies,
            Frames::Solicitations => &self.endpoints.solicitations,
            Frames::Arp => &self.endpoints.arp,
        };
        let Some(socket) = socket else { return };
        for _ in 0..READS_PER_WAKE {
            let frame = match socket.try_receive(&mut self.buffer) {
                Ok(frame) => frame,
                Err(error) => return log_error(&error),
            };
            let (now, packet) = (self.now(), self.buffer.get(..frame.length).unwrap_or_default());
            match kind {
                Frames::DhcpReplies => {
                    let reply = udp_payload(packet).unwrap_or_default();
                    if let Err(error) = self.core.observe_reply(now, reply) {
                        tracing::trace!(%error, "a reply on the link is malformed");
                    }
                }
                Frames::Solicitations => {
                    let Some(solicitation) = Solicitation::parse(packet) else { continue };
                    if self.core.answers_solicitation(now, frame.source) {
                        let answer = ra::advertise(self.interface.mac, frame.source, solicitation);
                        if let Err(error) = socket.send(answer.to, &answer.packet) {
                            tracing::debug!(%error, "a router advertisement cannot be sent");
                        }
                    }
                }
                Frames::Arp => {
                    if let Some((address, by)) = arp::user(packet, self.interface.mac) {
                        self.core.address_taken(now, address, Some(ClientKey::ethernet(by)));
                    }
                }
            }
        }
    }

    fn ask(&self, address: std::net::Ipv4Addr) {
        let Some(socket) = &self.endpoints.arp else { return };
        if let Err(error) = arp::ask(socket, self.interface.mac, address) {
            tracing::debug!(%error, %address, "an ARP probe cannot be sent");
        }
    }

    /// Carries out the output of the core until it only waits.
    fn carry_out(&mut self) {
        loop {
            match self.core.poll_output() {
                Output::Send { packet, to, from_port } => self.send(&packet, to, from_port),
                Output::Ask(address) => self.ask(address),
                Output::Event(event) => {
                    tracing::debug!(?event, "dhcp");
                    // There may be no subscriber.
                    let _ = self.events.send(event);
                }
                Output::Replicate(batch) => {
                    if let Err(mpsc::error::TrySendError::Full(batch)) = self.records.try_send(batch) {
                        self.core.replicate_again(&batch);
                        self.backlog = true;
                        break;
                    }
                }
                Output::Deadline(_) => break,
            }
        }
    }

    fn send(&self, packet: &[u8], to: std::net::SocketAddrV4, from_port: u16) {
        let endpoint = if from_port == 67 { &self.endpoints.server } else { &self.endpoints.boot };
        let Some(endpoint) = endpoint else { return };
        if let Err(error) = endpoint.send(packet, to, self.core.server()) {
            tracing::warn!(%error, %to, interface = %self.interface.name, "a DHCP reply cannot be sent");
        }
    }
}

async fn udp_readable(endpoint: Option<&Endpoint>) -> io::Result<()> {
    match endpoint {
        Some(endpoint) => endpoint.readable().await,
        None => pending().await,
    }
}

async fn packet_readable(socket: Option<&PacketSocket>) -> io::Result<()> {
    match socket {
        Some(socket) => socket.readable().await,
        None => pending().await,
    }
}

async fn at(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}

/// Logs an error of reading. Such errors pass, for example when an interface comes up again.
fn log_error(error: &io::Error) {
    if error.kind() != io::ErrorKind::WouldBlock {
        tracing::debug!(%error, "reading a DHCP socket failed");
    }
}
