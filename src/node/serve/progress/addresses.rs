//! Finds the machine behind an address that this node has not assigned.

use std::net::Ipv4Addr;

use fleet::facts::LastStep;
use linux::mac::Mac;
use model::event::REPORT;

use super::files::stage_of;
use crate::serve::step::Step;
use crate::subjects::boots::Boots;

/// Whether a machine has its address from another DHCP server, and has not used it here yet.
pub(super) fn lacks_an_address(Boots(boots): &Boots) -> bool {
    boots.values().any(|boot| boot.progress.last == Some(LastStep::ProxyOffer))
}

/// Records that the machine `mac` from the ARP table has `address`. Does nothing unless some machine's address is unknown.
pub(crate) fn learn_address(boots: &mut Boots, address: Ipv4Addr, mac: Mac) {
    if lacks_an_address(boots)
        && let Some(boot) = boots.0.get_mut(&mac.to_string())
    {
        boot.address = Some(address);
        boot.progress.address = Some(address);
    }
}

/// Returns the address of a client that loads boot files, but got its address from another node.
pub(crate) fn unknown_client(Boots(boots): &Boots, step: &Step) -> Option<Ipv4Addr> {
    let Step::File(transfer) = step else { return None };
    let address = transfer.number?;
    let known = boots.values().any(|boot| boot.address == Some(address));
    if !known && stage_of(&transfer.name).is_some() { Some(address) } else { None }
}

/// Whether `step` is the report of a first stage. That may have started without firmware, by kexec or from a disk.
pub(crate) fn is_report(step: &Step) -> bool {
    let Step::File(transfer) = step else { return false };
    transfer.name.strip_prefix(REPORT).is_some_and(|report| report.contains('/'))
}
