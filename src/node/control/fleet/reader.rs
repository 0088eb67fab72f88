//! Collects what this node and its swarm know about all machines into one snapshot of [`Facts`].

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use async_trait::async_trait;
use config::configuration::Configuration;
use config::release::OtherArch;
use fabric::heads::Heads;
use fabric::id::{NodeId, ObjectId};
use fabric::swarm::{MemberInfo, OwnRoot, Waiting, is_rack};
use fabric::trust::Arch;
use fleet::Time;
use fleet::addresses::Observed;
use fleet::explain::is_plain;
use fleet::facts::{BootStage, Condition, DhcpFacts, Facts, FaultKind, MachineStatus, Notice};
use fleet::images::{ImageCopies, Risk};
use linux::mac::Mac;
use model::arch;
use model::drift::Difference;
use model::families::{Families, Prefix, number_in};
use model::foreign::LOCAL_DISK;
use model::foreign::once::{self, Orders};
use model::identity::Identity;
use model::identity::voucher::Refusal;
use operator::conflicts;
use operator::marks::{self, Generations};
use pxe::dhcp::Mode;

use super::{Observer, cold_start};
use crate::content::choice::{BootingMachine, Choice};
use crate::content::once::pending;
use crate::content::replicas::rules::REPLICAS;
use crate::control::copies;
use crate::control::status::reader::StatusReader;
use crate::defects::DefectFinder;
use crate::peers::boot_logs::{BootLogs, FoundLog};
use crate::peers::differences::Differences;
use crate::peers::faults::symptoms::Symptoms;
use crate::peers::hardware::Inventory;
use crate::peers::machine_states::KnownState;
use crate::peers::{identities, rollouts};
use crate::subjects::{History, Reader, online};
use crate::transfer::copies::own_root;

/// Maximum number of other nodes that the web page gets as fallbacks, in case this node fails.
const MAX_OTHERS: usize = 8;

/// Reads the facts from which the crate `fleet` assesses each machine.
#[derive(Clone)]
pub(crate) struct FleetReader {
    status: Arc<StatusReader>,
    history: Reader<History>,
    has_known_peers: Reader<bool>,
    ended_marks: Reader<Generations>,
    inventory: Inventory,
    boot_logs: BootLogs,
    differences: Differences,
    defects: Arc<DefectFinder>,
    /// The node's start, as monotonic and as Unix time, so that the model's time does not jump when somebody sets the clock.
    started: (Instant, Time),
}

#[async_trait]
impl Observer for FleetReader {
    async fn facts(&self) -> Facts {
        let states = self.status.states().await;
        let dhcp = self.dhcp().await;
        let reader = self.clone();
        let identities = identities::all(&self.status.catalog.swarm).await;
        let orders = pending(&self.status.catalog.swarm).await;
        let symptoms = self.status.symptoms().await;
        let observed = self.status.observed_addresses().await;
        let served = self.status.served_files().await;
        let ignored = self.ignored().await;
        let waiting = self.status.applicants.waiting(&self.status.catalog.swarm).await;
        let refusals = self.status.refusals.read().await;
        let waiting = waiting.into_iter().map(|machine| (refusals.of(machine.node), machine)).collect();
        let collect = move || {
            let mut facts = reader.collect(&states, &identities, &orders, &symptoms, waiting, &observed);
            facts.ignored = ignored;
            facts.dhcp = dhcp;
            cold_start::ask(&reader.status.catalog, &reader.defects, &served, &mut facts);
            facts
        };
        match tokio::task::spawn_blocking(collect).await {
            Ok(facts) => facts,
            // `LiveFleet` turns a panic into a refusal.
            Err(error) => std::panic::resume_unwind(Box::new(error)),
        }
    }

    fn signed(&self) -> u64 {
        self.status.catalog.heads.get().number()
    }

    async fn hardware(&self, mac: Mac) -> Option<String> {
        Some(self.inventory.page(&format!("mac={mac}")).await)
    }

    async fn boot_log(&self, mac: Mac, is_booting: bool) -> Option<FoundLog> {
        self.boot_logs.find(mac, is_booting).await
    }

