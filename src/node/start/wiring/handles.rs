//! Builds the readers and handles that several tasks share.

use std::sync::Arc;

use super::Wiring;
use crate::content::choice::Catalog;
use crate::content::fetch::Fetcher;
use crate::content::holders::Holders;
use crate::control::status::reader::StatusReader;
use crate::own::next_boot::BootPlanner;
use crate::peers::heads::HeadsLock;
use crate::peers::publish::Publisher;
use crate::peers::settings::SettingsClient;
use crate::serve::missing_files::FileFinder;
use crate::tables::SwarmView;
use crate::transfer::distant::DistantFetcher;

impl Wiring {
    pub(super) fn view(&self) -> Arc<dyn SwarmView> {
        Arc::new(self.swarm.clone())
    }

    pub(super) fn fetcher(&self) -> Fetcher {
        Fetcher {
            store: self.store.clone(),
            role: self.options.role,
            swarm: self.swarm.clone(),
            exchange: self.exchange.clone(),
            distant: self.distant(),
            holders: self.holders(),
            events: self.events.clone(),
            root_reports: self.root_reports.clone(),
            trust_root: self.options.trust_root,
            releases: self.read.releases(),
            members: self.read.members.clone(),
            connected: self.read.connected.clone(),
            refused: self.read.refused.clone(),
        }
    }

    pub(super) fn distant(&self) -> DistantFetcher {
        DistantFetcher { swarm: self.swarm.clone(), exchange: self.exchange.clone(), key: self.key.clone() }
    }

    pub(super) fn holders(&self) -> Holders {
        Holders {
            swarm: self.swarm.clone(),
            rack: self.options.rack().to_owned(),
            own: self.read.release.clone(),
            in_use: self.read.in_use.clone(),
            reports: self.read.reports.clone(),
        }
    }

    pub(super) fn catalog(&self) -> Catalog {
        Catalog {
            swarm: self.swarm.clone(),
            heads: self.read.heads.clone(),
            settings: self.read.settings.clone(),
            rollouts: self.read.rollouts.clone(),
            least_epoch: self.options.epoch,
        }
    }

    pub(super) fn planner(&self) -> BootPlanner {
        BootPlanner {
            options: Arc::clone(&self.options),
            fetcher: self.fetcher(),
            catalog: self.catalog(),
            members: self.read.members.clone(),
            lease: self.read.lease.clone(),
        }
    }

    pub(super) fn publisher(&self, settings: SettingsClient, lock: HeadsLock) -> Publisher {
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
            started: tokio::time::Instant::now(),
            turn: Arc::clone(&self.publishing),
        }
    }

    pub(super) fn file_finder(&self) -> FileFinder {
        FileFinder { own: self.own_files.clone(), swarm: self.view(), holders: self.topics.get() }
    }

    pub(super) fn status(&self) -> StatusReader {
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
            silent_router: self.read.silent_router.clone(),
            boots: self.read.boots.clone(),
            fault_reports: self.topics.get(),
            states: self.topics.get(),
            other_devices: self.topics.get(),
            applicants: self.topics.get(),
            refusals: self.topics.get(),
            files: self.file_finder(),
            has_restarted: self.has_restarted,
        }
    }
}
