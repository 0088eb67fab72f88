//! The files that boot a machine: its script, the boot blobs of its release, and loaders.
//!
//! Firmware changes the names of loaders in several ways, which [`loader_names`] undoes.
//! Files from the store go through [`BootBlob`], which verifies them and waits for missing chunks.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use config::configuration::Configuration;
use fabric::content::BlobRef;
use fabric::id::ObjectId;
use fabric::store::Store;
use fabric::swarm::MemberInfo;
use fabric::trust::{Arch, Release};
use ipnet::Ipv4Net;
use linux::mac::Mac;
use model::arch::{self, ARM64_LOADER};
use model::event::Events;
use model::identity::KeepIdentity;
use model::kernel_line::with_epoch;
use model::secure_boot::{self, SHIM};
use pxe::files::{FileError, FileRequest, ServedFile};
use tokio::time::timeout;

use super::boot_blob::BootBlob;
use super::dhcp;
use super::foreign::{Client, ForeignBoot};
use super::own_files::OwnFiles;
use super::planned::Planned;
use super::script::{
    KERNEL_HEADER, Script, boot_peers, identify_script, only_as_last_resort, only_for_x86,
    service_for_clients, wait_script, with_author_last,
};
use super::slow::Slowness;
use crate::content::choice::{BootingMachine, Catalog};
use crate::content::fetch::Fetcher;
use crate::content::once;
use crate::content::relay::Relay;
use crate::subjects::Writer;
use crate::subjects::boots::Boots;
use crate::subjects::foreign_clients::ForeignClients;
use crate::subjects::{
    ActiveSettings, Fitness, ForeignReleases, KnownRelease, Member, Reader, Releases, Services,
};
use crate::transfer::blobs::served;

/// Seconds a client waits before it asks for the script again when there is no release yet.
const NO_RELEASE_PAUSE: u32 = 2;
/// Most nodes of one kind to which a script refers a client. Each that is dead costs the client a timeout.
const MAX_REFERRALS: usize = 3;
/// How long a request for a loader waits while this node fetches it.
pub(super) const LOADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The machine that requests a script.
enum Machine {
    /// A machine that the configuration names.
    Named(String),
    /// Another machine.
    Other,
    /// Only the address is known, not the machine.
    Unknown,
}

/// The language of a boot script.
#[derive(Clone, Copy)]
pub(super) enum Dialect {
    Ipxe,
    Grub,
}

/// A machine that is to get a script, and the nodes that it may load from.
pub(super) struct Recipient<'a> {
    settings: &'a ActiveSettings,
    name: Option<&'a str>,
    address: Ipv4Addr,
    arch: Arch,
    rack: String,
    /// Whether this node is fit to serve it.
    is_served: bool,
    peers: Vec<SocketAddrV4>,
    /// How many of the first peers are in its rack.
    mates: usize,
}

/// The files of one node.
pub(crate) struct NodeFiles {
    /// The node's address.
    pub(crate) address: Ipv4Net,
    /// The node's rack.
    pub(crate) rack: String,
    pub(crate) foreign_clients: Writer<ForeignClients>,
    pub(crate) store: Store,
    pub(crate) fetcher: Fetcher,
    pub(crate) own: Option<OwnFiles>,
    pub(crate) catalog: Catalog,
    pub(crate) releases: Releases,
    pub(crate) foreign: Reader<ForeignReleases>,
    pub(crate) relay: Relay,
    pub(crate) slowness: Slowness,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) services: Reader<Services>,
    pub(crate) fitness: Reader<Fitness>,
    pub(crate) boots: Reader<Boots>,
    pub(crate) events: Events,
}

