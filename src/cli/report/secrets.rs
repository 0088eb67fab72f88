//! Finds the secrets of a fabric that a log may repeat.

use config::configuration::compare;
use image::versions;
use model::secrets::Redactor;
use model::settings::configuration_files;

use crate::cli::target::TargetArgs;
use operator::secrecy::opened;

/// Returns a redactor that knows the kernel arguments and the secret files, as far as they can be read.
/// The redactor holds a limited number of secrets, so the arguments of the machine `subject` come before other machines'.
pub(super) fn redactor(target: &TargetArgs, subject: Option<&str>) -> Redactor {
    let mut redactor = Redactor::default();
    let Ok(fabric) = target.open() else { return redactor };
    for release in versions::list(&fabric).unwrap_or_default().iter().flat_map(|version| &version.release) {
        redactor.add_kernel_cmdline(&release.cmdline);
    }
    let key = target.home().and_then(|home| home.operator()).ok();
    for settings in fabric.settings().ok().into_iter().chain(fabric.last_candidate()) {
        if let Ok(configuration) = fabric.configuration(&settings) {
            for name in [subject, None].into_iter().chain(configuration.names().map(Some)) {
                redactor.add_kernel_cmdline(configuration.kernel_args(name));
            }
        }
        let files = configuration_files(&fabric.store, &settings).unwrap_or_default();
        let files = opened(&files, key.as_ref());
        for content in compare::secrets(&files).iter().filter_map(|name| files.get(name)) {
            redactor.add_file(content);
        }
    }
    redactor
}
