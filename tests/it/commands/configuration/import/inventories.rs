//! Ansible inventories. `programs::import` compares one with `ansible-inventory`.

use insta::assert_snapshot;

use super::hosts::operator;
use super::{errors_of, import};

#[test]
fn yaml_with_a_group_called_nodes_is_no_nodes_conf() {
    let operator = operator();
    operator.write("host_vars/n1.yml", "mac: 02:bf:00:00:00:01\n");
    let inventory = "nodes:\n  vars: {ipmi_ip: '{{ base }}.1', users: {ann: hunter2}}\n  hosts:\n    n[1:2]:\n    \
                     n2: {ansible_host: 192.0.2.2, ip: 172.20.8.12, mac: ['02:bf:00:00:00:02', '02:bf:00:00:00:03']}\n    \
                     172.20.8.13:\n";
    let imported = import(&operator, "inventory.yaml", inventory);
    assert_snapshot!(imported.transcript);
}

#[test]
fn mistakes_in_an_inventory_are_named_with_their_lines() {
    let operator = operator();
    let cases = [
        "[a]\nn[01:3]",
        "[a]\nn[1:999]x[1:999]",
        "[a]\nn1 ansible_password=a hunter2",
        "[a]\nn1 ansible_password='hunter2",
        "[a]\nansible_password=hunter2",
        "all:\n  hosts:\n\tn1:\n",
        "[a:childs]\nb",
        "[a:children]\nb",
        "[a:children]\nb\n[b:children]\na",
        "all:\n  hosts:\n    - n1\n",
    ];
    assert_snapshot!(cases.map(|content| errors_of(&operator, "a", content)).concat());
}

#[test]
fn nested_interfaces_are_read_and_one_host_may_lack_its_card() {
    let inventory = "all:
  hosts:
    bastion:
    c_01:
      bmc: {name: bc01, ip4: 172.20.9.1, mac: '02:bf:00:00:01:01'}
      network_interfaces:
        - {interface: ib0, ip4: 10.20.3.1}
        - {interface: eno1, ip4: 172.20.8.11, mac: '02:bf:00:00:00:01'}
";
    let imported = import(&operator(), "hosts.yml --bmc-user=admin", inventory);
    assert_snapshot!(imported.transcript);
}
