//! Plans which directories of container runtimes become [stores in memory](crate::container_stores).
//!
//! Here a store is the directory in which a runtime keeps its layers. It needs a mount, because an overlay root cannot hold them.

mod enroot;
mod runtimes;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use linux::root_dir::Node;
use model::paths::{ABOVE_LOWER, LOWER};

use super::sources::MAX_LINKS;
use super::{Planner, RUN_UNITS, Wanted, is_below, link_target};
use crate::container_stores::{has_layers, unit};
use crate::system::inquiry::Question;
use crate::system::live::systemd::unit_of;
use crate::system::units;
use runtimes::{CONTAINERD, DOCKER, K3S, RKE2, RUNTIMES};

/// The part of Podman's default directory that has all its layers.
const GRAPH_ROOT: &str = "/var/lib/containers/storage";

/// The file by which an agent of k3s or RKE2 proves its name. Its server refuses that name with any other password.
const NODE_PASSWORD: &str = "/etc/rancher/node/password";

/// What `config check` needs to know about the runtimes of an image.
#[derive(Debug, Default)]
pub(in crate::system) struct Stores {
    /// The runtimes' directories that are on no other filesystem than the root.
    pub(in crate::system) on_root: Vec<String>,
    /// What may not work, with the remedy.
    pub(in crate::system) warnings: Vec<String>,
}

impl Planner<'_> {
    /// Plans a mount for each runtime that the machine may have, unless the configuration gives it another place.
    pub(super) fn containers(&mut self) {
        self.enroot();
        // Write no unit without systemd: programs conclude from `/run/systemd/system` that systemd runs (sd_booted(3)).
        if !units::starts_with_systemd(self) {
            return;
        }
        let mut points = self.mount_points();
        for entry in self.system.scratch.values() {
            points.extend(entry.mount.iter().chain(entry.directories.keys()).cloned());
        }
        self.plan.stores = self.review_stores(&points);
        let mut stores = self.wanted_stores(&points);
        stores.retain(|store| {
            !points.iter().any(|point| is_below(point, store))
                && ![LOWER, ABOVE_LOWER]
                    .iter()
                    .any(|top| has_layers(self.root.at(top), &format!("{top}{store}")))
        });
        for store in &stores {
            if self.plan.stores.on_root.contains(store) {
                self.ask(Question::Store(store.clone()));
            }
            if stores.iter().any(|other| other != store && is_below(store, other)) {
                continue;
            }
            let name = unit_of(store, "mount");
            self.want(format!("{RUN_UNITS}/{name}"), Wanted::text(unit(store)));
            let link = Node::Link(format!("../{name}"));
            self.want(format!("{RUN_UNITS}/local-fs.target.wants/{name}"), Wanted::new(link));
        }
    }

    /// Returns the directories on the root in which a runtime may store layers.
    fn wanted_stores(&self, points: &[String]) -> BTreeSet<String> {
        let is_booting = self.root.mounted.is_empty();
        let mut stores = BTreeSet::new();
        for runtime in &RUNTIMES {
            let is_installed = runtime.is_installed(self);
            if !is_installed && self.system.packages.is_empty() {
                continue;
            }
            // A setting that is not read here may lead back to the default.
            for store in [runtime.default_store(), runtime.store(self)] {
                let Some(store) = self.on_root(&store, points) else { continue };
                // A package may install any runtime, but only a boot mounts a store.
                let path = format!("{RUN_UNITS}/{}", unit_of(&store, "mount"));
                if is_installed || is_booting || self.backup.nodes.contains_key(&path) {
                    stores.insert(store);
                }
            }
        }
        stores
    }

    /// Follows the links in `directory`. Returns `None` if it leads to a file, or to another filesystem than the root.
    /// Never accesses another filesystem, because its server may be offline. `points` are the planned mount points.
    fn on_root(&self, directory: &str, points: &[String]) -> Option<String> {
        let mut directory = link_target("/", directory);
        'links: for _ in 0..MAX_LINKS {
            let mut paths: Vec<&str> = Path::new(&directory).ancestors().filter_map(Path::to_str).collect();
            paths.pop();
            let is_mount = |path: &&str| {
                points.iter().any(|point| Path::new(point) == Path::new(path))
                    || self.has_mount_unit(path)
                    || *path != directory && self.root.mounted.contains(*path)
            };
            if paths.is_empty() || paths.iter().any(is_mount) || directory.contains(char::is_control) {
                return None;
            }
            for path in paths.into_iter().rev() {
                match self.given(path) {
                    Node::Nothing | Node::Directory(_) => {}
                    Node::Link(target) => {
                        let mut real = PathBuf::from(link_target(path, &target));
                        real.extend(Path::new(&directory).strip_prefix(path).ok()?);
                        directory = real.to_str()?.to_owned();
                        continue 'links;
                    }
                    Node::File { .. } | Node::Special => return None,
                }
            }
            return Some(directory);
        }
        None
    }

    /// Whether the image or the configuration has a unit for this mount point, or masks it.
    fn has_mount_unit(&self, point: &str) -> bool {
        let name = unit_of(point, "mount");
        let mut files = units::DIRECTORIES.iter().map(|units| self.given(&format!("{units}/{name}")));
        self.system.units.contains_key(&name)
            || files.any(|file| matches!(file, Node::File { .. } | Node::Link(_)))
    }

    /// Collects the stores that are on the root, and the warnings for `config check`.
    fn review_stores(&self, points: &[String]) -> Stores {
        let mut stores = Stores::default();
        for runtime in RUNTIMES.iter().filter(|runtime| runtime.is_installed(self)) {
            let Some(store) = self.on_root(&runtime.store(self), points) else { continue };
            let inner: Vec<&str> =
                points.iter().map(String::as_str).filter(|point| is_below(point, &store)).collect();
            if inner.is_empty() {
                stores.on_root.push(store);
            } else if !inner.contains(&GRAPH_ROOT) {
                stores.warnings.push(format!(
                    "{store} stays on the root, because {} is mounted in it, and an overlay root cannot hold the \
                     layers of containers: put all of {store} on the disk",
                    inner.join(" and ")
                ));
            }
        }
        if DOCKER.is_installed(self) {
            let docker = DOCKER.store(self);
            let containerd = CONTAINERD.store(self);
            if points.iter().any(|point| is_below(&docker, point)) && stores.on_root.contains(&containerd) {
                stores.warnings.push(format!(
                    "Docker 29 and later keep images and layers in {containerd}, which stays on the root: put it \
                     on a disk like {docker}"
                ));
            }
        }
        if (K3S.is_installed(self) || RKE2.is_installed(self)) && !self.keeps_node_password() {
            stores.warnings.push(format!(
                "k3s and RKE2 cannot rejoin after a reboot that loses {NODE_PASSWORD}: list /etc/rancher/node in \
                 `directories` with `keep = true`, or set that file in `files`"
            ));
        }
        stores
    }

    fn keeps_node_password(&self) -> bool {
        let kept = self.system.scratch.values().filter(|entry| entry.keep);
        let on_disks = kept.flat_map(|entry| entry.mount.iter().chain(entry.directories.keys()));
        let mut points = on_disks.chain(self.system.mounts.keys());
        self.given(NODE_PASSWORD) != Node::Nothing
            || self.system.files.contains_key(NODE_PASSWORD)
            || points.any(|point| is_below(NODE_PASSWORD, point))
    }
}

#[cfg(test)]
mod tests;
