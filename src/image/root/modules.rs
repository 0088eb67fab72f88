//! Reads a root's kmod settings and its DKMS drivers.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use fabric::trust::Arch;
use linux::{file_head, root_dir};

use super::tree::Node;
use super::{Root, RootSource, firmware};

/// Most bytes that are read of a file of settings; a distribution's longest has 30 kB.
const MAX_SETTINGS: u64 = 1 << 20;
/// The directories above `modprobe.d` and `depmod.d`. A file hides those of the same name in later ones.
const PLACES: [&str; 4] = ["etc", "usr/local/lib", "usr/lib", "lib"];

impl Root {
    /// Reads the `*.conf` of the directories `NAME.d` for each of `names`. Returns paths and texts in the order in which
    /// kmod reads them (modprobe.d(5)).
    pub(crate) fn kmod_settings(&self, names: &[&str]) -> anyhow::Result<Vec<(String, String)>> {
        let mut chosen = BTreeMap::new();
        for name in names {
            for directory in PLACES.map(|place| format!("{place}/{name}.d/")) {
                let files = self.paths().filter_map(|path| Some((path.strip_prefix(&directory)?, path)));
                for (file, path) in files.filter(|(file, _)| file.ends_with(".conf") && !file.contains('/')) {
                    chosen.entry((name, file)).or_insert(path);
                }
            }
        }
        let paths: Vec<&str> = chosen.into_values().collect();
        let texts = self.texts(&paths)?;
        Ok(paths.into_iter().map(str::to_owned).zip(texts).collect())
    }

    /// Reads small files. One that does not exist, such as the target of a link to `/dev/null`, is empty.
    fn texts(&self, paths: &[&str]) -> anyhow::Result<Vec<String>> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if let RootSource::Directory(root) = &self.source {
            let read = |path: &&str| {
                let real = root_dir::real_path(root, path).ok().filter(|real| real.is_file())?;
                Some(file_head::read(&real, MAX_SETTINGS).map_err(|source| super::cannot_read(&real, source)))
            };
            return paths.iter().map(|path| Ok(text(&read(path).transpose()?.unwrap_or_default()))).collect();
        }
        let nodes = self.plan.by_name();
        let places: Vec<_> =
            paths.iter().map(|path| firmware::file(&nodes, (*path).to_owned()).map(Node::place)).collect();
        let mut found = HashMap::new();
        for (layer, file) in self.archives.iter().enumerate() {
            let Some(last) = places.iter().flatten().filter(|place| place.0 == layer).max() else { continue };
            let mut archive = file.read()?;
            while let Some((number, _)) = archive.next()?.filter(|(number, _)| *number <= last.1) {
                if places.contains(&Some((layer, number))) {
                    let bytes = archive.reader.head(MAX_SETTINGS).map_err(|source| file.refuse(source))?;
                    found.insert((layer, number), text(&bytes));
                }
            }
        }
        Ok(places
            .iter()
            .map(|place| place.and_then(|place| found.get(&place).cloned()).unwrap_or_default())
            .collect())
    }

    /// Returns the drivers that DKMS knows and has not installed for the kernel `version`.
    pub(crate) fn unbuilt_drivers(&self, version: &str, arch: Arch) -> BTreeSet<&str> {
        let entries = || self.paths().filter_map(|path| path.strip_prefix("var/lib/dkms/")?.split_once('/'));
        let link = format!("kernel-{version}-{arch}");
        let built: HashSet<_> = entries().filter(|(_, rest)| *rest == link).map(|(name, _)| name).collect();
        let known = entries().filter(|(_, rest)| rest.ends_with("/source")).map(|(name, _)| name);
        known.filter(|name| !built.contains(name)).collect()
    }

    /// Leaves out the index of the modules of kernel `version`, so that another can be added.
    pub(crate) fn leave_out_module_index(&mut self, version: &str) {
        let start = format!("lib/modules/{version}/modules.");
        let stays = |path: &[u8]| !path.trim_prefix(b"usr/").starts_with(start.as_bytes());
        self.found.retain(|member| stays(&member.path));
        self.plan.retain(stays);
        self.survey.module_paths.retain(|path| stays(path.as_bytes()));
    }

    /// Returns the paths of all members.
    fn paths(&self) -> impl Iterator<Item = &str> {
        self.members().filter_map(|(path, _)| std::str::from_utf8(path).ok())
    }
}
