//! Opens the store, binds the ports and chooses the address: the checks whose result an operator should see at once.
//!
//! Starts no service.

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr, SocketAddrV4};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use config::configuration::Configuration;
use config::racks;
use fabric::heads::Heads;
use fabric::id::{NodeId, ObjectId};
use fabric::store::{LockMode, Store, StoreOptions};
use fabric::swarm::FabricTag;
use fabric::trust::Settings;
use linux::interface::{self, SLOWEST_LINK};
use machine::carry;
use model::event::{Event, Events};
use model::families::Families;
use model::identity::policy::is_closed;
use model::node_options::{DhcpMode, NodeConfig};
use model::settings::{self, RELEASE_HEAD, SETTINGS_HEAD};
use operator::publish::{Fabric, update_first_release};
use pxe::bind::BindError;
use tokio::net::UnixListener;

use super::added_address::AddedAddress;
use super::begin::Startup;
use super::own_address::{AddressChooser, OwnAddress, refuse_conflict};
use super::{families, installed};
use crate::content::fetch::PROGRESS_PACE;
use crate::peers::vouchers::own::Applicant;
use crate::serve::dhcp;
use crate::serve::own_files::OwnFiles;
use crate::serve::sockets::SocketRole;
use crate::subjects::Role;
use crate::{control, peers};

/// How long a successor waits until its predecessor has closed the store.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// What a node has before its first service starts.
pub(super) struct Prepared {
    pub(super) control: UnixListener,
    pub(super) store: Store,
    pub(super) settings: Option<StoredSettings>,
    /// The signed heads, with the node's voucher.
    pub(super) heads: Heads,
    /// The node's number (its IPv4 address), and the port that its HTTP service has bound.
    pub(super) http: SocketAddrV4,
    /// The HTTP port of the other members. It differs from that of `http` if this node could not bind it.
    pub(super) members_port: u16,
    /// The fabric's port of the swarm, and the one on which this node listens.
    pub(super) swarm_port: u16,
    pub(super) own_swarm_port: u16,
    /// Removes the address again if the start fails. A successor leaves that to the node that it replaces.
    pub(super) added_address: Option<AddedAddress>,
}

/// The settings in the store.
pub(super) struct StoredSettings {
    pub(super) id: ObjectId,
    pub(super) signed: Settings,
    pub(super) configuration: Configuration,
}

/// Completes the configuration in `startup`, and adds the sockets and files that it lacks.
pub(super) async fn prepare(startup: &mut Startup, events: &Events) -> anyhow::Result<Prepared> {
    // A new node binds its control socket first, which shows that no other node runs. A successor may have to replace
    // the socket of a running node, so it waits until it has the store and the ports.
    let early_control = if startup.role.continues() { None } else { Some(control_socket(startup)?) };
    if startup.role.is_attended() {
        AddedAddress::remove_leftovers(&startup.config.state);
        refuse_conflict(&startup.config.interface, &[])?;
    }
    if startup.own_files.is_none() {
        startup.own_files = startup.config.files.as_deref().map(OwnFiles::below).transpose()?;
    }
    let store = open_store(&startup.config, startup.role, events).await?;
    let settings = stored_settings(&store, &startup.config, events)?;
    let is_machine = startup.role.owns_machine();
    let config = &mut startup.config;
    let node = startup.key.node_id();
    let signed = settings.as_ref().map(|stored| &stored.signed);
    config.private = signed.map_or(config.private, |signed| signed.private || config.private && is_machine);
    if let Some(operator) = startup.operator.take()
        && config.private
    {
        startup.unsaved_heads = peers::members::admit_self(&store, &operator, &config.name, node)?;
    }
    check_release(&store, config, startup.role)?;
    // A port in use is an error now, not when the first machine boots.
    let binds_early = startup.role.stores_on_disk();
    if binds_early {
        startup.sockets.bind_dhcp(config)?;
    }
    let chosen = settings.as_ref().and_then(|stored| stored.configuration.chosen_http_port());
    let http_port = chosen.or(config.http_port).unwrap_or(model::ports::HTTP);
    let swarm_port = config.swarm_port.or(signed.map(|signed| signed.swarm_port)).unwrap_or(7744);
    choose_address(startup, node, &store, settings.as_ref(), events).await?;
    families::add_ipv6(&mut startup.config, startup.role)?;
    update_rack_and_last_address(startup, settings.as_ref());
    let heads = heads_with_voucher(startup, &store, http_port).await?;
    let members_port = http_port;
    let added_address = startup.role.is_attended().then(|| AddedAddress::of(&startup.config));
    if binds_early {
        startup.sockets.bind_tftp(&startup.config)?;
    }
    let number = startup.config.address.context("the node has no address")?.addr();
    let main = startup.config.families.main(number);
    let http_port = bind_http(startup, main, http_port)?;
    let mut own_swarm_port = swarm_port;
    if startup.role.owns_machine() && swarm_port != 0 {
        let addresses = startup.config.families.addresses(number);
        own_swarm_port = startup.sockets.reserve_swarm(&addresses, swarm_port, startup.config.private);
    }
    let http = SocketAddrV4::new(number, http_port);
    let control = match early_control {
        Some(control) => control,
        None => control_socket(startup)?,
    };
    Ok(Prepared {
        control,
        store,
        settings,
        heads,
        http,
        members_port,
        swarm_port,
        own_swarm_port,
        added_address,
    })
}

