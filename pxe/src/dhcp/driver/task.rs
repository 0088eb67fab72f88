//! The task that runs the core: waits for input, passes it to the core, and carries out its output.

use std::future::pending;
use std::io;
use std::net::SocketAddr;

use tokio::sync::{broadcast, mpsc};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::Command;
use super::port::{PortEvent, PortWatch};
use super::relay_port::RelayPort;
use super::sockets::{Endpoint, Endpoints};
use crate::dhcp::arp;
use crate::dhcp::client::ClientKey;
use crate::dhcp::core::{Core, Output};
use crate::dhcp::event::BootEvent;
use crate::dhcp::interface::Interface;
use crate::dhcp::lease::LeaseRecord;
use crate::dhcp::observation::Observation;
use crate::dhcp::packet::FIRST_USER_PORT;
use crate::dhcp::packet::MAX_PACKET;
use crate::dhcp::packet_socket::{Frames, PacketSocket, udp_payload};
use crate::dhcp::time::Time;
use crate::dhcp::v6::Outgoing;
use crate::ra::Solicitation;

/// Most packets read from one socket at a time, so that a flood on one does not delay the others and the timer.
const READS_PER_WAKE: usize = 32;
/// Most replies of other servers read at a time to catch up with the link: a full receive buffer.
const REPLY_BACKLOG: usize = 8192;

/// The channels that leave the task.
pub(super) struct Outputs {
    pub(super) records: mpsc::Sender<Vec<LeaseRecord>>,
    pub(super) events: broadcast::Sender<BootEvent>,
    pub(super) observations: broadcast::Sender<Observation>,
}

pub(super) struct Task {
    core: Core,
    interface: Interface,
    endpoints: Endpoints,
    /// `None` if the node never gives addresses.
    port: Option<PortWatch>,
    /// Comes after the sockets, so that they are closed when `DhcpHandle::stopped` returns.
    commands: mpsc::Receiver<Command>,
    outputs: Outputs,
    start: Instant,
    /// Whether changes wait in the core because the replication channel is full.
    backlog: bool,
    request: Vec<u8>,
    frame: Vec<u8>,
}

impl Task {
    pub(super) fn new(
        core: Core,
        interface: Interface,
        endpoints: Endpoints,
        port: Option<PortWatch>,
        commands: mpsc::Receiver<Command>,
        outputs: Outputs,
    ) -> Self {
        Self {
            core,
            interface,
            endpoints,
            port,
            commands,
            outputs,
            start: Instant::now(),
            backlog: false,
            request: vec![0; MAX_PACKET + 1],
            frame: vec![0; MAX_PACKET + 1],
        }
    }

    /// Runs until it is cancelled. Reads the replies of other servers before requests and deadlines: a task that is
    /// late must not answer what another node has answered.
    pub(super) async fn run(mut self, cancel: CancellationToken) {
        loop {
            self.carry_out(|core| Some(core.poll_output()));
            while let Some(observation) = self.core.poll_observation() {
                // There may be no subscriber.
                let _ = self.outputs.observations.send(observation);
            }
            // Under a flood a socket is always readable, and other tasks must still run.
            consume_budget().await;
            let deadline = self.core.deadline().map(|deadline| self.start + deadline.since_start());
            tokio::select! {
                () = cancel.cancelled() => return,
                _ = udp_readable(self.endpoints.server.as_ref()) => self.read_server(false),
                _ = udp_readable(self.endpoints.boot.as_ref()) => self.read_server(true),
                () = self.endpoints.server_elsewhere.readable() => self.read_server(false),
                () = self.endpoints.boot_elsewhere.readable() => self.read_server(true),
                change = port_event(self.port.as_ref()) => {
                    let now = self.now();
                    if let Some(port) = &mut self.port {
                        port.tell(&mut self.core, now, change);
                    }
                }
                _ = packet_readable(self.endpoints.replies.as_ref()) => self.read_frames(Frames::DhcpReplies),
                _ = packet_readable(self.endpoints.solicitations.as_ref()) => self.read_frames(Frames::Solicitations),
                _ = packet_readable(self.endpoints.arp.as_ref()) => self.read_frames(Frames::ArpSenders),
                _ = packet_readable(self.endpoints.ipv6.as_ref()) => self.read_frames(Frames::Ipv6ForServers),
                _ = relays_readable(self.endpoints.relays.as_mut()) => self.read_relays(),
                command = self.commands.recv() => {
                    let Some(command) = command else { return };
                    let now = self.now();
                    command(&mut self.core, now);
                }
                () = at(deadline) => {
                    let now = self.now();
                    self.read_replies(REPLY_BACKLOG);
                    self.core.handle_timeout(now);
                }
                () = async { drop(self.outputs.records.reserve().await) }, if self.backlog => self.backlog = false,
            }
        }
    }

    fn now(&self) -> Time {
        Time::from_start(self.start.elapsed())
    }

    /// Answers the requests to port 4011 if `boot`, else those to port 67, one by one.
    ///
    /// While it sends, the thread may be descheduled for so long that another node answers in its place. So the replies of
    /// other servers are read again before each decision.
    fn read_server(&mut self, boot: bool) {
        let mut budget = REPLY_BACKLOG;
        for _ in 0..READS_PER_WAKE {
            let received = self.endpoints.try_receive(boot, &mut self.request);
            let Ok((length, arrival)) = received.inspect_err(log_error) else { return };
            // An empty datagram is a probe of the firewall.
            if length == 0 {
                continue;
            }
            // Firmware asks the boot service from that service's own port.
            let port = arrival.source.port();
            if port >= FIRST_USER_PORT && !(boot && port == arrival.port) {
                tracing::debug!(from = %arrival.source, "ignoring a DHCP request that any user could have sent");
                continue;
            }
            budget -= self.read_replies(budget);
            self.core.handle_packet(self.now(), self.request.get(..length).unwrap_or_default(), arrival);
            self.carry_out(Core::poll_packet);
        }
    }

