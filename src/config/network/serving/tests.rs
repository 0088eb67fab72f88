use super::*;
use crate::network::links::Route;

const OWN: &str = "10.77.0.9/22";

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

/// Returns a NIC that works, with the routes of its addresses.
fn interface(index: u32, name: &str, addresses: &[&str]) -> ObservedInterface {
    let route = |address: &&str| Route { to: net(address).trunc(), via: None, table: None, metric: None };
    ObservedInterface {
        index,
        name: name.into(),
        nic: Some(format!("NIC {index}")),
        is_up: true,
        has_link: true,
        addresses: addresses.iter().copied().map(net).collect(),
        routes: addresses.iter().map(route).collect(),
        ..ObservedInterface::default()
    }
}

fn kernel(interfaces: &[ObservedInterface]) -> Observed {
    Observed { interfaces: interfaces.to_vec(), ..Observed::default() }
}

fn needs(is_added: bool) -> Needs {
    Needs {
        interface: "eth1".into(),
        nic: Some("NIC 1".into()),
        last_index: Some(1),
        address: net(OWN),
        added: if is_added { vec![net(OWN)] } else { Vec::new() },
    }
}

/// Returns the name of the interface to serve on, the steps and the problem.
fn result(is_added: bool, interfaces: &[ObservedInterface]) -> (String, Vec<Step>, Option<Problem>) {
    let observed = kernel(interfaces);
    let Comparison { interface, steps, problem } = compare(&needs(is_added), &observed, &[]);
    (interface.map_or_default(|seen| seen.name.clone()), steps, problem)
}

#[test]
fn only_an_address_that_the_node_has_added_is_restored() {
    for is_added in [false, true] {
        assert_eq!(result(is_added, &[interface(1, "eth1", &[OWN])]), ("eth1".into(), vec![], None));
    }
    let bare = [interface(1, "eth1", &[])];
    assert_eq!(result(true, &bare).1, [Step::AddAddress("eth1".into(), net(OWN))]);
    assert_eq!(result(false, &bare), ("eth1".into(), vec![], Some(Problem::NoAddress(net(OWN)))));
    let unrouted = [ObservedInterface { routes: Vec::new(), ..interface(1, "eth1", &[OWN]) }];
    assert_eq!(result(true, &unrouted).1, [Step::AddSubnetRoute("eth1".into(), OWN.parse().unwrap())]);
    assert_eq!(result(false, &unrouted).1, []);
}

#[test]
fn an_interface_that_a_person_has_set_down_stays_down() {
    let down = |index| [ObservedInterface { is_up: false, has_link: false, ..interface(index, "eth1", &[]) }];
    assert_eq!(result(true, &down(1)), ("eth1".into(), vec![], Some(Problem::Down)));
    assert_eq!(
        result(true, &down(7)).1,
        [Step::Up("eth1".into()), Step::AddAddress("eth1".into(), net(OWN))]
    );
    assert_eq!(result(false, &down(7)).1, []);
}

#[test]
fn the_node_follows_its_nic_and_its_address_but_takes_no_other_interface() {
    let other = interface(2, "wlan0", &["192.168.1.5/24"]);
    assert_eq!(result(true, std::slice::from_ref(&other)), (String::new(), vec![], Some(Problem::Gone)));
    assert_eq!(result(true, &[other, interface(1, "usb0", &[])]).0, "usb0");

    let port = ObservedInterface { master: Some(3), ..interface(1, "eth1", &[]) };
    assert_eq!(result(false, &[port.clone(), interface(3, "br0", &[OWN])]), ("br0".into(), vec![], None));
    let flushed = kernel(&[port, interface(3, "br0", &[])]);
    let followed = Needs { last_index: Some(3), ..needs(true) };
    assert_eq!(compare(&followed, &flushed, &[]).steps, [Step::AddAddress("br0".into(), net(OWN))]);

    // A VLAN has the MAC address of the NIC below it, which leads to another network.
    let vlan = Needs { interface: "eth1.20".into(), nic: None, ..needs(true) };
    assert_eq!(compare(&vlan, &kernel(&[interface(1, "eth1", &[])]), &[]).problem, Some(Problem::Gone));
}

#[test]
fn an_added_address_that_does_harm_is_withdrawn() {
    let withdrawal = vec![Step::RemoveAddress("eth1".into(), net(OWN))];
    let port =
        [ObservedInterface { master: Some(3), ..interface(1, "eth1", &[OWN]) }, interface(3, "br0", &[])];
    let of_bridge = Some(Problem::Port { master: "br0".into() });
    assert_eq!(result(true, &port), ("eth1".into(), withdrawal.clone(), of_bridge.clone()));
    assert_eq!(result(false, &port), ("eth1".into(), vec![], of_bridge));

    let site = interface(2, "eth0", &["10.77.9.5/16"]);
    let both = [interface(1, "eth1", &[OWN]), site.clone()];
    let overlap = Some(Problem::Overlap { other: "eth0".into(), network: net("10.77.0.0/16") });
    assert_eq!(result(true, &both), ("eth1".into(), withdrawal, overlap));
    assert_eq!(result(false, &both).2, None, "the operator has chosen that");
    assert_eq!(
        result(true, &[interface(1, "eth1", &[OWN]), ObservedInterface { has_link: false, ..site }]).2,
        None
    );
}

#[test]
fn a_route_elsewhere_is_named_with_its_interface() {
    let observed = kernel(&[
        interface(1, "eth1", &[OWN]),
        interface(2, "vpn0", &["10.200.0.2/8"]),
        interface(3, "eth2", &["10.77.1.1/22"]),
    ]);
    let to = IpAddr::from([10, 77, 2, 7]);
    let problem = |interface| compare(&needs(false), &observed, &[Path { to, interface }]).problem;
    assert_eq!(problem(Some(1)), None);
    assert_eq!(problem(Some(2)), Some(Problem::Route { to, other: "vpn0".into() }));
    assert_eq!(problem(Some(3)), Some(Problem::SameSubnet { other: "eth2".into() }));
    assert_eq!(problem(None), Some(Problem::NoRoute { to }));
}

#[test]
fn a_lost_address_is_replaced_by_one_that_machines_reach() {
    let fixed = Addressing::Nodes { is_in_pool: false };
    let leased = Addressing::Nodes { is_in_pool: true };
    for (present, addressing, expected) in [
        (&["192.168.1.5/24", "10.77.0.2/22"][..], Addressing::Others, Some(("10.77.0.2/22", false))),
        (&["169.254.1.1/16", "192.168.1.5/24"], Addressing::Others, Some(("192.168.1.5/24", false))),
        (&[], Addressing::Others, None),
        (&["10.77.0.2/22"], fixed, Some(("10.77.0.2/22", false))),
        (&["10.77.0.2/24"], fixed, Some(("10.77.0.2/22", true))),
        (&["192.168.1.5/24"], fixed, None),
        (&["192.168.1.5/24"], leased, Some((OWN, true))),
    ] {
        let present: Vec<Ipv4Net> = present.iter().map(|text| text.parse().unwrap()).collect();
        let expected =
            expected.map(|(text, is_added)| NewAddress { address: text.parse().unwrap(), is_added });
        assert_eq!(replacement(OWN.parse().unwrap(), &present, addressing), expected, "{present:?}");
    }
}

#[test]
fn an_interface_in_a_vrf_is_no_port() {
    let both =
        [ObservedInterface { vrf: Some(3), ..interface(1, "eth1", &[OWN]) }, interface(3, "blue", &[])];
    assert_eq!(result(false, &both), ("eth1".into(), vec![], Some(Problem::Vrf { name: "blue".into() })));
}
