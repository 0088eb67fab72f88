//! Answers the questions that a plan puts to a computer of the model.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use bootfabric_operator::cold_start::Contents;
use bootfabric_operator::cold_start::shims::Chain;
use bootfabric_operator::loaded::{History, LoadedConfig};
use bootfabric_operator::members::{MemberPresence, WaitingStatus};
use bootfabric_operator::plan::Refused;
use bootfabric_operator::request::Checks;
use bootfabric_operator::view::{Lookups, Reviewed, RootPair};
use config::configuration::Configuration;
use config::configuration::folder::Folder;
use config::list::Secret;
use config::review::boot::BootSettings;
use fabric::id::{NodeId, ObjectId};
use fabric::trust::{ConfigurationFiles, Release, Settings};
use linux::mac::Mac;
use model::identity::Identity;

use crate::files::{Init, hardware, mac};
use crate::planted::Planted;
use crate::table::{Shared, Table};

/// What one computer can look up.
pub struct Answers<'a> {
    pub shared: &'a Shared,
    /// The entries of its `config log`, the newest first.
    pub log: &'a [Rc<Table>],
    /// The keys of the machines that its node reaches.
    pub online: Vec<NodeId>,
    /// The number of the command. It stands for all that would be random.
    pub clock: u64,
    pub planted: Option<Planted>,
}

/// Says why `release` cannot boot with these kernel arguments.
fn defect(shared: &Shared, release: ObjectId, arguments: &str) -> Option<String> {
    let init =
        [Init::Missing, Init::Optional].into_iter().find(|init| arguments.contains(init.argument()))?;
    (!shared.has_init(release, init)).then(|| format!("the root lacks the program of {}", init.argument()))
}

/// What `status` knows about the releases of a table. No node has `up --files`.
pub struct Stored<'a> {
    pub shared: &'a Shared,
    pub table: &'a Table,
}

impl Contents for Stored<'_> {
    fn release(&self, id: ObjectId) -> Option<Release> {
        self.table.fabric.release(id).unwrap()
    }

    fn defect(&self, release: ObjectId, settings: &BootSettings<'_>) -> Option<String> {
        defect(self.shared, release, settings.arguments)
    }

    fn serves_file(&self, _: &str) -> bool {
        false
    }
}

impl Lookups for Answers<'_> {
    fn defect(&self, release: ObjectId, settings: &BootSettings<'_>) -> Option<String> {
        if self.planted == Some(Planted::ImaginesDefects) && settings.arguments.contains("init=") {
            return Some("any init is suspect".to_owned());
        }
        defect(self.shared, release, settings.arguments)
    }

    fn edition(&self, _: &Release) -> Option<u32> {
        None
    }

    fn serves_file(&self, _: &str) -> bool {
        self.planted == Some(Planted::ImaginesLoaders)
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
        let log = if self.planted == Some(Planted::EmptyLog) { &[] } else { self.log };
        Ok(History(log.iter().map(|table| (table.settings_id(), table.signed.clone())).collect()))
    }

    fn read(&self, files: &ConfigurationFiles, settings: &Settings) -> anyhow::Result<Arc<Configuration>> {
        Ok(self.shared.read(files, settings))
    }

    /// Checks no image, so the plan alone must refuse a version that is missing or cannot boot.
    fn review(&self, folder: Folder, settings: &Settings, _: Checks) -> anyhow::Result<Reviewed> {
        let config = LoadedConfig { configuration: self.read(&folder.files, settings)?, files: folder.files };
        Ok(Reviewed { config, errors: Vec::new(), faults: Vec::new(), remarks: Vec::new() })
    }

    fn secret(&self, _: &str) -> anyhow::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    fn new_secret(&self) -> anyhow::Result<Secret> {
        Ok(self.shared.secret(self.clock))
    }

    fn why_no_node(&self) -> anyhow::Error {
        Refused::NoNode("no node runs".into()).into()
    }

    fn boots(&self) -> anyhow::Result<BTreeMap<Mac, u32>> {
        let number = u32::try_from(self.clock)?;
        Ok(hardware().map(|machine| (mac(machine), number)).collect())
    }

    fn presence(&self) -> anyhow::Result<MemberPresence> {
        Ok(MemberPresence { online: self.online.clone(), ..MemberPresence::default() })
    }

    fn remembered_identities(&self) -> anyhow::Result<BTreeMap<NodeId, Identity>> {
        Ok(BTreeMap::new())
    }

    fn identities(&self, _: &[&WaitingStatus]) -> anyhow::Result<BTreeMap<NodeId, Identity>> {
        Ok(BTreeMap::new())
    }
}
