//! A small fabric that takes real requests.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use config::configuration::folder::Folder;
use config::configuration::layer::Restart;
use config::configuration::{Configuration, one_text};
use config::list::Secret;
use config::review::boot::BootSettings;
use fabric::heads::Heads;
use fabric::id::{Hash, NodeId, ObjectId};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{
    Arch, ConfigurationFiles, Head, KeyDir, Operator, Release, RootFormat, RootMode, Settings,
};
use linux::mac::Mac;
use model::identity::Identity;
use model::version::Version;
use rollout::State;
use tempfile::TempDir;

use crate::author::{Approver, Author};
use crate::cold_start::shims::Chain;
use crate::cold_start::{ColdStart, ObstacleKind, Service, report};
use crate::commit::{Approved, Target, commit};
use crate::loaded::{History, LoadedConfig};
use crate::machines::{Machine, Stage, System};
use crate::members::{MemberPresence, WaitingStatus};
use crate::plan::{Harm, Plan, Question, Refused, plan};
use crate::publish::{Fabric, Moment, Published, Retention, Signer, publish};
use crate::request::{Checks, Pace, Reboot, Request, SetConfig, Source, StartRollout, Turn};
use crate::versions;
use crate::view::{Addressing, ClusterView, LocalNode, Lookups, Node, Observed, Reviewed, RootPair, View};

/// A fabric with os@1 to os@3, of which the first is released. m1 to m4 run it, and the last two are the group `gpu`.
pub(super) struct Bench {
    pub(super) store: Store,
    pub(super) operator: Operator,
    pub(super) machines: Vec<Machine>,
    pub(super) cluster_view: ClusterView,
    /// Whether the node of the operator's computer has restarted.
    pub(super) has_restarted: bool,
    /// The peers of that node.
    pub(super) peers: Vec<Node>,
    /// The machines that wait to be admitted.
    pub(super) waiting: Vec<WaitingStatus>,
    _directory: TempDir,
}

/// Returns a configuration that begins with `top`, and lists the machines with these `numbers`.
pub(super) fn listing(top: &str, numbers: &[u8]) -> String {
    let mut text = format!("{top}\n");
    for number in numbers {
        text.push_str(&format!("[node.m{number}]\nmac = '02:00:00:00:00:0{number}'\n"));
        text.push_str(&format!("uuid = '4c4c4544-0042-4d10-8056-b4c04f4d370{number}'\n"));
        if *number > 2 && top.contains("group.gpu") {
            text.push_str("group = 'gpu'\n");
        }
    }
    text
}

pub(super) const LISTED_ONLY: &str = "strangers = 'no'\ngroup.gpu = {}";
pub(super) const BY_LIST: &str = "admit = 'listed'";
pub(super) const EVERY: &[u8] = &[1, 2, 3, 4];

impl Bench {
    pub(super) fn new(top: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let operator = KeyDir::new(directory.path().join("keys")).init("test").unwrap();
        let options = StoreOptions { durable: false, ..StoreOptions::default() };
        let store = Store::open(&directory.path().join("store"), options).unwrap();
        let mut bench = Self {
            store,
            operator,
            machines: Vec::new(),
            cluster_view: ClusterView::Current,
            has_restarted: false,
            peers: Vec::new(),
            waiting: Vec::new(),
            _directory: directory,
        };
        let settings =
            Settings { private: top.contains(BY_LIST), ..Settings::default_for_bare_switch("test") };
        bench.sign(|signer| signer.settings(&settings));
        for version in ["1", "2", "3"] {
            bench.sign(|signer| versions::add(signer, &mut bench.release(version)).map(drop));
        }
        bench.set(&listing(top, EVERY), &[]).unwrap();
        for number in EVERY {
            bench.machines.push(Machine {
                name: format!("m{number}"),
                mac: Some(Mac([2, 0, 0, 0, 0, *number])),
                address: Some([10, 77, 0, 100 + number].into()),
                stage: Stage::Running,
                is_online: true,
                ..Machine::default()
            });
        }
        bench.run_everywhere("1");
        bench
    }

    pub(super) fn release(&self, version: &str) -> Release {
        let blob = self.store.add_bytes(version.as_bytes()).unwrap();
        Release {
            name: "os".into(),
            version: version.into(),
            generation: 1,
            arch: Arch::X86_64,
            kernel: blob,
            kernel_version: "6.1".into(),
            first_stage: blob,
            root: blob,
            root_format: RootFormat::Squashfs,
            loaders: Vec::new(),
            cmdline: String::new(),
            root_mode: RootMode::Overlay,
            memory_needed_mib: 1,
        }
    }

    pub(super) fn fabric(&self) -> Fabric {
        Fabric::of(self.store.clone(), self.operator.trust_root()).unwrap()
    }

