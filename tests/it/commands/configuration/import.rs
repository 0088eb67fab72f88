//! `config import`: lists as spreadsheets save them, and Warewulf's nodes.conf.

mod columns;
pub(crate) mod hosts;
mod inventories;
mod kea;
mod property;
mod warewulf;

use std::assert_matches;

use insta::assert_snapshot;
use testkit::operator::Operator;
use testkit::parts::has;
use testkit::transcript;

const LIST: &str = include_str!("import/machines.csv");
const WAREWULF: &str = include_str!("import/nodes-4.6.conf");

pub(crate) struct Imported {
    pub(crate) text: String,
    pub(crate) messages: String,
    pub(crate) is_success: bool,
    pub(crate) transcript: String,
}

/// Imports a file. Whatever is wrong with it, the result must pass `config check` and have no password.
///
/// `words` are the name of the file, and the options.
pub(crate) fn import(operator: &Operator, words: &str, content: impl AsRef<[u8]>) -> Imported {
    operator.write(words.split(' ').next().unwrap(), content);
    let words = format!("config import {words}");
    let output = operator.run(&words);
    let transcript = transcript::of(&words, &output, &operator.directory);
    let [text, messages] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
    assert_matches!(output.status.code(), Some(0 | 1), "{messages}");
    assert!(!text.contains("hunter2") && !messages.contains("hunter2"), "{text}{messages}");
    operator.write("imported.toml", &text);
    operator.done("config check imported.toml").unwrap();
    Imported { text, messages, is_success: output.status.success(), transcript }
}

/// Imports a file with an error. Returns the start of its content, and the messages.
fn errors_of(operator: &Operator, name: &str, content: &str) -> String {
    let Imported { messages, is_success, .. } = import(operator, name, content);
    assert!(!is_success, "{content}: {messages}");
    format!("# {}\n{messages}\n", format!("{content:?}").chars().take(120).collect::<String>())
}

#[test]
fn lists_as_spreadsheets_save_them_give_the_same_configuration() {
    let operator = Operator::with_fabric("");
    let clean = import(&operator, "clean.csv", LIST);
    assert_eq!((clean.is_success, clean.messages.as_str()), (true, "3 machine(s) imported\n"));
    let n2 = "[node.n2]\nmac = \"3c:ec:ef:0a:1b:02\"\naddress = \"10.77.0.102\"\ngroup = [\"compute\", \"gpu\"]\n\
              rack = \"r1\"\nbmc.address = \"10.78.0.2\"\nbmc.user = \"admin\"\n\n[node.n10]\n";
    has(&clean.text, &["[group.gpu]\n", n2]);
    let saved = "\u{feff}Lieferung für Halle 2;;;;;;;;\r\n;;;;;;;;\r\n\
        Nr.;Hostname;MAC-Adresse;IP Address;Groups;Rack;iDRAC IP;BMC user;BMC password\r\n\
        1;n10;'002590123456;10.77.0.110/22;login;r2;https://10.78.0.10/;root;\"hunter2;\r\nx\"\r\n\r\n;;;;;;;;\r\n\
        2; n2 ;3CEC.EF0A.1B02;10.77.0.102;compute,gpu;r1;10.78.0.2;admin;hunter2\r\n\
        3;n1;3C-EC-EF-0A-1B-01;10.77.0.101;compute;r1;10.78.0.1;admin;hunter2\r\n;Total;;;;;;;";
    let utf16: Vec<u8> = saved.replace(';', "\t").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let windows: Vec<u8> = saved.chars().filter_map(|c| u8::try_from(c).ok()).collect();
    for content in [saved.as_bytes(), &utf16, &windows] {
        let Imported { text, messages, is_success, .. } = import(&operator, "saved.csv", content);
        assert!(is_success, "{messages}");
        assert_eq!(text, clean.text);
        has(
            &messages,
            &["saved.csv:3: column `Nr.`", "column `BMC password`", "bmc password all", ":10: row of Total"],
        );
    }
}

