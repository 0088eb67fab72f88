//! Collects the [`Status`] from the subjects (the values that the node's tasks share), the store and the services.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Instant;

use config::configuration::Configuration;
use config::list::machine_name;
use fabric::exchange::{ExchangeHandle, ShareReport};
use fabric::id::{BlobId, NodeId};
use fabric::store::Store;
use fabric::swarm::{MemberInfo, OwnRoot};
use fleet::addresses::{self, Difference, Observed};
use fleet::facts::{Condition, MachineStatus, Symptom};
use fleet::images::Risk;
use linux::mac::Mac;
use model::families::{Families, families_of};
use operator::machines::System;
use pxe::dhcp::core::{AddressConflict, SiteState};
use pxe::dhcp::lease::Holder;
use pxe::dhcp::{LeaseState, Mode};

use super::versions::with_versions;
use super::{
    BanStatus, BlobStatus, DhcpStatus, ImageStatus, MachineEntry, PeerStatus, ReleaseStatus, Status,
    families, leases,
};
use crate::content::choice::Catalog;
use crate::content::holders::Holders;
use crate::content::replicas::rules::REPLICAS;
use crate::control::copies;
use crate::peers::applicants::Applicants;
use crate::peers::claims;
use crate::peers::faults::symptoms::{self, Symptoms};
use crate::peers::machine_states::{KnownState, MachineState, States};
use crate::peers::vouchers::issuer::Refusals;
use crate::peers::{faults, identities};
use crate::serve::devices;
use crate::serve::missing_files::FileFinder;
use crate::subjects::boots::Boots;
use crate::subjects::{
    ActiveSettings, Fitness, ForeignReleases, KnownRelease, Link, Member, NotAdmitted, Obstacles, Options,
    Reader, Releases, Services, Shared, online,
};
use crate::tables::Topic;
use crate::transfer::copies::own_root;

/// Reads all that the status shows.
pub(crate) struct StatusReader {
    pub(crate) options: Arc<Options>,
    pub(crate) store: Store,
    pub(crate) exchange: ExchangeHandle,
    pub(crate) catalog: Catalog,
    pub(crate) releases: Releases,
    pub(crate) holders: Holders,
    pub(crate) foreign: Reader<ForeignReleases>,
    pub(crate) link: Reader<Link>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) refused: Reader<Option<NotAdmitted>>,
    pub(crate) services: Reader<Services>,
    pub(crate) share: Reader<Option<(BlobId, ShareReport)>>,
    pub(crate) obstacles: Reader<Obstacles>,
    pub(crate) fitness: Reader<Fitness>,
    pub(crate) silent_router: Reader<Option<std::net::Ipv4Addr>>,
    pub(crate) boots: Reader<Boots>,
    pub(crate) fault_reports: Topic<faults::Reports>,
    pub(crate) states: Topic<States>,
    /// The addresses that devices have from other DHCP servers.
    pub(crate) other_devices: Topic<devices::Devices>,
    pub(crate) applicants: Topic<Applicants>,
    pub(crate) refusals: Topic<Refusals>,
    pub(crate) files: FileFinder,
    /// Whether an earlier run of this node has had peers.
    pub(crate) has_restarted: bool,
}

impl StatusReader {
    /// Returns the status as the node sends it.
    pub(crate) async fn json(&self, without_machines: bool) -> serde_json::Value {
        let members = self.members.get();
        let machines = if without_machines { Vec::new() } else { self.machines().await };
        let status = self.status(&members, &machines).await;
        let mut json = with_versions(&status, &members);
        families::add(&mut json, self.families());
        for (number, image) in status.images.iter().enumerate() {
            if let Some(known) = self.releases.get(image.release) {
                json["images"][number]["arch"] = known.release.arch.to_string().into();
            }
        }
        json["dhcp_stopped"] = self.is_dhcp_stopped().into();
        json["has_restarted"] = self.has_restarted.into();
        identities::add_to_status(&mut json, &self.catalog.swarm).await;
        let differences = self.address_differences(&machines, &self.observed_addresses().await);
        json["address_differences"] = serde_json::to_value(differences).unwrap_or_default();
        json
    }

    /// Returns those files of the active `loaders` that a node serves with `up --files`.
    pub(crate) async fn served_files(&self) -> BTreeSet<String> {
        let mut served = BTreeSet::new();
        let Some(settings) = self.catalog.settings.get() else { return served };
        for file in settings.configuration.loader_files() {
            if self.files.is_served(file).await {
                served.insert(file.to_owned());
            }
        }
        served
    }

