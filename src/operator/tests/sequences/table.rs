//! The signed data of one computer, and the store that all computers share. So only heads can be missing.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bootfabric_operator::plan::Plan;
use bootfabric_operator::publish::{Fabric, Moment, Signer};
use bootfabric_operator::rollouts::Choices;
use config::configuration::{Configuration, one_text};
use config::list::{self, Secret};
use fabric::content::BlobRef;
use fabric::heads::Heads;
use fabric::id::{Hash, NodeId, ObjectId};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{Head, Operator, OperatorKey, RootKey, Settings, TrustRoot};
use model::builds;
use rollout::Rollout;
use tempfile::TempDir;

use crate::files::{Files, Init};
use crate::steps::OPERATORS;

/// The heads of a computer, and what they name.
pub struct Table {
    pub fabric: Fabric,
    pub settings: Settings,
    pub files: Files,
    pub configuration: Arc<Configuration>,
    pub rollouts: Vec<(String, Rollout)>,
}

impl Table {
    pub fn heads(&self) -> &Heads {
        &self.fabric.heads
    }

    pub fn choices(&self) -> Choices<'_> {
        Choices {
            heads: Cow::Borrowed(self.heads()),
            settings: self.settings.clone(),
            configuration: self.configuration.clone(),
            rollouts: self.rollouts.clone(),
        }
    }

    /// Returns the versions that `image ls` shows, with their releases.
    pub fn versions(&self) -> Vec<(String, ObjectId)> {
        builds::below(self.heads(), "version/").map(|(_, release, version)| (version, release)).collect()
    }

    /// Whether stores keep the files of `release`.
    pub fn has(&self, release: ObjectId) -> bool {
        builds::releases(self.heads()).any(|it| it == release)
    }

    pub fn has_conflict(&self) -> bool {
        self.heads().lost().next().is_some()
    }

    pub fn rollout(&self, group: &str) -> Option<&Rollout> {
        self.rollouts.iter().find(|(own, _)| own == group).map(|(_, rollout)| rollout)
    }
}

type Cache<K, V> = RefCell<BTreeMap<K, V>>;

/// The store, the keys, and the results that are expensive to compute again.
pub struct Shared {
    pub store: Store,
    pub operators: Vec<Operator>,
    /// Every part of every build.
    pub blob: BlobRef,
    trust_root: TrustRoot,
    settings: Cache<ObjectId, Settings>,
    files: Cache<Option<ObjectId>, Files>,
    /// The files that `config set` has replaced, by the id of its settings.
    replaced: Cache<ObjectId, Files>,
    configurations: Cache<Option<ObjectId>, Arc<Configuration>>,
    unsigned: Cache<Files, Arc<Configuration>>,
    secrets: Cache<u64, Secret>,
    slim: Cache<ObjectId, bool>,
    memberships: Cache<(Option<ObjectId>, NodeId, u64), bool>,
    _directory: TempDir,
}

impl Shared {
    pub fn new() -> Self {
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let options = StoreOptions { durable: false, ..StoreOptions::default() };
        let store = Store::open(directory.path(), options).unwrap();
        let root = RootKey::from_bytes(&[1; 32]);
        let mut operators = Vec::new();
        for (number, name) in (2..).zip(OPERATORS) {
            let key = OperatorKey::from_bytes(&[number; 32]);
            let grant = root.grant(key.public(), name).unwrap();
            operators.push(Operator::new(key, grant).unwrap());
        }
        Self {
            blob: store.add_bytes(b"any part").unwrap(),
            store,
            operators,
            trust_root: root.public(),
            settings: Cache::default(),
            files: RefCell::new([(None, Files::default())].into()),
            replaced: Cache::default(),
            configurations: Cache::default(),
            unsigned: Cache::default(),
            secrets: Cache::default(),
            slim: Cache::default(),
            memberships: Cache::default(),
            _directory: directory,
        }
    }

    /// Returns the table after `bootfabric init`.
    pub fn init(&self, private: bool) -> Rc<Table> {
        let empty = self.fabric(Heads::new(self.trust_root));
        let mut signer = Signer::at(&empty, &self.operators[0], Moment { seconds: Some(1), nonce: 0 });
        signer.settings(&Settings { private, ..Settings::default_for_bare_switch("test") }).unwrap();
        let mut heads = empty.heads.clone();
        signer.publication.merge_into(&mut heads).unwrap();
        self.put(&signer.publication.objects);
        self.table(heads)
    }

    /// Returns `before` with the heads of `plan`.
    pub fn publish(&self, before: &Rc<Table>, plan: &mut Plan) -> Rc<Table> {
        if plan.publication().heads.is_empty() {
            return before.clone();
        }
        self.publish_beside(before, plan)
    }

