//! Starts the tasks that download this machine's release, configure its system and upgrade it.
//!
//! Most of this file hands each task the channels that it reads and writes. Every node starts the tasks for downloads and
//! for the network. Further tasks depend on methods of its `Role`, of which several can be true:
//!
//! - `manages_machine`: the fabric has booted this machine. The node renews leases, checks health and follows rollouts.
//! - `configures_system`: the node applies the configuration. If it also `serves_first_stage`, it takes commands from PID 1.
//!
//! `read.settings` are the fabric's active settings. `read.own_settings` are those of this machine, which differ while it
//! tries a new configuration in waves. A task's field `settings` may be either: see what it is given here.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use fabric::id::BlobId;
use pxe::dhcp::host::{ClientLease, Identity};
use tokio::sync::mpsc;

use super::Wiring;
use crate::content::images::Images;
use crate::content::replicas::ReplicaKeeper;
use crate::content::reporting::CopyReporter;
use crate::content::sharing::Sharing;
use crate::content::unpack::Unpacker;
use crate::control::commands::Commands;
use crate::own::download::Download;
use crate::own::early_chunks::EarlyChunks;
use crate::own::firmware::Firmware;
use crate::own::health_checks::HealthChecker;
use crate::own::hosts::Hosts;
use crate::own::lazy_root::LazyRoot;
use crate::own::lease::LeaseClient;
use crate::own::lease::ipv6::Ipv6LeaseClient;
use crate::own::network::{Network, Repairs, ServingCheck, SystemClient};
use crate::own::settings::OwnSettings;
use crate::own::soft_reboot::Comparison;
use crate::own::system::background::{Journal, Packages};
use crate::own::system::footprint::Footprint;
use crate::own::system::{OwnSystem, SystemSync};
use crate::own::trial;
use crate::own::trial::witnesses::Witnesses;
use crate::own::upgrade::Upgrader;
use crate::own::upgrade::tasks::UpgradeWorker;
use crate::own::watchdog::TrialWatchdog;
use crate::peers::downloaders::Downloaders;
use crate::subjects::{
    ActiveSettings, Configured, ContentWriters, FaultSource, MachineWriters, OwnStep, Phase, Requests,
    Shared, Wanted, Writer, requests,
};

impl Wiring {
    /// Starts the tasks that download and keep blobs. Returns the channel on which a message starts sharing the root.
    fn start_content(&mut self, write: ContentWriters, system_client: SystemClient) -> mpsc::Sender<()> {
        let read = &self.read;
        let options = &self.options;
        let (begin_sharing, begin) = mpsc::channel(1);
        self.tasks.spawn(Download {
            options: Arc::clone(options),
            fetcher: self.fetcher(),
            events: self.events.clone(),
            catalog: self.catalog(),
            planner: self.planner(),
            own_settings: read.own_settings.clone(),
            phase: read.phase.clone(),
            system: system_client,
            begin_sharing: begin_sharing.clone(),
            release: write.release,
            downloaded: write.downloaded,
            root: write.root,
            states: self.topics.get(),
        });
        self.tasks.spawn(Sharing {
            options: Arc::clone(options),
            store: self.store.clone(),
            exchange: self.exchange.clone(),
            events: self.events.clone(),
            begin,
            release: read.release.clone(),
            share: write.share,
        });
        // `Images` asks `Downloaders` which releases other machines are still downloading.
        let (downloaders, requests) = requests();
        self.tasks.spawn(Downloaders {
            swarm: self.swarm.clone(),
            mac: options.mac,
            booted: options.release,
            members: read.members.clone(),
            foreign_clients: read.foreign_clients.clone(),
            requests,
            states: self.topics.get(),
        });
        self.tasks.spawn(Images {
            options: Arc::clone(options),
            fetcher: self.fetcher(),
            catalog: self.catalog(),
            downloaded: read.downloaded.clone(),
            downloaders,
            publishing: Arc::clone(&self.publishing),
            in_use: write.in_use,
            held: write.held,
            room_fault: self.fault_slot(FaultSource::Room),
        });
        self.tasks.spawn(ReplicaKeeper {
            options: Arc::clone(options),
            store: Arc::new(self.fetcher()),
            releases: read.releases(),
            in_use: read.in_use.clone(),
            reports: read.reports.clone(),
            nodes: self.swarm.watch_members().into(),
            staged: read.staged.clone(),
            replicas: write.replicas,
            unfinished: BTreeSet::new(),
        });
        self.tasks.spawn(CopyReporter {
            options: Arc::clone(options),
            store: Arc::new(self.fetcher()),
            release: read.release.clone(),
            in_use: read.in_use.clone(),
            nodes: self.swarm.watch_members().into(),
            downloaded: read.downloaded.clone(),
            phase: read.phase.clone(),
            share: read.share.clone(),
            staged: read.staged.clone(),
            replicas: read.replicas.clone(),
            step: read.step.clone(),
            fitness: read.fitness.clone(),
            holders: self.topics.get(),
            offer: write.offer,
            reports: write.reports,
        });
        self.tasks.spawn(EarlyChunks {
            options: Arc::clone(options),
            fetcher: self.fetcher(),
            root: read.root.clone(),
            phase: read.phase.clone(),
            boot_sets: self.topics.get(),
        });
        begin_sharing
    }