    /// Whether a node serves `file` with `up --files`, or may have it: other nodes announce only the files that `loaders` names.
    pub(crate) async fn may_serve(&self, file: &str) -> bool {
        if self.files.is_served(file).await {
            return true;
        }
        let settings = self.catalog.settings.get();
        if settings.is_some_and(|active| active.configuration.loader_files().contains(file)) {
            return false;
        }
        let reports = self.fault_reports.read().await;
        let has_files =
            |member: &Member| reports.of(&member.info).is_some_and(|report| report.files.is_some());
        self.members.get().iter().any(has_files)
    }

    /// Returns what the DHCP service knows of the site's server.
    pub(crate) async fn site_state(&self) -> SiteState {
        match self.services.get().dhcp {
            Some(dhcp) => dhcp.handle.site_state().await.unwrap_or_default(),
            None => SiteState::default(),
        }
    }

    /// Returns the addresses that have several holders.
    pub(crate) async fn address_conflicts(&self) -> Vec<AddressConflict> {
        match self.services.get().dhcp {
            Some(dhcp) => dhcp.handle.conflicts().await.unwrap_or_default(),
            None => Vec::new(),
        }
    }

    /// Returns what DHCP shows of the addresses of clients.
    pub(crate) async fn observed_addresses(&self) -> Observed {
        let other_devices = self.other_devices.read().await;
        let mut observed = Observed { other_devices, ..Observed::default() };
        let Some(dhcp) = self.services.get().dhcp else { return observed };
        observed.is_proxy = dhcp.handle.state().await.is_ok_and(|state| state.acting == Mode::Proxy);
        for lease in dhcp.handle.leases().await.unwrap_or_default() {
            if let (Holder::Client(key), LeaseState::Bound) = (lease.holder, lease.state) {
                observed.leases.insert(key, lease.address);
            }
        }
        let clients = observed.leases.keys().copied().collect();
        for (key, name) in dhcp.handle.device_names(clients).await.unwrap_or_default() {
            observed.leased_devices.extend(observed.leases.get(&key).map(|address| (name, (key, *address))));
        }
        observed
    }

    /// Returns the `machines` and the devices that do not have their fixed address.
    pub(crate) fn address_differences(
        &self,
        machines: &[MachineStatus],
        observed: &Observed,
    ) -> Vec<Difference> {
        let Some(settings) = self.catalog.settings.get() else { return Vec::new() };
        addresses::differences(&settings.configuration, machines, observed)
    }

    /// Whether this node's services have started, it has not stepped back, and DHCP is not stopped.
    pub(crate) fn serves_boot(&self) -> bool {
        self.services.read(|services| services.serves_boot) && self.fitness.read(Fitness::answers)
    }

    pub(crate) fn is_dhcp_stopped(&self) -> bool {
        self.fitness.read(|fitness| fitness.is_stopped)
    }

    /// Returns the faults of all machines.
    pub(crate) async fn symptoms(&self) -> Symptoms {
        let swarm = &self.catalog.swarm;
        let reports = self.fault_reports.read().await;
        let mut all = symptoms::by_machine(&swarm.members(), &reports, &self.obstacles.get());
        if let Some(own) = self.options.mac
            && self.fitness.read(|fitness| fitness.is_revoked)
        {
            all.entry(own).or_default().insert(0, Symptom::revoked());
        }
        all
    }

    async fn status(&self, members: &[Member], machines: &[MachineStatus]) -> Status {
        let options = &self.options;
        let services = self.services.get();
        let report = self.exchange.report().await;
        let images = self.images();
        let (fetched, bans, routes) =
            report.map_or_default(|report| (report.peers, report.bans, report.routes));
        let (records, dhcp) = match &services.dhcp {
            Some(dhcp) => (dhcp.handle.leases().await.unwrap_or_default(), dhcp.handle.state().await.ok()),
            None => Default::default(),
        };
        let site = self.site_state().await;
        let conflicts = self.address_conflicts().await;
        let connected: BTreeSet<NodeId> =
            self.catalog.swarm.peers().iter().map(|peer| peer.member.node).collect();
        let peers = members.iter().map(|Member { info }| PeerStatus {
            node: info.node,
            name: info.name.clone(),
            address: info.address,
            connected: connected.contains(&info.node),
            serves_boot: info.boots,
            rack: info.rack.clone(),
            fetched: fetched.get(&info.node).copied().unwrap_or(0),
            route: routes.get(&info.node).copied(),
        });
        let name =
            |node: NodeId| Some(members.iter().find(|member| member.info.node == node)?.info.name.clone());
        let bans = bans.into_iter().map(|(node, ban)| BanStatus {
            node,
            name: name(node),
            why: ban.why,
            proof: ban.proof,
        });
        let address = options.address.addr();
        let release = self.releases.own.get();
        let nodes = members.iter().map(|member| member.info.address).chain([address]).collect();
        Status {
            node: options.node.0,
            name: options.name.clone(),
            interface: self.link.get().name,
            mac: options.mac_address().to_owned(),
            address: Some(address),
            version: env!("CARGO_PKG_VERSION").into(),
            serves_boot: self.serves_boot(),
            private: options.private,
            refused: self.refused.get().map(|refused| format!("{refused}; {}", refused.remedy())),
            release: release.as_deref().map(|KnownRelease { id, release }| ReleaseStatus {
                id: *id,
                name: release.name.clone(),
                version: release.version.clone(),
                generation: release.generation,
            }),
            peers: peers.collect(),
            bans: bans.collect(),
            blobs: self.blobs(release.as_deref()),
            leases: leases(&records, &nodes),
            dhcp: dhcp
                .map(|state| DhcpStatus::new(&state, site, &conflicts, options, self.is_dhcp_stopped())),
            boots: self.boots.read(|boots| boots.status(Instant::now())),
            machines: machines.iter().map(MachineEntry::from).collect(),
            images,
        }
    }