    async fn differences(&self, mac: Mac) -> Option<Vec<Difference>> {
        self.differences.of(mac).await
    }
}

impl FleetReader {
    pub(crate) fn new(
        status: StatusReader,
        history: Reader<History>,
        has_known_peers: Reader<bool>,
        ended_marks: Reader<Generations>,
        inventory: Inventory,
        boot_logs: BootLogs,
        differences: Differences,
    ) -> Self {
        let unix = SystemTime::UNIX_EPOCH.elapsed().ok().and_then(|time| time.as_secs().try_into().ok());
        Self {
            defects: Arc::new(DefectFinder::new(status.store.clone(), status.options.trust_root)),
            status: Arc::new(status),
            history,
            has_known_peers,
            ended_marks,
            inventory,
            boot_logs,
            differences,
            started: (Instant::now(), unix.unwrap_or(0)),
        }
    }

    /// Returns the last unknown hosts that DHCP left unanswered, each with the seconds since then.
    async fn ignored(&self) -> Vec<(String, u64)> {
        let Some(dhcp) = self.status.services.get().dhcp else { return Vec::new() };
        let hosts = dhcp.handle.ignored().await.unwrap_or_default();
        hosts.into_iter().map(|(key, age)| (key.to_string(), age.as_secs())).collect()
    }

    async fn dhcp(&self) -> DhcpFacts {
        let services = self.status.services.get();
        let state = match &services.dhcp {
            Some(dhcp) => dhcp.handle.state().await.ok(),
            None => None,
        };
        let settings = self.status.catalog.settings.get();
        let site = self.status.site_state().await;
        DhcpFacts {
            waits_for_site: site.has_waiting_clients,
            rival: site.rival,
            address_conflicts: self.status.address_conflicts().await.len(),
            silent_router: self.status.silent_router.get(),
            no_responder: !self.status.serves_boot()
                && !self.status.members.get().iter().any(|member| member.info.boots),
            is_stopped: self.status.is_dhcp_stopped(),
            has_ipv6: settings.as_ref().is_some_and(|settings| settings.configuration.has_ipv6()),
            ipv6_only: settings.as_ref().is_some_and(|settings| !settings.configuration.has_ipv4()),
            listed_only: site.defers_to_fabric
                || settings.is_some_and(|settings| !settings.configuration.allows_strangers()),
            defers_to_fabric: site.defers_to_fabric,
            pool_full: state.is_some_and(|state| state.pool_size > 0 && state.pool_held >= state.pool_size),
            gives_addresses: state.is_some_and(|state| state.acting == Mode::Full),
            proxy: state.is_some_and(|state| state.acting == Mode::Proxy),
        }
    }