#[test]
fn bad_rows_are_named_and_the_others_are_imported() {
    let operator = Operator::with_fabric("");
    let list = "name,mac,address,bmc,rack\n\
        n1,52:54:00:00:00:01,,,\n\
        n2,52:54:00:00:00:02,,,\n\
        n3,5254.0000.0002,,,\n\
        n4,5.25400E+11,,,\n\
        n_5,52:54:00:00:00:05,,,\n\
        n6,52:54:00:00:00:06,192.168.0.6,,\n\
        n7,52:54:00:00:00:07,10.77.0.300,,\n\
        n8,52:54:00:00:00:08,,,r1,hunter2\n\
        n9,52:54:00:00:00:09,,10.78.0.9,rack 9\n\
        ,52:54:00:00:00:0a,,,\n\
        n11,,10.77.0.111,admin:hunter2@10.78.0.11,\n";
    let rows = import(&operator, "bad.csv", list).transcript;
    let with_user = operator.run("config import bad.csv --bmc-user root").stdout;
    has(&String::from_utf8(with_user).unwrap(), &["\nbmc.address = \"10.78.0.9\"\nbmc.user = \"root\"\n"]);
    let cases = [
        ("a.csv", "n1,52:54:00:00:00:01\n"),
        ("a.csv", ""),
        ("a.csv", "name,mac\n"),
        ("a.csv", "name,mac,MAC address\nn1,525400000001,525400000002\n"),
        ("a.csv", "n1,525400000001\nname,mac\nn2,525400000002\n"),
        ("a.csv", "name,mac\n10.77.0.300,525400000001\n"),
        ("a.csv", "name,mac\nn1-,525400000001\n"),
        ("a.csv", "name,ip\nn1,10.77.0.5/x\n"),
        ("a.csv", "name,bmc\nn1,3C-EC-EF-0A-1B-01\n"),
        ("a.csv", "name,bmc\nn1,10.78.0.1O\n"),
        ("a.csv", "name,bmc\nn1,DHCP\n"),
        ("a.csv", "name,ip,group\nn1,,10.77.0.5\n"),
        ("a.csv", "rack,name,ip\n#REF!,n1,10.77.0.5\n"),
        ("input.local", "c_name[0]=c1\n"),
        ("a.csv", "name,mac,note\nn1,525400000001,\"a\nn2,525400000002,b\n"),
        ("a.csv", "name,bmc,bmc user,password\nn1,10.78.0.1,hunter2\n"),
        ("a.csv", "name,bmc,bmc user,password,note\nn1,10.78.0.1,hunter2,spare\n"),
        ("a.csv", "name,bmc,bmc user\nN1,10.78.0.1,a\nn2,10.78.0.1,a\n"),
        ("a.xlsx", "PK\x03\x04"),
        ("a.conf", "nodes:\n  n1:\n    ipmi: {password: \"hunter2\n"),
        ("a.conf", "ipaddr: 10.0.0.1\n"),
    ];
    assert_snapshot!(rows + &cases.map(|(name, content)| errors_of(&operator, name, content)).concat());
}

