//! `config check` says no whenever `config set` or a machine would.

use std::fmt::Write;

use testkit::parts;

use super::operator::{N1, Operator, has};

const CHECK: [&str; 3] = ["config", "check", "cluster"];
const SET: [&str; 4] = ["config", "set", "--yes", "cluster"];

impl Operator {
    /// Makes a pair of keys. Returns the private key and the line of the public one.
    fn ssh_key(&self, kind: &str) -> (String, String) {
        self.ask("ssh-keygen", &["-q", "-t", kind, "-N", "", "-C", "ann", "-f", kind]);
        let read = |name: &str| std::fs::read_to_string(self.path(name)).unwrap();
        (read(kind), read(&format!("{kind}.pub")).trim().to_owned())
    }
}

#[test]
fn an_open_fabric_publishes_no_private_key() {
    let open = Operator::new();
    let private = Operator::with(&["--private"]);
    let (key, _) = open.ssh_key("ed25519");
    open.ask("tar", &["czf", "keys.tar.gz", "ed25519"]);
    let archive = std::fs::read(open.path("keys.tar.gz")).unwrap();
    let inline = format!("all.files.'/k'.text = '''\n{key}'''");
    let fabric_key = std::fs::read(open.path("fabric/keys/operator.key")).unwrap();
    for operator in [&open, &private] {
        operator.write("cluster/cluster.toml", N1);
        operator.write("cluster/find.sh", "grep -r 'BEGIN OPENSSH PRIVATE KEY-----' /home\n");
        operator.done(&SET);
    }
    for (name, content) in [
        ("old/id_ed25519", key.as_bytes()),
        ("inline.toml", inline.as_bytes()),
        ("keys.tar.gz", &archive),
        ("munge.key", &[0xfe; 128]),
        ("signer", &fabric_key),
    ] {
        let path = format!("cluster/{name}");
        [&open, &private].iter().for_each(|operator| operator.write(&path, content));
        for command in [&CHECK[..], &SET] {
            let said = open.refused(command);
            assert!(said.contains(name) && !said.contains(key.lines().nth(1).unwrap()), "{said}");
        }
        let allowed = open.run(&[&CHECK[..], &["--allow-private-keys"]].concat());
        assert_eq!(
            [allowed, private.run(&CHECK)].map(|it| it.status.success()),
            [name != "signer"; 2],
            "{name}"
        );
        [&open, &private].iter().for_each(|operator| std::fs::remove_file(operator.path(&path)).unwrap());
    }
}