    fn collect(
        &self,
        states: &BTreeMap<Mac, KnownState>,
        identities: &BTreeMap<NodeId, Identity>,
        orders: &Orders,
        symptoms: &Symptoms,
        waiting: Vec<(Option<Refusal>, Waiting)>,
        observed: &Observed,
    ) -> Facts {
        let StatusReader { options, catalog, members, .. } = &*self.status;
        let settings = catalog.settings.get();
        let nodes = catalog.swarm.members();
        let configuration = settings.as_ref().map(|settings| &*settings.configuration);
        let by_mac: HashMap<Mac, &MemberInfo> =
            nodes.iter().filter_map(|node| Some((Mac(node.mac?), node))).collect();
        let mac_of_node: HashMap<NodeId, Mac> = by_mac.iter().map(|(mac, node)| (node.node, *mac)).collect();
        let history = self.history.get();
        let is_dhcp_stopped = self.status.is_dhcp_stopped();
        let obstacles = self.status.obstacles.get();
        let scarce = self.scarce(states, &nodes);
        let lost = self.lost();
        let last_holders = self.last_holders();
        let machine = |mut machine: MachineStatus| {
            let mac = machine.id.parse::<Mac>().ok();
            if let Some(node) = mac.and_then(|mac| by_mac.get(&mac)) {
                machine.rack = is_rack(&node.rack).then(|| node.rack.clone()).filter(|rack| !rack.is_empty());
                let conditions = &mut machine.conditions;
                conditions.extend(last_holders.contains(&node.node).then_some(Condition::HasLastCopy));
                conditions.extend((!node.boots && !is_dhcp_stopped).then_some(Condition::NotServing));
                let obstacle = obstacles.get(&node.node);
                conditions.extend(
                    obstacle.map(|found| Condition::Unreachable(found.obstacle.clone(), found.describe())),
                );
                let identity = identities.get(&node.node).filter(|identity| !identity.problem.is_empty());
                conditions
                    .extend(identity.map(|identity| Condition::CannotKeepKey(identity.problem.clone())));
            }
            let author = mac.and_then(|mac| mac_of_node.get(&states.get(&mac)?.author));
            machine.seen_by = author.filter(|other| Some(**other) != mac).map(Mac::to_string);
            if let Some(release) = machine.release() {
                machine.conditions.extend(lost.contains(&release).then_some(Condition::ImageLost));
                let lacks_holders = machine.lazy.is_cached && scarce.contains(&release);
                machine.conditions.extend(lacks_holders.then_some(Condition::FewHolders));
            }
            machine.offline_for = mac.filter(|_| !machine.online).and_then(|mac| history.offline_for(mac));
            machine
        };
        let mut machines: Vec<_> = self.status.listed(states, symptoms).into_iter().map(machine).collect();
        keep_one_nic(&mut machines);
        if let Some(configuration) = configuration {
            add_configuration(&mut machines, configuration);
            for machine in machines.iter_mut().filter(|machine| !machine.online) {
                machine.has_risky_entries = configuration.has_risky_entries(machine.name.as_deref());
            }
        }
        add_waiting(&mut machines, waiting);
        let ended = self.ended_marks.get();
        catalog.swarm.heads(|heads| add_marks(&mut machines, heads, states, &ended));
        // Fails until the settings have arrived.
        let _ = catalog.read(|choice| add_foreign(&mut machines, choice, orders));
        let _ = catalog.read(|choice| add_boots(&mut machines, choice, orders));
        machines.iter_mut().for_each(|machine| self.add_missing_release(machine));
        catalog.swarm.heads(|heads| hide_sole_arch(&mut machines, heads));
        let notices = history.notices.iter().map(|(number, at, text)| Notice {
            number: *number,
            age: at.elapsed().as_secs(),
            text: text.clone(),
        });
        let own_faults = options.mac.and_then(|mac| symptoms.get(&mac));
        let own_name = settings.as_ref().and_then(|settings| settings.own_name.clone());
        Facts {
            now: self.started.1.saturating_add_unsigned(self.started.0.elapsed().as_secs()),
            fabric: settings.as_ref().map_or_default(|settings| settings.signed.name.clone()),
            node: own_name.unwrap_or_else(|| options.name.clone()),
            others: if self.status.has_public_page() { self.others(&nodes) } else { Vec::new() },
            generation: settings.as_ref().map_or(0, |settings| settings.signed.generation),
            settings: settings.as_ref().and_then(|settings| settings.id),
            has_network_fault: own_faults
                .is_some_and(|faults| faults.iter().any(|fault| fault.kind == FaultKind::Network)),
            changes: history
                .changes
                .iter()
                .map(|(generation, at)| (*generation, at.elapsed().as_secs()))
                .collect(),
            leases: observed.leases.iter().map(|(key, address)| (key.to_string(), *address)).collect(),
            addresses: self.status.address_differences(&machines, observed),
            lost_peers: self.has_known_peers.get() && members.get().is_empty(),
            machines,
            rollouts: rollouts::describe(
                rollouts::current(&catalog.rollouts, &catalog.swarm),
                catalog.settings.get().as_deref(),
                states,
                &nodes,
                &online(&members.get(), options.mac),
                &rollouts::details(states, &history, &catalog.swarm),
            ),
            conflicts: catalog
                .swarm
                .heads(|heads| conflicts::list(heads, &self.status.store, options.trust_root)),
            images: self.images(),
            notices: notices.collect(),
            ..Facts::default()
        }
    }

