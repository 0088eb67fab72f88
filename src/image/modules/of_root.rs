//! Adds the root's own drivers and module settings to the first stage, and a complete module index to the root.

use std::collections::BTreeSet;

use linux::module_index::ModuleIndex;
use linux::module_index::rules::Rules;

use super::sets::WATCHDOGS;
use super::tree::Tree;
use crate::kernel::Kernel;
use crate::root::Root;

/// The note about modules that cannot be indexed.
const UNREADABLE: &str = "The index of the kernel modules is out of date, and this computer's depmod cannot read all of them \
                          (see `kmod --version`). Run depmod in the root, or modprobe may miss modules.";

/// What a root has for the modules of the image's kernel.
#[derive(Debug)]
pub(crate) struct ModulesOfRoot {
    own: Tree,
    /// The text of its `depmod.d`.
    depmod: String,
    /// The rules of its `modprobe.d` for the first stage.
    pub(crate) rules: Rules,
    /// What the operator should know.
    pub(crate) notes: BTreeSet<String>,
}

impl ModulesOfRoot {
    /// Reads `root`, which was surveyed with its kernels, and adds its drivers to the modules of `kernel`.
    pub(crate) fn join(root: &Root, kernel: &mut Kernel) -> anyhow::Result<Self> {
        let mut depmod = String::new();
        let mut rules = Rules::default();
        for (path, text) in root.kmod_settings(&["depmod", "modprobe"])? {
            if path.contains("/depmod.d/") {
                depmod.push_str(&format!("{text}\n"));
            } else {
                rules.extend(rules_of(&path, &text));
            }
        }
        let own = Tree::of_root(&root.kernel_directory(), &kernel.version)?;
        let mut all = Tree::of_kernel(kernel)?;
        [&own, &all].into_iter().try_for_each(|tree| tree.check_arch(kernel))?;
        all.add_drivers_of(&own);
        let mut notes = BTreeSet::new();
        if !all.matches(&ModuleIndex::open(&kernel.index)?) && !all.install(kernel, &depmod)? {
            notes.insert(UNREADABLE.to_owned());
        }
        let unbuilt = Vec::from_iter(root.unbuilt_drivers(&kernel.version, kernel.arch)).join(", ");
        let version = &kernel.version;
        let note = (!unbuilt.is_empty()).then(|| {
            format!(
                "DKMS has not built these drivers for kernel {version}, so machines cannot load them: {unbuilt}. Install the \
                 headers of this kernel in the root (Debian: linux-headers-{version})."
            )
        });
        notes.extend(note);
        Ok(Self { own, depmod, rules, notes })
    }

    /// Notes the modules that `kernel` will refuse under Secure Boot.
    pub(crate) fn check_signatures(&mut self, kernel: &Kernel) -> anyhow::Result<()> {
        let mut all = Tree::of_kernel(kernel)?;
        all.add_drivers_of(&self.own);
        self.notes.extend(super::signers::note(all.module_files())?);
        Ok(())
    }

    /// Arranges for the packed root to have a current module index. `adds`: the root gets the modules of `kernel`.
    ///
    /// Returns whether the caller must add the module files of `kernel` to the root.
    /// Without `adds`, a stale index makes this point `kernel` at the root's own modules with a new index.
    pub(crate) fn complete(
        &mut self,
        root: &mut Root,
        kernel: &mut Kernel,
        adds: bool,
    ) -> anyhow::Result<bool> {
        if !adds {
            if self.own.is_indexed()? {
                return Ok(false);
            }
            if !self.own.install(kernel, &self.depmod)? {
                self.notes.insert(UNREADABLE.to_owned());
                return Ok(false);
            }
        }
        root.leave_out_module_index(&kernel.version);
        Ok(true)
    }
}

/// Returns the rules in the file `path`. Ubuntu's kernel packages blacklist all watchdogs, which rollouts rely on, so
/// only the administrator's files in `/etc` can blacklist those.
fn rules_of(path: &str, text: &str) -> Rules {
    let mut rules = Rules::parse(&model::encoding::decode_lossy(text.as_bytes()));
    if !path.starts_with("etc/") {
        rules.blacklist.retain(|name| !WATCHDOGS.members.contains(&name.as_str()));
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_administrator_can_blacklist_a_watchdog() {
        let text = "blacklist iTCO_wdt\nblacklist nouveau\n";
        assert_eq!(rules_of("usr/lib/modprobe.d/linux.conf", text).to_string(), "blacklist nouveau\n");
        assert_eq!(rules_of("etc/modprobe.d/site.conf", text).to_string(), text);
    }
}
