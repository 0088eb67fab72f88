use proptest::prelude::*;

use super::*;

/// Simulates the kernel, including the requests that it refuses. `up` has the interfaces that are up.
fn run(world: &mut Links, up: &mut BTreeSet<String>, step: &Step) {
    let exists = |world: &Links, name: &String| assert!(world.contains_key(name), "{name}: {step:?}");
    let bonds: Vec<String> = world
        .iter()
        .filter(|(_, link)| matches!(link.kind, Kind::Bond { .. }))
        .map(|(name, _)| name.clone())
        .collect();
    let is_bond = |name: &String| bonds.contains(name);
    match step {
        Step::Create(name, kind) => {
            let mut link = Link::new(kind.clone());
            if let Kind::Vlan { on, .. } = kind {
                exists(world, on);
                link.mtu = world[on].mtu;
            }
            assert!(world.insert(name.clone(), link).is_none(), "{step:?}");
            up.remove(name);
        }
        Step::Delete(name) => {
            exists(world, name);
            world.remove(name);
            world.retain(|_, link| !matches!(&link.kind, Kind::Vlan { on, .. } if on == name));
            for link in world.values_mut().filter(|link| link.master.as_ref() == Some(name)) {
                assert_ne!(link.kind, Kind::Port, "{step:?}");
                link.master = None;
            }
        }
        Step::Release(name) => {
            let link = world.get_mut(name).unwrap();
            if is_bond(&link.master.take().unwrap()) {
                link.mtu = ETHERNET_MTU;
                up.remove(name);
            }
        }
        Step::Join { port, master } => {
            let mtu = world[master].mtu;
            let link = world.get_mut(port).unwrap();
            assert!(link.master.is_none() && link.addresses.is_empty(), "{step:?}");
            link.master = Some(master.clone());
            if is_bond(master) {
                link.mtu = mtu;
            }
            up.insert(port.clone());
        }
        Step::SetMtu(name, mtu) => {
            if let Kind::Vlan { on, .. } = &world[name].kind {
                assert!(*mtu <= world[on].mtu, "{step:?}");
            }
            world.get_mut(name).unwrap().mtu = *mtu;
            assert!(!world[name].master.as_ref().is_some_and(is_bond), "{step:?}");
            let ports = world.values_mut().filter(|link| link.master.as_ref() == Some(name));
            ports.filter(|_| is_bond(name)).for_each(|port| port.mtu = *mtu);
            for link in world.values_mut() {
                if matches!(&link.kind, Kind::Vlan { on, .. } if on == name) {
                    link.mtu = link.mtu.min(*mtu);
                }
            }
        }
        Step::AddRoute(name, route) => {
            assert!(up.contains(name), "{step:?}");
            world.get_mut(name).unwrap().routes.insert(route.clone());
        }
        Step::RemoveRoute(name, route) => {
            world.get_mut(name).unwrap().routes.remove(route);
        }
        Step::AddAddress(name, address) => {
            assert!(world.get_mut(name).unwrap().addresses.insert(*address), "{step:?}");
        }
        Step::RemoveAddress(name, address) => {
            let link = world.get_mut(name).unwrap();
            assert!(link.addresses.remove(address), "{step:?}");
            if link.addresses.is_empty() {
                link.routes.clear();
            }
        }
        Step::Down(name) => {
            world.remove(name);
        }
        Step::Up(name) => {
            world.entry(name.clone()).or_insert_with(Link::port);
            up.insert(name.clone());
        }
        _ => {}
    }
}

