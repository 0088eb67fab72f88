//! Finds secrets on the kernel command lines of machines. Everybody can download those with a boot script.

use std::collections::BTreeMap;
use std::sync::Arc;

use fabric::trust::ConfigurationFiles;
use model::secrets::{SecretArgument, in_arguments};

use super::places::Places;
use super::{Findings, Remark, present};
use crate::configuration::Configuration;
use crate::configuration::file::field;
use crate::configuration::text::Texts;

/// Returns a problem for each secret on a kernel command line of a `configuration` that was read from `files`.
///
/// A secret that the `active` configuration has published already gets only a note, so that it blocks no other change.
pub fn public_secrets(
    configuration: &Configuration,
    files: &ConfigurationFiles,
    active: &dyn Fn() -> Option<Arc<Configuration>>,
) -> Findings {
    let mut findings = Findings::default();
    let secrets = secrets_of(configuration);
    let Some(Ok(texts)) = (!secrets.is_empty()).then(|| Texts::of(files)) else { return findings };
    let places = Places::new(&texts);
    let active = active();
    let published = active.as_deref().map_or_default(secrets_of);
    for (secret, (path, layers)) in secrets {
        let found = format!("{secret} has a password or a token, and everybody on the switch");
        let remark = if published.contains_key(&secret) {
            Remark::Note(format!("{found} can read it on the kernel command line"))
        } else {
            Remark::Fault(format!(
                "{found} could read it on the kernel command line: put it into a file with `secret`, or pass \
                 --allow-private-keys"
            ))
        };
        let word = secret.name().unwrap_or_default();
        findings.add(remark, |why| places.problem_at_word(&path, &layers, word, why));
    }
    findings
}

/// Returns each secret with the path of a field that has it, and the names of the layers that may have that field.
fn secrets_of(configuration: &Configuration) -> BTreeMap<SecretArgument<'_>, (String, Vec<&str>)> {
    let mut found = BTreeMap::new();
    for machine in configuration.names().map(Some).chain([None]) {
        for secret in in_arguments(configuration.kernel_args(machine)) {
            let groups = configuration.groups_of(machine).iter().map(String::as_str);
            let layers = std::iter::once("").chain(groups).chain(machine);
            found.entry(secret).or_insert_with(|| ("kernel-args".to_owned(), layers.collect()));
        }
    }
    // The first stage gets the parameters of modules on the kernel command line too.
    for (name, layer) in configuration.named_layers() {
        for (module, options) in present(&layer.modules) {
            for secret in in_arguments(&options.0.0) {
                found.entry(secret).or_insert_with(|| (field("modules", &module.0), vec![name]));
            }
        }
    }
    found
}
