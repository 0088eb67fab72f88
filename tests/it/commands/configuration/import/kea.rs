//! Kea's configuration, and files of no known format.

use insta::assert_snapshot;

use super::hosts::operator;
use super::{Imported, errors_of, import};

#[test]
fn faults_of_a_kea_file_have_their_line() {
    let operator = operator();
    operator.write("loop.json", "<?include \"loop.json\"?>");
    let cases = [
        "{\n\"a\": 1\n\"b\": 2}}",
        "{\n\"password\": hunter2}}",
        "{\n/* }}",
        "{\"subnet4\": [",
        "\n<?include \"gone.json\"?>}",
        "<?include \"loop.json\"?>}",
        &"[".repeat(1000),
    ];
    assert_snapshot!(cases.map(|rest| errors_of(&operator, "a", &format!("{{\"Dhcp4\": {rest}"))).concat());
}

#[test]
fn an_option_that_kea_never_sends_is_not_imported() {
    let content = r#"{
# The settings follow.
"Dhcp4": {
  "option-data": [{"name": "domain-name-servers", "data": "192.0.2.53"}, {"name": "routers", "data": "172.20.8.1"}],
  "subnet4": [{
    "subnet": "172.20.8.0/23",
    "option-data": [{"name": "domain-name-servers", "never-send": true}],
    "reservations": [{"hw-address": "02:bf:00:00:00:01", "hostname": "n01"}]
  }]
}}"#;
    let Imported { text, messages, is_success, .. } = import(&operator(), "kea-dhcp4.conf", content);
    assert!(is_success && text.contains("routers = ") && !text.contains("dns = "), "{text}{messages}");
}

#[test]
fn a_format_without_a_reader_is_named() {
    let operator = operator();
    let cases = [
        ("nodes.yaml", "nodes:\n- name: n1\n  xname: x1000c1s7b0n0\n"),
        ("stanza", "n1:\n    objtype=node\n    mac=02:bf:00:00:00:01\n"),
        ("kea-dhcp6.conf", "// IPv6\n{ \"Dhcp6\": {} }"),
        ("hosts.json", "[{\"name\": \"n1\"}]"),
        ("site.yaml", "machines:\n  - n1\n"),
        ("udhcpd.conf", "start 172.20.8.20\nend 172.20.8.254\n"),
    ];
    assert_snapshot!(cases.map(|(name, content)| errors_of(&operator, name, content)).concat());
}
