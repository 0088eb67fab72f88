//! The index of a kernel's modules, as `depmod` writes it (modules.dep(5)).
//!
//! The image builder chooses modules by it, the first stage loads them by it. Lines that cannot be read are skipped: a
//! missing module is reported by name when it is needed. No path leads out of the directory of the index.

mod alias;
pub mod rules;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::path::Path;

use anyhow::{Context, ensure};

use crate::file_head;

/// The file that lists the aliases of the network drivers that a first stage omits, in the format of `modules.alias`.
pub const LEFT_OUT: &str = "modules.left-out";

/// Largest index file that is read, in bytes; `modules.alias` of a distribution's kernel has about 2 MB.
pub const MAX_FILE: u64 = 32 << 20;

/// How deep soft dependencies may refer to one another; real ones are one or two deep.
const MAX_DEPTH: usize = 16;

/// The name of a module, with `_` for `-`: the kernel and its tools treat the two alike.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ModuleName(String);

impl ModuleName {
    /// Normalises a name.
    pub fn new(text: &str) -> Self {
        Self(text.replace('-', "_"))
    }

    /// Returns the name of the module in the file `path`: the file's name up to its first `.`.
    pub fn of_path(path: &str) -> Option<Self> {
        let stem = path.rsplit('/').next()?.split('.').next()?;
        (!stem.is_empty()).then(|| Self::new(stem))
    }

    /// Returns the normalised name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ModuleName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A loadable module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Module {
    /// The module's file, relative to the directory of the index.
    pub path: String,
    /// All modules that this one needs, the nearest first; they are loaded in the opposite order.
    pub needs: Vec<ModuleName>,
}

/// Modules or aliases to load before and after a module, if they exist.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SoftDependencies {
    /// To load before it.
    pub before: Vec<ModuleName>,
    /// To load after it.
    pub after: Vec<ModuleName>,
}

/// The index of one kernel's modules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ModuleIndex {
    /// The modules that are files.
    pub modules: BTreeMap<ModuleName, Module>,
    /// Modules that the kernel itself contains.
    pub builtin: BTreeSet<ModuleName>,
    /// Patterns and the modules that they stand for, in the order of the file.
    pub aliases: Vec<(String, ModuleName)>,
    /// The soft dependencies of the modules that have any.
    pub soft: BTreeMap<ModuleName, SoftDependencies>,
}

impl ModuleIndex {
    /// Reads the index in `directory` (`lib/modules/VERSION`). A file that is missing counts as empty.
    pub fn open(directory: &Path) -> anyhow::Result<Self> {
        let read = |name| read(&directory.join(name));
        Ok(Self::parse(
            &read("modules.dep")?,
            &read("modules.alias")?,
            &read("modules.softdep")?,
            &read("modules.builtin")?,
        ))
    }

    /// Reads the index of the kernel version `running` below `root` (`/lib/modules`).
    /// It is empty if there are no modules at all: such a kernel has its drivers built in.
    pub fn of_kernel(root: &Path, running: &str) -> anyhow::Result<Self> {
        let directory = root.join(running);
        if !directory.is_dir() {
            let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
            let mut carried: Vec<_> =
                entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
            carried.sort();
            ensure!(
                carried.is_empty(),
                "the first stage carries modules for {}, but the running kernel is {running}",
                carried.join(", ")
            );
        }
        Self::open(&directory)
    }

