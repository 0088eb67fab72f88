//! The host lists of DHCP servers: dhcpd.conf, dnsmasq and ethers.

use std::collections::BTreeSet;

use linux::mac::Mac;
use serde_json::Value;

use super::{Imported, import, import_with};
use crate::network::configuration::operator::{Operator, has};
use testkit::TIMEOUT;
use testkit::link::{Farm, Link, mac};

const DHCPD: &str = include_str!("dhcpd.conf");
const DNSMASQ: &str = include_str!("dnsmasq.conf");
/// What an import from a DHCP server begins with. The subnet's other fields follow.
pub(super) const SITE: &str = r#"# Imported from a DHCP server, which goes on giving the addresses.
strangers = "no"

[subnet."172.20.8.0/23"]
dhcp = "site"
"#;

pub(super) fn operator() -> Operator {
    Operator::with(&["--subnet", "172.20.8.0/23", "--pool", "172.20.9.100-172.20.9.200"])
}

#[test]
fn a_dhcpd_conf_gives_its_hosts_and_names_the_rest() {
    let Imported { text, messages, is_success } =
        import_with(&operator(), "site", DHCPD, &["--bmc-user=admin"]);
    assert!(is_success, "{messages}");
    let expected = r#"routers = "172.20.8.1"
dns = ["172.20.8.10", "192.0.2.53"]
domain = "hpc.example"

[group.compute]

[node.head]
mac = "02:bf:00:00:00:0a"
address = "172.20.8.10"

[node.n01]
mac = "02:bf:00:00:00:01"
address = "172.20.8.11"
group = "compute"
bmc.address = "172.20.9.11"
bmc.mac = "02:bf:00:00:01:01"
bmc.user = "admin"

[node.n02]
mac = ["02:bf:00:00:00:02", "02:bf:00:00:00:03"]
address = "172.20.8.12"
group = "compute"

[node.n03]
mac = "02:bf:00:00:00:04"
group = "compute"

[node.n04]
address = "172.20.8.14"
client-id = "hex:006e3034"
"#;
    assert_eq!(text, format!("{SITE}{expected}"));
    let fields: Vec<&str> = messages.lines().skip(1).filter_map(|line| line.split(": ").nth(2)).collect();
    let expected = "option domain-name-servers, option routes, default-lease-time, key, range of 172.20.8.0/23, \
                    fixed-address of head, filename of compute, name of n02-eth[0-1], address of n03, \
                    fixed-address of n03, host of laptop";
    assert_eq!(fields.join(", "), expected);
}

#[test]
fn included_files_are_read_and_named_in_remarks() {
    let operator = operator();
    let host = |name: &str, n: u8| format!("host {name} {{ hardware ethernet 02:bf:00:00:00:0{n}; }}\n");
    operator
        .write("etc/racks/1.conf", format!("\n{}include \"dhcpd.conf\";\n{}", host("n2", 2), host("n3", 1)));
    let main =
        format!("{}group gpu {{ include \"racks/1.conf\"; }}\ninclude \"gone.conf\";\n", host("n1", 1));
    let Imported { text, messages, is_success } = import(&operator, "etc/dhcpd.conf", main);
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
        serde_json::from_slice(&operator.run(&["config", "import", "etc/dhcpd.conf", "--json"]).stdout)
            .unwrap();
    let again =
        json["not_carried_over"].as_array().unwrap().iter().find(|it| it["field"] == "include").unwrap();
    assert_eq!((again["file"].as_str(), again["line"].as_u64()), (Some("etc/racks/1.conf"), Some(3)));

    operator.write("d/a.conf", "dhcp-host=n1,02:bf:00:00:00:01\ndhcp-hostsfile=hosts\n");
    operator.write("d/a.conf.bak", "dhcp-host=old,02:bf:00:00:00:01\n");
    operator.write("hosts", "id:n2,n2,172.20.8.12\n02:bf:00:00:00:01,172.20.8.11\n");
    let Imported { text, messages, is_success } = import(&operator, "dnsmasq.conf", "conf-dir=d,*.conf\n");
    assert!(is_success, "{messages}");
    let expected = "[node.n1]\nmac = \"02:bf:00:00:00:01\"\naddress = \"172.20.8.11\"\n\n\
                    [node.n2]\naddress = \"172.20.8.12\"\nclient-id = \"n2\"\n";
    assert_eq!(text, format!("{SITE}\n{expected}"));
}

