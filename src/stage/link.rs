//! The phases `link` and `address`: set up the interface that this machine boots over.
//!
//! A *stand-in* is a NIC that temporarily gets the MAC address with which the firmware booted, because no NIC has it.

mod explain;
pub(crate) mod stand_in;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use config::network::BOOT_VLAN;
use config::network::links::{Kind, Route};
use ipnet::Ipv4Net;
use linux::interface::SLOWEST_LINK;
use linux::{kernel_log, neighbour_table};
use machine::firmware_files;
use machine::network::ipv6;
use machine::network::netlink::{self, LinkIndex};
use model::families::Families;
use model::kernel_cmdline::Parsed;
use model::kernel_cmdline::value::default_name;
use model::paths::STORE;
use operator::home::address::LastAddress;

use self::explain::Findings;
use crate::boot::Boot;
use crate::lease::PreferredAddress;
use crate::modules::{Modules, orphan_nics};
use crate::nic::{self, Nic, candidates, nics};
use crate::phase::PhaseError;
use crate::uevent::Uevents;
use crate::{lease, sealed};

/// The loopback interface, which the kernel makes first.
const LOOPBACK: LinkIndex = LinkIndex(1);

/// How often links are checked: the kernel announces devices, but not changes of a link.
const POLL: Duration = Duration::from_millis(100);

/// Most lines of the kernel's log that are searched for missing firmware.
const LOG_LINES: usize = 10_000;

/// The prefix length that is assumed for a machine whose agent chooses the address: room for the largest fabric.
const ASSUMED_PREFIX: u8 = 18;

/// Waits for the interface, sets it up and waits for its link.
pub(crate) fn link(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    netlink::set_up(LOOPBACK, true)?;
    let wanted = boot.line.mac;
    let uevents = Uevents::open();
    let began = Instant::now();
    let mut tried: Vec<LinkIndex> = Vec::new();
    let mut refused = Vec::new();
    loop {
        boot.modules()?.load_for_devices();
        stand_in::update(boot, deadline);
        let present = nics();
        for nic in candidates(&present, wanted) {
            if !tried.contains(&nic.index) {
                tried.push(nic.index);
                // One NIC that fails must not stop the others.
                if let Err(error) = up(nic, true) {
                    refused.push((nic.name.clone(), format!("{error:#}")));
                }
            }
        }
        let mut linked = candidates(&present, wanted).filter(|nic| nic.carrier);
        if let Some(nic) = linked.find(|nic| stand_in::may_be_boot_nic(boot, nic)) {
            warn_of_refusals(boot, &present, refused);
            if sealed::needs_lease(boot) && has_choice(boot) {
                return Ok(format!("{} and other NICs; DHCP decides", nic.name));
            }
            use_only(boot, nic)?;
            stand_in::end(boot);
            let tag = boot.line.vlan.map_or_default(|id| format!("  VLAN {id}"));
            return Ok(format!("{}  {}{tag}", nic.name, nic.mac));
        }
        // A root on a disk needs no link, but the check that the address is free does.
        if boot.is_local() && began.elapsed() >= SLOWEST_LINK {
            stand_in::end(boot);
            return Ok(without_link(boot, &nics()));
        }
        let has_boot_nic_failed = wanted.is_some() && !refused.is_empty() && boot.stand_ins.nics.is_empty();
        if began.elapsed() >= deadline || has_boot_nic_failed && !boot.is_local() {
            return Err(explain(boot, refused));
        }
        boot.show_waiting("link", began.elapsed(), "a link");
        uevents.wait(POLL);
    }
}

/// Boots over `nic`, and sets the other candidates down: they may be connected to networks that this machine must not use.
pub(crate) fn use_only(boot: &mut Boot, nic: &Nic) -> anyhow::Result<()> {
    for other in candidates(&nics(), boot.line.mac).filter(|other| other.index != nic.index) {
        if let Err(error) = up(other, false) {
            boot.console.print(&format!("Warning: {error:#}"));
        }
    }
    boot.nic = Some(tagged(boot, nic)?);
    Ok(())
}

/// Whether DHCP has to choose among several NICs. With a VLAN, the first NIC that has a link is used instead.
fn has_choice(boot: &Boot) -> bool {
    boot.line.vlan.is_none() && candidates(&nics(), boot.line.mac).count() > 1
}

