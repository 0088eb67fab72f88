use proptest::prelude::*;

use super::*;
use crate::configuration::modes::InfinibandMode;
use crate::network::links::Rule;
use crate::network::resolve::resolve;

fn base() -> BootNetwork {
    BootNetwork {
        mtu: None,
        families: model::families::Families::Ipv4,
        vlan: None,
        port: "eth0".into(),
        mac: linux::mac::Mac([2; 6]),
        address: "10.77.1.7/22".parse().unwrap(),
        gateway: Some([10, 77, 0, 1].into()),
        routes: [].into(),
    }
}

/// Returns the interfaces of these entries, and a kernel that has all of them. Any NIC exists.
fn applied(text: &str) -> (Links, Observed) {
    let (mut links, mistakes) = resolve(&toml::from_str(text).unwrap(), &base(), |nic| Ok(nic.to_owned()));
    assert_eq!(mistakes, []);
    let index_of =
        |name: &String| u32::try_from(links.keys().position(|key| key == name).unwrap()).unwrap() + 1;
    let mut observed = Observed::default();
    for (name, link) in &links {
        let of_subnet = |address: &IpNet| Route { to: address.trunc(), via: None, table: None, metric: None };
        observed.rules.extend(link.rules.iter().cloned());
        observed.interfaces.push(ObservedInterface {
            index: index_of(name),
            name: name.clone(),
            nic: (link.kind == Kind::Port).then(|| format!("card of {name}")),
            is_up: true,
            has_link: true,
            is_ready: true,
            mtu: link.mtu,
            master: link.master.as_ref().map(index_of),
            vrf: None,
            addresses: link.addresses.clone(),
            routes: link.addresses.iter().map(of_subnet).chain(link.routes.iter().cloned()).collect(),
        });
    }
    observed.identify(&mut links);
    (links, observed)
}

fn seen<'a>(observed: &'a mut Observed, name: &str) -> &'a mut ObservedInterface {
    observed.interfaces.iter_mut().find(|seen| seen.name == name).unwrap()
}

fn compare(links: &Links, observed: &Observed) -> NetworkRepair {
    repair(&base(), links, observed, &BTreeSet::new())
}

/// Some rails, perhaps a bond over the boot NIC, and perhaps a VLAN in a bridge.
fn any_network() -> impl Strategy<Value = String> {
    let rails = prop::collection::vec(any::<[bool; 3]>(), 0..4);
    (rails, any::<[bool; 2]>()).prop_map(|(rails, [has_bond, has_vlan])| {
        let mut text = String::new();
        for (n, [has_mtu, has_table, has_ipv6]) in (1..).zip(rails) {
            let mtu = if has_mtu { "mtu = 9000," } else { "" };
            let table = if has_table { format!("table = 10{n}") } else { format!("metric = {n}") };
            let ipv6 = if has_ipv6 { format!("'fd0{n}::/64'") } else { String::new() };
            text += &format!(
                "rail{n} = {{ports = 'ib{n}', address = ['10.8{n}.0.0/22', {ipv6}], {mtu} {table}, \
                 routes = {{'10.80.0.0/12' = '10.8{n}.0.1'}}}}\n"
            );
        }
        if has_bond {
            text += "bond0 = {ports = ['boot', 'eth1'], bond = '802.3ad', mtu = 9000}\n";
        }
        if has_vlan {
            let on = if has_bond { "bond0" } else { "boot" };
            text += &format!("v = {{on = '{on}', vlan = 5}}\nbr0 = {{ports = 'v', bridge = true}}\n");
        }
        text
    })
}