    /// The same as a new table, even if the plan has no heads.
    pub fn publish_beside(&self, before: &Table, plan: &mut Plan) -> Rc<Table> {
        self.put(&plan.publication().objects);
        // The plan has verified the signatures already.
        let mut heads = match plan.after.take() {
            Some(after) => {
                let id = after.heads.object(Head::CONFIG).unwrap();
                self.settings.borrow_mut().insert(id, after.settings);
                after.heads.into_owned()
            }
            None => before.heads().clone(),
        };
        plan.publication().merge_into(&mut heads).expect("a plan can be published");
        self.table(heads)
    }

    /// Returns what two computers have after they have met. That is `one` if `other` has no news.
    pub fn merge(&self, one: &Rc<Table>, other: &Table) -> Rc<Table> {
        let mut heads = one.heads().clone();
        for signed in other.heads().to_store() {
            // A head that loses is an error.
            let _ = heads.merge(&signed);
        }
        if heads.to_store() == one.heads().to_store() { one.clone() } else { self.table(heads) }
    }

    fn put(&self, objects: &[Vec<u8>]) {
        for object in objects {
            self.store.put_object(object).unwrap();
        }
    }

    fn fabric(&self, heads: Heads) -> Fabric {
        Fabric { store: self.store.clone(), trust_root: self.trust_root, heads }
    }

    fn table(&self, heads: Heads) -> Rc<Table> {
        let fabric = self.fabric(heads);
        let settings = self.settings_at(&fabric, fabric.heads.object(Head::CONFIG).unwrap());
        let read = || Arc::new(fabric.configuration(&settings).unwrap());
        let configuration = cached(&self.configurations, settings.configuration, read);
        let files = self.files.borrow()[&settings.configuration].clone();
        Rc::new(Table { rollouts: fabric.rollouts(), fabric, settings, files, configuration })
    }

    fn settings_at(&self, fabric: &Fabric, id: ObjectId) -> Settings {
        cached(&self.settings, id, || fabric.settings_at(id).unwrap())
    }

    /// Whether `files` have lost a conflict in `table`.
    pub fn have_lost(&self, table: &Table, files: &Files) -> bool {
        let mut lost = table.heads().lost_of(Head::CONFIG).iter().filter_map(|known| known.head.object());
        lost.any(|id| self.files.borrow()[&self.settings_at(&table.fabric, id).configuration] == *files)
    }

    /// Returns `files` as `config set` reads them.
    pub fn read(&self, files: &Files, settings: &Settings) -> Arc<Configuration> {
        let read = || Arc::new(Configuration::read(&one_text(&files.text()), settings).unwrap());
        cached(&self.unsigned, files.clone(), read)
    }

    /// Remembers that `settings` name `files`.
    pub fn note_files(&self, settings: &Settings, files: &Files) {
        self.files.borrow_mut().insert(settings.configuration, files.clone());
    }

    /// Returns the files that `settings` name.
    pub fn files_of(&self, settings: &Settings) -> Files {
        self.files.borrow()[&settings.configuration].clone()
    }

    /// Remembers that the settings `id` have replaced `files` with others.
    pub fn note_replaced(&self, id: ObjectId, files: &Files) {
        self.replaced.borrow_mut().insert(id, files.clone());
    }

    /// Returns the files that the settings of `table` have replaced, if `config set` has signed those.
    pub fn replaced_in(&self, table: &Table) -> Option<Files> {
        self.replaced.borrow().get(&table.heads().object(Head::CONFIG)?).cloned()
    }

    /// Remembers whether the build `release` is slim.
    pub fn note_build(&self, release: ObjectId, is_slim: bool) {
        self.slim.borrow_mut().insert(release, is_slim);
    }

    /// Whether the root of `release` has the program `init`.
    pub fn has_init(&self, release: ObjectId, init: Init) -> bool {
        init == Init::Optional && !self.slim.borrow()[&release]
    }

    /// Returns the secret with this number. A random one would change the hashes that decide conflicts.
    pub fn secret(&self, number: u64) -> Secret {
        cached(&self.secrets, number, || {
            let mut files = one_text("admit = 'listed'");
            files.insert("bootfabric.edition-0".into(), format!("{number:064x}").into_bytes());
            let settings = Settings { private: true, ..Settings::default_for_bare_switch("test") };
            Secret::of(&Configuration::read(&files, &settings).unwrap()).unwrap()
        })
    }

    /// Returns the key that members can derive for `machine`, if it has a membership.
    pub fn listed_key(&self, table: &Table, machine: &str) -> Option<NodeId> {
        let secret = Secret::of(&table.configuration)?;
        let known = table.heads().get(&Head::member(&list::member_name(machine)))?;
        let target: Hash = known.head.target?;
        let key = (table.settings.configuration, NodeId(target), list::key_generation(known));
        let is_derived = || secret.membership(table.heads(), machine).unwrap().is_none();
        cached(&self.memberships, key, is_derived).then_some(NodeId(target))
    }
}

fn cached<K: Ord, V: Clone>(cache: &Cache<K, V>, key: K, compute: impl FnOnce() -> V) -> V {
    cache.borrow_mut().entry(key).or_insert_with(compute).clone()
}
