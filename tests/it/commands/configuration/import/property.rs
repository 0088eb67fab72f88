//! Whatever a file has, the output passes `config check`, and each machine is in it or in a remark.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};
use testkit::operator::Operator;

/// Texts that may stand in any place, separated by `|`.
const ODD: &str = "all|ungrouped|boot|default|0|-1|70000|a b|it's|\"|\\|#x|ä|a\u{7f}|a\nb|[1]|{name}|x.y|--|${x}|dhcp|\
                   10.77.0.1|10.77.3.255|52:54:00:00:00:01|ff:ff:ff:ff:ff:ff";
/// In these values `%` stands for the number of the machine.
const MACS: &str = "52:54:00:00:0%:01|52-54-00-00-0%-02|5254000003%%|0c:42:a1:03:00:11:22:3%";
const ADDRESSES: &str = "10.77.0.10%|10.77.0.11%/24|10.80.0.%|10.80.0.9|10.80.0.0";
const ARGUMENTS: &str = "quiet|~quiet|a -- b|a=\"b|initrd=x|modprobe.blacklist=a, b|bootfabric.root=x|LONG";
const COLUMNS: [(&str, &str); 10] = [
    ("mac", MACS),
    ("ip", ADDRESSES),
    ("group", "a|a,b|A|a+b a-b|_meta"),
    ("rack", "r1|Row 1|LONG"),
    ("image", "debian"),
    ("kernel-args", ARGUMENTS),
    ("bmc", "10.78.0.%|10.78.0.9|https://b%/|b:443"),
    ("bmc user", "admin|LONG"),
    ("bmc port", "623|443|623%"),
    ("bmc protocol", "ipmi|Redfish"),
];
/// The paths of fields, separated by `/`.
const OF_LAYERS: [(&str, &str); 10] = [
    ("profiles", "p0|p1|p0,p1|p1,~p0"),
    ("image name", "debian"),
    ("kernel/args", ARGUMENTS),
    ("ipmi/ipaddr", "10.78.0.%|10.78.0.9"),
    ("ipmi/username", "admin|LONG"),
    ("ipmi/port", "623|623%"),
    ("tags/localtime", "UTC"),
    ("tags/ntp_servers", "10.77.0.1|a,b"),
    ("tags/it's", "a"),
    ("tags/name", "a|{{"),
];
const OF_DEVICES: [(&str, &str); 12] = [
    ("type", "bond|bond-slave|vlan|infiniband"),
    ("device", "b|b.7|eth0|eth0.5000|ib0|ib0.8001"),
    ("hwaddr", MACS),
    ("ipaddr", ADDRESSES),
    ("netmask", "255.255.252.0|255.255.255.255"),
    ("gateway", "10.77.0.1|10.77.0.101"),
    ("mtu", "1500|9000|65520"),
    ("tags/master", "b|eth0"),
    ("tags/mode", "4|active-backup"),
    ("tags/DNS1", "10.77.0.2|10.77.0.100"),
    ("tags/DNSSEARCH", "a.example|a b"),
    ("tags/route1", "10.9.0.0/16,10.80.0.1|default,::1"),
];

/// Returns a value for each of the `fields`: none, a usual one, or now and then an odd one.
fn values(fields: &[(&'static str, &'static str)]) -> impl Strategy<Value = Vec<&'static str>> + use<> {
    let one_of = |texts: &'static str| select(texts.split('|').collect::<Vec<_>>());
    let value =
        |&(_, usual): &(&str, &'static str)| prop_oneof![8 => Just(""), 8 => one_of(usual), 1 => one_of(ODD)];
    fields.iter().map(value).collect::<Vec<_>>()
}

/// Puts the number of a machine into a value.
fn filled(value: &str, number: usize) -> String {
    value.replace('%', &number.to_string()).replace("LONG", &"x".repeat(300))
}

fn layer(fields: &[(&str, &str)], values: &[&str], number: usize) -> Value {
    let mut layer = json!({});
    for ((path, _), value) in fields.iter().zip(values) {
        let value = filled(value, number);
        let place = path.split('/').fold(&mut layer, |place, key| &mut place[key]);
        // The arguments of several layers add up only as lists.
        *place = if *path == "kernel/args" { json!([value]) } else { json!(value) };
    }
    layer
}

fn check(operator: &Operator, name: &str, content: &str, machines: usize) {
    operator.write(name, content);
    let output = operator.run(&format!("config import {name} --json"));
    let messages = String::from_utf8_lossy(&output.stderr);
    let result: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{messages}{content}"));
    let text = result["configuration"].as_str().unwrap_or_else(|| panic!("{messages}"));
    let remarks = &result["not_carried_over"];
    operator.write("imported.toml", text);
    operator.done("config check imported.toml").unwrap();
    let errors = || remarks.as_array().unwrap().iter().filter(|remark| remark["error"] == true);
    assert_eq!(output.status.success(), errors().count() == 0, "{messages}");
    for name in (0..machines).map(|number| format!("n{number}")) {
        let is_named = errors().any(|error| error["of"].as_array().unwrap().contains(&json!(name)));
        assert!(is_named || text.contains(&format!("[node.{name}]")), "{name}: {text}{remarks}");
    }
}

/// Runs `test` for 64 values of `strategy`. They share one fabric, which no import changes.
fn for_any<S: Strategy>(strategy: S, test: impl Fn(&Operator, S::Value)) {
    let config = ProptestConfig {
        cases: 64,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let operator = Operator::with_fabric("");
    proptest!(config, |(value in strategy)| test(&operator, value));
}

#[test]
fn the_import_of_any_list_passes_the_check() {
    for_any(vec(values(&COLUMNS), 1..6), |operator, rows| {
        let mut list = format!("name,{}\n", COLUMNS.map(|(title, _)| title).join(","));
        for (number, row) in rows.iter().enumerate() {
            let cells = row.iter().map(|cell| format!(",\"{}\"", filled(cell, number).replace('"', "\"\"")));
            list.extend([format!("n{number}"), cells.collect(), "\n".into()]);
        }
        check(operator, "list.csv", &list, rows.len());
    });
}

#[test]
fn the_import_of_any_nodes_conf_passes_the_check() {
    for_any(vec((values(&OF_LAYERS), vec(values(&OF_DEVICES), 0..4)), 3..6), |operator, layers| {
        let mut file = json!({});
        for (index, (own, devices)) in layers.iter().enumerate() {
            let (section, letter, number) =
                if index < 2 { ("nodeprofiles", 'p', index) } else { ("nodes", 'n', index - 2) };
            let mut entry = layer(&OF_LAYERS, own, number);
            for (name, device) in ["b", "b_1", "default"].into_iter().zip(devices) {
                entry["network devices"][name] = layer(&OF_DEVICES, device, number);
            }
            file[section][format!("{letter}{number}")] = entry;
        }
        // JSON is YAML, but a program that writes YAML also escapes DEL.
        check(operator, "nodes.conf", &format!("{file:#}").replace('\x7f', r"\x7f"), layers.len() - 2);
    });
}
