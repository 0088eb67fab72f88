//! Kea's configuration, and files of no known format.

use std::process::Command;

use super::hosts::{SITE, operator};
use super::{Imported, import};
use crate::network::configuration::operator::has;

const KEA: &str = include_str!("kea-dhcp4.conf");
const HOSTS: &str = r#"{ "hw-address": "2:bf:0:0:0:1", "ip-address": "172.20.8.11", "hostname": "n01", "client-classes": ["compute"] },
{ "hw-address": "02bf00000002", "ip-address": "172.20.8.12", "hostname": "gpu_02", "boot-file-name": "old.efi" }
"#;

#[test]
fn a_file_that_kea_accepts_gives_its_reservations_and_names_the_rest() {
    let operator = operator();
    operator.write("hosts.json", HOSTS);
    let Imported { text, messages, is_success } = import(&operator, "kea-dhcp4.conf", KEA);
    assert!(is_success, "{messages}");
    let expected = r#"routers = "172.20.8.1"
dns = ["172.20.8.10", "192.0.2.53"]

[group.compute]

[node.gpu-02]
mac = "02:bf:00:00:00:02"
address = "172.20.8.12"

[node.head]
mac = "02:bf:00:00:00:0a"
address = "172.20.8.10"

[node.n01]
mac = "02:bf:00:00:00:01"
address = "172.20.8.11"
group = "compute"

[node.n04]
address = "172.20.8.14"
client-id = "n04"
"#;
    assert_eq!(text, format!("{SITE}{expected}"));
    has(
        &messages,
        &[
            "kea-dhcp4.conf:5: valid-lifetime",
            "kea-dhcp4.conf:17: option ntp-servers",
            "reservation of laptop",
            "hosts.json:2: boot-file-name of gpu_02",
            "hosts.json:2: name of gpu_02",
        ],
    );
    let saved = format!("\u{feff}{}", KEA.replace('\n', "\r\n"));
    assert_eq!(import(&operator, "saved.json", saved).text, text);

    let mut kea = Command::new("kea-dhcp4");
    kea.args(["-t", "kea-dhcp4.conf"]).env("KEA_LOCKFILE_DIR", "none").current_dir(operator.path("."));
    let judged = kea.output().unwrap();
    assert!(judged.status.success(), "{judged:?}");
}

#[test]
fn faults_of_a_kea_file_have_their_line() {
    let operator = operator();
    operator.write("loop.json", "<?include \"loop.json\"?>");
    for (rest, why) in [
        ("{\n\"a\": 1\n\"b\": 2}}", "a:3: a `,` or a `}` is missing"),
        ("{\n\"password\": hunter2}}", "a:2: this is not JSON"),
        ("{\n/* }}", "a:2: this comment is never closed"),
        ("{\"subnet4\": [", "ends too early"),
        ("\n<?include \"gone.json\"?>}", "a:2: cannot read gone.json"),
        ("<?include \"loop.json\"?>}", "include each other"),
        (&"[".repeat(1000), "nested too deeply"),
    ] {
        let Imported { messages, is_success, .. } = import(&operator, "a", format!("{{\"Dhcp4\": {rest}"));
        assert!(!is_success && messages.contains(why), "{rest}: {messages}");
    }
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
    let Imported { text, messages, is_success } = import(&operator(), "kea-dhcp4.conf", content);
    assert!(is_success && text.contains("routers = ") && !text.contains("dns = "), "{text}{messages}");
}

#[test]
fn a_format_without_a_reader_is_named() {
    let operator = operator();
    for (name, content, what) in [
        ("nodes.yaml", "nodes:\n- name: n1\n  xname: x1000c1s7b0n0\n", "OpenCHAMI"),
        ("stanza", "n1:\n    objtype=node\n    mac=02:bf:00:00:00:01\n", "xCAT"),
        ("kea-dhcp6.conf", "// IPv6\n{ \"Dhcp6\": {} }", "DHCPv6"),
        ("hosts.json", "[{\"name\": \"n1\"}]", "JSON"),
        ("site.yaml", "machines:\n  - n1\n", "YAML"),
        ("udhcpd.conf", "start 172.20.8.20\nend 172.20.8.254\n", "unknown format"),
    ] {
        let Imported { messages, is_success, .. } = import(&operator, name, content);
        assert!(!is_success && messages.contains(what) && !messages.contains("Warewulf"), "{messages}");
    }
}
