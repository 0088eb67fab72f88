//! Gets an address by DHCP, for a machine that has started the signed image for Secure Boot: no boot script has named one.
//! A machine that starts from its disk uses a short timeout.
//!
//! If the firmware has not named the NIC either, the machine asks on all NICs at once.
//! A machine whose firmware has booted over IPv6 asks only over that. Any other tries IPv6 when IPv4 gets no answer.

mod asker;
mod choice;
mod granted;

use std::time::Duration;

use ipnet::Ipv4Net;
use linux::efi::Variables;
use linux::interface::SLOWEST_LINK;
use machine::network::netlink;

use self::asker::DhcpClient;
pub(crate) use self::asker::PreferredAddress;
use self::choice::LeaseScore;
pub(crate) use self::granted::Lease;
use crate::boot::Boot;
use crate::nic::{Nic, candidates, nics};
use crate::phase::{Host, PhaseError};
use crate::reachability::PossibleNetwork;

/// Time without any lease after which the phase fails.
const TIMEOUT: Duration = Duration::from_secs(19);
/// The timeout for a boot from the disk: time for two DISCOVERs, and for the last standby responder to answer the second.
const SHORT_TIMEOUT: Duration = Duration::from_millis(2500);
/// How often PID 1 looks for packets and for NICs.
const POLL: Duration = Duration::from_millis(20);
const NICS_POLL: Duration = Duration::from_millis(500);
/// Time without an answer over IPv4 after which a NIC asks over IPv6 too: four DISCOVERs.
const IPV6_AFTER: Duration = Duration::from_secs(8);
/// How many servers of one lease are tried.
const MAX_SERVERS: usize = 4;

/// The DHCP clients of one NIC that has a link, and the lease that they have got.
struct NicClients {
    nic: Nic,
    since: Duration,
    clients: Vec<DhcpClient>,
    lease: Option<(Lease, LeaseScore)>,
}

/// Asks on each NIC that the machine may boot over, and returns the best one with its lease.
/// `failed` lists the networks in which the agent has found no node, once per failed attempt.
pub(crate) fn get(boot: &mut Boot, failed: &[Ipv4Net]) -> Result<(Nic, Lease), PhaseError> {
    let began = boot.now();
    let is_ipv6 = Variables::of_this_machine().is_some_and(|variables| variables.has_booted_over_ipv6());
    let preferred = if is_ipv6 { PreferredAddress::Ipv6(None) } else { PreferredAddress::Ipv4(None) };
    let mut first_lease = None;
    let mut list_at = Duration::ZERO;
    let mut nics = Vec::new();
    let mut per_nic = Vec::<NicClients>::new();
    // The right NIC may be one that has no link yet.
    let timeout =
        |nics: &[Nic]| if nics.iter().all(|nic| nic.carrier) { TIMEOUT } else { TIMEOUT + SLOWEST_LINK };
    let mut end = began + TIMEOUT;
    while first_lease.is_some() || boot.now() < end {
        if boot.now() >= list_at {
            list_at = boot.now() + NICS_POLL;
            nics = nics_up(boot)?;
            end = end.max(began + timeout(&nics));
        }
        for nic in nics.iter().filter(|nic| nic.carrier) {
            if per_nic.iter().all(|client| client.nic.index != nic.index) {
                per_nic.push(NicClients::new(nic, boot.now(), preferred)?);
            }
        }
        for client in per_nic.iter_mut().filter(|client| client.lease.is_none()) {
            let Some(lease) = client.poll(boot.now()) else { continue };
            let score = LeaseScore {
                failures: failed.iter().filter(|network| **network == lease.address.trunc()).count(),
                reaches_node: nics.len() > 1 && reaches_node(boot, &client.nic, &lease),
                is_named: lease.name.is_some(),
            };
            client.lease = Some((lease, score));
            first_lease.get_or_insert(boot.now());
        }
        let leased = |nic: &Nic| per_nic.iter().find(|client| client.nic.index == nic.index)?.lease.as_ref();
        let leases: Vec<_> = nics.iter().map(leased).collect();
        let scores: Vec<_> = leases.iter().map(|lease| lease.map(|(_, score)| *score)).collect();
        let best = first_lease.and_then(|first| choice::choose(&scores, boot.now() - first));
        if let Some((nic, (lease, _))) = best.and_then(|best| nics.get(best).zip(*leases.get(best)?)) {
            return Ok((nic.clone(), lease.clone()));
        }
        // The NIC with the lease may have been unplugged.
        first_lease = first_lease.filter(|_| leases.iter().any(Option::is_some));
        boot.show_waiting("address", boot.now() - began, "a DHCP server");
        boot.turn(POLL);
    }
    let names: Vec<_> =
        per_nic.iter().map(|client| format!("{} ({})", client.nic.name, client.nic.mac)).collect();
    if names.is_empty() {
        return Err(
            PhaseError::message("the link is gone").with_remedy("check the cable and the switch port")
        );
    }
    Err(PhaseError::message(format!("no DHCP server gave an address to {}", names.join(" or ")))
        .with_remedy("check that a node runs on this switch, and that its pool has a free address"))
}

/// Requests the `preferred` address on one NIC, but accepts any other; `None` if no server answers soon.
pub(crate) fn get_again(boot: &mut Boot, nic: &Nic, preferred: PreferredAddress) -> Option<Lease> {
    let mut client = DhcpClient::new(nic, boot.now(), preferred).ok()?;
    let end = boot.now() + SHORT_TIMEOUT;
    while boot.now() < end {
        if let Some(lease) = client.poll(boot.now()) {
            return Some(lease);
        }
        boot.turn(POLL);
    }
    None
}

/// Returns the NICs that the machine may boot over, and sets them up. Some drivers find their NICs late.
fn nics_up(boot: &mut Boot) -> Result<Vec<Nic>, PhaseError> {
    if boot.line.vlan.is_some() {
        return Ok(vec![boot.nic()?.clone()]);
    }
    boot.modules()?.load_for_devices();
    let nics: Vec<Nic> = candidates(&nics(), boot.line.mac).cloned().collect();
    for nic in nics.iter().filter(|nic| !nic.carrier) {
        // A broken NIC gets no link, and must not stop the others.
        let _ = netlink::set_up(nic.index, true);
    }
    Ok(nics)
}

impl NicClients {
    fn new(nic: &Nic, now: Duration, preferred: PreferredAddress) -> anyhow::Result<Self> {
        Ok(Self {
            nic: nic.clone(),
            since: now,
            clients: vec![DhcpClient::new(nic, now, preferred)?],
            lease: None,
        })
    }

    /// Reads the answers, and sends what is due. Returns the lease once a server has granted one.
    fn poll(&mut self, now: Duration) -> Option<Lease> {
        if now >= self.since + IPV6_AFTER && !self.clients.iter().any(DhcpClient::is_ipv6) {
            // The NIC may be gone, and the phase reports that.
            self.clients.extend(DhcpClient::new(&self.nic, now, PreferredAddress::Ipv6(None)).ok());
        }
        self.clients.iter_mut().find_map(|client| client.poll(now))
    }
}

/// Whether a server of the lease, or a peer on the kernel command line, is reachable over `nic`.
/// The test is a TCP connection to the swarm's port.
fn reaches_node(boot: &Boot, nic: &Nic, lease: &Lease) -> bool {
    let reachability =
        PossibleNetwork { address: lease.address, families: lease.families, gateway: lease.gateway };
    let servers = lease.servers.iter().copied().chain(boot.line.first_peers());
    reachability.reaches(nic, servers.take(MAX_SERVERS), boot.line.swarm_port)
}
