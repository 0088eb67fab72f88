//! Which column of a list fills which field.

use super::super::operator::{Operator, has};
use super::{Imported, import, import_with};

const N1: &str = "[node.n1]\nmac = \"52:54:00:00:00:01\"\naddress = \"10.77.0.101\"\n";

#[test]
fn titles_of_vendors_and_other_tools_are_known() {
    let operator = Operator::new();
    for header in [
        "HOSTNAME,ADMIN_MAC,ADMIN_IP,BMC_MAC,BMC_IP",
        "Hostname,LAN1 MAC,LAN1 IP,LAN2 MAC,IPMI IP",
        "Server name,MAC LAN1,IP,MAC IPMI,XCC address",
        "Device name,NIC1 MAC Address,Primary IPv4,BMC,OOB IP",
        "name,mac,ip,NIC1 MAC,bmc",
    ] {
        let list = format!("{header}\nn1,525400000001,10.77.0.101,525400000002,10.78.0.1\n");
        let Imported { text, messages, is_success } =
            import_with(&operator, "a.csv", list, &["--bmc-user", "admin"]);
        assert!(is_success, "{header}: {messages}");
        assert_eq!(text, format!("{N1}bmc.address = \"10.78.0.1\"\nbmc.user = \"admin\"\n"), "{header}");
        has(&messages, &[&format!("column `{}`", header.split(',').nth(3).unwrap())]);
    }
}

#[test]
fn cells_decide_only_if_one_column_fits() {
    let operator = Operator::new();
    let list = "Host,Serial,Karte,Netz,Gateway,Switch MAC\n\
                n1,202600000001,52:54:00:00:00:01,10.77.0.101,10.77.0.1,52:54:00:00:00:09\n";
    let Imported { text, messages, is_success } = import(&operator, "a.csv", list);
    assert_eq!((is_success, text.as_str()), (true, N1), "{messages}");
    has(&messages, &["column `Karte` is read as `mac`", "column `Netz` is read as `address`"]);

    let list = "Box,A,B,Management IP\nn1,52:54:00:00:00:02,52:54:00:00:00:01,10.77.0.101\n";
    let unsure = import_with(&operator, "a.csv", list, &["--column", "name=box"]);
    assert!(!unsure.is_success && !unsure.text.contains("52:54"), "{}", unsure.text);
    has(&unsure.messages, &["`--column mac=2`", "`--column mac=3`", "`--column address=4`"]);
    let chosen = ["--column=name=1", "--column=mac=3", "--column=address=4"];
    for list in [list, list.split_once('\n').unwrap().1] {
        let Imported { text, messages, is_success } = import_with(&operator, "a.csv", list, &chosen);
        assert_eq!((is_success, text.as_str()), (true, N1), "{messages}");
    }
    let none = ["--column=name=Box", "--column=mac=B", "--column=address="];
    assert!(import_with(&operator, "a.csv", list, &none).is_success);
    let missing = import_with(&operator, "a.csv", list, &["--column=name=Box", "--column=mac=C"]);
    has(&missing.messages, &["a.csv:1: there is no column `C`"]);
}

#[test]
fn equal_columns_are_one_and_names_are_mended() {
    let list = "Name,Rack,IP Address,IPv4 Address,Group name,Profile\n\
                n1,Row A/1,10.77.0.101/24,10.77.0.101,a+b,ungrouped\n\
                n2,Row A 1,,10.77.0.102/22,a-b,a-b\n";
    let Imported { text, messages, is_success } = import(&Operator::new(), "a.csv", list);
    assert!(is_success, "{messages}");
    has(&text, &["101\"\ngroup = [\"a-b\", \"ungrouped_\"]\nrack = \"Row-A-1\"\n"]);
    has(&text, &["102\"\ngroup = \"a-b-3\"\nrack = \"Row-A-1-2\"\n"]);
    has(&messages, &["prefix length of n1:", "it is called `Row-A-1-2`"]);
}

#[test]
fn ports_tell_bmcs_at_one_address_apart() {
    let operator = Operator::new();
    let list = "hostname,bmc_ip,bmc_username,bmc_port,bmc_protocol\n\
                n1,10.78.0.1,a,623,\nn2,10.78.0.1,a,6231,IPMI\nn3,,,6232,\n";
    let Imported { text, messages, is_success } = import(&operator, "a.csv", list);
    assert!(is_success, "{messages}");
    has(&text, &["\"ipmi\"\nbmc.port = 623\n", "\"ipmi\"\nbmc.port = 6231\n"]);
    has(&messages, &["bmc-port of n3"]);
    let of_switch = import(&operator, "a.csv", "name,bmc,bmc user,BMC port\nn1,10.78.0.1,a,17\n");
    assert!(of_switch.is_success && !of_switch.text.contains("port"), "{}", of_switch.text);
    has(&of_switch.messages, &["--column bmc-port=4"]);
}
