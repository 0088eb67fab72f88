//! The node's public HTTP service, which follows the port of the configuration.
//!
//! The old port stays open for a while, because machines that have begun to boot know only that one.
//!
//! [`HttpService`] reads `settings` and `foreign_clients`. The node's main loop drives it, because that loop owns the sockets.

use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use model::families::Families;
use pxe::files::BootFiles;
use pxe::http::{HttpCounters, HttpServer};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::services::{Bounds, Http, to_steps};
use super::sockets::{SocketRole, Sockets};
use super::steps::Steps;
use crate::subjects::boots::{BOOT, INSTALLATION};
use crate::subjects::foreign_clients::ForeignClients;
use crate::subjects::{ActiveSettings, Reader, Shared};

/// Pause before the next attempt at a port that is in use.
const RETRY: Duration = Duration::from_secs(5);

/// What the servers on all ports have in common.
pub(crate) struct Setup {
    pub(crate) files: Arc<dyn BootFiles>,
    pub(crate) families: Families,
    pub(crate) bounds: Bounds,
    pub(crate) steps: Steps,
    /// Stops all of them.
    pub(crate) stop: CancellationToken,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) foreign_clients: Reader<ForeignClients>,
}

/// The server on one port.
struct Listener {
    at: SocketAddrV4,
    server: HttpServer,
    stop: CancellationToken,
}

pub(crate) struct HttpService {
    setup: Setup,
    current: Listener,
    /// The servers on earlier ports, each with the time at which it closes.
    earlier: Vec<(Listener, Instant)>,
    /// The port of the configuration. Until that has arrived, it is the port of the kernel command line.
    chosen: u16,
    /// Why the service is not on that port, and when it tries again.
    failure: Option<(String, Instant)>,
}

impl Setup {
    fn listen(&self, at: SocketAddrV4, sockets: &mut Sockets) -> anyhow::Result<Listener> {
        let stop = self.stop.child_token();
        let http = Http {
            roles: [SocketRole::Http, SocketRole::HttpIpv6],
            at,
            families: self.families,
            files: Arc::clone(&self.files),
            wrapper: None,
        };
        let events = to_steps(self.steps.clone(), self.settings.clone());
        let server = http.start(sockets, &self.bounds, events, stop.clone())?;
        Ok(Listener { at, server, stop })
    }

    /// Returns how long machines that have booted from this node may still use its present port.
    fn grace(&self) -> Duration {
        let now = std::time::Instant::now();
        let installs =
            self.foreign_clients.read(|clients| clients.started_within(INSTALLATION, now).next().is_some());
        if installs { INSTALLATION } else { BOOT }
    }
}

impl HttpService {
    pub(crate) fn start(setup: Setup, at: SocketAddrV4, sockets: &mut Sockets) -> anyhow::Result<Self> {
        let current = setup.listen(at, sockets)?;
        Ok(Self { setup, current, earlier: Vec::new(), chosen: at.port(), failure: None })
    }

    pub(crate) fn port(&self) -> u16 {
        self.current.at.port()
    }

    /// Returns all ports on which it listens.
    pub(crate) fn open_ports(&self) -> Vec<u16> {
        self.earlier.iter().map(|(listener, _)| listener.at.port()).chain([self.port()]).collect()
    }

    pub(crate) fn counters(&self) -> Arc<HttpCounters> {
        Arc::clone(self.current.server.counters())
    }

    /// Returns why the service is not on the configured port.
    pub(crate) fn problem(&self) -> Option<String> {
        self.failure.as_ref().map(|(why, _)| why.clone())
    }

    /// Returns the HTTP port that `settings` name. A configuration that this program cannot read changes nothing.
    fn choice(&self, settings: Option<&Shared<ActiveSettings>>) -> u16 {
        match settings.filter(|active| active.configuration.is_understood()) {
            Some(active) => active.configuration.ports().http,
            None => self.chosen,
        }
    }

    /// Waits until there is work for [`Self::advance`]. Cancel safe.
    pub(crate) async fn due(&self) {
        let closings = self.earlier.iter().map(|(_, at)| *at);
        let next = closings.chain(self.failure.as_ref().map(|(_, retry)| *retry)).min();
        tokio::select! {
            () = self.setup.settings.until(|settings| self.choice(settings.as_ref()) != self.chosen) => {}
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
        }
    }

    /// Moves to the configured port, and closes the earlier ones whose time is over.
    pub(crate) async fn advance(&mut self, sockets: &mut Sockets) {
        self.chosen = self.choice(self.setup.settings.get().as_ref());
        let port = self.chosen;
        let now = Instant::now();
        // The operator may return to an earlier port.
        let is_over = |(listener, at): &mut (Listener, Instant)| *at <= now || listener.at.port() == port;
        for (listener, _) in self.earlier.extract_if(.., is_over) {
            // The listener's running transfers continue.
            listener.stop.cancel();
        }
        // Lets the servers close their sockets.
        tokio::task::yield_now().await;
        let known = self.failure.take();
        if port == self.port() {
            return;
        }
        match self.setup.listen(SocketAddrV4::new(*self.current.at.ip(), port), sockets) {
            Ok(listener) => {
                tracing::info!("the HTTP service has moved from port {} to {port}", self.port());
                let old = std::mem::replace(&mut self.current, listener);
                self.earlier.push((old, now + self.setup.grace()));
            }
            Err(error) => {
                let why = format!("http-port: the node stays on port {}: {error:#}", self.port());
                if known.is_none() {
                    tracing::warn!("{why}");
                }
                self.failure = Some((why, now + RETRY));
            }
        }
    }

    /// Returns the servers on all ports.
    pub(crate) fn into_servers(self) -> Vec<HttpServer> {
        let earlier = self.earlier.into_iter().map(|(listener, _)| listener.server);
        earlier.chain([self.current.server]).collect()
    }
}

#[cfg(test)]
mod tests;
