//! The node as a member: its own admission, the service for members, and the status of all members.
//!
//! Members download blobs over TLS from a separate listener, the *bulk* service. The public listener stays open for firmware,
//! which cannot present a token. A node that has an operator's key signs its own membership.

use std::net::SocketAddrV4;
use std::sync::Arc;

use anyhow::Context;
use async_trait::async_trait;
use bytes::Bytes;
use config::list;
use fabric::id::NodeId;
use fabric::store::Store;
use fabric::swarm::{MemberInfo, Swarm, SwarmConfig, SwarmEvent, SwarmHandle};
use fabric::tls::{TlsServer, pass};
use fabric::trust::{Head, Operator};
use linux::mac::Mac;
use model::event::Events;
use model::families::families_of;
use model::ports::bulk_port;
use operator::members::{MemberPresence, RunningMachine};
use operator::members::{WaitingStatus, plain_name};
use operator::publish::{Fabric, Signer, publish};
use pxe::files::{BootFiles, FileError, FileRequest, ServedFile};
use pxe::http::{ByteStream, HttpServer, Wrapper};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::applicants::Applicants;
use super::boot_logs::StoredLogs;
use super::hardware::local::Local;
use super::{diagnostics, identities};
use crate::content::fetch::lacks_room;
use crate::peers::vouchers::issuer::Refusals;
use crate::serve::route::{BOOT_LOG, BUSY, DIAGNOSTICS, DIFFERENCES, HARDWARE};
use crate::serve::services;
use crate::serve::sockets::{SocketRole, Sockets};
use crate::subjects::{Configured, Reader};
use crate::tables::Topic;
use crate::transfer::blobs::blob_for_peer;

/// Signs this node's own membership as `operator`, if it has none. Returns the signed heads that a full store could not take.
pub(crate) fn admit_self(
    store: &Store,
    operator: &Operator,
    name: &str,
    node: NodeId,
) -> anyhow::Result<Vec<Bytes>> {
    let fabric = Fabric::of(store.clone(), operator.trust_root())?;
    if fabric.heads.admits(node) {
        return Ok(Vec::new());
    }
    if let Err(error) = fabric.heads.check_key(operator.grant().operator(), operator.grant().name()) {
        tracing::warn!("this node cannot admit itself: {error}");
        return Ok(Vec::new());
    }
    let name = plain_name(name, node);
    let head = Head::member(&name);
    // This computer has a new key after each boot, so a membership that it has signed itself was its own.
    let of_other_operator =
        fabric.heads.get(&head).filter(|known| known.operator != operator.grant().operator());
    if let Some(other) = of_other_operator.and_then(|known| known.head.membership()?.1) {
        tracing::warn!(name, %other, "another machine had this node's name until now: names of running machines must differ");
    }
    let mut signer = Signer::new(&fabric, operator);
    signer.own_membership(&name, node)?;
    match publish(store, fabric.trust_root, &signer.publication) {
        Ok(_) => Ok(Vec::new()),
        // The node has a new key after each boot of its computer, and must boot machines then.
        Err(error) if lacks_room(&error) => {
            tracing::warn!("cannot store this node's membership, so the node keeps it in memory: {error:#}");
            Ok(signer.publication.heads.iter().cloned().map(Bytes::from).collect())
        }
        Err(error) => Err(error),
    }
}

/// A running swarm of members with its HTTP service.
pub(crate) struct Started {
    pub(crate) swarm: SwarmHandle,
    pub(crate) events: mpsc::Receiver<SwarmEvent>,
    pub(crate) bulk: HttpServer,
}

/// Starts the swarm of members, and the members' HTTP service at the same addresses.
pub(crate) async fn start(
    swarm: SwarmConfig,
    store: &Store,
    own: OwnFacts,
    sockets: &mut Sockets,
    bounds: &services::Bounds,
    events: &Events,
    stop: CancellationToken,
) -> anyhow::Result<Started> {
    let port = bulk_port(swarm.me.swarm_port);
    let at = SocketAddrV4::new(swarm.me.address, port);
    let families = families_of(&swarm.me);
    let wrapper = OverTls(TlsServer::new(&swarm.key)?);
    let (swarm, swarm_events) = Swarm::start_private(swarm, port).await?;
    let files = Arc::new(MemberFiles { store: store.clone(), swarm: swarm.clone(), own });
    let service = services::Http {
        roles: [SocketRole::Bulk, SocketRole::BulkIpv6],
        at,
        families,
        files,
        wrapper: Some(Arc::new(wrapper)),
    };
    // Only members get here, so its requests are no steps of a boot.
    let events = events.clone();
    let sink = services::sink(move |transfer| events.emit(transfer.event()));
    let bulk =
        service.start(sockets, bounds, sink, stop).context("cannot start the members' HTTP service")?;
    Ok(Started { swarm, events: swarm_events, bulk })
}