/// Returns the heads that the swarm starts with. A machine gets its voucher first, so that it joins at the first try.
async fn heads_with_voucher(
    Startup { config, role, key, unsaved_heads, .. }: &mut Startup,
    store: &Store,
    http_port: u16,
) -> anyhow::Result<Heads> {
    let mut heads = Heads::of(config.trust_root, &[store.signed_heads()?, unsaved_heads.clone()].concat());
    config.private |= is_closed(&heads);
    if role.takes_vouchers()
        && let Some(applicant) = Applicant::new(config, key.node_id(), http_port)
    {
        // Only a first stage asks peers: members vouch for a boot that they have seen, and a successor must serve at once.
        let peers = if role.serves_first_stage() { config.peers() } else { Vec::new() };
        // The first stage of a version that was built while the fabric was open learns only here that the fabric is private.
        config.private |= applicant.at_start(&mut heads, &peers).await;
    }
    Ok(heads)
}

/// Binds the socket of the HTTP service, and returns its port. That is the `wanted` one unless another program has it.
fn bind_http(startup: &mut Startup, address: IpAddr, wanted: u16) -> anyhow::Result<u16> {
    let mut bind = |port| startup.sockets.bind_http(SocketAddr::new(address, port));
    let mut bound = bind(wanted);
    // A machine stays on the port that it has booted with, and reports that.
    if let Some(earlier) = startup.config.http_port.filter(|earlier| bound.is_err() && *earlier != wanted) {
        bound = bind(earlier);
    }
    match bound {
        // Any user can bind a port above 1023 after the node has crashed. The node must still start, to configure the machine.
        Err(error)
            if startup.role.owns_machine()
                && matches!(error.downcast_ref(), Some(BindError::InUse { .. })) =>
        {
            let port = bind(0)?;
            tracing::warn!("{error}. The node uses port {port} instead");
            Ok(port)
        }
        Err(error) if matches!(error.downcast_ref(), Some(BindError::InUse { .. })) => {
            anyhow::bail!(
                "{error}, with `http-port` in the configuration (docs/04-networking/07-firewalls.md)"
            )
        }
        bound => bound,
    }
}

/// Checks that the node has a release to start with, or a peer. On an operator's computer it first chooses that release.
fn check_release(store: &Store, config: &NodeConfig, role: Role) -> anyhow::Result<()> {
    if config.release.is_some() {
        return Ok(());
    }
    if !role.owns_machine()
        && let Err(error) = update_first_release(&Fabric::of(store.clone(), config.trust_root)?)
    {
        // The node must start on a full disk too.
        tracing::warn!("cannot store which version this node starts with: {error:#}");
    }
    ensure!(
        store.head(RELEASE_HEAD)?.is_some() || !config.peers().is_empty(),
        "there is no image in {}: `bootfabric image build` makes one, or name a node that has one with --peer",
        config.store.display()
    );
    Ok(())
}