    /// Starts the tasks that change this machine, as far as this node may, and those that depend on them.
    pub(super) fn start_machine(&mut self, write: MachineWriters, content: ContentWriters) {
        self.tasks.spawn(OwnSettings {
            mac: self.options.mac,
            catalog: self.catalog(),
            candidates: self.read.candidates.clone(),
            wanted: self.read.wanted.clone(),
            own_settings: write.own_settings,
        });
        // The download asks `SystemSync` to configure the network before it fetches anything large.
        let (system_client, system_requests) = requests();
        // The trial of a configuration asks `Network` to change the interfaces.
        let (network_client, network_requests) = requests();
        let witnesses = Witnesses {
            options: Arc::clone(&self.options),
            members: self.read.members.clone(),
            obstacles: self.read.obstacles.clone(),
            settings: self.read.settings.clone(),
            states: self.topics.get(),
            swarm: self.swarm.clone(),
        };
        self.tasks.spawn(Network {
            options: Arc::clone(&self.options),
            events: self.events.clone(),
            requests: network_requests,
            witnesses: witnesses.clone(),
            phase: self.read.phase.clone(),
            settings: self.read.own_settings.clone(),
            lease: self.read.lease.clone(),
            link: write.link,
            new_address: write.new_address,
            nics: write.nics,
            repairs: Repairs::default(),
            serving: ServingCheck::new(
                self.read.link.get().name,
                self.read.settings.clone(),
                self.read.services.clone(),
                self.read.boots.clone(),
                self.read.connected.clone(),
                self.fault_slot(FaultSource::Network),
                write.is_network_checked,
            ),
        });
        self.tasks.spawn(Firmware {
            options: Arc::clone(&self.options),
            fetcher: self.fetcher(),
            events: self.events.clone(),
            heads: self.read.heads.clone(),
            firmware_problems: write.firmware_problems,
        });
        let begin_sharing = self.start_content(content, system_client);
        self.tasks.spawn(LazyRoot {
            options: Arc::clone(&self.options),
            fetcher: self.fetcher(),
            key: self.key.clone(),
            root: self.read.root.clone(),
            phase: self.read.phase.clone(),
            boot_sets: self.topics.get(),
            lazy: write.lazy,
        });
        let role = self.options.role;
        if role.manages_machine() {
            self.start_upgrade(write.step, write.wanted, write.staged, write.disk_problem);
            self.tasks.spawn(HealthChecker {
                options: Arc::clone(&self.options),
                events: self.events.clone(),
                phase: self.read.phase.clone(),
                settings: self.read.own_settings.clone(),
                configured: self.read.configured.clone(),
                step: self.read.step.clone(),
                health_fault: self.fault_slot(FaultSource::Health),
            });
        } else {
            // Without rollouts, this machine never tries a candidate, so it always wants the active settings.
            write.wanted.set(Wanted::Active);
        }
        // After a boot from a signed image, a short-lived node first checks that it is the right image. It needs no lease.
        let only_checks_image = self.options.image_to_check.is_some();
        if let Some(identity) = self.options.dhcp_identity()
            && role.manages_machine()
            && !only_checks_image
        {
            self.start_leases(identity, write.lease);
        }
        if role.configures_system() {
            let trial = trial::Inputs {
                store: self.store.clone(),
                events: self.events.clone(),
                witnesses,
                network: network_client,
                link: self.read.link.clone(),
                phase: self.read.phase.clone(),
            };
            let configure = self.start_system(write.configured, trial, system_requests);
            if role.serves_first_stage() {
                self.start_commands(write.phase, configure, begin_sharing);
            }
        } else {
            // No task applies the configuration. Report an empty list of broken parts, so that a rollout does not wait for it.
            write.configured.set(Configured { broken: Some(Vec::new()), ..Configured::default() });
        }
    }

