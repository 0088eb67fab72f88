//! The file services of a node: HTTP and TFTP over the same files, and their events.
//!
//! The node reports firmware's requests as steps of a boot. It only counts peers' requests for chunks.

use std::net::{SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use anyhow::Context;
use model::families::Families;
use model::limits::Limits;
use pxe::bind;
use pxe::files::BootFiles;
use pxe::http::{HttpConfig, HttpServer, UploadLimit, Wrapper};
use pxe::service_event::{EventSink, Finished};
use pxe::tftp::{TftpConfig, TftpServer};
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::sync::CancellationToken;

use super::hosts::number_of;
use super::route::{BUSY, CLOCK, DIAGNOSTICS, DIFFERENCES, HARDWARE, SPEED_SAMPLE, SPEED_TEST};
use super::sockets::{Nics, SocketRole, Sockets, bind_tftp};
use super::step::{Step, Transfer};
use super::steps::Steps;
use crate::subjects::{ActiveSettings, Reader, Shared};

/// Bounds of an HTTP service.
#[derive(Clone)]
pub(crate) struct Bounds {
    /// Connections and downloads at once.
    pub(crate) limits: Limits,
    /// The node's common upload limit.
    pub(crate) upload: Option<Arc<UploadLimit>>,
    /// The bytes that all HTTP services of the node have sent.
    pub(crate) sent: Arc<AtomicU64>,
}

/// An HTTP service to start.
pub(crate) struct Http {
    /// The roles of its socket, and of the second one if the node has two addresses.
    pub(crate) roles: [SocketRole; 2],
    /// The node's number, and the port.
    pub(crate) at: SocketAddrV4,
    /// The kinds of addresses that it listens on.
    pub(crate) families: Families,
    /// The files that the service serves.
    pub(crate) files: Arc<dyn BootFiles>,
    /// A layer between TCP and HTTP, such as TLS.
    pub(crate) wrapper: Option<Arc<dyn Wrapper>>,
}

impl Http {
    /// Starts the service.
    pub(crate) fn start(
        self,
        sockets: &mut Sockets,
        bounds: &Bounds,
        events: EventSink,
        stop: CancellationToken,
    ) -> anyhow::Result<HttpServer> {
        let mut listeners = Vec::new();
        for (role, address) in self.roles.into_iter().zip(self.families.addresses(*self.at.ip())) {
            let at = SocketAddr::new(address, self.at.port());
            listeners.push(sockets.obtain(
                role,
                |socket| TcpListener::from_std(socket.into()),
                || bind::tcp(at),
            )?);
        }
        let mut listeners = listeners.into_iter();
        let listener = listeners.next().context("the node has no address")?;
        let usual = HttpConfig::default();
        let bound = |limit: Option<u32>| limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX));
        let config = HttpConfig {
            max_connections: bound(bounds.limits.max_connections).unwrap_or(usual.max_connections),
            max_downloads: bound(bounds.limits.max_downloads).or(usual.max_downloads),
            upload_limit: bounds.upload.clone(),
            sent: Arc::clone(&bounds.sent),
            events,
            wrapper: self.wrapper,
            ..usual
        };
        HttpServer::serve_both(listener, listeners.next(), self.files, config, stop)
            .context("cannot start the HTTP service")
    }
}

/// Starts TFTP on `nics`.
pub(crate) fn start_tftp(
    sockets: &mut Sockets,
    nics: Nics<'_>,
    families: Families,
    files: Arc<dyn BootFiles>,
    events: EventSink,
    stop: CancellationToken,
) -> anyhow::Result<TftpServer> {
    let adopt = |socket: OwnedFd| UdpSocket::from_std(socket.into());
    let socket = sockets.obtain(SocketRole::Tftp, adopt, || bind_tftp(nics.interface, families))?;
    let config = TftpConfig { events, ..TftpConfig::default() };
    TftpServer::serve_on_nics(socket, nics.others, files, config, stop)
        .context("cannot start the TFTP service")
}

/// Returns a sink that turns the requests of a boot service into steps.
pub(super) fn to_steps(steps: Steps, settings: Reader<Option<Shared<ActiveSettings>>>) -> EventSink {
    sink(move |mut transfer| {
        transfer.number = number_of(&settings, transfer.client.ip());
        steps.send(Step::File(transfer));
    })
}

/// Returns a sink that passes on the requests which are worth an event.
pub(crate) fn sink(report: impl Fn(Transfer) + Send + Sync + 'static) -> EventSink {
    Arc::new(move |finished: Finished| {
        let name = finished.name.as_str();
        // Peers download chunks by the hundred: those are counted only.
        if name.starts_with("blob/")
            || ["status", BUSY, CLOCK, DIAGNOSTICS, DIFFERENCES, HARDWARE, SPEED_TEST, SPEED_SAMPLE]
                .contains(&name)
        {
            return;
        }
        report(finished.into());
    })
}
