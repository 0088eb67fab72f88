//! Chooses the modules of a first stage: sets and names become modules, with everything that these need.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use fabric::trust::Arch;
use linux::module_index::{Module, ModuleIndex, ModuleName};
use serde::Serialize;

use super::sets::{ALWAYS, Family, ModuleSet, Need, SETS};

/// A module that a set names and the kernel does not have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Absent {
    /// The set.
    pub set: &'static str,
    /// Name of the module.
    pub module: String,
}

/// The modules of a first stage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// Module files by name, with all that these depend on.
    pub(super) modules: BTreeSet<ModuleName>,
    /// Modules that the first stage always loads, in this order.
    pub(crate) load: Vec<String>,
    /// Members of sets that the kernel lacks.
    pub(crate) absent: Vec<Absent>,
}

/// Chooses the modules that are always needed and those of `requested`, sets or single modules, from the `index` of
/// kernel version `kernel`. Finds no vendors' drivers: [`select_with`] does.
pub(crate) fn select(
    index: &ModuleIndex,
    kernel: &str,
    arch: Arch,
    requested: &[String],
) -> anyhow::Result<Selection> {
    select_with(index, kernel, arch, requested, &|_| Ok(Vec::new()))
}

/// Returns the content of a module's file.
type Read<'a> = &'a dyn Fn(&Module) -> anyhow::Result<Vec<u8>>;

/// Chooses like [`select`], and adds the drivers from outside the kernel's tree that belong to the sets.
pub(crate) fn select_with(
    index: &ModuleIndex,
    kernel: &str,
    arch: Arch,
    requested: &[String],
    read: Read<'_>,
) -> anyhow::Result<Selection> {
    let mut choice = Choice {
        index,
        kernel,
        arch,
        read,
        network: false,
        names_modules: false,
        selection: Selection::default(),
    };
    choice.add_set(&ALWAYS)?;
    for name in requested {
        match SETS.iter().find(|set| set.name == name) {
            Some(set) => choice.add_set(set)?,
            None => choice.add_named(name)?,
        }
    }
    ensure!(
        choice.network || choice.names_modules,
        "kernel {kernel} has none of the network drivers of {}, so machines could not fetch the root: name another set with --modules, or use another kernel",
        requested.join(", ")
    );
    choice.close()?;
    Ok(choice.selection)
}

struct Choice<'a> {
    index: &'a ModuleIndex,
    kernel: &'a str,
    arch: Arch,
    read: Read<'a>,
    /// Whether a driver of a network interface was chosen.
    network: bool,
    /// Whether the operator named single modules, and so decides which drivers are needed.
    names_modules: bool,
    selection: Selection,
}

impl Choice<'_> {
    fn add_set(&mut self, set: &ModuleSet) -> anyhow::Result<()> {
        for group in set.groups {
            for member in group.members {
                let found = self.add(member, group.load);
                self.network |= found && group.network;
                if !found && group.need == Need::Expected {
                    self.selection.absent.push(Absent { set: set.name, module: (*member).to_owned() });
                }
            }
        }
        for family in set.families {
            if family.arch.is_none_or(|arch| arch == self.arch) {
                self.add_family(family)?;
            }
        }
        Ok(())
    }

    fn add_family(&mut self, family: &Family) -> anyhow::Result<()> {
        let mut drivers: Vec<_> = family.members(self.index).collect();
        for (name, module) in family.candidates(self.index) {
            if family.claims(&(self.read)(module)?) {
                drivers.push(name);
            }
        }
        self.network |= family.network && !drivers.is_empty();
        self.selection.modules.extend(drivers.into_iter().cloned());
        Ok(())
    }

    fn add_named(&mut self, name: &str) -> anyhow::Result<()> {
        self.names_modules = true;
        if self.add(name, true) {
            return Ok(());
        }
        let sets = SETS.iter().map(|set| set.name).collect::<Vec<_>>().join(", ");
        bail!("`{name}` is neither a set of modules ({sets}) nor a module of kernel {}", self.kernel)
    }

    /// Adds the modules called `member`; false if the kernel does not have them.
    fn add(&mut self, member: &str, load: bool) -> bool {
        let name = ModuleName::new(member);
        if self.index.builtin.contains(&name) {
            return true;
        }
        let named = self.index.named(&name);
        for module in &named {
            let text = module.to_string();
            if load && !self.selection.load.contains(&text) {
                self.selection.load.push(text);
            }
        }
        self.selection.modules.extend(named.iter().cloned());
        !named.is_empty()
    }

    /// Adds the dependencies of the chosen modules, which must exist, and their soft dependencies, which may be
    /// missing.
    fn close(&mut self) -> anyhow::Result<()> {
        let mut open: Vec<ModuleName> = self.selection.modules.iter().cloned().collect();
        while let Some(name) = open.pop() {
            let needs = self.index.modules.get(&name).map_or_default(|module| module.needs.as_slice());
            if let Some(lost) = needs.iter().find(|needed| !self.index.modules.contains_key(needed)) {
                bail!(
                    "module `{name}` needs `{lost}`, which is not in modules.dep: the kernel package is incomplete"
                );
            }
            let soft = self.index.soft.get(&name).into_iter();
            let soft = soft.flat_map(|soft| soft.before.iter().chain(&soft.after));
            for next in needs.iter().cloned().chain(soft.flat_map(|name| self.index.named(name))) {
                if self.selection.modules.insert(next.clone()) {
                    open.push(next);
                }
            }
        }
        Ok(())
    }
}