/// Two NICs, perhaps in a bond, with VLANs on it or on the NIC, and a bridge over one of them.
fn network(bond: Option<bool>, vlan: Option<u16>, bridge: bool, mtu: u32, prefix: u8) -> Links {
    let address: IpNet = format!("10.0.0.1/{prefix}").parse().unwrap();
    let own = if bond.is_some() { ETHERNET_MTU } else { mtu };
    let mut links = Links::from([("eth0".to_owned(), Link { mtu: own, ..Link::port() })]);
    let mut top = "eth0".to_owned();
    if let Some(both) = bond {
        let mode = if both { BondMode::Lacp } else { BondMode::ActiveBackup };
        links.insert(
            "bond0".into(),
            Link { mtu, ..Link::new(Kind::Bond { mode, mac: None, options: BondOptions::default() }) },
        );
        top = "bond0".into();
        for port in if both { &["eth0", "eth1"][..] } else { &["eth0"] } {
            let link = links.entry((*port).to_owned()).or_insert_with(Link::port);
            link.master = Some(top.clone());
            link.mtu = mtu;
        }
    }
    if let Some(id) = vlan {
        let on = top.clone();
        top = "storage".into();
        links.insert(top.clone(), Link { mtu: mtu.min(links[&on].mtu), ..Link::new(Kind::Vlan { on, id }) });
    }
    if bridge {
        links.get_mut(&top).unwrap().master = Some("br0".into());
        top = "br0".into();
        links.insert(top.clone(), Link::new(Kind::Bridge { mac: None }));
    }
    let link = links.get_mut(&top).unwrap();
    link.addresses.insert(address);
    link.routes.insert(Route::default_via([10, 0, 0, 9].into()));
    links
}

fn any_network() -> impl Strategy<Value = Links> {
    let mtu = prop_oneof![Just(ETHERNET_MTU), Just(9000)];
    let parts = (prop::option::of(any::<bool>()), prop::option::of(1..3_u16), any::<bool>(), mtu, 23..25_u8);
    parts.prop_map(|(bond, vlan, bridge, mtu, prefix)| network(bond, vlan, bridge, mtu, prefix))
}

proptest! {
    #[test]
    fn the_steps_lead_from_any_network_to_any_other(old in any_network(), new in any_network()) {
        let mut world = old.clone();
        let mut up = old.keys().cloned().collect();
        for step in steps(&old, &new) {
            run(&mut world, &mut up, &step);
        }
        prop_assert_eq!(&world, &new);
        prop_assert!(new.keys().all(|name| up.contains(name)), "{up:?}");
        prop_assert_eq!(steps(&new, &new), vec![]);
    }
}

#[test]
fn a_new_route_does_not_disturb_the_link() {
    let old = network(Some(true), Some(20), false, 9000, 24);
    let mut new = old.clone();
    let route =
        Route { to: "10.9.0.0/16".parse().unwrap(), via: "10.0.0.9".parse().ok(), table: None, metric: None };
    new.get_mut("storage").unwrap().routes.insert(route.clone());
    assert_eq!(steps(&old, &new), [Step::AddRoute("storage".into(), route)]);
}

#[test]
fn interfaces_with_cyclic_dependencies_have_no_order() {
    let mut links = network(None, Some(20), true, ETHERNET_MTU, 24);
    assert!(order(&links).is_some());
    links.get_mut("storage").unwrap().kind = Kind::Vlan { on: "br0".into(), id: 20 };
    assert_eq!(order(&links), None);
}

#[test]
fn an_infiniband_port_gets_its_mode_before_its_mtu_and_its_partitions() {
    let port = Link { mode: Some(InfinibandMode::Connected), mtu: 65_520, ..Link::port() };
    let kind = Kind::Partition { on: "ib0".into(), key: 0x8001 };
    let new = Links::from([("ib0".to_owned(), port), ("a".to_owned(), Link::new(kind.clone()))]);
    let expected = [
        Step::Clear("ib0".into()),
        Step::SetMode("ib0".into(), InfinibandMode::Connected),
        Step::SetMtu("ib0".into(), 65_520),
        Step::Up("ib0".into()),
        Step::Create("a".into(), kind),
        Step::Up("a".into()),
    ];
    assert_eq!(steps(&Links::new(), &new), expected);
    let back = [
        Step::Delete("a".into()),
        Step::SetMode("ib0".into(), InfinibandMode::Datagram),
        Step::Down("ib0".into()),
    ];
    assert_eq!(steps(&new, &Links::new()), back);
}

#[test]
fn a_bond_that_the_last_release_recorded_is_not_created_again() {
    let recorded: Kind = serde_json::from_str(r#"{"Bond": {"mode": "802.3ad", "mac": null}}"#).unwrap();
    assert_eq!(recorded, network(Some(true), None, false, ETHERNET_MTU, 24)["bond0"].kind);
}