    pub(super) fn id(&self, version: &str) -> Option<ObjectId> {
        self.fabric().heads.object(&Head::version("os", version, Arch::X86_64))
    }

    pub(super) fn run_everywhere(&mut self, version: &str) {
        let system = System {
            image: "os".into(),
            version: version.into(),
            release: self.id(version),
            is_partial: false,
        };
        for machine in &mut self.machines {
            machine.system = Some(system.clone());
        }
    }

    pub(super) fn sign(&self, sign: impl FnOnce(&mut Signer<'_>) -> anyhow::Result<()>) {
        let fabric = self.fabric();
        let mut signer = Signer::new(&fabric, &self.operator);
        sign(&mut signer).unwrap();
        publish(&self.store, fabric.trust_root, &signer.publication).unwrap();
    }

    pub(super) fn view<'a>(&'a self, fabric: &'a Fabric) -> View<'a> {
        let mut rollouts = fabric.rollout_statuses(&[]);
        for status in &mut rollouts {
            for (listed, mac) in status.machines.iter_mut().zip(&status.rollout.machines) {
                let system = self
                    .machines
                    .iter()
                    .find(|machine| machine.mac == Some(Mac(*mac)))
                    .and_then(|machine| machine.system.as_ref());
                if system.is_some_and(|system| system.version == status.rollout.to) {
                    listed.state = State::Settled;
                }
            }
        }
        let laptop = Machine { name: "laptop".into(), stage: Stage::Operator, ..Machine::default() };
        let machines = [laptop].into_iter().chain(self.machines.clone()).collect();
        let observed = Observed { cluster_view: self.cluster_view, node: self.node(), machines, rollouts };
        View::new(fabric, fabric.choices(), observed, Box::new(self), Moment::now())
    }

    /// Returns the node of the operator's computer, if that runs.
    pub(super) fn node(&self) -> Option<LocalNode> {
        let own = Node { edition: Version::own().edition, boots_machines: true, ..Node::default() };
        matches!(self.cluster_view, ClusterView::Current | ClusterView::CutOff).then(|| LocalNode {
            id: node_id("laptop"),
            mac: None,
            own,
            peers: self.peers.clone(),
            addressing: Addressing::Addresses,
            waits_for_site: false,
            refusal: None,
            has_restarted: self.has_restarted,
        })
    }

    pub(super) fn author(&self) -> Author {
        let key = Ok(self.operator.clone());
        Author { key, approver: Approver::Owner, command: "test".into(), message: String::new() }
    }

    /// Returns the plan of `request`, and publishes nothing.
    pub(super) fn plan(&self, request: Request) -> anyhow::Result<Plan> {
        Ok(plan(&self.view(&self.fabric()), &self.author(), request).result?.0)
    }

    /// Carries out `request`, and returns its effects in words.
    pub(super) fn run(&self, request: Request) -> anyhow::Result<Vec<String>> {
        let plan = self.plan(request)?;
        commit(&self, &self.view(&self.fabric()), &self.author(), &plan)?;
        Ok(plan.effects.iter().map(ToString::to_string).collect())
    }

    pub(super) fn set(&self, text: &str, allowed: &[Harm]) -> anyhow::Result<Vec<String>> {
        self.run(Request::SetConfig(Box::new(set_config(text, allowed))))
    }

    pub(super) fn start(&self, group: &str, version: &str, restart: Restart) -> anyhow::Result<Vec<String>> {
        self.run(Request::StartRollout(Box::new(StartRollout {
            waits: false,
            image: format!("os@{version}"),
            group: group.into(),
            pace: Pace::default(),
            turn: Turn::default(),
            restart: Some(restart),
            all_off: false,
            accepts_new_ids: false,
            allowed: Vec::new(),
            is_dry_run: false,
        })))
    }

    /// Finishes the rollout of `group`, and returns the reasons to ask first.
    pub(super) fn finish(&self, group: &str) -> Vec<String> {
        let request = Request::Finish { group: Some(group.into()), allowed: Vec::new() };
        let questions = self.plan(request.clone()).unwrap().questions;
        self.run(request).unwrap();
        questions.iter().filter_map(Question::warning).collect()
    }

    pub(super) fn admit(&self, machine: &str) {
        let id = node_id(machine).to_string();
        self.run(Request::Admit { machine: Some(id), name: Some(machine.into()), replace: true }).unwrap();
    }

    pub(super) fn roll_out(&mut self, group: &str, version: &str) {
        self.start(group, version, Restart::Kexec).unwrap();
        self.run_everywhere(version);
        assert_eq!(self.finish(group), [""; 0]);
    }

    pub(super) fn remove(&self, version: &str, force: bool) -> anyhow::Result<Vec<String>> {
        self.run(Request::RemoveVersions { selector: format!("os@{version}"), force })
    }

    pub(super) fn keep_one(&self) -> Vec<&'static str> {
        let rule: Retention = "1".parse().unwrap();
        self.run(Request::KeepVersions { rule: Some(rule), image: None }).unwrap();
        ["1", "2", "3"].into_iter().filter(|version| self.id(version).is_some()).collect()
    }

