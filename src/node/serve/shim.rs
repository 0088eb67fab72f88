//! Serves the files that a shim and its GRUB request. They ask for fixed names, so the client's address selects the image.
//!
//! | image | `grubx64.efi` | `grub.cfg` | other names |
//! |---|---|---|---|
//! | built with a shim | its GRUB | [rendered](super::script::Script::render_for_grub) | none |
//! | foreign | its file | its file | its files |

use model::secure_boot::{GRUB, SECOND_STAGE, SHIM};
use operator::cold_start::loaders::SHIM_FILE;
use pxe::files::{FileError, ServedFile};

use super::client::BootClient;
use super::files::{Dialect, NodeFiles};
use super::probes::is_probe;
use super::step::Step;

/// The configuration of GRUB. Each distribution looks for it in another directory.
pub(super) const CONFIGURATION: &str = "grub.cfg";

/// Whether `name` is a byte that is no text, and the first word of a boot entry's title.
///
/// On some Dell firmware a shim requests that in place of GRUB, and version 15.8 tries nothing else (rhboot/shim, issue 649).
pub(super) fn is_boot_entry(name: &str) -> bool {
    name.strip_prefix(char::REPLACEMENT_CHARACTER).is_some_and(|word| !word.contains(['/', '.']))
}

impl NodeFiles {
    /// Returns the file `name` for a machine that runs a shim or GRUB.
    pub(super) async fn after_shim(&self, name: &str, client: &BootClient) -> Result<ServedFile, FileError> {
        let name = if is_boot_entry(name) && !self.offers_other_shim() { SECOND_STAGE } else { name };
        if let Some(id) = self.foreign_clients.reader().read(|clients| clients.get(client.address.into())) {
            return self.foreign_file(id, name);
        }
        let known = client.release.as_ref().ok_or(FileError::NotFound)?;
        if model::shim::of(&known.release).is_none() {
            return Err(FileError::NotFound);
        }
        if model::foreign::is_release(&known.release) {
            let file = self.foreign_file(known.id, name)?;
            // Firmware requests the shim twice, so a request for the shim is too early to end an order (a one-time boot).
            // Any later file may be the last that an installer needs, and its GRUB may have come from elsewhere.
            if name == SECOND_STAGE || client.order.is_some() && !is_probe(name) {
                self.start_foreign(client.address, known.id, client.order).await?;
                self.steps.send(Step::ForeignShimStarted { client: client.address, release: known.id });
            }
            return Ok(file);
        }
        let file = name.rsplit('/').next().unwrap_or_default();
        if file == SECOND_STAGE {
            return self.loader_of(client, GRUB).await;
        }
        let settings = self.catalog.settings.get().ok_or(FileError::NotFound)?;
        if file != CONFIGURATION || is_probe(name) {
            return Err(FileError::NotFound);
        }
        let recipient = self.recipient(&settings, client);
        Ok(ServedFile::memory("text/plain", self.render(known, &recipient, Dialect::Grub)))
    }

    /// Whether `loaders` names a shim such as iPXE's, which would refuse the GRUB of an image.
    fn offers_other_shim(&self) -> bool {
        let is_other = |name: &str| name.contains(SHIM) && ![SHIM, SHIM_FILE].contains(&name);
        self.catalog
            .settings
            .get()
            .is_some_and(|settings| settings.configuration.loader_files().into_iter().any(is_other))
    }
}
