//! Warns of changes that the site's own DHCP server must follow: new fixed addresses, and a takeover.

use config::configuration::Authority;
use config::configuration::Configuration;
use config::configuration::names::fold;
use model::settings::is_dhcp_stopped;
use operator::publish::Fabric;

use super::super::target::TargetArgs;

/// Prints the warnings for the change from `now` to `next`.
pub(super) fn warn(target: &TargetArgs, fabric: &Fabric, now: &Configuration, next: &Configuration) {
    warn_of_takeovers(now, next);
    if next.link().authority != Authority::Fabric {
        warn_of_fixed_addresses(target, fabric, now, next);
    }
}

/// Names the subnets that are no longer left to the site's server.
fn warn_of_takeovers(now: &Configuration, next: &Configuration) {
    for subnet in next.subnets().filter(|subnet| subnet.authority != Authority::Site) {
        if now.authority_at(subnet.network.address()) != Some(Authority::Site) {
            continue;
        }
        let name = format!("{}/{}", subnet.network.address(), subnet.network.prefix());
        if subnet.authority == Authority::Fabric {
            eprintln!(
                "Warning: nodes give addresses in {name} at once. Stop the site's DHCP server there first."
            );
        } else {
            eprintln!(
                "Warning: without `dhcp = \"site\"`, nodes give addresses in {name} unless they find the site's DHCP server."
            );
        }
        if next.gateway_of(subnet.network.address(), None).is_none() {
            eprintln!("Warning: machines in {name} then get no router. If they need one, set `routers`.");
        }
        if subnet.name_servers.is_empty() {
            eprintln!(
                "Warning: running machines in {name} lose the site's name servers. If they need them, set `dns`."
            );
        }
    }
}

/// Names the hosts that get a new fixed address, if this computer's node gives no addresses.
fn warn_of_fixed_addresses(target: &TargetArgs, fabric: &Fabric, now: &Configuration, next: &Configuration) {
    let is_new = |name: &&str| next.addresses_of(name).iter().any(|it| !now.addresses_of(name).contains(it));
    let devices = next.devices().filter(|(name, address)| now.device(name) != Some(*address));
    let changed: Vec<&str> = next.names().filter(is_new).chain(devices.map(|(name, _)| name)).collect();
    if !changed.is_empty()
        && let Ok(Some(status)) = target.status(fabric)
        && !is_dhcp_stopped(&fabric.heads)
        && let Some(dhcp) = status.dhcp.filter(|dhcp| !dhcp.gives_addresses)
    {
        eprintln!(
            "Warning: this node gives no addresses, because {}. Check that the other server reserves the fixed addresses \
             of {}: a reboot alone does not change them.",
            dhcp.reason,
            fold(changed)
        );
    }
}