    /// Reads the texts of the four files.
    pub fn parse(dep: &str, alias: &str, softdep: &str, builtin: &str) -> Self {
        let mut index = Self::default();
        for (path, needs) in dep.lines().filter_map(|line| line.split_once(':')) {
            let plain = path.split('/').all(|part| !matches!(part, "" | "." | "..")) && !path.contains('\0');
            if let Some(name) = ModuleName::of_path(path).filter(|_| plain) {
                let needs = needs.split_whitespace().filter_map(ModuleName::of_path).collect();
                index.modules.insert(name, Module { path: path.to_owned(), needs });
            }
        }
        for line in alias.lines() {
            if let ["alias", pattern, name] = line.split_whitespace().collect::<Vec<_>>()[..] {
                index.aliases.push((pattern.to_owned(), ModuleName::new(name)));
            }
        }
        for line in softdep.lines() {
            let mut words = line.split_whitespace();
            let (Some("softdep"), Some(name)) = (words.next(), words.next()) else { continue };
            let soft = index.soft.entry(ModuleName::new(name)).or_default();
            let mut list = None;
            for word in words {
                match word {
                    "pre:" => list = Some(&mut soft.before),
                    "post:" => list = Some(&mut soft.after),
                    _ => list.iter_mut().for_each(|list| list.push(ModuleName::new(word))),
                }
            }
        }
        index.builtin = builtin.lines().filter_map(|line| ModuleName::of_path(line.trim())).collect();
        index
    }

    /// Returns the module called `name`, or else those with exactly this alias.
    pub fn named(&self, name: &ModuleName) -> Vec<ModuleName> {
        if self.modules.contains_key(name) {
            return vec![name.clone()];
        }
        let aliases = self.aliases.iter().filter(|(pattern, _)| ModuleName::new(pattern) == *name);
        aliases.map(|(_, module)| module.clone()).filter(|module| self.modules.contains_key(module)).collect()
    }

    /// Returns the modules for a device or service with this modalias.
    pub fn matching(&self, modalias: &str) -> Vec<ModuleName> {
        let mut names: Vec<ModuleName> = Vec::new();
        for (pattern, name) in &self.aliases {
            if alias::matches(pattern, modalias) && !names.contains(name) {
                names.push(name.clone());
            }
        }
        names
    }

    /// Returns what to load for `name`, in this order; `None` if there is no such module.
    /// Soft dependencies that are missing are left out.
    pub fn load_order(&self, name: &ModuleName) -> Option<Vec<(&ModuleName, &Module)>> {
        self.modules.get_key_value(name)?;
        let mut order = LoadOrder { index: self, order: Vec::new(), seen: HashSet::new() };
        order.add(name, 0);
        Some(order.order)
    }
}

/// A depth-first walk that visits each module once, so that cycles end.
struct LoadOrder<'a> {
    index: &'a ModuleIndex,
    order: Vec<(&'a ModuleName, &'a Module)>,
    seen: HashSet<&'a ModuleName>,
}

impl<'a> LoadOrder<'a> {
    fn add(&mut self, name: &ModuleName, depth: usize) {
        let Some((name, module)) = self.index.modules.get_key_value(name) else { return };
        if depth > MAX_DEPTH || !self.seen.insert(name) {
            return;
        }
        let soft = self.index.soft.get(name);
        for before in soft.into_iter().flat_map(|soft| &soft.before).chain(module.needs.iter().rev()) {
            self.add(before, depth + 1);
        }
        self.order.push((name, module));
        for after in soft.into_iter().flat_map(|soft| &soft.after) {
            self.add(after, depth + 1);
        }
    }
}

