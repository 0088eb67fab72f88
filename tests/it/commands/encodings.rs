//! Files in the encodings that editors and spreadsheets save: the same result, or a message with the line and the remedy.

use testkit::operator::Operator;

fn operator() -> Operator {
    let operator = Operator::temporary();
    operator.done("init").unwrap();
    operator
}

/// Encodes a text of Latin-1, which is a part of Windows-1252.
fn windows_1252(text: &str) -> Vec<u8> {
    text.chars().map(|letter| u8::try_from(letter).unwrap()).collect()
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn the_encoding_of_columns_that_are_not_read_does_not_matter() {
    let operator = operator();
    let list = "Lieferung für Köln;;\r\nname;mac;Prüfer\r\nn1;52:54:00:00:00:01;Müller\r\n";
    operator.write("list.csv", list);
    let expected = operator.printed("config import list.csv").unwrap();
    let carriage_returns = list.replace('\n', "").into_bytes();
    for saved in [windows_1252(list), utf16(&format!("\u{feff}{list}")), carriage_returns] {
        operator.write("list.csv", saved);
        assert_eq!(operator.printed("config import list.csv").unwrap(), expected);
    }
}

#[test]
fn cells_that_are_not_utf8_are_not_imported() {
    let operator = operator();
    let list = "name,mac,group,rack,kernel-args,bmc,bmc-user\n\
                n1,52:54:00:00:00:01,,r1,,,\n\
                nä,52:54:00:00:00:02,,,,,\n\
                n3,52:54:00:00:00:03,Büro,,,,\n\
                n4,52:54:00:00:00:04,,Süd,,,\n\
                n5,52:54:00:00:00:05,,,site=Köln,,\n\
                n6,52:54:00:00:00:06,,,,10.78.0.6,jürgen\n";
    operator.write("list.csv", windows_1252(list));
    insta::assert_snapshot!(operator.transcript("config import list.csv"));
}

#[test]
fn a_title_that_is_not_utf8_cannot_be_chosen() {
    let operator = operator();
    operator.write("list.csv", windows_1252("name,mac,Schränke\nn1,52:54:00:00:00:01,r1\n"));
    insta::assert_snapshot!(operator.transcript("config import list.csv --column rack=Schränke"));
}

#[test]
fn a_client_identifier_that_is_not_utf8_is_not_imported() {
    let operator = operator();
    let hosts = "# Büro\n\
                 host n1 { hardware ethernet 52:54:00:00:00:01; fixed-address 10.77.0.11; }\n\
                 host n2 { option dhcp-client-identifier \"ä\"; fixed-address 10.77.0.12; }\n";
    operator.write("dhcpd.conf", windows_1252(hosts));
    let error = operator.refused("config import dhcpd.conf").unwrap();
    assert!(error.contains("dhcpd.conf:3: machine:") && error.contains("is not UTF-8"), "{error}");
    assert!(error.contains("1 machine(s) imported"), "{error}");
}

#[test]
fn files_that_cannot_be_decoded_are_refused_with_the_remedy() {
    let operator = operator();
    operator.write("unmarked.csv", utf16("name,mac\nn1,52:54:00:00:00:01\n"));
    operator.write("unmarked.toml", utf16("[all]\n"));
    operator.write("windows.toml", windows_1252("[all]\n# Büro\n"));
    operator.write("mac.toml", "# comment\r[all]\r");
    let commands = [
        "config import unmarked.csv",
        "config check unmarked.toml",
        "config check windows.toml",
        "config check mac.toml",
    ];
    insta::assert_snapshot!(commands.map(|command| operator.transcript(command)).join("\n"));
}

#[test]
fn a_script_in_utf16_fails_the_check() {
    let operator = operator();
    operator.write("cluster/start.sh", utf16("\u{feff}#!/bin/sh\r\ntrue\r\n"));
    operator
        .write("cluster/all.toml", "all.files.'/usr/local/bin/start' = {source = 'start.sh', mode = '0755'}");
    insta::assert_snapshot!(operator.transcript("config check cluster"));
}
