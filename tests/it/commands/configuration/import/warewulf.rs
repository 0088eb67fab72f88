//! Networks and tags as sites write them for Warewulf.

use insta::assert_snapshot;
use testkit::operator::Operator;
use testkit::parts::has;

use super::{Imported, import};

/// Imports a machine n1 with these network devices, one on each line.
fn devices(lines: &str) -> Imported {
    let lines = lines.lines().map(|line| format!("      {}\n", line.trim()));
    let text = format!("nodes:\n  n1:\n    network devices:\n{}", lines.collect::<String>());
    import(&Operator::with_fabric(""), "nodes.conf", text)
}

#[test]
fn a_bond_of_version_4_5_uses_lacp_and_boots_over_its_first_port() {
    let bond = "bond0: {type: bond, ipaddr: 10.77.0.21, netmask: 255.255.252.0, mtu: '9000'}
        bond0_member_1: {type: bond-slave, device: eth2, hwaddr: '52:54:00:00:01:01'}
        bond0_member_2: {type: bond-slave, device: eth3, hwaddr: '52:54:00:00:01:02'}";
    let Imported { text, messages, .. } = devices(bond);
    assert_eq!(messages, "1 machine(s) imported\n");
    let entry = "network.bond0 = { ports = [\"boot\", \"52:54:00:00:01:02\"], bond = \"802.3ad\", \
                 hash-policy = \"layer2+3\", mtu = 9000 }";
    assert_eq!(text, format!("[node.n1]\nmac = \"52:54:00:00:01:01\"\naddress = \"10.77.0.21\"\n{entry}\n"));

    let vlan = "v: {device: bond0.20, ipaddr: 10.80.0.21, netmask: 255.255.255.0}";
    let unnamed = devices(&format!("{}\n{vlan}", bond.replace(", hwaddr: '52:54:00:00:01:02'", "")));
    assert!(unnamed.is_success, "{}", unnamed.messages);
    let entry = entry.replace("52:54:00:00:01:02", "pci:ADDRESS");
    has(&unnamed.text, &[&format!("# {entry}"), "# network.\"bond0.20\" = { on = \"bond0\""]);
}

#[test]
fn a_machine_on_a_vlan_has_the_mac_of_its_card() {
    let Imported { text, messages, is_success, .. } = devices(
        "a: {device: eno1, hwaddr: '52:54:00:00:01:01'}
        b: {device: eno1.7, type: vlan, ipaddr: 10.77.0.21}",
    );
    assert!(is_success, "{messages}");
    has(&text, &["mac = \"52:54:00:00:01:01\"", "{ on = \"boot\", vlan = 7, address = \"10.77.0.21/22\" }"]);
}

#[test]
fn infiniband_is_known_by_its_type_or_its_name() {
    let imported = devices(
        "default: {hwaddr: '52:54:00:00:01:01'}
        a: {device: ib0, hwaddr: '0c:42:a1:03:00:11:22:33', ipaddr: 10.81.0.1, netmask: 255.255.0.0, mtu: 65520}
        b: {device: ib0.8001, ipaddr: 10.82.0.1, netmask: 255.255.0.0}
        c: {device: hsn, type: InfiniBand, hwaddr: 'a0:03:00:11:22:34', ipaddr: 10.83.0.1, netmask: 255.255.0.0}",
    );
    assert_snapshot!(imported.transcript);
}

#[test]
fn values_of_devices_without_an_entry_are_named() {
    let imported = devices(
        "a: {hwaddr: '52:54:00:00:01:01', ipaddr: 10.77.0.21, type: team, tags: {mode: '4'}}
        b: {hwaddr: '52:54:00:00:01:02', ipaddr: 10.80.0.21, netmask: 255.0.255.0}
        c_1: {type: bond-slave}",
    );
    assert_snapshot!(imported.transcript);
}

#[test]
fn tags_that_are_settings_become_settings() {
    let nodes = "\
nodeprofiles:
  default:
    tags: {localtime: Europe/Oslo, ntp_server: 10.77.0.1}
    network devices: {a: {tags: {DNS1: 10.77.0.2, DNSSEARCH: 'lab.example;example.org'}}}
  spare:
    network devices: {a: {mtu: 9000}}
nodes:
  n1:
    profiles: [default]
    tags: {ntp_servers: 'a.example,b.example'}
    network devices: {a: {hwaddr: '52:54:00:00:01:01'}}
";
    let imported = import(&Operator::with_fabric(""), "nodes.conf", nodes);
    assert_snapshot!(imported.transcript);
}

#[test]
fn an_export_has_machines_and_empty_groups() {
    let export = "n1:\n  profiles: [gpu]\n  network devices:\n    a: {hwaddr: '52:54:00:00:01:01'}\n";
    let imported = import(&Operator::with_fabric(""), "export", export);
    assert_snapshot!(imported.transcript);
}
