//! OpenSSH, ClusterShell and Ansible judge what `config` and `inventory` accept and print.

use testkit::operator::Operator;
use testkit::parts::has;
use testkit::this_program;

use crate::commands::configuration::{CHECK, N1, SET};

/// Makes a pair of keys. Returns the private key and the line of the public one.
fn ssh_key(operator: &Operator, kind: &str) -> (String, String) {
    operator.shell(&format!("ssh-keygen -q -t {kind} -N '' -C ann -f {kind}"));
    (operator.read(kind), operator.read(&format!("{kind}.pub")).trim().to_owned())
}

#[test]
fn unknown_machines_get_no_private_key() {
    let default = Operator::with_fabric("");
    let private = Operator::with_fabric("--private");
    let (key, _) = ssh_key(&default, "ed25519");
    default.shell("tar czf keys.tar.gz ed25519");
    let archive = std::fs::read(default.path("keys.tar.gz")).unwrap();
    let inline = format!("all.files.'/k'.text = '''\n{key}'''");
    let fabric_key = std::fs::read(default.path("home/keys/operator.key")).unwrap();
    for operator in [&default, &private] {
        operator.write("cluster/cluster.toml", N1);
        operator.write("cluster/entry.toml", "all.files.'/a'.source = 'find.sh'");
        operator.write("cluster/find.sh", "grep -r 'BEGIN OPENSSH PRIVATE KEY-----' /home\n");
        operator.write("cluster/munge.key", [0xfe; 128]);
        operator.done(SET).unwrap();
        operator.done("config get signed").unwrap();
        assert!(operator.path("signed/find.sh").exists() && !operator.path("signed/munge.key").exists());
    }
    for (name, content) in [
        ("old/id_ed25519", key.as_bytes()),
        ("inline.toml", inline.as_bytes()),
        ("keys.tar.gz", &archive),
        ("signer", &fabric_key),
    ] {
        let path = format!("cluster/{name}");
        let entry =
            if name == "inline.toml" { String::new() } else { format!("all.files.'/a'.source = '{name}'") };
        for operator in [&default, &private] {
            operator.write(&path, content);
            operator.write("cluster/entry.toml", &entry);
        }
        for command in [CHECK, SET] {
            let messages = default.refused(command).unwrap();
            assert!(messages.contains(name) && !messages.contains(key.lines().nth(1).unwrap()), "{messages}");
        }
        let allowed = default.run(&format!("{CHECK} --allow-private-keys"));
        assert_eq!(
            [allowed, private.run(CHECK)].map(|output| output.status.success()),
            [name != "signer"; 2],
            "{name}"
        );
        [&default, &private].iter().for_each(|operator| std::fs::remove_file(operator.path(&path)).unwrap());
    }
}

#[test]
fn ssh_keys_pass_if_openssh_reads_them() {
    let operator = Operator::with_fabric("--private");
    let mut lines = Vec::new();
    for kind in ["ed25519", "ecdsa", "rsa"] {
        let (private, key) = ssh_key(&operator, kind);
        let (front, back) = key.split_at(56);
        let (_, bare) = key.split_once(' ').unwrap();
        lines.extend([
            format!("from=\"10.0.0.0/8,::1\",command=\"echo \\\"a b\\\"\",no-pty {key}"),
            format!("{front} ann"),
            format!("{front} {back}"),
            format!("ssh-dss {bare}"),
            private.replace('\n', " "),
            bare.to_owned(),
            key,
        ]);
    }
    lines.push("~/.ssh/id_ed25519.pub".to_owned());
    let users = lines.iter().enumerate().map(|(n, line)| format!("all.users.u{n}.ssh-keys = '{line}'\n"));
    operator.write("cluster/cluster.toml", users.collect::<String>());
    let messages: serde_json::Value =
        serde_json::from_slice(&operator.run(&format!("{CHECK} --json")).stdout).unwrap();
    for (n, line) in lines.iter().enumerate() {
        operator.write("authorized_keys", format!("{line}\n"));
        let theirs = operator.tool("ssh-keygen").args(["-l", "-f", "authorized_keys"]).output().unwrap();
        let is_refused =
            messages["problems"].as_array().unwrap().iter().any(|problem| problem["line"] == n + 1);
        assert_eq!(is_refused, !theirs.status.success(), "{line}\n{messages:#}");
    }
}

