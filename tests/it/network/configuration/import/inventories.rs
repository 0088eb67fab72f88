//! Ansible inventories, judged by `ansible-inventory`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::hosts::operator;
use super::{Imported, import, import_with};
use crate::network::configuration::operator::has;

const INVENTORY: &str = include_str!("inventory.ini");

/// Returns the hosts of a group and of its children in the output of `ansible-inventory --list`.
fn members<'a>(list: &'a Value, group: &str) -> BTreeSet<&'a str> {
    let names = |key: &str| list[group][key].as_array().into_iter().flatten().filter_map(Value::as_str);
    names("hosts").chain(names("children").flat_map(|child| members(list, child))).collect()
}

/// Returns the sections of the single machines of a configuration.
fn machines(text: &str) -> BTreeMap<String, Value> {
    let whole: Value = toml::from_str(text).unwrap();
    let mut all: BTreeMap<String, Value> = serde_json::from_value(whole["node"].clone()).unwrap();
    all.retain(|name, _| !name.contains('['));
    all
}

#[test]
fn hosts_groups_and_variables_are_those_that_ansible_reads() {
    let operator = operator();
    let user = ["--bmc-user=admin"];
    let Imported { text, messages, is_success } = import_with(&operator, "hosts", INVENTORY, &user);
    assert!(is_success, "{messages}");
    has(
        &text,
        &["group = [\"site\", \"workers\", \"compute\", \"gpu\"]\n", "\nbmc.mac = \"02:bf:00:00:01:01\"\n"],
    );
    has(
        &messages,
        &["hosts:2: host of localhost", "ansible_password of n03", "ipmi_password of site", "port of head"],
    );

    let list: Value =
        serde_json::from_str(&operator.ask("ansible-inventory", &["-i", "hosts", "--list"])).unwrap();
    let ours = machines(&text);
    let mut theirs = members(&list, "all");
    theirs.remove("localhost");
    assert_eq!((ours.len(), theirs.len()), (8, 8));
    for host in theirs {
        let machine = &ours[host.split('.').next().unwrap()];
        let variables = &list["_meta"]["hostvars"][host];
        assert_eq!(machine["address"], variables["ansible_host"], "{host}");
        assert_eq!(machine["rack"], variables["rack"], "{host}");
        assert_eq!(machine["bmc"]["address"], variables["ipmi_ip"], "{host}");
        for group in ["compute", "gpu", "workers", "site"] {
            let is_member = machine["group"].as_array().is_some_and(|all| all.contains(&group.into()));
            assert_eq!(is_member, members(&list, group).contains(host), "{host} in {group}");
        }
    }

    let yaml = operator.ask("ansible-inventory", &["-i", "hosts", "--list", "--yaml"]);
    assert_eq!(import_with(&operator, "hosts.yml", yaml, &user).text, text);
}

#[test]
fn yaml_with_a_group_called_nodes_is_no_nodes_conf() {
    let operator = operator();
    operator.write("host_vars/n1.yml", "mac: 02:bf:00:00:00:01\n");
    let inventory = "nodes:\n  vars: {ipmi_ip: '{{ base }}.1', users: {ann: hunter2}}\n  hosts:\n    n[1:2]:\n    \
                     n2: {ansible_host: 192.0.2.2, ip: 172.20.8.12, mac: ['02:bf:00:00:00:02', '02:bf:00:00:00:03']}\n    \
                     172.20.8.13:\n";
    let Imported { text, messages, is_success } = import(&operator, "inventory.yaml", inventory);
    assert!(is_success, "{messages}");
    let n2 = "[node.n2]\nmac = [\"02:bf:00:00:00:02\", \"02:bf:00:00:00:03\"]\naddress = \"172.20.8.12\"\n";
    has(
        &text,
        &["[node.n1]\ngroup = \"nodes\"\n", n2, "[node.node-172-20-8-13]\naddress = \"172.20.8.13\"\n"],
    );
    has(
        &messages,
        &[
            "directory host_vars",
            "ipmi_ip of nodes: it is a template",
            "users of nodes",
            "ansible_host of n2",
        ],
    );
}

#[test]
fn mistakes_in_an_inventory_are_named_with_their_lines() {
    let operator = operator();
    for (content, why) in [
        ("[a]\nn[01:3]", "a:2: `n[01:3]` is not a range"),
        ("[a]\nn[1:999]x[1:999]", "a:2: the inventory has too many hosts"),
        ("[a]\nn1 ansible_password=a hunter2", "a:2: a variable of an Ansible inventory"),
        ("[a]\nn1 ansible_password='hunter2", "a:2: a quote is never closed"),
        ("[a]\nansible_password=hunter2", "a:2: a host's name has a space or a `=`"),
        ("all:\n  hosts:\n\tn1:\n", "this is not YAML"),
        ("[a:childs]\nb", "a:1: a section of an Ansible inventory"),
        ("[a:children]\nb", "a:2: there is no group `b`"),
        ("[a:children]\nb\n[b:children]\na", "contain each other"),
        ("all:\n  hosts:\n    - n1\n", "a:2: `hosts` needs indented `NAME:` lines"),
    ] {
        let Imported { messages, is_success, .. } = import(&operator, "a", content);
        assert!(!is_success && messages.contains(why), "{content}: {messages}");
    }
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
    let Imported { text, messages, is_success } =
        super::import_with(&super::hosts::operator(), "hosts.yml", inventory, &["--bmc-user=admin"]);
    assert!(is_success, "{messages}");
    let machine =
        "[node.c-01]\nmac = \"02:bf:00:00:00:01\"\naddress = \"172.20.8.11\"\nbmc.address = \"172.20.9.1\"\n";
    has(&text, &[machine, "[node.bastion]\n"]);
    has(&messages, &["further interfaces of c_01", "mac of bastion: it has none"]);
}
