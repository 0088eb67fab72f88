//! The machines: how they boot and follow rollouts, and what a node observes of them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use bootfabric_operator::machines::{Machine, Stage, System};
use bootfabric_operator::marks::{self, Kind};
use bootfabric_operator::view::{Addressing, ClusterView, LocalNode, Node, Observed};
use fabric::id::{Hash, NodeId, ObjectId};
use model::builds;
use model::foreign::{LOCAL_DISK, once};
use model::version::Version;
use rollout::status::RolloutStatus;
use rollout::{Action, Rollout, State};

use crate::files::{Dhcp, IMAGE, hardware, mac};
use crate::judge::{self, Answer, Fault, Network};
use crate::table::{Shared, Table};

/// The machine that has only a part of its root, and reads the rest from other nodes.
const PARTIAL: &str = "b2";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Power {
    #[default]
    Off,
    Booting,
    Running,
}

/// What the signer of a command can know about a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The machine runs or boots, or may do so.
    Active,
    /// The machine does not answer, and has no mark.
    Silent,
    /// The machine is in repair, or off on purpose.
    Marked,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Host {
    pub name: &'static str,
    pub power: Power,
    /// What the machine runs, or ran last.
    pub system: Option<System>,
    /// The machine's key, unless it has a voucher.
    pub key: Option<NodeId>,
    /// Whether it has not booted since a power failure erased all that nodes knew.
    is_forgotten: bool,
    /// The generation of its mark when it last began to boot.
    booted_at: u64,
    /// The ids of the rollouts in which it has become healthy.
    turns: BTreeSet<u32>,
}

impl Host {
    pub fn all() -> Vec<Self> {
        hardware().map(|name| Self { name, ..Self::default() }).collect()
    }

    /// Cuts its power, together with that of all nodes. They remember only which marks have ended.
    pub fn forget(&mut self) {
        *self = Self { name: self.name, is_forgotten: true, booted_at: self.booted_at, ..Self::default() };
    }

    /// Whether a node has ever seen it, or could have.
    pub fn has_past(&self) -> bool {
        self.system.is_some() || self.is_forgotten
    }

    pub fn release(&self) -> Option<ObjectId> {
        self.system.as_ref()?.release
    }

    /// Whether it has power, and the members accept its key.
    pub fn is_online(&self, table: &Table) -> bool {
        let has_voucher = || !table.heads().is_machine_revoked(mac(self.name).0);
        self.power != Power::Off && self.key.map_or_else(has_voucher, |key| table.heads().admits(key))
    }

    pub fn had_turn(&self, rollout: &Rollout) -> bool {
        self.turns.contains(&rollout.id)
    }

    /// Whether it has yet to take its turn in a rollout that continues.
    pub fn will_reboot(&self, table: &Table) -> bool {
        table.rollouts.iter().any(|(_, rollout)| {
            rollout.action == Action::Go
                && rollout.machines.contains(&mac(self.name).0)
                && !self.had_turn(rollout)
        })
    }

    pub fn mark(&self, table: &Table, cluster_view: ClusterView) -> Option<Kind> {
        // Only a node knows that a boot has ended a mark.
        let booted_at = if cluster_view == ClusterView::NoNode { 0 } else { self.booted_at };
        marks::of(table.heads(), table.files.name_of(self.name), booted_at).map(|mark| mark.kind)
    }

    fn has_order(&self, table: &Table) -> bool {
        table.heads().object(&once::head(table.files.name_of(self.name))).is_some()
    }

    pub fn standing(&self, table: &Table, cluster_view: ClusterView) -> Standing {
        let is_online = cluster_view == ClusterView::Current && self.is_online(table);
        let is_unknown = cluster_view != ClusterView::Current || self.is_forgotten;
        // A node finds the mark of a machine by its name in the configuration.
        match self.mark(table, cluster_view).filter(|_| table.files.lists(self.name)) {
            Some(Kind::Repair | Kind::Off) => Standing::Marked,
            _ if is_online || is_unknown && table.files.lists(self.name) => Standing::Active,
            _ => Standing::Silent,
        }
    }

