//! Joins the modules of a kernel with those that a root has for it, and indexes them.
//!
//! An index must list exactly the modules beside it. DKMS indexes only its own modules in a root that gets its kernel
//! later, and some roots have modules that were copied in without running `depmod`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use linux::module_index::{ModuleIndex, ModuleName};
use linux::tool::DEPMOD;
use linux::{archive, elf, root_dir};
use tempfile::TempDir;

use super::family::IN_TREE;
use crate::cross;
use crate::kernel::Kernel;
use crate::space::TemporaryError;

/// The precedence of modules with the same name, unless the root's `depmod.d` sets one.
const SEARCH: &str = "search updates extra built-in weak-updates\n";

/// The files in a kernel's module directory. Maps each path in that directory to the real file that holds the content.
#[derive(Debug, Default)]
pub(super) struct Tree {
    files: BTreeMap<String, PathBuf>,
}

fn is_module(path: &str) -> bool {
    [".ko", ".ko.xz", ".ko.zst", ".ko.gz"].iter().any(|ending| path.ends_with(ending))
}

impl Tree {
    /// Lists the files of `kernel`.
    pub(super) fn of_kernel(kernel: &Kernel) -> anyhow::Result<Self> {
        Self::list(&kernel.modules, &|link| kernel.real_path(link))
    }

    /// Lists the files that `root`, a directory laid out like `/`, has for the kernel `version`.
    pub(super) fn of_root(root: &Path, version: &str) -> anyhow::Result<Self> {
        let root = fs::canonicalize(root).with_context(|| format!("cannot read `{}`", root.display()))?;
        let places =
            ["usr/lib", "lib"].map(|lib| root_dir::real_path(&root, format!("{lib}/modules/{version}")));
        let Some(directory) = places.into_iter().flatten().find(|place| place.is_dir()) else {
            return Ok(Self::default());
        };
        Self::list(&directory, &|link| {
            root_dir::real_path(&root, link.strip_prefix(&root).map_err(io::Error::other)?)
        })
    }

    /// Lists `top`. Links to modules are followed with `resolve`; other links lead to the kernel's source code.
    fn list(top: &Path, resolve: &dyn Fn(&Path) -> io::Result<PathBuf>) -> anyhow::Result<Self> {
        let mut files = BTreeMap::new();
        let mut open = vec![String::new()];
        while let Some(prefix) = open.pop() {
            let directory = top.join(&prefix);
            let context = || format!("cannot read `{}`", directory.display());
            for entry in fs::read_dir(&directory).with_context(context)? {
                let entry = entry.with_context(context)?;
                let Ok(name) = entry.file_name().into_string() else { continue };
                let kind = entry.file_type().with_context(context)?;
                let path = format!("{prefix}{name}");
                if kind.is_dir() {
                    open.push(format!("{path}/"));
                } else if kind.is_file() && path != "vmlinuz" {
                    files.insert(path, entry.path());
                } else if kind.is_symlink() && is_module(&path) {
                    files.extend(
                        resolve(&entry.path()).ok().filter(|real| real.is_file()).map(|real| (path, real)),
                    );
                }
            }
        }
        Ok(Self { files })
    }

    fn modules(&self) -> impl Iterator<Item = &str> {
        self.files.keys().map(String::as_str).filter(|path| is_module(path))
    }

    /// Returns the path and the file of each module.
    pub(super) fn module_files(&self) -> impl Iterator<Item = (&str, &Path)> {
        self.files
            .iter()
            .filter(|(path, _)| is_module(path))
            .map(|(path, file)| (path.as_str(), file.as_path()))
    }

    /// Refuses modules for another architecture than that of `kernel`. Checks only one of the in-tree modules, as a sample.
    pub(super) fn check_arch(&self, kernel: &Kernel) -> anyhow::Result<()> {
        let (own, added): (Vec<_>, Vec<_>) =
            self.module_files().partition(|(path, _)| path.starts_with(IN_TREE));
        own.into_iter().take(1).chain(added).try_for_each(|(path, file)| {
            let path = Path::new("lib/modules").join(&kernel.version).join(path);
            // Only the modules of the first stage have to be readable here.
            let head = archive::read(file, path.extension(), elf::MACHINE_HEAD as u64).unwrap_or_default();
            cross::check_elf(&path, "a module", &head, kernel.arch)
        })
    }

    /// Adds the modules of `other` that do not come with the kernel.
    pub(super) fn add_drivers_of(&mut self, other: &Self) {
        for (path, file) in
            other.files.iter().filter(|(path, _)| is_module(path) && !path.starts_with(IN_TREE))
        {
            self.files.entry(path.clone()).or_insert_with(|| file.clone());
        }
    }

    /// Whether its own index lists its modules.
    pub(super) fn is_indexed(&self) -> anyhow::Result<bool> {
        let directory = self.files.get("modules.dep").and_then(|file| file.parent());
        let index = directory.map(ModuleIndex::open).transpose()?.unwrap_or_default();
        Ok(self.modules().next().is_none() || self.matches(&index))
    }

    /// Whether `index` lists its modules and no others. A module of the kernel may be hidden by one of the same name.
    pub(super) fn matches(&self, index: &ModuleIndex) -> bool {
        let listed: BTreeSet<&str> = index.modules.values().map(|module| module.path.as_str()).collect();
        let is_hidden = |path: &str| {
            path.starts_with(IN_TREE)
                && ModuleName::of_path(path).is_some_and(|name| index.modules.contains_key(&name))
        };
        listed.iter().all(|path| self.files.contains_key(*path))
            && self.modules().all(|path| listed.contains(path) || is_hidden(path))
    }

    /// Makes these files, with a new index, the modules of `kernel`. `settings` is the text of the root's `depmod.d`.
    ///
    /// Returns false and changes nothing if `depmod` skips a module, as it does with a compression that it does not know.
    pub(super) fn install(&self, kernel: &mut Kernel, settings: &str) -> anyhow::Result<bool> {
        let base = TempDir::new().map_err(TemporaryError::from)?;
        let directory = base.path().join("lib/modules").join(&kernel.version);
        let conf = base.path().join("depmod.conf");
        let has_search = settings.lines().any(|line| line.split_whitespace().next() == Some("search"));
        fs::write(&conf, format!("{settings}\n{}", if has_search { "" } else { SEARCH }))
            .map_err(TemporaryError::from)?;
        self.lay_out(&directory).map_err(TemporaryError::from)?;
        DEPMOD
            .run([Path::new("-C"), &conf, Path::new("-b"), base.path(), Path::new(&kernel.version)])
            .context("cannot index the kernel modules of the image")?;
        let index = ModuleIndex::open(&directory)?;
        let is_complete =
            self.modules().filter_map(ModuleName::of_path).all(|name| index.modules.contains_key(&name));
        if is_complete {
            kernel.use_modules(directory, base);
        }
        Ok(is_complete)
    }

    /// Links to the modules, and copies the other files: `depmod` replaces some.
    fn lay_out(&self, directory: &Path) -> io::Result<()> {
        fs::create_dir_all(directory)?;
        for (path, file) in &self.files {
            let target = directory.join(path);
            target.parent().map_or(Ok(()), fs::create_dir_all)?;
            if is_module(path) {
                std::os::unix::fs::symlink(std::path::absolute(file)?, target)?;
            } else {
                fs::copy(file, target)?;
            }
        }
        Ok(())
    }
}
