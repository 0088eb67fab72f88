//! Configurations, recipes and lab files as people save and type them.

use insta::assert_snapshot;
use testkit::operator::Operator;
use testkit::parts::has;

use super::{N1, rendered};

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn files_from_windows_are_signed_like_those_from_linux() {
    let files = [
        (
            "cluster.toml",
            "[all]\npackages.a.run = 'run.sh'\n[all.files]\n'/t'.template = 't'\n'/s'.text = '''\n#!/bin/sh\ntrue\n'''\n",
        ),
        ("nodes.toml", N1),
        ("run.sh", "#!/bin/sh\ntrue\n"),
        ("t", "a\n{% include 'inner' %}\n"),
        ("inner", "b\n"),
    ];
    let operator = Operator::with_fabric("");
    for (name, text) in files {
        let windows = text.replace('\n', "\r\n");
        operator.write(&format!("linux/{name}"), text);
        operator.write(&format!("notepad/{name}"), format!("\u{feff}{windows}"));
        operator.write(
            &format!("powershell/{name}"),
            if name == "run.sh" { windows.into_bytes() } else { utf16(&windows) },
        );
    }
    operator.done("config set --yes linux").unwrap();
    for other in ["notepad", "powershell"] {
        assert_eq!(
            operator.printed(&format!("config diff {other}")).unwrap(),
            "nothing changes\n",
            "{other}"
        );
    }
    assert_eq!(rendered(&operator, "notepad", "/s"), "#!/bin/sh\ntrue\n");
}

#[test]
fn hardware_addresses_are_signed_in_the_usual_spelling() {
    let operator = Operator::with_fabric("");
    for mac in ["3C-EC-EF-0A-1B-2C", "3cec.ef0a.1b2c", "3CECEF0A1B2C", "3cecef-0a1b2c", " 3c ec ef 0a 1b 2c"]
    {
        let text = |mac| {
            format!("[node.n1]\nmac = \"{mac}\"\nnetwork.data = {{ ports = [\"{mac}\"], mtu = 9000 }}\n")
        };
        operator.write("one.toml", text(mac));
        operator.done("config set --yes one.toml").unwrap();
        assert_eq!(operator.printed("config show").unwrap(), text("3c:ec:ef:0a:1b:2c"));
        let machines = format!(
            "machine.a = {{ switch = 's', mac = '{mac}' }}\nmachine.b = {{ switch = 's', mac = '3c:ec:ef:0a:1b:2c' }}"
        );
        operator.write("lab.toml", format!("switch.s = {{}}\n{machines}"));
        has(&operator.refused("lab validate").unwrap(), &["a and b both have 3c:ec:ef:0a:1b:2c"]);
    }
    operator.write("one.toml", "node.n1.mac = '25906A1B2C'");
    has(&operator.refused("config check one.toml").unwrap(), &["all 12 hexadecimal digits"]);
}

#[test]
fn fields_name_relative_hidden_and_oddly_named_files() {
    let operator = Operator::with_fabric("");
    let files = "[all.files]\n'/a'.source = './.bashrc'\n'/b'.source = 'site licence.txt'\n'/c'.template = 'motd'\n'/d'.source = 'site_licence.txt'\n";
    operator.write("cluster/my nodes.toml", N1);
    operator.write("cluster/login/files.toml", files);
    for (name, text) in
        [(".bashrc", "a"), ("site licence.txt", "b"), ("site_licence.txt", "other"), ("login/motd", "c")]
    {
        operator.write(&format!("cluster/{name}"), text);
    }
    for name in ["#nodes.toml#", "nodes.toml~", ".git/config"] {
        operator.write(&format!("cluster/{name}"), "[left out");
    }
    operator.done("config set --yes cluster").unwrap();
    has(&operator.printed("config get copy").unwrap(), &["6 files"]);
    for from in ["cluster", "copy"] {
        assert_eq!(["/a", "/b", "/c"].map(|path| rendered(&operator, from, path)), ["a", "b", "c"]);
    }

    // A single file takes along what it names, and errors have its name.
    operator.write("cluster/site.conf", format!("all.files.'/c'.template = 'login/motd'\n{N1}"));
    assert_eq!(rendered(&operator, "cluster/site.conf", "/c"), "c");
    operator.write("cluster/site.conf", "\nall.files.'/c'.source = '../home/keys/root.pub'");
    has(&operator.refused("config check cluster/site.conf").unwrap(), &["site.conf:2: ", "there is no file"]);
}

#[test]
fn lab_validate_reads_the_files_that_a_lab_names() {
    let operator = Operator::with_fabric("");
    operator.write("node.toml", utf16("suite = 'bookworm'\r\n"));
    operator.write("bad.toml", "suite = “bookworm”");
    operator.write(
        "cluster.toml",
        "all.image = 'node'\nnode.a = { mac = '52:54:00:00:00:01', address = '10.9.0.5' }",
    );
    operator.write("typo.toml", "all.timezon = 'UTC'\nall.image = 'nod'");
    let lab = "\u{feff}init = ['--subnet', '10.9.0.0/24', '--pool', '10.9.0.100-10.9.0.200']\r\nconfig = 'cluster.toml'\r\nimage.node.source = 'node.toml'\r\n\
               defaults.memory = '128M'\r\nswitch.s = {}\r\nhost.origin = { switch = 's', node = true }\r\n\
               machine.a = { switch = 's', count = 2, mac = '52:54:00:00:00:01', on = false }\r\n";
    let without_config =
        lab.replace("config = 'cluster.toml'", "").replace("on = false", "on = false, group = 'g'");
    for good in [lab.to_owned(), without_config] {
        operator.write("lab.toml", good);
        operator.done("lab validate").unwrap();
    }
    let mut shown = String::new();
    for (right, wrong) in [
        ("'node.toml'", "'nod.toml'"),
        ("'node.toml'", "'bad.toml'"),
        ("'cluster.toml'", "'typo.toml'"),
        ("10.9.0.", "10.8.0."),
        ("--subnet", "--subnett"),
        ("switch.s", "machine.b = { switch = 's', mac = '52:54:00:00:00:02' }\nswitch.s"),
        ("count = 2", "count = 2, uuid = '00112233-4455-6677-8899-aabbccddeeff'"),
    ] {
        operator.write("lab.toml", lab.replace(right, wrong));
        shown += &format!("# {wrong:?}\n{}", operator.transcript("lab validate"));
    }
    assert_snapshot!(shown);
}