impl Selection {
    /// Returns the aliases of the network drivers that were not chosen. The first stage uses them to name a missing driver.
    pub(super) fn left_out(&self, index: &ModuleIndex) -> String {
        let is_wired = |module: &Module| {
            let directory = module.path.strip_prefix("kernel/drivers/net/");
            directory.is_some_and(|path| {
                ["ethernet/", "usb/", "vmxnet3/"].iter().any(|start| path.starts_with(start))
            })
        };
        let aliases = index.aliases.iter().filter(|(alias, name)| {
            alias.contains(':')
                && !self.modules.contains(name)
                && index.modules.get(name).is_some_and(is_wired)
        });
        aliases.map(|(alias, name)| format!("alias {alias} {name}\n")).collect()
    }

    /// Writes the index of the chosen modules: the name and text of each file.
    /// Paths end in `.ko`, as the first stage holds modules unpacked.
    pub(super) fn index_files(&self, index: &ModuleIndex) -> [(&'static str, String); 4] {
        let words = |names: &[ModuleName]| names.iter().map(|name| format!(" {name}")).collect::<String>();
        let path = |name: &ModuleName| index.modules.get(name).map(|module| unpacked_path(&module.path));
        let mut dep = String::new();
        let mut soft = String::new();
        for name in &self.modules {
            if let Some(module) = index.modules.get(name) {
                let needs: String =
                    module.needs.iter().filter_map(path).map(|path| format!(" {path}")).collect();
                dep.push_str(&format!("{}:{needs}\n", unpacked_path(&module.path)));
            }
            if let Some(found) = index.soft.get(name) {
                let before = words(&found.before);
                let after = words(&found.after);
                soft.push_str(&format!("softdep {name} pre:{before} post:{after}\n"));
            }
        }
        let aliases = index.aliases.iter().filter(|(_, name)| self.modules.contains(name));
        let alias = aliases.map(|(pattern, name)| format!("alias {pattern} {name}\n")).collect();
        let builtin = index.builtin.iter().map(|name| format!("{name}.ko\n")).collect();
        [
            ("modules.dep", dep),
            ("modules.alias", alias),
            ("modules.softdep", soft),
            ("modules.builtin", builtin),
        ]
    }
}

/// Removes the suffix of compression from the `path` of a module.
pub(super) fn unpacked_path(path: &str) -> &str {
    [".xz", ".zst", ".gz"].iter().find_map(|suffix| path.strip_suffix(suffix)).unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEP: &str = "\
kernel/net/virtio-net.ko: kernel/net/net_failover.ko kernel/net/failover.ko
kernel/net/net_failover.ko: kernel/net/failover.ko
kernel/net/failover.ko:
kernel/net/virtio_pci.ko:
kernel/fs/squashfs.ko.xz: kernel/lib/zstd_decompress.ko
kernel/lib/zstd_decompress.ko:
kernel/fs/overlay.ko:
kernel/crypto/lz4.ko:
kernel/crypto/lz4hc.ko:
kernel/other.ko:
";
    const ALIAS: &str = "alias crypto-lz4 lz4\nalias virtio:d00000001v* virtio_net\nalias pci:x other\n";
    const SOFT: &str = "softdep lz4 post: lz4hc missing\n";

    fn index(builtin: &str) -> ModuleIndex {
        ModuleIndex::parse(DEP, ALIAS, SOFT, builtin)
    }

    fn requested(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn a_set_brings_its_dependencies_and_nothing_else() {
        let index = index("kernel/loop.ko\n");
        let selection = select(&index, "6.1", Arch::X86_64, &requested(&["virtio"])).unwrap();
        let names: Vec<_> = selection.modules.iter().map(ToString::to_string).collect();
        let expected = [
            "failover",
            "lz4",
            "lz4hc",
            "net_failover",
            "overlay",
            "squashfs",
            "virtio_net",
            "virtio_pci",
            "zstd_decompress",
        ];
        assert_eq!(names, expected);
        assert_eq!(selection.load, ["squashfs", "overlay"]);
        let [dep, alias, soft, builtin] = selection.index_files(&index).map(|(_, text)| text);
        assert!(dep.contains("kernel/fs/squashfs.ko: kernel/lib/zstd_decompress.ko\n"), "{dep}");
        assert!(!dep.contains("other"));
        assert_eq!(alias, "alias crypto-lz4 lz4\nalias virtio:d00000001v* virtio_net\n");
        // Parsing the output gives the same index, without the unselected modules.
        let read = ModuleIndex::parse(&dep, &alias, &soft, &builtin);
        assert_eq!((&read.soft, &read.builtin), (&index.soft, &index.builtin));
        assert_eq!(read.modules.keys().collect::<Vec<_>>(), selection.modules.iter().collect::<Vec<_>>());
    }

    #[test]
    fn selections_that_cannot_boot_are_refused() {
        let whole = index("kernel/loop.ko\n");
        let error = |index: &ModuleIndex, set| {
            select(index, "6.1", Arch::X86_64, &requested(&[set])).unwrap_err().to_string()
        };
        assert!(error(&whole, "virtoi").contains("`virtoi` is neither a set"));
        assert!(error(&whole, "storage").contains("none of the network drivers of storage"));
        assert!(select(&whole, "6.1", Arch::X86_64, &requested(&["storage", "virtio-net"])).is_ok());
        let hole = ModuleIndex::parse(
            "kernel/loop.ko: kernel/lost.ko\nkernel/squashfs.ko:\nkernel/overlay.ko:\n",
            "",
            "",
            "kernel/virtio_net.ko\n",
        );
        assert!(error(&hole, "virtio").contains("`loop` needs `lost`"));
    }

    #[test]
    fn drivers_that_a_kernel_lacks_are_reported() {
        let selection = select(&index("kernel/loop.ko\n"), "6.1", Arch::X86_64, &requested(&["pc"])).unwrap();
        assert!(selection.absent.iter().any(|absent| absent.module == "e1000e" && absent.set == "pc"));
    }

    #[test]
    fn sets_take_drivers_from_the_tree_of_the_kernel() {
        let drivers = [
            ("net/ethernet/cisco/enic/enic", ""),
            ("net/ethernet/newcomer/card2030", ""),
            ("net/ethernet/3com/typhoon", ""),
            ("net/wireless/ath9k", ""),
            ("scsi/smartpqi/smartpqi", ""),
            ("scsi/mpi3mr/mpi3mr", ""),
            ("scsi/lpfc/lpfc", "kernel/scsi_transport_fc.ko"),
            ("ata/pata_via", ""),
            ("pci/controller/vmd", ""),
        ];
        let dep = drivers.map(|(path, needs)| format!("kernel/drivers/{path}.ko: {needs}\n")).concat();
        let name = |path| ModuleName::of_path(path).unwrap();
        let alias = drivers.map(|(path, _)| format!("alias pci:{0} {0}\n", name(path))).concat();
        let index = ModuleIndex::parse(&dep, &alias, "", "");
        let selection = select(&index, "6.1", Arch::X86_64, &requested(&["pc", "storage"])).unwrap();
        let names: Vec<_> = selection.modules.iter().map(ModuleName::as_str).collect();
        assert_eq!(names, ["card2030", "enic", "mpi3mr", "smartpqi", "vmd"]);
        assert_eq!(selection.left_out(&index), "alias pci:typhoon typhoon\n");
    }

    #[test]
    fn phys_and_usb_adapters_are_for_all_and_the_devices_of_processors_for_arm64() {
        let drivers = [
            ("net/phy/aquantia/aquantia", "mdio:0011", ""),
            ("net/usb/aqc111", "usb:v2ECA", ""),
            ("net/usb/qmi_wwan", "usb:v05C6", ""),
            ("input/serio/hyperv-keyboard", "vmbus:6d", ""),
            ("net/ethernet/apm/xgene/xgene-enet", "acpi*:APMC0D05:*", ""),
            ("net/ethernet/cavium/thunder/nicvf", "pci:v177D", ""),
            ("net/ethernet/freescale/dpaa2/fsl-dpaa2-eth", "fsl-mc:v1957", ""),
            ("regulator/fixed", "of:N*T*Cregulator-fixed", ""),
            ("phy/mediatek/phy-mtk-hdmi", "of:N*T*Chdmi", "kernel/drm.ko"),
        ];
        let dep = drivers.map(|(path, _, needs)| format!("kernel/drivers/{path}.ko: {needs}\n")).concat();
        let name = |path| ModuleName::of_path(path).unwrap();
        let alias = drivers.map(|(path, alias, _)| format!("alias {alias} {}\n", name(path))).concat();
        let index = ModuleIndex::parse(&dep, &alias, "", "");
        let chosen = |arch| select(&index, "6.12", arch, &requested(&["pc"])).unwrap();
        let names = |arch| Vec::from_iter(chosen(arch).modules.iter().map(ModuleName::as_str)).join(" ");
        assert_eq!(names(Arch::X86_64), "aqc111 aquantia hyperv_keyboard");
        assert_eq!(
            names(Arch::Aarch64),
            "aqc111 aquantia fixed fsl_dpaa2_eth hyperv_keyboard nicvf xgene_enet"
        );
        assert!(chosen(Arch::X86_64).left_out(&index).contains("alias acpi*:APMC0D05:* xgene_enet\n"));
    }
}
