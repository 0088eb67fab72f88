//! Chooses the files that firmware, shim and GRUB request under fixed names, by what the client boots next.
//!
//! The builder of one image must not control the machines of another. So a loader comes from the first of these that has it:
//!
//! 1. the directory of `up --files`;
//! 2. the release that the client boots;
//! 3. the releases that unlisted machines boot, and the fabric's default image;
//! 4. any release in use, but only under a name that DHCP gives to the client.
//!
//! Firmware changes the names of loaders in several ways, which [`loader_names`] undoes.

use fabric::content::BlobRef;
use fabric::trust::{Arch, Head};
use model::arch::{self, ARM64_LOADER, BIOS_LOADER, UEFI_LOADER, USUAL_LOADERS};
use model::foreign::{self, own_loader};
use model::secure_boot::{self, SHIM};
use operator::cold_start::loaders::{SHIM_FILE, is_boot_file, loader_names, requested_name};
use pxe::files::{FileError, FileRequest, ServedFile, Service};
use tokio::time::timeout;

use super::client::{BootClient, KnownBy};
use super::files::{LOADER_TIMEOUT, NodeFiles};
use super::hosts::number_of;
use crate::content::choice::Choice;
use crate::subjects::{KnownRelease, Shared};

/// The script that a recent iPXE requests from where firmware has loaded it by HTTP.
const AUTOEXEC: &str = "autoexec.ipxe";
/// Keeps iPXE from waiting 15 s for an IPv4 address before it uses its IPv6 address.
const IPV6_FIRST: &str = "#!ipxe\nifconf --configurator ipv6 && chain --replace ${filename} ||\nautoboot\n";

impl NodeFiles {
    /// Returns the operator's own file of that name, else a loader, else what the name stands for on this client.
    pub(crate) async fn named(
        &self,
        service: Service,
        request: &FileRequest,
    ) -> Result<ServedFile, FileError> {
        let name = request.name.as_str();
        if (is_boot_file(name) || [SHIM, SHIM_FILE].contains(&name))
            && let Some(address) = number_of(&self.catalog.settings, request.client.ip())
        {
            // A new boot begins, which must not get the installer of the last one.
            self.foreign_clients.modify(|clients| clients.end(address.into()));
        }
        let Some(client) = self.boot_client(service, request).await else { return self.loader(name).await };
        match self.loader_for(name, Some(&client)).await {
            Err(FileError::NotFound) if is_boot_file(name) => self.boot_file_of(&client).await,
            Err(FileError::NotFound) if name == AUTOEXEC && client.source.is_ipv6() => {
                Ok(ServedFile::memory("text/plain", IPV6_FIRST))
            }
            Err(FileError::NotFound) if name == SHIM_FILE => self.loader_of(&client, SHIM).await,
            Err(FileError::NotFound) => self.after_shim(name, &client).await,
            found => found,
        }
    }

    /// Returns the loader `name` for a client about which nothing is known.
    pub(crate) async fn loader(&self, name: &str) -> Result<ServedFile, FileError> {
        self.loader_for(name, None).await
    }

    /// Returns the loader `name` for `client`.
    pub(super) async fn loader_for(
        &self,
        name: &str,
        client: Option<&BootClient>,
    ) -> Result<ServedFile, FileError> {
        for name in loader_names(name) {
            if let Some(own) = &self.own
                && let Some(file) = own.open(name).await?
            {
                return Ok(file);
            }
            let common = self.common_releases().await;
            let of_common = common.iter().filter_map(|known| secure_boot::loader(&known.release, name));
            let of_client = client.into_iter().flat_map(|client| own_loaders(client, name));
            let blobs: Vec<&BlobRef> = of_client.chain(of_common).collect();
            if let Some(blob) = blobs.iter().find(|blob| self.fetcher.complete(blob).is_some()) {
                return self.boot_blob(blob);
            }
            if let Some(blob) = blobs.first() {
                self.fetch_missing(blob).await;
                if let Ok(file) = self.boot_blob(blob) {
                    return Ok(file);
                }
            }
            if let Some(blob) = self.releases.loader(name).filter(|_| self.is_offered(name, client)) {
                return self.boot_blob(&blob);
            }
            if let Ok(Some(blob)) = timeout(LOADER_TIMEOUT, self.fetch_loader(name)).await {
                return self.boot_blob(&blob);
            }
        }
        Err(FileError::NotFound)
    }

