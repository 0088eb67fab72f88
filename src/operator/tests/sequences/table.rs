//! The signed heads of one computer, and the object store. All computers share that store, so only heads can be missing.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bootfabric_operator::conflicts::{self, Conflict};
use bootfabric_operator::publish::{Fabric, Moment, Publication, Signer};
use bootfabric_operator::rollouts::Choices;
use config::configuration::{Configuration, one_text, stored};
use config::list::{self, Secret};
use fabric::content::BlobRef;
use fabric::heads::Heads;
use fabric::id::{Hash, NodeId, ObjectId};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{
    AdmissionKey, ConfigurationFiles, Head, Operator, OperatorKey, RootKey, Settings, SignedSettings,
    TrustRoot, Verified,
};
use model::builds;
use model::identity::policy::Admit;
use model::settings::configuration_files;
use rollout::Rollout;
use tempfile::TempDir;

use crate::files::{Files, Init};
use crate::steps::OPERATORS;

/// The heads of a computer, and what they name.
pub struct Table {
    pub fabric: Fabric,
    pub settings: Settings,
    /// The settings with their signer.
    pub signed: Verified<Settings>,
    pub files: Files,
    pub configuration: Arc<Configuration>,
    pub rollouts: Vec<(String, Rollout)>,
}

impl Table {
    pub fn heads(&self) -> &Heads {
        &self.fabric.heads
    }

    pub fn settings_id(&self) -> ObjectId {
        self.heads().object(Head::CONFIG).unwrap()
    }

    /// Returns the files that go in waves.
    pub fn candidate(&self, shared: &Shared) -> Option<Files> {
        let candidate = self.fabric.pending_waves()?.target_candidate()?;
        let signed = shared.settings_at(bootfabric_operator::waves::object_id(candidate.settings));
        Some(shared.files_of(&signed.statement))
    }

    /// Returns the conflicts that `status` and `conflict ls` show.
    pub fn conflicts(&self) -> Vec<Conflict> {
        conflicts::list(self.heads(), &self.fabric.store, self.fabric.trust_root)
    }

