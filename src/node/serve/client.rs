//! Says who requests a boot file, and what that machine boots next.
//!
//! iPXE can name its machine and its architecture in the query of its script. Firmware, shim and GRUB request fixed
//! names and say nothing about the machine, so their address decides.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Instant;

use fabric::id::{Hash, ObjectId};
use fabric::trust::Arch;
use linux::mac::Mac;
use model::arch::ARM64_LOADER;
use model::foreign::{self, once};
use operator::choice::Boot;
use operator::cold_start::loaders::loader_names;
use operator::waves::object_id;
use pxe::dhcp::ClientKey;
use pxe::files::{FileRequest, Service};
use pxe::http::target::field;
use tokio::time::timeout;

use super::files::{LOADER_TIMEOUT, NodeFiles};
use super::hosts::{Host, host_at, number_of};
use super::route::Route;
use crate::content::choice::{BootingMachine, Choice};
use crate::content::once::pending;
use crate::subjects::boots::Boots;
use crate::subjects::{KnownRelease, Rollouts, Shared};

/// A machine that requests a script or a loader, and what it boots next.
pub(super) struct BootClient {
    /// The protocol of the client's request.
    pub(super) service: Service,
    /// The client's number (its IPv4 address), and the source address of its request, which may be IPv6.
    pub(super) address: Ipv4Addr,
    pub(super) source: IpAddr,
    /// This node's HTTP service, as the client's script names it.
    pub(super) server: SocketAddr,
    pub(super) arch: Arch,
    pub(super) machine: Machine,
    /// What the client boots next, or why this node cannot say that.
    pub(super) boot: anyhow::Result<Boot>,
    /// Whether `boot` is a third-party image or the local disk. While a part of the heads is missing, this is a guess.
    pub(super) is_foreign: bool,
    /// The release of `boot`, if this node knows it.
    pub(super) release: Option<Shared<KnownRelease>>,
    /// The release that the client would boot on arm64, if its request does not show the architecture.
    pub(super) release_on_arm64: Option<Shared<KnownRelease>>,
    /// The client's kernel arguments in the candidate settings, if this is the reboot of its turn in their rollout.
    pub(super) candidate_args: Option<String>,
    /// The id of the pending one-time boot of this machine.
    pub(super) order: Option<Hash>,
    /// Whether any machine of the fabric has a pending one-time boot.
    pub(super) fabric_has_orders: bool,
}

/// Which machine a client is.
pub(super) struct Machine {
    pub(super) known_by: KnownBy,
    pub(super) mac: Option<Mac>,
    /// The machine's name in the configuration.
    pub(super) name: Option<String>,
}

/// How the node has identified a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KnownBy {
    Query,
    /// The client has its address from this fabric.
    Lease,
    ArpTable,
    Nothing,
}

impl NodeFiles {
    async fn candidate_args(
        &self,
        rollouts: &Rollouts,
        mac: Mac,
        name: Option<&str>,
        from_firmware: bool,
    ) -> Option<String> {
        let step = rollouts.step_of(mac)?;
        let step = if from_firmware { step.after_firmware() } else { step };
        let candidate = rollouts.waves()?.candidate_at_boot(step)?;
        let id = object_id(candidate.settings);
        // The machine's step can arrive before the settings of its waves. With the old arguments its turn would fail.
        let _ = timeout(LOADER_TIMEOUT, self.candidates.until(|all| all.contains_key(&id))).await;
        let settings = self.candidates.read(|all| all.get(&id)?.clone().ok())?;
        // The candidate may give the machine another name.
        let name = settings.configuration.name_of(Some(ClientKey::ethernet(mac.0)), None).or(name);
        Some(settings.configuration.boot_args(name))
    }