/// Takes away each setting for which `is_chosen` says so. Returns the steps that had made them.
fn undo(links: &Links, observed: &mut Observed, mut is_chosen: impl FnMut() -> bool) -> Vec<Step> {
    let mut undone = Vec::new();
    for (name, link) in links {
        for rule in link.rules.iter().filter(|_| is_chosen()) {
            observed.rules.remove(rule);
            undone.push(Step::AddRule(rule.clone()));
        }
        let seen = seen(observed, name);
        if is_chosen() {
            seen.is_up = false;
            undone.push(Step::Up(name.clone()));
        }
        if let Some(master) = link.master.clone().filter(|_| is_chosen()) {
            seen.master = None;
            undone.push(Step::Join { port: name.clone(), master });
        }
        if link.mtu != ETHERNET_MTU && link.master.as_deref() != Some("bond0") && is_chosen() {
            seen.mtu = 1400;
            undone.push(Step::SetMtu(name.clone(), link.mtu));
        }
        for address in link.addresses.iter().filter(|_| is_chosen()) {
            seen.addresses.remove(address);
            undone.push(Step::AddAddress(name.clone(), *address));
        }
        for route in link.routes.iter().filter(|_| is_chosen()) {
            seen.routes.retain(|other| other != route);
            undone.push(Step::AddRoute(name.clone(), route.clone()));
        }
    }
    undone
}

/// Adds what Kubernetes would.
fn add_unmanaged(observed: &mut Observed) {
    observed.interfaces.push(ObservedInterface {
        index: 99,
        name: "cni0".into(),
        ..ObservedInterface::default()
    });
    observed.rules.insert(Rule { from: [10, 244, 0, 1].into(), table: 7 });
    for seen in &mut observed.interfaces {
        seen.addresses.insert("10.96.0.1/32".parse().unwrap());
        seen.routes.push(Route {
            to: "10.244.0.0/16".parse().unwrap(),
            via: None,
            table: None,
            metric: None,
        });
    }
}

#[test]
fn a_bond_gets_its_hardware_address_before_its_first_port_returns() {
    let (links, mut observed) = applied("bond0 = {ports = ['eth1', 'boot'], bond = 'active-backup'}");
    seen(&mut observed, "eth1").master = None;
    let restores = Step::SetMacAddress("bond0".into(), base().mac);
    assert!(!compare(&links, &observed).steps.contains(&restores));
    seen(&mut observed, "eth0").master = None;
    assert_eq!(compare(&links, &observed).steps.first(), Some(&restores));
}

#[test]
fn the_mtu_of_a_driver_stays_unless_the_entry_has_one() {
    for (mtu, expected) in [("", vec![]), ("mtu = 1500,", vec![Step::SetMtu("ib0".into(), 1500)])] {
        let (links, mut observed) = applied(&format!("ib = {{{mtu} ports = 'ib0'}}"));
        seen(&mut observed, "ib0").mtu = 2044;
        assert_eq!(compare(&links, &observed).steps, expected);
    }
}

proptest! {
    #[test]
    fn exactly_the_undone_settings_are_restored(text in any_network(), seed in any::<u64>()) {
        let (links, mut observed) = applied(&text);
        add_unmanaged(&mut observed);
        prop_assert_eq!(compare(&links, &observed), NetworkRepair::default());
        let mut bits = seed;
        let undone = undo(&links, &mut observed, || {
            bits = bits.rotate_left(1);
            bits & 1 == 1
        });
        let texts = |steps: &[Step]| BTreeSet::from_iter(steps.iter().map(|step| format!("{step:?}")));
        let NetworkRepair { mut steps, problems } = compare(&links, &observed);
        // No observation shows whether a bond has lost its MAC address.
        steps.retain(|step| !matches!(step, Step::SetMacAddress(..)));
        prop_assert_eq!((texts(&steps), steps.len(), problems), (texts(&undone), undone.len(), vec![]));
    }
}