    /// Reads up to `limit` replies of other servers. Returns how many there were.
    fn read_replies(&mut self, limit: usize) -> usize {
        (0..limit).map_while(|_| self.read_frame(Frames::DhcpReplies)).count()
    }

    fn read_frames(&mut self, kind: Frames) {
        (0..READS_PER_WAKE).try_for_each(|_| self.read_frame(kind));
    }

    /// Handles one frame; `None` if there is none.
    fn read_frame(&mut self, kind: Frames) -> Option<()> {
        let socket = match kind {
            Frames::DhcpReplies => self.endpoints.replies.as_ref()?,
            Frames::Solicitations => self.endpoints.solicitations.as_ref()?,
            Frames::Arp | Frames::ArpSenders => self.endpoints.arp.as_ref()?,
            Frames::Ipv6ForServers => self.endpoints.ipv6.as_ref()?,
            Frames::Dhcp6Replies | Frames::Forwarded => return None,
        };
        let frame = socket.try_receive(&mut self.frame).inspect_err(log_error).ok()?;
        let now = self.now();
        let packet = self.frame.get(..frame.length).unwrap_or_default();
        match kind {
            Frames::DhcpReplies => {
                let reply = udp_payload(packet).unwrap_or_default();
                if let Err(error) = self.core.observe_reply(now, reply) {
                    tracing::trace!(%error, "a reply on the link is malformed");
                }
            }
            Frames::Solicitations => {
                if let Some(solicitation) = Solicitation::parse(packet)
                    && let Some(answer) = self.core.advertisement(now, frame.source, solicitation)
                    && let Err(error) = socket.send(answer.to, &answer.packet)
                {
                    tracing::debug!(%error, "a router advertisement cannot be sent");
                }
            }
            Frames::Ipv6ForServers => self.core.handle_ipv6_frame(now, packet, frame.source),
            Frames::Arp | Frames::ArpSenders => {
                if let Some((address, by)) = arp::sender(packet, self.interface.mac) {
                    let by = Some(ClientKey::ethernet(by));
                    if arp::is_request(packet) {
                        self.core.address_in_use(now, address, by);
                    } else {
                        self.core.address_taken(now, address, by);
                    }
                }
            }
            Frames::Dhcp6Replies | Frames::Forwarded => {}
        }
        Some(())
    }

    fn read_relays(&mut self) {
        for _ in 0..READS_PER_WAKE {
            let Some(socket) = self.endpoints.relays.as_ref().and_then(RelayPort::socket) else { return };
            let Ok((length, from)) = socket.try_recv_from(&mut self.request).inspect_err(log_error) else {
                return;
            };
            if let SocketAddr::V6(relay) = from
                && relay.ip().to_ipv4_mapped().is_none()
            {
                self.core.handle_relayed_ipv6(
                    self.now(),
                    self.request.get(..length).unwrap_or_default(),
                    relay,
                );
            }
        }
    }

    fn send_arp_probe(&self, address: std::net::Ipv4Addr) {
        let families = self.core.families();
        let socket = if families.has_ipv4() { &self.endpoints.arp } else { &self.endpoints.ipv6 };
        let Some(socket) = socket else { return };
        if let Err(error) = arp::send_probe(socket, self.interface.mac, families, address) {
            tracing::debug!(%error, %address, "a probe cannot be sent");
        }
    }

    fn send_ipv6(&self, outgoing: Outgoing) {
        let Endpoints { ipv6, relays, .. } = &self.endpoints;
        let sent = match outgoing {
            Outgoing::Link(frame) => ipv6.as_ref().map(|socket| socket.send(frame.to, &frame.packet)),
            Outgoing::Relay { message, to } => relays
                .as_ref()
                .and_then(RelayPort::socket)
                .map(|socket| socket.try_send_to(&message, to.into()).map(drop)),
        };
        if let Some(Err(error)) = sent {
            tracing::warn!(%error, interface = %self.interface.name, "an IPv6 packet cannot be sent");
        }
    }

    /// Carries out what `poll` returns, until the core has no more output.
    fn carry_out(&mut self, poll: impl Fn(&mut Core) -> Option<Output>) {
        while let Some(outgoing) = self.core.poll_ipv6() {
            self.send_ipv6(outgoing);
        }
        while let Some(output) = poll(&mut self.core) {
            match output {
                Output::Send { packet, to, from_port } => self.send(&packet, to, from_port),
                Output::ArpProbe(address) => self.send_arp_probe(address),
                Output::Event(event) => {
                    tracing::debug!(?event, "dhcp");
                    // There may be no subscriber.
                    let _ = self.outputs.events.send(event);
                }
                Output::Replicate(batch) => {
                    if let Err(mpsc::error::TrySendError::Full(batch)) = self.outputs.records.try_send(batch)
                    {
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

async fn relays_readable(port: Option<&mut RelayPort>) -> io::Result<()> {
    match port {
        Some(port) => port.readable().await,
        None => pending().await,
    }
}

async fn port_event(port: Option<&PortWatch>) -> PortEvent {
    match port {
        Some(port) => port.next().await,
        None => pending().await,
    }
}

async fn at(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}

/// Logs a read error. Such errors are transient: they end when an interface comes up again, for example.
fn log_error(error: &io::Error) {
    if error.kind() != io::ErrorKind::WouldBlock {
        tracing::debug!(%error, "reading a DHCP socket failed");
    }
}
