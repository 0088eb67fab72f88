//! `config import` reads the files of dnsmasq, Ansible and Kea as these programs do.

use std::collections::{BTreeMap, BTreeSet};

use insta::assert_snapshot;
use linux::mac::Mac;
use serde_json::Value;
use testkit::TIMEOUT;
use testkit::link::{Farm, Link, mac};

use crate::commands::configuration::import::hosts::operator;
use crate::commands::configuration::import::{Imported, import};

const DNSMASQ: &str = include_str!("import/dnsmasq.conf");
const INVENTORY: &str = include_str!("import/inventory.ini");
const KEA: &str = include_str!("import/kea-dhcp4.conf");
/// The reservations that [`KEA`] includes.
const HOSTS: &str = r#"{ "hw-address": "2:bf:0:0:0:1", "ip-address": "172.20.8.11", "hostname": "n01", "client-classes": ["compute"] },
{ "hw-address": "02bf00000002", "ip-address": "172.20.8.12", "hostname": "gpu_02", "boot-file-name": "old.efi" }
"#;

#[test]
fn machines_get_the_addresses_that_dnsmasq_gives_them() -> anyhow::Result<()> {
    let operator = operator();
    let Imported { text, transcript, .. } = import(&operator, "site.conf", DNSMASQ);
    assert_snapshot!(transcript);
    let hosts: Vec<&str> =
        DNSMASQ.lines().filter_map(|line| Some(line.strip_prefix("dhcp-host")?.split_once('=')?.1)).collect();
    assert_eq!(import(&operator, "hostsfile", hosts.join("\n")).text, text);
    let nodes = text.parse::<toml::Table>()?.remove("node").unwrap();
    assert_eq!(Vec::from_iter(nodes.as_table().unwrap().keys()), ["n01", "n02", "n03", "node-02bf00000005"]);

    let Some(link) = Link::new("import")? else { return Ok(()) };
    let server = link.host("site", "172.20.8.1/23")?;
    let mut dnsmasq = server.command("dnsmasq");
    dnsmasq.args(["--keep-in-foreground", "--log-facility=-", "--pid-file=", "--no-ping", "--leasefile-ro"]);
    dnsmasq.arg(format!("--conf-file={}", operator.path("site.conf").display()));
    server.spawn("dnsmasq", &mut dnsmasq)?.wait_for_log("DHCP, IP range", TIMEOUT)?;
    let farm = Farm::new(&link.host("clients", "172.20.9.250/23")?)?;
    for n in 1..=5 {
        let given = farm.lease(&BTreeSet::from([n]))?[&n].0.address;
        let has_nic = |node: &&toml::Value| format!("{:?}", node["mac"]).contains(&Mac(mac(n)).to_string());
        let node = nodes.as_table().unwrap().values().find(has_nic).unwrap();
        assert_eq!(node["address"].as_str(), Some(given.to_string().as_str()), "client {n}");
    }
    Ok(())
}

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
    let user = "--bmc-user=admin";
    let Imported { text, transcript, .. } = import(&operator, &format!("hosts {user}"), INVENTORY);
    assert_snapshot!(transcript);

    let list: Value = serde_json::from_str(&operator.shell("ansible-inventory -i hosts --list")).unwrap();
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

    let yaml = operator.shell("ansible-inventory -i hosts --list --yaml");
    assert_eq!(import(&operator, &format!("hosts.yml {user}"), yaml).text, text);
}

#[test]
fn a_file_that_kea_accepts_gives_its_reservations_and_names_the_rest() {
    let operator = operator();
    operator.write("hosts.json", HOSTS);
    let Imported { text, transcript, .. } = import(&operator, "kea-dhcp4.conf", KEA);
    assert_snapshot!(transcript);
    let saved = format!("\u{feff}{}", KEA.replace('\n', "\r\n"));
    assert_eq!(import(&operator, "saved.json", saved).text, text);

    operator.shell("KEA_LOCKFILE_DIR=none kea-dhcp4 -t kea-dhcp4.conf");
}
