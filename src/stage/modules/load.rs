//! Loads modules into the kernel.

use std::collections::{BTreeSet, HashSet};
use std::ffi::CString;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use linux::module_index::rules::{self, Rules};
use linux::module_index::{self, Module, ModuleIndex, ModuleName};
use nix::errno::Errno;
use nix::kmod::{ModuleInitFlags, finit_module};

use super::explain::{Diagnosis, Drivers};
use super::policy::Policy;
use super::sysfs::{self, NicWithoutInterface};
use crate::console::print_through_kernel;

/// Where the kernel's modules are.
const ROOT: &str = "/lib/modules";

/// `MODULE_INIT_COMPRESSED_FILE` (linux/module.h, since 5.17): the kernel unpacks the file itself.
const COMPRESSED: ModuleInitFlags = ModuleInitFlags::from_bits_retain(4);

/// Most rounds of looking for devices that appeared because a module was loaded.
/// Each round is a bus behind a bus; real machines need three or four.
const MAX_ROUNDS: usize = 32;

/// The modules of the running kernel.
pub(crate) struct Modules {
    directory: PathBuf,
    index: ModuleIndex,
    policy: Policy,
    /// The loaded modules.
    loaded: HashSet<ModuleName>,
    /// The modaliases whose modules are loaded.
    seen: BTreeSet<String>,
    /// The errors from loading device drivers. Most of them do not matter for the boot.
    failures: Vec<anyhow::Error>,
}

impl Modules {
    /// Reads the index for the running kernel. `line` is its command line.
    pub(crate) fn open(line: &str) -> anyhow::Result<Self> {
        let path = Path::new("/proc/sys/kernel/osrelease");
        let release = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read the module index `{}`", path.display()))?;
        let release = release.trim();
        Ok(Self {
            directory: Path::new(ROOT).join(release),
            index: ModuleIndex::of_kernel(Path::new(ROOT), release)?,
            policy: Policy::new(Rules::parse(&module_index::read(rules::OF_IMAGE.as_ref())?), line),
            loaded: HashSet::new(),
            seen: BTreeSet::new(),
            failures: Vec::new(),
        })
    }

    /// Whether the image has no modules.
    pub(crate) fn is_empty(&self) -> bool {
        self.index.modules.is_empty()
    }

    /// Returns the number of loaded modules.
    pub(crate) fn count(&self) -> usize {
        self.loaded.len()
    }

    /// Loads the module `name` and its dependencies. Like `modprobe NAME`, it ignores blacklists.
    pub(crate) fn load(&mut self, name: &str) -> anyhow::Result<()> {
        let name = ModuleName::new(name);
        if self.loaded.contains(&name) || self.index.builtin.contains(&name) || is_live(&name) {
            return Ok(());
        }
        let Some(order) = self.index.load_order(&name) else {
            bail!("the image has no module `{name}`, and the kernel does not contain it");
        };
        for (step, module) in order {
            if self.loaded.contains(step) {
                continue;
            }
            self.insert(step, module)?;
            self.loaded.insert(step.clone());
        }
        Ok(())
    }

    /// Inserts one module. If it refuses its parameters it is loaded without them, so that a typing error in the
    /// configuration does not leave all machines without a network.
    fn insert(&self, name: &ModuleName, module: &Module) -> anyhow::Result<()> {
        let parameters = self.policy.parameters(name);
        let Err(error) = insert(&self.directory, module, &parameters) else { return Ok(()) };
        let is_invalid = matches!(error.downcast_ref(), Some(Errno::EINVAL | Errno::ERANGE | Errno::ENOSPC));
        if parameters.is_empty() || !is_invalid {
            return Err(error);
        }
        insert(&self.directory, module, "")?;
        print_through_kernel(&format!(
            "Warning: the module {name} refused `{parameters}`, and was loaded without parameters"
        ));
        // The node reports the refusal in `config status`. The console has the warning in any case.
        let list = File::options().create(true).append(true).open(rules::REFUSED);
        let _ = list.and_then(|mut list| writeln!(list, "{name}"));
        Ok(())
    }