/// Returns the interface of the boot network on `nic`: a new VLAN if the kernel command line names one, else the NIC.
fn tagged(boot: &mut Boot, nic: &Nic) -> anyhow::Result<Nic> {
    let Some(id) = boot.line.vlan else { return Ok(nic.clone()) };
    if let Ok(modules) = boot.modules() {
        // The driver may be built into the kernel.
        let _ = modules.load("8021q");
    }
    let name = format!("{BOOT_VLAN}{id}");
    if LinkIndex::of(&name).is_err() {
        netlink::create(&name, &Kind::Vlan { on: nic.name.clone(), id }).with_context(|| {
            format!("cannot add VLAN {id} to {}; does the image have the module 8021q?", nic.name)
        })?;
    }
    let vlan = Nic { index: LinkIndex::of(&name)?, name, ..nic.clone() };
    up(&vlan, true)?;
    Ok(vlan)
}

/// Continues without a link, as the root is on a disk. The machine becomes a node as soon as it has a link.
fn without_link(boot: &mut Boot, present: &[Nic]) -> String {
    let nic = candidates(present, boot.line.mac).next().or(present.first()).cloned();
    if let Some(nic) = &nic {
        // If this fails the machine starts all the same.
        let _ = up(nic, true);
    }
    let note = nic
        .as_ref()
        .map_or("no interface".to_owned(), |nic| format!("{}  {}, no link yet", nic.name, nic.mac));
    boot.nic = nic.map(|nic| tagged(boot, &nic).unwrap_or(nic));
    note
}

fn up(nic: &Nic, up: bool) -> anyhow::Result<()> {
    netlink::set_up(nic.index, up).with_context(|| format!("cannot set up {}", nic.name))
}

/// Explains why no NIC works. `refused` has those that cannot be set up, with the error.
fn explain(boot: &Boot, refused: Vec<(String, String)>) -> PhaseError {
    let wanted = boot.line.mac;
    let present = nics();
    let mut devices: Vec<String> = candidates(&present, wanted).filter_map(nic::device).collect();
    let has_stand_ins =
        !boot.stand_ins.nics.is_empty() && candidates(&present, wanted).any(|nic| nic.carrier);
    let present = boot.stand_ins.with_own_addresses(present);
    if wanted.is_none() || candidates(&present, wanted).next().is_none() {
        devices.extend(orphan_nics().into_iter().map(|orphan| orphan.device));
    }
    let findings = Findings {
        present,
        wanted,
        has_stand_ins,
        refused,
        firmware: missing_firmware(devices),
        orphans: boot.modules.as_ref().and_then(Modules::diagnose),
    };
    let (error, remedy) = findings.words();
    PhaseError::message(error).with_remedy(remedy)
}

/// Prints why some of the `present` NICs cannot be set up, on a machine that boots over another one.
fn warn_of_refusals(boot: &mut Boot, present: &[Nic], refused: Vec<(String, String)>) {
    let mut present = present.to_vec();
    present.retain(|nic| refused.iter().any(|(name, _)| *name == nic.name));
    if !present.is_empty() {
        let firmware = missing_firmware(present.iter().filter_map(nic::device));
        let (error, remedy) = Findings { present, refused, firmware, ..Findings::default() }.words();
        boot.console.print(&format!("Warning: {error}; {remedy}"));
    }
}

/// Returns the firmware files that the kernel has not found for the `devices`.
fn missing_firmware(devices: impl IntoIterator<Item = String>) -> Vec<String> {
    firmware_files::missed(&kernel_log::last(LOG_LINES).unwrap_or_default(), &Vec::from_iter(devices))
}

/// Sets address and default route from the kernel command line, and the host name.
pub(crate) fn address(boot: &mut Boot, _: Duration) -> Result<String, PhaseError> {
    if sealed::needs_lease(boot) {
        let (nic, lease) = lease::get(boot, &boot.nic_search.failed.clone())?;
        boot.nic_search.line = has_choice(boot).then(|| boot.raw_line.clone());
        if boot.line.vlan.is_none() {
            use_only(boot, &nic)?;
        }
        sealed::add_lease(boot, nic.mac, &lease)?;
    } else if boot.line.address.is_none() && boot.disks.store {
        ask_for_last_address(boot);
    }
    size_neighbour_table(boot);
    if boot.line.address.is_none() && boot.disks.store {
        return own_address(boot);
    }
    let address = boot.line.address.ok_or_else(|| {
        PhaseError::message("the kernel command line names no address").with_remedy(
            "boot through the fabric's boot script, or add bootfabric.address=ADDRESS/PREFIX to the kernel command line",
        )
    })?;
    let nic = boot.nic()?.clone();
    let families = boot.line.families();
    let mut notes = Vec::new();
    if families.has_ipv4() {
        notes.push(set_ipv4(boot, &nic, address)?);
    }
    if let Some(own) = families.prefix().map(|prefix| prefix.on_link(address.addr())) {
        let context = || format!("cannot add {own} to {}; does the kernel have IPv6?", nic.name);
        match ipv6::assign(&nic.name, own).with_context(context) {
            Ok(()) => notes.push(own.to_string()),
            Err(error) if families.has_ipv4() => boot.console.print(&format!("Warning: {error:#}")),
            Err(error) => return Err(error.into()),
        }
    }
    let mut note = notes.join("  ");
    if boot.nic_search.line.is_some() {
        note.push_str(&format!(" on {}", nic.name));
    }
    let name = set_name(boot)?;
    Ok(format!("{note}  {name}"))
}