#[test]
fn machines_get_the_addresses_that_dnsmasq_gives_them() -> anyhow::Result<()> {
    let operator = operator();
    let Imported { text, messages, is_success } = import(&operator, "site.conf", DNSMASQ);
    assert!(is_success, "{messages}");
    has(
        &messages,
        &[
            "site.conf:3: dhcp-range",
            "lease time of n[02-03]",
            ":8: ignore of 02:bf:00:00:00:09",
            "without `*`",
        ],
    );
    has(&text, &["[node.n02]\nmac = \"02:bf:00:00:00:02\"\naddress = \"172.20.8.12\"\ngroup = \"gpu\"\n"]);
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
        let has_card = |node: &&toml::Value| format!("{:?}", node["mac"]).contains(&Mac(mac(n)).to_string());
        let node = nodes.as_table().unwrap().values().find(has_card).unwrap();
        assert_eq!(node["address"].as_str(), Some(given.to_string().as_str()), "client {n}");
    }
    Ok(())
}

#[test]
fn ethers_gives_names_and_addresses() {
    let ethers = "# MAC\thost\n2:bf:0:0:0:1\tn1\n02:bf:00:00:00:01 172.20.8.11\n02:bf:00:00:00:02   N2.hpc.example # spare\n";
    let Imported { text, messages, is_success } = import(&operator(), "ethers", ethers);
    assert!(is_success, "{messages}");
    let expected = "[node.n1]\nmac = \"02:bf:00:00:00:01\"\naddress = \"172.20.8.11\"\n\n[node.n2]\nmac = \"02:bf:00:00:00:02\"\n";
    assert_eq!(text, expected);
    has(&messages, &["ethers:4: address of n2", "domain of n2"]);
}

#[test]
fn a_list_of_dnsmasq_can_still_be_read_by_columns() {
    let list = "02:bf:00:00:00:01,n1,172.20.8.11\n02:bf:00:00:00:02,ignore\n";
    let options = ["--column=mac=1", "--column=name=2", "--column=bmc=3", "--bmc-user=admin"];
    let Imported { text, messages, .. } = import_with(&operator(), "hosts", list, &options);
    assert_eq!(
        text,
        "[node.n1]\nmac = \"02:bf:00:00:00:01\"\nbmc.address = \"172.20.8.11\"\nbmc.user = \"admin\"\n"
    );
    has(&messages, &["hosts:2: ignore of 02:bf:00:00:00:02"]);
}

#[test]
fn mistakes_are_named_with_their_lines() {
    let operator = operator();
    let deep = format!("host a {{}}{}", "group {".repeat(1000));
    for (content, why) in [
        (
            "host a {\n hardware ethernet 02:bf:00:00:00:01\n fixed-address 172.20.8.11;\n}",
            "a:2: this statement lacks its `;`",
        ),
        ("ddns-updates off\nhost a { }", "a:1: this statement lacks its `;`"),
        ("\nhost a {\n hardware ethernet 02:bf:00:00:00:01;\n", "a:2: this block is never closed"),
        ("host a { }\n}", "a:2: this `}` closes nothing"),
        ("host a { option host-name \"hunter2; }", "a:1: a quote is never closed"),
        ("host a { hardware ethernet 02:bf:00:00:01; }", "a:1: mac of a"),
        ("host a { hardware ethernet 02:bf:00:00:00:01; fixed-address 10.1.0.1; }", "`init --subnet`"),
        (&deep, "nested too deeply"),
        ("dhcp-host=02:bf:00:00:00:01,a,172.20.8.300", "line 1 has two names"),
        ("dhcp-host=02-bf-00-00-00-01,172.20.8.11", "without colons"),
        (
            "dhcp-host=02:bf:00:00:00:01,a-1,172.20.8.11\ndhcp-host=02:bf:00:00:00:02,a-2,172.20.8.11",
            "lines 1 and 2 have",
        ),
        ("dhcp-host=02:bf:00:00:00:01,a\n02:bf:00:00:00:02,b", "begin it with `dhcp-host=`"),
        ("02:bf:00:00:00:01 a\n02:bf:00:00:00:02\n", "line 2 needs a MAC address, and a name"),
        ("a\nb hunter2\n02:bf:00:00:00:01 c\n02:bf:00:00:00:02\nd", "there is no header"),
        ("<hosts/>", "The import reads CSV lists, dhcpd.conf"),
    ] {
        let Imported { messages, is_success, .. } = import(&operator, "a", content);
        assert!(!is_success && messages.contains(why), "{content}: {messages}");
    }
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
    let Imported { text, messages, is_success } = import(&operator(), "dhcpd.leases", journal);
    assert!(is_success, "{messages}");
    let expected = "[node.n1]\nmac = \"02:bf:00:00:00:03\"\naddress = \"172.20.8.13\"\n\n\
                    [node.n5]\nmac = \"02:bf:00:00:00:05\"\naddress = \"172.20.8.15\"\n";
    assert_eq!(text, format!("{SITE}\n{expected}"));
}
