//! What a configuration changes outside of the machines: the fabric's own subnet, the HTTP port, and the site's DHCP server.
//!
//! The fabric's own subnet is stored in the signed settings, where nodes of all releases read it.

use anyhow::{Context, ensure};
use config::configuration::{Authority, Configuration};
use derive_more::Display;
use fabric::trust::{Settings, Subnet};
use ipnet::Ipv4Net;
use model::secure_boot;
use model::settings::is_dhcp_stopped;

use crate::plan::{Names, Planner};
use crate::view::Addressing;

/// A note about the network.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display(
        "The fabric's own subnet changes from {old} to {new}. Restart `bootfabric up` afterwards, and see \
         \"Change the subnet\" in docs/04-networking/04-racks.md."
    )]
    SubnetMoves { old: Subnet, new: Subnet },
    #[display("Warning: nodes outside of {_0} give and get no more leases until they restart.")]
    SubnetShrinks(Subnet),
    #[display(
        "Warning: machines that are still in {_0} get no more leases. To prevent that, keep a section for it."
    )]
    SubnetIsLeft(Subnet),
    #[display(
        "Note: nodes serve port {new} at once, and port {old} for ten more minutes. Open port {new} in your own \
         firewalls first, and change the URLs in other DHCP servers and in Prometheus."
    )]
    HttpPort { old: u16, new: u16 },
    #[display(
        "Warning: a signed image asks port {_0} to admit a listed machine. Build and release a new version of each \
         image now, or such machines will wait for `member admit`."
    )]
    SignedImagesAskPort(u16),
    #[display("Warning: nodes give addresses in {_0} at once. Stop the site's DHCP server there first.")]
    TakesOver(Subnet),
    #[display(
        "Warning: without `dhcp = \"site\"`, nodes give addresses in {_0} unless they find the site's DHCP server."
    )]
    MayTakeOver(Subnet),
    #[display("Warning: machines in {_0} then get no router. If they need one, set `routers`.")]
    NoRouter(Subnet),
    #[display(
        "Warning: running machines in {_0} lose the site's name servers. If they need them, set `dns`."
    )]
    NoNameServers(Subnet),
    #[display(
        "Warning: this node gives no addresses, because {reason}. Check that the other server reserves the fixed \
         addresses of {machines}: `bootfabric inventory --dhcp-server` prints its lines."
    )]
    NeedsReservations { reason: String, machines: Names },
}

/// Returns the settings with which to read a configuration whose own subnet is `chosen`.
pub(super) fn assume_subnet(mut settings: Settings, chosen: Option<Ipv4Net>) -> anyhow::Result<Settings> {
    let Some(chosen) = chosen else { return Ok(settings) };
    settings.subnet = Subnet { network: chosen.network(), prefix: chosen.prefix_len() };
    if settings.check().is_err() {
        // The old pool is outside the subnet. This placeholder serves until the subnet's section replaces it.
        settings.pool_first = chosen.hosts().next().unwrap_or(chosen.addr());
        settings.pool_last = settings.pool_first;
    }
    settings.check()?;
    Ok(settings)
}

/// Returns the settings `base` with the own subnet of `next`. If that is not the `active` one, says what the operator must do.
pub(super) fn follow_subnet(
    planner: &mut Planner<'_>,
    active: &Settings,
    base: &Settings,
    next: &Configuration,
) -> anyhow::Result<Settings> {
    let link = next.link();
    let old = active.subnet;
    let new = Subnet { network: link.network.address(), prefix: link.network.prefix() };
    let mut settings = Settings { subnet: new, ..base.clone() };
    if new == old {
        return Ok(settings);
    }
    if settings.check().is_err() {
        ensure!(next.names_own_pool(), "{new} has no pool: add [subnet.\"{new}\"] with `pools`");
        (settings.pool_first, settings.pool_last) = *link.ranges.first().context("the subnet has no pool")?;
    }
    settings.check()?;
    planner.note(Note::SubnetMoves { old, new });
    if new.prefix > old.prefix && old.contains(new.network) {
        planner.note(Note::SubnetShrinks(new));
    } else if !new.contains(old.network) && next.subnet_of(active.pool_first).is_none() {
        planner.note(Note::SubnetIsLeft(old));
    }
    Ok(settings)
}

/// Says what still has the old HTTP port, if the `next` configuration changes it.
pub(super) fn note_http_port(planner: &mut Planner<'_>, active: &Settings, next: &Configuration) {
    let view = planner.view;
    let old = view.configuration().map_or(active.http_port, |now| now.ports().http);
    let new = next.ports().http;
    if old == new {
        return;
    }
    planner.note(Note::HttpPort { old, new });
    if next.admits_listed() && secure_boot::certificate(&view.fabric.heads).is_some() {
        planner.note(Note::SignedImagesAskPort(old));
    }
}

/// Warns of the changes from `now` to `next` that the site's DHCP server must follow.
pub(super) fn note_site_server(planner: &mut Planner<'_>, now: &Configuration, next: &Configuration) {
    note_takeovers(planner, now, next);
    if next.link().authority != Authority::Fabric {
        note_fixed_addresses(planner, now, next);
    }
}

/// Names the subnets that are no longer left to the site's server.
fn note_takeovers(planner: &mut Planner<'_>, now: &Configuration, next: &Configuration) {
    for subnet in next.subnets().filter(|subnet| subnet.authority != Authority::Site) {
        let network = subnet.network.address();
        if now.authority_at(network) != Some(Authority::Site) {
            continue;
        }
        let name = Subnet { network, prefix: subnet.network.prefix() };
        if subnet.authority == Authority::Fabric {
            planner.note(Note::TakesOver(name));
        } else {
            planner.note(Note::MayTakeOver(name));
        }
        if next.gateway_of(network, None).is_none() {
            planner.note(Note::NoRouter(name));
        }
        if subnet.name_servers.is_empty() {
            planner.note(Note::NoNameServers(name));
        }
    }
}

/// Names the hosts that get a new fixed address, if this computer's node gives no addresses.
fn note_fixed_addresses(planner: &mut Planner<'_>, now: &Configuration, next: &Configuration) {
    let view = planner.view;
    let Some(Addressing::BootFilesOnly(reason)) = view.node.as_ref().map(|node| &node.addressing) else {
        return;
    };
    let is_new =
        |name: &&str| next.addresses_of(name).iter().any(|address| !now.addresses_of(name).contains(address));
    let devices = next.devices().filter(|(name, address)| now.device(name) != Some(*address));
    let machines: Names = next.names().filter(is_new).chain(devices.map(|(name, _)| name)).collect();
    if !machines.is_empty() && !is_dhcp_stopped(&view.fabric.heads) {
        planner.note(Note::NeedsReservations { reason: reason.clone(), machines });
    }
}