/// Sets the IPv4 address and the default route. Returns them as text.
fn set_ipv4(boot: &Boot, nic: &Nic, address: Ipv4Net) -> anyhow::Result<String> {
    let context = || format!("cannot set up {}", nic.name);
    netlink::add_address(nic.index, address.into()).with_context(context)?;
    let Some(gateway) = boot.line.gateway else { return Ok(address.to_string()) };
    ensure!(gateway != address.addr(), "bootfabric.gateway is this machine's own address, {gateway}");
    netlink::set_route(nic.index, &Route::default_via(gateway.into())).with_context(context)?;
    Ok(format!("{address} via {gateway}"))
}

/// Makes room for all hosts of the subnet: any of them may boot from this machine. The root's init applies the `sysctl`
/// settings of image and configuration later, so they take precedence.
fn size_neighbour_table(boot: &mut Boot) {
    let prefix = boot.line.address.map_or(ASSUMED_PREFIX, |address| address.prefix_len());
    let hosts = u32::MAX.checked_shr(prefix.into()).unwrap_or(0);
    if let Err(error) = neighbour_table::raise(neighbour_table::DIRECTORY.as_ref(), hosts) {
        boot.console.print(&format!("Warning: cannot enlarge the kernel's neighbour table: {error}"));
    }
    // The machine may get an IPv6 prefix later. This fails where the kernel has no IPv6.
    let _ = neighbour_table::raise(neighbour_table::IPV6_DIRECTORY.as_ref(), hosts);
}

/// Abandons the NIC that DHCP has chosen among several, because the agent finds no node over it.
/// The phase `address` must run again. Does nothing if there was no choice.
pub(crate) fn give_up_nic(boot: &mut Boot) -> Result<(), PhaseError> {
    let Some(line) = boot.nic_search.line.clone() else {
        return Ok(());
    };
    let Some(address) = boot.line.address else {
        return Ok(());
    };
    boot.end_agent();
    for own in boot.line.families().on_link(address) {
        netlink::remove_address(boot.nic()?.index, own)?;
    }
    boot.nic_search.failed.push(address.trunc());
    Ok(sealed::set_line(boot, line)?)
}

/// Asks DHCP for the address that a machine with a store on its disk had last. It may have been moved to another subnet.
fn ask_for_last_address(boot: &mut Boot) {
    let Some(nic) = boot.nic.clone().filter(|nic| nic.carrier) else { return };
    let preferred = match LastAddress::read(STORE.as_ref(), nic.mac) {
        Some(LastAddress { address, families: Families::Ipv6(prefix), .. }) => {
            PreferredAddress::Ipv6(Some(prefix.address(address.addr())))
        }
        last => PreferredAddress::Ipv4(last.map(|last| last.address.addr())),
    };
    let Some(lease) = lease::get_again(boot, &nic, preferred) else { return };
    let granted = Parsed::read(&lease.words()).line;
    let line = &mut boot.line;
    line.gateway = lease.gateway.or(line.gateway.filter(|gateway| lease.address.contains(gateway)));
    line.address = Some(lease.address);
    line.ipv6 = granted.ipv6;
    line.ipv4 = granted.ipv4;
    line.peers = granted.peers;
    line.peers6 = granted.peers6;
}

/// Leaves the address to the agent, which knows the configuration.
fn own_address(boot: &mut Boot) -> Result<String, PhaseError> {
    if boot.nic.is_none() {
        return Ok("no interface".to_owned());
    }
    let name = set_name(boot)?;
    Ok(format!("no DHCP server; the agent takes the fixed or the last address  {name}"))
}

/// Sets the host name from the kernel command line.
pub(crate) fn set_name(boot: &mut Boot) -> Result<String, PhaseError> {
    let mac = boot.nic()?.mac;
    let name = boot.line.name.clone().unwrap_or_else(|| default_name(mac));
    nix::unistd::sethostname(&name)?;
    boot.set_name(&name);
    Ok(name)
}
