//! The file services of a node: HTTP and TFTP over the same files, and their events.
//!
//! Firmware's requests become events; peers' requests for chunks are only counted.

use std::net::SocketAddrV4;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use anyhow::Context;
use model::event::{Event, Events};
use model::limits::Limits;
use pxe::bind;
use pxe::files::{BootFiles, Service};
use pxe::http::{HttpConfig, HttpServer, UploadLimit, Wrapper};
use pxe::service_event::{EventSink, Finished, Outcome};
use pxe::tftp::{TftpConfig, TftpServer};
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::sync::CancellationToken;

use super::route::{CLOCK, DIAGNOSTICS, HARDWARE, SPEED_SAMPLE, SPEED_TEST};
use super::sockets::{Cards, SocketRole, Sockets, bind_tftp};

/// Begins the status of a request that the node has not served. Over HTTP, the status code follows.
pub(super) const REFUSED: &str = "refused: ";
/// Begins the status of a request that found no free download slot.
pub(super) const BUSY: &str = "refused: 503 ";

/// Bounds of an HTTP service.
#[derive(Clone)]
pub(crate) struct Bounds {
    /// Connections and downloads at once.
    pub(crate) limits: Limits,
    /// The node's common upload limit.
    pub(crate) upload: Option<Arc<UploadLimit>>,
}

/// An HTTP service to start.
pub(crate) struct Http {
    /// The role of its socket.
    pub(crate) role: SocketRole,
    /// Where it listens.
    pub(crate) at: SocketAddrV4,
    /// Its files.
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
        events: &Events,
        stop: CancellationToken,
    ) -> anyhow::Result<HttpServer> {
        let listener = sockets.obtain(
            self.role,
            |socket| TcpListener::from_std(socket.into()),
            || bind::tcp(self.at.into()),
        )?;
        let usual = HttpConfig::default();
        let bound = |limit: Option<u32>| limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX));
        let config = HttpConfig {
            max_connections: bound(bounds.limits.max_connections).unwrap_or(usual.max_connections),
            max_downloads: bound(bounds.limits.max_downloads).or(usual.max_downloads),
            upload_limit: bounds.upload.clone(),
            events: served(events.clone()),
            wrapper: self.wrapper,
            ..usual
        };
        HttpServer::serve(listener, self.files, config, stop).context("cannot start the HTTP service")
    }
}

/// Starts TFTP on `cards`.
pub(crate) fn start_tftp(
    sockets: &mut Sockets,
    cards: Cards<'_>,
    files: Arc<dyn BootFiles>,
    events: &Events,
    stop: CancellationToken,
) -> anyhow::Result<TftpServer> {
    let adopt = |socket: OwnedFd| UdpSocket::from_std(socket.into());
    let socket = sockets.obtain(SocketRole::Tftp, adopt, || bind_tftp(cards.interface))?;
    let config = TftpConfig { events: served(events.clone()), ..TftpConfig::default() };
    TftpServer::serve_on_cards(socket, cards.others, files, config, stop)
        .context("cannot start the TFTP service")
}

/// Turns events of the services into events of the node.
fn served(events: Events) -> EventSink {
    Arc::new(move |Finished { service, client, name, status, bytes, elapsed, outcome }| {
        // Peers download chunks by the hundred: those are counted only.
        if name.starts_with("blob/")
            || ["status", CLOCK, DIAGNOSTICS, HARDWARE, SPEED_TEST, SPEED_SAMPLE].contains(&name.as_str())
        {
            return;
        }
        let status = match (outcome, status) {
            (Outcome::Complete, Some(status)) => status.to_string(),
            (Outcome::Complete, None) => "done".to_owned(),
            (Outcome::Probe, _) => "probe".to_owned(),
            (Outcome::ClientLeft(reason), _) => format!("client left: {reason}"),
            (Outcome::Refused(reason), _) => format!("{REFUSED}{reason}"),
            (Outcome::Failed(reason), _) => format!("failed: {reason}"),
        };
        events.emit(Event::FileServed {
            service: match service {
                Service::Tftp => "tftp".into(),
                Service::Http => "http".into(),
            },
            name,
            client: client.to_string(),
            bytes,
            status,
            millis: u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
        });
    })
}
