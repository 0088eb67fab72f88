//! Warns if the default gateway that this node hands out by DHCP does not answer ARP. Runs on an operator's computer.
//!
//! [`RouterCheck`] reads `settings`, `link` and `faults`. It alone writes `silent_router`. It polls only while the
//! router is silent.

use std::net::Ipv4Addr;
use std::sync::Arc;

use fleet::terminal::silent_router_note;
use model::node_options::DhcpMode;
use pxe::dhcp::interface::Interface;
use pxe::dhcp::{Authority, arp};

use crate::poll::next_poll;
use crate::subjects::{
    ActiveSettings, FaultSource, Faults, Link, Options, Reader, Shared, Writer, any_change,
};
use crate::supervisor::{OnFailure, Stops, Task};

pub(crate) struct RouterCheck {
    pub(crate) options: Arc<Options>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) link: Reader<Link>,
    pub(crate) faults: Reader<Faults>,
    pub(crate) silent_router: Writer<Option<Ipv4Addr>>,
}

impl Task for RouterCheck {
    const NAME: &'static str = "router";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            let silent = self.find_silent().await;
            if self.silent_router.set(silent)
                && let Some(router) = silent
            {
                tracing::warn!("{}", silent_router_note(router));
            }
            tokio::select! {
                () = any_change([&mut self.settings, &mut self.link, &mut self.faults]) => {}
                () = next_poll(), if silent.is_some() => {}
            }
        }
    }
}

impl RouterCheck {
    async fn find_silent(&self) -> Option<Ipv4Addr> {
        let Options { address, families, dhcp, .. } = &*self.options;
        let configuration = Arc::clone(&self.settings.get()?.configuration);
        let gives_addresses = matches!(dhcp, DhcpMode::Auto | DhcpMode::Full)
            && configuration.authority_at(address.addr()) != Some(Authority::Site);
        if !gives_addresses || !families.has_ipv4() {
            return None;
        }
        let router = configuration.gateway_of(address.addr(), None)?;
        let interface = Interface::find(&self.link.get().name).ok()?;
        if interface.addresses.iter().any(|(own, _)| *own == router) {
            return None;
        }
        let answers = arp::probe(&interface, router, arp::PROBE_TIME).await.ok()?;
        // Without a link, every host is silent.
        let has_fault = self.faults.read(|faults| faults.of(FaultSource::Network).is_some());
        (!answers && !has_fault).then_some(router)
    }
}