/// Reads one file of an index. A missing file counts as empty.
pub fn read(path: &Path) -> anyhow::Result<String> {
    match file_head::read(path, MAX_FILE) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
        Err(source) => {
            Err(source).with_context(|| format!("cannot read the module index `{}`", path.display()))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DEP: &str = "\
kernel/drivers/net/virtio_net.ko: kernel/drivers/net/net_failover.ko kernel/net/core/failover.ko
kernel/drivers/net/net_failover.ko: kernel/net/core/failover.ko
kernel/net/core/failover.ko:
kernel/fs/btrfs/btrfs.ko.xz: kernel/lib/raid6/raid6_pq.ko.xz
kernel/lib/raid6/raid6_pq.ko.xz:
kernel/lib/libcrc32c.ko.zst:
/etc/passwd.ko:
kernel/../../evil.ko:
";
    const ALIAS: &str = "# comment\nalias virtio:d00000001v* virtio_net\nalias fs-btrfs btrfs\nalias pci*:v* failover\nalias broken\n";
    const SOFT: &str = "softdep btrfs pre: libcrc32c missing post: failover\nsoftdep failover pre: btrfs\n";

    fn index() -> ModuleIndex {
        ModuleIndex::parse(DEP, ALIAS, SOFT, "kernel/fs/ext4/ext4.ko\n\n")
    }

    fn order(name: &str) -> Option<Vec<String>> {
        let index = index();
        let order = index.load_order(&ModuleName::new(name))?;
        Some(order.into_iter().map(|(name, _)| name.to_string()).collect())
    }

    #[test]
    fn dependencies_are_loaded_first() {
        assert_eq!(order("raid6-pq").unwrap(), ["raid6_pq"]);
        assert_eq!(order("btrfs").unwrap(), ["libcrc32c", "raid6_pq", "btrfs", "failover"]);
        let virtio = order("virtio-net").unwrap();
        let place = |name: &str| virtio.iter().position(|other| other == name).unwrap();
        assert!(place("failover") < place("net_failover") && place("net_failover") < place("virtio_net"));
        assert_eq!(order("absent"), None);
    }

    #[test]
    fn paths_that_leave_the_directory_are_skipped() {
        assert_eq!(order("evil"), None);
        assert_eq!(order("passwd"), None);
    }

    #[test]
    fn modules_are_found_by_alias() {
        let index = index();
        assert_eq!(index.matching("virtio:d00000001v00001AF4"), [ModuleName::new("virtio_net")]);
        assert_eq!(index.matching("fs_btrfs"), [ModuleName::new("btrfs")]);
        assert_eq!(index.matching("pci:v1"), [ModuleName::new("failover")]);
        assert!(index.matching("usb:x").is_empty());
        assert_eq!(index.named(&ModuleName::new("fs-btrfs")), [ModuleName::new("btrfs")]);
        assert_eq!(index.named(&ModuleName::new("virtio-net")), [ModuleName::new("virtio_net")]);
        assert!(index.builtin.contains(&ModuleName::new("ext4")));
    }

    #[test]
    fn a_kernel_without_modules_is_distinguished_from_a_wrong_one() {
        let root = tempfile::tempdir().unwrap();
        assert!(ModuleIndex::of_kernel(root.path(), "6.1").unwrap().modules.is_empty());
        std::fs::create_dir(root.path().join("6.12")).unwrap();
        let error = ModuleIndex::of_kernel(root.path(), "6.1").unwrap_err().to_string();
        assert_eq!(error, "the first stage carries modules for 6.12, but the running kernel is 6.1");
        assert!(ModuleIndex::of_kernel(root.path(), "6.12").unwrap().modules.is_empty());
    }

    proptest! {
        #[test]
        fn any_text_is_accepted(dep in "([a-c./: \n]|\\PC){0,200}", soft in "(softdep |pre: |post: |[a-c ]|\n){0,60}") {
            let index = ModuleIndex::parse(&dep, &dep, &soft, &dep);
            for name in index.modules.keys() {
                let order = index.load_order(name).unwrap();
                prop_assert!(order.len() <= index.modules.len());
                for (_, module) in order {
                    let mut parts = Path::new(&module.path).components();
                    prop_assert!(parts.all(|part| matches!(part, std::path::Component::Normal(_))));
                }
            }
        }

        #[test]
        fn soft_dependencies_may_form_cycles(edges in proptest::collection::vec((0_u8..20, 0_u8..20), 0..60)) {
            let dep: String = (0..20).map(|n| format!("kernel/m{n}.ko:\n")).collect();
            let soft: String = edges.iter().map(|(from, to)| format!("softdep m{from} pre: m{to} post: m{to}\n")).collect();
            let index = ModuleIndex::parse(&dep, "", &soft, "");
            for name in index.modules.keys() {
                prop_assert!(index.load_order(name).unwrap().len() <= 20);
            }
        }
    }
}