    /// Says why there is no release for a machine that has asked for a loader or a script.
    fn add_missing_release(&self, machine: &mut MachineStatus) {
        let has_script = machine.stage == Some(BootStage::Script);
        let has_asked = has_script || machine.stage == Some(BootStage::Loader);
        if !has_asked || machine.next_boot.is_some() || machine.foreign_image.as_deref() == Some(LOCAL_DISK) {
            return;
        }
        let name = machine.listed_name();
        let booting = BootingMachine { name, mac: machine.id.parse().ok(), from_firmware: true };
        let arch = machine.arch.unwrap_or(Arch::X86_64);
        let Err(error) = self.status.catalog.read(|choice| choice.release_for(booting, arch)).flatten()
        else {
            return;
        };
        let no_release = Condition::NoRelease(error.to_string());
        if error.is::<OtherArch>() {
            // An architecture that was only guessed above proves nothing.
            if machine.arch.is_some() {
                machine.conditions.extend([Condition::OtherArch, no_release]);
            }
        } else if has_script {
            machine.conditions.push(no_release);
        }
    }

    /// Returns the releases that machines only cache, and too few `nodes` hold.
    fn scarce(&self, states: &BTreeMap<Mac, KnownState>, nodes: &[MemberInfo]) -> BTreeSet<ObjectId> {
        let holders = &self.status.holders;
        let cached = states.values().filter(|known| known.state.lazy.is_cached);
        let mut scarce: BTreeSet<ObjectId> = cached.filter_map(|known| known.state.release).collect();
        let roots = holders.roots();
        scarce.retain(|id| {
            let count = match roots.iter().find(|root| root.releases.contains(id)) {
                Some(root) => holders.copies(root, |copies| copies.holders().count()),
                // The release is not in use, so only the machines that still run it have its root.
                None => nodes
                    .iter()
                    .filter(|node| node.release == Some(*id) && own_root(node) == OwnRoot::Whole)
                    .count(),
            };
            count < REPLICAS
        });
        scarce
    }

    /// Returns the releases in use whose root no node has.
    fn lost(&self) -> BTreeSet<ObjectId> {
        let holders = &self.status.holders;
        let mut roots = holders.roots();
        roots.retain(|root| holders.copies(root, copies::count).risk() == Some(Risk::NoCopy));
        roots.into_iter().flat_map(|root| root.releases).collect()
    }

    /// Returns the nodes that have the only copy of a root in use.
    fn last_holders(&self) -> BTreeSet<NodeId> {
        let holders = &self.status.holders;
        let mut last = BTreeSet::new();
        for root in holders.roots() {
            let nodes: Vec<_> =
                holders.copies(&root, |copies| copies.holders().take(2).map(|node| node.node).collect());
            if let [only] = nodes.as_slice() {
                last.insert(*only);
            }
        }
        last
    }

    /// Returns the images in use with their copies.
    fn images(&self) -> Vec<ImageCopies> {
        let holders = &self.status.holders;
        let in_use = holders.in_use.get();
        let has_two_arches =
            in_use.values().map(|known| known.release.arch.to_string()).collect::<BTreeSet<_>>().len() > 1;
        let mut images = Vec::new();
        for known in in_use.values() {
            let mut image = format!("{} {}", known.release.name, known.release.version);
            if has_two_arches {
                image = format!("{image} {}", known.release.arch);
            }
            images.push(holders.copies(&holders.root_of(known), |found| copies::describe(image, found)));
        }
        images.sort_by(|a, b| a.image.cmp(&b.image));
        images
    }

    /// Returns the URLs of some other nodes. A node names its own address, so only those of the fabric's networks count.
    fn others(&self, nodes: &[MemberInfo]) -> Vec<String> {
        let others = nodes.iter().filter(|info| info.node != self.status.options.node && info.http_port != 0);
        let inside = others.filter(|node| self.status.is_inside(node.main_address()));
        inside.take(MAX_OTHERS).map(|node| format!("http://{}/", node.dial_address(node.http_port))).collect()
    }
}

