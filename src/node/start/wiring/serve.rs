//! Starts the services that boot other machines.

use std::net::SocketAddrV4;
use std::sync::Arc;

use pxe::dhcp::Stage;
use pxe::files::BootFiles;

use super::{Views, Wiring};
use crate::content::foreign::ForeignImages;
use crate::content::once::absence::LinkLossWatch;
use crate::content::relay::Relay;
use crate::control::pages::Pages;
use crate::peers::identities::Applicants;
use crate::peers::last_steps::LastSteps;
use crate::peers::speed::witness::Witness;
use crate::peers::vouchers::issuer::Issuer;
use crate::serve::boot::BootServices;
use crate::serve::devices::DeviceAddresses;
use crate::serve::files::NodeFiles;
use crate::serve::http::{HttpService, Setup};
use crate::serve::missing_files::MissingFiles;
use crate::serve::scope::Scope;
use crate::serve::services::Bounds;
use crate::serve::site::SiteWatch;
use crate::serve::slow::Slowness;
use crate::serve::steps::{BootSteps, Steps};
use crate::start::begin::Startup;
use crate::start::running::Stop;
use crate::subjects::{ForeignReleases, ServeWriters, Shared, Writer};

impl Wiring {
    /// Starts the HTTP service, and prepares the other boot services.
    pub(super) fn start_serving(
        &mut self,
        ServeWriters { services, site, boots, foreign, foreign_clients }: ServeWriters,
        startup: &mut Startup,
        Views { fleet, inventory, boot_logs, collector }: Views,
        at: SocketAddrV4,
        bounds: &Bounds,
        stop: &Stop,
    ) -> anyhow::Result<(BootServices, HttpService)> {
        self.start_locating(foreign);
        let read = &self.read;
        let events = &self.events;
        let steps = Steps::new(events.clone(), boots);
        self.tasks.spawn(BootSteps { steps: steps.clone(), services: services.reader() });
        self.tasks.spawn(Scope {
            events: events.clone(),
            records: events.subscribe(),
            mode_changes: steps.subscribe(&[Stage::Yielded, Stage::Resumed]),
            settings: read.settings.clone(),
            services: services.reader(),
            fitness: read.fitness.clone(),
            reported: None,
        });
        self.tasks.spawn(SiteWatch {
            options: Arc::clone(&self.options),
            steps: steps.subscribe(SiteWatch::STAGES),
            services: services.reader(),
            site,
        });
        self.tasks.spawn(LinkLossWatch {
            swarm: self.swarm.clone(),
            link: read.link.clone(),
            members: read.members.clone(),
            settings: read.settings.clone(),
        });
        self.tasks.spawn(DeviceAddresses {
            devices: self.topics.get(),
            requests: steps.subscribe(&[Stage::Request]),
            services: services.reader(),
            settings: read.settings.clone(),
        });
        let files = NodeFiles {
            foreign_clients,
            address: self.options.address,
            rack: self.options.rack().to_owned(),
            store: self.store.clone(),
            fetcher: self.fetcher(),
            own: startup.own_files.clone(),
            foreign: read.foreign.clone(),
            relay: Relay { distant: self.distant(), holders: self.holders() },
            slowness: Slowness { faults: read.faults.clone(), members: read.members.clone() },
            catalog: self.catalog(),
            rollouts: Box::new(LastSteps {
                nodes: self.swarm.watch_members().into(),
                states: self.topics.get(),
                rollouts: read.rollouts.clone(),
            }),
            candidates: read.candidates.clone(),
            releases: read.releases(),
            members: read.members.clone(),
            services: read.services.clone(),
            fitness: read.fitness.clone(),
            boots: read.boots.clone(),
            steps: steps.clone(),
        };
        let issuer = Issuer {
            options: Arc::clone(&self.options),
            swarm: self.swarm.clone(),
            events: events.clone(),
            services: read.services.clone(),
            sightings: self.topics.get(),
            refusals: self.topics.get(),
        };
        let applicants = Applicants {
            issuer,
            options: Arc::clone(&self.options),
            swarm: self.swarm.clone(),
            events: events.clone(),
            settings: read.settings.clone(),
        };
        let files: Arc<dyn BootFiles> = Arc::new(Pages {
            status: self.status(),
            fleet: fleet.public(),
            files,
            applicants,
            inventory,
            boot_logs,
            diagnostics: collector.own,
            jobs: Arc::clone(&self.jobs),
            witness: Witness::new(Arc::clone(&self.options), read.members.clone()),
            requested: Arc::clone(&self.requested),
        });
        let setup = Setup {
            files: Arc::clone(&files),
            families: self.options.families,
            bounds: bounds.clone(),
            steps: steps.clone(),
            stop: stop.http.clone(),
            settings: read.settings.clone(),
            foreign_clients: read.foreign_clients.clone(),
        };
        services.update(|services| services.http_port = at.port());
        let http = HttpService::start(setup, at, &mut startup.sockets)?;
        services.update(|services| {
            services.http = Some(Shared(http.counters()));
            services.open_http_ports = http.open_ports();
        });
        let boot = BootServices {
            options: Arc::clone(&self.options),
            http: at,
            files,
            swarm: self.swarm.clone(),
            events: events.clone(),
            steps,
            downloaded: read.downloaded.clone(),
            is_network_checked: read.is_network_checked.clone(),
            link: read.link.clone(),
            bound_to: read.link.get(),
            has_tried: false,
            settings: read.settings.clone(),
            members: read.members.clone(),
            fitness: read.fitness.clone(),
            services,
            inherited: std::mem::take(&mut startup.leases),
            started: None,
        };
        Ok((boot, http))
    }

    /// Starts the tasks that follow the boot files which only few nodes have.
    fn start_locating(&mut self, foreign: Writer<ForeignReleases>) {
        let read = &self.read;
        self.tasks.spawn(ForeignImages { fetcher: self.fetcher(), foreign });
        self.tasks.spawn(MissingFiles {
            finder: self.file_finder(),
            settings: read.settings.clone(),
            releases: read.releases(),
            members: read.members.clone(),
            services: read.services.clone(),
        });
    }
}
