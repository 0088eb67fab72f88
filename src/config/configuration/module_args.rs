//! Puts the parameters in `modules` on the kernel command line.
//!
//! The first stage loads the drivers for NICs and disks before it has the configuration.

use std::collections::BTreeMap;

use linux::module_index::rules::{STAGE, parameters};
use model::line_end::check_end;

use super::Configuration;
use super::layer::Entry;
use super::system::Os;
use super::words::{SHORT_KERNEL_ARGS, kernel_args};

impl Configuration {
    /// Returns all that the configuration adds to the kernel command line of a node, or of unlisted machines: the parameters of
    /// modules, then [`Configuration::kernel_args`].
    pub fn boot_args(&self, name: Option<&str>) -> String {
        let mut args: Vec<String> = self.module_args(name).into_values().collect();
        args.extend(Some(self.kernel_args(name).to_owned()).filter(|own| !own.is_empty()));
        args.join(" ")
    }

    /// Returns the kernel arguments of each module that has parameters.
    ///
    /// Leaves out a module whose parameters depend on the distribution, cannot be written in a boot script, or do not fit
    /// within the limit that they share with `kernel-args`.
    pub fn module_args(&self, name: Option<&str>) -> BTreeMap<String, String> {
        let mut room = SHORT_KERNEL_ARGS.saturating_sub(self.kernel_args(name).len());
        let mut all = BTreeMap::new();
        for (module, entry) in self.system_layer(name, &Os::default()).modules {
            let Entry::Is(options) = entry else { continue };
            let is_per_os = self.systems.values().any(|layer| layer.modules.contains_key(&module));
            let words: Vec<_> =
                parameters(&options.0.0).map(|word| format!("{STAGE}{}.{word}", module.0)).collect();
            let text = words.join(" ");
            let is_safe = kernel_args(&text).is_ok() && check_end(&text).is_ok();
            if !text.is_empty() && is_safe && !is_per_os && text.len() < room {
                room -= text.len() + 1;
                all.insert(module.0, text);
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::one_text;
    use crate::configuration::tests::settings;

    fn boot_args(text: &str, name: Option<&str>) -> String {
        let text =
            format!("{text}\n[node.n1]\nmac = '52:54:00:00:00:01'\nmodules = {{ igb = false, ice = 'c=3' }}");
        Configuration::read(&one_text(&text), &settings()).unwrap().boot_args(name)
    }

    #[test]
    fn parameters_precede_the_kernel_arguments_of_each_machine() {
        let text = "[all]\nkernel-args = 'quiet'\nmodules = { igb = 'a=1,2  b=\"x y\"', loop = true }";
        assert_eq!(boot_args(text, None), "stage.igb.a=1,2 stage.igb.b=\"x y\" quiet");
        assert_eq!(boot_args(text, Some("n1")), "stage.ice.c=3 quiet");
    }

    #[test]
    fn a_layer_that_would_hide_later_arguments_ends_early() {
        for wrong in ["quiet -- single", "quiet acpi_osi=\"Windows 2020"] {
            let text = format!(
                "all.kernel-args = '{wrong}'\n[node.n2]\nmac = '52:54:00:00:00:02'\nkernel-args = 'a=1'\nrack = 'r'"
            );
            assert_eq!(boot_args(&text, None), "quiet");
            assert_eq!(boot_args(&text, Some("n2")), "quiet a=1 bootfabric.rack=r");
        }
    }

    #[test]
    fn parameters_that_could_spoil_the_line_are_left_out() {
        let long = format!(
            "all.kernel-args = '{}'\nall.modules = {{ a = 'x=1', b = 'x=12345678', c = 'x=1' }}",
            "q".repeat(488)
        );
        assert_eq!(boot_args(&long, None), format!("stage.a.x=1 stage.c.x=1 {}", "q".repeat(488)));
        let odd = "all.modules = { a = 'x=${mac}', b = 'x=\"open', c = 'x=ä', d = 'x=1' }\n\
                   os.debian.modules.d = 'x=2'";
        assert_eq!(boot_args(odd, None), "");
    }
}
