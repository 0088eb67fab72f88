//! Starts the swarm and the exchange (the transfer of chunks between peers), which all tasks need.

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;

use fabric::exchange::ExchangeHandle;
use fabric::heads::Heads;
use fabric::peering::Peering;
use fabric::store::Store;
use fabric::swarm::{FabricTag, MemberInfo, MemberIpv6, RetentionInfo, Swarm, SwarmConfig, SwarmHandle};
use model::event::Events;
use model::version::Version;
use pxe::http::HttpServer;

use crate::peers::members;
use crate::peers::members::OwnFacts;
use crate::serve::services::Bounds;
use crate::start::begin::Startup;
use crate::start::running::Stop;
use crate::subjects::Options;
use crate::topic;
use crate::transfer::bulk::StoredRuns;

/// Returns the description with which the node joins the swarm.
pub(super) fn describe(
    startup: &Startup,
    options: &Options,
    http: SocketAddrV4,
    swarm_port: u16,
) -> MemberInfo {
    let families = options.families;
    MemberInfo {
        ipv6: families.ipv6(*http.ip()).map(|address| MemberIpv6 { address, is_only: !families.has_ipv4() }),
        http_port: http.port(),
        swarm_port,
        mac: options.mac.map(|mac| mac.0),
        rack: startup.config.rack.clone(),
        version: Version::own().announced(),
        keeping: Some(RetentionInfo {
            is_operator: options.role.is_operator(),
            has_added_address: options
                .added_addresses()
                .iter()
                .any(|added| added.addr() == options.main_address()),
            ..RetentionInfo::default()
        }),
        ..MemberInfo::new(options.name.clone(), *http.ip())
    }
}

/// Starts swarm and exchange, and the HTTP service for members unless the fabric is open. Peers have the `usual_port`.
pub(super) async fn start_swarm(
    Startup { config, key, sockets, .. }: &mut Startup,
    store: &Store,
    own: &OwnFacts,
    (me, usual_port, heads): (&MemberInfo, u16, Heads),
    bounds: &Bounds,
    events: &Events,
    stop: &Stop,
) -> anyhow::Result<(SwarmHandle, ExchangeHandle, Peering, Option<HttpServer>)> {
    let has_ipv4 = config.families.has_ipv4();
    let swarm_at = |address| SocketAddr::new(address, me.swarm_port);
    let reachable = config.peers().into_iter().filter(|peer| has_ipv4 || peer.is_ipv6());
    let swarm = SwarmConfig {
        key: key.clone(),
        fabric: FabricTag::of(config.trust_root.as_bytes()),
        heads,
        listen: config.families.addresses(me.address).into_iter().map(swarm_at).collect(),
        first_peers: reachable.map(|peer| SocketAddr::new(peer, usual_port)).collect(),
        mdns: has_ipv4,
        me: me.clone(),
        objects: Arc::new(store.clone()),
        shutdown: stop.swarm.clone(),
    };
    let (swarm, swarm_events, bulk) = if config.private {
        let started =
            members::start(swarm, store, own.clone(), sockets, bounds, events, stop.http.child_token())
                .await?;
        (started.swarm, started.events, Some(started.bulk))
    } else {
        let (swarm, swarm_events) = Swarm::start(swarm).await?;
        (swarm, swarm_events, None)
    };
    swarm.set_eviction_order(topic::eviction_order()).await;
    swarm.serve_bulk(Arc::new(StoredRuns::new(store.clone(), bounds.upload.clone())));
    let (exchange, peering) = Peering::start(store.clone(), swarm.clone(), swarm_events, config.rack.clone());
    Ok((swarm, exchange, peering, bulk))
}