    /// Returns the release whose files it needs from other nodes right now.
    pub fn reads(&self, table: &Table) -> Option<ObjectId> {
        let is_reading = self.power == Power::Booting || self.name == PARTIAL;
        self.release().filter(|_| is_reading && self.is_online(table))
    }

    /// Asks the judge about it.
    pub fn ask(&self, shared: &Shared, table: &Table) -> Answer {
        judge::ask(shared, table, self.name, self.reads(table))
    }

    /// Begins a boot. The machine stays off if it cannot boot, or boots its local disk.
    pub fn boot(&mut self, shared: &Shared, table: &Table) {
        self.power = Power::Off;
        let answer = self.ask(shared, table);
        if !answer.faults.is_empty() || self.has_order(table) {
            return;
        }
        let rollout = judge::deciding_rollout(table, self.name);
        let had_turn = rollout.is_some_and(|(_, rollout)| self.had_turn(rollout));
        let release = if had_turn { answer.releases.last() } else { answer.releases.first() }.copied();
        // A twin has the version of the other build.
        let twin = builds::twins(table.heads()).find(|twin| Some(twin.release) == release);
        let version = twin.map(|twin| twin.version.to_owned());
        let version =
            version.or_else(|| builds::version(table.heads(), IMAGE, release.unwrap())).unwrap_or_default();
        self.system =
            Some(System { image: IMAGE.into(), version, release, is_partial: self.name == PARTIAL });
        self.power = Power::Booting;
        self.key = judge::own_key(table, self.name).or(answer.key);
        self.booted_at = marks::generation(table.heads(), table.files.name_of(self.name));
        self.is_forgotten = false;
    }

    fn end_boot(&mut self, shared: &Shared, table: &Table) {
        if self.power == Power::Booting && !self.ask(shared, table).faults.contains(&Fault::Stranded) {
            self.power = Power::Running;
        }
    }

    fn address(&self) -> Ipv4Addr {
        let place = hardware().position(|name| name == self.name).unwrap();
        Ipv4Addr::new(10, 77, 0, 20 + u8::try_from(place).unwrap())
    }

    /// Returns the machine as a node with `table` describes it.
    fn observe(&self, table: &Table, cluster_view: ClusterView) -> Machine {
        let is_listed = table.files.lists(self.name);
        let is_online = cluster_view == ClusterView::Current && self.is_online(table);
        let stage = match self.power {
            _ if self.is_forgotten => Stage::Unseen,
            Power::Booting if is_online => Stage::Booting,
            Power::Booting => Stage::Stalled,
            Power::Running | Power::Off => Stage::Running,
        };
        Machine {
            name: if is_listed { table.files.name_of(self.name).to_owned() } else { String::new() },
            mac: Some(mac(self.name)),
            address: (!self.is_forgotten).then(|| self.address()),
            stage,
            is_online,
            system: self.system.clone(),
            mark: self.mark(table, cluster_view).filter(|_| is_listed),
            order: (is_listed && self.has_order(table)).then(|| LOCAL_DISK.to_owned()),
            ..Machine::default()
        }
    }
}

/// Ends the boots, and lets up to `turns` machines of each rollout take their turns.
pub fn wait(hosts: &mut [Host], shared: &Shared, table: &Table, turns: usize) {
    for host in hosts.iter_mut() {
        host.end_boot(shared, table);
    }
    for (group, rollout) in &table.rollouts {
        let is_in_conflict = !table.heads().lost_of(&format!("{}{group}", rollout::HEAD)).is_empty();
        if rollout.action != Action::Go || is_in_conflict {
            continue;
        }
        let mut left = turns;
        for (place, listed) in rollout.machines.iter().enumerate() {
            let host = hosts.iter_mut().find(|host| mac(host.name).0 == *listed).unwrap();
            let is_due = !rollout.is_skipped(place) && !host.had_turn(rollout);
            let is_able = host.is_online(table) && host.ask(shared, table).faults.is_empty();
            if left > 0 && is_due && is_able && follows(table, group, host) && !host.has_order(table) {
                host.turns.insert(rollout.id);
                if rollout.hands_over() {
                    let system = host.system.as_mut().unwrap();
                    system.release =
                        judge::build(table, &format!("{}{group}", rollout::HEAD), &system.version);
                } else {
                    host.boot(shared, table);
                    host.end_boot(shared, table);
                }
                left -= 1;
            }
        }
    }
}

