//! Keeps the DHCPv6 lease of this machine's address. [`pxe::dhcp::v6::client`] has the rules.
//!
//! The machine keeps its address with or without a lease. It renews the lease because a switch that guards addresses
//! forwards packets only from those whose lease it has seen.
//!
//! [`Ipv6LeaseClient`] reads `link`. In a fabric without IPv4 it is the only task that sets the lease's fault in `faults`.

use std::future::pending;
use std::net::Ipv6Addr;
use std::sync::Arc;

use fabric::swarm::FabricTag;
use model::event::{Event, Events};
use model::families::number_in;
use pxe::dhcp::host::Identity;
use pxe::dhcp::interface::Interface;
use pxe::dhcp::v6::client::{Client, Outcome};
use pxe::dhcp::v6::socket::ClientSocket;
use tokio::time::sleep;

use super::link::LinkWatch;
use super::now;
use crate::subjects::{Fault, FaultOutput, Link, Options, Reader};
use crate::supervisor::{OnFailure, Stops, Task};

pub(crate) struct Ipv6LeaseClient {
    pub(crate) options: Arc<Options>,
    pub(crate) identity: Identity,
    pub(crate) address: Ipv6Addr,
    pub(crate) events: Events,
    pub(crate) link: Reader<Link>,
    /// Takes the fault that a server has refused the lease. Is `None` in a fabric with IPv4, where the DHCPv4 client sets it.
    pub(crate) lease_fault: Option<FaultOutput>,
}

impl Task for Ipv6LeaseClient {
    const NAME: &'static str = "lease-ipv6";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let fabric = *FabricTag::of(self.options.trust_root.as_bytes()).as_bytes();
        let mut client = Client::running(self.identity, fabric, fastrand::u32(..), self.address);
        // The socket is open only while the client waits for an answer.
        let mut socket = None;
        let mut link = LinkWatch::new(self.link.clone())?;
        loop {
            if let Some(message) = client.poll(now()?)
                && let Err(error) = self.send(&mut socket, &message)
            {
                tracing::debug!("cannot send a DHCPv6 request: {error:#}");
            }
            if !client.is_asking() {
                socket = None;
            }
            tokio::select! {
                () = sleep(client.deadline().saturating_sub(now()?)) => {}
                () = link.changed() => {
                    socket = None;
                    client.link_returned();
                }
                reply = receive(socket.as_mut()) => match reply {
                    Ok(reply) => {
                        if let Some(outcome) = client.receive(now()?, &reply) {
                            self.report(&outcome);
                        }
                    }
                    // The next message opens it again.
                    Err(_) => socket = None,
                },
            }
        }
    }
}

impl Ipv6LeaseClient {
    fn send(&self, socket: &mut Option<ClientSocket>, message: &[u8]) -> anyhow::Result<()> {
        let open = match socket.take() {
            Some(open) => open,
            None => ClientSocket::open(&Interface::find(&self.link.get().name)?)?,
        };
        Ok(socket.insert(open).send(message)?)
    }

    fn report(&self, outcome: &Outcome) {
        let fault = match *outcome {
            Outcome::Leased { address, lifetime, ref grant } => {
                self.events.emit(Event::LeasedIpv6 {
                    address,
                    server: grant.server,
                    seconds: lifetime.as_secs(),
                });
                None
            }
            Outcome::Refused(server) => Some(Fault::LeaseRefused { server: number_in(server.into()) }),
        };
        if let Some(slot) = &self.lease_fault
            && slot.set(fault.clone())
            && let Some(fault) = fault
        {
            tracing::warn!("{}", fault.symptom().detail);
        }
    }
}

async fn receive(socket: Option<&mut ClientSocket>) -> std::io::Result<Vec<u8>> {
    match socket {
        Some(socket) => socket.receive().await,
        None => pending().await,
    }
}
