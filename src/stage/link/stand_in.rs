//! Finds the boot NIC if Linux gives it another MAC address than the firmware did, as with USB docks.
//!
//! The DHCP server, the switch and the fabric know the machine by the firmware's address, so the NIC must take it. All
//! NICs get that address for a test, as *stand-ins*. The one over which a node answers keeps it; the others get their own back.

use std::time::Duration;

use linux::mac::Mac;
use machine::network::netlink;
use machine::network::nic_of;

use crate::boot::Boot;
use crate::modules::orphan_nics;
use crate::nic::{Nic, StandIns, nics};
use crate::phase::Host;
use crate::reachability::PossibleNetwork;
use crate::sealed;

/// How long a NIC with the right address may take to appear. USB needs a few seconds.
const GRACE: Duration = Duration::from_secs(5);
/// How many nodes are tried.
const MAX_PEERS: usize = 5;

/// Assigns the firmware's MAC address to all NICs, if none has it as its own. `deadline` is that of the phase.
pub(super) fn update(boot: &mut Boot, deadline: Duration) {
    let Some(wanted) = boot.line.mac else { return };
    // The kernel command line on a disk names the NIC of an earlier boot, which may have moved to another machine.
    if boot.line.address.is_none() && !sealed::needs_lease(boot) {
        return;
    }
    let nics = boot.stand_ins.with_own_addresses(nics());
    if nics.iter().any(|nic| nic.mac == wanted) {
        return end(boot);
    }
    let now = boot.now();
    let missing_for = now.saturating_sub(*boot.stand_ins.missing_since.get_or_insert(now));
    // A NIC without an interface may be the boot NIC. The first attempt then fails, and says what it lacks.
    let grace = if orphan_nics().is_empty() { GRACE } else { deadline + GRACE };
    if missing_for < grace {
        return;
    }
    for nic in nics {
        if boot.stand_ins.nics.iter().any(|known| known.index == nic.index) {
            continue;
        }
        if let Err(error) = set_address(&nic, wanted) {
            boot.console.print(&format!("Warning: {} cannot take {wanted}: {error:#}", nic.name));
        }
        boot.stand_ins.nics.push(nic);
    }
}

/// Whether `nic` may be the boot NIC: it is no stand-in, or a node answers over it, or there is no node to ask.
pub(super) fn may_be_boot_nic(boot: &mut Boot, nic: &Nic) -> bool {
    let peers = boot.line.first_peers();
    let is_on_trial = !boot.stand_ins.nics.is_empty() && !peers.is_empty();
    let Some(address) = boot.line.address.filter(|_| is_on_trial) else { return true };
    // Without the VLAN no NIC works, and the caller reports that.
    let Ok(interface) = super::tagged(boot, nic) else { return true };
    let reachability =
        PossibleNetwork { address, families: boot.line.families(), gateway: boot.line.gateway };
    let is_reached =
        reachability.reaches(&interface, peers.into_iter().take(MAX_PEERS), boot.line.swarm_port);
    if !is_reached && interface.index != nic.index {
        let _ = netlink::delete(interface.index);
    }
    is_reached
}

/// Ends the test: every NIC but the one that the machine boots over gets its own MAC address back.
pub(crate) fn end(boot: &mut Boot) {
    let StandIns { nics, .. } = std::mem::take(&mut boot.stand_ins);
    let chosen = boot.nic.as_ref().map(|nic| (nic_of(&nic.name).0, nic.mac));
    for nic in nics {
        match &chosen {
            Some((name, mac)) if *name == nic.name && *mac != nic.mac => boot.console.print(&format!(
                "note: no NIC has {mac}, with which the firmware booted; {name} uses it instead of {}",
                nic.mac
            )),
            _ => {
                if let Err(error) = set_address(&nic, nic.mac) {
                    boot.console
                        .print(&format!("Warning: cannot restore the address of {}: {error:#}", nic.name));
                }
            }
        }
    }
}

/// Changes a NIC's MAC address. Sets the NIC down first, because most drivers refuse the change otherwise.
fn set_address(nic: &Nic, mac: Mac) -> anyhow::Result<()> {
    netlink::set_up(nic.index, false)?;
    Ok(netlink::set_mac_address(nic.index, mac)?)
}