    pub(super) fn reboot(&self, names: &[&str]) -> anyhow::Result<Vec<String>> {
        self.run(Request::Reboot(Box::new(Reboot {
            range: names.join(","),
            max_down: None,
            turn: Turn::default(),
            allowed: Vec::new(),
            no_wait: true,
            is_dry_run: false,
        })))
    }

    /// Returns what `status` reports, each with the number of its machines.
    pub(super) fn reported(&self) -> Vec<(ObstacleKind, usize)> {
        let fabric = self.fabric();
        let view = self.view(&fabric);
        let prospects = ColdStart::of(view.choices().unwrap()).prospects(&view.machines, &view);
        let findings = report(&view.machines, &prospects, Service::default());
        findings.iter().map(|finding| (finding.obstacle.kind(), finding.machines.len())).collect()
    }

    pub(super) fn key_of(&self, machine: &str) -> Option<fabric::id::Hash> {
        self.fabric().heads.get(&Head::member(&config::list::member_name(machine)))?.head.target
    }
}

/// Returns the harms for which a plan was refused.
pub(super) fn node_id(name: &str) -> NodeId {
    NodeId(Hash::of(name.as_bytes()))
}

/// Returns the arguments of `config set` for a file with this `text`.
pub(super) fn set_config(text: &str, allowed: &[Harm]) -> SetConfig {
    let folder = Folder::of_signed(one_text(text));
    SetConfig {
        source: Source::Disk { path: "cluster.toml".into(), folder, copied: None },
        checks: Checks::default(),
        parent: None,
        no_undo: false,
        subnet: None,
        allowed: allowed.to_vec(),
        waves: None,
    }
}

impl Target for &Bench {
    fn ask(&self, _: &Question) -> anyhow::Result<()> {
        Ok(())
    }

    fn heads(&self) -> anyhow::Result<Heads> {
        Ok(self.fabric().heads)
    }

    fn deliver(&self, fabric: &Fabric, change: Approved) -> anyhow::Result<Published> {
        publish(&self.store, fabric.trust_root, &change.into_publication())
    }
}

impl Lookups for &Bench {
    fn defect(&self, _: ObjectId, settings: &BootSettings<'_>) -> Option<String> {
        settings.arguments.contains("init=").then(|| "there is no such init".to_owned())
    }

    fn edition(&self, _: &Release) -> Option<u32> {
        None
    }

    fn serves_file(&self, file: &str) -> bool {
        file.starts_with("served/")
    }

    fn shim(&self, _: &Release, _: Option<&Path>) -> Option<Chain> {
        None
    }

    fn roots(&self, _: ObjectId, _: ObjectId) -> anyhow::Result<Option<Box<dyn RootPair>>> {
        Ok(None)
    }

    fn soft_reboot_obstacle(&self, _: &Release, _: &Release) -> Option<String> {
        None
    }

    fn restarting(&self, _: &LoadedConfig, _: &LoadedConfig) -> Option<BTreeSet<Option<String>>> {
        Some(BTreeSet::new())
    }

    fn history(&self) -> anyhow::Result<History> {
        History::of(&self.fabric())
    }

    fn read(&self, files: &ConfigurationFiles, settings: &Settings) -> anyhow::Result<Arc<Configuration>> {
        Configuration::read(files, settings).map(Arc::new)
    }

    fn review(&self, folder: Folder, settings: &Settings, _: Checks) -> anyhow::Result<Reviewed> {
        let config = LoadedConfig { configuration: self.read(&folder.files, settings)?, files: folder.files };
        Ok(Reviewed { config, errors: Vec::new(), faults: Vec::new(), remarks: Vec::new() })
    }

    fn secret(&self, _: &str) -> anyhow::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    fn new_secret(&self) -> anyhow::Result<Secret> {
        Secret::generate()
    }

    fn why_no_node(&self) -> anyhow::Error {
        Refused::NoNode("no node runs".into()).into()
    }

    fn boots(&self) -> anyhow::Result<BTreeMap<Mac, u32>> {
        Ok(self.machines.iter().filter_map(|machine| Some((machine.mac?, 1))).collect())
    }

    fn presence(&self) -> anyhow::Result<MemberPresence> {
        Ok(MemberPresence { waiting: self.waiting.clone(), ..MemberPresence::default() })
    }

    fn remembered_identities(&self) -> anyhow::Result<BTreeMap<NodeId, Identity>> {
        Ok(BTreeMap::new())
    }

    fn identities(&self, _: &[&WaitingStatus]) -> anyhow::Result<BTreeMap<NodeId, Identity>> {
        Ok(BTreeMap::new())
    }
}
