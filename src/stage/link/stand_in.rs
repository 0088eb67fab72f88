//! Finds the boot card if Linux gives it another hardware address than the firmware did, as with USB docks.
//!
//! The DHCP server, the switch and the fabric know the machine by the firmware's address, so the card must take it. All
//! cards get that address for a trial. The one over which a node answers keeps it, and the others get their own back.

use std::time::Duration;

use linux::mac::Mac;
use machine::network::card_of;
use machine::network::netlink;

use crate::boot::Boot;
use crate::modules::orphan_nics;
use crate::nic::{Nic, StandIns, nics};
use crate::phase::Host;
use crate::sealed;
use crate::trial::PossibleNetwork;

/// How long a card with the right address may take to appear. USB needs a few seconds.
const GRACE: Duration = Duration::from_secs(5);
/// How many nodes are tried.
const MAX_PEERS: usize = 5;

/// Gives the firmware's address to all cards while none has it by itself. `deadline` is that of the phase.
pub(super) fn update(boot: &mut Boot, deadline: Duration) {
    let Some(wanted) = boot.line.mac else { return };
    // The line on a disk names the card of an earlier boot, which may be in another machine by now.
    if boot.line.address.is_none() && !sealed::needs_lease(boot) {
        return;
    }
    let cards = boot.stand_ins.with_own_addresses(nics());
    if cards.iter().any(|card| card.mac == wanted) {
        return end(boot);
    }
    let now = boot.now();
    let missing_for = now.saturating_sub(*boot.stand_ins.missing_since.get_or_insert(now));
    // A card without an interface may be the boot card. The first attempt then fails, and says what it lacks.
    let grace = if orphan_nics().is_empty() { GRACE } else { deadline + GRACE };
    if missing_for < grace {
        return;
    }
    for card in cards {
        if boot.stand_ins.cards.iter().any(|known| known.index == card.index) {
            continue;
        }
        if let Err(error) = set_address(&card, wanted) {
            boot.console.print(&format!("Warning: {} cannot take {wanted}: {error:#}", card.name));
        }
        boot.stand_ins.cards.push(card);
    }
}

/// Whether `card` may be the boot card: it is no stand-in, or a node answers over it, or there is no node to ask.
pub(super) fn may_be_boot_card(boot: &mut Boot, card: &Nic) -> bool {
    let peers = boot.line.first_peers();
    let is_on_trial = !boot.stand_ins.cards.is_empty() && !peers.is_empty();
    let Some(address) = boot.line.address.filter(|_| is_on_trial) else { return true };
    // Without the VLAN no card works, and the caller reports that.
    let Ok(interface) = super::tagged(boot, card) else { return true };
    let trial = PossibleNetwork { address, families: boot.line.families(), gateway: boot.line.gateway };
    let is_reached = trial.reaches(&interface, peers.into_iter().take(MAX_PEERS), boot.line.swarm_port);
    if !is_reached && interface.index != card.index {
        let _ = netlink::delete(interface.index);
    }
    is_reached
}

/// Ends the trial: every card but the one that the machine boots over gets its own address back.
pub(crate) fn end(boot: &mut Boot) {
    let StandIns { cards, .. } = std::mem::take(&mut boot.stand_ins);
    let chosen = boot.nic.as_ref().map(|nic| (card_of(&nic.name).0, nic.mac));
    for card in cards {
        match &chosen {
            Some((name, mac)) if *name == card.name && *mac != card.mac => boot.console.print(&format!(
                "note: no NIC has {mac}, with which the firmware booted; {name} uses it instead of {}",
                card.mac
            )),
            _ => {
                if let Err(error) = set_address(&card, card.mac) {
                    boot.console
                        .print(&format!("Warning: cannot restore the address of {}: {error:#}", card.name));
                }
            }
        }
    }
}

/// Sets the card down first, because most drivers refuse the change otherwise.
fn set_address(card: &Nic, mac: Mac) -> anyhow::Result<()> {
    netlink::set_up(card.index, false)?;
    Ok(netlink::set_hardware_address(card.index, mac)?)
}