impl NodeFiles {
    pub(crate) async fn script(&self, request: &FileRequest) -> String {
        let base = format!("http://{}", request.local);
        let guard = |script: String| {
            if field(&request.query, "arch").is_some() { script } else { only_for_x86(&script, &base) }
        };
        let wait =
            |reason: &str, others: &[SocketAddrV4]| wait_script(reason, NO_RELEASE_PAUSE, &base, others);
        let (IpAddr::V4(local), IpAddr::V4(client)) = (request.local.ip(), request.client.ip()) else {
            return wait("this service speaks IPv4 only", &[]);
        };
        let Some(settings) = self.catalog.settings.get() else {
            return wait(
                "this node does not know the fabric's settings yet",
                &self.some_nodes(|it| it.boots),
            );
        };
        self.foreign_clients.modify(|clients| clients.end(client.into()));
        let configuration = &settings.configuration;
        let machine = match self.machine(&request.query, client, configuration).await {
            Machine::Named(name) => Some(name),
            Machine::Other => None,
            Machine::Unknown => return identify_script(&base, &self.some_nodes(|it| it.boots)),
        };
        let mac = match field(&request.query, "mac") {
            Some(mac) => mac.parse::<Mac>().ok(),
            None => {
                dhcp::client_at(&self.services, client).await.and_then(|leased| leased.key.mac().map(Mac))
            }
        };
        let me = SocketAddrV4::new(local, request.local.port());
        let arch = arch_of(&request.query);
        let recipient = self.recipient(&settings, machine.as_deref(), client, me, arch);
        let from_firmware =
            mac.is_some_and(|mac| self.boots.read(|boots| boots.is_firmware(&mac.to_string())));
        let booting = BootingMachine { name: machine.as_deref(), mac, from_firmware };
        let orders = once::pending(&self.catalog.swarm).await;
        let boot = match self.catalog.read(|choice| choice.next_boot(booting, arch, &orders)).flatten() {
            Ok(boot) => boot,
            Err(why) => return wait(&why.to_string(), &self.some_nodes(|it| it.boots)),
        };
        let is_foreign = self.catalog.swarm.heads(|heads| model::foreign::is_image(heads, &boot.image));
        let Some(id) = boot.release.filter(|_| !is_foreign) else {
            let boot = ForeignBoot::new(boot, booting, &orders);
            let kernel_args = configuration.kernel_args(machine.as_deref());
            let client = Client { address: client, kernel_args, server: me, peers: &recipient.peers };
            return match self.foreign_script(&boot, &client) {
                Ok(script) if recipient.is_served => guard(script),
                // The script loads everything from this node, which has stepped back.
                Ok(script) => {
                    // The last peer is this node.
                    let mut others = recipient.peers.clone();
                    others.pop();
                    only_as_last_resort(&guard(script), &others)
                }
                Err(why) => wait(&why.to_string(), &self.some_nodes(|it| it.boots)),
            };
        };
        let Some(current) = self.releases.get(id) else {
            // A node that runs the release has its kernel. Other nodes have it unless they are sick.
            let mut others = self.some_nodes(|it| it.release == Some(id));
            others.extend(self.some_nodes(|it| it.boots && it.release != Some(id)));
            return wait("this node is downloading the kernel of this machine's image", &others);
        };
        guard(self.render(&current, &recipient, Dialect::Ipxe))
    }