/// Whether no pin and no newer rollout has taken `host` from the rollout of `group`.
fn follows(table: &Table, group: &str, host: &Host) -> bool {
    rollout::Scope::from(group).group().is_none()
        || judge::deciding_rollout(table, host.name).is_some_and(|(own, _)| own == group)
}

/// Returns what a computer with `table` knows of the machines.
pub fn machines(hosts: &[Host], table: &Table, cluster_view: ClusterView) -> Vec<Machine> {
    let is_known = |host: &&Host| {
        let is_online = cluster_view == ClusterView::Current && host.is_online(table);
        let is_replaced = !is_online && table.files.successor_of(host.name).is_some();
        host.system.is_some() && !is_replaced || host.is_forgotten && table.files.lists(host.name)
    };
    let seen = hosts.iter().filter(|_| cluster_view != ClusterView::NoNode).filter(is_known);
    seen.map(|host| host.observe(table, cluster_view)).collect()
}

/// Returns what a computer with `table` knows of the network. The site stops its server while the files take over.
pub fn network(hosts: &[Host], table: &Table, cluster_view: ClusterView, has_site_server: bool) -> Network {
    let names = |is_selected: &dyn Fn(&Host) -> bool| {
        hosts.iter().filter(|host| is_selected(host)).map(|host| host.name).collect()
    };
    Network {
        has_server: has_site_server
            && cluster_view != ClusterView::NoNode
            && table.files.dhcp != Some(Dhcp::Fabric),
        marked: names(&|host| host.standing(table, cluster_view) == Standing::Marked),
        online: names(&|host| cluster_view == ClusterView::Current && host.is_online(table)),
    }
}

/// Returns what a computer with `table` knows of the machines and their rollouts.
pub fn observe(hosts: &[Host], table: &Table, cluster_view: ClusterView, network: &Network) -> Observed {
    let mut rollouts = table.fabric.rollout_statuses(&[]);
    if cluster_view != ClusterView::NoNode {
        for RolloutStatus { scope: group, rollout, machines, .. } in &mut rollouts {
            for (listed, machine) in rollout.machines.iter().zip(machines) {
                let host = hosts.iter().find(|host| mac(host.name).0 == *listed).unwrap();
                table.files.name_of(host.name).clone_into(&mut machine.name);
                machine.online = cluster_view == ClusterView::Current && host.is_online(table);
                if host.had_turn(rollout) {
                    machine.state = State::Settled;
                } else if !follows(table, group.text(), host) {
                    machine.skipped = true;
                }
            }
        }
    }
    let node = (cluster_view != ClusterView::NoNode).then(|| local_node(hosts, table, network));
    Observed { cluster_view, node, machines: machines(hosts, table, cluster_view), rollouts }
}

/// Returns the node of an operator's computer.
fn local_node(hosts: &[Host], table: &Table, network: &Network) -> LocalNode {
    let node = |name: &str, address| Node {
        name: name.to_owned(),
        edition: Version::own().edition,
        address: Some(address),
        boots_machines: true,
        ..Node::default()
    };
    let peers = hosts.iter().filter(|host| network.online.contains(host.name));
    LocalNode {
        id: NodeId(Hash::of(b"head")),
        mac: None,
        own: node("head", Ipv4Addr::new(10, 77, 0, 2)),
        peers: peers.map(|host| node(table.files.name_of(host.name), host.address())).collect(),
        addressing: if network.has_server {
            Addressing::BootFilesOnly("the site has a server".into())
        } else {
            Addressing::Addresses
        },
        waits_for_site: false,
        refusal: None,
        has_restarted: hosts.iter().any(|host| host.is_forgotten),
    }
}
