//! Compares the addresses that machines and devices have with those of the configuration.
//!
//! A device is a switch, a PDU or a BMC. Differences are not stored but derived from the current state, so they clear themselves.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::Ipv4Addr;

use config::configuration::Configuration;
use pxe::dhcp::ClientKey;

use crate::advice::Cause;
use crate::facts::MachineStatus;
pub use crate::facts::{Difference, Reason};

/// The note of a machine that has a difference.
pub(crate) const NOTE: &str = "got a wrong address";
/// Most differences that the overview lists. If the site's own DHCP server assigns addresses, every machine may differ.
pub(crate) const MAX_LISTED: usize = 50;

impl Reason {
    /// Returns the cause and the remedy.
    fn words(self, is_device: bool) -> (&'static str, &'static str) {
        match self {
            Self::OtherServer => (
                "Another DHCP server assigns the addresses, and does not read the configuration.",
                "Reserve the address in that server, or change `address`. After a change of the NIC, also delete the old \
                 NIC's lease there: the server holds the address until that ends. Then reboot.",
            ),
            Self::OtherSubnet => (
                "It is connected to another subnet than that of its fixed address.",
                "Move its switch port to the VLAN of that subnet, or give it an `address` in the subnet where it is.",
            ),
            Self::Taken => (
                "Another host has its fixed address.",
                "Choose a free `address`. Or reboot the other host, and then this one.",
            ),
            Self::EarlierLease if is_device => {
                ("It got its lease before this address was free for it.", "Restart it, or its DHCP client.")
            }
            Self::EarlierLease => (
                "It got its lease before this address was free for it.",
                "Reboot it through its firmware, not by kexec. If it keeps the address, look for another DHCP server on its link.",
            ),
        }
    }
}

/// What a node has seen of addresses.
#[derive(Debug, Default)]
pub struct Observed {
    /// The fabric's leases.
    pub leases: BTreeMap<ClientKey, Ipv4Addr>,
    /// The devices that have a lease from the fabric, by name.
    pub leased_devices: BTreeMap<String, (ClientKey, Ipv4Addr)>,
    /// The addresses that devices have requested from other servers, by name.
    pub other_devices: BTreeMap<String, (ClientKey, Ipv4Addr)>,
    /// Whether another server assigns the addresses.
    pub is_proxy: bool,
}

/// A host that has a fixed address.
struct Host<'a> {
    name: &'a str,
    is_device: bool,
    configured: Ipv4Addr,
    /// The host's MAC address and IP address, if they are known.
    seen: Option<(String, Ipv4Addr)>,
    has_other_server: bool,
}

/// Returns the differences between a `configuration` and the world: those of devices first.
pub fn differences(
    configuration: &Configuration,
    machines: &[MachineStatus],
    observed: &Observed,
) -> Vec<Difference> {
    let running: HashMap<Ipv4Addr, &MachineStatus> = machines
        .iter()
        .filter(|machine| is_up(machine))
        .filter_map(|machine| Some((machine.address?, machine)))
        .collect();
    let leased: HashMap<Ipv4Addr, ClientKey> = observed.leases.iter().map(|(key, at)| (*at, *key)).collect();
    let mut differences = Vec::new();
    for host in devices(configuration, observed).chain(listed(configuration, machines, observed)) {
        let Host { name, is_device, configured, .. } = host;
        let machine = running.get(&configured);
        let holder = match &host.seen {
            Some((_, address)) if *address == configured => continue,
            Some(_) => {
                machine.map(|machine| describe(machine)).or(leased.get(&configured).map(ToString::to_string))
            }
            // The host's MAC address is unknown, so a lease of the address may be the host's own.
            None => match machine.filter(|machine| !machine.has_name(name)) {
                Some(machine) => Some(describe(machine)),
                None => continue,
            },
        };
        let reason = reason(configuration, &host, holder.is_some());
        let (cause, remedy) = reason.words(is_device);
        let (mac, observed) = host.seen.unzip();
        let detail = match (observed, &holder) {
            (Some(observed), Some(holder)) => {
                format!("has {observed}; its fixed address {configured} is in use by {holder}")
            }
            (Some(observed), None) => format!("has {observed}, not its fixed address {configured}"),
            (None, _) => {
                format!(
                    "its fixed address {configured} is in use by {}",
                    holder.as_deref().unwrap_or_default()
                )
            }
        };
        differences.push(Difference {
            name: name.to_owned(),
            mac: mac.unwrap_or_default(),
            device: is_device,
            configured,
            observed,
            holder: holder.unwrap_or_default(),
            reason,
            detail,
            cause: Cause { cause: cause.to_owned(), remedy: remedy.to_owned() },
        });
    }
    differences
}