    /// Chooses the nodes for the machine `name` at `address`, which has reached this node's HTTP service at `me`.
    pub(super) fn recipient<'a>(
        &self,
        settings: &'a ActiveSettings,
        name: Option<&'a str>,
        address: Ipv4Addr,
        me: SocketAddrV4,
        arch: Arch,
    ) -> Recipient<'a> {
        let rack = settings.configuration.rack_of(name, Some(address));
        let is_served = self.fitness.read(Fitness::serves);
        let author = is_served.then_some((me, self.rack.as_str()));
        let chosen = boot_peers(author, &self.members.get(), (address, &rack), &settings.configuration);
        let (peers, mates) = if is_served { chosen } else { with_author_last(chosen, me) };
        Recipient { settings, name, address, arch, rack, is_served, peers, mates }
    }

    /// Renders the script that boots `recipient` into the release `known`.
    pub(super) fn render(&self, known: &KnownRelease, recipient: &Recipient<'_>, dialect: Dialect) -> String {
        let configuration = &recipient.settings.configuration;
        let Release { name, version, generation, .. } = &known.release;
        let keep = self.catalog.swarm.heads(KeepIdentity::of);
        let more_args = keep.before(&configuration.boot_args(recipient.name));
        let (more_args, epoch) = self.catalog.swarm.heads(|heads| with_epoch(&more_args, heads));
        let script = Script {
            arch: recipient.arch,
            release: known.id,
            epoch,
            title: format!("{name} {version} (generation {generation})"),
            cmdline: &known.release.cmdline,
            kernel_version: &known.release.kernel_version,
            has_shim: model::shim::of(&known.release).is_some(),
            more_args: &more_args,
            name: recipient.name,
            client: recipient.address,
            prefix: self.prefix_of(recipient.address, configuration),
            gateway: configuration.gateway_of(recipient.address, recipient.name),
            peers: recipient.peers.clone(),
            mates: recipient.mates,
            rack: &recipient.rack,
            waits_at: fastrand::usize(..),
            swarm_port: recipient.settings.signed.swarm_port,
        };
        match dialect {
            Dialect::Ipxe => script.render(),
            Dialect::Grub => script.render_for_grub(),
        }
    }

    /// Returns the likely prefix of a client. In a site's network that is the node's own.
    fn prefix_of(&self, client: Ipv4Addr, configuration: &Configuration) -> u8 {
        if configuration.subnet_of(client).is_none() && self.address.contains(&client) {
            self.address.prefix_len()
        } else {
            configuration.prefix_of(client)
        }
    }

    /// Returns the HTTP services of a few members that are `wanted`.
    ///
    /// The choice is random, so that two nodes which cannot boot a machine do not pass it back and forth for ever.
    fn some_nodes(&self, wanted: impl Fn(&MemberInfo) -> bool) -> Vec<SocketAddrV4> {
        let members = self.members.get();
        let found = members.iter().map(|member| &member.info).filter(|it| it.http_port != 0 && wanted(it));
        let mut chosen = fastrand::choose_multiple(found, MAX_REFERRALS);
        fastrand::shuffle(&mut chosen);
        chosen.into_iter().map(service_for_clients).collect()
    }

    /// Identifies the machine that requests a script: by the query, else by the lease of its address.
    async fn machine(&self, query: &str, client: Ipv4Addr, configuration: &Configuration) -> Machine {
        let mac = field(query, "mac");
        if mac.is_none() && self.catalog.swarm.heads(|heads| arch::has_image(heads, Arch::Aarch64)) {
            return Machine::Unknown;
        }
        // Foreign images and orders to boot once need the machine's name, even if the configuration does not list it.
        let is_foreign = self.catalog.read(|choice| choice.foreign_image(None).is_some()).unwrap_or(false);
        if !configuration.distinguishes_machines()
            && !is_foreign
            && once::pending(&self.catalog.swarm).await.is_empty()
        {
            return Machine::Other;
        }
        if let Some(mac) = mac {
            let uuid = field(query, "uuid").and_then(|uuid| uuid.parse().ok());
            return match configuration.name_of(mac.parse().ok(), uuid) {
                Some(name) => Machine::Named(name.to_owned()),
                None => Machine::Other,
            };
        }
        let Some(leased) = dhcp::client_at(&self.services, client).await else { return Machine::Unknown };
        match leased.name {
            Some(name) => Machine::Named(name),
            None => Machine::Other,
        }
    }

    /// Returns the machine that boots with this address.
    pub(crate) async fn machine_at(&self, address: IpAddr) -> Option<Mac> {
        let IpAddr::V4(address) = address else { return None };
        let known = self.boots.read(|Boots(boots)| {
            let at_address = boots.iter().filter(|(_, boot)| boot.address == Some(address));
            let (mac, _) = at_address.max_by_key(|(_, boot)| boot.last)?;
            mac.parse().ok()
        });
        if known.is_some() {
            return known;
        }
        let leased = dhcp::client_at(&self.services, address).await?;
        leased.key.mac().map(Mac)
    }

    pub(crate) fn boot_file(&self, path: &str) -> Result<ServedFile, FileError> {
        let (release, file) = path.split_once('/').ok_or(FileError::NotFound)?;
        let id: ObjectId = release.parse().map_err(|_| FileError::NotFound)?;
        let known = self.releases.get(id).ok_or(FileError::NotFound)?;
        match file {
            "kernel" => self.boot_blob(&known.release.kernel),
            "first-stage" => self.boot_blob(&known.release.first_stage),
            SHIM => self.boot_blob(secure_boot::loader(&known.release, SHIM).ok_or(FileError::NotFound)?),
            KERNEL_HEADER => {
                let size = known.release.kernel.size.try_into().map_err(|_| FileError::NotFound)?;
                let header = machine::carry::kernel_header(known.release.first_stage.size, size);
                Ok(ServedFile::memory("application/octet-stream", header))
            }
            _ => Err(FileError::NotFound),
        }
    }

    pub(crate) async fn loader(&self, name: &str) -> Result<ServedFile, FileError> {
        self.loader_for(name, None).await
    }

    /// Returns the operator's own file `name`, else the loader of the release that is `planned`, else that of any.
    pub(super) async fn loader_for(
        &self,
        name: &str,
        planned: Option<&Planned>,
    ) -> Result<ServedFile, FileError> {
        for name in loader_names(name) {
            if let Some(own) = &self.own
                && let Some(file) = own.open(name).await?
            {
                return Ok(file);
            }
            if let Some(file) = planned.and_then(|planned| self.own_loader(planned, name)) {
                return Ok(file);
            }
            if let Some(blob) = self.releases.loader(name) {
                return self.boot_blob(&blob);
            }
            if let Ok(Some(blob)) = timeout(LOADER_TIMEOUT, self.fetch_loader(name)).await {
                return self.boot_blob(&blob);
            }
        }
        Err(FileError::NotFound)
    }

    /// Fetches the loader `name` of the other architecture.
    ///
    /// A new node answers DHCP before it holds the images that it does not run, and firmware does not try again.
    async fn fetch_loader(&self, name: &str) -> Option<BlobRef> {
        let arch = match name {
            ARM64_LOADER => Arch::Aarch64,
            "snponly.efi" | "undionly.kpxe" => Arch::X86_64,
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

    pub(super) fn boot_blob(&self, reference: &BlobRef) -> Result<ServedFile, FileError> {
        let blob = self.store.blob(&reference.blob).ok_or(FileError::NotHeld)?;
        Ok(served(&blob, Arc::new(BootBlob { blob: Arc::clone(&blob) })))
    }
}

/// Returns a field of a query.
pub(super) fn field(query: &str, name: &str) -> Option<String> {
    let value = query.split('&').find_map(|field| field.strip_prefix(name)?.strip_prefix('='))?;
    Some(value.replace("%3A", ":"))
}

/// Returns the architecture of the iPXE build, from its query.
fn arch_of(query: &str) -> Arch {
    match field(query, "arch").as_deref() {
        Some("arm64") => Arch::Aarch64,
        _ => Arch::X86_64,
    }
}

/// Lists the loaders that a client may mean by `name`, the most exact first.
///
/// Some proxy servers append `.0` to the names of BIOS loaders. Some iPXE builds and EDK2 forks put the hardware
/// address before the name, and a Raspberry Pi its serial number.
pub(super) fn loader_names(name: &str) -> impl Iterator<Item = &str> {
    let mut names = vec![name];
    if let Some((directory, rest)) = name.split_once('/')
        && is_machine(directory)
    {
        names.push(rest);
    }
    let without_suffix: Vec<&str> = names.iter().filter_map(|name| name.strip_suffix(".0")).collect();
    names.into_iter().chain(without_suffix)
}

/// Whether a directory is a hardware address, `52:54:00:…` or `01-52-54-00-…`, or a serial number of eight digits.
fn is_machine(directory: &str) -> bool {
    let bytes: Vec<_> = directory.split([':', '-']).collect();
    let all_hex = bytes.iter().all(|byte| !byte.is_empty() && byte.bytes().all(|c| c.is_ascii_hexdigit()));
    all_hex
        && match bytes.len() {
            1 => directory.len() == 8,
            6 | 7 => bytes.iter().all(|byte| byte.len() == 2),
            _ => false,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(name: &str) -> Vec<&str> {
        loader_names(name).collect()
    }

    #[test]
    fn d36_bios_loaders_are_found_with_the_suffix_that_proxies_append() {
        assert_eq!(names("undionly.kpxe.0"), ["undionly.kpxe.0", "undionly.kpxe"]);
        assert_eq!(names("pxelinux.0"), ["pxelinux.0", "pxelinux"]);
    }

    #[test]
    fn t8_a_hardware_address_or_serial_number_before_the_name_is_ignored() {
        for machine in ["52:54:00:aa:bb:cc", "01-52-54-00-aa-bb-cc", "52-54-00-AA-BB-CC", "1a2b3c4d"] {
            let name = format!("{machine}/snponly.efi");
            assert_eq!(names(&name), [&name, "snponly.efi"], "{machine}");
        }
        for other in
            ["boot/snponly.efi", "52:54:00:aa:bb/x", "zz:54:00:aa:bb:cc/x", "1a2b3c4/x", "snponly.efi", ""]
        {
            assert_eq!(names(other), [other]);
        }
        assert_eq!(names("52:54:00:aa:bb:cc/undionly.kpxe.0").last(), Some(&"undionly.kpxe"));
    }
}
