//! Warns of fixed addresses that the nodes cannot give, because another DHCP server assigns the addresses.

use config::configuration::Configuration;
use config::configuration::names::fold;
use model::settings::is_dhcp_stopped;
use operator::publish::Fabric;

use super::super::target::TargetArgs;

/// Names the hosts that get a new fixed address from `now` to `next`, if this computer's node gives no addresses.
pub(super) fn warn(target: &TargetArgs, fabric: &Fabric, now: &Configuration, next: &Configuration) {
    let is_new = |name: &&str| next.addresses_of(name).iter().any(|it| !now.addresses_of(name).contains(it));
    let devices = next.devices().filter(|(name, address)| now.device(name) != Some(*address));
    let changed: Vec<&str> = next.names().filter(is_new).chain(devices.map(|(name, _)| name)).collect();
    if !changed.is_empty()
        && let Ok(Some(status)) = target.status(fabric)
        && !is_dhcp_stopped(&fabric.heads)
        && let Some(dhcp) = status.dhcp.filter(|dhcp| !dhcp.gives_addresses)
    {
        eprintln!(
            "Warning: this node gives no addresses, because {}. Reserve those of {} in the other server too: a reboot \
             alone does not change them.",
            dhcp.reason,
            fold(changed)
        );
    }
}