#[test]
fn ssh_keys_pass_if_openssh_reads_them() {
    let operator = Operator::with(&["--private"]);
    let mut lines = Vec::new();
    for kind in ["ed25519", "ecdsa", "rsa"] {
        let (private, key) = operator.ssh_key(kind);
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
    let said: serde_json::Value =
        serde_json::from_slice(&operator.run(&[&CHECK[..], &["--json"]].concat()).stdout).unwrap();
    for (n, line) in lines.iter().enumerate() {
        operator.write("authorized_keys", format!("{line}\n"));
        let theirs = operator.command("ssh-keygen").args(["-l", "-f", "authorized_keys"]).output().unwrap();
        let is_refused = said["problems"].as_array().unwrap().iter().any(|problem| problem["line"] == n + 1);
        assert_eq!(is_refused, !theirs.status.success(), "{line}\n{said:#}");
    }
}

#[test]
fn set_warns_if_it_cannot_compare_files_with_the_active_secrets() {
    let operator = Operator::with(&["--private"]);
    let warnings = || String::from_utf8(operator.run(&SET).stderr).unwrap();
    operator.write("cluster/cluster.toml", "all.files.'/etc/motd'.text = 'soon-lost'\n");
    operator.done(&SET);
    assert!(!warnings().contains("cannot compare"));

    for entry in std::fs::read_dir(operator.path("fabric/store/objects")).unwrap() {
        let path = entry.unwrap().path();
        if String::from_utf8_lossy(&std::fs::read(&path).unwrap()).contains("soon-lost") {
            std::fs::remove_file(path).unwrap();
        }
    }
    has(&warnings(), &["cannot compare your files with the encrypted files", "the store has lost"]);
}

#[test]
fn entries_are_checked_against_the_image() {
    let operator = Operator::new();
    parts::make(&operator.path("parts"));
    for (path, text) in [
        ("sbin/init", "#!/bin/sh\n"),
        ("usr/bin/dash", ""),
        ("usr/lib/os-release", "ID=rocky\nID_LIKE=rhel\nVERSION_ID=9\n"),
        ("usr/lib/systemd/systemd", ""),
        ("usr/lib/systemd/system/slurmd.service", "[Install]\nWantedBy=multi-user.target\n"),
        ("usr/share/zoneinfo/Europe/Berlin", ""),
        ("usr/lib/modules/6.0/modules.builtin", "kernel/drivers/infiniband/core/ib_core.ko\n"),
        ("etc/passwd", "root:x:0:0:root:/root:/bin/sh\n"),
        ("etc/shadow", "root:*:19000:0:99999:7:::\n"),
        ("etc/group", "root:x:0:\nwheel:x:10:\nvideo:x:39:\n"),
    ] {
        operator.write(&format!("parts/root/{path}"), text);
    }
    for (target, link) in [("usr/bin", "bin"), ("/usr/bin/dash", "usr/bin/sh")] {
        std::os::unix::fs::symlink(target, operator.path("parts/root").join(link)).unwrap();
    }
    let build = "image build parts/root --name el --kernel parts/kernel --loader snponly.efi=parts/loader \
                 --modules virtio --no-shell --program /bin/busybox";
    operator.done(&build.split(' ').collect::<Vec<_>>());
    let good = "[all]\ntimezone = 'Europe/Berlin'\nusers.ann = { groups = 'video', admin = false }\n\
                units.slurmd = 'enabled'\nfiles.'/etc/a' = { template = 't', restart = 'slurmd', owner = 'ann' }\n\
                packages.a.run = 'sh'\nfiles.'/etc/sudoers.d/ann'.text = \"ann ALL=(ALL) ALL\\n\"\n";
    for (name, text) in [
        ("nodes.toml", N1),
        ("t", "{{ {'rocky': 1}[os.id] }}"),
        ("for-debian", "{{ {'debian': 1}[os.id] }}"),
        ("sh", "#!/bin/sh\n"),
        ("python", "#!/usr/bin/python3\n"),
        ("bare", "echo\n"),
        ("cluster.toml", good),
    ] {
        operator.write(&format!("cluster/{name}"), text);
    }
    operator.done(&CHECK);
    // A package may install what is missing.
    let doubtful =
        good.replace("admin = false", "admin = true").replace("restart = 'slurmd'", "restart = 'slrumd'");
    let words =
        ["cluster.toml:3: users.ann.admin: there is no sudo", "cluster.toml:5: ", "no unit slrumd.service"];
    operator.write("cluster/cluster.toml", &doubtful);
    let noted = operator.run(&CHECK);
    assert!(noted.status.success(), "{noted:?}");
    has(&String::from_utf8_lossy(&noted.stderr), &words);
    operator.write("cluster/cluster.toml", doubtful.replace("packages.a.run = 'sh'", ""));
    has(&operator.refused(&CHECK), &words);
    for (right, wrong, words) in [
        ("Berlin", "Bern", &["cluster.toml:2: timezone", "image el"][..]),
        ("'video'", "'vidoe'", &["cluster.toml:3: users.ann", "vidoe"]),
        (
            "groups = 'video'",
            "group = 'vidoe'",
            &["cluster.toml:3: users.ann", "the image has no group vidoe"],
        ),
        (
            "packages.a.run = 'sh'",
            "network.ib = {ports = 'pci:0000:5e:00.0', mode = 'connected'}",
            &["cluster.toml:6: network.ib", "no module ib_ipoib"],
        ),
        ("units.slurmd", "units.slurm", &["cluster.toml:4: units.\"slurm.service\""]),
        ("owner = 'ann'", "owner = 'anne'", &["cluster.toml:5: ", "no user anne: correct the name"]),
        ("'t'", "'for-debian'", &["for-debian:1: undefined"]),
        ("'sh'", "'python'", &["cluster.toml:6: packages.a", "no /usr/bin/python3"]),
        ("'sh'", "'bare'", &["cluster.toml:6: packages.a.run", "#!/bin/sh"]),
        ("ALL=(ALL)", "ALL (ALL)", &["cluster.toml:7: ", "visudo refuses it: line 1"]),
        ("d/ann'", "d/ann.conf'", &["cluster.toml:7: ", "sudo skips"]),
    ] {
        operator.write("cluster/cluster.toml", good.replace(right, wrong));
        has(&operator.refused(&CHECK), words);
        // Machines apply all other entries.
        let set = operator.run(&SET);
        assert!(set.status.success(), "{set:?}");
        has(&String::from_utf8_lossy(&set.stderr), &[&["Warning: "], words].concat());
    }
    operator.write("parts/root/usr/lib/modules/6.0/updates/ofed/ib_ipoib.ko.xz", "");
    operator.done(&format!("{build} --version ofed").split(' ').collect::<Vec<_>>());
    let infiniband =
        "all.image = 'el@ofed'\nall.network.ib = {ports = 'pci:0000:5e:00.0', mode = 'connected'}";
    operator.write("cluster/cluster.toml", infiniband);
    operator.done(&CHECK);
}

#[test]
fn entries_of_different_layers_conflict_without_an_image() {
    let operator = Operator::new();
    let all = "[all]\nfiles.'/a'.text = ''\nmounts.'/home'.type = 'nfs'\n";
    operator.write(
        "cluster/cluster.toml",
        format!("{all}{N1}files = {{ '/a/b'.text = '', '/home/x'.text = '' }}"),
    );
    has(
        &operator.refused(&CHECK),
        &["3: mounts.\"/home\": set `what`", "6: files.\"/a/b\": /a is a file", "/home is mounted there"],
    );
}

#[test]
fn entries_that_a_machine_would_refuse_or_ignore_fail_the_check_but_can_be_signed() {
    // A right entry, how to spoil it, and the remedy.
    let ib = "{ports = 'pci:0000:5e:00.0', mtu = 65520, mode = 'connected'}";
    let guids = "ports = ['0c:42:a1:03:00:11:22:33', '0c:42:a1:03:00:11:22:34']";
    let timer = "[Timer]\\nOnCalendar=daily\\n[Install]\\nWantedBy=timers.target";
    let cases = [
        ("mounts.'/a' = {what = 'nas:/home', type = 'nfs'}".to_owned(), ":", "", "SERVER:/PATH"),
        (
            "mounts.'/b' = {what = '[fd00::1]:/home', type = 'nfs4'}".into(),
            "[fd00::1]",
            "fd00::1",
            "SERVER:/PATH",
        ),
        ("mounts.'/c'.what = '10.77.0.21:/home'".into(), ":", "", "neither a device nor a share"),
        ("mounts.'/d' = {what = '//nas/home', type = 'cifs'}".into(), "//", "", "//SERVER/SHARE"),
        ("mounts.'/e' = {what = '/a/e', options = 'bind'}".into(), "'/a", "'a", "begin it with /"),
        ("mounts.'/f' = {what = 'LABEL=f', type = 'xfs'}".into(), "xfs", "XFS", "lower-case"),
        ("swap.'/swapfile' = true".into(), "true", "'8G'", "the whole device"),
        (
            "swap.'/dev/sdb' = 'pri=5,discard=once,x-systemd.makefs'".into(),
            "pri",
            "priority",
            "option of swapon",
        ),
        (format!("network.ib = {ib}"), ", mode = 'connected'", "", "needs mode = \"connected\""),
        ("network.p = {on = 'ib', pkey = 0x8001}".into(), "0x", "", "write 0x8001"),
        ("network.q = {on = 'ib', pkey = 0x1f42, mtu = 4092}".into(), "4092", "9000", "datagram mode"),
        ("network.r = {on = 'ib', pkey = 3}".into(), "pkey", "vlan", "no VLANs"),
        (
            format!("network.s = {{{guids}, bond = 'active-backup'}}"),
            "active-backup",
            "802.3ad",
            "active-backup",
        ),
        (
            format!("units.'a.timer' = {{state = 'enabled', text = \"{timer}\"}}"),
            "[Install]\\n",
            "#",
            "no [Install]",
        ),
        (format!("units.'b.timer'.text = \"{timer}\""), "dar=", "der=", "did you mean `OnCalendar=`"),
        (
            "files.'/etc/systemd/system/c.service.d/a.conf'.text = \"[Service]\\nNice=1\"".into(),
            "Service",
            "Unit",
            "to [Service]",
        ),
        ("users.ann.group = 'physics'".into(), "ys", "sy", "did you mean `physics`"),
    ];
    let operator = Operator::new();
    let write = |lines: Vec<String>| {
        let text = format!("[all]\n{}\ngroups.physics = {{}}\nmodules.ib_ipoib = true\n", lines.join("\n"));
        operator.write("cluster/cluster.toml", text);
    };
    write(cases.iter().map(|(right, ..)| right.clone()).collect());
    let passed = operator.run(&CHECK);
    assert!(passed.status.success() && passed.stderr.is_empty(), "{passed:?}");
    write(cases.iter().map(|(entry, right, wrong, _)| entry.replacen(right, wrong, 1)).collect());
    let said = operator.refused(&CHECK);
    for (line, (entry, _, _, words)) in (2..).zip(&cases) {
        let place = format!("cluster.toml:{line}: ");
        assert!(said.lines().any(|line| line.contains(&place) && line.contains(words)), "{entry}: {said}");
    }
    operator.done(&SET);
    // Nodes read it in this way.
    operator.done(&["inventory"]);
}

#[test]
fn what_may_not_work_is_only_noted() {
    let operator = Operator::new();
    let text = "[all]\nusers.ann = {group = 'slurm', groups = 'vidoe'}\nunits.'a.timer'.text = \"[Timer]\\nOnFullMoon=yes\"\n\
                network.ib = {ports = 'pci:0000:5e:00.0', mode = 'connected'}";
    operator.write("cluster/cluster.toml", text);
    let noted = operator.run(&CHECK);
    assert!(noted.status.success(), "{noted:?}");
    let words = [
        "the image must have it",
        "did you mean `video`",
        "nothing starts this timer",
        "`OnFullMoon=`",
        "modules.ib_ipoib = true",
    ];
    has(&String::from_utf8_lossy(&noted.stderr), &words);
}

#[test]
fn errors_say_how_to_write_a_value() {
    let operator = Operator::new();
    for (entry, words) in [
        ("network.a.ports = 'eth0'", "`eth0` names no NIC"),
        ("network.ib0.ports = 'ib0'", "`ib0` names no NIC"),
        ("network.a = {ports = ['eth0', 'eth1'], bond = '802.3ad'}", "lspci -D"),
        ("network.a = {on = 'eno1', vlan = 2}", "`eno1` names no NIC"),
        ("files.'/a' = {text = '', mode = 0644}", "mode = \"0644\""),
        ("files.'/a'.text = ''\nfiles.'/a'.mode = 755", "mode = \"0755\""),
        ("files.'/a' = {text = '', mode = 0o600}", "mode = \"0600\""),
        ("network.a = {ports = 'boot', mode = '802.3ad'}", "write bond = \"802.3ad\""),
        ("network.a = {ports = 'boot', bond = 'LACP'}", "write bond = \"802.3ad\""),
        ("network.a = {on = 'boot', pkey = '8001'}", "write pkey = 0x8001"),
        ("network.a = {on = 'boot', pkey = '0x7fff'}", "write pkey = 0x7fff"),
        ("users.ann.uid = '1001'", "write uid = 1001"),
        ("users.ann.uid = -1", "a positive whole number"),
    ] {
        operator.write("cluster/cluster.toml", format!("[all]\n{entry}\n"));
        let said = operator.refused(&CHECK);
        assert!(said.contains(words) && said.matches("cluster.toml:").count() == 1, "{entry}: {said}");
    }
}

#[test]
fn the_example_in_the_guide_passes() {
    let operator = Operator::new();
    let page = include_str!("../../../../docs/guide/config.md");
    for name in ["cluster/cluster.toml", "cluster/nodes.toml", "cluster/slurm.conf"] {
        let block = page.split_once(&format!("\n`{name}`")).unwrap().1.split("```").nth(1).unwrap();
        operator.write(name, block.split_once('\n').unwrap().1);
    }
    operator.write("cluster/install-driver.sh", "#!/bin/sh\n");
    operator.write("cluster/tools.tar.zst", "");
    let passed = operator.run(&CHECK);
    assert!(passed.status.success() && passed.stderr.is_empty(), "{passed:?}");
}

#[test]
fn templates_are_tried_for_every_machine() {
    let operator = Operator::new();
    let mut text = "[group.g]\nfiles.'/x'.template = 't'\n[node]\n'n[1-300]'.group = 'g'\n".to_owned();
    (1..=300).for_each(|n| writeln!(text, "n{n}.vars.bmc = 'bmc{n}'").unwrap());
    operator.write("cluster/cluster.toml", text.replace("n290.vars.bmc", "n290.vars.bcm"));
    operator.write("cluster/t", "{{ node.vars.bmc }}");
    has(&operator.refused(&CHECK), &["`node.vars.bmc`", "(for n290)"]);

    // A slow template is rendered for fewer machines, but for each that lacks a variable.
    let slow = "{% set filler = 'x' * 4000000 %}";
    operator.write("cluster/t", format!("{slow}{{{{ node.vars.bmc }}}}"));
    has(&operator.refused(&CHECK), &["(for n290)"]);
    operator.write("cluster/t", format!("{slow}{{{{ 1 // (290 - node.name[1:] | int) }}}}"));
    has(&String::from_utf8_lossy(&operator.run(&CHECK).stderr), &["note: t:1: ", "--all-machines"]);
    has(&operator.refused(&[&CHECK[..], &["--all-machines"]].concat()), &["(for n290)"]);
}

#[test]
fn equal_errors_are_folded() {
    let operator = Operator::new();
    let line =
        |n: u32| format!("n{n} = {{ mac = '52:54:00:00:{:02x}:{:02x}', bmc = 'x' }}\n", n / 256, n % 256);
    operator.write(
        "cluster/nodes.toml",
        format!("[node]\n{}last.mac = 5\n", (1..=3000).map(line).collect::<String>()),
    );
    let said = operator.refused(&CHECK);
    has(
        &said,
        &[
            "nodes.toml:2: node.n1.bmc",
            "nodes.toml:5: and 2997 more like this, up to line 3001",
            "node.last.mac",
        ],
    );
    assert!(said.lines().count() < 10, "{said}");
}

#[test]
fn check_and_set_name_the_same_limits() {
    let ranges: String = ('a'..='z').map(|letter| format!("[node.'{letter}[1-60000]']\n")).collect();
    let many = (0..1100).map(|n| (format!("key{n}"), String::new())).collect();
    let one = |name: &str, text: String| vec![(name.to_owned(), text)];
    for (files, limit) in [
        (many, "1024 files"),
        (one("large", "x".repeat(5 << 20)), "4194304 bytes"),
        (one(&"x".repeat(220), String::new()), "200"),
        (one("nodes.toml", ranges), "100000 names"),
        (one("nodes.toml", "[node.'n[1-999]x[1-999]']".to_owned()), "65536 names"),
        (one("deep.toml", format!("all.vars.a = {}", "[".repeat(100_000))), "deep.toml:1"),
        (one("deep.toml", format!("all.vars{} = 1", ".a".repeat(100_000))), "deep.toml:1"),
    ] {
        let operator = Operator::new();
        operator.write("cluster/cluster.toml", N1);
        files.iter().for_each(|(name, text)| operator.write(&format!("cluster/{name}"), text));
        has(&operator.refused(&CHECK), &[limit]);
        has(&operator.refused(&SET), &[limit]);
    }
}

#[test]
fn show_prints_the_address_that_a_machine_derives() {
    let operator = Operator::new();
    let network = "all.network.data = { on = 'boot', vlan = 20, address = ['10.80.0.0/22', 'fd00::/64'] }";
    operator.write("cluster/cluster.toml", format!("{network}\n{N1}address = '10.77.1.7'\n"));
    operator.done(&SET);
    let shown = operator.done(&["config", "show", "n1"]);
    let derived = shown.lines().find_map(|line| line.strip_prefix("network.data.derived-address"));
    assert_eq!(derived.map(str::trim), Some("10.80.1.7/22 fd00::107/64"), "{shown}");
}
