//! The file `boot.efi`, which UEFI firmware loads in a fabric with Secure Boot: the signed image of its release.
//!
//! A machine that gets the wrong image changes to the right one by kexec. So a guess is better than no answer.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use fabric::trust::Arch;
use linux::mac::Mac;
use model::event::Event;
use model::secure_boot::{self, BOOT_FILE, SIGNED_IMAGE};
use pxe::dhcp::ClientKey;
use pxe::files::{FileError, FileRequest, ServedFile};

use super::dhcp;
use super::files::{NodeFiles, loader_names};
use crate::content::choice::BootingMachine;
use crate::content::once;
use crate::subjects::{KnownRelease, Shared};

/// What firmware gets if its release is not signed.
const UNSIGNED: &str = "snponly.efi";
/// Most machines whose image is on its way.
const MAX_CHOSEN: usize = 4096;

pub(super) fn is_boot_file(name: &str) -> bool {
    loader_names(name).any(|name| name == BOOT_FILE)
}

impl NodeFiles {
    /// Returns the operator's own file `name`, else a loader, else for `boot.efi` what the client is to start.
    pub(crate) async fn named(&self, name: &str, request: &FileRequest) -> Result<ServedFile, FileError> {
        match (self.loader(name).await, request.client.ip()) {
            (Err(FileError::NotFound), IpAddr::V4(client)) if is_boot_file(name) => {
                self.boot_file_of(client).await
            }
            (found, _) => found,
        }
    }

    async fn boot_file_of(&self, client: Ipv4Addr) -> Result<ServedFile, FileError> {
        let (name, mac) = self.identify(client).await;
        if self.boots_foreign(name.as_deref(), mac).await {
            return self.loader(UNSIGNED).await;
        }
        let known = self.release_of(name.as_deref(), mac).filter(|known| self.can_send_image(known));
        let known = known.or_else(|| self.releases.own.get()).ok_or(FileError::NotHeld)?;
        let Some(image) = secure_boot::loader(&known.release, SIGNED_IMAGE) else {
            return self.loader(UNSIGNED).await;
        };
        self.events.emit(Event::SignedImageChosen { client, release: known.id.to_string() });
        self.boot_blob(image)
    }

    /// Whether a machine boots a foreign image next, as far as this node knows.
    async fn boots_foreign(&self, name: Option<&str>, mac: Option<Mac>) -> bool {
        let orders = once::pending(&self.catalog.swarm).await;
        let machine = BootingMachine { name, mac, from_firmware: true };
        let is_foreign = self.catalog.read(|choice| {
            let boot = choice.chooser().with_orders(&orders).next_boot(machine, Arch::X86_64);
            boot.is_ok_and(|boot| model::foreign::is_image(choice.heads, &boot.image))
        });
        is_foreign.unwrap_or(false)
    }

    /// Whether the signed image of a release, if it has one, is here or on its way. Firmware asks no other node.
    fn can_send_image(&self, known: &KnownRelease) -> bool {
        let Some(image) = secure_boot::loader(&known.release, SIGNED_IMAGE) else { return true };
        let is_healthy = self.fitness.read(|fitness| fitness.faults.is_empty());
        self.store.blob(&image.blob).is_some_and(|blob| blob.is_complete() || is_healthy)
    }

    /// Returns the name in the configuration and the hardware address of the machine at `client`.
    async fn identify(&self, client: Ipv4Addr) -> (Option<String>, Option<Mac>) {
        let leased = dhcp::client_at(&self.services, client).await;
        // Beside another DHCP server there is no lease.
        let neighbours = || std::fs::read_to_string("/proc/net/arp").unwrap_or_default();
        let mac =
            leased.as_ref().and_then(|it| it.key.mac().map(Mac)).or_else(|| mac_at(&neighbours(), client));
        let listed = || {
            let key = mac.map(|mac| ClientKey::ethernet(mac.0));
            self.catalog.settings.get()?.configuration.name_of(key, None).map(str::to_owned)
        };
        (leased.and_then(|it| it.name).or_else(listed), mac)
    }

    /// Returns the release of a machine, if this node has it.
    fn release_of(&self, name: Option<&str>, mac: Option<Mac>) -> Option<Shared<KnownRelease>> {
        let from_firmware =
            mac.is_some_and(|mac| self.boots.read(|boots| boots.is_firmware(&mac.to_string())));
        let id = self
            .catalog
            .read(|choice| choice.release_for(BootingMachine { name, mac, from_firmware }, Arch::X86_64));
        self.releases.get(id.flatten().ok()?)
    }
}

/// Looks `address` up in the kernel's ARP table, whose columns begin with address, type, flags and hardware address.
fn mac_at(table: &str, address: Ipv4Addr) -> Option<Mac> {
    table.lines().find_map(|line| {
        let mut columns = line.split_whitespace();
        (columns.next()?.parse() == Ok(address)).then(|| columns.nth(2)?.parse().ok())?
    })
}

/// Remembers which image each machine is loading, because the name `boot.efi` does not say.
#[derive(Default)]
pub(crate) struct SignedBoots(BTreeMap<IpAddr, String>);

impl SignedBoots {
    /// Returns a transfer of `boot.efi` as that of the file that it stood for; `None` for other events.
    pub(super) fn resolve(&mut self, event: &Event) -> Option<Event> {
        if let Event::SignedImageChosen { client, release } = event {
            if self.0.len() >= MAX_CHOSEN {
                self.0.clear();
            }
            self.0.insert((*client).into(), release.clone());
        }
        let mut resolved =
            matches!(event, Event::FileServed { name, .. } if is_boot_file(name)).then(|| event.clone())?;
        if let Event::FileServed { name, client, bytes, status, .. } = &mut resolved {
            // Firmware first asks for the size, and must get the same image when it asks again.
            let release = self.0.remove(&client.parse::<SocketAddr>().ok()?.ip());
            *name = match release.filter(|_| *bytes > 0 && status != "probe") {
                Some(release) => format!("boot/{release}/{BOOT_FILE}"),
                None => UNSIGNED.to_owned(),
            };
        }
        Some(resolved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_transfer_of_a_signed_image_counts_as_a_kernel() {
        let mut boots = SignedBoots::default();
        let mut name_after = |is_signed: bool, bytes, status: &str| {
            if is_signed {
                let chosen = Event::SignedImageChosen { client: [10, 0, 0, 2].into(), release: "ab".into() };
                assert_eq!(boots.resolve(&chosen), None);
            }
            let (service, name, client) = ("tftp".into(), BOOT_FILE.into(), "10.0.0.2:99".into());
            match boots.resolve(&Event::FileServed {
                service,
                name,
                client,
                bytes,
                status: status.into(),
                millis: 0,
            }) {
                Some(Event::FileServed { name, .. }) => name,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!([name_after(true, 0, "probe"), name_after(true, 0, "200")], [UNSIGNED; 2]);
        assert_eq!(name_after(true, 9, "done"), "boot/ab/boot.efi");
        assert_eq!(name_after(false, 9, "done"), UNSIGNED);
    }

    #[test]
    fn a_neighbour_is_found_by_its_whole_address() {
        let table = "IP address HW type Flags HW address Mask Device\n10.0.0.21 0x1 0x2 02:00:00:00:00:21 * eth0\n\
                     10.0.0.2 0x1 0x2 02:00:00:00:00:02 * eth0\n";
        assert_eq!(mac_at(table, [10, 0, 0, 2].into()), Some(Mac([2, 0, 0, 0, 0, 2])));
        assert_eq!(mac_at(table, [10, 0, 0, 3].into()), None);
    }
}