/// Leaves out the architecture if all machines and images have the same.
fn hide_sole_arch(machines: &mut [MachineStatus], heads: &Heads) {
    let exists =
        |arch| arch::has_image(heads, arch) || machines.iter().any(|machine| machine.arch == Some(arch));
    if !arch::ALL.into_iter().all(exists) {
        machines.iter_mut().for_each(|machine| machine.arch = None);
    }
}

/// Lists a machine with several NICs once: keeps the NICs that are online, else the one seen last.
fn keep_one_nic(machines: &mut Vec<MachineStatus>) {
    machines.sort_by_key(|machine| (!machine.online, machine.age.unwrap_or(u64::MAX)));
    let mut names = HashSet::new();
    machines.retain(|machine| {
        let is_first = names.insert(machine.name.clone());
        is_first || machine.online || machine.name.is_none()
    });
    machines.sort_by(|a, b| a.id.cmp(&b.id));
}

/// Adds what the configuration says, and the machines that it lists without a MAC address.
fn add_configuration(machines: &mut Vec<MachineStatus>, configuration: &Configuration) {
    let listed: BTreeSet<&str> = configuration.names().collect();
    let seen: BTreeSet<&str> = machines.iter().filter_map(|machine| machine.name.as_deref()).collect();
    let unseen = |name: &&str| MachineStatus {
        id: (*name).into(),
        name: Some((*name).into()),
        ..MachineStatus::default()
    };
    let unseen: Vec<_> = listed.difference(&seen).map(unseen).collect();
    machines.extend(unseen);
    for machine in machines.iter_mut() {
        let Some(name) = machine.name.as_deref().filter(|name| listed.contains(name)) else { continue };
        let rack = configuration.rack_of(Some(name), None);
        if !rack.is_empty() {
            machine.rack = Some(rack);
        }
        machine.groups = configuration.groups_of(Some(name)).to_vec();
        if machine.address.is_none()
            && let Some(fixed) = configuration.addresses_of(name).first()
        {
            machine.address = Some(*fixed);
            machine.families = configuration.families_at(*fixed);
        }
        machine.has_bmc = configuration.bmc(name).is_some();
        machine.listed = true;
    }
    for machine in machines.iter_mut().filter(|machine| machine.rack.is_none()) {
        machine.rack = machine
            .address
            .and_then(|address| configuration.rack_at(address))
            .filter(|rack| !rack.is_empty());
    }
}

/// Adds each machine's mark: an operator's statement that it is off on purpose, or in repair.
fn add_marks(
    machines: &mut [MachineStatus],
    heads: &Heads,
    states: &BTreeMap<Mac, KnownState>,
    ended: &Generations,
) {
    let now = operator::publish::now();
    for machine in machines {
        let Some(name) = &machine.name else { continue };
        let state = machine.id.parse().ok().and_then(|mac: Mac| states.get(&mac));
        let remembered = ended.get(&name.to_ascii_lowercase()).copied();
        // A boot ends the marks up to the generation that the machine knew then.
        let ended_generation = state.map(|known| known.state.booted_at).max(remembered);
        machine.mark = marks::of(heads, name, ended_generation.unwrap_or(0));
        if machine.mark.is_none() && marks::kind(heads, name).is_some() {
            machine.conditions.push(Condition::MarkHasEnded);
        }
        let signed_at = machine.mark.as_ref().and_then(|mark| mark.signed_at);
        machine.marked_for = now.zip(signed_at).map(|(now, signed_at)| now.abs_diff(signed_at));
    }
}

/// Adds the third-party image that the configuration gives each machine, and its one-time boot as `next_boot`.
fn add_foreign(machines: &mut [MachineStatus], choice: Choice<'_>, orders: &Orders) {
    for machine in machines {
        let listed = machine.listed_name();
        let mut order = None;
        if !orders.is_empty() {
            order = orders.get(&once::head(&once::machine(listed, machine.id.parse().ok())));
        }
        machine.foreign_image = choice.foreign_image(listed, machine.id.parse().ok()).map(str::to_owned);
        machine.next_boot = order.map(|order| order.image.clone());
    }
}

