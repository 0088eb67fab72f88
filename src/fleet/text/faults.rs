//! The texts for each fault of a node: its note, its likely cause, and the remedy.

use crate::facts::FaultKind;

/// Returns the [note](crate::Machine::note) of a machine whose worst fault this is.
pub(crate) fn note(kind: FaultKind) -> &'static str {
    match kind {
        FaultKind::Revoked => "stayed on with a revoked key",
        FaultKind::Network => "could not boot others because of a network fault",
        FaultKind::Blocked => "could not boot others because of a firewall",
        FaultKind::PortTaken => "could not boot others because another server has the HTTP port",
        FaultKind::SameKey => "shared a node key with another machine",
        FaultKind::SameMac => "shared a MAC address with another machine",
        FaultKind::StoreFull => "ran out of space",
        FaultKind::NoMemory => "ran short of memory",
        FaultKind::Damaged => "found damaged data in the store",
        FaultKind::Slow => "sent much more slowly than other nodes",
        FaultKind::HealthCheck => "failed a health check",
        FaultKind::Lease => "lost the DHCP lease",
        FaultKind::Clock => "had a wrong clock",
        FaultKind::OtherFabric => "saw another fabric on the switch",
        FaultKind::ProxyArp => "saw a device with proxy ARP on the switch",
        FaultKind::FilesDiffer => "served other boot files than other nodes",
        FaultKind::Repaired => "repaired damaged data in the store",
    }
}

/// Returns the likely cause of a fault, and its remedy.
pub(crate) fn cause(kind: FaultKind) -> (&'static str, &'static str) {
    match kind {
        FaultKind::Revoked => (
            "An operator has revoked its membership, and it is still on.",
            "Switch it off. Admit it again only if the machine can be trusted.",
        ),
        FaultKind::Network => (
            "The node's interface, its address or a route keeps machines from reaching it.",
            "Check `ip address`, `ip route` and `ip rule` there. The node serves again by itself.",
        ),
        FaultKind::Blocked => (
            "An access list on a switch or a router blocks the node's ports.",
            "Allow them between all machines (docs/04-networking/07-firewalls.md).",
        ),
        FaultKind::PortTaken => (
            "A rule on the machine sends the node's HTTP port to another server, as `hostPort: 80` of Kubernetes does.",
            "Find the rule with `nft list ruleset`, and give that server another port or address.",
        ),
        FaultKind::SameKey => (
            "Its disk, or the node's directory, is a copy of another machine's.",
            "Switch the copy off, and boot or install it from the network, so that it gets its own key.",
        ),
        FaultKind::SameMac => (
            "Two machines have the same MAC address, as copies of a virtual machine do.",
            "Give one of them another address, and reboot it.",
        ),
        FaultKind::StoreFull => (
            "The file system of its store is full.",
            "Free space there, or use fewer images. The node then fetches the kernel by itself.",
        ),
        FaultKind::NoMemory => (
            "Its store is in memory, and programs use the rest.",
            "Free memory, or use fewer images. The node then fetches the kernel by itself.",
        ),
        FaultKind::Damaged => (
            "Its disk or its memory has changed stored data, and no node has sent a good copy.",
            "Run `bootfabric up` on a computer that has the image, or remove the version that `bootfabric store verify` names. Then check the disk and the memory.",
        ),
        FaultKind::Slow => (
            "Its link is slow or loses packets, or the machine is overloaded.",
            "Check the cable, the speed of the port (`ethtool`), and the machine's load.",
        ),
        FaultKind::HealthCheck => (
            "A program in /etc/bootfabric/health.d fails on the machine.",
            "Run it there, and repair what it finds. The machine repeats it within a minute (docs/06-operations/11-health.md).",
        ),
        FaultKind::Lease => (
            "The DHCP server that gave it its address is away, or a server refuses that address. The machine keeps it, and asks on.",
            "Start the server, or remove one that does not belong there. To take another address, reboot the machine (docs/04-networking/03-existing-dhcp.md).",
        ),
        FaultKind::Clock => (
            "It reaches no time server, and its firmware has a wrong time, or the local time instead of UTC.",
            "Set `ntp` in the configuration, and check `chronyc tracking` on the machine. If its clock is right, correct the others.",
        ),
        FaultKind::OtherFabric => (
            "A cable or a VLAN joins two fabrics, so machines may boot the wrong one.",
            "Separate them, or set `strangers = \"no\"` in both (docs/04-networking/02-addresses.md).",
        ),
        FaultKind::ProxyArp => (
            "A router has proxy ARP, or a firewall has a NAT rule for the whole subnet. It can divert the traffic of machines.",
            "Turn that off for this subnet (docs/04-networking/02-addresses.md).",
        ),
        FaultKind::FilesDiffer => (
            "It runs `bootfabric up --files`, so what a machine loads depends on the node that answers.",
            "Give all such nodes the same files. Put a loader of your own into the image with `image build --loader`.",
        ),
        FaultKind::Repaired => (
            "Its disk or its memory has changed stored data. The node has fetched a good copy.",
            "Check the machine's disk and memory.",
        ),
    }
}
