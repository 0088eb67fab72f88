//! Tracks the site's own DHCP server (one outside the fabric), and saves that server for the node's next start.
//!
//! [`SiteWatch`] reads DHCP steps and `services`. It alone writes `site`.

use std::sync::Arc;

use pxe::dhcp::Stage;
use pxe::dhcp::core::SiteState;

use super::dhcp_steps::DhcpSteps;
use crate::serve::site_server::SiteServer;
use crate::subjects::{Options, Reader, Services, Site, Writer};
use crate::supervisor::{OnFailure, Stops, Task};

pub(crate) struct SiteWatch {
    pub(crate) options: Arc<Options>,
    /// The steps with the [`Self::STAGES`].
    pub(crate) steps: DhcpSteps,
    pub(crate) services: Reader<Services>,
    pub(crate) site: Writer<Site>,
}

impl Task for SiteWatch {
    const NAME: &'static str = "site";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut sightings = self.site.get().sightings;
        loop {
            if let Some(dhcp) = self.services.get().dhcp
                && let Ok(state) = dhcp.handle.site_state().await
            {
                if let Err(error) = self.remember(state) {
                    tracing::warn!(
                        "{error:#}; set `dhcp` for the subnet, so that a restart cannot change the source of the addresses"
                    );
                }
                self.site.set(Site { offer: state.offer, sightings });
            }
            tokio::select! {
                step = self.steps.next() => sightings += u64::from(step.stage == Stage::OtherServer),
                () = self.services.changed() => {}
            }
        }
    }
}

impl SiteWatch {
    pub(crate) const STAGES: &[Stage] = &[Stage::Yielded, Stage::Resumed, Stage::OtherServer];

    fn remember(&self, SiteState { offer, takeovers, is_newcomer, .. }: SiteState) -> anyhow::Result<()> {
        let Some(mac) = self.options.mac else { return Ok(()) };
        match offer.filter(|_| !is_newcomer) {
            Some(offer) => SiteServer { mac, offer, takeovers }.write(self.options.store()),
            None => SiteServer::forget(self.options.store(), mac),
        }
    }
}