#[test]
fn addresses_in_the_subnets_of_the_active_configuration_are_imported() {
    let operator = Operator::with_fabric("");
    let subnets = "[subnet.'10.77.0.0/22']\nrouters = '10.77.0.1'\n[subnet.'10.90.1.0/24']\nrouters = '10.90.1.1'\n\
                   pools = '10.90.1.200-10.90.1.250'\n";
    operator.write("site/subnets.toml", subnets);
    operator.done("config set --yes site").unwrap();
    let list =
        "name,mac,address,bmc,bmc-mac,bmc user\nn1,525400000001,10.90.1.11/24,10.90.1.111,525400000101,a\n";
    let dhcpd = "subnet 10.90.1.0 netmask 255.255.255.0 {\n\
                 host n1 { hardware ethernet 52:54:00:00:00:01; fixed-address 10.90.1.11; }\n}\n";
    for (name, content, last) in [("a.csv", list, "\nbmc.mac = "), ("dhcpd.conf", dhcpd, "\nmac = ")] {
        operator.write(name, content);
        let output = operator.run(&format!("config import {name}"));
        let messages = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success() && !messages.contains("not carried over"), "{messages}");
        let text = String::from_utf8(output.stdout).unwrap();
        has(&text, &["\naddress = \"10.90.1.11\"", last]);
        operator.write("site/nodes.toml", text);
        operator.done("config check site").unwrap();
    }
    operator.write("b.csv", "name,mac,address\nn1,525400000001,10.90.2.11\n");
    has(&operator.refused("config import b.csv").unwrap(), &["address of n1: it is outside"]);
}

#[test]
fn warewulf_profiles_become_groups_and_the_rest_is_listed() {
    let operator = Operator::with_fabric("");
    assert_snapshot!(import(&operator, "nodes.conf", WAREWULF).transcript);

    // In 4.6 a machine can remove an argument or a profile.
    let negated = WAREWULF.replace("- mce=off", "- ~quiet").replace("- gpu\n", "- gpu\n      - ~gpu\n");
    let text = import(&operator, "nodes.conf", negated).text;
    has(
        &text,
        &["# image = \"rocky-9\"\nbmc", "102\"\ngroup = \"default\"\nkernel-args = \"crashkernel=no\"\n"],
    );
    has(&text, &["101\"\ngroup = \"default\"\nkernel-args = \"quiet crashkernel=no\"\n"]);
}

#[test]
fn logins_in_values_stay_out_and_a_fault_costs_only_the_machines_that_have_it() {
    let operator = Operator::with_fabric("");
    let node = |n: u8, last: u8| {
        format!(
            "  n{n}:\n    tags: {{proxy: 'http://u:hunter2@h', url: 'ssh://git@h'}}\n    \
             kernel: {{args: ['netroot=iscsi:u:hunter2@h', 'crashkernel=1G-:256M@16M']}}\n    network devices:\n      \
             a: {{hwaddr: '52:54:00:00:00:0{n}', ipaddr: 10.77.0.10{n}}}\n      \
             b: {{hwaddr: '52:54:00:00:01:0{n}', ipaddr: 10.80.0.{last}, netmask: 255.255.255.0}}\n      \
             c: {{hwaddr: '52:54:00:00:02:0{n}'}}\n"
        )
    };
    let nodes = format!("nodes:\n{}{}{}", node(1, 1), node(2, 2), node(3, 2));
    assert_snapshot!(import(&operator, "nodes.conf", nodes).transcript);
    has(&import(&operator, "a.csv", "name,mac\nn7,\nn8,\n").text, &["[node.\"n[7-8]\"]"]);
}

#[test]
fn a_quoted_secret_among_kernel_arguments_stays_out_whole() {
    let operator = Operator::with_fabric("");
    for (name, content) in [
        ("a.csv", "name,mac,kernel args\nn1,,\"quiet password=\"\"a hunter2\"\"\u{a0}ro\"\n"),
        ("nodes.conf", "nodes:\n  n1:\n    kernel: {args: 'quiet password=\"a hunter2\" ro'}\n"),
    ] {
        has(&import(&operator, name, content).text, &["kernel-args = \"quiet ro\"\n"]);
    }
}

