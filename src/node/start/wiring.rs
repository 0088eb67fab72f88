//! Starts swarm, services and tasks, and gives each its channels. This is the only place that sees all of them.

mod faults;
mod own_machine;

use std::net::SocketAddrV4;
use std::sync::Arc;

use fabric::exchange::ExchangeHandle;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::peering::Peering;
use fabric::store::Store;
use fabric::swarm::{
    FabricTag, Keeping, MemberInfo, NodeKey, NodePublicKey, Swarm, SwarmConfig, SwarmHandle,
};
use model::event::Events;
use model::version::Version;
use pxe::files::BootFiles;
use pxe::http::HttpServer;
use tokio::net::UnixListener;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;

use super::begin::Startup;
use super::prepare::{Prepared, StoredSettings, prepare};
use super::running::{Node, Stop};
use crate::content::choice::Catalog;
use crate::content::fetch::Fetcher;
use crate::content::foreign::ForeignImages;
use crate::content::holders::Holders;
use crate::content::relay::Relay;
use crate::control::fleet::LiveFleet;
use crate::control::fleet::reader::FleetReader;
use crate::control::history::Historian;
use crate::control::pages::Pages;
use crate::control::requests::{Answers, Control, Successor};
use crate::control::status::reader::StatusReader;
use crate::own::crash::CrashReport;
use crate::own::job_limit::JobLimit;
use crate::own::next_boot::BootPlanner;
use crate::own::sources::RootSources;
use crate::peers::announce::Announcer;
use crate::peers::boot_logs::{BootLogs, Kept};
use crate::peers::hardware::Inventory;
use crate::peers::hardware::local::Local;
use crate::peers::heads::{HeadWriter, HeadsLock};
use crate::peers::identities::{Applicants, IdentityWriter};
use crate::peers::machine_states::writer::{Reported, StateWriter};
use crate::peers::marks::{MarkKeeper, Saved};
use crate::peers::members;
use crate::peers::members::OwnFacts;
use crate::peers::neighbours::Neighbours;
use crate::peers::publish::Publisher;
use crate::peers::rollouts::{RolloutRequests, RolloutTracker};
use crate::peers::search::PeerSearch;
use crate::peers::settings::{Applier, SettingsClient, SettingsSync, activate};
use crate::peers::speed::witness::Witness;
use crate::serve::boot::BootServices;
use crate::serve::files::NodeFiles;
use crate::serve::http::{HttpService, Setup};
use crate::serve::missing_files::MissingFiles;
use crate::serve::own_files::OwnFiles;
use crate::serve::services::Bounds;
use crate::serve::signed_image::SignedBoots;
use crate::serve::slow::Slowness;
use crate::serve::steps::BootSteps;
use crate::subjects::{
    FabricWriters, ForeignReleases, Link, MarkWriters, NeighbourWriters, ObservedWriters, Options, Readers,
    SearchWriters, ServeWriters, Shared, Storage, UefiFiles, Writer, Writers, requests,
};
use crate::supervisor::Supervisor;
use crate::topic;
use crate::transfer::bulk::StoredRuns;
use crate::transfer::distant::Distant;