    /// Returns the sender of `request` over `service`, and what it boots next; `None` if no machine can have its address.
    pub(super) async fn boot_client(&self, service: Service, request: &FileRequest) -> Option<BootClient> {
        let address = number_of(&self.catalog.settings, request.client.ip())?;
        let is_ipxe = Route::of(&request.name) == Route::Script;
        // iPXE stays on the port that it has reached, which may be an earlier one.
        let port = if is_ipxe && service == Service::Http {
            request.local.port()
        } else {
            self.services.read(|services| services.http_port)
        };
        let is_arm64 = if is_ipxe {
            field(&request.query, "arch").as_deref() == Some("arm64")
        } else {
            loader_names(&request.name).any(|name| name == ARM64_LOADER)
        };
        let arch = if is_arm64 { Arch::Aarch64 } else { Arch::X86_64 };
        let machine = self.identify(address, is_ipxe.then_some(request.query.as_str())).await;

        let mac = machine.mac;
        let name = machine.name.as_deref();
        let request_of = |mac: Mac| self.boots.read(|boots| boots.firmware_request(&mac.to_string()));
        let orders = pending(&self.catalog.swarm).await;
        let (rollouts, age) = match mac {
            Some(mac) => self.rollouts.with_step_of(mac).await,
            None => (self.catalog.rollouts.get(), None),
        };
        let from_firmware = mac
            .and_then(request_of)
            .is_some_and(|request| age.is_none_or(|age| request.is_after(age, Instant::now())));
        let booting = BootingMachine { name, mac, from_firmware };
        let on_arm64 = |choice: Choice<'_>| {
            let choice = Choice { rollouts: &rollouts, ..choice };
            choice.chooser().with_orders(&orders).next_boot(booting, Arch::Aarch64).ok()?.release
        };
        let has_arm64 = self.catalog.settings.get().is_some_and(|settings| settings.uefi.has_arm64);
        let may_be_arm64 = has_arm64 && !is_ipxe && !is_arm64;
        let release_on_arm64 =
            may_be_arm64.then(|| self.releases.get(self.catalog.read(on_arm64).ok()??)).flatten();
        let chosen = self.catalog.read(|choice| {
            let choice = Choice { rollouts: &rollouts, ..choice };
            let likely = choice.chooser().with_orders(&orders).next_boot(booting, arch);
            let is_foreign = likely.as_ref().is_ok_and(|boot| foreign::is_image(choice.heads, &boot.image));
            (choice.check_complete(name).and(likely), is_foreign)
        });
        let (boot, is_foreign) = chosen.unwrap_or_else(|why| (Err(why), false));
        let release = match boot.as_ref().ok().and_then(|boot| boot.release) {
            // The script sends iPXE to other nodes if this one lacks the release.
            Some(id) if is_ipxe => self.releases.get(id),
            Some(id) => self.release_for_firmware(id).await,
            None => None,
        };
        let order = orders.get(&once::head(&once::machine(name, mac))).map(|order| order.id);
        let candidate_args = match mac {
            Some(mac) => self.candidate_args(&rollouts, mac, name, from_firmware).await,
            None => None,
        };
        Some(BootClient {
            candidate_args,
            service,
            address,
            source: request.client.ip(),
            server: SocketAddr::new(request.local.ip(), port),
            arch,
            machine,
            boot,
            is_foreign,
            release,
            release_on_arm64,
            order,
            fabric_has_orders: !orders.is_empty(),
        })
    }

    /// Identifies the machine at `address`. Only iPXE has a `query`.
    async fn identify(&self, address: Ipv4Addr, query: Option<&str>) -> Machine {
        let listed = |key: Option<ClientKey>, uuid| {
            self.catalog.settings.get()?.configuration.name_of(key, uuid).map(str::to_owned)
        };
        if let Some(query) = query
            && let Some(mac) = field(query, "mac")
        {
            let uuid = field(query, "uuid").and_then(|uuid| uuid.parse().ok());
            let name = listed(mac.parse().ok(), uuid);
            return Machine { known_by: KnownBy::Query, mac: mac.parse().ok(), name };
        }
        let (known_by, mac, reserved) = match host_at(&self.services, address).await {
            Host::Leased(client) => (KnownBy::Lease, client.key.mac().map(Mac), client.name),
            // The ARP table may show a router, and iPXE can be asked.
            Host::Neighbour(mac) if query.is_none() => (KnownBy::ArpTable, Some(mac), None),
            Host::Neighbour(_) | Host::Unknown => (KnownBy::Nothing, None, None),
        };
        let name = reserved.or_else(|| listed(mac.map(|mac| ClientKey::ethernet(mac.0)), None));
        Machine { known_by, mac, name }
    }

    /// Returns the release `id`. It is fetched if it may have a shim or a signed image, because firmware asks no other node.
    async fn release_for_firmware(&self, id: ObjectId) -> Option<Shared<KnownRelease>> {
        let held = self.releases.get(id);
        // A new node answers DHCP before it holds the images that it does not run.
        if held.is_none()
            && self
                .catalog
                .settings
                .get()
                .is_some_and(|settings| settings.uefi.has_shim || settings.uefi.are_signed)
        {
            return timeout(LOADER_TIMEOUT, self.fetcher.release(id)).await.ok()?.ok();
        }
        held
    }

    /// Returns the machine whose first stage reports from this address.
    pub(crate) async fn reporter_at(&self, address: IpAddr) -> Option<Mac> {
        let address = number_of(&self.catalog.settings, address)?;
        let known = self.boots.read(|Boots(boots)| {
            let at_address = boots.iter().filter(|(_, boot)| boot.address == Some(address));
            let (mac, _) = at_address.max_by_key(|(_, boot)| boot.last)?;
            mac.parse().ok()
        });
        if known.is_some() {
            return known;
        }
        match host_at(&self.services, address).await {
            Host::Leased(client) => client.key.mac().map(Mac),
            Host::Neighbour(_) | Host::Unknown => None,
        }
    }
}
