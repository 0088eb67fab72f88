//! Compares two versions of an image, and lists the changes that affect a machine.

mod packages;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use fabric::store::Store;
use fabric::trust::Release;
use linux::module_index::ModuleName;
use model::text::Printable;
use serde::Serialize;

use crate::earlier::{self, Earlier};
use crate::first_stage::{FIRMWARE, MODULES};

/// A value before and after.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ValueChange<T> {
    /// The value in the old version.
    pub from: T,
    /// The value in the new version.
    pub to: T,
}

impl<T: PartialEq> ValueChange<T> {
    fn of([from, to]: [T; 2]) -> Option<Self> {
        (from != to).then_some(Self { from, to })
    }
}

/// The names that differ between two sets of files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Names {
    /// The files that only the new version has.
    pub added: Vec<String>,
    /// The files that only the old version has.
    pub removed: Vec<String>,
    /// The files whose content differs.
    pub changed: Vec<String>,
}

impl Names {
    fn of<T: PartialEq>([old, new]: &[BTreeMap<String, T>; 2]) -> Self {
        let mut names = Self::default();
        for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            match (old.get(name), new.get(name)) {
                (None, _) => names.added.push(name.clone()),
                (_, None) => names.removed.push(name.clone()),
                (old, new) if old != new => names.changed.push(name.clone()),
                _ => {}
            }
        }
        names
    }

    /// Lists up to `most` names of each kind of change. Returns `None` if nothing differs.
    fn describe(&self, most: usize) -> Option<String> {
        let mut parts = Vec::new();
        for (what, names) in [("added", &self.added), ("removed", &self.removed), ("changed", &self.changed)]
        {
            let shown = names.iter().take(most).map(String::as_str).collect::<Vec<_>>().join(", ");
            match names.len().saturating_sub(most) {
                _ if names.is_empty() => {}
                0 => parts.push(format!("{what} {shown}")),
                more => parts.push(format!("{what} {shown} and {more} more")),
            }
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }
}

/// What differs. `None` and empty lists mean that nothing does, unless `unknown` says otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Differences {
    /// The kernel's version. Both are equal for another build of one version.
    pub kernel: Option<ValueChange<String>>,
    /// The kernel arguments.
    pub arguments: Option<ValueChange<String>>,
    /// The root mode.
    pub root_mode: Option<ValueChange<String>>,
    /// Whether machines can install it on their disks.
    pub disk: Option<ValueChange<bool>>,
    /// Whether the program of the first stage differs.
    pub program: bool,
    /// The modules of the first stage. With another kernel all of them differ, so none counts as changed.
    pub drivers: Names,
    /// The modules in the root that do not come with the kernel. They are compared by name alone.
    pub root_drivers: Names,
    /// The firmware files of the first stage.
    pub firmware: Names,
    /// The tools of the first stage, by their names in its `/bin`. `busybox` is the emergency shell.
    pub tools: Names,
    /// The boot loaders.
    pub loaders: Names,
    /// The versions of the packages, by name. A package that is not installed has none.
    pub packages: BTreeMap<String, ValueChange<Option<String>>>,
    /// Sentences about what could not be compared.
    pub unknown: Vec<String>,
}

impl Differences {
    /// Compares two versions, as far as `store` has them.
    #[must_use]
    pub fn of(store: &Store, old: &Release, new: &Release) -> Self {
        let both = [old, new];
        let kernel = ValueChange { from: old.kernel_version.clone(), to: new.kernel_version.clone() };
        let loaders = both.map(|release| {
            let unsigned = release.loaders.iter().filter(|loader| !model::secure_boot::is_signed(loader));
            unsigned.map(|loader| (loader.name.clone(), loader.blob)).collect()
        });
        let mut differences = Self {
            kernel: (old.kernel != new.kernel).then_some(kernel),
            arguments: ValueChange::of(both.map(earlier::arguments)),
            root_mode: ValueChange::of(both.map(|release| release.root_mode.to_string())),
            loaders: Names::of(&loaders),
            ..Self::default()
        };
        if both.into_iter().any(model::foreign::is_release) {
            differences.unknown.push("the content of a foreign image is not compared".to_owned());
            return differences;
        }
        if old.first_stage != new.first_stage
            && let Err(error) = differences.compare_first_stages(store, both)
        {
            differences.unknown.push(format!("drivers and --disk are not compared: {error:#}"));
        }
        if old.root != new.root
            && let Err(error) = differences.compare_roots(store, both)
        {
            differences.unknown.push(format!("packages are not compared: {error:#}"));
        }
        differences
    }