/// Starts a node. It boots others as soon as its main loop finds the boot blobs.
pub(super) async fn start(mut startup: Startup, events: &Events) -> anyhow::Result<Node> {
    let Prepared { control, store, settings, http, swarm_port, added_address } =
        prepare(&mut startup, events).await?;
    let options = Arc::new(Options::new(startup.config.clone(), startup.origin, startup.key.node_id())?);
    options.save(&startup.config.interface)?;
    let (write, stop) = (Writers::default(), Stop::default());
    let last_settings = set_first_values(&write, &options, &startup, &store, settings);

    let (limits, jobs) = (startup.config.limits, JobLimit::new(&options.state));
    let upload = Some(jobs.combined(limits.upload_limit));
    let (bounds, me) = (Bounds { limits, upload }, describe(&startup, &options, http, swarm_port));
    let hardware = Local::new(&startup.config.interface, options.hardware_address());
    let own = OwnFacts { hardware: hardware.clone(), boot_logs: Kept::default() };
    let (swarm, exchange, peering, bulk) =
        start_swarm(&mut startup, &store, &own, &me, &bounds, events, &stop).await?;
    let inventory = Inventory::new(swarm.clone(), startup.key.clone(), hardware.clone());
    let boot_logs = BootLogs { swarm: swarm.clone(), key: startup.key.clone(), kept: own.boot_logs };
    let (read, tasks) = (write.readers(), Supervisor::new(events.clone()));
    let mut wiring = Wiring {
        options,
        key: startup.key.clone(),
        store,
        swarm,
        exchange,
        events: events.clone(),
        jobs,
        requested: Arc::default(),
        read,
        tasks,
    };

    wiring.tasks.spawn(hardware);
    wiring.tasks.spawn(CrashReport { options: Arc::clone(&wiring.options), boot_logs: boot_logs.clone() });
    wiring.start_marks(write.marks);
    let fleet = wiring.start_observing(write.observed, inventory.clone(), boot_logs.clone());
    wiring.start_fitness(write.fitness, startup.own_files.clone());
    let views = Views { fleet, inventory, boot_logs };
    let (boot, server) =
        wiring.start_serving(write.serve, &mut startup, views.clone(), http, &bounds, &stop)?;
    wiring.start_search(write.search, SocketAddrV4::new(me.address, swarm_port));
    wiring.start_neighbours(write.neighbours, peering, me, startup.key.public());
    wiring.start_reach(write.reach);
    wiring.start_repair(write.faults.damage_fault);
    wiring.start_speed(write.faults.speed_fault, &bounds);
    wiring.start_clones(write.faults.clone_fault);
    wiring.start_clock(write.faults.clock_fault);
    let (publisher, rollouts) = wiring.start_fabric(write.fabric, last_settings);
    wiring.start_machine(write.machine, write.content);
    let successors = wiring.start_control(control, views, publisher, rollouts, &stop);
    if let Some(added) = added_address {
        added.keep();
    }
    let Wiring { options, store, swarm, exchange, events, read, tasks, .. } = wiring;
    let Startup { key, sockets, own_files, .. } = startup;
    let link = read.link;
    let phase = read.phase;
    Ok(Node {
        options,
        key,
        own_files,
        sockets,
        store,
        swarm,
        exchange,
        events,
        link,
        phase,
        tasks,
        boot,
        http: Some(server),
        bulk,
        successors,
        stop,
    })
}

/// Gives the subjects what is known before any task runs. Returns the id of the stored settings, unless their
/// configuration is lost and has to be fetched again.
fn set_first_values(
    write: &Writers,
    options: &Options,
    startup: &Startup,
    store: &Store,
    settings: Option<StoredSettings>,
) -> Option<ObjectId> {
    write.machine.link.set(Link::named(&startup.config.interface));
    write.machine.phase.set(startup.phase);
    let StoredSettings { id, signed, configuration } = settings?;
    let is_whole = signed.configuration.is_none_or(|files| store.object(&files).is_some());
    write.fabric.settings.set(Some(activate(signed, configuration, UefiFiles::default(), options)));
    is_whole.then_some(id)
}

/// Returns the description with which the node joins the swarm.
fn describe(startup: &Startup, options: &Options, http: SocketAddrV4, swarm_port: u16) -> MemberInfo {
    MemberInfo {
        http_port: http.port(),
        swarm_port,
        mac: options.mac.map(|mac| mac.0),
        rack: startup.config.rack.clone(),
        version: Version::own().announced(),
        keeping: Some(Keeping { is_operator: options.is_operator(), ..Keeping::default() }),
        ..MemberInfo::new(options.name.clone(), *http.ip())
    }
}

