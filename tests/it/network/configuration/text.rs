//! Configurations, recipes and lab files as people save and type them.

use testkit::this_program;

use super::operator::{N1, Operator, has};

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
    let operator = Operator::new();
    for (name, text) in files {
        let windows = text.replace('\n', "\r\n");
        operator.write(&format!("linux/{name}"), text);
        operator.write(&format!("notepad/{name}"), format!("\u{feff}{windows}"));
        operator.write(
            &format!("powershell/{name}"),
            if name == "run.sh" { windows.into_bytes() } else { utf16(&windows) },
        );
    }
    operator.done(&["config", "set", "--yes", "linux"]);
    for other in ["notepad", "powershell"] {
        assert_eq!(operator.done(&["config", "diff", other]), "nothing changes\n", "{other}");
    }
    assert_eq!(operator.rendered("notepad", "/s"), "#!/bin/sh\ntrue\n");
}

#[test]
fn hardware_addresses_are_signed_in_the_usual_spelling() {
    let operator = Operator::new();
    for mac in ["3C-EC-EF-0A-1B-2C", "3cec.ef0a.1b2c", "3CECEF0A1B2C", "3cecef-0a1b2c", " 3c ec ef 0a 1b 2c"]
    {
        let text = |mac| {
            format!("[node.n1]\nmac = \"{mac}\"\nnetwork.data = {{ ports = [\"{mac}\"], mtu = 9000 }}\n")
        };
        operator.write("one.toml", text(mac));
        operator.done(&["config", "set", "--yes", "one.toml"]);
        assert_eq!(operator.done(&["config", "show"]), text("3c:ec:ef:0a:1b:2c"));
        let machines = format!(
            "machine.a = {{ switch = 's', mac = '{mac}' }}\nmachine.b = {{ switch = 's', mac = '3c:ec:ef:0a:1b:2c' }}"
        );
        operator.write("lab.toml", format!("switch.s = {{}}\n{machines}"));
        has(&operator.refused(&["lab", "validate"]), &["a and b both have 3c:ec:ef:0a:1b:2c"]);
    }
    operator.write("one.toml", "node.n1.mac = '25906A1B2C'");
    has(&operator.refused(&["config", "check", "one.toml"]), &["all 12 hexadecimal digits"]);
}

#[test]
fn fields_name_relative_hidden_and_oddly_named_files() {
    let operator = Operator::new();
    let files =
        "[all.files]\n'/a'.source = './.bashrc'\n'/b'.source = 'site licence.txt'\n'/c'.template = 'motd'\n";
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
    operator.done(&["config", "set", "--yes", "cluster"]);
    has(&operator.done(&["config", "get", "copy"]), &["6 files"]);
    for from in ["cluster", "copy"] {
        assert_eq!(["/a", "/b", "/c"].map(|path| operator.rendered(from, path)), ["a", "b", "c"]);
    }

    // A single file takes along what it names, and errors have its name.
    operator.write("cluster/site.conf", format!("all.files.'/c'.template = 'login/motd'\n{N1}"));
    assert_eq!(operator.rendered("cluster/site.conf", "/c"), "c");
    operator.write("cluster/site.conf", "\nall.files.'/c'.source = '../fabric/keys/root.pub'");
    has(&operator.refused(&["config", "check", "cluster/site.conf"]), &["site.conf:2: ", "there is no file"]);
}

#[test]
fn host_lists_expand_and_sort_as_in_clustershell() {
    let operator = Operator::new();
    for list in ["n[01-02],gpu[1-2]", "login1,n[1,3,8-12]", "r[9-10]n[1-2]-ib", "n[1-9/4],m", "n[098-101]"] {
        operator.write("one.toml", format!("[group.g]\n[node.'{list}']\ngroup = 'g'"));
        operator.done(&["config", "set", "--yes", "one.toml"]);
        let theirs = operator.ask("nodeset", &["--expand", "--separator", "\\n", list]);
        for group in ["g", "all"] {
            assert_eq!(operator.done(&["inventory", "--group", group]), theirs, "{list}");
        }
        has(&operator.done(&["config", "show", theirs.lines().last().unwrap()]), &["group"]);
    }
}

#[test]
fn ansible_reads_both_forms_of_the_inventory() {
    let operator = Operator::new();
    let text = "group = { gpu-a100 = {}, 2nd = {}, _meta = {}, ungrouped = {} }\n[node.'n[9-10]']\n\
                group = ['gpu-a100', '2nd', '_meta', 'ungrouped']\naddress = '10.77.0.9-10.77.0.10'\n";
    operator.write("one.toml", text);
    has(&operator.refused(&["config", "check", "one.toml"]), &["group._meta", "group.ungrouped", "Ansible"]);
    operator.done(&["config", "set", "--yes", "one.toml"]);
    operator.write("hosts", operator.done(&["inventory", "--underscores"]));
    operator.write("script", format!("#!/bin/sh\nexec {} inventory \"$@\"\n", this_program()));
    operator.ask("chmod", &["+x", "script"]);
    for (source, groups) in [("hosts", ["gpu_a100", "_2nd"]), ("script", ["gpu-a100", "2nd"])] {
        let output = operator.command("ansible-inventory").args(["-i", source, "--list"]).output().unwrap();
        let read: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        for group in groups {
            let mut hosts: Vec<String> = serde_json::from_value(read[group]["hosts"].clone()).unwrap();
            hosts.sort();
            assert_eq!(hosts, ["n10", "n9"], "{read}");
        }
        assert_eq!(read["_meta"]["hostvars"]["n10"]["ansible_host"], "10.77.0.10", "{read}");
        assert!(source == "script" || output.stderr.is_empty(), "{output:?}");
    }
}

#[test]
fn lab_validate_reads_the_files_that_a_lab_names() {
    let operator = Operator::new();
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
        operator.done(&["lab", "validate"]);
    }
    for (right, wrong, words) in [
        ("'node.toml'", "'nod.toml'", &["image.node.source", "there is no nod.toml"][..]),
        ("'node.toml'", "'bad.toml'", &["bad.toml", "typographic"]),
        ("'cluster.toml'", "'typo.toml'", &["typo.toml:1", "did you mean `timezone`", "no [image.nod]"]),
        ("10.9.0.", "10.8.0.", &["10.9.0.5 is not in any subnet"]),
        ("--subnet", "--subnett", &["--subnett"]),
        (
            "switch.s",
            "machine.b = { switch = 's', mac = '52:54:00:00:00:02' }\nswitch.s",
            &["a2 and b both have"],
        ),
        ("count = 2", "count = 2, uuid = '00112233-4455-6677-8899-aabbccddeeff'", &["machine.a2.uuid"]),
    ] {
        operator.write("lab.toml", lab.replace(right, wrong));
        has(&operator.refused(&["lab", "validate"]), words);
    }
}