#[test]
fn a_card_that_returns_gets_its_name_its_settings_and_what_was_on_it() {
    let (links, mut observed) = applied(
        "a = {ports = 'ib0', mode = 'connected', mtu = 65520, rings = {rx = 8}}\np = {on = 'a', pkey = 1}",
    );
    observed.interfaces.retain(|seen| seen.name == "eth0");
    let NetworkRepair { steps, problems } = compare(&links, &observed);
    assert_eq!((steps.len(), problems.len(), problems[0].0.as_str()), (0, 1, "ib0"));

    let unrelated =
        ObservedInterface { name: "ib0".into(), nic: Some("another".into()), ..ObservedInterface::default() };
    let with_unrelated =
        Observed { interfaces: [observed.interfaces.clone(), vec![unrelated]].concat(), ..observed.clone() };
    assert_eq!(compare(&links, &with_unrelated).steps, []);

    observed.interfaces.push(ObservedInterface {
        name: "ib7".into(),
        nic: links["ib0"].nic.clone(),
        ..ObservedInterface::default()
    });
    let expected = [
        Step::Rename { from: "ib7".into(), to: "ib0".into() },
        Step::Up("ib0".into()),
        Step::SetMode("ib0".into(), InfinibandMode::Connected),
        Step::SetMtu("ib0".into(), 65_520),
        Step::Tune("ib0".into(), links["ib0"].tuning.clone()),
        Step::Create("p".into(), links["p"].kind.clone()),
        Step::Up("p".into()),
    ];
    assert_eq!(repair(&base(), &links, &observed, &["ib0".to_owned()].into()).steps, expected);
}

#[test]
fn a_deleted_bond_is_made_again_with_its_ports() {
    let (links, mut observed) = applied("b = {ports = ['boot', 'eth1'], bond = 'active-backup'}");
    observed.interfaces.retain(|seen| seen.name != "b");
    observed.interfaces.iter_mut().for_each(|seen| seen.master = None);
    let join = |port: &str| Step::Join { port: port.into(), master: "b".into() };
    let steps = compare(&links, &observed).steps;
    assert_eq!(steps[..3], [Step::Create("b".into(), links["b"].kind.clone()), join("eth0"), join("eth1")]);
    assert!(steps.contains(&Step::AddAddress("b".into(), base().address.into())));
}

#[test]
fn a_person_may_replace_the_lease_s_route_and_bridge_a_card() {
    let (links, mut observed) = applied("a = {ports = 'ib0', address = '10.80.0.0/22'}");
    seen(&mut observed, "eth0").routes.retain(|route| route.via.is_none());
    assert_eq!(compare(&links, &observed).steps.len(), 1);
    seen(&mut observed, "ib0").routes.push(Route::default_via([10, 80, 0, 1].into()));
    assert_eq!(compare(&links, &observed), NetworkRepair::default());

    seen(&mut observed, "ib0").master = Some(99);
    seen(&mut observed, "ib0").addresses.clear();
    let NetworkRepair { steps, problems } = compare(&links, &observed);
    assert!(steps.is_empty() && problems[0].1.contains("bond or bridge"), "{steps:?}");
}

#[test]
fn an_address_that_has_moved_to_a_bridge_leaves_the_port_with_its_routes() {
    let (links, mut observed) = applied("");
    let address = IpNet::from(base().address);
    seen(&mut observed, "eth0").master = Some(99);
    assert_eq!(compare(&links, &observed), NetworkRepair::default(), "the other program is not done");

    observed.interfaces.push(ObservedInterface {
        index: 99,
        name: "br0".into(),
        addresses: [address].into(),
        ..ObservedInterface::default()
    });
    let default = Route::default_via(base().gateway.unwrap().into());
    let steps = vec![Step::RemoveAddress("eth0".into(), address), Step::AddRoute("br0".into(), default)];
    assert_eq!(compare(&links, &observed), NetworkRepair { steps, problems: Vec::new() });

    seen(&mut observed, "eth0").addresses.clear();
    seen(&mut observed, "eth0").routes.clear();
    assert_eq!(compare(&links, &observed), NetworkRepair::default());
}

#[test]
fn two_routes_to_one_destination_do_not_replace_each_other_for_ever() {
    let (links, mut observed) = applied(
        "a = {ports = 'ib0', routes = {'10.9.0.0/16' = '10.80.0.1'}}\nb = {ports = 'ib1', routes = {'10.9.0.0/16' = '10.81.0.1'}}",
    );
    seen(&mut observed, "ib0").routes.clear();
    assert_eq!(compare(&links, &observed), NetworkRepair::default());
}
