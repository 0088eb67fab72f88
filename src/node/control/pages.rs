//! Answers requests over HTTP and TFTP: each [`Route`] goes to the boot files, the store, or the node's status.

use std::sync::Arc;

use async_trait::async_trait;
use fabric::id::BlobId;
use operator::marks;
use pxe::dhcp::Standing;
use pxe::files::{BootFiles, FileError, FileRequest, ServedFile, Service};
use pxe::http::RETRY_AFTER;
use pxe::http::status::Status;
use pxe::http::target::field;
use pxe::pages::{self, PageRequest};
use tokio::sync::Notify;

use super::fleet::reader::FleetReader;
use super::fleet::{LiveFleet, Public};
use super::page::{self, Readers};
use super::status::reader::StatusReader;
use super::{exporters, metrics};
use crate::own::job_limit::JobLimit;
use crate::peers::boot_logs::BootLogs;
use crate::peers::clock;
use crate::peers::diagnostics;
use crate::peers::hardware::Inventory;
use crate::peers::identities::Applicants;
use crate::peers::speed::witness::Witness;
use crate::serve::files::NodeFiles;
use crate::serve::route::{Page, Route};
use crate::transfer::blobs::blob_for_peer;

/// The answer to requests for members-only files, which only the TLS service for members serves.
const CLOSED: &str =
    "only members of this fabric get this file, over TLS; use the commands of `bootfabric` on a node";

/// The answer to requests for the page of a fabric whose members do not vouch.
const PAGE_CLOSED: &str =
    "this fabric is private; `sudo bootfabric page` on one of its nodes serves the page to you";

/// The answer to requests for boot files while the node is no member.
const NO_MEMBER: &str = "this node is no member of the fabric, and boots no machines; ask another node";

/// All that a node serves to anybody.
pub(crate) struct Pages {
    pub(crate) status: StatusReader,
    pub(crate) fleet: LiveFleet<Public<FleetReader>>,
    pub(crate) files: NodeFiles,
    pub(crate) applicants: Applicants,
    pub(crate) inventory: Inventory,
    pub(crate) boot_logs: BootLogs,
    pub(crate) diagnostics: diagnostics::Own,
    pub(crate) jobs: Arc<JobLimit>,
    /// Runs speed tests for other nodes.
    pub(crate) witness: Witness,
    /// Tells the task `speed` of each request for content.
    pub(crate) requested: Arc<Notify>,
}

/// Whether the answer to a request may be large. Neighbours that test the port ask for a blob without a valid id.
fn asks_for_content(route: &Route<'_>) -> bool {
    match route {
        Route::Boot(_) | Route::Foreign(..) => true,
        Route::Blob(id) => id.parse::<BlobId>().is_ok(),
        _ => false,
    }
}

#[async_trait]
impl BootFiles for Pages {
    // The services call `open_over`.
    async fn open(&self, request: &FileRequest) -> Result<ServedFile, FileError> {
        self.open_over(Service::Http, request).await
    }

    async fn open_over(&self, service: Service, request: &FileRequest) -> Result<ServedFile, FileError> {
        let route = Route::of(request.name.as_str());
        if asks_for_content(&route) {
            self.requested.notify_one();
        }
        match route {
            route if route.boots_machines() && self.is_silent() => {
                Err(FileError::Forbidden(NO_MEMBER.into()))
            }
            // Only TFTP gets here, which has no pages.
            Route::View(_) => self.files.named(service, request).await,
            route if route.is_for_members() && self.status.options.private => {
                Err(FileError::Forbidden(CLOSED.into()))
            }
            Route::Script => Ok(ServedFile::memory("text/plain", self.files.script(service, request).await)),
            // With `wait=0`, the boot script tries other nodes after this refusal. If it returns here, it is willing to wait.
            Route::Boot(_)
                if field(&request.query, "wait").as_deref() == Some("0")
                    && (self.files.slowness.applies() || self.jobs.applies().await) =>
            {
                Err(FileError::Busy { retry_after: RETRY_AFTER })
            }
            Route::Boot(path) => Ok(self.files.slowness.abort_if_slow(self.files.boot_file(path)?)),
            Route::Foreign(id, wanted) => self.files.foreign(id, wanted, request).await,
            Route::Blob(id) => blob_for_peer(&self.files.store, id, &request.query),
            // A booting machine reports in the query. The task `boot-steps` records the request itself as a step of that boot.
            Route::Report => {
                // A report about this machine comes from one of its users, and would displace the log of its crash.
                let reporter = self.files.reporter_at(request.client.ip()).await;
                if let Some(mac) = reporter.filter(|mac| self.status.options.mac != Some(*mac)) {
                    self.boot_logs.keep(mac, &request.query).await;
                }
                Ok(ServedFile::memory("text/plain", ""))
            }
            Route::BootLog(mac) => self.boot_logs.stored.file(mac),
            Route::Applicant(route) => match self.applicants.open(service, route, request).await {
                // The operator's own files may have a directory with that name.
                Err(FileError::NotFound) if !self.is_silent() => self.files.loader(&request.name).await,
                answer => answer,
            },
            Route::Hardware => {
                Ok(ServedFile::memory("application/json", self.inventory.page(&request.query).await))
            }
            Route::Diagnostics => self.diagnostics.file(&request.query).await,
            Route::SpeedTest => self.witness.measure(request.client.ip()).await,
            Route::SpeedSample => Ok(Witness::sample()),
            Route::Clock => Ok(clock::answer()),
            Route::Page(page) => Ok(self.about_node(page).await),
            Route::File(_) => self.files.named(service, request).await,
        }
    }

