//! Finds the drivers of a [`Family`] in a kernel's module index. A family selects drivers by directory and bus, not by name.

use std::collections::BTreeSet;

use linux::elf;
use linux::module_index::{Module, ModuleIndex, ModuleName};

use super::sets::Family;

/// The directory of the modules that come with the kernel. DKMS and vendors use `updates/` and `extra/`.
pub(super) const IN_TREE: &str = "kernel/";

impl Family {
    /// Returns its drivers in the kernel's own tree.
    pub(super) fn members<'a>(&'a self, index: &'a ModuleIndex) -> impl Iterator<Item = &'a ModuleName> {
        let is_member = |module: &Module| {
            let path = module.path.strip_prefix("kernel/drivers/").unwrap_or_default();
            let rest = self.directories.iter().find_map(|directory| path.strip_prefix(directory));
            rest.is_some_and(|rest| !self.except.iter().any(|start| rest.starts_with(start)))
        };
        self.nic_drivers(index).filter(move |(_, module)| is_member(module)).map(|(name, _)| name)
    }

    /// Returns the drivers from outside the kernel's tree that may belong to it. [`Family::claims`] decides.
    pub(super) fn candidates<'a>(
        &'a self,
        index: &'a ModuleIndex,
    ) -> impl Iterator<Item = (&'a ModuleName, &'a Module)> {
        self.nic_drivers(index)
            .filter(|(_, module)| self.calls.is_some() && !module.path.starts_with(IN_TREE))
    }

    /// Whether the module with the content `file` belongs to the family. It does if it uses the kernel function `self.calls`.
    pub(super) fn claims(&self, file: &[u8]) -> bool {
        // The linker stores a name only once if it is the end of another, such as `unregister_netdev`.
        let names = elf::section(file, b".strtab").unwrap_or_default();
        names
            .split(|byte| *byte == 0)
            .any(|name| self.calls.is_some_and(|calls| name.ends_with(calls.as_bytes())))
    }

    fn nic_drivers<'a>(
        &'a self,
        index: &'a ModuleIndex,
    ) -> impl Iterator<Item = (&'a ModuleName, &'a Module)> {
        let is_on_bus = |alias: &str| self.buses.iter().any(|bus| alias.starts_with(bus));
        let names: BTreeSet<_> =
            index.aliases.iter().filter(|(alias, _)| is_on_bus(alias)).map(|(_, name)| name).collect();
        let is_wanted =
            |module: &Module| !module.needs.iter().any(|name| self.unless_needing.contains(&name.as_str()));
        names
            .into_iter()
            .filter_map(|name| index.modules.get_key_value(name))
            .filter(move |(_, module)| is_wanted(module))
    }
}