    fn compare_first_stages(&mut self, store: &Store, [old, new]: [&Release; 2]) -> anyhow::Result<()> {
        let old = Earlier::open(store, old)?;
        let new = Earlier::open(store, new)?;
        let both = [&old, &new];
        self.disk = ValueChange::of(both.map(Earlier::is_for_disks));
        self.program = old.files.get("init") != new.files.get("init");
        self.drivers = Names::of(&both.map(|version| {
            let files = version.files.files_below(MODULES);
            files.filter_map(|(path, content)| Some((module_name(path)?, content))).collect()
        }));
        if self.kernel.is_some() {
            self.drivers.changed.clear();
        }
        self.tools = Names::of(&both.map(|version| {
            version.files.files_below("bin/").map(|(name, content)| (name.to_owned(), content)).collect()
        }));
        self.firmware = Names::of(&both.map(|version| {
            version.files.files_below(FIRMWARE).map(|(name, content)| (name.to_owned(), content)).collect()
        }));
        Ok(())
    }

    fn compare_roots(&mut self, store: &Store, [old, new]: [&Release; 2]) -> anyhow::Result<()> {
        let mut old = packages::Root::open(store, old)?;
        let mut new = packages::Root::open(store, new)?;
        self.root_drivers = Names::of(&[&old, &new].map(|root| {
            root.added_modules()
                .into_iter()
                .filter_map(|path| Some((module_name(path.to_str()?)?, ())))
                .collect()
        }));
        let both = [old.packages()?, new.packages()?];
        let Names { added, removed, changed } = Names::of(&both);
        for name in [added, removed, changed].concat() {
            let versions = both.each_ref().map(|packages| packages.get(&name).cloned());
            self.packages.extend(ValueChange::of(versions).map(|change| (name, change)));
        }
        Ok(())
    }

    /// Describes the differences in lines for a terminal, with up to `most` names of each kind.
    #[must_use]
    pub fn lines(&self, most: usize) -> Vec<String> {
        let mut lines = Vec::new();
        let mut add =
            |what: &str, text: Option<String>| lines.extend(text.map(|text| format!("{what}: {text}")));
        add(
            "kernel",
            self.kernel.as_ref().map(|change| {
                if change.from == change.to {
                    format!("another build of {}", change.to)
                } else {
                    arrow(change)
                }
            }),
        );
        add(
            "kernel arguments",
            self.arguments.as_ref().map(|ValueChange { from, to }| format!("`{from}` → `{to}`")),
        );
        add("root mode", self.root_mode.as_ref().map(arrow));
        add(
            "disks",
            self.disk.as_ref().map(|change| {
                if change.to { "can now be installed" } else { "can no longer be installed" }.to_owned()
            }),
        );
        add("first stage", self.program.then(|| "another build of bootfabric".to_owned()));
        add("drivers of the first stage", self.drivers.describe(most));
        add("drivers of the root", self.root_drivers.describe(most));
        add("firmware", self.firmware.describe(most));
        add("tools of the first stage", self.tools.describe(most));
        add("loaders", self.loaders.describe(most));
        for (name, ValueChange { from, to }) in self.packages.iter().take(most) {
            let [from, to] = [from, to].map(|version| version.as_deref().unwrap_or("none"));
            lines.push(format!("package {name}: {from} → {to}"));
        }
        if self.packages.len() > most {
            lines.push(format!("{} more packages, which `image diff` lists", self.packages.len() - most));
        }
        lines.extend(self.unknown.iter().cloned());
        lines.iter().map(|line| Printable::line(line).to_string()).collect()
    }
}

fn arrow<T: Display>(ValueChange { from, to }: &ValueChange<T>) -> String {
    format!("{from} → {to}")
}

/// Returns the name of the module at `path`; `None` for other files.
fn module_name(path: &str) -> Option<String> {
    ModuleName::of_path(path).filter(|_| path.contains(".ko")).map(|name| name.to_string())
}