/// TLS between TCP and HTTP.
struct OverTls(TlsServer);

#[async_trait]
impl Wrapper for OverTls {
    async fn wrap(&self, stream: TcpStream) -> std::io::Result<Box<dyn ByteStream>> {
        Ok(Box::new(self.0.accept(stream).await?))
    }
}

/// What other nodes can ask this one for, besides blobs.
#[derive(Clone)]
pub(crate) struct OwnFacts {
    pub(crate) hardware: Local,
    pub(crate) boot_logs: StoredLogs,
    pub(crate) diagnostics: diagnostics::Own,
    pub(crate) configured: Reader<Configured>,
    /// The directory of the node.
    pub(crate) state: std::path::PathBuf,
}

/// The blobs and the node's own facts, for members only.
struct MemberFiles {
    store: Store,
    swarm: SwarmHandle,
    own: OwnFacts,
}

#[async_trait]
impl BootFiles for MemberFiles {
    async fn open(&self, request: &FileRequest) -> Result<ServedFile, FileError> {
        let holder =
            request.bearer.as_ref().and_then(|bearer| pass::holder(bearer.reveal(), self.swarm.node()));
        let has_pass = holder.is_some_and(|node| self.swarm.heads(|heads| heads.admits(node)));
        if has_pass && request.name == HARDWARE {
            return Ok(ServedFile::memory("application/json", self.own.hardware.page().await));
        }
        if has_pass && request.name == BUSY {
            let reason = super::busy::reason(&self.own.state).await;
            return Ok(ServedFile::memory("text/plain", reason.unwrap_or_default()));
        }
        if has_pass && request.name == DIFFERENCES {
            let text = self.own.configured.read(|configured| serde_json::to_vec(&configured.differences));
            return Ok(ServedFile::memory("application/json", text.unwrap_or_default()));
        }
        if has_pass && request.name == DIAGNOSTICS {
            return self.own.diagnostics.file(&request.query).await;
        }
        if has_pass && let Some(mac) = request.name.strip_prefix(BOOT_LOG) {
            return self.own.boot_logs.file(mac);
        }
        let token = request.bearer.as_ref().and_then(|bearer| bearer.reveal().parse().ok());
        if !has_pass && token.and_then(|token| self.swarm.holder_of(&token)).is_none() {
            return Err(FileError::Forbidden("only members of this fabric may download this".into()));
        }
        match request.name.split_once('/') {
            Some(("blob", id)) => blob_for_peer(&self.store, id, &request.query),
            _ => Err(FileError::NotFound),
        }
    }
}

/// Returns the machines that the swarm sees.
pub(crate) async fn seen(
    swarm: &SwarmHandle,
    applicants: &Topic<Applicants>,
    refusals: &Topic<Refusals>,
) -> MemberPresence {
    let refusals = refusals.read().await;
    let members = swarm.members();
    let mut waiting = applicants.waiting(swarm).await;
    // A listed machine that has claimed its key from the machine list still appears as waiting for a while, under its old key.
    let is_listed = |node| swarm.heads(|heads| heads.name_of(node).is_some_and(list::is_listed));
    waiting.retain(|machine| {
        let at_its_place = members
            .iter()
            .filter(|member| member.mac == machine.mac && machine.address.ip() == member.main_address());
        !at_its_place.map(|member| member.node).any(is_listed)
    });
    MemberPresence {
        is_closed: swarm.is_private(),
        online: members.iter().map(|member| member.node).collect(),
        waiting: waiting
            .iter()
            .map(|machine| WaitingStatus { refusal: refusals.of(machine.node), ..machine.into() })
            .collect(),
        machines: members.iter().filter_map(|member| running_machine(swarm, member)).collect(),
        identities: identities::all(swarm).await,
        public_keys: identities::public_keys(swarm).await,
    }
}

/// Describes the machine of `member`; `None` for an operator's computer.
fn running_machine(swarm: &SwarmHandle, member: &MemberInfo) -> Option<RunningMachine> {
    let is_machine = member.keeping.is_some_and(|keeping| !keeping.is_operator);
    let is_vouched = swarm.heads(|heads| heads.voucher_of(member.node).is_some());
    let mac = Mac(member.mac?);
    (is_machine || is_vouched).then(|| RunningMachine {
        node: member.node,
        name: member.name.clone(),
        mac,
        is_vouched,
    })
}