    /// Loads the modules for `alias`, which the kernel requests. Returns false if there are none.
    pub(super) fn load_alias(&mut self, alias: &str) -> anyhow::Result<bool> {
        let wanted = self.index.matching(alias);
        self.load_all(&wanted).map(|()| !wanted.is_empty())
    }

    /// Tries all modules before it returns an error: one of them may be enough for the device.
    fn load_all(&mut self, names: &[ModuleName]) -> anyhow::Result<()> {
        let outcomes: Vec<_> = names.iter().map(|name| self.load(name.as_str())).collect();
        outcomes.into_iter().collect()
    }

    /// Loads the modules for all devices, and for devices that appear because of them. Skips blacklisted ones.
    pub(crate) fn load_for_devices(&mut self) {
        for _ in 0..MAX_ROUNDS {
            let fresh: Vec<String> =
                sysfs::modaliases().into_iter().filter(|alias| !self.seen.contains(alias)).collect();
            if fresh.is_empty() {
                return;
            }
            for modalias in fresh {
                let mut drivers = self.index.matching(&modalias);
                drivers.retain(|name| self.policy.blacklisted_by(name).is_none());
                if let Err(error) = self.load_all(&drivers) {
                    self.failures.push(error);
                }
                self.seen.insert(modalias);
            }
        }
    }

    /// Explains the NICs that have no interface. Returns `None` if all have one.
    pub(crate) fn diagnose(&self) -> Option<Diagnosis> {
        let left_out = module_index::read(&self.directory.join(module_index::LEFT_OUT)).unwrap_or_default();
        let left_out = ModuleIndex::parse("", &left_out, "", "");
        let mut orphans = sysfs::orphan_nics();
        // On other buses only the alias says that a device is a NIC.
        let is_on_pci = |alias: &str| alias.starts_with("pci:") || alias.starts_with("auxiliary:");
        for alias in self.seen.iter().filter(|alias| !is_on_pci(alias)) {
            if !left_out.matching(alias).is_empty() && self.index.matching(alias).is_empty() {
                orphans.push(NicWithoutInterface {
                    id: "a card".into(),
                    device: String::new(),
                    modalias: alias.clone(),
                    driver: None,
                });
            }
        }
        let drivers = Drivers {
            index: &self.index,
            left_out: &left_out,
            policy: &self.policy,
            devices: &self.seen,
            failures: self.failures.iter().map(|error| format!("{error:#}")).collect(),
        };
        drivers.diagnose(&orphans)
    }
}

/// Whether a module is ready for use. One that another thread is loading has the state `coming`.
fn is_live(name: &ModuleName) -> bool {
    let state = std::fs::read_to_string(Path::new("/sys/module").join(name.as_str()).join("initstate"));
    state.is_ok_and(|state| state.trim() == "live")
}

fn insert(directory: &Path, module: &Module, parameters: &str) -> anyhow::Result<()> {
    let path = directory.join(&module.path);
    let file = File::open(&path).with_context(|| format!("cannot open the module {}", path.display()))?;
    let packed = path.extension().is_some_and(|extension| extension != "ko");
    let flags = if packed { COMPRESSED } else { ModuleInitFlags::empty() };
    // Parameters with a NUL cannot be passed.
    let parameters = CString::new(parameters).unwrap_or_default();
    let path = path.display();
    match finit_module(&file, &parameters, flags) {
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(source @ (Errno::EOPNOTSUPP | Errno::EINVAL | Errno::ENOEXEC)) if packed => Err(source).context(
            format!("this kernel cannot unpack {path}; build the image again with unpacked modules"),
        ),
        Err(source) => Err(source).context(format!("the kernel refused the module {path}")),
    }
}