/// Gives a new node with a store on a disk the rack of its subnet, and lets a machine remember its address.
fn update_rack_and_last_address(
    Startup { config, role, .. }: &mut Startup,
    settings: Option<&StoredSettings>,
) {
    if !role.starts_from_disk() {
        return;
    }
    // An installed machine has the kernel command line of its installation, and may have been moved since.
    let may_follow = config.rack.is_empty() || role.serves_first_stage() && racks::is_default(&config.rack);
    if may_follow
        && let Some(settings) = settings
        && let Some(address) = config.address
        && let Some(rack) = settings.configuration.rack_at(address.addr())
    {
        config.rack = rack;
    }
    if role.serves_first_stage()
        && let Err(error) = installed::remember(config)
    {
        tracing::warn!("{error:#}; a start from the disk may get another address");
    }
}

/// Returns the control socket: the predecessor's, or a new one.
fn control_socket(Startup { config, role, sockets, .. }: &mut Startup) -> anyhow::Result<UnixListener> {
    let path = control::socket_path(&config.state);
    let listener = match sockets.take(SocketRole::Control) {
        Some(socket) => control::adopt(socket)?,
        None if role.continues() => control::bind_anyway(&path)?,
        None => control::bind(&path)?,
    };
    sockets.keep(SocketRole::Control, &listener).context("cannot duplicate a socket")?;
    Ok(listener)
}

async fn open_store(config: &NodeConfig, role: Role, events: &Events) -> anyhow::Result<Store> {
    let options = StoreOptions {
        durable: role.stores_on_disk(),
        lock: if role.continues() { LockMode::Wait(LOCK_TIMEOUT) } else { LockMode::Fail },
        // Before installing its disk, a machine fetches only part of the root, which may exceed its memory.
        whole: !role.awaits_disk(),
        ..StoreOptions::default()
    };
    let store = Store::open(&config.store, options)?;
    if role.starts_from_disk() {
        check_store(&store, config, role, events).await?;
    }
    if role.serves_first_stage() {
        let store = store.clone();
        let state = config.state.clone();
        let progress = progress(role, events);
        if let Err(error) =
            tokio::task::spawn_blocking(move || carry::take_blobs(&store, &state, &progress)).await?
        {
            tracing::warn!(
                "cannot use the blobs that came with this boot, so they are downloaded: {error:#}"
            );
        }
    }
    Ok(store)
}

/// Returns a function that reports hashed bytes and their total. The first stage stops waiting for an agent that is silent.
fn progress(role: Role, events: &Events) -> impl Fn(u64, u64) + use<> {
    let events = events.clone();
    let due = Cell::new(Instant::now());
    move |bytes, total| {
        if role.serves_first_stage() && Instant::now() >= due.get() {
            due.set(Instant::now() + PROGRESS_PACE);
            events.emit(Event::Progress { role: "store".into(), bytes, total, peers: 0 });
        }
    }
}

/// Hashes the content of the store.
/// Peers replace what is damaged; an operator without a peer gets an error now, not when the first machine boots.
async fn check_store(store: &Store, config: &NodeConfig, role: Role, events: &Events) -> anyhow::Result<()> {
    let checked = store.clone();
    let progress = progress(role, events);
    let total = store.blobs().iter().map(|blob| blob.held_bytes).sum();
    let report =
        tokio::task::spawn_blocking(move || checked.verify(&|bytes| progress(bytes, total))).await??;
    let damage: Vec<_> = report.damaged.iter().map(ToString::to_string).collect();
    ensure!(
        report.is_clean() || !config.peers().is_empty() || !role.is_attended(),
        "the store in {} is damaged and there is no --peer to repair it from; building the image again repairs it too: {}",
        config.store.display(),
        if damage.is_empty() { "signed objects are damaged".to_owned() } else { damage.join("; ") },
    );
    Ok(())
}

