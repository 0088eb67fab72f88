//! Starts TFTP and DHCP when the boot blobs are here, and again when the node's address moves to another interface.
//!
//! [`BootServices`] reads `downloaded`, `is_network_checked`, `link`, `settings`, `members` and `fitness`. It alone
//! writes `services`.
//! The node's main loop drives it, because it needs the sockets, which a handover needs too.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use anyhow::Context;
use fabric::swarm::{FabricTag, SwarmHandle};
use model::event::{Event, Events};
use model::families::Families;
use model::node_options::DhcpMode;
use model::settings::{dhcp_takeovers, is_dhcp_stopped};
use pxe::dhcp::{Authority, ClientKey, Config, LeaseRecord, Standing};
use pxe::files::BootFiles;
use pxe::tftp::TftpServer;
use tokio_util::sync::CancellationToken;

use super::http::HttpService;
use super::sockets::{Nics, Sockets};
use super::steps::Steps;
use super::{dhcp, services};
use crate::serve::site_server::SiteServer;
use crate::subjects::{
    ActiveSettings, Dhcp, DhcpOptions, Downloaded, Fitness, Link, Member, Options, Reader, Services, Shared,
    Writer,
};
use crate::supervisor::Supervisor;
use crate::topic::LEASES;

pub(crate) struct BootServices {
    pub(crate) options: Arc<Options>,
    /// The address of the HTTP service.
    pub(crate) http: SocketAddrV4,
    pub(crate) files: Arc<dyn BootFiles>,
    pub(crate) swarm: SwarmHandle,
    pub(crate) events: Events,
    pub(crate) steps: Steps,
    pub(crate) downloaded: Reader<Downloaded>,
    pub(crate) is_network_checked: Reader<bool>,
    pub(crate) link: Reader<Link>,
    /// The interface that the sockets of TFTP and DHCP are bound to.
    pub(crate) bound_to: Link,
    /// Whether the services have tried to start there. That fails if the interface disappears meanwhile.
    pub(crate) has_tried: bool,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) fitness: Reader<Fitness>,
    pub(crate) services: Writer<Services>,
    /// The leases that the next DHCP service starts with.
    pub(crate) inherited: Vec<LeaseRecord>,
    pub(crate) started: Option<Started>,
}

/// The services on one interface.
pub(crate) struct Started {
    tftp: TftpServer,
    stop_tftp: CancellationToken,
    stop_dhcp: CancellationToken,
}

impl BootServices {
    /// Waits until the services must [start](Self::start). Cancel safe.
    pub(crate) async fn due(&self) {
        if self.has_tried {
            return self.link.until(|link| link.index != self.bound_to.index).await;
        }
        self.downloaded.until(|part| *part >= Downloaded::BootBlobs).await;
        // A fault is reported before the node says that it serves.
        self.is_network_checked.until(|is_checked| *is_checked).await;
    }

    /// Starts the services on the interface that has the node's address, and stops those on another one.
    pub(crate) async fn start(
        &mut self,
        sockets: &mut Sockets,
        tasks: &mut Supervisor,
    ) -> anyhow::Result<()> {
        if self.started.is_some() {
            self.inherited = self.stop_dhcp().await;
            // Wait for the old services: they may also listen on the new interface, if that had an address of the subnet before.
            if let Some(dhcp) = self.services.get().dhcp {
                dhcp.handle.stopped().await;
            }
            if let Some(tftp) = self.stop_tftp() {
                tftp.stopped().await;
            }
        }
        let link = self.link.get();
        if link.index != self.bound_to.index {
            sockets.release_boot();
        }
        self.bound_to = link.clone();
        self.has_tried = true;
        match self.start_on(&link, sockets, tasks).await {
            // The interface has disappeared. The check of the network reports that, and finds the next interface.
            Err(_) if Link::named(&link.name).index != link.index || link.index.is_none() => Ok(()),
            started => started,
        }
    }

    async fn start_on(
        &mut self,
        link: &Link,
        sockets: &mut Sockets,
        tasks: &mut Supervisor,
    ) -> anyhow::Result<()> {
        let stop_tftp = CancellationToken::new();
        let stop_dhcp = CancellationToken::new();
        let files = Arc::clone(&self.files);
        let nics = Nics::new(&link.name, self.options.role);
        let families = self.options.families;
        let steps = services::to_steps(self.steps.clone(), self.settings.clone());
        let tftp = services::start_tftp(sockets, nics, families, files, steps, stop_tftp.clone())?;
        self.services.update(|services| services.tftp = Some(Shared(Arc::clone(tftp.counters()))));
        self.started = Some(Started { tftp, stop_tftp, stop_dhcp: stop_dhcp.clone() });
        if self.options.dhcp != DhcpMode::Off {
            self.start_dhcp(nics, sockets, tasks, stop_dhcp).await?;
        }
        self.services.update(|services| services.serves_boot = true);
        let address = *self.http.ip();
        let dhcp = self.describe_dhcp(address).await;
        let dhcp = match families {
            Families::Ipv4 => dhcp.to_owned(),
            Families::Both(prefix) => format!("and over IPv6 from {}, {dhcp}", prefix.address(address)),
            Families::Ipv6(prefix) => format!("over IPv6 only, as {}, {dhcp}", prefix.address(address)),
        };
        self.events.emit(Event::NodeStarted {
            node: self.options.node.to_string(),
            name: self.options.name.clone(),
            address,
            http_port: self.http.port(),
            dhcp,
        });
        Ok(())
    }