fn is_up(machine: &MachineStatus) -> bool {
    machine.online && machine.is_running()
}

/// Names a machine with its MAC address, because old and new hardware may share a name.
fn describe(machine: &MachineStatus) -> String {
    machine.name.as_ref().map_or_else(|| machine.id.clone(), |name| format!("{name} ({})", machine.id))
}

fn devices<'a>(configuration: &'a Configuration, observed: &'a Observed) -> impl Iterator<Item = Host<'a>> {
    configuration.devices().map(|(name, configured)| {
        let leased = observed.leased_devices.get(name);
        // After a switch of DHCP servers, an address from each may be known. Prefer that of the server in charge.
        let other = observed.other_devices.get(name).filter(|_| observed.is_proxy || leased.is_none());
        Host {
            name,
            is_device: true,
            configured,
            seen: other.or(leased).map(|(key, address)| (key.to_string(), *address)),
            has_other_server: observed.is_proxy || other.is_some(),
        }
    })
}

/// Returns the machines that run on none of their fixed addresses, and those with such an address that do not run.
fn listed<'a>(
    configuration: &'a Configuration,
    machines: &'a [MachineStatus],
    observed: &Observed,
) -> Vec<Host<'a>> {
    let host = |name: &'a str, seen| {
        let configured = *configuration.addresses_of(name).first()?;
        Some(Host { name, is_device: false, configured, seen, has_other_server: observed.is_proxy })
    };
    let mut hosts = Vec::new();
    let mut running = HashSet::new();
    for machine in machines.iter().filter(|machine| is_up(machine) && !machine.is_operator()) {
        let Some(name) = machine.name.as_deref() else { continue };
        running.insert(name);
        if let Some(address) =
            machine.address.filter(|address| !configuration.addresses_of(name).contains(address))
        {
            // Each of its NICs may have an address of its own.
            let of_nic = machine.id.parse().ok().and_then(|key| configuration.reserved(key));
            let host = host(name, Some((machine.id.clone(), address)));
            hosts.extend(host.map(|host| Host { configured: of_nic.unwrap_or(host.configured), ..host }));
        }
    }
    let others = configuration.names().filter(|name| !running.contains(name));
    hosts.extend(others.filter_map(|name| host(name, None)));
    hosts
}

fn reason(configuration: &Configuration, host: &Host<'_>, is_taken: bool) -> Reason {
    let network = |address| configuration.subnet_of(address).map(|subnet| subnet.network);
    match host.seen.as_ref().map(|(_, address)| network(*address)) {
        _ if host.has_other_server => Reason::OtherServer,
        // Nodes give no address outside of their subnets.
        Some(None) => Reason::OtherServer,
        Some(own) if own != network(host.configured) => Reason::OtherSubnet,
        _ if is_taken => Reason::Taken,
        _ => Reason::EarlierLease,
    }
}

#[cfg(test)]
mod tests {
    use config::configuration::one_text;
    use fabric::trust::Settings;

    use super::*;
    use crate::facts::{BootStage, Facts};
    use crate::overview::Overview;
    use crate::{State, machines};

