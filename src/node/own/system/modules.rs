//! Tracks whether loaded kernel modules have their configured parameters.
//!
//! A module takes parameters only when it is loaded. So this notes what a loaded module got, before the configuration
//! changes `modprobe.d`.

use std::collections::BTreeMap;
use std::path::Path;

use config::configuration::system::System;
use linux::module_index::ModuleName;
use linux::module_index::rules::{self, Rules, parameters};
use model::kernel_cmdline::module_parameters;
use model::paths::replace_file;
use serde::{Deserialize, Serialize};

use super::OwnSystem;
use crate::subjects::ActiveSettings;

/// File in the state directory with the [`Loaded`] modules.
pub(crate) const RECORD: &str = "loaded-modules";
/// The file in which the configuration sets parameters.
const CONFIGURED: &str = "/etc/modprobe.d/bootfabric.conf";

/// The configured modules that are loaded, by name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Loaded(BTreeMap<String, Module>);

#[derive(Debug, Default, Serialize, Deserialize)]
struct Module {
    /// The parameters that the module got from the image and the configuration.
    given: String,
    /// The parameters that the operator put on the kernel command line, which take precedence.
    of_line: String,
    /// Whether the module was loaded before the configuration was known.
    is_early: bool,
    is_built_in: bool,
    /// Whether the module refused its parameters.
    refused: bool,
}

/// What the configured parameters need to take effect.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ParameterNeeds {
    /// The modules that need a reboot, each with its parameters.
    pub(super) needs_reboot: Vec<String>,
    pub(super) problems: Vec<String>,
}

impl OwnSystem {
    /// Checks the parameters of the modules of this machine's `system`.
    pub(super) fn judge_modules(&self, settings: &ActiveSettings, system: Option<&System>) -> ParameterNeeds {
        let Some(system) = system else { return ParameterNeeds::default() };
        // A disk's boot loader has its own kernel command line.
        let is_on_line = |module: &str| {
            self.options.role.stores_in_memory()
                && settings.configuration.module_args(settings.own_name.as_deref()).contains_key(module)
        };
        Loaded::read(&self.options.state).judge(&system.modules, is_on_line)
    }
}

impl Loaded {
    fn read(state: &Path) -> Self {
        let text = std::fs::read(state.join(RECORD)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Records the `configured` modules that are loaded. `is_early` is true in the first stage. The record outlasts a
    /// soft reboot, as the modules do.
    pub(super) fn note(state: &Path, configured: &BTreeMap<String, String>, is_early: bool) {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let line = read("/proc/cmdline");
        let refused = read(rules::REFUSED);
        let files = Rules::parse(&read(if is_early { rules::OF_IMAGE } else { CONFIGURED }));
        let mut loaded = Self::read(state);
        let known = loaded.0.len();
        for name in configured.keys() {
            let module = ModuleName::new(name);
            let directory = Path::new("/sys/module").join(module.as_str());
            if directory.exists() {
                let of_files = files.options.get(&module).map_or("", String::as_str);
                let of_stage = if is_early { rules::for_stage(&line, &module) } else { String::new() };
                loaded.0.entry(name.clone()).or_insert(Module {
                    given: format!("{of_files} {of_stage}"),
                    of_line: module_parameters(&line, name),
                    is_early,
                    is_built_in: !directory.join("initstate").exists(),
                    refused: refused.lines().any(|listed| listed == module.as_str()),
                });
            }
        }
        if is_early || loaded.0.len() != known {
            let text = serde_json::to_vec(&loaded).unwrap_or_default();
            if let Err(error) = replace_file(&state.join(RECORD), &text) {
                tracing::warn!("cannot record the parameters of kernel modules: {error:#}");
            }
        }
    }

    /// Compares with the `configured` parameters. `is_on_line` tells whether the next boot has those of a module on its
    /// kernel command line.
    fn judge(
        &self,
        configured: &BTreeMap<String, String>,
        is_on_line: impl Fn(&str) -> bool,
    ) -> ParameterNeeds {
        let mut verdict = ParameterNeeds::default();
        for (name, wanted) in configured.iter().filter(|(_, wanted)| !wanted.trim().is_empty()) {
            let Some(module) = self.0.get(name) else { continue };
            let given = values(if module.is_built_in { "" } else { &module.given });
            let of_line = values(&module.of_line);
            let got_them = values(wanted)
                .iter()
                .all(|(key, value)| of_line.contains_key(key) || given.get(key) == Some(value));
            let why = match got_them {
                true if module.refused => {
                    "the driver refused its parameters and runs without them: correct them, and reboot"
                }
                true => continue,
                false if module.is_built_in => {
                    "it is built into the kernel: write MODULE.OPTION=VALUE in kernel-args"
                }
                false if module.is_early && !is_on_line(name) => {
                    "the driver is loaded before the configuration, and the kernel command line cannot carry its parameters: set \
                     them in /etc/modprobe.d of the image"
                }
                false => {
                    verdict.needs_reboot.push(format!("{name} {wanted}"));
                    continue;
                }
            };
            verdict.problems.push(format!("modules.{name}: {why}"));
        }
        verdict
    }
}

/// Returns the last value of each parameter.
fn values(text: &str) -> BTreeMap<String, String> {
    let pairs = parameters(text).map(|word| word.split_once('=').unwrap_or((word, "")));
    pairs.map(|(key, value)| (key.replace('-', "_"), value.replace('"', ""))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(module: Module, is_on_line: bool) -> (bool, String) {
        let configured =
            [("igb", "a=1 b=\"2\""), ("not-loaded", "c=3")].map(|(name, text)| (name.into(), text.into()));
        let verdict = Loaded([("igb".to_owned(), module)].into()).judge(&configured.into(), |_| is_on_line);
        (!verdict.needs_reboot.is_empty(), verdict.problems.concat())
    }

    fn early(given: &str) -> Module {
        Module { given: given.into(), is_early: true, ..Module::default() }
    }

    #[test]
    fn a_reboot_is_requested_only_where_it_helps() {
        assert_eq!(judge(early("b=2 z=0 a=1"), true), (false, String::new()));
        assert_eq!(judge(Module { of_line: "a=5".into(), ..early("b=2") }, true), (false, String::new()));
        // The configuration may have changed since the boot script was written.
        assert_eq!(judge(early(""), true), (true, String::new()));
        assert_eq!(judge(early("a=1 b=2 a=3"), true), (true, String::new()));
        // udev loaded it, and will read modprobe.d at the next boot.
        assert_eq!(judge(Module::default(), false), (true, String::new()));
        let (reboot, problem) = judge(early(""), false);
        assert!(!reboot && problem.contains("/etc/modprobe.d of the image"), "{problem}");
        let (reboot, problem) = judge(Module { is_built_in: true, ..early("a=1 b=2") }, true);
        assert!(!reboot && problem.contains("kernel-args"), "{problem}");
    }

    #[test]
    fn refused_parameters_are_a_problem_until_they_are_corrected() {
        let (reboot, problem) = judge(Module { refused: true, ..early("a=1 b=2") }, true);
        assert!(!reboot && problem.contains("the driver refused"), "{problem}");
        assert_eq!(judge(Module { refused: true, ..early("a=x") }, true), (true, String::new()));
    }
}