/// Starts swarm and exchange, and in a private fabric the HTTP service for members.
async fn start_swarm(
    Startup { config, key, sockets, .. }: &mut Startup,
    store: &Store,
    own: &OwnFacts,
    me: &MemberInfo,
    bounds: &Bounds,
    events: &Events,
    stop: &Stop,
) -> anyhow::Result<(SwarmHandle, ExchangeHandle, Peering, Option<HttpServer>)> {
    let swarm = SwarmConfig {
        key: key.clone(),
        fabric: FabricTag::of(config.trust_root.as_bytes()),
        heads: Heads::of(config.trust_root, &store.signed_heads()?),
        listen: vec![(me.address, me.swarm_port).into()],
        first_peers: config.first_peers.iter().map(|peer| (*peer, me.swarm_port).into()).collect(),
        mdns: true,
        me: me.clone(),
        objects: Arc::new(store.clone()),
        shutdown: stop.swarm.clone(),
    };
    let (swarm, swarm_events, bulk) = if config.private {
        let started =
            members::start(swarm, store, own.clone(), sockets, bounds, events, stop.http.child_token())
                .await?;
        (started.swarm, started.events, Some(started.bulk))
    } else {
        let (swarm, swarm_events) = Swarm::start(swarm).await?;
        (swarm, swarm_events, None)
    };
    swarm.set_eviction_order(topic::eviction_order()).await;
    swarm.serve_bulk(Arc::new(StoredRuns::new(store.clone(), bounds.upload.clone())));
    let (exchange, peering) = Peering::start(store.clone(), swarm.clone(), swarm_events, config.rack.clone());
    Ok((swarm, exchange, peering, bulk))
}

/// What both the HTTP service and the control socket show of other machines.
#[derive(Clone)]
struct Views {
    fleet: Arc<LiveFleet<FleetReader>>,
    inventory: Inventory,
    boot_logs: BootLogs,
}

/// All that tasks are made of. It exists only during the start.
struct Wiring {
    options: Arc<Options>,
    key: NodeKey,
    store: Store,
    swarm: SwarmHandle,
    exchange: ExchangeHandle,
    events: Events,
    jobs: Arc<JobLimit>,
    /// Notified at each request for content.
    requested: Arc<Notify>,
    read: Readers,
    tasks: Supervisor,
}

impl Wiring {
    /// Starts the tasks that only take notes. Returns the model of the whole fabric.
    fn start_observing(
        &mut self,
        ObservedWriters { fetched, history }: ObservedWriters,
        inventory: Inventory,
        boot_logs: BootLogs,
    ) -> Arc<LiveFleet<FleetReader>> {
        let (events, exchange, members) = (&self.events, self.exchange.clone(), &self.read.members);
        self.tasks.spawn(RootSources {
            records: events.subscribe(),
            exchange,
            members: members.clone(),
            phase: self.read.phase.clone(),
            fetched,
        });
        self.tasks.spawn(Historian { records: events.subscribe(), members: members.clone(), history });
        let (history, has_known_peers) = (self.read.history.clone(), self.read.has_known_peers.clone());
        Arc::new(LiveFleet::new(FleetReader::new(
            self.status(),
            history,
            has_known_peers,
            self.read.ended_marks.clone(),
            inventory,
            boot_logs,
        )))
    }

    /// Starts the task that remembers the ends of marks.
    fn start_marks(&mut self, MarkWriters { ended_marks }: MarkWriters) {
        let is_on_disk = self.options.storage == Storage::Disk;
        let memory = Saved::read(is_on_disk.then(|| self.store.path().join(operator::marks::ENDS_FILE)));
        ended_marks.set(memory.void());
        self.tasks.spawn(MarkKeeper {
            swarm: self.swarm.clone(),
            heads: self.read.heads.clone(),
            states_received: self.read.states_received.clone(),
            states_written: self.read.states_written.clone(),
            connected: self.read.connected.clone(),
            ended_marks,
            memory,
            started: tokio::time::Instant::now(),
        });
    }