fn stored_settings(
    store: &Store,
    config: &NodeConfig,
    events: &Events,
) -> anyhow::Result<Option<StoredSettings>> {
    let Some(mut signed) = settings::read(store, &config.trust_root)? else { return Ok(None) };
    if !signed.private {
        signed.private = is_closed(&Fabric::of(store.clone(), config.trust_root)?.heads);
    }
    let configuration = peers::settings::stored(store, &signed, events)?;
    let id = store.head(SETTINGS_HEAD)?.context("the store has lost the fabric's settings")?;
    Ok(Some(StoredSettings { id, signed, configuration }))
}

/// Makes sure that the node has an address, and the interface has it too.
async fn choose_address(
    Startup { config, role, sockets, may_move, .. }: &mut Startup,
    node: NodeId,
    store: &Store,
    settings: Option<&StoredSettings>,
    events: &Events,
) -> anyhow::Result<()> {
    // A successor that has failed may have removed the address at its end.
    let may_be_lost = role.is_resumed() && config.added_address.is_some();
    let configuration = settings.map(|stored| &stored.configuration);
    let of_installed = configuration.filter(|_| role.serves_first_stage());
    if let Some(address) = config.address.filter(|_| !role.is_attended() && !may_be_lost) {
        // A lease of IPv4 does not name the IPv6 prefix.
        if let Some(configuration) = of_installed.filter(|_| config.families == Families::Ipv4) {
            config.families = Families::new(configuration.families_at(address.addr()).prefix(), true);
        }
        return Ok(());
    }
    let has_ipv4 = may_be_lost || configuration.is_none_or(Configuration::has_ipv4);
    if interface::lacks_ethernet(&config.interface) && role.is_attended() {
        return take_tunnel_address(config, has_ipv4);
    }
    let chooser = AddressChooser {
        config,
        configuration,
        has_ipv4,
        preferred: of_installed.map_or_default(|configuration| installed::addresses(config, configuration)),
        sockets: sockets.copy_dhcp().context("cannot duplicate a socket")?,
        node: dhcp::member_id(node),
        fabric: *FabricTag::of(config.trust_root.as_bytes()).as_bytes(),
        takeovers: settings::dhcp_takeovers(&Fabric::of(store.clone(), config.trust_root)?.heads),
        events,
        // The first stage has waited already.
        link_timeout: if role.is_attended() { SLOWEST_LINK } else { Duration::ZERO },
        is_attended: role.is_attended(),
        may_be_remote: *may_move && role.is_attended(),
    };
    let OwnAddress { address, is_added, is_remote } = chooser.choose().await?;
    if is_remote {
        config.dhcp = DhcpMode::Off;
        *may_move = false;
        sockets.release_boot();
    }
    if let Some(configuration) = configuration.filter(|_| !may_be_lost) {
        config.families = configuration.families_at(address.addr());
    }
    if let Some(configuration) = of_installed.filter(|_| has_ipv4)
        && let Err(error) = installed::set_router(config, configuration, address)
    {
        tracing::warn!("{error:#}");
    }
    config.address = Some(address);
    config.added_address = (may_be_lost || is_added && role.is_attended()).then_some(address);
    Ok(())
}

/// Gives the node the address of its tunnel. The program that runs the tunnel owns that, so the node adds none.
fn take_tunnel_address(config: &mut NodeConfig, has_ipv4: bool) -> anyhow::Result<()> {
    let name = &config.interface;
    ensure!(
        has_ipv4,
        "a fabric with `ipv4 = false` cannot be joined through {name}: see docs/04-networking/08-remote.md"
    );
    let present = || {
        let index = nix::net::if_::if_nametoindex(name.as_str()).ok()?;
        pxe::dhcp::interface::ipv4_of(&pxe::netlink::addresses().ok()?, index).next()
    };
    let address = config.address.or_else(present);
    config.address =
        Some(address.with_context(|| format!("{name} has no IPv4 address: connect the tunnel first"))?);
    Ok(())
}