    /// Starts the DHCP client of each family that this machine has.
    fn start_leases(&mut self, identity: Identity, lease: Writer<ClientLease>) {
        let families = self.options.families;
        // Only one client reports lease faults: that of IPv4, or that of IPv6 on a machine without IPv4.
        let lease_fault = self.fault_slot(FaultSource::Lease);
        let mut ipv6_lease_fault = None;
        if families.has_ipv4() {
            self.tasks.spawn(LeaseClient {
                options: Arc::clone(&self.options),
                identity,
                events: self.events.clone(),
                link: self.read.link.clone(),
                phase: self.read.phase.clone(),
                settings: self.read.settings.clone(),
                site: self.read.site.clone(),
                lease,
                lease_fault,
            });
        } else {
            ipv6_lease_fault = Some(lease_fault);
        }
        if let Some(address) = families.ipv6(self.options.address.addr()) {
            self.tasks.spawn(Ipv6LeaseClient {
                options: Arc::clone(&self.options),
                identity,
                address,
                events: self.events.clone(),
                link: self.read.link.clone(),
                lease_fault: ipv6_lease_fault,
            });
        }
    }

    /// Starts the tasks that apply the configuration. Returns the channel for roots to configure before their init starts.
    fn start_system(
        &mut self,
        configured: Writer<Configured>,
        trial: trial::Inputs,
        system_requests: Requests<Shared<ActiveSettings>, ()>,
    ) -> mpsc::Sender<PathBuf> {
        let read = &self.read;
        let options = &self.options;
        let (configure, roots) = mpsc::channel(1);
        let (packages, installer) = Packages::new(&options.state);
        let (journal, forwarder) = Journal::new(&options.state);
        self.tasks.spawn(installer);
        self.tasks.spawn(forwarder);
        let system = OwnSystem {
            key: self.key.clone(),
            options: Arc::clone(options),
            events: self.events.clone(),
            footprint: Footprint(Arc::clone(&self.jobs)),
            settings: read.own_settings.clone(),
            active: read.settings.clone(),
            catalog: self.catalog(),
            firmware_problems: read.firmware_problems.clone(),
            disk_problem: read.disk_problem.clone(),
            nics: read.nics.clone(),
            services: read.services.clone(),
            lease: read.lease.clone(),
            configured,
        };
        self.tasks.spawn(SystemSync {
            system,
            roots,
            requests: system_requests,
            trial,
            phase: read.phase.clone(),
            packages,
            journal,
        });
        self.tasks.spawn(Hosts {
            options: Arc::clone(options),
            swarm: self.swarm.clone(),
            nodes: self.swarm.watch_members().into(),
            phase: read.phase.clone(),
            settings: read.own_settings.clone(),
            configured: read.configured.clone(),
            heads: read.heads.clone(),
            host_keys: self.topics.get(),
        });
        configure
    }

    /// Starts the tasks that take this machine through rollouts.
    fn start_upgrade(
        &mut self,
        step: Writer<OwnStep>,
        wanted: Writer<Wanted>,
        staged: Writer<Option<BlobId>>,
        disk_problem: Writer<Option<String>>,
    ) {
        let read = &self.read;
        let options = &self.options;
        // The worker does the slow steps for the `Upgrader`, such as downloads and reboots.
        let worker = UpgradeWorker {
            options: Arc::clone(options),
            fetcher: self.fetcher(),
            planner: self.planner(),
            settings: read.own_settings.clone(),
            candidates: read.candidates.clone(),
            staged,
            comparison: Comparison::new(self.events.clone()),
            states: self.topics.get(),
            // The rest is the worker's own state, which starts empty.
            disk: None,
            has_loaded: false.into(),
            fetched: None.into(),
            downloaded: Writer::default(),
        };
        self.tasks.spawn(Upgrader {
            options: Arc::clone(options),
            events: self.events.clone(),
            worker,
            catalog: self.catalog(),
            phase: read.phase.clone(),
            release: read.release.clone(),
            members: read.members.clone(),
            configured: read.configured.clone(),
            step,
            wanted,
            disk_problem,
            // A node that takes over from an earlier one in this boot resumes that node's saved turn in a rollout.
            resumes_saved_state: options.role.continues(),
            states: self.topics.get(),
        });
        self.tasks.spawn(TrialWatchdog {
            options: Arc::clone(options),
            phase: read.phase.clone(),
            release: read.release.clone(),
            step: read.step.clone(),
            rollouts: read.rollouts.clone(),
        });
    }

    /// Starts to carry out the commands of PID 1.
    fn start_commands(
        &mut self,
        phase: Writer<Phase>,
        configure: mpsc::Sender<PathBuf>,
        begin_sharing: mpsc::Sender<()>,
    ) {
        self.tasks.spawn(Commands {
            options: Arc::clone(&self.options),
            events: self.events.clone(),
            fetcher: self.fetcher(),
            unpacker: Arc::new(Unpacker::new(
                self.exchange.clone(),
                self.events.clone(),
                self.read.root.clone(),
            )),
            begin_sharing,
            configure,
            phase,
        });
    }
}
