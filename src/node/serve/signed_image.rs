//! The file `boot.efi`, which UEFI firmware loads in a fabric with Secure Boot: the signed image of its release.
//!
//! A machine that gets the wrong image changes to the right one by kexec. So the image of unlisted machines is better than no answer.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use fabric::id::ObjectId;
use model::secure_boot::{self, BOOT_FILE, SIGNED_IMAGE};
use operator::cold_start::loaders::is_boot_file;
use pxe::files::{FileError, ServedFile, Service};

use super::client::{BootClient, KnownBy};
use super::files::NodeFiles;
use super::step::Step;
use crate::subjects::KnownRelease;

/// What firmware gets if its release is not signed.
const UNSIGNED: &str = model::arch::UEFI_LOADER;
/// Most machines for which `SignedBoots` remembers the image.
const MAX_CHOSEN: usize = 4096;

impl NodeFiles {
    /// Returns what UEFI firmware is to start: a signed image, else a shim, else iPXE.
    pub(super) async fn boot_file_of(&self, client: &BootClient) -> Result<ServedFile, FileError> {
        let starts_with_shim = client.release.as_ref().is_some_and(|known| {
            model::shim::of(&known.release).is_some()
                && secure_boot::loader(&known.release, SIGNED_IMAGE).is_none()
        });
        // Not every GRUB speaks HTTP, or finds a server that only a proxy offer names.
        let suits_grub = client.machine.known_by == KnownBy::Lease && client.service == Service::Tftp;
        if starts_with_shim && suits_grub {
            return self.loader_of(client, secure_boot::SHIM).await;
        }
        let own = client.release.as_ref().filter(|_| !client.is_foreign);
        if let Some(image) = own.and_then(|known| secure_boot::loader(&known.release, SIGNED_IMAGE)) {
            self.fetch_missing(image).await;
        }
        let common =
            self.common_releases().await.into_iter().filter(|known| known.release.arch == client.arch);
        let known = client.release.clone().into_iter().chain(common).find(|known| self.can_send_image(known));
        if !client.is_foreign
            && let Some(known) = &known
            && let Some(image) = secure_boot::loader(&known.release, SIGNED_IMAGE)
        {
            self.steps.send(Step::SignedImageChosen { client: client.address, release: known.id });
            return self.boot_blob(image);
        }
        self.loader_for(UNSIGNED, Some(client)).await
    }

    /// Whether the signed image of a release, if it has one, is here or on its way. Firmware asks no other node.
    fn can_send_image(&self, known: &KnownRelease) -> bool {
        let Some(image) = secure_boot::loader(&known.release, SIGNED_IMAGE) else { return true };
        let is_healthy = self.fitness.read(|fitness| fitness.faults.is_empty());
        self.store.blob(&image.blob).is_some_and(|blob| blob.is_complete() || is_healthy)
    }
}

/// Remembers which image each machine is loading, because the name `boot.efi` does not say.
#[derive(Default)]
pub(super) struct SignedBoots(BTreeMap<Ipv4Addr, ObjectId>);

impl SignedBoots {
    /// Gives a transfer of `boot.efi` the name of the file that was sent. Other steps stay as they are.
    pub(super) fn resolve(&mut self, step: &mut Step) {
        match step {
            Step::SignedImageChosen { client, release } => {
                if self.0.len() >= MAX_CHOSEN {
                    self.0.clear();
                }
                self.0.insert(*client, *release);
            }
            Step::File(transfer) if is_boot_file(&transfer.name) => {
                // Firmware first asks for the size, and must get the same image when it asks again.
                let release = transfer.number.and_then(|address| self.0.remove(&address));
                transfer.name = match release {
                    Some(release) if transfer.has_loaded() => format!("boot/{release}/{BOOT_FILE}"),
                    _ => UNSIGNED.to_owned(),
                };
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use pxe::service_event::Outcome;

    use super::*;
    use crate::serve::step::examples::ended;

    #[test]
    fn only_the_transfer_of_a_signed_image_counts_as_a_kernel() {
        let release: ObjectId = "ab".repeat(32).parse().unwrap();
        let mut boots = SignedBoots::default();
        let mut name_after = |is_signed: bool, bytes, outcome| {
            if is_signed {
                boots.resolve(&mut Step::SignedImageChosen { client: [10, 77, 0, 2].into(), release });
            }
            let mut step = ended(2, BOOT_FILE, bytes, (Service::Tftp, None, outcome));
            boots.resolve(&mut step);
            let Step::File(transfer) = step else { panic!("no transfer") };
            transfer.name
        };
        assert_eq!(name_after(true, 0, Outcome::Probe), UNSIGNED);
        assert_eq!(name_after(true, 0, Outcome::Complete), UNSIGNED);
        assert_eq!(name_after(true, 9, Outcome::Complete), format!("boot/{release}/boot.efi"));
        assert_eq!(name_after(false, 9, Outcome::Complete), UNSIGNED);
    }
}