    /// Starts the HTTP service, and prepares the other boot services.
    fn start_serving(
        &mut self,
        ServeWriters { services, boots, foreign, foreign_clients }: ServeWriters,
        startup: &mut Startup,
        Views { fleet, inventory, boot_logs }: Views,
        at: SocketAddrV4,
        bounds: &Bounds,
        stop: &Stop,
    ) -> anyhow::Result<(BootServices, HttpService)> {
        self.start_locating(foreign, startup.own_files.clone());
        let (read, events) = (&self.read, &self.events);
        let records = events.subscribe();
        self.tasks.spawn(BootSteps {
            events: events.clone(),
            records,
            services: services.reader(),
            boots,
            signed: SignedBoots::default(),
        });
        let files = NodeFiles {
            foreign_clients,
            rack: self.options.rack().to_owned(),
            store: self.store.clone(),
            fetcher: self.fetcher(),
            own: startup.own_files.clone(),
            foreign: read.foreign.clone(),
            relay: Relay { distant: self.distant(), holders: self.holders() },
            slowness: Slowness { speed_fault: read.speed_fault.clone(), members: read.members.clone() },
            catalog: self.catalog(),
            releases: read.releases(),
            members: read.members.clone(),
            services: read.services.clone(),
            fitness: read.fitness.clone(),
            boots: read.boots.clone(),
            events: events.clone(),
        };
        let applicants = Applicants {
            options: Arc::clone(&self.options),
            swarm: self.swarm.clone(),
            events: events.clone(),
            settings: read.settings.clone(),
        };
        let files: Arc<dyn BootFiles> = Arc::new(Pages {
            status: self.status(),
            fleet,
            files,
            applicants,
            inventory,
            boot_logs,
            jobs: Arc::clone(&self.jobs),
            witness: Witness::new(Arc::clone(&self.options), read.members.clone()),
            requested: Arc::clone(&self.requested),
        });
        let setup = Setup {
            files: Arc::clone(&files),
            bounds: bounds.clone(),
            events: events.clone(),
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
            downloaded: read.downloaded.clone(),
            link: read.link.clone(),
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
    fn start_locating(&mut self, foreign: Writer<ForeignReleases>, own: Option<OwnFiles>) {
        let read = &self.read;
        self.tasks.spawn(ForeignImages { fetcher: self.fetcher(), foreign });
        self.tasks.spawn(MissingFiles {
            own,
            swarm: self.swarm.clone(),
            settings: read.settings.clone(),
            releases: read.releases(),
            members: read.members.clone(),
            services: read.services.clone(),
            holders_received: read.holders_received.clone(),
        });
    }

    /// Starts to look for the fabric, if the store is on a disk. Other machines get their first peers when they boot.
    fn start_search(&mut self, SearchWriters { has_known_peers }: SearchWriters, own: SocketAddrV4) {
        if self.options.storage == Storage::Disk {
            self.tasks.spawn(PeerSearch {
                swarm: self.swarm.clone(),
                own,
                store: self.store.path().to_owned(),
                records: self.events.subscribe(),
                members: self.read.members.clone(),
                connected: self.read.connected.clone(),
                settings: self.read.settings.clone(),
                has_known_peers,
            });
        }
    }

    /// Starts the tasks that follow other nodes.
    fn start_neighbours(
        &mut self,
        write: NeighbourWriters,
        peering: Peering,
        me: MemberInfo,
        key: NodePublicKey,
    ) {
        let (read, swarm) = (&self.read, &self.swarm);
        self.tasks.spawn(Neighbours {
            peering,
            swarm: swarm.clone(),
            events: self.events.clone(),
            mac: self.options.mac,
            services: read.services.clone(),
            write,
        });
        let (services, offer) = (read.services.clone(), read.offer.clone());
        self.tasks.spawn(Announcer {
            swarm: swarm.clone(),
            me,
            services,
            offer,
            fitness: read.fitness.clone(),
        });
        self.tasks.spawn(IdentityWriter { key, options: Arc::clone(&self.options), swarm: swarm.clone() });
    }

    /// Starts the tasks that follow what operators sign and what machines report.
    fn start_fabric(
        &mut self,
        write: FabricWriters,
        last_settings: Option<ObjectId>,
    ) -> (Publisher, RolloutRequests) {
        let (read, options, swarm, lock) = (&self.read, &self.options, &self.swarm, HeadsLock::default());
        let (store, heads) = (self.store.clone(), read.heads.clone());
        self.tasks.spawn(HeadWriter { store, swarm: swarm.clone(), lock: lock.clone(), heads });
        let (settings, requests) = requests();
        let applier = Applier {
            options: Arc::clone(options),
            fetcher: self.fetcher(),
            events: self.events.clone(),
            lock: lock.clone(),
            heads: read.heads.clone(),
            services: read.services.clone(),
            settings: write.settings,
            last: last_settings.into(),
        };
        // Before DHCP starts: the first values were set without the signed heads.
        if let Some(active) = applier.switched() {
            applier.settings.set(Some(active));
        }
        self.tasks.spawn(SettingsSync { requests, applier });
        self.tasks.spawn(RolloutTracker {
            fetcher: self.fetcher(),
            private: options.private,
            nodes: swarm.watch_members().into(),
            heads: read.heads.clone(),
            states_received: read.states_received.clone(),
            states_written: read.states_written.clone(),
            holds_written: read.holds_written.clone(),
            rollouts: write.rollouts,
        });
        self.tasks.spawn(StateWriter {
            options: Arc::clone(options),
            swarm: swarm.clone(),
            settings: read.settings.clone(),
            releases: read.releases(),
            phase: read.phase.clone(),
            configured: read.configured.clone(),
            step: read.step.clone(),
            offer: read.offer.clone(),
            fetched: read.fetched.clone(),
            lazy: read.lazy.clone(),
            boots: read.boots.clone(),
            rollouts: read.rollouts.clone(),
            contradicted: read.contradicted.clone(),
            clone_fault: read.clone_fault.clone(),
            states_written: write.states_written,
            reported: Reported::default(),
        });
        let rollouts = RolloutRequests {
            options: Arc::clone(options),
            swarm: swarm.clone(),
            members: read.members.clone(),
            rollouts: read.rollouts.clone(),
            holds_written: write.holds_written,
        };
        (self.publisher(settings, lock), rollouts)
    }

    /// Starts to answer on the control socket. Returns the processes that ask to take over.
    fn start_control(
        &mut self,
        listener: UnixListener,
        Views { fleet, inventory, .. }: Views,
        publisher: Publisher,
        rollouts: RolloutRequests,
        stop: &Stop,
    ) -> mpsc::Receiver<Successor> {
        let (successors, receiver) = mpsc::channel(1);
        let answers = Arc::new(Answers {
            store: self.store.clone(),
            swarm: self.swarm.clone(),
            exchange: self.exchange.clone(),
            events: self.events.clone(),
            trust_root: self.options.trust_root,
            status: self.status(),
            fleet,
            publisher,
            rollouts,
            planner: self.planner(),
            inventory,
            successors,
        });
        let (listener, stop_listening) = (Some(listener), stop.control.clone());
        self.tasks.spawn(Control { listener, stop_listening, answers, clients: JoinSet::new() });
        receiver
    }

    fn fetcher(&self) -> Fetcher {
        Fetcher {
            store: self.store.clone(),
            storage: self.options.storage,
            swarm: self.swarm.clone(),
            exchange: self.exchange.clone(),
            distant: self.distant(),
            holders: self.holders(),
            events: self.events.clone(),
            trust_root: self.options.trust_root,
            releases: self.read.releases(),
            members: self.read.members.clone(),
            connected: self.read.connected.clone(),
            refused: self.read.refused.clone(),
        }
    }

    fn distant(&self) -> Distant {
        Distant { swarm: self.swarm.clone(), exchange: self.exchange.clone(), key: self.key.clone() }
    }

    fn holders(&self) -> Holders {
        Holders {
            swarm: self.swarm.clone(),
            rack: self.options.rack().to_owned(),
            own: self.read.release.clone(),
            in_use: self.read.in_use.clone(),
            reports: self.read.reports.clone(),
        }
    }

    fn catalog(&self) -> Catalog {
        Catalog {
            swarm: self.swarm.clone(),
            heads: self.read.heads.clone(),
            settings: self.read.settings.clone(),
            rollouts: self.read.rollouts.clone(),
            least_epoch: self.options.epoch,
        }
    }

    fn planner(&self) -> BootPlanner {
        let (options, members) = (Arc::clone(&self.options), self.read.members.clone());
        BootPlanner { options, fetcher: self.fetcher(), catalog: self.catalog(), members }
    }

    fn publisher(&self, settings: SettingsClient, lock: HeadsLock) -> Publisher {
        Publisher {
            store: self.store.clone(),
            swarm: self.swarm.clone(),
            exchange: self.exchange.clone(),
            trust_root: self.options.trust_root,
            lock,
            settings,
            catalog: self.catalog(),
            release: self.read.release.clone(),
            connected: self.read.connected.clone(),
            has_known_peers: self.read.has_known_peers.clone(),
        }
    }

    fn status(&self) -> StatusReader {
        StatusReader {
            options: Arc::clone(&self.options),
            store: self.store.clone(),
            exchange: self.exchange.clone(),
            catalog: self.catalog(),
            releases: self.read.releases(),
            link: self.read.link.clone(),
            members: self.read.members.clone(),
            refused: self.read.refused.clone(),
            services: self.read.services.clone(),
            holders: self.holders(),
            foreign: self.read.foreign.clone(),
            share: self.read.share.clone(),
            obstacles: self.read.obstacles.clone(),
            fitness: self.read.fitness.clone(),
            boots: self.read.boots.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fabric::store::StoreOptions;

    use super::*;
    use crate::subjects::Origin;

    #[test]
    fn a_node_answers_while_its_subjects_are_updated() {
        let (write, directory) = (Arc::new(Writers::default()), tempfile::tempdir().unwrap());
        let store = Store::open(directory.path(), StoreOptions::default()).unwrap();
        let (changing, (done, answers)) = (Arc::clone(&write), std::sync::mpsc::channel());
        std::thread::spawn(move || {
            // Until the other thread has ended.
            while Arc::strong_count(&changing) > 1 {
                changing.serve.services.update(|services| services.serves_boot = !services.serves_boot);
                changing.serve.boots.modify(|_| true);
                changing.content.held.modify(|_| true);
                // On a busy computer, lose the processor here and not while a subject is locked.
                std::thread::yield_now();
            }
        });
        let ask = async move {
            let (options, stop) = (Arc::new(Options::example(Origin::Operator, |_| ())), Stop::default());
            let config = SwarmConfig {
                key: NodeKey::generate(),
                fabric: FabricTag::of(b"test"),
                heads: Heads::default(),
                listen: vec![([127, 0, 0, 1], 0).into()],
                first_peers: Vec::new(),
                mdns: false,
                me: MemberInfo::new("example", [127, 0, 0, 1].into()),
                objects: Arc::new(store.clone()),
                shutdown: stop.swarm.clone(),
            };
            let ((swarm, swarm_events), events) = (Swarm::start(config).await.unwrap(), Events::new());
            let (exchange, _peering) =
                Peering::start(store.clone(), swarm.clone(), swarm_events, String::new());
            let (read, tasks) = (write.readers(), Supervisor::new(events.clone()));
            let jobs = JobLimit::new(&options.state);
            let status = Wiring {
                options,
                key: NodeKey::generate(),
                store,
                swarm,
                exchange,
                events,
                jobs,
                requested: Arc::default(),
                read,
                tasks,
            }
            .status();
            for _ in 0..2000 {
                assert_eq!(status.json().await["name"], "example");
            }
            done.send(()).unwrap();
        };
        // Use a separate thread, because a deadlocked node never returns.
        std::thread::spawn(|| {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(ask);
        });
        answers.recv_timeout(Duration::from_secs(60)).expect("the node hangs");
    }
}
