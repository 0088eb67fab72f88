//! Serves the files that boot a machine: its script, and the boot blobs of its release (a version of an image).
//!
//! Files from the store go through [`BootBlob`], which verifies them and waits for missing chunks.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use config::configuration::Configuration;
use config::known;
use fabric::content::BlobRef;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::store::Store;
use fabric::swarm::MemberInfo;
use fabric::trust::{Arch, Release};
use ipnet::Ipv4Net;
use linux::mac::Mac;
use model::families::Families;
use model::identity::KeepIdentity;
use model::secure_boot::{self, SHIM};
use model::{arch, foreign};
use pxe::files::{FileError, FileRequest, ServedFile, Service};
use pxe::http::target::field;

use super::boot_blob::BootBlob;
use super::client::{BootClient, KnownBy};
use super::own_files::OwnFiles;
use super::script::peers::{boot_peers, service_for_clients, with_author_last};
use super::script::referral::{identify_script, only_as_last_resort, only_for_x86, wait_script};
use super::script::{KERNEL_HEADER, Script};
use super::slow::Slowness;
use super::steps::Steps;
use crate::content::choice::Catalog;
use crate::content::fetch::Fetcher;
use crate::content::relay::Relay;
use crate::subjects::Writer;
use crate::subjects::boots::Boots;
use crate::subjects::foreign_clients::ForeignClients;
use crate::subjects::{
    ActiveSettings, Candidates, Fitness, ForeignReleases, KnownRelease, Member, Reader, Releases, Rollouts,
    Services,
};
use crate::transfer::blobs::served;

/// Seconds a client waits before it asks for the script again when there is no release yet.
const NO_RELEASE_PAUSE: u32 = 2;
/// The message for a client that has its IPv6 address from SLAAC or from another server.
const NO_NUMBER: &str =
    "no node gave this IPv6 address: routers must set the flag M, and other DHCPv6 servers must ignore iPXE";
/// Most nodes of one kind to which a script refers a client. Each that is dead costs the client a timeout.
const MAX_REFERRALS: usize = 3;
/// How long a request for a loader waits while this node fetches it.
pub(super) const LOADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The language of a boot script.
#[derive(Clone, Copy)]
pub(super) enum Dialect {
    Ipxe,
    Grub,
}

/// A machine that is to get a script, and the nodes that it may load from.
pub(super) struct Recipient<'a> {
    settings: &'a ActiveSettings,
    client: &'a BootClient,
    rack: String,
    /// Whether this node is fit to serve the machine: no fault has made the node step back.
    is_served: bool,
    peers: Vec<SocketAddr>,
    /// How many of the first `peers` are in the machine's rack.
    mates: usize,
}

/// The rollouts as a boot must see them. The module `peers` implements this, because it reads the states of machines.
#[async_trait]
pub(crate) trait CurrentRollouts: Send + Sync {
    /// Returns the rollouts with the last step of the machine `mac` that has arrived at this node.
    /// Also returns the age of that step, if the machine takes part in a rollout.
    async fn with_step_of(&self, mac: Mac) -> (Rollouts, Option<Duration>);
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
    pub(crate) rollouts: Box<dyn CurrentRollouts>,
    pub(crate) candidates: Reader<Candidates>,
    pub(crate) releases: Releases,
    pub(crate) foreign: Reader<ForeignReleases>,
    pub(crate) relay: Relay,
    pub(crate) slowness: Slowness,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) services: Reader<Services>,
    pub(crate) fitness: Reader<Fitness>,
    pub(crate) boots: Reader<Boots>,
    pub(crate) steps: Steps,
}

impl NodeFiles {
    /// Returns the script for the iPXE that has sent `request` over `service`.
    pub(crate) async fn script(&self, service: Service, request: &FileRequest) -> String {
        // A client that was identified before the settings arrived lacks its name, so read them first.
        let settings = self.catalog.settings.get();
        let Some(client) = self.boot_client(service, request).await else {
            let base = format!("http://{}", request.local);
            return wait_script(NO_NUMBER, NO_RELEASE_PAUSE, &base, &[]);
        };
        let base = format!("http://{}", client.server);
        // A client that has not named its architecture gets a script for x86, which an arm64 iPXE must leave.
        let guard = |script: String| {
            if field(&request.query, "arch").is_some() { script } else { only_for_x86(&script, &base) }
        };
        let wait = |reason: &str, others: &[SocketAddr]| wait_script(reason, NO_RELEASE_PAUSE, &base, others);
        let Some(settings) = settings else {
            return wait(
                "this node does not know the fabric's settings yet",
                &self.some_nodes(&client, |node| node.boots),
            );
        };
        self.foreign_clients.modify(|clients| clients.end(client.address.into()));
        if self.must_identify_itself(&client, &settings.configuration) {
            return identify_script(&base, &self.some_nodes(&client, |node| node.boots));
        }
        let recipient = self.recipient(&settings, &client);
        let boot = match &client.boot {
            Ok(boot) => boot,
            Err(why) => return wait(&why.to_string(), &self.some_nodes(&client, |node| node.boots)),
        };
        let Some(id) = boot.release.filter(|_| !client.is_foreign) else {
            let kernel_args = settings.configuration.kernel_args(client.machine.name.as_deref());
            return match self.foreign_script(boot, &client, kernel_args, &recipient.peers) {
                Ok(script) if recipient.is_served => guard(script),
                // The script loads everything from this node, which has stepped back.
                Ok(script) => {
                    // The last peer is this node.
                    let mut others = recipient.peers.clone();
                    others.pop();
                    only_as_last_resort(&guard(script), &others)
                }
                Err(why) => wait(&why.to_string(), &self.some_nodes(&client, |node| node.boots)),
            };
        };
        let Some(current) = &client.release else {
            // A node that runs the release has its kernel. Other nodes have it unless they are sick.
            let mut others = self.some_nodes(&client, |node| node.release == Some(id));
            others.extend(self.some_nodes(&client, |node| node.boots && node.release != Some(id)));
            return wait("this node is downloading the kernel of this machine's image", &others);
        };
        guard(self.render(current, &recipient, Dialect::Ipxe))
    }