    /// Returns the releases of unlisted machines and of the default image, as far as this node has them.
    pub(super) async fn common_releases(&self) -> Vec<Shared<KnownRelease>> {
        let read = |choice: Choice<'_>| {
            let mut ids = Vec::new();
            for arch in arch::ALL {
                ids.extend(
                    choice.chooser().possible_boots(None, arch).iter().filter_map(|boot| boot.release),
                );
                let default = choice.settings.signed.image.as_deref();
                ids.extend(default.and_then(|image| choice.heads.object(&Head::image(image, arch))));
            }
            ids
        };
        let mut releases = Vec::new();
        for id in self.catalog.read(read).unwrap_or_default() {
            if self.releases.get(id).is_some() || self.store.object(&id).is_some() {
                releases.extend(self.fetcher.release(id).await.ok());
            }
        }
        // Foreign images have only the default loaders, and an operator may have replaced those.
        releases.sort_by_key(|known| foreign::is_release(&known.release));
        releases
    }

    /// Whether DHCP gives the name of this loader to `client`; to any machine, if the client is unknown.
    fn is_offered(&self, name: &str, client: Option<&BootClient>) -> bool {
        let known =
            client.map(|client| &client.machine).filter(|machine| machine.known_by != KnownBy::Nothing);
        let is_meant = |listed: Option<&str>| known.is_none_or(|machine| machine.name.as_deref() == listed);
        let means_it = |written: &str| {
            requested_name(written).is_some_and(|own| loader_names(&own).any(|own| own == name))
        };
        let is_configured = || {
            let settings = self.catalog.settings.get();
            settings.is_some_and(|active| {
                active.configuration.loader_files_of(&is_meant).into_iter().any(means_it)
            })
        };
        USUAL_LOADERS.contains(&name) || !is_boot_file(name) && is_configured()
    }

    /// Fetches the loader `name` of the other architecture.
    ///
    /// A new node answers DHCP before it holds the images that it does not run, and firmware does not try again.
    async fn fetch_loader(&self, name: &str) -> Option<BlobRef> {
        let arch = match name {
            ARM64_LOADER => Arch::Aarch64,
            UEFI_LOADER | BIOS_LOADER => Arch::X86_64,
            _ => return None,
        };
        let in_use = self.catalog.images_in_use().ok()?;
        // With the loader of an unused image, a machine can at least show that it has none.
        let id = self
            .catalog
            .swarm
            .heads(|heads| arch::releases(heads, arch).max_by_key(|id| in_use.contains(id)))?;
        let known = self.fetcher.release(id).await.ok()?;
        let blob = *secure_boot::loader(&known.release, name)?;
        self.fetcher.at_once(&blob).await.ok()?;
        Some(blob)
    }

    /// Returns the loader `name` of the machine's release. No other release's would work, so a missing one is fetched.
    pub(super) async fn loader_of(&self, client: &BootClient, name: &str) -> Result<ServedFile, FileError> {
        let known = client.release.as_ref().ok_or(FileError::NotFound)?;
        let blob = secure_boot::loader(&known.release, name).ok_or(FileError::NotFound)?;
        self.fetch_missing(blob).await;
        self.boot_blob(blob)
    }

    /// Fetches `blob` if the store has nothing of it. Ignores a failure: `boot_blob` reports a blob that is still missing.
    pub(super) async fn fetch_missing(&self, blob: &BlobRef) {
        if self.store.blob(&blob.blob).is_none() {
            let _ = timeout(LOADER_TIMEOUT, self.fetcher.at_once(blob)).await;
        }
    }
}

/// Returns the loader `name` of each release that `client` may boot.
fn own_loaders<'a>(client: &'a BootClient, name: &'a str) -> impl Iterator<Item = &'a BlobRef> {
    client.release.iter().chain(&client.release_on_arm64).filter_map(move |known| {
        let name = if foreign::is_release(&known.release) { own_loader(name) } else { name.to_owned() };
        secure_boot::loader(&known.release, &name)
    })
}
