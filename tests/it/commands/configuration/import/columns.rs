//! Which column of a list fills which field.

use insta::assert_snapshot;
use testkit::operator::Operator;
use testkit::parts::has;

use super::{Imported, import};

const N1: &str = "[node.n1]\nmac = \"52:54:00:00:00:01\"\naddress = \"10.77.0.101\"\n";

#[test]
fn titles_of_vendors_and_other_tools_are_known() {
    let operator = Operator::with_fabric("");
    for header in [
        "HOSTNAME,ADMIN_MAC,ADMIN_IP,BMC_MAC,BMC_IP",
        "Hostname,LAN1 MAC,LAN1 IP,LAN2 MAC,IPMI IP",
        "Server name,MAC LAN1,IP,MAC IPMI,XCC address",
        "Device name,NIC1 MAC Address,Primary IPv4,BMC,OOB IP",
        "name,mac,ip,NIC1 MAC,bmc",
    ] {
        let list = format!("{header}\nn1,525400000001,10.77.0.101,525400000002,10.78.0.1\n");
        let Imported { text, messages, is_success, .. } = import(&operator, "a.csv --bmc-user admin", list);
        assert!(is_success, "{header}: {messages}");
        let text = text.replace("# bmc.mac = \"52:54:00:00:00:02\"\n", "");
        assert_eq!(text, format!("{N1}bmc.address = \"10.78.0.1\"\nbmc.user = \"admin\"\n"), "{header}");
        let title = header.split(',').nth(3).unwrap();
        let is_of_bmc = title.contains("BMC") || title.contains("IPMI");
        has(&messages, &[&if is_of_bmc { "bmc.mac of n1".to_owned() } else { format!("column `{title}`") }]);
    }
}

#[test]
fn the_mac_addresses_of_bmcs_are_carried_over() {
    let operator = Operator::with_fabric("--subnet 172.20.8.0/23 --pool 172.20.9.100-172.20.9.200");
    let list = |title: &str, mac: &str| {
        format!("name,NIC MAC,NIC IP,{title},BMC IP\nn1,525400000001,172.20.8.11,{mac},172.20.9.11\n")
    };
    let user = "--bmc-user=admin";
    for (title, options) in [("BMC MAC", ""), ("iDRAC MAC address", ""), ("Label", "--column=bmc-mac=4")] {
        let Imported { text, messages, .. } =
            import(&operator, &format!("a.csv {user} {options}"), list(title, "52-54-00-00-01-01"));
        has(&text, &["\nbmc.address = \"172.20.9.11\"\nbmc.mac = \"52:54:00:00:01:01\"\n"]);
        assert_eq!(messages, "1 machine(s) imported\n");
    }
    let without_user = import(&operator, "a.csv", list("BMC MAC", "52:54:00:00:01:01"));
    assert!(without_user.is_success, "{}", without_user.messages);
    has(&without_user.text, &["\n# bmc.mac = "]);
    has(&import(&operator, "a.csv", list("Label", "52:54:00:00:01:01")).messages, &["`--column bmc-mac=4`"]);
    for mac in ["52:54:00:00:01", "52:54:00:00:00:01"] {
        let bad = import(&operator, &format!("a.csv {user} --column=bmc-mac=4"), list("BMC MAC", mac));
        assert!(!bad.is_success && bad.messages.contains("a.csv:2: bmc.mac of n1"), "{}", bad.messages);
    }
}

#[test]
fn cells_decide_only_if_one_column_fits() {
    let operator = Operator::with_fabric("");
    let list = "Host,Serial,Karte,Netz,Gateway,Switch MAC\n\
                n1,202600000001,52:54:00:00:00:01,10.77.0.101,10.77.0.1,52:54:00:00:00:09\n";
    let Imported { text, messages, is_success, .. } = import(&operator, "a.csv", list);
    assert_eq!((is_success, text.as_str()), (true, N1), "{messages}");
    has(&messages, &["column `Karte` is read as `mac`", "column `Netz` is read as `address`"]);

    let list = "Box,A,B,Management IP\nn1,52:54:00:00:00:02,52:54:00:00:00:01,10.77.0.101\n";
    let unsure = import(&operator, "a.csv --column name=box", list);
    assert!(!unsure.is_success && !unsure.text.contains("52:54"), "{}", unsure.text);
    has(&unsure.messages, &["`--column mac=2`", "`--column mac=3`", "`--column address=4`"]);
    let chosen = "--column=name=1 --column=mac=3 --column=address=4";
    for list in [list, list.split_once('\n').unwrap().1] {
        let Imported { text, messages, is_success, .. } = import(&operator, &format!("a.csv {chosen}"), list);
        assert_eq!((is_success, text.as_str()), (true, N1), "{messages}");
    }
    let none = "--column=name=Box --column=mac=B --column=address=";
    assert!(import(&operator, &format!("a.csv {none}"), list).is_success);
    let missing = import(&operator, "a.csv --column=name=Box --column=mac=C", list);
    has(&missing.messages, &["a.csv:1: there is no column `C`"]);
}

#[test]
fn equal_columns_are_one_and_names_are_mended() {
    let list = "Name,Rack,IP Address,IPv4 Address,Group name,Profile\n\
                n1,Row A/1,10.77.0.101/24,10.77.0.101,a+b,ungrouped\n\
                n2,Row A 1,,10.77.0.102/22,a-b,a-b\n";
    let imported = import(&Operator::with_fabric(""), "a.csv", list);
    assert_snapshot!(imported.transcript);
}

#[test]
fn ports_tell_bmcs_at_one_address_apart() {
    let operator = Operator::with_fabric("");
    let list = "hostname,bmc_ip,bmc_username,bmc_port,bmc_protocol\n\
                n1,10.78.0.1,a,623,\nn2,10.78.0.1,a,6231,IPMI\nn3,,,6232,\n";
    let of_switch = "name,bmc,bmc user,BMC port\nn1,10.78.0.1,a,17\n";
    assert_snapshot!([list, of_switch].map(|list| import(&operator, "a.csv", list).transcript).concat());
}