    /// Describes what clients get from the node at `address`.
    async fn describe_dhcp(&self, address: Ipv4Addr) -> &'static str {
        let authority = self.settings.get().and_then(|settings| settings.configuration.authority_at(address));
        let has_yielded = match self.services.get().dhcp {
            Some(dhcp) => dhcp.handle.site_offer().await.is_ok_and(|offer| offer.is_some()),
            None => false,
        };
        match (self.options.dhcp, authority) {
            _ if self.is_stopped() => "answers DHCP only after `bootfabric dhcp resume`",
            (DhcpMode::Auto | DhcpMode::Full, Some(Authority::Site)) => {
                "gives boot files only, because the configuration leaves addresses to the site's DHCP server"
            }
            (DhcpMode::Auto, None) if !has_yielded && !self.options.added_addresses().is_empty() => {
                "gives boot files only, because the fabric has no pool in this subnet"
            }
            // Without IPv4 a node yields to no other server.
            (DhcpMode::Auto, _)
                if authority == Some(Authority::Fabric) || !self.options.families.has_ipv4() =>
            {
                model::event::text::GIVES_ADDRESSES
            }
            (mode, _) => mode.describe(authority.is_some() && !has_yielded),
        }
    }

    /// Whether an operator has stopped DHCP. `fitness` may lag behind heads that have just arrived.
    fn is_stopped(&self) -> bool {
        self.swarm.heads(is_dhcp_stopped)
    }

    async fn start_dhcp(
        &mut self,
        nics: Nics<'_>,
        sockets: &mut Sockets,
        tasks: &mut Supervisor,
        stop: CancellationToken,
    ) -> anyhow::Result<()> {
        let own = self.options.mac.context("the interface's MAC address is not an Ethernet one")?;
        let dhcp_options = DhcpOptions {
            mode: self.options.dhcp.into(),
            proxy_style: self.options.dhcp.into(),
            fabric: *FabricTag::of(self.options.trust_root.as_bytes()).as_bytes(),
            own: ClientKey::ethernet(own.0),
            address: *self.http.ip(),
            families: self.options.families,
            is_operator: self.options.role.is_operator(),
        };
        let settings = self.settings.get().context("the fabric's settings are not known")?;
        let takeovers = self.swarm.heads(dhcp_takeovers);
        // Ignore a remembered DHCP server of another subnet: a laptop may have seen it in an office.
        let remembered = SiteServer::offer(self.options.store(), own, takeovers);
        let site_server = remembered.filter(|offer| self.options.address.contains(&offer.address));
        let config = Config { site_server, takeovers, ..dhcp_options.config(&settings, self.http.port()) };
        // If the standing changes meanwhile, the task `fitness` corrects it as soon as the service has started.
        let standing =
            if self.is_stopped() { Standing::Silent } else { self.fitness.read(|fitness| fitness.standing) };
        let (handle, output) = dhcp::start(nics, config, standing, sockets, &self.swarm, &self.steps, stop)?;
        tasks.spawn(output);
        handle.merge(std::mem::take(&mut self.inherited)).await?;
        let dhcp = Shared::new(Dhcp { handle, options: dhcp_options });
        self.services.update(|services| services.dhcp = Some(dhcp.clone()));
        self.catch_up(&dhcp, settings).await
    }

    /// Passes on to a new DHCP service what has changed while it started. Other tasks pass on later changes.
    ///
    /// Such a task may send a newer value just before this function sends an older one. So this function reads each
    /// value again after it has sent it.
    async fn catch_up(&self, dhcp: &Dhcp, mut applied: Shared<ActiveSettings>) -> anyhow::Result<()> {
        while let Some(newer) = self.settings.get()
            && newer != applied
        {
            if let Err(error) = dhcp.handle.configure(dhcp.options.config(&newer, self.http.port())).await? {
                tracing::warn!("the DHCP service refuses the configuration: {error}");
            }
            applied = newer;
        }
        dhcp.handle.merge(dhcp::leases(&self.swarm.records(LEASES).await)).await?;
        loop {
            let members = self.members.get();
            dhcp::set_members(&dhcp.handle, &members).await?;
            if members == self.members.get() {
                return Ok(());
            }
        }
    }

    /// Tells other nodes and DHCP clients where the HTTP service is.
    pub(crate) async fn announce_http(&mut self, http: &HttpService) {
        self.http.set_port(http.port());
        self.services.update(|services| {
            services.http = Some(Shared(http.counters()));
            services.http_port = http.port();
            services.open_http_ports = http.open_ports();
            services.port_problem = http.problem();
        });
        let Some(dhcp) = self.services.get().dhcp else { return };
        // The task `settings` may send newer settings meanwhile, so repeat until the newest have been sent.
        let mut applied = None;
        while let Some(settings) = self.settings.get()
            && applied.as_ref() != Some(&settings)
        {
            // That task reports what the service refuses.
            let _ = dhcp.handle.configure(dhcp.options.config(&settings, http.port())).await;
            applied = Some(settings);
        }
    }

    /// Stops answering DHCP, and returns the leases.
    pub(crate) async fn stop_dhcp(&mut self) -> Vec<LeaseRecord> {
        let leases = match self.services.get().dhcp {
            Some(dhcp) => dhcp.handle.leases().await.unwrap_or_default(),
            None => std::mem::take(&mut self.inherited),
        };
        if let Some(started) = &self.started {
            started.stop_dhcp.cancel();
        }
        leases
    }

    /// Stops accepting TFTP requests. Returns the server, which finishes its transfers.
    pub(crate) fn stop_tftp(&mut self) -> Option<TftpServer> {
        let Started { tftp, stop_tftp, .. } = self.started.take()?;
        stop_tftp.cancel();
        Some(tftp)
    }

    /// Whether the node has begun to boot others, has not stepped back, and is not stopped.
    pub(crate) fn serves_boot(&self) -> bool {
        self.services.get().serves_boot && self.fitness.read(Fitness::answers)
    }
}
