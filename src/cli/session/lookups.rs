//! Implements [`Lookups`]: the I/O that planning needs from the local store, node and files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use config::configuration::Configuration;
use config::configuration::folder::Folder;
use config::configuration::system::Os;
use config::list::Secret;
use config::review::boot::BootSettings;
use fabric::id::{NodeId, ObjectId};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{ConfigurationFiles, Release, Settings};
use image::accounts::PackedRoot;
use image::shim::read_chain;
use linux::mac::Mac;
use machine::soft_reboot::obstacles::{self, Blobs};
use model::identity::Identity;
use node::control::status::Status;
use node::control::{Request, ask_node};
use node::defects::DefectFinder;
use operator::cold_start::shims::Chain;
use operator::loaded::{History, LoadedConfig};
use operator::members::{MemberPresence, WaitingStatus};
use operator::plan::Refused;
use operator::publish::Fabric;
use operator::request::Checks;
use operator::view::{Lookups, Reviewed, RootPair};

use crate::cli::session::Session;
use crate::cli::{config as files, member, owners};

/// Answers a plan's [`Lookups`] for one fabric from this computer.
pub(super) struct LocalLookups<'a> {
    session: &'a Session,
    fabric: &'a Fabric,
    defects: DefectFinder,
}

impl<'a> LocalLookups<'a> {
    pub(super) fn new(session: &'a Session, fabric: &'a Fabric) -> Self {
        Self { session, fabric, defects: DefectFinder::new(fabric.store.clone(), fabric.trust_root) }
    }
}

struct PackedRoots {
    old: PackedRoot,
    new: PackedRoot,
}

impl RootPair for PackedRoots {
    fn os(&self) -> &Os {
        &self.old.os
    }

    fn shifts_in(&self, path: &str) -> Vec<String> {
        self.old.shifts_in(path, &self.new)
    }
}

impl Lookups for LocalLookups<'_> {
    fn defect(&self, release: ObjectId, settings: &BootSettings<'_>) -> Option<String> {
        self.defects.find(release, settings)
    }

    fn edition(&self, release: &Release) -> Option<u32> {
        image::versions::edition(&self.fabric.store, release)
    }

    fn serves_file(&self, file: &str) -> bool {
        // If the node does not answer, assume that it serves the file.
        self.session.target.node.ask(&Request::ServesFile { file: file.to_owned() }, None).unwrap_or(true)
    }

    fn shim(&self, release: &Release, new_blobs: Option<&Path>) -> Option<Chain> {
        read_chain(&[&self.fabric.store], release).or_else(|| {
            let built = Store::open_reader(new_blobs?, StoreOptions::default()).ok()?;
            read_chain(&[&built, &self.fabric.store], release)
        })
    }

    fn roots(&self, old: ObjectId, new: ObjectId) -> anyhow::Result<Option<Box<dyn RootPair>>> {
        let Some((old, new)) = owners::open(self.fabric, old)?.zip(owners::open(self.fabric, new)?) else {
            return Ok(None);
        };
        Ok(Some(Box::new(PackedRoots { old, new })))
    }

    fn soft_reboot_obstacle(&self, old: &Release, new: &Release) -> Option<String> {
        let check = || {
            obstacles::check_releases(old, new)?;
            Blobs::find(&self.fabric.store, old, new).map_or(Ok(()), |blobs| blobs.check())
        };
        check().err().map(|why: anyhow::Error| format!("{why:#}"))
    }

    fn restarting(&self, now: &LoadedConfig, next: &LoadedConfig) -> Option<BTreeSet<Option<String>>> {
        files::restarting(self.fabric, now, next, &self.session.roots)
    }

    fn history(&self) -> anyhow::Result<History> {
        History::of(self.fabric)
    }

    fn read(&self, files: &ConfigurationFiles, settings: &Settings) -> anyhow::Result<Arc<Configuration>> {
        self.fabric.read(files, settings).map(Arc::new)
    }

    fn review(&self, folder: Folder, settings: &Settings, checks: Checks) -> anyhow::Result<Reviewed> {
        files::review(folder, Some(self.fabric), settings, checks, &self.session.roots)
    }

    fn secret(&self, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
        self.session.secrets.fetch(name)
    }

    fn new_secret(&self) -> anyhow::Result<Secret> {
        Secret::generate()
    }

    fn why_no_node(&self) -> anyhow::Error {
        let target = &self.session.target;
        let answer = target
            .refuse_other_node(self.fabric)
            .and_then(|()| ask_node::<Status>(&target.node.state, &Request::STATUS, None));
        answer.err().unwrap_or_else(|| {
            Refused::NoNode("the node on this computer has another store: leave out --store".to_owned())
                .into()
        })
    }

    fn boots(&self) -> anyhow::Result<BTreeMap<Mac, u32>> {
        let known: BTreeMap<String, u32> = self.session.target.node.ask(&Request::Boots, None).context(
        "cannot ask the node for the boots of the machines; if it is older than this command, run `bootfabric node upgrade`",
    )?;
        Ok(known.into_iter().filter_map(|(mac, boot)| Some((mac.parse().ok()?, boot))).collect())
    }

    fn presence(&self) -> anyhow::Result<MemberPresence> {
        self.session.target.presence(self.fabric)
    }

    fn remembered_identities(&self) -> anyhow::Result<BTreeMap<NodeId, Identity>> {
        Ok(member::identities::remembered(&self.session.target.home()?))
    }

    fn identities(&self, waiting: &[&WaitingStatus]) -> anyhow::Result<BTreeMap<NodeId, Identity>> {
        Ok(member::identities::ask(waiting, self.fabric.settings_with_port()?.http_port))
    }
}