    const TEXT: &str = "subnet.'10.88.0.0/24'.pools = '10.88.0.100-10.88.0.200'\n\
        node.n1 = {mac = ['02:00:00:00:00:01', '02:00:00:00:00:02'], address = ['10.77.0.1', '10.77.0.2']}\n\
        device.pdu = {mac = '02:00:00:00:00:09', address = '10.77.0.9'}\n";

    fn find(machines: &[MachineStatus], observed: &Observed) -> Vec<Difference> {
        let settings = Settings::default_for_bare_switch("test");
        differences(&Configuration::read(&one_text(TEXT), &settings).unwrap(), machines, observed)
    }

    fn running(name: &str, last: u8, address: &str) -> MachineStatus {
        MachineStatus {
            id: format!("02:00:00:00:00:{last:02x}"),
            name: Some(name.into()),
            address: address.parse().ok(),
            system: Some(operator::machines::System::default()),
            online: true,
            stage: Some(BootStage::Running),
            ..MachineStatus::default()
        }
    }

    #[test]
    fn a_machine_has_the_reason_that_fits_its_address() {
        let reasons = |address: &str, is_proxy| -> Vec<Reason> {
            let machines = [running("n1", 1, address)];
            find(&machines, &Observed { is_proxy, ..Observed::default() })
                .iter()
                .map(|difference| difference.reason)
                .collect()
        };
        assert_eq!(reasons("10.77.0.1", true), []);
        assert_eq!(reasons("10.77.0.2", false), []);
        assert_eq!(reasons("10.77.1.1", true), [Reason::OtherServer]);
        assert_eq!(reasons("192.168.1.1", false), [Reason::OtherServer]);
        assert_eq!(reasons("10.88.0.100", false), [Reason::OtherSubnet]);
        assert_eq!(reasons("10.77.1.1", false), [Reason::EarlierLease]);

        let found =
            find(&[running("n1", 2, "10.77.1.1"), running("x", 7, "10.77.0.2")], &Observed::default());
        assert_eq!(found[0].reason, Reason::Taken);
        assert_eq!(
            found[0].detail,
            "has 10.77.1.1; its fixed address 10.77.0.2 is in use by x (02:00:00:00:00:07)"
        );
        let off = MachineStatus { online: false, ..running("n1", 1, "10.77.1.1") };
        assert_eq!(find(&[off], &Observed::default()), []);
    }

    #[test]
    fn the_server_that_assigns_addresses_now_decides_about_a_device() {
        let pdu = |last| {
            let seen = (ClientKey::ethernet([2, 0, 0, 0, 0, 9]), Ipv4Addr::new(10, 77, 0, last));
            BTreeMap::from([("pdu".to_owned(), seen)])
        };
        let observed = Observed { leased_devices: pdu(9), other_devices: pdu(50), ..Observed::default() };
        assert_eq!(find(&[], &observed), []);
        let found = find(&[], &Observed { is_proxy: true, ..observed });
        assert_eq!(found[0].detail, "has 10.77.0.50, not its fixed address 10.77.0.9");
    }

    #[test]
    fn only_a_machine_that_waits_for_its_reboot_needs_no_person() {
        for (address, needs_reboot, state) in [
            ("10.77.1.1", true, State::Running),
            ("10.77.1.1", false, State::Misconfigured),
            ("10.88.0.100", true, State::Misconfigured),
        ] {
            let conditions =
                Vec::from_iter(needs_reboot.then_some(crate::facts::Condition::NeedsReboot(None)));
            let machine = MachineStatus { conditions, ..running("n1", 1, address) };
            let all = vec![machine, running("x", 7, "10.77.0.9")];
            let facts =
                Facts { addresses: find(&all, &Observed::default()), machines: all, ..Facts::default() };
            let shown = machines(&facts);
            assert_eq!(shown[0].state, state, "{address}");
            let overview = Overview::new(&facts, &shown.iter().collect::<Vec<_>>());
            assert!(overview.sentence.ends_with("; pdu does not have its fixed address."), "{overview:?}");
        }
    }
}