    pub fn choices(&self) -> Choices<'_> {
        Choices {
            heads: Cow::Borrowed(self.heads()),
            settings: self.settings.clone(),
            configuration: self.configuration.clone(),
            rollouts: self
                .rollouts
                .iter()
                .map(|(group, rollout)| (group.as_str().into(), rollout.clone()))
                .collect(),
        }
    }

    /// Returns the versions that `image ls` shows, with their releases.
    pub fn versions(&self) -> Vec<(String, ObjectId)> {
        builds::with_prefix(self.heads(), "version/")
            .map(|(_, release, version)| (version, release))
            .collect()
    }

    /// Returns the version of the build that comes so many builds `later`.
    pub fn next_version(&self, later: u32) -> String {
        let numbers = self.versions().into_iter().filter_map(|(version, _)| version.parse::<u32>().ok());
        (numbers.max().unwrap_or(0) + later).to_string()
    }

    /// Whether stores keep the files of `release`.
    pub fn has(&self, release: ObjectId) -> bool {
        builds::releases(self.heads()).any(|known| known == release)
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
    /// Whether the build that is being planned is slim. Only its plan knows its id.
    pub is_next_build_slim: Cell<bool>,
    trust_root: TrustRoot,
    settings: Cache<ObjectId, Verified<Settings>>,
    /// The facts of each text that a command has had.
    files: Cache<ConfigurationFiles, Files>,
    /// The files that a change has replaced, by the id of its settings.
    replaced: Cache<ObjectId, Files>,
    signed_files: Cache<Option<ObjectId>, Rc<ConfigurationFiles>>,
    configurations: Cache<ConfigurationFiles, Arc<Configuration>>,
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
            files: RefCell::new(
                [ConfigurationFiles::new(), one_text("")].map(|empty| (empty, Files::default())).into(),
            ),
            replaced: Cache::default(),
            configurations: Cache::default(),
            signed_files: Cache::default(),
            secrets: Cache::default(),
            slim: Cache::default(),
            is_next_build_slim: Cell::default(),
            memberships: Cache::default(),
            _directory: directory,
        }
    }

    /// Returns the table after `bootfabric init`. Members vouch unless the fabric is `private`.
    pub fn init(&self, private: bool) -> Rc<Table> {
        let empty = self.fabric(Heads::new(self.trust_root));
        let mut signer = Signer::at(&empty, &self.operators[0], Moment { seconds: Some(1), nonce: 0 });
        signer.settings(&Settings { private: true, ..Settings::default_for_bare_switch("test") }).unwrap();
        let admit = if private { Admit::Operator } else { Admit::Members };
        signer.head(Admit::HEAD.to_owned(), Some(admit.target())).unwrap();
        if !private {
            for (name, target) in AdmissionKey::from_bytes(&[9; 32]).heads() {
                signer.head(name, Some(target)).unwrap();
            }
        }
        let mut heads = empty.heads.clone();
        signer.publication.merge_into(&mut heads).unwrap();
        self.put(&signer.publication.objects);
        self.table(heads)
    }

    /// Returns `before` with the heads of `publication`.
    pub fn publish(&self, before: &Rc<Table>, publication: &Publication) -> Rc<Table> {
        if publication.heads.is_empty() {
            return before.clone();
        }
        self.put(&publication.objects);
        let mut heads = before.heads().clone();
        publication.merge_into(&mut heads).expect("a plan can be published");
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
        Fabric::new(self.store.clone(), self.trust_root, heads)
    }

    fn table(&self, heads: Heads) -> Rc<Table> {
        let fabric = self.fabric(heads);
        let signed = self.settings_at(fabric.heads.object(Head::CONFIG).unwrap());
        let settings = signed.statement.clone();
        let configuration = self.read(&self.signed_files(&settings), &settings);
        let files = self.files_of(&settings);
        let rollouts =
            fabric.rollouts().into_iter().map(|(scope, rollout)| (scope.into(), rollout)).collect();
        Rc::new(Table { rollouts, fabric, settings, signed, files, configuration })
    }

    fn settings_at(&self, id: ObjectId) -> Verified<Settings> {
        cached(&self.settings, id, || {
            let signed = SignedSettings::decode(&self.store.object(&id).unwrap()).unwrap();
            signed.verify_signer(&self.trust_root).unwrap()
        })
    }

    fn signed_files(&self, settings: &Settings) -> Rc<ConfigurationFiles> {
        let read = || Rc::new(configuration_files(&self.store, settings).unwrap());
        cached(&self.signed_files, settings.configuration, read)
    }

    /// Returns what `files` say. All files of the model are valid.
    pub fn read(&self, files: &ConfigurationFiles, settings: &Settings) -> Arc<Configuration> {
        let read = || Arc::new(Configuration::read(files, settings).unwrap());
        cached(&self.configurations, files.clone(), read)
    }

    /// Remembers the facts of `files`, which a command is about to sign.
    pub fn note_files(&self, files: &Files) {
        self.files.borrow_mut().insert(one_text(&files.text()), files.clone());
    }

    /// Returns the files that `settings` name.
    fn files_of(&self, settings: &Settings) -> Files {
        self.files.borrow()[&*stored::as_written(&self.signed_files(settings))].clone()
    }

    /// Remembers that the settings `id` have replaced `files` with others.
    pub fn note_replaced(&self, id: ObjectId, files: &Files) {
        self.replaced.borrow_mut().insert(id, files.clone());
    }

    /// Returns the files that the settings of `table` have replaced, if `config set` has signed those.
    pub fn replaced_in(&self, table: &Table) -> Option<Files> {
        self.replaced.borrow().get(&table.settings_id()).cloned()
    }

    /// Remembers whether the build `release` is slim.
    pub fn note_build(&self, release: ObjectId, is_slim: bool) {
        self.slim.borrow_mut().insert(release, is_slim);
    }

    /// Whether the root of `release` has the program `init`.
    pub fn has_init(&self, release: ObjectId, init: Init) -> bool {
        let is_slim = self.slim.borrow().get(&release).copied().unwrap_or(self.is_next_build_slim.get());
        init == Init::Optional && !is_slim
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