/// Adds the version that each machine would get if it rebooted now.
fn add_boots(machines: &mut [MachineStatus], choice: Choice<'_>, orders: &Orders) {
    let chooser = choice.chooser().with_orders(orders);
    for machine in machines.iter_mut().filter(|machine| !machine.is_operator()) {
        let name = machine.listed_name();
        let booting = BootingMachine { name, mac: machine.id.parse().ok(), from_firmware: true };
        let mut possible = arch::ALL.into_iter().filter(|arch| machine.arch.is_none_or(|own| own == *arch));
        let boot = possible.find_map(|arch| chooser.next_boot(booting, arch).ok());
        machine.boots = if choice.check_complete(name).is_ok() { boot } else { None };
    }
}

/// Marks the machines that ask to be admitted.
///
/// Such a machine can claim any MAC address. If it claims that of an online member, or an unknown one, it gets a
/// row of its own under its node id.
fn add_waiting(machines: &mut Vec<MachineStatus>, waiting: Vec<(Option<Refusal>, Waiting)>) {
    for (refusal, Waiting { node, name, mac, address }) in waiting {
        let id = node.to_string();
        let mut conditions = vec![Condition::AwaitsAdmission(id.clone())];
        conditions.extend(refusal.map(Condition::NotVouchedFor));
        let mac = mac.map(|mac| Mac(mac).to_string());
        let is_applicant = |candidate: &&mut MachineStatus| {
            Some(&candidate.id) == mac.as_ref() && !candidate.online && candidate.applicant_id().is_none()
        };
        if let Some(machine) = machines.iter_mut().find(is_applicant) {
            machine.conditions.extend(conditions);
            continue;
        }
        let is_free = is_plain(&name) && machines.iter().all(|machine| !machine.has_name(&name));
        let families = match address.ip() {
            IpAddr::V4(_) => Families::Ipv4,
            IpAddr::V6(address) => Families::Ipv6(Prefix::of(address)),
        };
        let number = number_in(address.ip());
        // A row has only the machine's 32-bit number. Leave it out if that would show another IPv6 address than the real one.
        let address = (families.main(number) == address.ip()).then_some(number);
        let name = is_free.then_some(name);
        machines.push(MachineStatus { id, name, address, families, conditions, ..MachineStatus::default() });
    }
}

#[cfg(test)]
mod tests {
    use fabric::id::Hash;

    use super::*;

    fn nic(last: u8, name: &str, online: bool, age: Option<u64>) -> MachineStatus {
        let id = Mac([2, 0, 0, 0, 0, last]).to_string();
        MachineStatus {
            id,
            name: (!name.is_empty()).then(|| name.into()),
            online,
            age,
            ..MachineStatus::default()
        }
    }

    #[test]
    fn a_machine_with_several_cards_is_listed_once() {
        let mut machines = vec![
            nic(1, "a", false, Some(5)),
            nic(2, "a", true, Some(900)),
            nic(3, "b", false, None),
            nic(4, "b", false, Some(900)),
            nic(5, "", false, Some(1)),
            nic(6, "", false, Some(1)),
        ];
        keep_one_nic(&mut machines);
        assert_eq!(
            machines.iter().map(|machine| &machine.id[16..]).collect::<Vec<_>>(),
            ["2", "4", "5", "6"]
        );
    }

    #[test]
    fn a_stranger_cannot_pose_as_a_member_that_waits() {
        let waiting = |last: u8, name: &str| Waiting {
            node: NodeId(Hash::of(name.as_bytes())),
            name: name.into(),
            mac: Some([2, 0, 0, 0, 0, last]),
            address: ([10, 77, 0, last], 7744).into(),
        };
        let mut machines = vec![nic(1, "member", true, Some(5)), nic(2, "new", false, Some(5))];
        let waiting = [waiting(1, "member"), waiting(2, "new"), waiting(3, "$(reboot)")];
        add_waiting(&mut machines, waiting.map(|machine| (None, machine)).to_vec());
        let shown: Vec<_> = machines
            .iter()
            .map(|machine| (machine.name.as_deref().unwrap_or_default(), machine.applicant_id().is_none()))
            .collect();
        assert_eq!(shown, [("member", true), ("new", false), ("", false), ("", false)]);
    }
}