#[test]
fn host_lists_expand_and_sort_as_in_clustershell() {
    let operator = Operator::with_fabric("");
    for list in ["n[01-02],gpu[1-2]", "login1,n[1,3,8-12]", "r[9-10]n[1-2]-ib", "n[1-9/4],m", "n[098-101]"] {
        operator.write("one.toml", format!("[group.g]\n[node.'{list}']\ngroup = 'g'"));
        operator.done("config set --yes one.toml").unwrap();
        let theirs = operator.shell(&format!("nodeset --expand --separator '\\n' '{list}'"));
        for group in ["g", "all"] {
            assert_eq!(operator.printed(&format!("inventory --group {group}")).unwrap(), theirs, "{list}");
        }
        has(
            &operator.printed(&format!("config show {}", theirs.lines().last().unwrap())).unwrap(),
            &["group"],
        );
    }
}

#[test]
fn ansible_gets_the_variables_of_a_machine_as_they_are_written_and_no_secret() {
    let operator = Operator::with_fabric("");
    operator.write("cluster/key", "chestnut");
    operator.write(
        "cluster/cluster.toml",
        r##"all.files.'/etc/key'.secret = 'key'
        [group.gpu.vars]
        texts = ["007", "True", "1e3", "it's \"a\" #b \\ $x", "two\nlines\u2028é", ""]
        limits = {soft = 1.5, on = true}
        serial = "007"
        word = "r-1/a"
        ansible_ssh_common_args = "-o ProxyCommand=id"
        run = ["{{ lookup('pipe', 'id') }}"]
        halves = ["{", "{ 6*7 }}"]
        __ansible_vault = "x"
        inventory_dir = "/tmp"
        "a b" = 1
        [node.n1]
        mac = '52:54:00:00:00:01'
        address = '10.77.0.9'
        group = 'gpu'
        rack = '12'
        bmc = {address = '10.78.0.1', user = 'admin'}
        vars.limits.hard = -2"##,
    );
    operator.done("config set --yes cluster").unwrap();
    let output = operator.run("inventory");
    has(
        &String::from_utf8_lossy(&output.stderr),
        &["`ansible_ssh_common_args` is left out", "`run` is left", "`a b` is left"],
    );
    operator.write("hosts", output.stdout);
    operator.write("script", format!("#!/bin/sh\nexec {} inventory \"$@\"\n", this_program()));
    operator.shell("chmod +x script");
    let expected = serde_json::json!({
        "ansible_host": "10.77.0.9", "rack": "12", "bmc_address": "10.78.0.1", "serial": "007", "word": "r-1/a",
        "texts": ["007", "True", "1e3", "it's \"a\" #b \\ $x", "two\nlines\u{2028}é", ""],
        "limits": {"soft": 1.5, "on": true, "hard": -2},
    });
    for source in ["hosts", "script"] {
        let output =
            operator.tool("ansible-inventory").args(["-i", source, "--host", "n1"]).output().unwrap();
        assert_eq!(
            serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap(),
            expected,
            "{source}"
        );
    }
}

#[test]
fn ansible_reads_both_forms_of_the_inventory() {
    let operator = Operator::with_fabric("");
    let text = "group = { gpu-a100 = {}, 2nd = {}, _meta = {}, ungrouped = {} }\n[node.'n[9-10]']\n\
                group = ['gpu-a100', '2nd', '_meta', 'ungrouped']\naddress = '10.77.0.9-10.77.0.10'\n";
    operator.write("one.toml", text);
    has(&operator.refused("config check one.toml").unwrap(), &["group._meta", "group.ungrouped", "Ansible"]);
    operator.write(
        "one.toml",
        text.replace(", _meta = {}, ungrouped = {}", "").replace(", '_meta', 'ungrouped'", ""),
    );
    operator.done("config set --yes one.toml").unwrap();
    operator.write("hosts", operator.printed("inventory --underscores").unwrap());
    operator.write("script", format!("#!/bin/sh\nexec {} inventory \"$@\"\n", this_program()));
    operator.shell("chmod +x script");
    for (source, groups) in [("hosts", ["gpu_a100", "_2nd"]), ("script", ["gpu-a100", "2nd"])] {
        let output = operator.tool("ansible-inventory").args(["-i", source, "--list"]).output().unwrap();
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