    /// Returns all machines: those that nodes have seen, and those that only the configuration names.
    pub(crate) async fn machines(&self) -> Vec<MachineStatus> {
        self.listed(&self.states().await, &self.symptoms().await)
    }

    /// Returns a function that gives the address families of a host, by its number (its IPv4 address).
    ///
    /// A running node may be too old for the configuration, or may not have followed it yet, so what it announces counts.
    fn families(&self) -> impl Fn(Ipv4Addr) -> Families + use<> {
        let mut running = HashMap::new();
        for Member { info } in self.members.get().iter() {
            running.insert(info.address, families_of(info));
        }
        running.insert(self.options.address.addr(), self.options.families);
        let settings = self.catalog.settings.get();
        move |number: Ipv4Addr| {
            let configured = || Some(settings.as_ref()?.configuration.families_at(number));
            running.get(&number).copied().or_else(configured).unwrap_or_default()
        }
    }

    /// Returns the newest state of each machine.
    pub(crate) async fn states(&self) -> BTreeMap<Mac, KnownState> {
        let mut states = self.states.read().await;
        if let Some(settings) = self.catalog.settings.get() {
            let online = online(&self.members.get(), self.options.mac);
            if self.options.private {
                self.correct_claims(&mut states, &settings.configuration);
            }
            super::replaced::correct(
                &mut states,
                &settings.configuration,
                settings.arrived.elapsed(),
                &online,
            );
        }
        states
    }

    /// Keeps members from moving an online machine to another address, and from taking another machine's name.
    fn correct_claims(&self, states: &mut BTreeMap<Mac, KnownState>, configuration: &Configuration) {
        let members = self.members.get();
        self.catalog.swarm.heads(|heads| {
            for Member { info } in members.iter() {
                let Some(known) = info.mac.and_then(|mac| states.get_mut(&Mac(mac))) else { continue };
                let state = &mut known.state;
                if known.author != info.node && state.is_running() {
                    state.address = Some(info.address);
                }
                if configuration.lists(&state.name)
                    && claims::is_false(heads, configuration, info.node, &state.name)
                {
                    state.name = heads.name_of(info.node).map_or_default(machine_name).to_owned();
                }
            }
        });
    }

    /// Whether everybody may read the status page. It is closed in a private fabric whose members may not vouch for machines.
    pub(crate) fn has_public_page(&self) -> bool {
        !self.options.private || self.catalog.swarm.heads(|heads| heads.admission_id().is_some())
    }

    /// Whether an address belongs to this node's network, or to a subnet of the fabric.
    pub(crate) fn is_inside(&self, address: IpAddr) -> bool {
        let is_configured = |settings: Shared<ActiveSettings>| {
            let configuration = &settings.configuration;
            configuration.number_of(address).is_some_and(|number| configuration.subnet_of(number).is_some())
        };
        let own = self.options.families.on_link(self.options.address);
        own.iter().any(|network| network.contains(&address))
            || self.catalog.settings.get().is_some_and(is_configured)
    }

