//! Changes the fabric's own subnet. It is in the settings, where nodes of all releases read it.

use anyhow::{Context, ensure};
use config::configuration::Configuration;
use fabric::trust::{Settings, Subnet};
use ipnet::Ipv4Net;

/// Returns the settings with which to read a configuration whose own subnet is `chosen`.
pub(super) fn assume(mut settings: Settings, chosen: Option<Ipv4Net>) -> anyhow::Result<Settings> {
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
pub(super) fn follow(active: &Settings, base: &Settings, next: &Configuration) -> anyhow::Result<Settings> {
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
    eprintln!(
        "The fabric's own subnet changes from {old} to {new}. Restart `bootfabric up` afterwards, and see \
         \"Change the subnet\" in docs/guide/addresses.md."
    );
    if new.prefix > old.prefix && old.contains(new.network) {
        eprintln!("Warning: nodes outside of {new} give and get no more leases until they restart.");
    } else if !new.contains(old.network) && next.subnet_of(active.pool_first).is_none() {
        eprintln!(
            "Warning: machines that are still in {old} get no more leases. To prevent that, keep a section for it."
        );
    }
    Ok(settings)
}
