//! Publishes this node's *identity*, which says where its key comes from. Serves the routes for machines that await admission.
//!
//! A member publishes its [`Identity`] as a record. A waiting machine cannot, so it serves it over HTTP. A listed machine
//! claims its key from any member: [`config::list`] decides. Other machines ask for a [voucher](super::vouchers).
//!
//! [`IdentityWriter`] writes that record and the public key once. [`Applicants`] reads `settings`, the heads and the swarm's members.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use config::list::Gate;
use fabric::codec;
use fabric::id::NodeId;
use fabric::swarm::{NodePublicKey, SwarmHandle};
use linux::mac::Mac;
use model::event::{Event, Events};
use model::identity::claim::Claim;
use model::identity::policy::Admit;
use model::identity::voucher::{CLOSED_ROUTE, Request};
use model::identity::{IDENTITY_ROUTE, Identity, KeySource};
use pxe::files::{FileError, FileRequest, ServedFile, Service};
use serde::Serialize;
use serde_json::Value;

use super::vouchers::issuer::Issuer;
use crate::subjects::{ActiveSettings, Options, Reader, Shared};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::RecordTable;
use crate::topic::{self, IDENTITIES, PUBLIC_KEYS};

/// Name of an identity in errors.
const IDENTITY: &str = "identity";

/// Returns this node's identity, as the first stage has saved it. Without that file, the node's role decides.
fn own(options: &Options) -> Identity {
    let assumed = || {
        let source = if options.role.is_installed() {
            KeySource::Disk
        } else if options.role.owns_machine() {
            KeySource::Memory
        } else {
            KeySource::Operator
        };
        Identity { source, mac: options.mac_address().to_owned(), ..Identity::default() }
    };
    machine::identity::read(&options.state).unwrap_or_else(assumed).sanitized()
}

pub(crate) struct IdentityWriter {
    pub(crate) key: NodePublicKey,
    pub(crate) options: Arc<Options>,
    pub(crate) table: Arc<dyn RecordTable>,
}

impl Task for IdentityWriter {
    const NAME: &'static str = "identity";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let identity = Identity { refusal: String::new(), ..own(&self.options) };
        if self.options.private || identity.keeps {
            let value = codec::encode(IDENTITY, &identity)?;
            let record = |topic, value| topic::record(topic, Vec::new(), value);
            let mut records = vec![record(IDENTITIES, value)];
            if self.options.private {
                records.push(record(PUBLIC_KEYS, self.key.as_bytes().to_vec()));
            }
            if let Err(error) = self.table.put_about_node(self.options.mac, records).await {
                tracing::warn!(%error, "cannot publish where this machine's key comes from");
            }
        }
        Ok(())
    }
}

/// Returns the identities of the nodes that have run in the last three days, and that no new key has replaced.
pub(crate) async fn all(swarm: &SwarmHandle) -> BTreeMap<NodeId, Identity> {
    let records = swarm.records(IDENTITIES).await.into_iter();
    let read = |value: &[u8]| codec::decode_prefix(IDENTITY, value).ok().map(Identity::sanitized);
    records.filter_map(|record| Some((record.author, read(&record.value)?))).collect()
}

/// Returns the public keys of the same nodes, if their program can decrypt files.
pub(crate) async fn public_keys(swarm: &SwarmHandle) -> Vec<[u8; 32]> {
    swarm.records(PUBLIC_KEYS).await.iter().filter_map(|record| record.value.first_chunk().copied()).collect()
}

/// Adds `identity` to each machine in the JSON of a status whose node is online.
pub(crate) async fn add_to_status(status: &mut Value, swarm: &SwarmHandle) {
    let identities = all(swarm).await;
    let nodes = swarm.members();
    let by_mac =
        nodes.iter().filter_map(|info| Some((Mac(info.mac?).to_string(), identities.get(&info.node)?)));
    let by_mac: HashMap<String, &Identity> = by_mac.collect();
    let machines = status.get_mut("machines").and_then(Value::as_array_mut).into_iter().flatten();
    for machine in machines.filter_map(Value::as_object_mut) {
        let identity = machine.get("mac").and_then(Value::as_str).and_then(|mac| by_mac.get(mac));
        if let Some(Ok(identity)) = identity.map(serde_json::to_value) {
            machine.insert(IDENTITY.to_owned(), identity);
        }
    }
}

/// Answers the routes below [`model::identity::ROUTE`].
pub(crate) struct Applicants {
    pub(crate) options: Arc<Options>,
    pub(crate) swarm: SwarmHandle,
    pub(crate) events: Events,
    pub(crate) issuer: Issuer,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
}

impl Applicants {
    pub(crate) async fn open(
        &self,
        service: Service,
        route: &str,
        request: &FileRequest,
    ) -> Result<ServedFile, FileError> {
        if route == CLOSED_ROUTE {
            let head = self.swarm.heads(|heads| heads.get(Admit::HEAD).map(|known| known.bytes.to_vec()));
            return json(&head.ok_or(FileError::NotFound)?);
        }
        if !self.swarm.is_admitted() {
            return if route == IDENTITY_ROUTE {
                json(&own(&self.options))
            } else {
                Err(FileError::NotFound)
            };
        }
        // A node that cannot tell leaves the answer to the next one.
        let settings = self.settings.get().ok_or(FileError::NotFound)?;
        if !self.options.private || !settings.configuration.is_understood() {
            return Err(FileError::NotFound);
        }
        // The sender's address of a TFTP request proves nothing.
        if let Some(asked) = Request::parse(route).filter(|_| service == Service::Http) {
            let answer = self.issuer.answer(&asked, request.client, &settings.configuration).await;
            return json(&answer.ok_or(FileError::NotFound)?);
        }
        let claim = Claim::parse(route).ok_or(FileError::NotFound)?;
        let online: Vec<NodeId> = self.swarm.members().iter().map(|member| member.node).collect();
        let trust_root = self.options.trust_root;
        let configuration = &*settings.configuration;
        let answered = self.swarm.heads(|heads| {
            let (answer, admitted) =
                Gate { trust_root, heads, configuration, online: &online }.answer(&claim).ok()?;
            Some((answer, admitted.map(|(name, node)| (name.to_owned(), node.to_string()))))
        });
        let (answer, admitted) = answered.ok_or(FileError::NotFound)?;
        if let Some((name, node)) = admitted {
            self.events.emit(Event::MemberClaimed { node, name, address: request.client.ip().to_string() });
        }
        json(&answer)
    }
}

fn json(value: &impl Serialize) -> Result<ServedFile, FileError> {
    Ok(ServedFile::memory("application/json", serde_json::to_vec(value).map_err(|_| FileError::NotFound)?))
}
