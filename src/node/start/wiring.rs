//! Starts swarm, services and tasks, and gives each its channels. This is the only place that sees all of them.
//!
//! A subject is a part of the node's state: a watch channel that one task writes and any task can read.

mod control;
mod faults;
mod handles;
mod operator_tasks;
mod own_machine;
mod peers;
mod serve;
mod swarm;
#[cfg(test)]
mod tests;

use std::net::SocketAddrV4;
use std::sync::Arc;

use fabric::exchange::ExchangeHandle;
use fabric::id::ObjectId;
use fabric::store::Store;
use fabric::swarm::{NodeKey, SwarmHandle};
use model::event::Events;
use pxe::dhcp::Stage;
use tokio::sync::{Notify, broadcast};

use self::swarm::{describe, start_swarm};
use super::begin::Startup;
use super::families::FamilyWatch;
use super::prepare::{Prepared, StoredSettings, prepare};
use super::running::{Node, Stop};
use super::site_address::SiteAddress;
use crate::content::fetch::{ROOT_REPORTS, RootReport};
use crate::control::fleet::LiveFleet;
use crate::control::fleet::reader::FleetReader;
use crate::own::crash::CrashReport;
use crate::own::job_limit::JobLimit;
use crate::own::lease;
use crate::peers::boot_logs::{BootLogs, StoredLogs};
use crate::peers::diagnostics::journal::{Journal, Recorder};
use crate::peers::diagnostics::{self, Collector};
use crate::peers::hardware::Inventory;
use crate::peers::hardware::cache::HardwareCache;
use crate::peers::hardware::local::Local;
use crate::peers::members::OwnFacts;
use crate::peers::settings::activate;
use crate::serve::own_files::OwnFiles;
use crate::serve::services::Bounds;
use crate::subjects::{Faults, Link, Options, Readers, UefiFiles, Writer, Writers};
use crate::supervisor::Supervisor;
use crate::tables::Topics;
use operator::home::peers::KnownPeers;

