//! Gives the interface the address, the netmask, the routes and the MTU of the machine's lease.

use std::collections::BTreeSet;

use config::network::BootNetwork;
use config::network::links::{Links, Route};
use config::network::serving::NewAddress;
use ipnet::Ipv4Net;
use machine::network::State;
use model::kernel_cmdline::{sealed, sets};
use pxe::dhcp::host::Terms;
use pxe::dhcp::interface::Interface;

use super::Network;
use crate::subjects::{ActiveSettings, Options};
use crate::supervisor::spawn_change;

/// The kernel argument that names the default router.
const GATEWAY: &str = "bootfabric.gateway";

impl Network {
    /// Applies the lease. Changes nothing if the interface has what it grants.
    pub(super) async fn follow_lease(&self) {
        if let Err(error) = self.apply_lease().await {
            tracing::warn!("cannot apply the DHCP lease: {error:#}");
        }
        // In a step of its own, because a NIC may refuse it.
        if let Err(error) = self.apply_mtu().await {
            tracing::warn!(
                "cannot apply the MTU of the DHCP lease: {error:#}. Set `mtu` in `network` to ignore it"
            );
        }
    }

    async fn apply_mtu(&self) -> anyhow::Result<()> {
        let holding = self.lease.get();
        // After the nodes take over DHCP from the site's server, the site's MTU stays until the next boot, as on the neighbours.
        let Some(lease) = holding.site_lease().filter(|_| !holding.is_withdrawn) else { return Ok(()) };
        let mtu = lease.terms.mtu.map(u32::from);
        // The settings may name an MTU, so the node must have them first.
        let Some(settings) = self.settings.get() else { return Ok(()) };
        let mut state = self.state()?;
        if state.base.mtu == mtu || state.trial.is_some() {
            return Ok(());
        }
        state.base.mtu = mtu;
        let mut next = state.links.clone();
        state.base.set_mtu(&mut next);
        if state.mtu_in(&next) != state.mtu_in(&resolved(&self.options, &settings, &state)?) {
            next.clone_from(&state.links);
        }
        let directory = self.options.state.clone();
        let changed = spawn_change(move || {
            state.change(next)?;
            state.write(&directory)
        });
        changed.await?
    }

    async fn apply_lease(&self) -> anyhow::Result<()> {
        let holding = self.lease.get();
        if holding.is_withdrawn {
            let state = self.state()?;
            // The kernel forgets the routes with the address.
            state.write(&self.options.state)?;
            return Ok(spawn_change(move || state.withdraw()).await??);
        }
        let Some(lease) = holding.lease else { return Ok(()) };
        let mut state = self.state()?;
        let base = leased(&state.base, &lease.terms, self.takes_router())?;
        let own = (state.base.address.addr(), state.base.address.prefix_len());
        let has_address = Interface::find(&self.link.get().name)?.addresses.contains(&own);
        if base == state.base && has_address {
            return Ok(());
        }
        if state.trial.is_some() {
            // Undoing that change would bring the old address back.
            return Ok(());
        }
        let address = base.address;
        let configured = self.configured_routes(&state, &base)?;
        let directory = self.options.state.clone();
        let changed = spawn_change(move || {
            state.rebase(base, &configured)?;
            state.write(&directory)
        });
        changed.await??;
        let has_moved = address.addr() != self.options.address.addr();
        self.new_address.set(has_moved.then_some(NewAddress { address, is_added: false }));
        Ok(())
    }

    /// Returns the routes that the configuration gives this machine.
    fn configured_routes(&self, state: &State, base: &BootNetwork) -> anyhow::Result<BTreeSet<Route>> {
        let Some(settings) = self.settings.get() else { return Ok(BTreeSet::new()) };
        let base = BootNetwork { gateway: None, routes: BTreeSet::new(), ..base.clone() };
        let links = resolved(&self.options, &settings, &State { base, ..state.clone() })?;
        Ok(links.into_values().flat_map(|link| link.routes).collect())
    }

    /// Whether the default router is to be taken from the lease. The operator's kernel argument takes precedence.
    fn takes_router(&self) -> bool {
        match self.settings.get() {
            Some(settings) => {
                !sets(settings.configuration.kernel_args(settings.own_name.as_deref()), GATEWAY)
            }
            // That argument may be the operator's or the boot script's.
            None => sealed::booted(&self.options.state).is_ok_and(|line| !sets(&line, GATEWAY)),
        }
    }
}

/// Returns the interfaces that the `settings` give to a machine in this `state`.
fn resolved(options: &Options, settings: &ActiveSettings, state: &State) -> anyhow::Result<Links> {
    let (links, _) = state.plan(&options.interfaces(settings))?;
    Ok(links)
}

/// Returns the boot network with the `terms` of a lease. If they name no router, a reachable old one stays.
fn leased(base: &BootNetwork, terms: &Terms, takes_router: bool) -> anyhow::Result<BootNetwork> {
    let address = Ipv4Net::new(terms.address, terms.prefix)?;
    let kept =
        base.gateway.filter(|router| address.addr() == base.address.addr() || address.contains(router));
    let mut routes = BTreeSet::new();
    for route in terms.routes.iter().filter(|route| route.prefix > 0) {
        let to = Ipv4Net::new(route.network, route.prefix)?;
        // The kernel has a route to the machine's own network, which must stay.
        if to != address.trunc() {
            routes.insert(Route { to: to.into(), via: route.via.map(Into::into), table: None, metric: None });
        }
    }
    let gateway = terms.router().filter(|_| takes_router).or(kept);
    Ok(BootNetwork { address, gateway, routes, ..base.clone() })
}