    /// Whether iPXE must request its script again, and name its machine and its architecture then.
    fn must_identify_itself(&self, client: &BootClient, configuration: &Configuration) -> bool {
        let known_by = client.machine.known_by;
        if known_by == KnownBy::Query {
            return false;
        }
        if self.catalog.swarm.heads(|heads| arch::has_image(heads, Arch::Aarch64)) {
            return true;
        }
        if known_by == KnownBy::Lease {
            return false;
        }
        // Foreign images and orders to boot once need the machine's name, even if the configuration does not list it.
        let is_foreign =
            |heads: &Heads| configuration.image_of(None).is_some_and(|image| foreign::is_image(heads, image));
        // An accepted machine gets more than an unknown one.
        let has_accepted = |heads: &Heads| heads.below(known::HEAD).next().is_some();
        configuration.distinguishes_machines()
            || client.fabric_has_orders
            || self.catalog.swarm.heads(|heads| is_foreign(heads) || has_accepted(heads))
    }

    /// Chooses the nodes that `client` may load from.
    pub(super) fn recipient<'a>(
        &self,
        settings: &'a ActiveSettings,
        client: &'a BootClient,
    ) -> Recipient<'a> {
        let BootClient { address, server, .. } = *client;
        let rack = settings.configuration.rack_of(client.machine.name.as_deref(), Some(address));
        let is_served = self.fitness.read(Fitness::serves);
        let author = is_served.then_some((server, self.rack.as_str()));
        let chosen = boot_peers(author, &self.members.get(), (client.source, &rack), &settings.configuration);
        let (peers, mates) = if is_served { chosen } else { with_author_last(chosen, server) };
        Recipient { settings, client, rack, is_served, peers, mates }
    }

    /// Renders the script that boots `recipient` into the release `known`.
    pub(super) fn render(&self, known: &KnownRelease, recipient: &Recipient<'_>, dialect: Dialect) -> String {
        let configuration = &recipient.settings.configuration;
        let BootClient { address, source, arch, .. } = *recipient.client;
        let machine = recipient.client.machine.name.as_deref();
        let Release { name, version, generation, .. } = &known.release;
        let keep = self.catalog.swarm.heads(KeepIdentity::of);
        let candidate_args = recipient.client.candidate_args.clone();
        let more_args = keep.before(&candidate_args.unwrap_or_else(|| configuration.boot_args(machine)));
        let epoch = self.catalog.swarm.heads(Heads::epoch);
        let mac = recipient.client.machine.mac;
        let is_known =
            self.catalog.swarm.heads(|heads| known::is_known_as(heads, configuration, machine, mac));
        // This node may still use IPv4 after the configuration has turned it off, and then names its peers by IPv4 address.
        let has_ipv4 = configuration.has_ipv4() || source.is_ipv4();
        let script = Script {
            families: Families::new(configuration.families_at(address).prefix(), has_ipv4),
            arch,
            release: known.id,
            epoch,
            title: format!("{name} {version} (generation {generation})"),
            cmdline: &known.release.cmdline,
            kernel_version: &known.release.kernel_version,
            has_shim: model::shim::of(&known.release).is_some(),
            more_args: &more_args,
            is_known,
            name: machine,
            client: address,
            prefix: self.prefix_of(address, configuration),
            gateway: configuration.gateway_of(address, machine),
            peers: recipient.peers.clone(),
            mates: recipient.mates,
            rack: &recipient.rack,
            draw: fastrand::usize(..),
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

    /// Returns the HTTP services of a few members that are `wanted`, and that `client` can reach.
    ///
    /// The choice is random, so that two nodes which cannot boot a machine do not pass it back and forth for ever.
    fn some_nodes(&self, client: &BootClient, wanted: impl Fn(&MemberInfo) -> bool) -> Vec<SocketAddr> {
        let members = self.members.get();
        let found =
            members.iter().map(|member| &member.info).filter(|info| info.http_port != 0 && wanted(info));
        let services = found.filter_map(|member| service_for_clients(member, client.source));
        let mut chosen = fastrand::choose_multiple(services, MAX_REFERRALS);
        fastrand::shuffle(&mut chosen);
        chosen
    }

    /// Returns the boot blob or the kernel header that `path` names as `RELEASE/FILE`.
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

    pub(super) fn boot_blob(&self, reference: &BlobRef) -> Result<ServedFile, FileError> {
        let blob = self.store.blob(&reference.blob).ok_or(FileError::NotHeld)?;
        Ok(served(&blob, Arc::new(BootBlob { blob: Arc::clone(&blob) })))
    }
}