#[test]
fn earlier_layouts_of_warewulf_give_the_same_configuration() {
    let operator = Operator::with_fabric("");
    let first = "\
nodeprofiles:
  default: {container name: a, kernel args: quiet, ipmi username: admin, ipmi password: hunter2, keys: {site: north}}
nodes:
  n1.cluster:
    kernel args: console=ttyS1
    ipmi ipaddr: 10.78.0.1
    network devices:
      data: {hwaddr: 00-11-22-33-45-01, ipaddr: 10.80.0.1}
      eth0: {hwaddr: 00:11:22:33:44:01, ipcidr: 10.77.0.101/22, default: true}
";
    let later = "\
WW_INTERNAL: 45
nodeprofiles:
  default:
    container name: a
    kernel: {args: quiet}
    ipmi: &login {username: admin, password: hunter2}
    tags: {site: north}
nodes:
  n1:
    profiles: [default]
    kernel: {args: console=ttyS1}
    ipmi: {ipaddr: 10.78.0.1}
    primary network: default
    network devices:
      default: {device: eth0, hwaddr: '00:11:22:33:44:01', ipaddr: 10.77.0.101}
      fast: {<<: {device: data}, hwaddr: '00:11:22:33:45:01', ipaddr: 10.80.0.1, netmask: 255.255.255.0}
";
    let [first, later] = [first, later].map(|text| import(&operator, "nodes.conf", text));
    assert!(first.is_success && later.is_success, "{}{}", first.messages, later.messages);
    assert_eq!(first.text, later.text);
    // The machine's arguments replace those of its profile.
    assert!(!first.text.contains("quiet"), "{}", first.text);
    has(&first.text, &["group = \"default\"\nkernel-args = \"console=ttyS1\"", "address = \"10.80.0.1/24\""]);
    has(&first.messages, &["domain = \"cluster\""]);
}

#[test]
fn a_result_beyond_the_limit_of_a_configuration_is_an_error() {
    let operator = Operator::with_fabric("");
    let list = |count: u16| {
        let rows = (0..count).map(|n| format!("n{n},5254000{n:05x},{},b{n},admin\n", "x".repeat(480)));
        format!("name,mac,kernel-args,bmc,bmc-user\n{}", rows.collect::<String>())
    };
    let Imported { text, messages, is_success, .. } = import(&operator, "large.csv", list(8000));
    assert!(!is_success && text.is_empty(), "{messages}");
    has(&messages, &["the limit of a configuration is 4096 KiB"]);
    assert!(import(&operator, "large.csv", list(4000)).is_success);
}

#[test]
fn rows_and_variables_can_be_chosen_and_runs_become_ranges() {
    let operator = Operator::with_fabric("");
    let mut list = "Name,Role,Rack,IP,MAC\npdu1,PDU,r1,10.77.0.9,52:54:00:00:00:99\n".to_owned();
    list.extend((1..=5).map(|n| format!("n0{n},Server,r1,10.77.0.10{n},52:54:00:00:00:0{n}\n")));
    has(&import(&operator, "all.csv", &list).messages, &["--only Role=Server"]);
    let servers = import(&operator, "all.csv --only role=server", &list);
    has(&servers.text, &["[node.\"n[01-05]\"]\nrack = \"r1\"\naddress = \"10.77.0.101-10.77.0.105\"\n"]);
    assert!(!servers.text.contains("pdu1"));
    assert!(!import(&operator, "all.csv --only role=server --only role=swich", &list).is_success);
    has(&errors_of(&operator, "bare.csv", "Name,Role\nn1,Server\n"), &["no column has addresses"]);

    let inventory = "[compute]\nc1 int_ip_addr=10.77.0.11 ansible_host=10.77.0.99 mac=52:54:00:00:00:01\n";
    has(
        &import(&operator, "hosts --column address=int_ip_addr", inventory).text,
        &["address = \"10.77.0.11\""],
    );
    assert!(!import(&operator, "hosts --column address=other", inventory).is_success);
    // `ansible-inventory` prints this for an unquoted 52:54:00:12:34:56.
    let printed = "all:\n  hosts:\n    c1:\n      mac: 41135085296\n";
    has(&import(&operator, "hosts.yml", printed).text, &["mac = \"52:54:00:12:34:56\""]);
}