    /// Returns the machines that have these `states`, and those that only the configuration names.
    pub(crate) fn listed(
        &self,
        states: &BTreeMap<Mac, KnownState>,
        symptoms: &Symptoms,
    ) -> Vec<MachineStatus> {
        let settings = self.catalog.settings.get();
        let online = online(&self.members.get(), self.options.mac);
        let behind = self.catalog.read(|choice| {
            let chooser = choice.chooser();
            let is_behind = |mac: Mac, state: &MachineState| {
                state
                    .release
                    .zip(state.arch)
                    .is_some_and(|(runs, arch)| choice.is_behind(&chooser, mac, &state.name, runs, arch))
            };
            states.iter().filter(|(mac, known)| is_behind(**mac, &known.state)).map(|(mac, _)| *mac).collect()
        });
        let behind: HashSet<Mac> = behind.unwrap_or_default();
        let named = settings.iter().flat_map(|settings| settings.configuration.by_hardware());
        let named: BTreeMap<Mac, &str> =
            named.filter_map(|(key, name)| Some((Mac(key.mac()?), name))).collect();
        let macs: BTreeSet<Mac> = states.keys().chain(named.keys()).copied().collect();
        let families_at = self.families();
        let mut machines = Vec::new();
        for mac in macs {
            let mut machine = states.get(&mac).map_or_default(status_of);
            machine.id = mac.to_string();
            machine.families = machine.address.map_or_default(&families_at);
            machine.conditions.extend(behind.contains(&mac).then_some(Condition::Behind));
            machine
                .conditions
                .extend(symptoms.get(&mac).into_iter().flatten().cloned().map(Condition::Fault));
            machine.online = online.contains(&mac);
            if machine.name.is_none() {
                machine.name = named.get(&mac).map(|name| (*name).to_owned());
            }
            machines.push(machine);
        }
        machines.sort_by(|a, b| (a.name.is_none(), &a.name, &a.id).cmp(&(b.name.is_none(), &b.name, &b.id)));
        machines
    }

    /// Returns the blobs of the store, with their roles in this machine's `release`.
    fn blobs(&self, release: Option<&KnownRelease>) -> Vec<BlobStatus> {
        let share = self.share.get();
        let blobs = self.store.blobs().into_iter().map(|info| {
            let blob = info.reference.blob;
            let role = release.and_then(|known| known.release.roles().find(|(_, part)| part.blob == blob));
            BlobStatus {
                role: role.map_or("other", |(role, _)| role).to_owned(),
                blob: blob.0,
                size: info.reference.size,
                held: info.held_bytes,
                share: share.filter(|(shared, _)| *shared == blob).map(|(_, report)| report.into()),
            }
        });
        blobs.collect()
    }

    /// Returns the images in use that have arrived here.
    fn images(&self) -> Vec<ImageStatus> {
        let in_use = self.catalog.images_in_use().unwrap_or_default();
        let arrived = in_use.into_iter().filter_map(|id| self.releases.get(id));
        arrived.map(|known| self.image(&known)).collect()
    }

    fn image(&self, known: &KnownRelease) -> ImageStatus {
        self.holders.copies(&self.holders.root_of(known), |copies| {
            let runs = |node: &&MemberInfo| !copies.root.is_foreign && node.release == Some(known.id);
            let machines = copies.nodes.iter().filter(runs).count();
            // A node offers nothing before it has its own root.
            let has_booted = |node: &&MemberInfo| node.spare_mib > 0 || own_root(node) != OwnRoot::Missing;
            let others = copies.nodes.iter().filter(|node| !runs(node)).filter(has_booted);
            let able = others.clone().filter(|node| copies.root.fits(node) || copies.is_holder(node));
            let count = copies::count(copies);
            ImageStatus {
                release: known.id,
                name: known.release.name.clone(),
                version: known.release.version.clone(),
                machines,
                keepers: copies.holders().filter(|node| !runs(node)).count(),
                lacks_keepers: able.count() < REPLICAS.min(others.count()),
                copies: count.copies,
                only_operator: count.risk() == Some(Risk::OnlyOperator),
            }
        })
    }
}

/// Returns what a machine's state says about the machine. A record has an empty text or a zero for what is absent.
fn status_of(known: &KnownState) -> MachineStatus {
    let state = known.state.clone();
    let uptime = state.run.uptime(known.age).filter(|_| state.is_running() && !state.run.has_ended);
    let present = |text: String| (!text.is_empty()).then_some(text);
    let system = present(state.image).map(|image| System {
        image,
        version: state.version,
        release: state.release,
        is_partial: state.lazy.is_cached || state.lazy.is_arriving,
    });
    let reboots = state.run.frequent_reboots(known.age);
    let mut conditions = Vec::from_iter((reboots > 0).then_some(Condition::RebootsOften(reboots)));
    conditions.extend(state.needs_reboot.then(|| Condition::NeedsReboot(present(state.reboot_reason))));
    conditions.extend((!state.drift.is_empty()).then_some(Condition::Differs(state.drift)));
    MachineStatus {
        name: present(state.name),
        address: state.address,
        system,
        arch: state.arch,
        age: Some(known.age.as_secs()),
        stage: Some(state.stage),
        class: present(state.boot.class),
        last: state.boot.last,
        missing_file: present(state.boot.missing),
        other_file: state.boot.other_file,
        is_u_boot: state.boot.is_u_boot,
        booting_for: state.boot.seconds.into(),
        uptime: uptime.map(|uptime| uptime.as_secs()),
        failure: state.failure,
        percent: state.fetched.percent,
        sources: state.fetched.sources,
        lazy: state.lazy,
        spare_mib: state.spare_mib,
        configured: (state.configured > 0).then_some(state.configured),
        config: state.config,
        conditions,
        ..MachineStatus::default()
    }
}
