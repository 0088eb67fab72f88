//! Chooses the files that firmware, shim and GRUB request under fixed names, by what the client boots next.

use model::foreign::{self, own_loader};
use model::secure_boot::{self, SHIM};
use operator::cold_start::loaders::{SHIM_FILE, is_boot_file};
use pxe::files::{FileError, FileRequest, ServedFile, Service};
use tokio::time::timeout;

use super::client::BootClient;
use super::files::{LOADER_TIMEOUT, NodeFiles};
use super::hosts::number_of;

/// The script that a recent iPXE requests from where firmware has loaded it by HTTP.
const AUTOEXEC: &str = "autoexec.ipxe";
/// Keeps iPXE from waiting 15 s for an IPv4 address before it uses that of IPv6.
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

    /// Returns the loader `name` of the machine's own release, if all of it is here.
    pub(super) fn own_loader(&self, client: &BootClient, name: &str) -> Option<ServedFile> {
        let release = &client.release.as_ref()?.release;
        let name = if foreign::is_release(release) { own_loader(name) } else { name.to_owned() };
        let blob = secure_boot::loader(release, &name)?;
        if !self.store.blob(&blob.blob)?.is_complete() {
            return None;
        }
        self.boot_blob(blob).ok()
    }

    /// Returns the loader `name` of the machine's release. No other release's would work, so a missing one is fetched.
    pub(super) async fn loader_of(&self, client: &BootClient, name: &str) -> Result<ServedFile, FileError> {
        let known = client.release.as_ref().ok_or(FileError::NotFound)?;
        let blob = secure_boot::loader(&known.release, name).ok_or(FileError::NotFound)?;
        if self.store.blob(&blob.blob).is_none() {
            // After a failure the blob is not held, and the answer says so.
            let _ = timeout(LOADER_TIMEOUT, self.fetcher.at_once(blob)).await;
        }
        self.boot_blob(blob)
    }
}