/// Starts a node. It boots others as soon as its main loop finds the boot blobs.
pub(super) async fn start(mut startup: Startup, events: &Events) -> anyhow::Result<Node> {
    let Prepared {
        control,
        store,
        settings,
        heads,
        http,
        members_port,
        swarm_port,
        own_swarm_port,
        added_address,
    } = prepare(&mut startup, events).await?;
    let options = Arc::new(Options::new(startup.config.clone(), startup.role, startup.key.node_id())?);
    options.save(&startup.config.interface)?;
    let write = Writers::default();
    let stop = Stop::default();
    let last_settings = set_first_values(&write, &options, &startup, &store, settings);

    let limits = startup.config.limits;
    let jobs = JobLimit::new(&options.state);
    let upload = Some(jobs.combined(limits.upload_limit));
    let bounds = Bounds { limits, upload, sent: Arc::default() };
    let me = describe(&startup, &options, http, own_swarm_port);
    let hardware = Local::new(&startup.config.interface, options.mac_address());
    let recorder = Recorder { records: events.subscribe(), journal: Journal::default() };
    let diagnostics = diagnostics::Own {
        options: Arc::clone(&options),
        services: write.serve.services.reader(),
        journal: recorder.journal.clone(),
        reading: Arc::default(),
    };
    let state = options.state.clone();
    let read = write.readers();
    let own = OwnFacts {
        hardware: hardware.clone(),
        boot_logs: StoredLogs::default(),
        diagnostics,
        configured: read.configured.clone(),
        state,
    };
    let (swarm, exchange, peering, bulk) =
        start_swarm(&mut startup, &store, &own, (&me, swarm_port, heads), &bounds, events, &stop).await?;
    let topics = Topics::new(Arc::new(swarm.clone()));
    let memory = options.role.is_operator().then(|| HardwareCache::in_store(store.path()));
    let inventory = Inventory::new(swarm.clone(), startup.key.clone(), hardware.clone(), memory);
    let boot_logs = BootLogs { swarm: swarm.clone(), key: startup.key.clone(), stored: own.boot_logs };
    let collector = Collector {
        swarm: swarm.clone(),
        key: startup.key.clone(),
        own: own.diagnostics,
        states: topics.get(),
    };
    let tasks = Supervisor::new(events.clone());
    let has_restarted = KnownPeers::exist_in(store.path());
    let mut wiring = Wiring {
        options,
        key: startup.key.clone(),
        store,
        swarm,
        exchange,
        events: events.clone(),
        root_reports: broadcast::Sender::new(ROOT_REPORTS),
        topics,
        jobs,
        requested: Arc::default(),
        publishing: Arc::default(),
        faults: Arc::new(write.faults.faults),
        own_files: startup.own_files.clone(),
        has_restarted,
        read,
        tasks,
    };

    wiring.tasks.spawn(hardware);
    wiring.tasks.spawn(recorder);
    wiring.tasks.spawn(CrashReport { options: Arc::clone(&wiring.options), boot_logs: boot_logs.clone() });
    wiring.start_marks(write.marks);
    let fleet = wiring.start_observing(write.observed, inventory.clone(), boot_logs.clone());
    wiring.start_fitness(write.fitness, startup.own_files.clone());
    let views = Views { fleet, inventory, boot_logs, collector };
    let (boot, server) =
        wiring.start_serving(write.serve, &mut startup, views.clone(), http, &bounds, &stop)?;
    wiring.start_search(write.search, SocketAddrV4::new(me.address, swarm_port), &boot.steps);
    wiring.start_neighbours(write.neighbours, peering, me, startup.key.public(), boot.steps.clone());
    wiring.start_admission(&startup.config, members_port, &boot.steps);
    wiring.start_reach(write.reach);
    wiring.start_repair();
    wiring.start_speed(&bounds);
    wiring.start_clones();
    wiring.start_clock();
    let (publisher, rollouts) = wiring.start_fabric(write.fabric, last_settings);
    wiring.start_machine(write.machine, write.content);
    wiring.start_operator(write.operator);
    let successors = wiring.start_control(control, views, publisher, rollouts, &stop);
    if let Some(added) = added_address {
        added.keep();
    }
    let Wiring { options, store, swarm, exchange, events, read, tasks, .. } = wiring;
    let Startup { key, sockets, own_files, unsaved_heads, may_move, .. } = startup;
    let site_address = may_move.then(|| SiteAddress {
        options: Arc::clone(&options),
        yields: boot.steps.subscribe(&[Stage::Yielded]),
        link: read.link.clone(),
        members: read.members.clone(),
        services: read.services.clone(),
        has_warned: false,
    });
    let families = FamilyWatch {
        options: Arc::clone(&options),
        settings: read.settings.clone(),
        phase: read.phase.clone(),
        link: read.link.clone(),
        restart: Arc::clone(&stop.restart),
    };
    Ok(Node {
        options,
        key,
        own_files,
        unsaved_heads,
        sockets,
        store,
        swarm,
        exchange,
        events,
        link: read.link,
        phase: read.phase,
        new_address: read.new_address,
        needed_for: read.needed_for,
        members: read.members,
        heads: read.heads,
        tasks,
        boot,
        http: Some(server),
        bulk,
        successors,
        site_address,
        families,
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
    write.machine.lease.set(lease::inherited(options));
    let StoredSettings { id, signed, configuration } = settings?;
    let is_whole = signed.configuration.is_none_or(|files| store.object(&files).is_some());
    write.fabric.settings.set(Some(activate(Some(id), signed, configuration, UefiFiles::default(), options)));
    is_whole.then_some(id)
}

/// What both the HTTP service and the control socket show of other machines.
#[derive(Clone)]
struct Views {
    fleet: Arc<LiveFleet<FleetReader>>,
    inventory: Inventory,
    boot_logs: BootLogs,
    collector: Collector,
}

/// The shared parts from which the tasks are built. It exists only during the start.
struct Wiring {
    options: Arc<Options>,
    key: NodeKey,
    store: Store,
    swarm: SwarmHandle,
    topics: Topics,
    exchange: ExchangeHandle,
    events: Events,
    root_reports: broadcast::Sender<RootReport>,
    jobs: Arc<JobLimit>,
    /// Notified at each request for content.
    requested: Arc<Notify>,
    /// Held while an operator's change enters the store, and while the store is cleaned.
    publishing: Arc<tokio::sync::Mutex<()>>,
    faults: Arc<Writer<Faults>>,
    /// The directory of `up --files`.
    own_files: Option<OwnFiles>,
    /// Whether an earlier run of this node has had peers.
    has_restarted: bool,
    read: Readers,
    tasks: Supervisor,
}