    // A live system or an installer may give up after one refusal.
    fn is_retried(&self, name: &str) -> bool {
        !matches!(Route::of(name), Route::Foreign(..))
    }

    fn is_page(&self, name: &str) -> bool {
        matches!(Route::of(name), Route::View(_))
    }

    fn checks_host(&self, name: &str) -> bool {
        matches!(Route::of(name), Route::Page(_) | Route::Hardware | Route::Diagnostics | Route::BootLog(_))
    }

    fn accepts_host(&self, host: &str) -> bool {
        Readers { names: &self.own_names(), is_node: None }.accepts_host(host)
    }

    async fn page(&self, request: &PageRequest) -> pages::Page {
        match Route::of(&request.name) {
            Route::View(view) if self.status.has_public_page() => {
                let names = self.own_names();
                let is_node = |host: &str| self.is_node(host);
                let readers = Readers { names: &names, is_node: Some(&is_node) };
                page::answer(view, request, &readers, &self.fleet).await
            }
            _ => pages::Page::error(Status::Forbidden, PAGE_CLOSED),
        }
    }
}

impl Pages {
    /// Whether this node must boot no machines, for example because the fabric has not admitted it.
    fn is_silent(&self) -> bool {
        self.status.fitness.read(|fitness| fitness.standing == Standing::Silent)
    }

    /// Returns this node's name, and those that the configuration gives it.
    fn own_names(&self) -> Vec<String> {
        let options = &self.status.options;
        let settings = self.status.catalog.settings.get();
        let mut names = Vec::new();
        if let Some(settings) = settings
            && let Some(own) = &settings.own_name
        {
            names.extend(settings.configuration.host_names(own, options.address.addr()));
        }
        names.push(options.name.clone());
        names
    }

    /// Whether `host` is an address of the fabric's networks, or the name of a machine in the configuration.
    fn is_node(&self, host: &str) -> bool {
        if let Ok(address) = host.parse() {
            return self.status.is_inside(address);
        }
        let Some(settings) = self.status.catalog.settings.get() else { return false };
        let configuration = &settings.configuration;
        let address = self.status.options.address.addr();
        let first = host.split('.').next().unwrap_or_default();
        let name = configuration.names().find(|name| name.eq_ignore_ascii_case(first));
        let names = name.map_or_default(|name| configuration.host_names(name, address));
        names.iter().any(|name| name.eq_ignore_ascii_case(host))
    }

    /// Returns the metrics of the whole fabric, if this node is one of those that compute them.
    async fn fleet_metrics(&self) -> String {
        let options = &self.status.options;
        let members = self.status.members.get();
        let before = members.iter().filter(|member| member.info.node < options.node).count();
        if !metrics::reports_fabric(options.role, members.len(), before) {
            return String::new();
        }
        self.fleet.overview().await.map_or_default(|overview| metrics::of_fabric(&overview))
    }

    /// Returns the metric of this machine's failing health check. A machine in repair raises no alert.
    fn health_metric(&self) -> String {
        let StatusReader { options, catalog, fitness, .. } = &self.status;
        let name = catalog.settings.get().and_then(|settings| settings.own_name.clone());
        let mark = catalog.swarm.heads(|heads| marks::kind(heads, name.as_ref().unwrap_or(&options.name)));
        if mark == Some(marks::Kind::Repair) {
            return String::new();
        }
        metrics::of_health_check(&fitness.get().faults, options.private)
    }

    async fn about_node(&self, page: Page) -> ServedFile {
        let json = |value: serde_json::Value| ServedFile::memory("application/json", value.to_string());
        let status = &self.status;
        match page {
            Page::Status => json(status.json(false).await),
            Page::Metrics => {
                let peers = status.members.get().len();
                let own = metrics::of(&status.services.get(), peers, status.serves_boot()).await;
                let own = own + &self.health_metric();
                let settings = status.catalog.settings.get().filter(|_| status.options.role.owns_machine());
                let others = exporters::collect(&status.options.state, settings).await;
                ServedFile::memory(metrics::CONTENT_TYPE, own + &self.fleet_metrics().await + &others)
            }
            Page::Targets => {
                let port =
                    status.catalog.settings.get().map_or(80, |settings| settings.configuration.ports().http);
                json(metrics::targets(status.machines().await, port))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_test_of_a_neighbour_is_no_request_for_content() {
        assert!(!asks_for_content(&Route::of("blob/none")));
        let id = BlobId(fabric::id::Hash::of(b"root"));
        assert!(asks_for_content(&Route::of(&format!("blob/{id}"))));
    }
}
