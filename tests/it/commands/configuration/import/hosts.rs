//! The host lists of DHCP servers: dhcpd.conf, dnsmasq and ethers.

use insta::assert_snapshot;
use serde_json::Value;
use testkit::operator::Operator;
use testkit::parts::has;

use super::{Imported, errors_of, import};

const DHCPD: &str = include_str!("dhcpd.conf");
/// What an import from a DHCP server begins with. The subnet's other fields follow.
const SITE: &str = r#"# Imported from a DHCP server, which goes on giving the addresses.
strangers = "no"

[subnet."172.20.8.0/23"]
dhcp = "site"
"#;

pub(crate) fn operator() -> Operator {
    Operator::with_fabric("--subnet 172.20.8.0/23 --pool 172.20.9.100-172.20.9.200")
}

#[test]
fn a_dhcpd_conf_gives_its_hosts_and_names_the_rest() {
    let imported = import(&operator(), "site --bmc-user=admin", DHCPD);
    has(&imported.text, &["client-id = \"hex:006e3034\""]);
    assert_snapshot!(imported.transcript);
}

#[test]
fn included_files_are_read_and_named_in_remarks() {
    let operator = operator();
    let host = |name: &str, n: u8| format!("host {name} {{ hardware ethernet 02:bf:00:00:00:0{n}; }}\n");
    operator
        .write("etc/racks/1.conf", format!("\n{}include \"dhcpd.conf\";\n{}", host("n2", 2), host("n3", 1)));
    let main =
        format!("{}group gpu {{ include \"racks/1.conf\"; }}\ninclude \"gone.conf\";\n", host("n1", 1));
    let Imported { text, messages, is_success, .. } = import(&operator, "etc/dhcpd.conf", main);
    assert!(!is_success);
    assert_eq!(
        text,
        format!("{SITE}\n[group.gpu]\n\n[node.n2]\nmac = \"02:bf:00:00:00:02\"\ngroup = \"gpu\"\n")
    );
    has(
        &messages,
        &["lines 1 and etc/racks/1.conf:4 have", "etc/dhcpd.conf:3: include: cannot read etc/gone.conf"],
    );
    let json: Value =
        serde_json::from_slice(&operator.run("config import etc/dhcpd.conf --json").stdout).unwrap();
    let again = json["not_carried_over"]
        .as_array()
        .unwrap()
        .iter()
        .find(|remark| remark["field"] == "include")
        .unwrap();
    assert_eq!((again["file"].as_str(), again["line"].as_u64()), (Some("etc/racks/1.conf"), Some(3)));

    operator.write("d/a.conf", "dhcp-host=n1,02:bf:00:00:00:01\ndhcp-hostsfile=hosts\n");
    operator.write("d/a.conf.bak", "dhcp-host=old,02:bf:00:00:00:01\n");
    operator.write("hosts", "id:n2,n2,172.20.8.12\n02:bf:00:00:00:01,172.20.8.11\n");
    let Imported { text, messages, is_success, .. } =
        import(&operator, "dnsmasq.conf", "conf-dir=d,*.conf\n");
    assert!(is_success, "{messages}");
    let expected = "[node.n1]\nmac = \"02:bf:00:00:00:01\"\naddress = \"172.20.8.11\"\n\n\
                    [node.n2]\naddress = \"172.20.8.12\"\nclient-id = \"n2\"\n";
    assert_eq!(text, format!("{SITE}\n{expected}"));
}

#[test]
fn ethers_gives_names_and_addresses() {
    let ethers = "# MAC\thost\n2:bf:0:0:0:1\tn1\n02:bf:00:00:00:01 172.20.8.11\n02:bf:00:00:00:02   N2.hpc.example # spare\n";
    let imported = import(&operator(), "ethers", ethers);
    assert_snapshot!(imported.transcript);
}

#[test]
fn a_list_of_dnsmasq_can_still_be_read_by_columns() {
    let list = "02:bf:00:00:00:01,n1,172.20.8.11\n02:bf:00:00:00:02,ignore\n";
    let options = "--column=mac=1 --column=name=2 --column=bmc=3 --bmc-user=admin";
    let imported = import(&operator(), &format!("hosts {options}"), list);
    assert_snapshot!(imported.transcript);
}

#[test]
fn mistakes_are_named_with_their_lines() {
    let operator = operator();
    let deep = format!("host a {{}}{}", "group {".repeat(1000));
    let cases = [
        "host a {\n hardware ethernet 02:bf:00:00:00:01\n fixed-address 172.20.8.11;\n}",
        "ddns-updates off\nhost a { }",
        "\nhost a {\n hardware ethernet 02:bf:00:00:00:01;\n",
        "host a { }\n}",
        "host a { option host-name \"hunter2; }",
        "host a { hardware ethernet 02:bf:00:00:01; }",
        "host a { hardware ethernet 02:bf:00:00:00:01; fixed-address 10.1.0.1; }",
        &deep,
        "dhcp-host=02:bf:00:00:00:01,a,172.20.8.300",
        "dhcp-host=02-bf-00-00-00-01,172.20.8.11",
        "dhcp-host=02:bf:00:00:00:01,a-1,172.20.8.11\ndhcp-host=02:bf:00:00:00:02,a-2,172.20.8.11",
        "dhcp-host=02:bf:00:00:00:01,a\n02:bf:00:00:00:02,b",
        "02:bf:00:00:00:01 a\n02:bf:00:00:00:02\n",
        "a\nb hunter2\n02:bf:00:00:00:01 c\n02:bf:00:00:00:02\nd",
        "<hosts/>",
    ];
    assert_snapshot!(cases.map(|content| errors_of(&operator, "a", content)).concat());
}

#[test]
fn in_a_dhcpd_leases_the_last_entry_of_a_host_counts() {
    let host = |name: &str, n: u8| {
        format!(
            "host {name} {{ dynamic; hardware ethernet 02:bf:00:00:00:0{n}; fixed-address 172.20.8.1{n}; }}\n"
        )
    };
    let named = host("entry", 5).replace("dynamic;", "dynamic; supersede host-name = \"n5\";");
    let deleted = "host n2 { dynamic; deleted; }\n";
    let journal = [&host("n1", 1), &host("n2", 2), deleted, &host("n1", 3), &named].concat();
    let Imported { text, messages, is_success, .. } = import(&operator(), "dhcpd.leases", journal);
    assert!(is_success, "{messages}");
    let expected = "[node.n1]\nmac = \"02:bf:00:00:00:03\"\naddress = \"172.20.8.13\"\n\n\
                    [node.n5]\nmac = \"02:bf:00:00:00:05\"\naddress = \"172.20.8.15\"\n";
    assert_eq!(text, format!("{SITE}\n{expected}"));
}
